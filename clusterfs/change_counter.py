"""Shared-memory counters with which local processes validate cached responses.

A cached response is valid while its counter is unchanged. Checking that takes a microsecond, compared with half a
millisecond for an RPC.

- `NAME` changes with the tree, before a write is acknowledged, so writers always read their own writes. Leases and load
  reports do not affect it.
- `STATUS_NAME` changes with the response of `GetReplicaStatus`, except for its log indexes and `mounted`. It normally
  lags by up to a quarter of a second, so it is only a hint for when to ask again.
"""

import mmap
import os
import secrets
import threading
from pathlib import Path

NAME = "clusterfs.mark"
STATUS_NAME = "clusterfs-status.mark"
NO_COUNTER = 0
_SIZE = 8


class ChangeCounter:
    """The daemon's writable view of a counter."""

    def __init__(self, path: Path) -> None:
        """Map the counter file, reusing an existing one because readers may have it mapped. Raises OSError."""
        self._mutex = threading.Lock()
        path.parent.mkdir(parents=True, exist_ok=True)
        handle = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            os.ftruncate(handle, _SIZE)
            self._words = memoryview(mmap.mmap(handle, _SIZE)).cast("Q")
        finally:
            os.close(handle)
        # Start at a random value to avoid repeating one from an earlier daemon.
        self._words[0] = secrets.randbits(62) + 1

    def change(self) -> None:
        with self._mutex:
            self._words[0] += 1

    def close(self) -> None:
        self._words[0] = NO_COUNTER


class ChangeCounterReader:
    """A read-only view of a counter for other processes."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._inode = 0
        self._words = memoryview(bytes(_SIZE)).cast("Q")

    def value(self) -> int:
        """Return the counter, or 0 if it is unavailable and the caller must query the daemon."""
        try:
            inode = os.stat(self._path).st_ino  # noqa: PTH116 - called with each read
            if inode != self._inode:
                self._open()
                self._inode = inode
        except (OSError, ValueError):  # the file is empty while it is being created
            return NO_COUNTER
        return self._words[0]

    def _open(self) -> None:
        handle = os.open(self._path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            self._words = memoryview(mmap.mmap(handle, _SIZE, access=mmap.ACCESS_READ)).cast("Q")
        finally:
            os.close(handle)
