"""The Raft state machine: the current state, recent events, and the ages of leases and locks.

Readers use `view` without locking, since the state and its index are replaced as one value. Watchers read a ring buffer
of recent events. Older events are rebuilt from the history, and anything beyond that raises `Compacted`. Ages are local
to this replica and count from when it applied the last renewal, on the boot-time clock, which includes suspend and
never jumps. The command logic is in `clusterfs.state.apply`.
"""

import logging
import secrets
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import takewhile

import msgspec

from clusterfs.cluster_time import boottime_s
from clusterfs.state import history, path_rules, snapshot
from clusterfs.state.apply import State, apply
from clusterfs.state.commands import LeaseAcquire, LeaseRenew, MalformedEntry, decode, stamped
from clusterfs.state.locks import Session
from clusterfs.state.membership import Lease
from clusterfs.state.results import Code, Deleted, Done, Event, MembersChanged, Moved, Refusal, Result, Written
from clusterfs.state.tree import Directory, lookup

log = logging.getLogger(__name__)

OnChange = Callable[[Iterable[str], int], None]

EVENT_RING = 10_000


class StateView(msgspec.Struct, frozen=True):
    """The state at one log index. `guests_version` and `members_version` count changes seen by this process."""

    state: State
    index: int
    guests_version: int = 0
    members_version: int = 0


class EventBatch(msgspec.Struct, frozen=True):
    """The events of one command."""

    index: int
    events: tuple[Event, ...]


@dataclass(frozen=True, slots=True)
class LeaseView:
    uid: str
    lease: Lease
    # Seconds since this replica applied the last renewal.
    age_s: float

    @property
    def is_trusted(self) -> bool:
        """Return whether the holder still considers the lease valid, as far as this replica can determine."""
        return not self.lease.fenced and not self.lease.resting and self.age_s * 1000 < self.lease.pause_ms


class Compacted(Exception):
    """The requested events are no longer retained. Only those after `oldest_index` are available."""

    def __init__(self, oldest_index: int) -> None:
        super().__init__(f"changes up to {oldest_index} are compacted")
        self.oldest_index = oldest_index


class StoreMachine:
    """The store's `clusterfs.raft.StateMachine`. One thread calls `apply` and `restore`, in log order."""

    def __init__(
        self,
        *,
        clock: Callable[[], float] = boottime_s,
        ring: int = EVENT_RING,
        on_broken: Callable[[AssertionError], None] = lambda _error: None,
        on_change: OnChange = lambda _paths, _index: None,
        stamp_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
    ) -> None:
        """Create an empty state machine.

        `on_broken` receives a failed assertion before it propagates to Raft, and should exit the process. `on_change`
        gets the changed paths and the log index, after the tree changes and before any client gets a response.
        """
        self._on_change = on_change
        self._stamp_ms = stamp_ms
        self._clock = clock
        self._on_broken = on_broken
        self._view = StateView(State(), 0)
        self._changed = threading.Condition()
        self._batches: deque[EventBatch] = deque()
        self._ring = ring
        self._compacted_index = 0
        # Distinguishes this run of log indexes from those before a restart or recovery, which may repeat.
        self._run = secrets.token_hex(8)
        self._renewed_at: dict[str, float] = {}
        # Lock path -> (version, time first seen).
        self._locks_seen: dict[str, tuple[int, float]] = {}
        # Session name -> (index of the last renewal, time first seen).
        self._sessions_seen: dict[str, tuple[int, float]] = {}
        self._is_closed = False
        # Whether anything but lease renewals was applied since the waiting threads were last woken.
        self._must_wake = False

    @property
    def view(self) -> StateView:
        return self._view

    @property
    def state(self) -> State:
        return self._view.state

    def stamp(self, entry: bytes) -> bytes:
        """Stamp an entry with the cluster's time, on the leader, before it is appended."""
        return stamped(entry, time_ms=self._stamp_ms())

    def apply(self, index: int, entry: bytes) -> Result:
        """Apply a committed entry.

        Raises only AssertionError, including `UnknownVersion`, because a node that cannot apply the log must stop.
        """
        try:
            return self._apply(index, entry)
        except AssertionError as error:
            log.critical("entry %d cannot be applied: %s", index, error)
            self._on_broken(error)
            raise

    def _apply(self, index: int, entry: bytes) -> Result:
        before = self._view
        assert index > before.index, f"entry {index} after {before.index}"
        try:
            envelope = decode(entry)
        except MalformedEntry as error:
            log.error(
                "skipping invalid log entry %d: %s; compare the replicas with 'kvorum store verify'", index, error
            )
            self._publish(StateView(before.state, index, before.guests_version, before.members_version), ())
            return Refusal(Code.invalid, f"invalid command: {error}")
        state, result, events = apply(before.state, envelope, index)
        if isinstance(envelope.op, LeaseAcquire | LeaseRenew) and isinstance(result, Done):
            self._renewed_at[envelope.op.uid] = self._clock()
        self._must_wake |= bool(events) or not isinstance(envelope.op, LeaseRenew)
        guests = before.guests_version + any(_touches_guests(event) for event in events)
        members = before.members_version + any(isinstance(event, MembersChanged) for event in events)
        self._publish(StateView(state, index, guests, members), events)
        return result

    def settled(self) -> None:
        """Wake the threads waiting for events. Applied entries are already visible to readers.

        Lease renewals alone wake none, because every node of the cluster causes one every few seconds.
        """
        if self._must_wake:
            self._must_wake = False
            with self._changed:
                self._changed.notify_all()

    def snapshot(self) -> Callable[[], Iterable[bytes]]:
        state = self._view.state
        return lambda: snapshot.encode(state)

    def restore(self, index: int, chunks: Iterable[bytes]) -> None:
        """Load a snapshot taken at `index`. Ages restart at zero, which can only delay fencing or lock expiry."""
        state = snapshot.decode(chunks)
        before = self._view
        now = self._clock()
        self._renewed_at = dict.fromkeys(state.leases, now)
        with self._changed:
            self._batches.clear()
            self._compacted_index, self._run = index, secrets.token_hex(8)
            self._view = StateView(state, index, before.guests_version + 1, before.members_version + 1)
            self._on_change([""], index)
            self._note_locks()
            self._sessions_seen = {}
            self._note_sessions(state)
            self._changed.notify_all()

    def close(self) -> None:
        """Wake all watchers and make future waits return immediately."""
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()

    @property
    def is_closed(self) -> bool:
        return self._is_closed

    def cancel_wait(self, cancelled: threading.Event) -> None:
        """Make the calls of `events_after` that have this event return immediately."""
        with self._changed:
            cancelled.set()
            self._changed.notify_all()

    def events_after(
        self, index: int, *, timeout_s: float, cancelled: threading.Event | None = None
    ) -> tuple[list[EventBatch], int]:
        """Return the event batches after `index` and the last index covered, waiting if there are none yet.

        Raises `Compacted` if some are no longer retained.
        """
        with self._changed:
            self._changed.wait_for(
                lambda: self._view.index > index or self._is_closed or bool(cancelled and cancelled.is_set()), timeout_s
            )
            view = self._view
            if index >= self._compacted_index:
                return self._batches_after(index), max(index, view.index)
        return _rebuild_events(view, index)

    def changes_since(self, token: str) -> tuple[StateView, str, set[str] | None]:
        """Return the current view, its token, and the paths changed since `token`, or None if those are not known."""
        run, _, digits = token.partition(":")
        index = int(digits) if digits.isdecimal() and len(digits) <= 20 else -1
        with self._changed:
            view, current = self._view, f"{self._run}:{self._view.index}"
            if run != self._run or not self._compacted_index <= index <= view.index:
                return view, current, None
            batches = self._batches_after(index)
        return view, current, {path for batch in batches for event in batch.events for path in _paths(event)}

    def _batches_after(self, index: int) -> list[EventBatch]:
        return list(takewhile(lambda batch: batch.index > index, reversed(self._batches)))[::-1]

    def leases(self) -> list[LeaseView]:
        now = self._clock()
        held = self._view.state.leases
        return [LeaseView(uid, held[uid], max(0.0, now - self._renewed_at.get(uid, now))) for uid in sorted(held)]

    def lock_age_s(self, path: str, version: int) -> float:
        """Return how long this replica has seen this version of the lock at `path`, or 0 if it is unknown."""
        seen = self._locks_seen.get(path)
        return self._clock() - seen[1] if seen is not None and seen[0] == version else 0.0

    def old_sessions(self) -> list[tuple[str, Session]]:
        """Return the sessions that this replica has not seen renewed within their TTL."""
        now = self._clock()
        found: list[tuple[str, Session]] = []
        for name, session in self._view.state.locks.sessions.items():
            seen = self._sessions_seen.get(name)
            if seen is not None and seen[0] == session.renewed and now - seen[1] > session.ttl_s:
                found.append((name, session))
        return found

    def old_lock_directories(self) -> list[tuple[str, int]]:
        """Return (path, version) for each expired `mkdir` lock that has waiters."""
        state = self._view.state
        found: list[tuple[str, int]] = []
        for name, lock in state.locks.held.items():
            node = lookup(state.root, (*path_rules.LOCKS, name)) if lock.holder is None else None
            path = "/".join((*path_rules.LOCKS, name))
            if node is not None and path_rules.lock_may_be_broken(self.lock_age_s(path, node.version)):
                found.append((path, node.version))
        return found

    def _publish(self, view: StateView, events: tuple[Event, ...]) -> None:
        with self._changed:
            if view.state.locks is not self._view.state.locks:
                self._note_sessions(view.state)
            self._view = view
            if events:
                self._on_change([path for event in events for path in _paths(event)], view.index)
                self._batches.append(EventBatch(view.index, events))
                while len(self._batches) > self._ring:
                    self._compacted_index = self._batches.popleft().index
                if any(_touches_locks(event) for event in events):
                    self._note_locks()

    def _note_sessions(self, state: State) -> None:
        now = self._clock()
        before = self._sessions_seen
        self._sessions_seen = {
            name: known
            if (known := before.get(name)) is not None and known[0] == session.renewed
            else (session.renewed, now)
            for name, session in state.locks.sessions.items()
        }

    def _note_locks(self) -> None:
        directory = lookup(self._view.state.root, path_rules.LOCKS)
        now = self._clock()
        seen: dict[str, tuple[int, float]] = {}
        for name, node in directory.entries.items() if isinstance(directory, Directory) else ():
            path = "/".join((*path_rules.LOCKS, name))
            known = self._locks_seen.get(path)
            seen[path] = known if known is not None and known[0] == node.version else (node.version, now)
        self._locks_seen = seen


def _rebuild_events(view: StateView, index: int) -> tuple[list[EventBatch], int]:
    """Rebuild events from the history when the ring buffer lacks them, after a restart or for a lagging watcher."""
    kept = view.state.history
    if not kept.has_begun or index < kept.since:
        raise Compacted(kept.since if kept.has_begun else view.index)
    return [EventBatch(at, events) for at, events in history.events_after(kept, view.state.root, index)], view.index


def _paths(event: Event) -> Iterator[str]:
    match event:
        case Written(path=path) | Deleted(path=path):
            yield path
        case Moved(path=path, new_path=new_path):
            yield path
            yield new_path
        case MembersChanged():
            return


def _touches_guests(event: Event) -> bool:
    """Return whether the event may add, remove or move a guest. Editing a guest's config does not count."""
    if isinstance(event, Written):
        place = path_rules.guest_at(tuple(event.path.split("/")))
        return place is not None and event.node.placement == event.node.version
    return any(path.partition("/")[0] == "nodes" for path in _paths(event))


def _touches_locks(event: Event) -> bool:
    return any(path.startswith("priv/lock") or path == "priv" for path in _paths(event))
