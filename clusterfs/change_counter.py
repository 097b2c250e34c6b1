"""Shared-memory counters with which local processes validate cached responses.

A cached response is valid while its counter is unchanged. Checking that takes microseconds, compared with a millisecond
for an RPC.

- `NAME` changes with the tree, before a write is acknowledged, so writers always read their own writes. Leases and load
  reports do not affect it. A table beside it has counters by path, so that a change spares what is cached about other paths.
- `STATUS_NAME` changes with the response of `GetReplicaStatus`, except for its log indexes and `mounted`. It normally
  lags by up to a quarter of a second, so it is only a hint for when to ask again.
"""

import mmap
import os
import secrets
import threading
import zlib
from collections.abc import Iterable
from pathlib import Path

NAME = "clusterfs.mark"
STATUS_NAME = "clusterfs-status.mark"
NO_COUNTER = 0
_WORD_BYTES = 8
# The table starts with a copy of the main counter, that counter's first value, and the log index of the last change.
_COPY = 0
_RUN = 1
_INDEX = 2
_HEADER = 3
# Paths that share a slot only invalidate each other.
_TABLE_WORDS = 8192


class ChangeCounter:
    """The daemon's writable view of a counter."""

    def __init__(self, path: Path) -> None:
        """Map the counter file, reusing an existing one because readers may have it mapped. Raises OSError."""
        self._mutex = threading.Lock()
        self._words = _create(path, 1)
        # Start at a random value to avoid repeating one from an earlier daemon.
        self._words[0] = secrets.randbits(62) + 1

    def change(self) -> None:
        with self._mutex:
            self._words[0] += 1

    def close(self) -> None:
        self._words[0] = NO_COUNTER


class TreeCounter(ChangeCounter):
    """The counter of the tree, with its table."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self._table = _create(_table_path(path), _TABLE_WORDS)
        self._table[_RUN] = self._words[0]
        self._table[_INDEX] = 0
        self._table[_COPY] = self._words[0]

    def change(self, paths: Iterable[str] = ("",), index: int = 0) -> None:
        """Note a change of these paths and of everything below them. The empty path is the root."""
        with self._mutex:
            for path in paths:
                self._table[_slot(path)] += 1
                for directory in _directories_of(path):
                    self._table[_slot(f"{directory}/")] += 1
            self._table[_INDEX] = index
            self._words[0] += 1
            self._table[_COPY] = self._words[0]


class ChangeCounterReader:
    """A read-only view of a counter for other processes."""

    def __init__(self, path: Path) -> None:
        self._counter = _Mapped(path, 1)
        self._table = _Mapped(_table_path(path), _TABLE_WORDS)

    def value(self) -> int:
        """Return the counter, or 0 if it is unavailable and the caller must query the daemon."""
        words = self._counter.words()
        return NO_COUNTER if words is None else words[0]

    def stamp(self, path: str) -> tuple[int, int] | None:
        """Return a value that changes whenever an entry or anything below it does, or None if the counter is unavailable."""
        value, table = self._current()
        if table is None:
            return None if value == NO_COUNTER else (value, -1)
        above = sum(table[_slot(directory)] for directory in _directories_of(path))
        return table[_RUN], above + table[_slot(path)] + table[_slot(f"{path}/")]

    def index(self) -> int:
        """Return the log index of the tree's last change, or 0 if it is unavailable."""
        table = self._current()[1]
        return 0 if table is None else table[_INDEX]

    def _current(self) -> tuple[int, "memoryview | None"]:
        """Return the counter, and the table unless it lags behind. An older release of the daemon does not keep it."""
        value = self.value()
        table = self._table.words()
        return value, table if table is not None and table[_COPY] == value != NO_COUNTER else None


class _Mapped:
    """A file of counters, which is mapped again if it has been replaced."""

    def __init__(self, path: Path, count: int) -> None:
        self._path = path
        self._size = count * _WORD_BYTES
        self._inode = 0
        self._words: memoryview | None = None

    def words(self) -> "memoryview | None":
        try:
            inode = os.stat(self._path).st_ino  # noqa: PTH116 - called with each read
            if inode != self._inode:
                with self._path.open("rb") as file:
                    self._words = memoryview(mmap.mmap(file.fileno(), self._size, access=mmap.ACCESS_READ)).cast("Q")
                self._inode = inode
        except (OSError, ValueError):  # the file is empty while it is being created
            return None
        return self._words


def _create(path: Path, count: int) -> memoryview:
    path.parent.mkdir(parents=True, exist_ok=True)
    handle = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        # On a full file system, the first write to a hole would kill the process.
        os.posix_fallocate(handle, 0, count * _WORD_BYTES)
        return memoryview(mmap.mmap(handle, count * _WORD_BYTES)).cast("Q")
    finally:
        os.close(handle)


def _table_path(path: Path) -> Path:
    return path.with_name(f"{path.name}.paths")


def _slot(key: str) -> int:
    """Return the position of a counter. A path's own counts changes to it, and that of `PATH/` those below it."""
    return _HEADER + zlib.crc32(key.encode(errors="replace")) % (_TABLE_WORDS - _HEADER)


def _directories_of(path: str) -> list[str]:
    parts = path.split("/") if path else []
    return ["/".join(parts[:depth]) for depth in range(len(parts))]
