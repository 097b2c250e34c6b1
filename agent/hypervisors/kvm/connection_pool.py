"""A pool of libvirt connections, so that concurrent calls never share one.

In libvirt 9, the thread that waits for a reply can miss another thread's request on the same connection. That request
is then sent only with the next keepalive, seconds later.
"""

import contextlib
import time
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import libvirt

from kvorum.errors import Timeout

RETRY_S = 0.25


class ConnectionPool:
    """Lends each connection to one thread at a time, and opens more as needed. Its methods block."""

    def __init__(self, connect: Callable[[], Any], *, timeout_s: float, restart_s: float) -> None:
        self._connect = connect
        self._timeout_s = timeout_s
        self._restart_s = restart_s
        self._idle: deque[Any] = deque()
        # libvirt has no timeout for opening a connection.
        self._opener = ThreadPoolExecutor(max_workers=1, thread_name_prefix="libvirt-open")

    @contextlib.contextmanager
    def lend(self, *, is_new: bool = False) -> Iterator[Any]:
        """Yield a connection. Raises Timeout if the daemon hangs, or libvirtError if it stays down for `restart_s`."""
        connection = self._open() if is_new else self._take()
        try:
            yield connection
        finally:
            self._idle.append(connection)

    def close(self) -> None:
        self._opener.shutdown(wait=False)
        # A connection closes when its last reference goes.
        self._idle.clear()

    def _take(self) -> Any:
        with contextlib.suppress(IndexError):
            while True:
                if (connection := self._idle.popleft()).isAlive():
                    return connection
        return self._open()

    def _open(self) -> Any:
        deadline = time.monotonic() + self._restart_s
        while True:
            opening = self._opener.submit(self._connect)
            try:
                return opening.result(self._timeout_s)
            except TimeoutError:
                opening.cancel()
                raise Timeout(f"libvirt did not accept a connection within {self._timeout_s:.0f} s") from None
            except libvirt.libvirtError:
                if time.monotonic() > deadline:
                    raise
            time.sleep(RETRY_S)
