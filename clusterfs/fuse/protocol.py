"""Pure encoding and decoding of the FUSE kernel protocol.

libfuse 2.9 lacks features that the mount needs: one inode per file version, open without flush, and invalidation
notifications (docs/adr/0008). Names follow <linux/fuse.h>. The protocol version is 7.31, supported since Linux 5.4.
Device I/O is in `clusterfs.fuse.session`.
"""

import struct
from dataclasses import dataclass
from typing import NamedTuple

MAJOR = 7
MINOR = 31

LOOKUP = 1
FORGET = 2
GETATTR = 3
SETATTR = 4
READLINK = 5
SYMLINK = 6
MKNOD = 8
MKDIR = 9
UNLINK = 10
RMDIR = 11
RENAME = 12
LINK = 13
OPEN = 14
READ = 15
WRITE = 16
STATFS = 17
RELEASE = 18
FSYNC = 20
FLUSH = 25
INIT = 26
OPENDIR = 27
READDIR = 28
RELEASEDIR = 29
FSYNCDIR = 30
CREATE = 35
INTERRUPT = 36
DESTROY = 38
BATCH_FORGET = 42
RENAME2 = 45

# Opcodes that get no reply.
NO_REPLY_OPCODES = frozenset((FORGET, BATCH_FORGET, INTERRUPT))

ROOT_ID = 1
MAX_WRITE = 1 << 20
# The largest request: a write with its headers.
BUFFER_BYTES = MAX_WRITE + 4096
_MAX_PAGES = MAX_WRITE // 4096

FOPEN_DIRECT_IO = 1 << 0
FOPEN_KEEP_CACHE = 1 << 1
FOPEN_NOFLUSH = 1 << 5

FATTR_MODE = 1 << 0
FATTR_UID = 1 << 1
FATTR_GID = 1 << 2
FATTR_SIZE = 1 << 3
FATTR_MTIME = 1 << 5
FATTR_FH = 1 << 6
FATTR_MTIME_NOW = 1 << 8

RENAME_NOREPLACE = 1

_ASYNC_READ = 1 << 0
_ATOMIC_O_TRUNC = 1 << 3
_BIG_WRITES = 1 << 5
_PARALLEL_DIROPS = 1 << 18
_MAX_PAGES_FLAG = 1 << 22
_EXPLICIT_INVAL = 1 << 25
_WANTED = _ASYNC_READ | _ATOMIC_O_TRUNC | _BIG_WRITES | _PARALLEL_DIROPS | _MAX_PAGES_FLAG | _EXPLICIT_INVAL

NOTIFY_INVAL_INODE = 2
NOTIFY_INVAL_ENTRY = 3
NOTIFY_DELETE = 6

# opcode, unique, nodeid, pid (a thread ID); skips length, uid, gid and extensions
IN_HEADER = struct.Struct("<4xIQQ8xI4x")
IN_HEADER_BYTES = IN_HEADER.size
# len, error, unique
OUT_HEADER = struct.Struct("<IiQ")
_ATTR = struct.Struct("<QQQQQQIIIIIIIIII")
_ENTRY = struct.Struct("<QQQQII")
_ATTR_OUT = struct.Struct("<QII")
_OPEN_OUT = struct.Struct("<QII")
_SETATTR = struct.Struct("<IIQQQQQQIIIIIIII")
_TRANSFER = struct.Struct("<QQIIQII")
_INIT_OUT = struct.Struct("<IIIIHHIIHHII24x")
_DIRENT = struct.Struct("<QQII")
_STATFS = struct.Struct("<QQQQQIIII24x")


class FuseRequest(NamedTuple):
    """A FUSE request. `pid` is the calling thread, or 0 if it is not visible to the daemon."""

    opcode: int
    unique: int
    node: int
    pid: int
    body: bytes


@dataclass(frozen=True, slots=True)
class Attributes:
    """File attributes for stat(2). `mtime`, in whole seconds, is also used as atime and ctime."""

    ino: int
    mode: int
    size: int = 0
    mtime: int = 0
    links: int = 1
    gid: int = 0


class SetAttributes(NamedTuple):
    """A SETATTR request. `valid` is a bit mask of the fields that are set."""

    valid: int
    handle: int
    size: int
    mtime: int
    mode: int
    uid: int
    gid: int


class Transfer(NamedTuple):
    """The header of a READ, WRITE or READDIR request."""

    handle: int
    offset: int
    size: int


def init_reply(body: bytes) -> bytes:
    """Encode the INIT reply, enabling the wanted features that the kernel offers."""
    _major, _minor, readahead, flags = struct.unpack_from("<IIII", body)
    return _INIT_OUT.pack(
        MAJOR, MINOR, readahead, flags & _WANTED, 64, 48, MAX_WRITE, 1_000_000_000, _MAX_PAGES, 0, 0, 0
    )


def name(body: bytes, offset: int = 0) -> bytes:
    """Return the NUL-terminated name at `offset`."""
    return body[offset : body.index(0, offset)]


def two_names(body: bytes, offset: int) -> tuple[bytes, bytes]:
    first = name(body, offset)
    return first, name(body, offset + len(first) + 1)


def flags(body: bytes) -> int:
    """Return the open(2) flags from an OPEN or CREATE body."""
    return int.from_bytes(body[:4], "little")


def flags_in(request: bytearray) -> int:
    """Return the open(2) flags from a raw request that includes the header."""
    return int.from_bytes(request[IN_HEADER_BYTES : IN_HEADER_BYTES + 4], "little")


def handle_in(request: bytearray) -> int:
    """Return the file handle from a raw request that includes the header."""
    return int.from_bytes(request[IN_HEADER_BYTES : IN_HEADER_BYTES + 8], "little")


def handle(body: bytes) -> int:
    """Return the file handle of a RELEASE, FLUSH or FSYNC, or the second inode of a RENAME or LINK."""
    return int.from_bytes(body[:8], "little")


def transfer(body: bytes) -> Transfer:
    handle_, offset, size, *_rest = _TRANSFER.unpack_from(body)
    return Transfer(handle_, offset, size)


def written(body: bytes) -> bytes:
    """Return the payload of a WRITE request."""
    return body[_TRANSFER.size :]


def set_attributes(body: bytes) -> SetAttributes:
    valid, _pad, handle_, size, _owner, _at, mtime, _ct, _atn, _mtn, _ctn, mode, _u4, uid, gid, _u5 = (
        _SETATTR.unpack_from(body)
    )
    return SetAttributes(valid, handle_, size, mtime, mode, uid, gid)


def forgets(call: FuseRequest) -> list[tuple[int, int]]:
    """Return the (node ID, lookup count) pairs of a FORGET or BATCH_FORGET request."""
    if call.opcode == FORGET:
        return [(call.node, int.from_bytes(call.body[:8], "little"))]
    count = int.from_bytes(call.body[:4], "little")
    return [struct.unpack_from("<QQ", call.body, 8 + 16 * number) for number in range(count)]


def attributes(shown: Attributes) -> bytes:
    stamp = max(0, shown.mtime)
    return _ATTR.pack(
        shown.ino,
        shown.size,
        -(-shown.size // 512),
        stamp,
        stamp,
        stamp,
        0,
        0,
        0,
        shown.mode,
        shown.links,
        0,
        shown.gid,
        0,
        4096,
        0,
    )


def entry(node: int, shown: Attributes, *, name_s: int, attributes_s: int) -> bytes:
    """Encode the reply to a lookup or creation, with cache timeouts for the name and the attributes."""
    return _ENTRY.pack(node, 0, name_s, attributes_s, 0, 0) + attributes(shown)


def attributes_reply(shown: Attributes, *, valid_s: int) -> bytes:
    return _ATTR_OUT.pack(valid_s, 0, 0) + attributes(shown)


def open_reply(handle_: int, how: int) -> bytes:
    return _OPEN_OUT.pack(handle_, how, 0)


def write_reply(size: int) -> bytes:
    return struct.pack("<II", size, 0)


def statfs_reply(*, blocks: int, free: int, files: int, free_files: int, block_bytes: int, name_bytes: int) -> bytes:
    return _STATFS.pack(blocks, free, free, files, free_files, block_bytes, name_bytes, block_bytes, 0)


def directory_page(entries: list[tuple[bytes, int, int]], offset: int, size: int) -> bytes:
    """Encode as many (name, ino, mode) entries as fit in `size` bytes, starting at `offset`."""
    page = bytearray()
    for position in range(offset, len(entries)):
        label, ino, mode = entries[position]
        record = _DIRENT.size + len(label)
        padded = -(-record // 8) * 8
        if len(page) + padded > size:
            break
        page += _DIRENT.pack(ino, position + 1, len(label), mode >> 12) + label + bytes(padded - record)
    return bytes(page)


def answer(unique: int, payload: bytes) -> bytes:
    return OUT_HEADER.pack(OUT_HEADER.size + len(payload), 0, unique) + payload


def error(unique: int, number: int) -> bytes:
    return OUT_HEADER.pack(OUT_HEADER.size, -number, unique)


def inode_changed(node: int, *, pages: bool) -> bytes:
    """Encode a notification that invalidates an inode's attributes and, with `pages`, its cached content."""
    return _notification(NOTIFY_INVAL_INODE, struct.pack("<Qqq", node, 0 if pages else -1, 0))


def name_changed(parent: int, label: bytes) -> bytes:
    """Encode a notification that invalidates a directory entry."""
    return _notification(NOTIFY_INVAL_ENTRY, struct.pack("<QII", parent, len(label), 0) + label + b"\0")


def name_deleted(parent: int, child: int, label: bytes) -> bytes:
    """Encode a notification that `child` was deleted, which also reaches its inotify watchers."""
    return _notification(NOTIFY_DELETE, struct.pack("<QQII", parent, child, len(label), 0) + label + b"\0")


def _notification(code: int, payload: bytes) -> bytes:
    return OUT_HEADER.pack(OUT_HEADER.size + len(payload), code, 0) + payload
