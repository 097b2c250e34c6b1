"""An asyncio wrapper for a connection to the local libvirtd.

Blocking libvirt calls run in worker threads with a timeout, and events are forwarded from libvirt's thread to the event
loop. The connection is reopened after a daemon restart. Losing it does not affect guests, because QEMU runs
independently of libvirtd.
"""

import asyncio
import contextlib
import logging
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeAlias, TypeVar

import libvirt

from kvorum.errors import Timeout, Unreachable

from .connection_pool import RETRY_S, ConnectionPool
from .errors import translate

log = logging.getLogger(__name__)

SYSTEM = "qemu:///system"
# Detects a hung daemon: (seconds between probes, unanswered probes allowed).
KEEPALIVE = (5, 3)
HUNG_S = KEEPALIVE[0] * (KEEPALIVE[1] + 1)
CONNECT_S = 5.0
# How long to wait for a daemon restart after losing the connection. After that, calls fail immediately.
RESTART_S = 5.0

# libvirt-python has no type annotations.
Connection: TypeAlias = Any
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class LifecycleEvent:
    """A lifecycle event with its numeric virDomainEventType and detail.

    See https://libvirt.org/html/libvirt-libvirt-domain.html.
    """

    domain: str
    event: int
    detail: int


class LibvirtConnection:
    """A libvirt connection that opens on first use. `run` keeps it open, which is only needed for events.

    This main connection shows whether the daemon is up. Calls use connections from a pool.

    Callbacks run in the event loop: `on_lifecycle` for every domain event, and `on_connected` after each connect, when
    events may have been missed.
    """

    def __init__(
        self,
        uri: str = SYSTEM,
        *,
        on_lifecycle: Callable[[LifecycleEvent], None] = lambda event: None,
        on_connected: Callable[[], None] = lambda: None,
    ) -> None:
        self.uri = uri
        self.on_lifecycle = on_lifecycle
        self.on_connected = on_connected
        self._short = ThreadPoolExecutor(max_workers=12, thread_name_prefix="libvirt")
        # A separate pool, so that migrations and hung starts cannot block status queries.
        self._long = ThreadPoolExecutor(max_workers=51, thread_name_prefix="libvirt-long")
        self._connection: Connection | None = None
        self._pool = ConnectionPool(partial(_connect, uri), timeout_s=HUNG_S, restart_s=RESTART_S)
        self._connecting = asyncio.Lock()
        self._lost = asyncio.Event()
        self._lost_at = time.monotonic()

    async def call(
        self,
        work: Callable[[Connection], T],
        *,
        subject: str,
        timeout_s: float = 30.0,
        is_idempotent: bool = False,
        is_long: bool = False,
        to_the_end: bool = False,
    ) -> T:
        """Run `work(connection)` in a worker thread.

        `to_the_end` defers timeouts and cancellation until the call returns. Use it when a late side effect would be
        harmful. Without it, the work continues in its thread after Timeout is raised.

        libvirt errors are raised as KvorumError. Unreachable means that the daemon is down or the connection was lost,
        and the work may or may not have happened. With `is_idempotent`, the call is retried once after a lost
        connection.
        """
        for attempt in (1, 2):
            main = await self._connected()
            # After one connection is lost, the idle ones may be too, before libvirt has noticed.
            loan = self._pool.lend(is_new=attempt == 2)
            try:
                return await self._in_thread(
                    partial(_perform, work, loan, subject),
                    timeout_s=timeout_s,
                    subject=subject,
                    is_long=is_long,
                    to_the_end=to_the_end,
                )
            except libvirt.libvirtError as error:
                if not _is_alive(main):
                    self._drop(main)
                if attempt == 2 or not is_idempotent:
                    raise Unreachable(
                        f"{subject}: lost the connection to libvirt",
                        remedy="start libvirtd on this node; check the guest's state before retrying",
                        details={"libvirt": str(error)},
                    ) from error
        raise AssertionError("unreachable")

    async def run(self) -> None:
        """Keep the connection open until cancelled."""
        was_logged = False
        while True:
            try:
                await self._connected()
            except (Unreachable, Timeout) as error:
                if not was_logged:
                    log.warning("%s; retrying", error)
                was_logged = True
                await asyncio.sleep(RETRY_S)
                continue
            was_logged = False
            await self._lost.wait()

    async def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            await asyncio.to_thread(_close, connection)
        self._short.shutdown(wait=False, cancel_futures=True)
        self._long.shutdown(wait=False, cancel_futures=True)
        await asyncio.to_thread(self._pool.close)

    async def _connected(self) -> Connection:
        """Return the connection, opening it if necessary. Raises Unreachable."""
        async with self._connecting:
            if self._connection is not None:
                return self._connection
            loop = asyncio.get_running_loop()
            while True:
                try:
                    connection = await self._in_thread(
                        lambda: self._open(loop), timeout_s=CONNECT_S, subject="libvirt", is_long=False
                    )
                    break
                except libvirt.libvirtError as error:
                    if time.monotonic() > self._lost_at + RESTART_S:
                        raise Unreachable(
                            "libvirt is not responding on this node",
                            remedy="start libvirtd",
                            details={"libvirt": str(error)},
                        ) from error
                await asyncio.sleep(RETRY_S)
            self._connection = connection
            self._lost.clear()
        log.info("libvirt: connected to %s", self.uri)
        self.on_connected()
        return connection

    def _open(self, loop: asyncio.AbstractEventLoop) -> Connection:
        connection = _connect(self.uri)

        def lifecycle(_: Any, domain: Any, event: int, detail: int, __: Any) -> None:
            _post(loop, self.on_lifecycle, LifecycleEvent(domain.name(), event, detail))

        def closed(_: Any, reason: int, __: Any) -> None:
            log.warning("libvirt: connection closed (reason %s)", reason)
            _post(loop, self._drop, connection)

        connection.registerCloseCallback(closed, None)
        connection.domainEventRegisterAny(None, libvirt.VIR_DOMAIN_EVENT_ID_LIFECYCLE, lifecycle, None)
        return connection

    def _drop(self, connection: Connection) -> None:
        if self._connection is connection:
            self._connection = None
            self._lost_at = time.monotonic()
            self._lost.set()

    async def _in_thread(
        self, work: Callable[[], T], *, timeout_s: float, subject: str, is_long: bool, to_the_end: bool = False
    ) -> T:
        pool = self._long if is_long else self._short
        future = asyncio.get_running_loop().run_in_executor(pool, work)
        # The thread cannot be cancelled. Retrieve its exception so that asyncio does not log it as unhandled.
        future.add_done_callback(lambda done: done.cancelled() or done.exception())
        try:
            # Avoid wait_for: before Python 3.12 it can swallow a cancellation that coincides with the result.
            async with asyncio.timeout(timeout_s):
                return await asyncio.shield(future)
        except TimeoutError:
            raise Timeout(f"{subject}: libvirt did not answer within {timeout_s:.0f} s") from None
        finally:
            while to_the_end and not future.done():
                # Repeated cancellation must not cut the wait short.
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.wait([future])


def _connect(uri: str) -> Connection:
    _EVENTS.start()
    connection = libvirt.open(uri)
    connection.setKeepAlive(*KEEPALIVE)
    return connection


def _perform(work: Callable[[Connection], T], loan: contextlib.AbstractContextManager[Connection], subject: str) -> T:
    """Run `work`. Raises libvirtError only if the connection was lost, and translates other errors."""
    with loan as connection:
        try:
            return work(connection)
        except libvirt.libvirtError as error:
            if _is_alive(connection):
                raise _translated(error, subject) from error
            raise


def _is_alive(connection: Connection) -> bool:
    """Return whether the connection is open. This does not contact the daemon."""
    try:
        return bool(connection.isAlive())
    except libvirt.libvirtError:
        return False


def _translated(error: Any, subject: str) -> Exception:
    return translate(error.get_error_code() or 0, error.get_error_message() or str(error), subject=subject)


def _post(loop: asyncio.AbstractEventLoop, callback: Callable[..., object], *arguments: object) -> None:
    """Schedule a callback from libvirt's thread, unless the event loop has already closed at shutdown."""
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(callback, *arguments)


def _close(connection: Connection) -> None:
    with contextlib.suppress(libvirt.libvirtError):
        connection.close()


class _EventThread:
    """A daemon thread that runs libvirt's process-wide event loop."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        """Start the thread if needed. Connections opened before this call never receive events."""
        with self._lock:
            if self._thread is not None:
                return
            # Errors arrive as exceptions; the default handler would print each to stderr as well.
            libvirt.registerErrorHandler(lambda context, error: None, None)
            libvirt.virEventRegisterDefaultImpl()
            self._thread = threading.Thread(target=self._run, name="libvirt-events", daemon=True)
            self._thread.start()

    def _run(self) -> None:
        while True:
            try:
                libvirt.virEventRunDefaultImpl()
            except libvirt.libvirtError as error:
                log.error("libvirt: event loop: %s", error)


_EVENTS = _EventThread()
