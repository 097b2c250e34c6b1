"""The on-disk Raft log: entries, term and vote, synced with fdatasync before they are acknowledged.

It replaces pysyncobj's journals, which never sync, compact in place and discard data they cannot read. Records are
buffered, and written in batches on another thread, so that a slow disk delays only what needs to be durable.
The log is a sequence of append-only segments (`segments`), and
compaction deletes the leading ones that a snapshot covers. Entries are opaque here.

`journal[0]` is the base: the entry before the first retained one, without its command. A new log has base index 0.
"""

import bisect
import contextlib
import logging
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import overload

import pysyncobj.syncobj
from pysyncobj.journal import Journal as PysyncobjJournal

from kvorum.errors import DiskFull

from . import records, segments
from .entries import Entries, Span
from .files import File, Files, is_full
from .messages import Entry
from .records import Damaged, Kind, Record
from .spare import SpareSegment
from .types import StorageDamaged
from .writer import WriteLatency

log = logging.getLogger(__name__)

SEGMENT_BYTES = 4 * 2**20
# Segments that are set aside for when the disk is full.
RESERVE_SEGMENTS = 8
# Memory limit for cached recent commands.
MEMORY_BYTES = 4 * 2**20
# How long the commit index hint waits to share a write with another record. This exceeds the lease renewal interval,
# so that an idle cluster needs only one write per renewal.
COMMIT_HINT_DELAY_S = 6
# Maximum batch size per fdatasync. It is rarely reached.
_GROUP_BYTES = 4 * 2**20
# Memory charged for an unwritten record in addition to its size.
_RECORD_COST_BYTES = 256

Spawn = Callable[[Callable[[], None]], None]

_create_journal = pysyncobj.syncobj.createJournal


def _pass_through(journal: object) -> object:
    """Accept a journal object in place of a file name, since SyncObj has no parameter for a custom journal."""
    return journal if isinstance(journal, PysyncobjJournal) else _create_journal(journal)


pysyncobj.syncobj.createJournal = _pass_through


class Log(PysyncobjJournal):  # type: ignore[misc]
    """An in-memory Raft log, with hooks for subclasses to persist it. Method names follow pysyncobj."""

    def __init__(self, entries: Entries | None = None) -> None:
        self._entries = entries or Entries()
        self._term = 0
        self._voted_for: str | None = None
        self._commit_index = self._stored_commit_index = self._entries.base_index
        # Seconds for which the stored commit index has been outdated, or 0.
        self._hint_age_s = 0

    # Persistence hooks

    def _record(self, record: Record) -> None: ...

    def _changed(self) -> None:
        """Handle a change that peers or snapshots rely on."""

    def _diverges_after(self, index: int) -> None:
        """Note that the last record replaces the entries after `index`."""

    @property
    def synced_index(self) -> int:
        """Return the index up to which the entries on disk are those in memory."""
        return self.last_index

    # Entries.

    @property
    def base_index(self) -> int:
        return self._entries.base_index

    @property
    def last_index(self) -> int:
        return self._entries.last_index

    @property
    def size_bytes(self) -> int:
        """Return the total size of the retained commands."""
        return self._entries.size_bytes

    def term_at(self, index: int) -> int | None:
        """Return the entry's term, or None if it is not in the log."""
        return self._entries.term_at(index)

    def size_at(self, index: int) -> int:
        """Return the command size of an existing entry."""
        return self._entries.size_at(index)

    def entries_from(self, index: int, *, count: int, size_bytes: int) -> list[Entry]:
        """Return the entries from `index` on, within both limits, but always at least one if any exists."""
        assert index > self.base_index, f"entry {index} is compacted"
        stop = index
        while stop <= min(self.last_index, index + count - 1):
            size_bytes -= self._entries.size_at(stop)
            if size_bytes < 0 and stop > index:
                break
            stop += 1
        return self._entries.between(index, stop)

    def newest(self, count: int) -> list[bytes]:
        """Return up to `count` of the newest commands in memory. Thread-safe."""
        return self._entries.newest(count)

    def add(self, command: bytes, idx: int, term: int) -> None:
        assert idx == self.last_index + 1, f"entry {idx} after {self.last_index}"
        assert term >= self._entries.last_term, f"term {term} after {self._entries.last_term}"
        self._entries.append(command, term)
        self._record(records.entry(command, idx, term))

    def truncate(self, index: int) -> None:
        """Remove the entries from `index` on. Removing a committed entry fails an assertion and stops the replica."""
        assert index > self._commit_index, f"cannot truncate at {index}: {self._commit_index} is committed"
        self._entries.cut(index)
        self._record(records.truncate(index, self._entries.last_term))
        self._diverges_after(index - 1)

    def compact(self, index: int) -> None:
        """Discard the entries up to `index`, which a durable snapshot must cover. `index` becomes the base."""
        if index <= self.base_index:
            return
        assert index <= self._commit_index, f"cannot compact to {index}: only {self._commit_index} is committed"
        term = self._entries.term_at(index)
        assert term is not None
        self._record(records.base(index, term))
        self._entries.drop(index)
        self._changed()

    def restart(self, index: int, term: int) -> None:
        """Discard all entries and continue after a durable snapshot at `index`."""
        assert index >= self._commit_index
        self._entries.begin(index, term)
        self._record(records.restart(index, term))
        self._diverges_after(self._commit_index)
        self._commit_index = self._stored_commit_index = index
        self._changed()

    def after(self, index: int) -> Span:
        """Return the entries after `index`, also those that are not durable yet."""
        return Span(self._entries, max(index, self.base_index) + 1, self.last_index + 1)

    # pysyncobj's interface.

    def deleteEntriesFrom(self, entryFrom: int) -> None:  # noqa: N802, N803
        self.truncate(self.base_index + entryFrom)

    def deleteEntriesTo(self, entryTo: int) -> None:  # noqa: N802, N803
        self.compact(self.base_index + entryTo)

    def clear(self) -> None:
        raise AssertionError("the log must never be cleared; use restart() after a snapshot")

    @overload
    def __getitem__(self, item: int) -> Entry: ...
    @overload
    def __getitem__(self, item: slice) -> Span: ...
    def __getitem__(self, item: int | slice) -> Entry | Span:
        """Return an entry by position. A slice ends before the first entry that is neither durable nor committed.

        pysyncobj's leader counts its own copy of whatever a slice returns towards a commit.
        """
        last = max(self.synced_index, self._commit_index) if isinstance(item, slice) else self.last_index
        return Span(self._entries, self.base_index, last + 1)[item]

    def __len__(self) -> int:
        return self.last_index - self.base_index + 1

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:  # noqa: N802, N803
        assert self._commit_index <= raftCommitIndex <= self.last_index, (self._commit_index, raftCommitIndex)
        self._commit_index = raftCommitIndex

    def getRaftCommitIndex(self) -> int:  # noqa: N802
        return self._commit_index

    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None:  # noqa: N802, N803
        """Record the term and vote. Peers may rely on them only once they are durable."""
        if (term, votedForNodeId) != (self._term, self._voted_for):
            is_first = term > self._term or (term == self._term and self._voted_for is None)
            assert is_first, "cannot vote twice in one term"
            self._term, self._voted_for = term, votedForNodeId
            self._record(records.vote(term, votedForNodeId))
        self._changed()

    def getCurrentTerm(self) -> int:  # noqa: N802
        return self._term

    def getVotedForNodeId(self) -> str | None:  # noqa: N802
        return self._voted_for

    def onOneSecondTimer(self) -> None:  # noqa: N802
        """Persist a commit index hint, so that a restarted node can serve reads before it reaches a leader.

        The hint is added to the next batch, at most once per second, or written alone after `COMMIT_HINT_DELAY_S`.
        """
        if self._stored_commit_index == self._commit_index:
            self._hint_age_s = 0
            return
        self._hint_age_s += 1
        if self._hint_age_s >= COMMIT_HINT_DELAY_S:
            self._hint()
            self._changed()

    def _hint(self) -> None:
        self._hint_age_s = 0
        if self._stored_commit_index != self._commit_index:
            self._stored_commit_index = self._commit_index
            self._record(records.commit(self._commit_index))

    def _destroy(self) -> None:
        """Close the journal (called by pysyncobj)."""


@dataclass
class _Segment:
    """A segment file. `start` is its offset in the concatenation of all segments, by which entries are located."""

    name: str
    start: int
    file: File | None = None


@dataclass
class _Write:
    """One batch on its way to the disk, with the segments to delete before it."""

    group: list[Record]
    obsolete: list[_Segment]
    # The log offset of the first record.
    place: int = 0
    error: Exception | None = None
    done: threading.Event = field(default_factory=threading.Event)


class FileLog(Log):
    """A Raft log stored in segment files. Opening repairs a torn final write; other damage raises StorageDamaged."""

    def __init__(
        self,
        files: Files,
        *,
        uid: str,
        segment_bytes: int = SEGMENT_BYTES,
        memory_bytes: int = MEMORY_BYTES,
        reserve_segments: int = 0,
        spawn: Spawn | None = None,
        writer: Spawn | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Open or create the log.

        `spawn` preallocates segments in the background; without it they are allocated on demand. `writer` runs the
        writes that `flush` starts; without it, changes other than added entries are synced at once.
        """
        super().__init__(Entries(memory_bytes=memory_bytes, fetch=self._fetch))
        self._files = files
        self._uid = uid
        self._segment_bytes = segment_bytes
        self._spawn = spawn
        self._writer = writer
        self._clock = clock
        self.latency = WriteLatency()
        self._spare = SpareSegment(files, segment_bytes, reserve=reserve_segments)
        self._segments: list[_Segment] = []
        # The records that are not durable yet, the first of which `_writing` may be writing, and their memory.
        self._pending: list[Record] = []
        self.unsynced_bytes = 0
        self._writing: _Write | None = None
        # The number of records added and synced since the log was opened.
        self.recorded = self.synced = 0
        # For each pending truncation, its record's number and the last index that it keeps.
        self._cuts: list[tuple[int, int]] = []
        self._is_reclaim_due = False
        # The durable end of the log: last batch number, offset in the last segment, and log state.
        self._batch = self._end = 0
        self._written = records.LogState()
        self._failure: OSError | None = None
        # A killed process may have left an unsynced directory entry. Data appended to that file would be lost with it
        # on power failure.
        files.sync()
        try:
            self._spare.drop()
            if segments.log_exists(files):
                self._load()
            else:
                self._write([])
        except Damaged as error:
            self._close_files()
            raise self._damaged(str(error)) from error
        self._spare.fill_reserve()

    # Reading.

    def _load(self) -> None:
        replay = segments.Replay(self._entries)
        start = 0
        for segment in segments.read(self._files):
            if replay.uid is None:
                self._batch = segment.first - 1
            self._segments.append(_Segment(segment.name, start))
            replay.take_segment(segment, start)
            start += segment.file_bytes
            self._batch, self._end = segment.scan.batch, segment.scan.end
        replay.finish()
        if replay.uid != self._uid:
            raise Damaged(f"it belongs to node {replay.uid}, this is {self._uid}")
        self._written = tail = replay.tail
        self._term, self._voted_for = tail.term, tail.voted_for
        self._commit_index = self._stored_commit_index = tail.commit_index
        self._repair(segment)

    def _repair(self, last: segments.Segment) -> None:
        file = self._open(self._segments[-1])
        if last.torn_bytes:
            log.warning(
                "%s: dropping the last %d bytes, which were partially written before a crash",
                self._files.path / last.name,
                last.torn_bytes,
            )
        if last.torn_bytes or last.file_bytes < self._segment_bytes:
            file.truncate(self._end)
            # Preallocation is only an optimization.
            with contextlib.suppress(OSError):
                file.allocate(self._segment_bytes)
        file.datasync()

    def _fetch(self, place: int, size: int, index: int, term: int) -> bytes:
        """Read an evicted command from disk."""
        segment = self._segment_of(place)
        data = self._open(segment).read(records.ENTRY_OVERHEAD + size, at=place - segment.start)
        try:
            return records.entry_in(data, index, term)
        except Damaged as error:
            raise self._damaged(f"{segment.name}: {error}") from error

    def _segment_of(self, place: int) -> _Segment:
        return self._segments[bisect.bisect_right(self._segments, place, key=lambda segment: segment.start) - 1]

    def _open(self, segment: _Segment) -> File:
        if segment.file is None:
            segment.file = self._files.open(segment.name)
        return segment.file

    def _damaged(self, why: str) -> StorageDamaged:
        return StorageDamaged(
            f"the Raft log in {self._files.path} is damaged: {why}",
            remedy="remove this node from the cluster, empty the directory and join again; with a single node, restore a backup",
            details={"path": str(self._files.path)},
        )

    # Writing.

    def _record(self, record: Record) -> None:
        self._pending.append(record)
        self.recorded += 1
        self.unsynced_bytes += records.size(record) + _RECORD_COST_BYTES

    def _changed(self) -> None:
        if self._writer is None:
            self.sync()

    def _diverges_after(self, index: int) -> None:
        self._cuts.append((self.recorded, index))

    @property
    def synced_index(self) -> int:
        return min([self._written.last.index, *(index for _, index in self._cuts)])

    @property
    def synced_term(self) -> int:
        return self._written.term

    @property
    def is_synced(self) -> bool:
        return not self._pending

    @property
    def is_writing(self) -> bool:
        return self._writing is not None

    @property
    def is_write_finished(self) -> bool:
        """Return whether `flush` has a result to collect."""
        return self._writing is not None and self._writing.done.is_set()

    def flush(self) -> None:
        """Collect a finished write and start the next, without waiting. Raises the errors of `sync`."""
        self._advance(self._writer or _at_once)

    def sync(self) -> None:
        """Wait until all records are durable. DiskFull can be retried; OSError cannot."""
        if self._writing is not None:
            self._writing.done.wait()
        self._advance(_at_once)

    def _advance(self, run: Spawn) -> None:
        if self._failure is not None:
            # After a failed fsync the kernel may have dropped the pages, so a retry could falsely succeed.
            raise OSError(self._failure.errno, f"the log is unusable after an earlier I/O error: {self._failure}")
        while self._writing is None or self._writing.done.is_set():
            if self._writing is not None:
                self._collect(self._writing)
            obsolete = self._take_obsolete()
            if not (self._pending or obsolete):
                return
            if self._pending and self._hint_age_s:
                self._hint()
            self._writing = _Write(self._pending[: _group(self._pending)], obsolete)
            self.latency.start(self._clock())
            run(self._run_write)

    def _run_write(self) -> None:
        """Do the I/O of a write. This is the only method that runs on the writer's thread."""
        write = self._writing
        assert write is not None
        try:
            for segment in write.obsolete:
                if segment.file is not None:
                    segment.file.close()
                self._files.remove(segment.name)
            if write.group:
                write.place = self._write(write.group)
        except Exception as error:
            write.error = error
        finally:
            self.latency.finish(self._clock())
            write.done.set()

    def _collect(self, write: _Write) -> None:
        self._writing = None
        if write.error is not None:
            if isinstance(write.error, OSError):
                self._failure = write.error
            raise write.error
        place = write.place
        for record in write.group:
            self._written = records.after(self._written, record)
            last = self._written.last
            # The entry may have been replaced in memory meanwhile.
            if record.kind is Kind.entry and self.term_at(last.index) == last.term:
                self._entries.place(last.index, place)
            self._is_reclaim_due |= record.kind in (Kind.base, Kind.restart)
            place += records.size(record)
        del self._pending[: len(write.group)]
        self.synced += len(write.group)
        self.unsynced_bytes -= place - write.place + _RECORD_COST_BYTES * len(write.group)
        self._cuts = [cut for cut in self._cuts if cut[0] > self.synced]
        self._entries.evict()
        if self._spawn is not None and self._end > self._segment_bytes // 2 and self._spare.is_wanted():
            self._spawn(self._spare.make)

    def _take_obsolete(self) -> list[_Segment]:
        """Give up the segments that end before the base, once the disk has that base. The last one is always kept."""
        if not self._is_reclaim_due or self._cuts or self._written.base.index != self.base_index:
            return []
        self._is_reclaim_due = False
        place = self._entries.place_of(self.base_index + 1)
        count = self._segments.index(self._segments[-1] if place is None else self._segment_of(place))
        obsolete = self._segments[:count]
        del self._segments[:count]
        return obsolete

    def _write(self, group: list[Record]) -> int:
        """Write and sync one batch, and return the log offset of its first record. On DiskFull, the log is unchanged."""
        data = records.pack(group, self._batch + 1)
        if not self._segments or self._end + len(data) > self._segment_bytes:
            start, offset = self._write_in_new_segment(group)
        else:
            start = self._segments[-1].start
            offset = self._end
            self._write_at_end(data)
        self._batch += 1
        self._end = offset + len(data)
        return start + offset

    def _write_at_end(self, data: bytes) -> None:
        file = self._open(self._segments[-1])
        try:
            file.append(data, at=self._end)
        except OSError as error:
            if not is_full(error):
                raise
            file.truncate(self._end)
            raise _full(self._files, error) from error
        file.datasync()

    def _write_in_new_segment(self, group: list[Record]) -> tuple[int, int]:
        """Write a batch to a new segment, and return the segment's start and the offset of the group's first record.

        The file is renamed into place only after the batch is durable, so a torn write cannot leave an empty segment.
        """
        head = records.head(self._uid, self._written)
        name = segments.name_of(self._batch + 1)
        start = (
            self._segments[-1].start + max(self._end, self._open(self._segments[-1]).size()) if self._segments else 0
        )
        try:
            file = self._spare.take()
        except OSError as error:
            if not is_full(error):
                raise
            raise _full(self._files, error) from error
        try:
            self._name_segment(file, name, records.pack([head, *group], self._batch + 1))
        except (OSError, DiskFull):
            file.close()
            raise
        self._segments.append(_Segment(name, start, file))
        return start, records.size(head)

    def _name_segment(self, file: File, name: str, data: bytes) -> None:
        try:
            file.append(data, at=0)
        except OSError as error:
            if not is_full(error):
                raise
            self._spare.drop()
            raise _full(self._files, error) from error
        file.datasync()
        self._files.rename(segments.SPARE, name)
        self._files.sync()

    # Shutdown

    def close(self) -> None:
        """Write a final record and close, so that later damage to the last batch is not mistaken for a torn write."""
        if self._segments and self._failure is None:
            self._record(records.commit(self._commit_index))
            self.sync()
        self._close_files()

    def abandon(self) -> None:
        """Close without writing anything, as a crash would."""
        self._close_files()

    def _destroy(self) -> None:
        self._close_files()

    def _close_files(self) -> None:
        if self._writing is not None:
            # The writer must not be left with descriptors that another file could take over.
            self._writing.done.wait()
        for segment in self._segments:
            if segment.file is not None:
                segment.file.close()
        self._segments = []
        self._spare.close()


def _at_once(work: Callable[[], None]) -> None:
    work()


def _group(pending: list[Record]) -> int:
    """Return how many pending records fit in the next batch."""
    size = 0
    for count, record in enumerate(pending):
        size += records.size(record)
        if size > _GROUP_BYTES and count:
            return count
    return len(pending)


def _full(files: Files, error: OSError) -> DiskFull:
    return DiskFull(
        f"this node has no space for its log in {files.path}: {error.strerror}",
        remedy="free space there; reads still work, and writes resume automatically",
    )
