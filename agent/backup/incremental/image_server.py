"""A read-only NBD server for the disks in a snapshot that `restic mount` shows. It reads only the requested segments."""

import errno
import os
import socket
import socketserver
import struct
from array import array
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from io import BufferedIOBase
from itertools import groupby

from . import layout
from .layout import HOLE, SEGMENT_BYTES

_OPT_ABORT = 2
_OPT_GO = 7
_OPT_STRUCTURED_REPLY = 8
_OPT_SET_META_CONTEXT = 10
_REP_ACK = 1
_REP_INFO = 3
_REP_META_CONTEXT = 4
_REP_UNSUPPORTED = 2**31 + 1
_REP_UNKNOWN = 2**31 + 6
_READ = 0
_BLOCK_STATUS = 7
_CHUNK_DATA = 1
_CHUNK_STATUS = 5
_CHUNK_ERROR = 2**15 + 1
_READ_ONLY = 3
_ONE_EXTENT = 8
_HOLE_AND_ZERO = 3
_ALLOCATION = b"base:allocation"
_OPTION_MAX = 1 << 16
_READ_MAX = 32 << 20


@dataclass(frozen=True, slots=True)
class Image:
    # An open descriptor of the snapshot's directory, which stays valid if the snapshot's tags and ID change.
    root: int
    device: str
    size: int
    times: "array[int]"

    def parts(self, offset: int, length: int) -> Iterator[tuple[int, int, int]]:
        """Split a range into segment number, offset in the segment and length."""
        while length:
            number, start = divmod(offset, SEGMENT_BYTES)
            yield number, start, (count := min(length, SEGMENT_BYTES - start))
            offset = offset + count
            length = length - count

    def read(self, offset: int, length: int) -> bytes:
        return b"".join(self._read(*part) for part in self.parts(offset, length))

    def _read(self, number: int, start: int, count: int) -> bytes:
        if self.times[number] == HOLE:
            return bytes(count)
        descriptor = os.open(layout.segment_path(self.device, number), os.O_RDONLY | os.O_NOFOLLOW, dir_fd=self.root)
        try:
            data = os.pread(descriptor, count, start)
        finally:
            os.close(descriptor)
        if len(data) != count:
            raise OSError(errno.EIO, "the segment is truncated")
        return data

    def extents(self, offset: int, length: int) -> list[tuple[int, int]]:
        runs = groupby(self.parts(offset, length), lambda part: self.times[part[0]] == HOLE)
        return [(sum(count for _, _, count in run), _HOLE_AND_ZERO * is_hole) for is_hole, run in runs]


class _Connection:
    """Serves one client, which must support structured replies, as QEMU does."""

    def __init__(self, client: socket.socket, stream: BufferedIOBase, on_error: Callable[[str], None]) -> None:
        self._client = client
        self._stream = stream
        self._on_error = on_error

    def negotiate(self, images: Mapping[str, Image]) -> Image | None:
        self._client.sendall(b"NBDMAGICIHAVEOPT" + struct.pack(">H", 3))
        self._stream.read(4)
        while True:
            option, length = struct.unpack(">8xII", self._stream.read(16))
            if option == _OPT_ABORT or length > _OPTION_MAX:
                return None
            data = self._stream.read(length)
            if option == _OPT_GO:
                if image := images.get(data[4 : 4 + int.from_bytes(data[:4])].decode(errors="replace")):
                    self._answer(option, _REP_INFO, struct.pack(">HQH", 0, image.size, _READ_ONLY))
                    self._answer(option, _REP_ACK)
                    return image
                self._answer(option, _REP_UNKNOWN)
                continue
            if option == _OPT_SET_META_CONTEXT and _ALLOCATION in data:
                self._answer(option, _REP_META_CONTEXT, struct.pack(">I", 1) + _ALLOCATION)
            is_known = option in (_OPT_STRUCTURED_REPLY, _OPT_SET_META_CONTEXT)
            self._answer(option, _REP_ACK if is_known else _REP_UNSUPPORTED)

    def transmit(self, image: Image) -> None:
        while True:
            flags, command, cookie, offset, length = struct.unpack(">4xHH8sQI", self._stream.read(28))
            is_inside = length > 0 and offset + length <= image.size
            if command == _READ and is_inside and length <= _READ_MAX:
                try:
                    data = image.read(offset, length)
                except OSError as error:
                    self._on_error(f"cannot read {image.device} at byte {offset}: {error.strerror}")
                    self._reply(cookie, _CHUNK_ERROR, struct.pack(">IH", errno.EIO, 0))
                else:
                    self._reply(cookie, _CHUNK_DATA, struct.pack(">Q", offset), data)
            elif command == _BLOCK_STATUS and is_inside:
                extents = image.extents(offset, length)[: 1 if flags & _ONE_EXTENT else None]
                rows = b"".join(struct.pack(">II", *one) for one in extents)
                self._reply(cookie, _CHUNK_STATUS, struct.pack(">I", 1), rows)
            elif command in (_READ, _BLOCK_STATUS):
                self._reply(cookie, _CHUNK_ERROR, struct.pack(">IH", errno.EINVAL, 0))
            else:
                return

    def _answer(self, option: int, kind: int, data: bytes = b"") -> None:
        self._client.sendall(struct.pack(">QIII", 0x3E889045565A9, option, kind, len(data)) + data)

    def _reply(self, cookie: bytes, kind: int, head: bytes, data: bytes = b"") -> None:
        self._client.sendall(struct.pack(">IHH8sI", 0x668E33EF, 1, kind, cookie, len(head) + len(data)) + head)
        self._client.sendall(data)


def listen(path: str, images: Mapping[str, Image], on_error: Callable[[str], None]) -> socketserver.BaseServer:
    """Return a server whose exports have the images' names. `on_error` receives each failed read."""

    class Handler(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            connection = _Connection(self.connection, self.rfile, on_error)
            # A short message means that the client has left.
            with suppress(struct.error, ConnectionError):
                if image := connection.negotiate(images):
                    connection.transmit(image)

    server = socketserver.ThreadingUnixStreamServer(path, Handler)
    server.daemon_threads = True
    return server
