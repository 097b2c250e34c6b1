"""Offline inspection, verification, export and import of a node's store, for when a cluster does not start.

Reads change nothing on disk, and all operations are refused while the daemon holds its lock. The commands are in
`clusterfs.offline.cli`; the disk formats are in `clusterfs.raft` and `clusterfs.state.snapshot`.
"""

import contextlib
import fcntl
import hashlib
import os
import tarfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from io import BytesIO
from pathlib import Path
from typing import IO

import msgspec

from clusterfs.errors import to_error
from clusterfs.raft import Address, StorageDamaged, membership, segments
from clusterfs.raft.core import MEMBERSHIP, NO_OP, REGULAR
from clusterfs.raft.entries import Entries
from clusterfs.raft.files import LocalFiles
from clusterfs.raft.journal import FileLog
from clusterfs.raft.membership import Configuration, Configurations
from clusterfs.raft.records import Damaged, Kind, one_and_rest, pair_and_rest, place, uid_and_tail
from clusterfs.raft.snapshot import NAME, SnapshotMeta, SnapshotStore, chunks_in, verify
from clusterfs.replica import peer_cache
from clusterfs.replica.state_machine import StoreMachine
from clusterfs.state import path_rules, snapshot
from clusterfs.state.apply import State
from clusterfs.state.commands import (
    Envelope,
    MalformedEntry,
    MemberPut,
    Mkdir,
    Op,
    Touch,
    UnknownVersion,
    Write,
    WriteAll,
    decode,
    encode,
)
from clusterfs.state.membership import Member
from clusterfs.state.results import Refusal
from clusterfs.state.tree import Directory, File, Parts, join, walk
from kvorum.errors import InvalidInput, NotFound, Refused
from kvorum.node import RAFT_PORT, load_identity

# These must match `clusterfs.daemon`.
_LOCK = "clusterfs.lock"
_DATA = "clusterfs"
_RAFT = "raft"

Progress = Callable[[int, int], None]


def no_progress(_done: int, _total: int) -> None:
    """Ignore a progress report."""


@dataclass(frozen=True, slots=True)
class LoadedStore:
    """A store loaded from disk. `state` is as of `index`; later entries up to `last_index` may be uncommitted."""

    uid: str
    state: State
    index: int
    configuration: Configuration
    snapshot_index: int
    base_index: int
    last_index: int
    commit_index: int
    term: int
    segments: int
    torn_bytes: int


@contextlib.contextmanager
def lock_data(state_dir: Path) -> Iterator[Path]:
    """Lock the state directory and yield the store's data directory. Raises Refused or NotFound.

    `state_dir` may also be a data directory, such as an archive.
    """
    if not state_dir.is_dir():
        raise NotFound(f"directory {state_dir} does not exist", remedy="specify the state directory with --state-dir")
    if (state_dir / _RAFT).is_dir():
        if state_dir.resolve().name != _DATA:
            # No daemon uses an archive.
            yield state_dir
            return
        state_dir = state_dir.resolve().parent
    with (state_dir / _LOCK).open("ab") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            raise Refused(
                f"kvorum-clusterfs is using {state_dir}", remedy="stop it first: systemctl stop kvorum-clusterfs"
            ) from None
        yield state_dir / _DATA


def load(data: Path, *, everything: bool = False, progress: Progress = no_progress) -> LoadedStore:
    """Load the state as of the last entry known to be committed.

    Applies the whole log if `everything` is set or this node is the only voter. Raises NotFound or StorageDamaged.
    """
    files = LocalFiles(data / _RAFT)
    if not files.path.is_dir() or not segments.log_exists(files):
        raise NotFound(f"there is no store in {data}", remedy="specify the state directory with --state-dir")
    try:
        replay, count, torn = _replay_log(files, progress)
        point = verify(files, NAME) if NAME in files.names() else SnapshotMeta(0, 0, Configuration())
        machine = StoreMachine(ring=1)
        if point.index:
            machine.restore(point.index, chunks_in(files, NAME))
        assert replay.uid is not None
        entries = replay.entries
        if entries.base_index > point.index:
            raise Damaged(f"the log begins after {entries.base_index}, the snapshot ends at {point.index}")
        # Ignore a log that is behind the snapshot or conflicts with it, as `raft.core` does.
        last = entries.last_index if entries.term_at(point.index) == point.term else point.index
        configurations = Configurations(point.index, point.configuration)
        for command, index, _ in entries.between(point.index + 1, last + 1):
            if command[:1] == MEMBERSHIP:
                configurations.append(index, membership.decode(command[1:]))
        is_alone = set(configurations.current) == {replay.uid}
        through = last if everything or is_alone else max(point.index, min(last, replay.tail.commit_index))
        for command, index, _ in entries.between(point.index + 1, through + 1):
            if command[:1] == REGULAR:
                machine.apply(index, command[1:])
            progress(index - point.index, through - point.index)
    except (Damaged, AssertionError, msgspec.DecodeError, UnicodeDecodeError) as error:
        raise _damaged(files.path, error) from error
    return LoadedStore(
        uid=replay.uid,
        state=machine.state,
        index=through,
        configuration=configurations.at(through),
        snapshot_index=point.index,
        base_index=entries.base_index,
        last_index=last,
        commit_index=replay.tail.commit_index,
        term=replay.tail.term,
        segments=count,
        torn_bytes=torn,
    )


def _replay_log(files: LocalFiles, progress: Progress) -> tuple[segments.Replay, int, int]:
    replay = segments.Replay(Entries())
    total = len(segments.names(files))
    count = torn = 0
    for segment in segments.read(files):
        replay.take_segment(segment, 0)
        count, torn = count + 1, segment.torn_bytes
        progress(count, total)
    replay.finish()
    return replay, count, torn


def _damaged(path: Path, error: Exception) -> StorageDamaged:
    return StorageDamaged(
        f"the store in {path} is damaged: {error}",
        remedy="remove this node from the cluster, empty the directory and join again; with a single node, restore a backup",
        details={"path": str(path)},
    )


def digest(state: State) -> str:
    """Return the SHA-256 of the encoded state, for comparing nodes. Message text varies by release and is left out."""
    replace = msgspec.structs.replace
    clients = {}
    for client, cached in state.clients.items():
        results = {
            seq: replace(one, message="") if isinstance(one, Refusal) else one for seq, one in cached.results.items()
        }
        clients[client] = replace(cached, results=results)
    sha = hashlib.sha256()
    for chunk in snapshot.encode(replace(state, clients=clients)):
        sha.update(chunk)
    return sha.hexdigest()


# Log dump


def dump(data: Path, *, first: int = 0, last: int = 2**64, contents: bool = False) -> Iterator[dict[str, object]]:
    """Yield the journal's records in order or, given a range, only the log entries in it.

    File contents may be secret and are omitted unless `contents` is set. Raises NotFound, or StorageDamaged after the
    last readable record.
    """
    files = LocalFiles(data / _RAFT)
    if not files.path.is_dir() or not segments.log_exists(files):
        raise NotFound(f"there is no store in {data}", remedy="specify the state directory with --state-dir")
    is_ranged = first > 0 or last < 2**64
    try:
        for segment in segments.read(files):
            for record, offset in segment.scan.records:
                if record.kind is Kind.entry:
                    index, term, command = pair_and_rest(record.body)
                    if first <= index <= last:
                        yield {"kind": "entry", "index": index, "term": term, **_command(command, contents=contents)}
                elif not is_ranged:
                    where = {"segment": segment.name, "offset": offset}
                    yield {"kind": record.kind.name, **where, **_record(record.kind, record.body)}
    except Damaged as error:
        raise _damaged(files.path, error) from error


def _record(kind: Kind, body: bytes) -> dict[str, object]:
    match kind:
        case Kind.head:
            uid, tail = uid_and_tail(body)
            return {"uid": uid, **msgspec.to_builtins(tail)}
        case Kind.vote:
            term, name = one_and_rest(body)
            return {"term": term, "voted_for": name.decode(errors="replace")}
        case Kind.commit:
            return {"index": one_and_rest(body)[0]}
        case _:
            found = place(body)
            return {"index": found.index, "term": found.term}


def _command(command: bytes, *, contents: bool) -> dict[str, object]:
    kind, body = command[:1], command[1:]
    if kind == NO_OP:
        return {"type": "nothing"}
    try:
        if kind == MEMBERSHIP:
            change = membership.decode(body)
            return {"type": "membership", **{name: getattr(change, name) for name in change.__struct_fields__}}
        envelope = decode(body)
    except (MalformedEntry, UnknownVersion, msgspec.DecodeError, UnicodeDecodeError) as error:
        return {"type": "unreadable", "bytes": len(body), "why": str(error)}
    fields: dict[str, object] = msgspec.to_builtins(envelope)
    op = fields["op"]
    if isinstance(op, dict) and not contents:
        if isinstance(envelope.op, Write):
            op["content"] = _redacted(envelope.op.content)
        elif isinstance(envelope.op, WriteAll):
            for shown, file in zip(op["files"], envelope.op.files, strict=True):
                shown["content"] = _redacted(file.content)
    return {"type": "command", **fields}


def _redacted(content: bytes) -> dict[str, object]:
    return {"bytes": len(content), "sha256": hashlib.sha256(content).hexdigest()}


# Export and import


def export_files(state: State, target: Path, *, progress: Progress = no_progress) -> int:
    """Export the tree with the mount's modes to the empty or new directory `target`. Returns the entry count."""
    if target.exists() and (not target.is_dir() or any(target.iterdir())):
        raise Refused(f"{target} is not empty", remedy="specify an empty or new directory")
    target.mkdir(parents=True, exist_ok=True)
    target.chmod(0o700)
    found = _entries(state)
    for count, (parts, node) in enumerate(found, 1):
        path = target.joinpath(*parts)
        bits = path_rules.mode(parts, is_directory=isinstance(node, Directory), is_quorate=True) & 0o777
        if isinstance(node, File):
            handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW, 0o600)
            with os.fdopen(handle, "wb") as stream:
                stream.write(node.content)
        else:
            path.mkdir(0o700)
        path.chmod(bits)
        progress(count, len(found))
    # Set times last, because creating an entry updates its directory's mtime.
    for parts, node in reversed(found):
        os.utime(target.joinpath(*parts), (node.mtime, node.mtime))
    return len(found)


def export_tar(state: State, stream: IO[bytes]) -> int:
    found = _entries(state)
    with tarfile.open(fileobj=stream, mode="w|", format=tarfile.PAX_FORMAT) as archive:
        for parts, node in found:
            info = tarfile.TarInfo(join(parts))
            info.mode = path_rules.mode(parts, is_directory=isinstance(node, Directory), is_quorate=True) & 0o777
            info.mtime = node.mtime
            if isinstance(node, File):
                info.size = len(node.content)
                archive.addfile(info, BytesIO(node.content))
            else:
                info.type = tarfile.DIRTYPE
                archive.addfile(info)
    return len(found)


def _entries(state: State) -> list[tuple[Parts, File | Directory]]:
    """List all entries, parents first. Rejects invalid names, which could escape the export directory."""
    found = [(parts, node) for parts, node in walk(state.root) if parts]
    for parts, _ in found:
        if path_rules.split(join(parts)) != parts:
            raise _damaged(Path(join(parts)), Damaged("invalid entry name"))
    return found


def import_files(source: Path, state_dir: Path, data: Path, *, progress: Progress = no_progress) -> int:
    """Create a single-node store from the files in `source` and return the entry count.

    Skips virtual files and locks. Raises Refused if a store exists, or InvalidInput for an unsupported file.
    """
    if data.exists() and any(data.iterdir()):
        raise Refused(f"a store already exists in {data}", remedy="move it aside first: import never overwrites data")
    identity = load_identity(state_dir / "node.json")
    fresh = data.with_name(f"{data.name}.importing")
    if fresh.exists():
        raise Refused(f"{fresh} was left by an earlier import", remedy="delete it")
    machine = StoreMachine(ring=1)
    member = MemberPut(identity.uid, identity.name, identity.address, 1)
    # Entry 1 is the implicit initial Raft configuration.
    index = 1
    found = list(_sources(source))
    for count, op in enumerate([member, *found], 1):
        index += 1
        entry = encode(Envelope(op, author="root@pam", source="import", time_ms=time.time_ns() // 1_000_000))
        result = machine.apply(index, entry)
        if isinstance(result, Refusal):
            raise to_error(result)
        progress(count, len(found) + 1)
    (fresh / _RAFT).mkdir(parents=True, mode=0o700)
    fresh.chmod(0o700)
    voters = {identity.uid: Address(identity.address, RAFT_PORT)}
    files = LocalFiles(fresh / _RAFT)
    snapshots = SnapshotStore(files)
    snapshots.write(SnapshotMeta(index, 1, Configuration(voters)), snapshot.encode(machine.state))
    snapshots.adopt_written()
    log = FileLog(files, uid=identity.uid)
    log.setCurrentTerm(1, None)
    log.restart(index, 1)
    log.close()
    peer_cache.save(
        peer_cache.PeerCache(
            cluster_name=identity.cluster_name,
            members=[Member(identity.uid, identity.name, identity.address, 1)],
            joining=False,
        ),
        fresh,
    )
    if data.exists():
        data.rmdir()
    fresh.rename(data)
    LocalFiles(state_dir).sync()
    return machine.state.root.count


def _sources(source: Path) -> Iterator[Op]:
    """Yield the commands that recreate the contents of `source`, parents first."""
    if not source.is_dir():
        raise NotFound(f"directory {source} does not exist")
    yield from _below(source, ())


def _below(directory: Path, at: Parts) -> Iterator[Op]:
    for path in sorted(directory.iterdir()):
        parts = (*at, path.name)
        name = join(parts)
        if parts[0] in path_rules.RESERVED or parts[:2] == path_rules.LOCKS or path.name == "lost+found":
            continue
        if path.is_symlink() or not (path.is_dir() or path.is_file()):
            raise InvalidInput(
                f"{path} is neither a file nor a directory", remedy="remove it from the source directory"
            )
        # Preserve each file's modification time.
        mtime = max(0, int(path.stat().st_mtime))
        if path.is_dir():
            yield Mkdir(name, exist_ok=True)
            yield from _below(path, parts)
        else:
            yield Write(name, path.read_bytes())
            yield Touch(name, mtime)
