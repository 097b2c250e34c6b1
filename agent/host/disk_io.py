"""Blocking access to disk content, in a raw file or over NBD."""

import errno
import os
import socket
from collections.abc import Callable, Iterator

from . import libnbd

_FLAG_ONE_EXTENT = 8
_STATE_ZERO = 2
_RANGE_MAX = 1 << 30
_READ_MAX = 32 << 20
# A reply of this size fits in the server's socket buffer.
_BUFFERED_READ = 128 << 10


class FileDisk:
    def __init__(self, path: str, *, is_writable: bool) -> None:
        self._descriptor = os.open(path, os.O_RDWR if is_writable else os.O_RDONLY)
        self.size = os.lseek(self._descriptor, 0, os.SEEK_END)

    def is_hole(self, offset: int, length: int) -> bool:
        try:
            return os.lseek(self._descriptor, offset, os.SEEK_DATA) >= offset + length
        except OSError as error:
            return error.errno == errno.ENXIO

    def read(self, offset: int, into: memoryview) -> None:
        if os.preadv(self._descriptor, [into], offset) != len(into):
            raise OSError(errno.EIO, "short read from the disk")

    def write(self, offset: int, data: memoryview) -> None:
        done = 0
        while done < len(data):
            done += os.pwrite(self._descriptor, data[done:], offset + done)
        # Starts write-back, so that the final flush is short.
        os.posix_fadvise(self._descriptor, offset, done, os.POSIX_FADV_DONTNEED)

    def flush(self) -> None:
        os.fsync(self._descriptor)

    def close(self) -> None:
        os.close(self._descriptor)


class NbdDisk:
    """A client for QEMU's NBD server on a Unix socket. Methods raise OSError.

    `held` is an unconnected socket to use, which stays open if this process dies. Reads are then kept small, because a
    reply that QEMU cannot finish sending would make it hang. `context` names the block status that `extents` returns.
    """

    def __init__(
        self,
        path: str,
        export: str,
        *,
        held: int | None = None,
        context: str = "base:allocation",
        timeout_s: float | None = None,
    ) -> None:
        connected = socket.socket(socket.AF_UNIX, fileno=held)
        connected.settimeout(timeout_s)
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 22)
        connected.connect(path)
        self._nbd = libnbd.Connection(connected, export, context=context, timeout_s=timeout_s)
        self._read_max = _READ_MAX if held is None else _BUFFERED_READ
        self.size = self._nbd.size
        self.write = self._nbd.write
        self.flush = self._nbd.flush
        self.close = self._nbd.close
        # The last range whose status was requested, and whether it reads as zeros.
        self._status = (range(0), False)

    def is_hole(self, offset: int, length: int) -> bool:
        if offset not in self._status[0]:
            size, state = self._nbd.block_status(offset, min(_RANGE_MAX, self.size - offset), _FLAG_ONE_EXTENT)[0]
            self._status = (range(offset, offset + size), bool(state & _STATE_ZERO))
        return self._status[1] and offset + length - 1 in self._status[0]

    def extents(self) -> Iterator[tuple[int, int, int]]:
        """Yield the offset, length and status flags of each range of the disk."""
        offset = 0
        while offset < self.size:
            for size, state in self._nbd.block_status(offset, min(_RANGE_MAX, self.size - offset)):
                yield offset, size, state
                offset += size

    def read(self, offset: int, into: memoryview) -> None:
        for start in range(0, len(into), self._read_max):
            self._nbd.read(offset + start, into[start : start + self._read_max])

    def clear(self, on_progress: Callable[[], None]) -> None:
        """Make the whole disk read as zeros."""
        for offset in range(0, self.size, _RANGE_MAX):
            self.zero(offset, min(_RANGE_MAX, self.size - offset))
            on_progress()

    def zero(self, offset: int, length: int) -> None:
        """Make a range read as zeros. It must not have been written through this connection."""
        for start in range(offset, offset + length, _RANGE_MAX):
            if not self.is_hole(start, count := min(_RANGE_MAX, offset + length - start)):
                self._nbd.zero(start, count)
