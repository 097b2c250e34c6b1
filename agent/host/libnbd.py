"""A connection through libnbd. Its Python binding is not available from PyPI, so this calls the C library."""

import ctypes
import errno
import functools
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from ctypes import c_char_p, c_int, c_int64, c_size_t, c_uint32, c_uint64, c_void_p
from typing import Any

_OnExtents = ctypes.CFUNCTYPE(c_int, c_void_p, c_char_p, c_uint64, ctypes.POINTER(c_uint32), c_size_t, c_void_p)


class _Callback(ctypes.Structure):
    _fields_ = (("function", _OnExtents), ("data", c_void_p), ("free", c_void_p))


@functools.cache
def _library() -> ctypes.CDLL:
    library = ctypes.CDLL("libnbd.so.0")
    library.nbd_create.restype = c_void_p
    library.nbd_get_error.restype = c_char_p
    for name in ("get_size", "aio_pread", "aio_pwrite", "aio_zero", "aio_flush", "aio_block_status"):
        getattr(library, f"nbd_{name}").restype = c_int64
    return library


class Connection:
    """Takes over a connected socket. Methods block and raise OSError. Another thread may close it at any time."""

    def __init__(self, connected: socket.socket, export: str, *, context: str, timeout_s: float | None) -> None:
        self._socket = connected
        self._timeout_ms = -1 if timeout_s is None else int(timeout_s * 1000)
        self._mutex = threading.RLock()
        self._handle = c_void_p(_library().nbd_create())
        try:
            # With block size constraints, QEMU would refuse unaligned requests.
            self._call("set_request_block_size", False)
            self._call("set_pread_initialize", False)
            self._call("set_export_name", export.encode())
            self._call("add_meta_context", context.encode())
            self._call("aio_connect_socket", connected.dup().detach())
            while self._call("aio_is_connecting"):
                self._poll()
            self.size = self._call("get_size")
        except OSError as error:
            self.close()
            raise OSError(error.errno, f"cannot open the disk: {error.strerror}") from None

    def read(self, offset: int, into: memoryview) -> None:
        self._run("pread", offset, len(into), before=[(ctypes.c_char * len(into)).from_buffer(into)])

    def write(self, offset: int, data: memoryview) -> None:
        source = bytes(data) if data.readonly else (ctypes.c_char * len(data)).from_buffer(data)
        self._run("pwrite", offset, len(data), before=[source])

    def zero(self, offset: int, length: int) -> None:
        self._run("zero", offset, length)

    def block_status(self, offset: int, length: int, flags: int = 0) -> list[tuple[int, int]]:
        """Return the length and status flags of the extents that start at `offset`."""
        found: list[tuple[int, int]] = []

        def take(_data: int, _context: bytes, _offset: int, values: Any, count: int, _error: int) -> int:
            found.extend(zip(values[0:count:2], values[1:count:2], strict=True))
            return 0

        self._run("block_status", offset, length, after=[_Callback(_OnExtents(take))], flags=flags)
        if not any(size for size, _ in found):
            raise OSError(errno.EPROTO, "empty NBD block status")
        return found

    def flush(self) -> None:
        with self._command("cannot flush the disk"):
            self._wait(self._call("aio_flush", _Callback(), 0))

    def close(self) -> None:
        if not self._mutex.acquire(blocking=False):
            # End the other thread's command, which still uses the handle.
            self._socket.shutdown(socket.SHUT_RDWR)
            self._mutex.acquire()
        _library().nbd_close(self._handle)
        self._handle = c_void_p()
        self._socket.close()
        self._mutex.release()

    def _run(self, name: str, offset: int, length: int, *, before: Any = (), after: Any = (), flags: int = 0) -> None:
        with self._command(f"disk access failed at byte {offset}"):
            arguments = (*before, c_uint64(length), c_uint64(offset), *after, _Callback(), flags)
            self._wait(self._call(f"aio_{name}", *arguments))

    @contextmanager
    def _command(self, failure: str) -> Iterator[None]:
        with self._mutex:
            try:
                yield
            except TimeoutError:
                # The command still points to memory that the caller is about to free.
                self.close()
                raise
            except OSError as error:
                if not self._handle or not self._call("aio_is_ready"):
                    raise OSError(errno.ECONNRESET, "QEMU closed the disk; the guest may have stopped") from error
                raise OSError(error.errno, f"{failure}: {error.strerror}") from None

    def _wait(self, cookie: int) -> None:
        while not self._call("aio_command_completed", c_uint64(cookie)):
            self._poll()

    def _poll(self) -> None:
        if not self._call("poll", self._timeout_ms):
            raise TimeoutError(errno.ETIMEDOUT, "the NBD server does not answer")

    def _call(self, name: str, *arguments: object) -> int:
        if not self._handle:
            raise OSError(errno.EBADF, "the connection is closed")
        library = _library()
        result: int = getattr(library, f"nbd_{name}")(self._handle, *arguments)
        if result < 0:
            raise OSError(library.nbd_get_errno() or errno.EPROTO, library.nbd_get_error().decode(errors="replace"))
        return result
