"""Blocking access to disk content, in a raw file or over NBD. libnbd's Python binding is not available from PyPI."""

import errno
import os
import socket
import struct
from collections.abc import Callable, Iterator

_OPT_GO, _OPT_STRUCTURED_REPLY, _OPT_SET_META_CONTEXT = 7, 8, 10
_REP_ACK, _REP_INFO = 1, 3
_READ, _WRITE, _FLUSH, _WRITE_ZEROES, _BLOCK_STATUS = 0, 1, 3, 6, 7
_SIMPLE_REPLY = 0x67446698
_CHUNK_DATA, _CHUNK_HOLE, _CHUNK_STATUS = 1, 2, 5
_FLAG_ONE_EXTENT, _STATE_ZERO = 8, 2
_RANGE_MAX = 1 << 30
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
        self._socket = socket.socket(socket.AF_UNIX, fileno=held)
        self._socket.settimeout(timeout_s)
        self._read_max = _RANGE_MAX if held is None else _BUFFERED_READ
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 22)
        self._socket.connect(path)
        self.size = 0
        # The last range whose status was requested, and whether it reads as zeros.
        self._status = (range(0), False)
        self._extents: list[tuple[int, int]] = []
        if not self._receive(18).startswith(b"NBDMAGICIHAVEOPT"):
            self.close()
            raise OSError(errno.EPROTO, f"{path} is not the socket of an NBD server")
        self._socket.sendall(struct.pack(">I", 3))
        self._option(_OPT_STRUCTURED_REPLY, b"")
        self._option(_OPT_SET_META_CONTEXT, _string(export) + struct.pack(">I", 1) + _string(context))
        self._option(_OPT_GO, _string(export) + bytes(2))

    def is_hole(self, offset: int, length: int) -> bool:
        if offset not in self._status[0]:
            self._request(_BLOCK_STATUS, offset, min(_RANGE_MAX, self.size - offset), flags=_FLAG_ONE_EXTENT)
            self._reply(offset)
            size, state = self._extents[0]
            self._status = (range(offset, offset + size), bool(state & _STATE_ZERO))
        return self._status[1] and offset + length - 1 in self._status[0]

    def extents(self) -> Iterator[tuple[int, int, int]]:
        """Yield the offset, length and status flags of each range of the disk."""
        offset = 0
        while offset < self.size:
            self._extents = []
            self._request(_BLOCK_STATUS, offset, min(_RANGE_MAX, self.size - offset))
            self._reply(offset)
            if not any(size for size, _ in self._extents):
                raise OSError(errno.EPROTO, "empty NBD block status")
            for size, state in self._extents:
                yield offset, size, state
                offset += size

    def read(self, offset: int, into: memoryview) -> None:
        for start in range(0, len(into), self._read_max):
            part = into[start : start + self._read_max]
            self._request(_READ, offset + start, len(part))
            self._reply(offset + start, part)

    def write(self, offset: int, data: memoryview) -> None:
        self._request(_WRITE, offset, len(data))
        self._socket.sendall(data)
        self._reply(offset)

    def clear(self, on_progress: Callable[[], None]) -> None:
        """Make the whole disk read as zeros."""
        for offset in range(0, self.size, _RANGE_MAX):
            self.zero(offset, min(_RANGE_MAX, self.size - offset))
            on_progress()

    def zero(self, offset: int, length: int) -> None:
        """Make a range read as zeros. It must not have been written through this connection."""
        for start in range(offset, offset + length, _RANGE_MAX):
            if not self.is_hole(start, count := min(_RANGE_MAX, offset + length - start)):
                self._request(_WRITE_ZEROES, start, count)
                self._reply(start)

    def close(self) -> None:
        self._socket.close()

    def flush(self) -> None:
        self._request(_FLUSH, 0, 0)
        self._reply(0)

    def _option(self, option: int, data: bytes) -> None:
        self._socket.sendall(b"IHAVEOPT" + struct.pack(">II", option, len(data)) + data)
        kind = 0
        while kind != _REP_ACK:
            kind, length = struct.unpack(">12xII", self._receive(20))
            payload = self._receive(length)
            if kind >> 31:
                raise OSError(errno.EIO, f"cannot open the disk: {payload.decode(errors='replace')}")
            if kind == _REP_INFO and payload.startswith(bytes(2)):
                self.size = int.from_bytes(payload[2:10])

    def _request(self, command: int, offset: int, length: int, *, flags: int = 0) -> None:
        self._socket.sendall(struct.pack(">IHHQQI", 0x25609513, flags, command, 0, offset, length))

    def _reply(self, offset: int, into: memoryview | None = None) -> None:
        flags = 0
        while not flags & 1:
            magic, flags, kind = struct.unpack(">IHH8x", self._receive(16))
            if magic == _SIMPLE_REPLY:
                if kind:
                    raise OSError(kind, os.strerror(kind))
                return
            length = int.from_bytes(self._receive(4))
            if kind == _CHUNK_DATA and into is not None:
                start = int.from_bytes(self._receive(8)) - offset
                self._fill(into[start : start + length - 8])
                continue
            payload = self._receive(length)
            if kind == _CHUNK_HOLE and into is not None:
                start, size = struct.unpack(">QI", payload)
                hole = into[start - offset : start - offset + size]
                hole[:] = bytes(len(hole))
            elif kind == _CHUNK_STATUS:
                self._extents = [*struct.iter_unpack(">II", payload[4:])]
            elif kind:
                code = int.from_bytes(payload[:4])
                raise OSError(code, f"disk access failed at byte {offset}: {os.strerror(code)}")

    def _receive(self, length: int) -> bytearray:
        if length > 1 << 20:
            raise OSError(errno.EPROTO, "oversized NBD reply")
        self._fill(memoryview(data := bytearray(length)))
        return data

    def _fill(self, view: memoryview) -> None:
        while view:
            if not (count := self._socket.recv_into(view, 0, socket.MSG_WAITALL)):
                raise OSError(errno.ECONNRESET, "QEMU closed the disk; the guest may have stopped")
            view = view[count:]


def _string(text: str) -> bytes:
    return struct.pack(">I", len(text)) + text.encode()
