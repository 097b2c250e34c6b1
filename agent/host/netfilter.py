"""Netfilter's netlink interface: the connection table, and changes of the nftables ruleset.

A busy guest has 100,000 connections. pyroute2 decodes every attribute into objects, which would occupy the agent for
minutes, so this module reads only the few that it needs. All functions block and raise OSError.
"""

import asyncio
import contextlib
import errno
import os
import socket
import struct
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

# From linux/netlink.h and linux/netfilter/nfnetlink*.h.
_NETLINK_NETFILTER = 12
_NFTABLES_GROUP = 7
_GET_GENERATION = 0xA10
_NEW = 0x100
_GET = 0x101
_DELETE = 0x102
_ERROR = 2
_DONE = 3
_REQUEST = 0x1
_ACK = 0x4
_DUMP = 0x300
_CREATE_EXCLUSIVE = 0x600
_NESTED = 0x8000
_ORIGINAL = 1
_REPLY = 2
_STATUS = 3
_PROTOCOL_INFO = 4
_TIMEOUT = 7
_MARK = 8
_ID = 12
_ZONE = 18
_MARK_MASK = 21
_SEEN_REPLY = 0x2
_ASSURED = 0x4
_CONFIRMED = 0x8
_TRANSLATED = 0x30
# SACK_PERM and BE_LIBERAL, with their mask. Another node's sequence numbers and window scale are not known.
_UNCHECKED_WINDOW = bytes([0xA, 0xA])
_HEADER = struct.Struct("=IHHII")
_BUFFER_BYTES = 1 << 16
_TRACKING = Path("/proc/sys/net/netfilter/nf_conntrack_count")


class Connection(NamedTuple):
    """A tracked TCP or UDP connection. The source opened it. Addresses are packed."""

    protocol: int
    source: bytes
    dest: bytes
    sport: int
    dport: int
    tcp_state: int
    has_reply: bool
    timeout_seconds: int


def _open() -> socket.socket:
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER)


def _attribute(kind: int, value: bytes) -> bytes:
    return struct.pack("=HH", len(value) + 4, kind) + value + bytes(-len(value) % 4)


def _nested(kind: int, *parts: bytes) -> bytes:
    return _attribute(kind | _NESTED, b"".join(parts))


def _attributes(data: bytes) -> dict[int, bytes]:
    found = {}
    offset = 0
    while offset < len(data):
        length, kind = struct.unpack_from("=HH", data, offset)
        found[kind & 0x3FFF] = data[offset + 4 : offset + length]
        offset += (length + 3) & ~3
    return found


def _request(link: socket.socket, kind: int, body: bytes = b"", family: int = 0, flags: int = _ACK) -> Iterator[bytes]:
    """Send a request, and yield each response: its address family, three more bytes, and its attributes."""
    link.send(
        _HEADER.pack(_HEADER.size + 4 + len(body), kind, _REQUEST | flags, 0, 0) + bytes([family, 0, 0, 0]) + body
    )
    while True:
        data = link.recv(_BUFFER_BYTES)
        offset = 0
        while offset < len(data):
            length, response, *_ = _HEADER.unpack_from(data, offset)
            if response in (_ERROR, _DONE):
                if code := -struct.unpack_from("=i", data, offset + _HEADER.size)[0]:
                    raise OSError(code, os.strerror(code))
                return
            yield data[offset + _HEADER.size : offset + length]
            offset += (length + 3) & ~3


def _entries(mark: int, mask: int) -> Iterator[tuple[int, dict[int, bytes]]]:
    # A request would load the tracking module on a node that does not use it.
    if _TRACKING.exists():
        wanted = _attribute(_MARK, mark.to_bytes(4)) + _attribute(_MARK_MASK, mask.to_bytes(4))
        with _open() as link:
            for message in _request(link, _GET, wanted, flags=_DUMP):
                yield message[0], _attributes(message[4:])


def _addresses(entry: dict[int, bytes]) -> list[bytes]:
    return [address for _, address in sorted(_attributes(_attributes(entry[_ORIGINAL])[1]).items())]


def _tuple(kind: int, one: Connection) -> bytes:
    ends = [(one.source, one.sport), (one.dest, one.dport)]
    (source, sport), (dest, dport) = ends if kind == _ORIGINAL else reversed(ends)
    first = 1 if len(source) == 4 else 3
    ports = _attribute(1, bytes([one.protocol])), _attribute(2, sport.to_bytes(2)), _attribute(3, dport.to_bytes(2))
    return _nested(kind, _nested(1, _attribute(first, source), _attribute(first + 1, dest)), _nested(2, *ports))


def list_connections(mark: int) -> list[Connection]:
    """Return the connections with a mark, except those that this node translates, which no other node can continue."""
    found = []
    for _, entry in _entries(mark, 0xFFFFFFFF):
        transport = _attributes(_attributes(entry[_ORIGINAL])[2])
        status = int.from_bytes(entry[_STATUS])
        protocol = transport[1][0]
        if protocol in (socket.IPPROTO_TCP, socket.IPPROTO_UDP) and not status & _TRANSLATED and _ZONE not in entry:
            source, dest = _addresses(entry)
            state = _attributes(_attributes(entry[_PROTOCOL_INFO])[1])[1][0] if _PROTOCOL_INFO in entry else 0
            sport, dport, timeout_s = map(int.from_bytes, (transport[2], transport[3], entry[_TIMEOUT]))
            found.append(Connection(protocol, source, dest, sport, dport, state, bool(status & _SEEN_REPLY), timeout_s))
    return found


def add_connections(mark: int, connections: Iterable[Connection]) -> None:
    """Track these connections with a mark. An existing entry is replaced, unless it has another mark."""
    with _open() as link:
        for one in connections:
            family = socket.AF_INET if len(one.source) == 4 else socket.AF_INET6
            original = _tuple(_ORIGINAL, one)
            with contextlib.suppress(FileNotFoundError):
                (existing,) = _request(link, _GET, original, family)
                if int.from_bytes(_attributes(existing[4:]).get(_MARK, b"")) not in (0, mark):
                    continue
                list(_request(link, _DELETE, original, family))
            status = _CONFIRMED | (_SEEN_REPLY | _ASSURED if one.has_reply else 0)
            numbers = {_STATUS: status, _TIMEOUT: one.timeout_seconds, _MARK: mark}
            parts = [original, _tuple(_REPLY, one)]
            parts += [_attribute(kind, number.to_bytes(4)) for kind, number in numbers.items()]
            if one.protocol == socket.IPPROTO_TCP:
                flags = (_attribute(direction, _UNCHECKED_WINDOW) for direction in (4, 5))
                parts.append(_nested(_PROTOCOL_INFO, _nested(1, _attribute(1, bytes([one.tcp_state])), *flags)))
            # A packet may have created the entry in the meantime.
            with contextlib.suppress(FileExistsError):
                list(_request(link, _NEW, b"".join(parts), family, _ACK | _CREATE_EXCLUSIVE))


def remove_connections(marks: Collection[int], *, keep: Collection[bytes] = ()) -> None:
    """Stop tracking the connections with these marks, except those from or to an address in `keep`."""
    first = min(marks)
    mask = 0xFFFFFFFF
    for mark in marks:
        mask &= ~(mark ^ first)
    doomed = [
        (family, _nested(_ORIGINAL, entry[_ORIGINAL]) + _attribute(_ID, entry[_ID]))
        for family, entry in _entries(first & mask, mask)
        if int.from_bytes(entry.get(_MARK, b"")) in marks and not any(one in keep for one in _addresses(entry))
    ]
    with _open() as link:
        for family, body in doomed:
            with contextlib.suppress(FileNotFoundError):
                list(_request(link, _DELETE, body, family))


def ruleset_generation() -> int:
    """Return the number that every nftables transaction increments."""
    with _open() as link:
        (message,) = _request(link, _GET_GENERATION)
    return int.from_bytes(_attributes(message[4:])[1])


class TableWatch:
    """Sets `changed` when any process changes an nftables table with this name."""

    def __init__(self, table: str) -> None:
        self.changed = asyncio.Event()
        # The first attribute of every notification is the table's name.
        self._needle = _attribute(1, f"{table}\0".encode())
        self._link: socket.socket | None = None

    def start(self) -> None:
        self._link = _open()
        self._link.setblocking(False)
        self._link.bind((0, 1 << (_NFTABLES_GROUP - 1)))
        asyncio.get_running_loop().add_reader(self._link, self._read)

    def stop(self) -> None:
        if self._link is not None:
            self._read()
            asyncio.get_running_loop().remove_reader(self._link)
            self._link.close()
            self._link = None

    def _read(self) -> None:
        while self._link is not None:
            try:
                if self._needle in self._link.recv(_BUFFER_BYTES):
                    self.changed.set()
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    return
                # Notifications were lost.
                self.changed.set()
