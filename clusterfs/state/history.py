"""Change history of the tree: the author, time, reason, and old and new content of every change.

The history is part of the replicated state, so it is identical on all replicas and included in snapshots. Records share
nodes with the tree, so only superseded content uses extra memory. `recorded` builds records from a command's events.
Queries such as `versions`, `changes` and `tree_at` are pure and linear in the number of records, which
`clusterfs.state.settings` limits.

Lock renewals are too frequent to record. Format 1 entries before the first format 2 entry are not recorded either.
"""

import difflib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum
from sys import intern

import msgspec
from msgspec.structs import replace

from . import path_rules
from .commands import Envelope, LockBreak, SessionExpire, Touch, Unlock
from .results import Deleted, Event, MembersChanged, Moved, Written
from .settings import Settings
from .tree import Directory, File, Node, Parts, join, lookup, put, remove, weight

# Memory charged per entry in addition to its content. Moving a large directory retains all its old nodes.
ENTRY_COST_BYTES = 128
MAX_REASON = 1_000
MAX_NAME = 255

_DAY_MS = 86_400_000
_NOT_STARTED = -1
# Blame skips the diff if the old line count times the new line count exceeds this.
_MAX_COMPARED = 4_000_000


class Kind(StrEnum):
    """The type of a change. The values are stored in snapshots and must not change."""

    write = "write"
    mkdir = "mkdir"
    touch = "touch"
    delete = "delete"
    move = "move"
    unlock = "unlock"
    # Never stored. Represents the content from before the oldest retained record.
    earlier = "earlier"


class Record(msgspec.Struct, frozen=True, gc=False):
    """A change to one entry. A command may produce several records.

    `before` and `after` are the nodes at `path`. For a move they are the nodes at `new_path`, and `after` is also what
    `path` held. A created or touched directory is recorded without its children.
    """

    index: int
    time_ms: int
    kind: Kind
    path: str
    new_path: str = ""
    author: str = ""
    source: str = ""
    # UUID of the proposing node.
    node: str = ""
    reason: str = ""
    before: Node | None = None
    after: Node | None = None

    @property
    def place(self) -> str:
        return self.new_path or self.path


class History(msgspec.Struct, frozen=True, eq=False):
    """An immutable sequence of records, oldest first, with amortized constant-time append.

    Instances share one list and each sees its own range. Only the newest instance appends to the shared list; an older
    one copies it first.
    """

    # The history is complete after this log index.
    since: int = _NOT_STARTED
    cost_bytes: int = 0
    _shared: list[Record] = msgspec.field(default_factory=list)
    _start: int = 0
    _end: int = 0
    # Size of trimmed records that the shared list still references.
    _dead_bytes: int = 0

    @property
    def has_begun(self) -> bool:
        return self.since != _NOT_STARTED

    @classmethod
    def of(cls, since: int, records: Iterable[Record]) -> "History":
        held = list(records)
        return cls(since, sum(cost_of(record) for record in held), held, 0, len(held))

    def __len__(self) -> int:
        return self._end - self._start

    def __iter__(self) -> Iterator[Record]:
        shared = self._shared
        return (shared[at] for at in range(self._start, self._end))

    def __getitem__(self, at: int) -> Record:
        """Return the record at position `at`, where 0 is the oldest."""
        if not 0 <= at < len(self):
            raise IndexError(at)
        return self._shared[self._start + at]

    def __reversed__(self) -> Iterator[Record]:
        shared = self._shared
        return (shared[at] for at in range(self._end - 1, self._start - 1, -1))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, History) and self.since == other.since and list(self) == list(other)

    def __hash__(self) -> int:
        return hash((self.since, len(self)))

    def extended(self, records: Sequence[Record]) -> "History":
        history = self
        # Copy if another instance has appended, or if enough trimmed records have accumulated at the front.
        if len(self._shared) != self._end or self._start > len(self) // 4 + 64:
            history = self._copied()
        history._shared.extend(records)
        cost = self.cost_bytes + sum(cost_of(record) for record in records)
        return replace(history, cost_bytes=cost, _end=len(history._shared))

    def trimmed(self, settings: Settings, clock_ms: int) -> "History":
        """Return the history trimmed to the retention limits. A command's records are dropped together."""
        shared = self._shared
        start, cost, since = self._start, self.cost_bytes, self.since
        oldest_ms = clock_ms - settings.history_days * _DAY_MS
        is_off = 0 in (settings.history_days, settings.history_bytes, settings.history_changes)
        while start < self._end and (
            is_off
            or self._end - start > settings.history_changes
            or cost > settings.history_bytes
            or shared[start].time_ms < oldest_ms
            or shared[start].index == since
        ):
            since = shared[start].index
            cost -= cost_of(shared[start])
            start += 1
        if start == self._start:
            return self
        dead = self._dead_bytes + self.cost_bytes - cost
        history = replace(self, since=since, cost_bytes=cost, _start=start, _dead_bytes=dead)
        return history._copied() if dead > settings.history_bytes // 8 else history

    def _copied(self) -> "History":
        held = self._shared[self._start : self._end]
        return replace(self, _shared=held, _start=0, _end=len(held), _dead_bytes=0)


def record_events(
    history: History, envelope: Envelope, index: int, *, before: Directory, events: Sequence[Event]
) -> History:
    """Return the history extended with the changes that `events` made to the tree `before`.

    Recording starts at the first format 2 entry. The envelope's time is used as is, because `clusterfs.state.apply` has
    already made it monotonic.
    """
    if not history.has_begun:
        if envelope.version < 2:
            return history
        # A new cluster has no earlier changes, so its history is complete from index 0.
        history = replace(history, since=index - 1 if before.entries else 0)
    if not events:
        return history
    records = [record for event in events if (record := _record(envelope, index, before, event)) is not None]
    return history.extended(records) if records else history


def _record(envelope: Envelope, index: int, root: Directory, event: Event) -> Record | None:
    new_path = ""
    after: Node | None = None
    match event:
        case Written(path=path, node=node):
            after = _without_children(node)
            kind = Kind.write if isinstance(node, File) else Kind.mkdir
            if isinstance(envelope.op, Touch):
                kind = Kind.touch
                if path_rules.is_lock(_parts(path), node):
                    return None
        case Deleted(path=path):
            kind = Kind.unlock if isinstance(envelope.op, Unlock | LockBreak | SessionExpire) else Kind.delete
        case Moved(path=path, new_path=new_path, node=node):
            kind, after = Kind.move, node
        case MembersChanged():
            return None
    there = lookup(root, _parts(new_path or path))
    return Record(
        index=index,
        time_ms=envelope.time_ms,
        kind=kind,
        path=path,
        new_path=new_path,
        author=intern(envelope.author[:MAX_NAME]),
        source=intern(envelope.source[:MAX_NAME]),
        node=intern(envelope.node[:MAX_NAME]),
        reason=envelope.reason[:MAX_REASON],
        before=there if isinstance(event, Deleted) else _without_children(there),
        after=after,
    )


def _without_children(node: Node | None) -> Node | None:
    """Strip a directory's children, so that the record of a touch does not retain an old subtree."""
    return replace(node, entries={}, count=0, size=0) if isinstance(node, Directory) and node.entries else node


def cost_of(record: Record) -> int:
    """Return the number of bytes that only this record keeps in memory."""
    before, after = record.before, record.after
    if isinstance(before, File):
        is_same = isinstance(after, File) and after.content == before.content
        return 0 if is_same else len(before.content)
    count, size = weight(before)
    moved = weight(after)[0] if record.new_path else 0
    return size + ENTRY_COST_BYTES * (max(0, count - 1) + max(0, moved - 1))


# Queries


@dataclass(frozen=True, slots=True)
class Version:
    """A file or directory after one change. `content` is None for a directory or a missing entry.

    `path` is its name after the change. For a move, `other_path` is the source, or the destination if the entry left
    `path`.
    """

    index: int
    time_ms: int
    kind: Kind
    path: str
    other_path: str = ""
    author: str = ""
    source: str = ""
    node: str = ""
    reason: str = ""
    content: bytes | None = None
    is_directory: bool = False
    mtime: int = 0

    @property
    def is_there(self) -> bool:
        return self.content is not None or self.is_directory


@dataclass(frozen=True, slots=True)
class BlameLine:
    """A line of a file, including its line ending, and the change that introduced it."""

    text: bytes
    index: int
    author: str
    time_ms: int
    reason: str = ""


def versions(history: History, root: Directory, path: str) -> tuple[Version, ...]:
    """Return the versions of `path`, oldest first, following renames.

    A file that was overwritten by a rename, typically of a temporary file, keeps its own history.
    """
    return tuple(reversed(list(_versions_newest_first(history, root, path))))


def content_at(history: History, root: Directory, path: str, index: int) -> bytes | None:
    """Return the content of `path` at log index `index`, or None if it was missing, a directory or compacted."""
    found = version_at(history, root, path, index)
    return found.content if found is not None else None


def version_at(history: History, root: Directory, path: str, index: int) -> Version | None:
    """Return the newest version at or before `index`, or None if there was none or it is compacted."""
    return next((version for version in _versions_newest_first(history, root, path) if version.index <= index), None)


def changes(history: History, prefix: str, *, before_index: int = 0) -> Iterator[Record]:
    """Yield the records that affect `prefix` (empty: all paths), newest first.

    Includes changes to descendants and ancestors. A nonzero `before_index` selects only older records.
    """
    for record in reversed(history):
        if before_index and record.index >= before_index:
            continue
        if any(
            _relative_path(prefix, place) is not None or _reaches(record, place, prefix)
            for place in _record_paths(record)
        ):
            yield record


def names(history: History, root: Directory, directory: Parts) -> dict[str, bool]:
    """Map a directory's current and former names to whether each is a directory. The current type takes precedence."""
    found: dict[str, bool] = {}
    prefix = join(directory)
    for record in history:
        for place in _record_paths(record):
            rest = _relative_path(prefix, place)
            node = _node_at(record, place)
            if rest:
                name, _, deeper = rest.partition("/")
                found[name] = bool(deeper) or isinstance(node, Directory)
                continue
            inside = _relative_path(place, prefix)
            below = lookup(node, _parts(inside)) if inside is not None and isinstance(node, Directory) else None
            if isinstance(below, Directory):
                found.update({name: isinstance(child, Directory) for name, child in below.entries.items()})
    here = lookup(root, directory)
    if isinstance(here, Directory):
        found.update({name: isinstance(child, Directory) for name, child in here.entries.items()})
    return dict(sorted(found.items()))


def tree_at(history: History, root: Directory, index: int) -> Directory | None:
    """Reconstruct the tree at log index `index`, or return None if that index is compacted.

    Placements and directory times are not restored.
    """
    if not history.has_begun or index < history.since:
        return None
    for record in reversed(history):
        if record.index <= index:
            break
        root = _undo(root, record)
    return root


def events_after(history: History, root: Directory, index: int) -> list[tuple[int, tuple[Event, ...]]]:
    """Rebuild the watch events after `index`, grouped by command. Only the last renewal of each lock is included."""
    found: dict[int, list[Event]] = {}
    for record in reversed(history):
        if record.index <= index:
            break
        # Prepend, because a command's records are also visited newest first.
        found.setdefault(record.index, []).insert(0, _event(record))
    locks = lookup(root, path_rules.LOCKS)
    for name, node in sorted(locks.entries.items()) if isinstance(locks, Directory) else ():
        if node.version > index and node.version not in found and isinstance(node, Directory):
            found[node.version] = [Written(join((*path_rules.LOCKS, name)), node)]
    return [(at, tuple(found[at])) for at in sorted(found)]


def _event(record: Record) -> Event:
    if record.after is None:
        return Deleted(record.path)
    if record.new_path:
        return Moved(record.path, record.new_path, record.after)
    return Written(record.path, record.after)


def blame(history: History, root: Directory, path: str) -> tuple[BlameLine, ...]:
    """Return each line of a file with the change that introduced it, or nothing if the file does not exist.

    A file that was deleted and restored keeps its original attribution.
    """
    lines: tuple[BlameLine, ...] = ()
    for version in versions(history, root, path):
        if version.content is not None and version.content != b"".join(line.text for line in lines):
            lines = _attribute_lines(lines, version)
    node = lookup(root, _parts(path))
    return lines if isinstance(node, File) else ()


def _versions_newest_first(history: History, root: Directory, path: str) -> Iterator[Version]:
    """Yield the versions of `path`, newest first."""
    path = join(_parts(path))
    name = path
    earlier: Node | None = lookup(root, _parts(path))
    for record in reversed(history):
        rest = _relative_path(record.place, name)
        if rest is not None:
            before, after = _inner(record.before, rest), _inner(record.after, rest)
            if record.new_path and after is not None:
                origin = previous_path(record, name)
                yield _version(record, name, after, other_path=origin or record.path)
                earlier = before
                if origin is not None:
                    name, earlier = origin, _before_move(after, history.since)
            elif not record.new_path and (before is not None or after is not None):
                yield _version(record, name, after)
                earlier = before
        elif record.new_path and (rest := _relative_path(record.path, name)) is not None:
            moved = _inner(record.after, rest)
            if moved is not None:
                yield _version(record, name, None, other_path=_join(record.new_path, rest))
                earlier = _before_move(moved, history.since)
    if isinstance(earlier, File):
        yield Version(
            earlier.version, earlier.mtime * 1000, Kind.earlier, name, content=earlier.content, mtime=earlier.mtime
        )


def previous_path(record: Record, name: str) -> str | None:
    """Return the path that `name` had before this record, or None if it was not renamed.

    Also returns None if the move overwrote an entry, because that entry's own history applies.
    """
    rest = _relative_path(record.place, name) if record.new_path else None
    if rest is None or _inner(record.after, rest) is None or _inner(record.before, rest) is not None:
        return None
    return _join(record.path, rest)


def _version(record: Record, name: str, node: Node | None, *, other_path: str = "") -> Version:
    return Version(
        index=record.index,
        time_ms=record.time_ms,
        kind=record.kind,
        path=name,
        other_path=other_path,
        author=record.author,
        source=record.source,
        node=record.node,
        reason=record.reason,
        content=node.content if isinstance(node, File) else None,
        is_directory=isinstance(node, Directory),
        mtime=node.mtime if node is not None else 0,
    )


def _before_move(node: Node, since: int) -> Node:
    """Return a moved node as it was before the move, with `since` in place of its unknown older version."""
    return replace(node, version=max(0, since))


def _undo(root: Directory, record: Record) -> Directory:
    place = _parts(record.place)
    if record.new_path:
        there = lookup(root, place)
        assert there is not None, record.place
        root = remove(root, place)
        root = put(root, _parts(record.path), there)
        return root if record.before is None else put(root, place, record.before)
    if record.before is None:
        return remove(root, place)
    there = lookup(root, place)
    if isinstance(record.before, Directory) and isinstance(there, Directory):
        return put(root, place, replace(there, version=record.before.version, mtime=record.before.mtime))
    return put(root, place, record.before)


def _attribute_lines(lines: tuple[BlameLine, ...], version: Version) -> tuple[BlameLine, ...]:
    """Attribute new lines to `version`. Unchanged lines keep their attribution."""
    assert version.content is not None
    new = version.content.splitlines(keepends=True)
    old = [line.text for line in lines]
    head = 0
    while head < min(len(old), len(new)) and old[head] == new[head]:
        head += 1
    tail = 0
    while tail < min(len(old), len(new)) - head and old[-1 - tail] == new[-1 - tail]:
        tail += 1
    middle = _match_lines(old[head : len(old) - tail], new[head : len(new) - tail])
    after: list[BlameLine] = list(lines[:head])
    for at, text in enumerate(new[head : len(new) - tail]):
        kept = middle.get(at)
        if kept is not None:
            after.append(lines[head + kept])
        else:
            after.append(BlameLine(text, version.index, version.author, version.time_ms, version.reason))
    return (*after, *lines[len(lines) - tail :])


def _match_lines(old: list[bytes], new: list[bytes]) -> dict[int, int]:
    """Map new line numbers to matching old ones. Returns no matches if the diff would be too expensive."""
    if not old or not new or len(old) * len(new) > _MAX_COMPARED:
        return {}
    blocks = difflib.SequenceMatcher(None, old, new, autojunk=False).get_matching_blocks()
    return {b + offset: a + offset for a, b, size in blocks for offset in range(size)}


def _record_paths(record: Record) -> tuple[str, ...]:
    return (record.path, record.new_path) if record.new_path else (record.path,)


def _node_at(record: Record, place: str) -> Node | None:
    """Return the node that the record wrote, moved or deleted."""
    return record.after if record.after is not None else record.before


def _reaches(record: Record, place: str, prefix: str) -> bool:
    """Return whether `prefix` is inside a directory that the record moved or deleted."""
    rest = _relative_path(place, prefix)
    return rest is not None and _inner(_node_at(record, place), rest) is not None


def _inner(node: Node | None, rest: str) -> Node | None:
    if not rest or node is None:
        return node
    return lookup(node, _parts(rest)) if isinstance(node, Directory) else None


def _relative_path(upper: str, lower: str) -> str | None:
    """Return `lower` relative to `upper` (empty if equal), or None if it is outside `upper`."""
    if not upper:
        return lower
    if lower == upper:
        return ""
    return lower[len(upper) + 1 :] if lower.startswith(upper) and lower[len(upper)] == "/" else None


def _join(upper: str, rest: str) -> str:
    return f"{upper}/{rest}" if rest else upper


def _parts(path: str) -> Parts:
    return tuple(path.strip("/").split("/")) if path.strip("/") else ()
