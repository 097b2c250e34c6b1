"""Client for LockService: cluster locks with fencing tokens.

    with client.locks.hold("storage-nfs", reason="resize 100") as lock:
        client.store.write(path, content, fencing=lock)

A background thread renews the session. A holder that is disconnected for longer than the session's TTL loses the lock,
possibly without noticing. Writes with its `fencing` token are then rejected, and `lock.check()` raises.
"""

import threading
import time
import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from kvorum.errors import KvorumError, Locked, NotFound, OutcomeUnknown, Timeout, Unreachable
from kvorum.v1 import lock_pb2 as pb
from kvorum.v1.lock_pb2_grpc import LockServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection

DEFAULT_TTL_S = 30
ASK_S = 8.0
# Delay before retrying an attempt that returned immediately.
PAUSE_S = 0.5


class HeldLock:
    """An acquired lock. `token` is its fencing token, which increases with every grant."""

    def __init__(self, name: str, session: str, token: int) -> None:
        self.name = name
        self.session = session
        self.token = token
        self.is_lost = False

    def check(self) -> None:
        """Raise Locked if the lock has been lost."""
        if self.is_lost:
            raise Locked(f"the lock {self.name} was lost: its session was not renewed in time, or it was broken")


class LockApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = LockServiceStub(connection.channel)

    def list(self) -> Sequence[pb.Lock]:
        return self._call(self._stub.ListLocks, pb.ListLocksRequest()).locks

    def break_(self, name: str, *, reason: str = "") -> None:
        """Break a lock, regardless of its holder. Raises NotFound."""
        self._call(self._stub.BreakLock, pb.BreakLockRequest(name=name, reason=reason))

    @contextmanager
    def hold(
        self, name: str, *, reason: str = "", ttl_s: int = DEFAULT_TTL_S, timeout_s: float | None = None
    ) -> Iterator[HeldLock]:
        """Hold a lock for the duration of a `with` block.

        Wait indefinitely, or raise Locked after `timeout_s` (0: do not wait). Raises Unreachable if the first attempt
        cannot connect; later connection failures are retried.
        """
        session = str(uuid.uuid4())
        try:
            lock = HeldLock(name, session, self._acquire(name, session, reason, ttl_s, timeout_s))
            ended = threading.Event()
            renewer = threading.Thread(target=self._renew, args=(lock, ttl_s, ended), name="lock", daemon=True)
            renewer.start()
            try:
                yield lock
            finally:
                ended.set()
        finally:
            # Errors are harmless: the session has either expired already or will expire by itself.
            with suppress(KvorumError):
                self._call(self._stub.EndSession, pb.EndSessionRequest(session=session))

    def _acquire(self, name: str, session: str, reason: str, ttl_s: int, timeout_s: float | None) -> int:
        request = pb.AcquireLockRequest(
            name=name, session=session, ttl_seconds=ttl_s, no_wait=timeout_s == 0, reason=reason
        )
        end = time.monotonic() + timeout_s if timeout_s else None
        is_known = False
        while True:
            asked_at = time.monotonic()
            left_s = ASK_S if end is None else min(ASK_S, max(0.5, end - asked_at))
            # Retrying is safe because the session ID identifies the requester.
            try:
                answer = self._call(self._stub.AcquireLock, request, timeout_s=left_s)
                if answer.held:
                    return answer.token
            except Unreachable:
                if not is_known:
                    raise
            except (OutcomeUnknown, Timeout):
                pass
            is_known = True
            now = time.monotonic()
            if end is not None and now >= end:
                raise Locked(f"timed out waiting for lock {name}", remedy="see 'kvorum store locks'")
            if now - asked_at < PAUSE_S:
                time.sleep(PAUSE_S)

    def _renew(self, lock: HeldLock, ttl_s: int, ended: threading.Event) -> None:
        # Count from when the request was sent, so that the holder's deadline is never later than the cluster's.
        renewed_at = time.monotonic()
        while not ended.wait(ttl_s / 3):
            asked_at = time.monotonic()
            try:
                self._call(
                    self._stub.RenewSession,
                    pb.RenewSessionRequest(session=lock.session),
                    timeout_s=max(0.01, min(ttl_s / 3, renewed_at + ttl_s - asked_at)),
                )
                renewed_at = asked_at
            except NotFound:
                lock.is_lost = True
                return
            except KvorumError:
                # The next attempt would start after the session expires, so report the loss now.
                if time.monotonic() + ttl_s / 3 - renewed_at >= ttl_s:
                    lock.is_lost = True
