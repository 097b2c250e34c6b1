"""Filters for the NBD requests of a disk mirror. Pure.

`ZeroFilter` is for a target that is known to be empty. QEMU writes every zero of a disk, which fills thin block devices.
A request that only writes zeros to a range that is still empty becomes a trim of no bytes. The server answers that as
usual, so replies need no changes.
"""

import struct
from abc import ABC, abstractmethod
from bisect import bisect_left, bisect_right

_CLIENT_FLAGS_BYTES = 4
_OPTION_MAGIC = b"IHAV"
_OPTION = struct.Struct(">8xII")
_OPT_EXPORT_NAME, _OPT_GO = 1, 7
# By magic number: flags, command, cookie, offset and length. The second form is the extended header.
_REQUESTS = {
    bytes.fromhex("25609513"): struct.Struct(">4sHHQQI"),
    bytes.fromhex("21e41c71"): struct.Struct(">4sHHQQQ"),
}
_WRITE, _DISCONNECT, _TRIM, _WRITE_ZEROES = 1, 2, 4, 6
_FLAG_PAYLOAD = 1 << 5
# QEMU's limit for a payload, and the largest header.
MESSAGE_MAX = 32 * 1024**2 + 32
_ZEROS = bytes(64 * 1024)


class Ranges:
    """A set of byte ranges."""

    def __init__(self) -> None:
        # Starts and ends alternate, in ascending order.
        self._bounds: list[int] = []

    def add(self, start: int, end: int) -> None:
        first, last = bisect_left(self._bounds, start), bisect_right(self._bounds, end)
        self._bounds[first:last] = [start] * (first % 2 == 0) + [end] * (last % 2 == 0)

    def overlaps(self, start: int, end: int) -> bool:
        first = bisect_right(self._bounds, start)
        return first % 2 == 1 or first < bisect_left(self._bounds, end)


class RequestFilter(ABC):
    """Filters what the client sends on one connection."""

    _has_begun = False

    def message_size(self, start: memoryview) -> int:
        """Return the size of the next message, or a lower bound if `start` is too short. Raises ConnectionError."""
        if not self._has_begun:
            return _CLIENT_FLAGS_BYTES
        if len(start) < _OPTION.size:
            return _OPTION.size
        if (magic := bytes(start[:4])) == _OPTION_MAGIC:
            size = _OPTION.size + _OPTION.unpack_from(start)[1]
        elif (header := _REQUESTS.get(magic)) is None:
            raise ConnectionError("unknown NBD message")
        elif len(start) < header.size:
            return header.size
        else:
            _, flags, command, _, _, length = header.unpack_from(start)
            size = header.size + (length if command == _WRITE or flags & _FLAG_PAYLOAD else 0)
        if size > MESSAGE_MAX:
            raise ConnectionError("oversized NBD message")
        return int(size)

    def rewrite(self, message: memoryview) -> memoryview:
        """Return what to send in place of a complete message. Nothing means that the client has finished."""
        if not self._has_begun:
            self._has_begun = True
            return message
        return self._rewrite(message)

    @abstractmethod
    def _rewrite(self, message: memoryview) -> memoryview: ...


class DisconnectFilter(RequestFilter):
    """Withholds the request to disconnect. QEMU before 9.0 aborts if a client leaves a disk that is in an I/O thread."""

    def _rewrite(self, message: memoryview) -> memoryview:
        header = _REQUESTS.get(bytes(message[:4]))
        return message[:0] if header and header.unpack_from(message)[2] == _DISCONNECT else message


class ZeroFilter(RequestFilter):
    """`written` has the changed ranges by export name. Connections share it, because QEMU may reconnect."""

    def __init__(self, written: dict[bytes, Ranges]) -> None:
        self._by_export = written
        self._written: Ranges | None = None

    def _rewrite(self, message: memoryview) -> memoryview:
        if (header := _REQUESTS.get(bytes(message[:4]))) is None:
            self._select_export(_OPTION.unpack_from(message)[0], bytes(message[_OPTION.size :]))
            return message
        magic, _, command, cookie, offset, length = header.unpack_from(message)
        if self._written is None or command not in (_WRITE, _TRIM, _WRITE_ZEROES) or not length:
            return message
        # The content of a trimmed range is undefined, so it counts as written.
        if command == _TRIM or self._written.overlaps(offset, offset + length) or not _is_zero(message[header.size :]):
            self._written.add(offset, offset + length)
            return message
        return memoryview(header.pack(magic, 0, _TRIM, cookie, offset, 0))

    def _select_export(self, option: int, data: bytes) -> None:
        if option in (_OPT_EXPORT_NAME, _OPT_GO):
            name = data[4 : 4 + int.from_bytes(data[:4])] if option == _OPT_GO else data
            self._written = self._by_export.setdefault(name, Ranges())


def _is_zero(data: memoryview) -> bool:
    return all(_ZEROS.startswith(data[start : start + len(_ZEROS)]) for start in range(0, len(data), len(_ZEROS)))
