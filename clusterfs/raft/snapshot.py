"""Snapshot files, which are checksummed and verified before they replace the current one.

A file contains its index, term and Raft configuration, the state machine's opaque chunks, and a SHA-256 of all of that.
`snapshot_transfer` sends it to other nodes.
"""

import contextlib
import hashlib
import struct
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

import msgspec

from .files import File, Files
from .membership import Configuration
from .types import Address, StorageDamaged

MAGIC = b"KvRaftS1"
NAME = "snapshot"
TEMP_NAME = "snapshot.new"
# Prefix of a partly received snapshot. The suffix identifies the snapshot.
INCOMING = "snapshot.incoming-"
_LENGTH = struct.Struct("<I")
_BLOCK = 2**20
_MAX_CHUNK = 2**28
_SYNC_EVERY = 2 * 2**20


class _Header(msgspec.Struct, frozen=True):
    index: int
    term: int
    members: dict[str, tuple[str, int]]
    learners: dict[str, tuple[str, int]] = {}
    epoch: int = 0


@dataclass(frozen=True, slots=True)
class SnapshotMeta:
    """The log position and Raft configuration of a snapshot."""

    index: int
    term: int
    configuration: Configuration


class SnapshotStore:
    """The snapshots of one replica. Only `write` and `adopt_written` may run outside the raft thread."""

    def __init__(self, files: Files, *, rest: Callable[[], None] = lambda: None) -> None:
        """Open the snapshot store. The writing thread calls `rest` between chunks to yield the CPU and the disk."""
        self._files = files
        self._rest = rest
        files.remove(TEMP_NAME)

    @property
    def files(self) -> Files:
        return self._files

    def is_there(self) -> bool:
        return NAME in self._files.names()

    def open(self) -> tuple[File, SnapshotMeta]:
        """Open the current snapshot for reading. The open file stays valid if a newer snapshot replaces it."""
        file = self._files.open(NAME)
        return file, _meta(_Reader(file, self._files.path / NAME).header())

    def current(self) -> SnapshotMeta | None:
        """Verify the current snapshot and return its metadata, or None if there is none. Raises StorageDamaged."""
        if not self.is_there():
            return None
        point = verify(self._files, NAME)
        for name in self._files.names():
            if name.startswith(INCOMING) and not _is_newer(name, point.index):
                self._files.remove(name)
        return point

    def write(self, point: SnapshotMeta, chunks: Iterable[bytes]) -> None:
        """Write a snapshot to a temporary file. `adopt_written` makes it current."""
        # Sort so that all nodes produce identical bytes, which lets a transfer resume from another leader.
        voters, learners = (
            {uid: (address.host, address.port) for uid, address in sorted(members.items())}
            for members in (point.configuration.voters, point.configuration.learners)
        )
        header = _Header(point.index, point.term, voters, learners, point.configuration.epoch)
        file = self._files.create(TEMP_NAME)
        try:
            self._write(file, _parts(header, chunks))
        except BaseException:
            # Free the space, which the log may need.
            self._files.remove(TEMP_NAME)
            raise
        finally:
            file.close()

    def _write(self, file: File, parts: Iterable[bytes]) -> None:
        """Write the data and its checksum, syncing incrementally because one large sync would stall the log's syncs."""
        digest = hashlib.sha256()
        end = synced = 0
        for part in parts:
            digest.update(part)
            file.write(part, at=end)
            end += len(part)
            if end - synced > _SYNC_EVERY:
                file.datasync()
                synced = end
            self._rest()
        file.write(digest.digest(), at=end)
        file.datasync()

    def adopt_written(self) -> None:
        self._replace(TEMP_NAME)

    def adopt_incoming(self, name: str, index: int, term: int) -> SnapshotMeta:
        """Make a received snapshot the current one. Raises StorageDamaged before anything is replaced."""
        point = verify(self._files, name)
        if (point.index, point.term) != (index, term):
            raise _damaged(
                self._files.path / name,
                f"expected index {index} and term {term}, found index {point.index} and term {point.term}",
            )
        with contextlib.closing(self._files.open(name)) as file:
            file.datasync()
        self._replace(name)
        return point

    def _replace(self, source: str) -> None:
        self._files.rename(source, NAME)
        self._files.sync()

    def chunks(self) -> Iterator[bytes]:
        """Return the state machine chunks of the current snapshot, which must already be verified."""
        return chunks_in(self._files, NAME)


def chunks_in(files: Files, name: str) -> Iterator[bytes]:
    """Yield the state machine chunks of a verified snapshot file."""
    with contextlib.closing(files.open(name)) as file:
        reader = _Reader(file, files.path / name)
        reader.header()
        while chunk := reader.chunk():
            yield chunk


def incoming_name(index: int, term: int, size: int) -> str:
    return f"{INCOMING}{index}-{term}-{size}"


def _is_newer(name: str, index: int) -> bool:
    digits = name.removeprefix(INCOMING).partition("-")[0]
    return digits.isascii() and digits.isdigit() and int(digits) > index


def verify(files: Files, name: str) -> SnapshotMeta:
    """Verify a snapshot file's checksum and return its metadata. Raises StorageDamaged."""
    digest = hashlib.sha256()
    path = files.path / name
    with contextlib.closing(files.open(name)) as file:
        end = file.size() - digest.digest_size
        for at in range(0, end, _BLOCK):
            digest.update(file.read(min(_BLOCK, end - at), at=at))
        if end < 0 or file.read(digest.digest_size, at=end) != digest.digest():
            raise _damaged(path, "its checksum is wrong")
        return _meta(_Reader(file, path).header())


def _meta(header: _Header) -> SnapshotMeta:
    voters, learners = (
        {uid: Address(host, port) for uid, (host, port) in members.items()}
        for members in (header.members, header.learners)
    )
    return SnapshotMeta(header.index, header.term, Configuration(voters, learners, header.epoch))


def _parts(header: _Header, chunks: Iterable[bytes]) -> Iterator[bytes]:
    encoded = msgspec.msgpack.encode(header)
    yield MAGIC + _LENGTH.pack(len(encoded)) + encoded
    for chunk in chunks:
        if chunk:
            assert len(chunk) <= _MAX_CHUNK
            yield _LENGTH.pack(len(chunk))
            yield chunk
    yield _LENGTH.pack(0)


class _Reader:
    """A sequential reader for a snapshot file whose checksum has been verified."""

    def __init__(self, file: File, path: Path) -> None:
        self._file = file
        self._path = path
        self._at = 0
        self._end = file.size()

    def header(self) -> _Header:
        if self._take(len(MAGIC)) != MAGIC:
            raise _damaged(self._path, "not a snapshot file, or an unknown version")
        try:
            return msgspec.msgpack.decode(self.chunk(), type=_Header)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise _damaged(self._path, f"its header does not parse: {error}") from error

    def chunk(self) -> bytes:
        (length,) = _LENGTH.unpack(self._take(_LENGTH.size))
        if length > _MAX_CHUNK:
            raise _damaged(self._path, f"chunk of {length} bytes is too large")
        return self._take(length)

    def _take(self, size: int) -> bytes:
        # Check before reading, so that a corrupt length cannot cause a huge allocation.
        if size > self._end - self._at or len(data := self._file.read(size, at=self._at)) != size:
            raise _damaged(self._path, "unexpected end of file")
        self._at += size
        return data


def _damaged(path: Path, why: str) -> StorageDamaged:
    return StorageDamaged(
        f"the snapshot {path} is damaged: {why}",
        remedy="remove this node from the cluster, empty the directory and join again; with a single node, restore a backup",
        details={"path": str(path)},
    )
