"""The top layer of the Raft node (see `core`): the tick loop, proposals, applying entries and log compaction.

Everything runs on the Raft thread, except `submit` and `call_soon`, which queue work for it. Blocking calls, deadlines
and thread management are in `replica`.
"""

import logging
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

import msgspec
from pysyncobj import FAIL_REASON
from pysyncobj.node import Node

from kvorum.errors import DiskFull

from . import batching
from .core import CANDIDATE, FOLLOWER, LEADER, MEMBERSHIP, NO_OP, REGULAR, Callback, RaftEnvironment
from .membership import Configuration, Members
from .messages import (
    AnyMessage,
    AppendEntries,
    AppendReply,
    ChangeMember,
    ChangeProgress,
    ConfigAnnouncement,
    Forward,
    ForwardReply,
    OutOfBand,
    PreVote,
    PreVoteReply,
    ReadIndex,
    ReadIndexReply,
    RequestVote,
    SnapshotChunk,
    SnapshotReply,
    TimeoutNow,
    VoteReply,
)
from .reads import Reads
from .snapshot import SnapshotMeta
from .transport_interface import node_named
from .types import ApplyFailed, Role, Status

log = logging.getLogger(__name__)

# Drop out-of-band messages to a peer whose send queue exceeds this, so that Raft traffic has priority.
OUT_OF_BAND_BACKLOG_BYTES = 512 * 2**10
# Memory charged per queued command in addition to its payload.
COMMAND_COST_BYTES = 256
# Delay before retrying a failed snapshot.
SNAPSHOT_RETRY_S = 30.0
# Minimum interval between quorum checks, since there can be thousands of ticks per second.
QUORUM_CHECK_S = 0.01
# Retain at most this many snapshot intervals of log for a follower that is catching up.
MAX_RETAINED_INTERVALS = 4
# Maximum number of unapplied entries to search.
UNAPPLIED_SCAN_ENTRIES = 256
# Bytes to search in each entry. A command's path precedes its content.
UNAPPLIED_SCAN_BYTES = 8192
# Interval between write attempts while the disk is full.
SPACE_RETRY_S = 1.0
# How long the status names a follower that had lost entries.
LOST_ENTRIES_S = 3600.0


class Command(msgspec.Struct, frozen=True):
    """A command queued for the log. `origin` is the forwarding follower and its request number."""

    command: bytes
    callback: Callback | None = None
    origin: tuple[Node, int] | None = None
    # The leader may delay this command to batch it with others (`batching`).
    may_wait: bool = False


class Consensus(Reads):
    def __init__(self, around: RaftEnvironment, hints: Members) -> None:
        self._commands: deque[Command] = deque()
        # Follower uid -> memory charged for its queued commands.
        self._forwarded_bytes: dict[str, int] = {}
        self._calls: deque[Callable[[], None]] = deque()
        self._stamp = around.stamp
        self._may_wait = around.may_wait
        # When the current batching window opened, or None if no batch is being held.
        self._batch_started_at: float | None = None
        # Writes the captured snapshot, once the log has synced the entries that it covers.
        self._write_snapshot: Callable[[], None] | None = None
        # Log bytes that the last compaction kept beyond the usual amount. They do not count towards the next snapshot.
        self._uncut_bytes = 0
        self._written: deque[Exception | None] = deque()
        self._no_snapshot_before = float("-inf")
        self._is_cut_off = False
        self._look_again_at = float("-inf")
        # The time of the next write attempt while the disk is full.
        self._space_at = float("-inf")
        # These run on the Raft thread, so they should only queue work.
        self.on_out_of_band: Callable[[str, bytes], None] = lambda _uid, _payload: None
        self.on_links: Callable[[frozenset[str]], None] = lambda _connected: None
        self._reported_connections: frozenset[str] = frozenset()
        self._is_answered = False
        # A write has finished since the tick began, so another may commit entries.
        self._has_synced = False
        self._settled_index = 0
        # Like pysyncobj's `raftLastApplied`, but updated before the proposer's callback runs.
        self._done_index = 0
        super().__init__(around, hints)

    # Calls from other threads

    def submit(self, command: Command) -> None:
        """Queue a command for the leader's log.

        The callback gets (result, FAIL_REASON) on the Raft thread and must not raise.
        """
        self._commands.append(command)
        self.exchange.wake()

    def fail_all(self) -> None:
        """Fail all pending commands at shutdown."""
        self._fail_waiting()
        while self._commands:
            command = self._next_command()
            if command.callback is not None:
                command.callback(None, FAIL_REASON.UNKNOWN_OUTCOME)

    def call_soon(self, work: Callable[[], None]) -> None:
        self._calls.append(work)
        self.exchange.wake()

    # Tick loop

    def _onTick(self, timeToWait: float = 0.0) -> None:  # noqa: N802, N803
        """Acknowledge received entries, then run pysyncobj's tick.

        That tick handles elections, commits and applies entries, calls `_checkCommandsToApply` and polls for messages.
        """
        self._require_epoch()
        self._flush()
        self._has_synced = False
        while self._calls:
            self._calls.popleft()()
        now = self._now()
        self._prepare_election(now)
        self._notice_quorum(now)
        self._expire_departing_peers(now)
        if self.connected != self._reported_connections:
            self._reported_connections = self.connected
            self.on_links(self.connected)
        if self._isLeader():
            self._advance_commit()
            self._leave_to_faster_node(now)
        super()._onTick(timeToWait)

    def _flush(self) -> None:
        """Start writing the log's new records, and send what has been waiting for the disk."""
        if self.full is None or self._now() >= self._space_at:
            synced = self.log.synced
            try:
                self.log.flush()
            except DiskFull as error:
                self._on_full_disk(error)
            if (
                self.full is not None
                and self._now() >= self._space_at
                and (self.log.synced > synced or self.log.is_synced)
            ):
                log.warning("%s: disk space is available again", self.uid)
                self.full = None
            self._has_synced |= self.log.synced > synced
        self._send_votes()
        self._send_acknowledgement(self._now())

    def wait(self, poll: Callable[[float], None], timeout_s: float) -> None:
        """Poll until there is work for a tick.

        An idle leader records heartbeat replies without a tick, because ticking for them would triple its work.
        """
        now = self._now()
        until = now + min(timeout_s, self._until_due(now))
        while True:
            self._has_updates, self._is_answered = False, False
            poll(max(0.0, until - self._now()))
            is_quiet = self._is_answered and not self._has_updates and not self._is_due and self._isLeader()
            has_requests = self._calls or self._reads or self._confirming
            is_asked = self._are_commands_due() or has_requests or self.log.is_write_finished
            if not is_quiet or is_asked or self.connected != self._reported_connections or self._now() >= until:
                return

    def _until_due(self, now: float) -> float:
        """Return how long the Raft thread can sleep without input, so that an idle node avoids needless wakeups."""
        if self._are_commands_due() or self._calls or self._reads or self._has_synced:
            return 0.0
        is_busy = self._writing is not None or self._snapshot_senders or self._probes or self._wanted or self._questions
        if is_busy or self.full is not None:
            return self.options.tick_s
        is_leader = self._isLeader()
        due = self._SyncObj__newAppendEntriesTime if is_leader else self._SyncObj__raftElectionDeadline
        if self._batch_started_at is not None:
            due = min(due, self._batch_started_at + batching.WINDOW_S)
        return max(self.options.tick_s / 4, due - now)

    def _notice_quorum(self, now: float) -> None:
        """Fail pending proposals when quorum is lost, since they may never be decided."""
        if now < self._look_again_at:
            return
        self._look_again_at = now + QUORUM_CHECK_S
        before, self._is_cut_off = self._is_cut_off, self.is_quorum_unreachable(now)
        if self._is_cut_off and not before:
            self._fail_waiting()

    def _on_full_disk(self, error: DiskFull) -> None:
        """Stop leading and campaigning. The node follows in memory, as with a hung disk, and retries the write."""
        if self.full is None:
            log.error("%s: %s; this node does not count towards the quorum until space is freed", self.uid, error)
        self.full = error
        self._space_at = self._now() + SPACE_RETRY_S
        if self._SyncObj__raftState != FOLLOWER:
            self._abdicate(self._heirs() if self._isLeader() else [])
            self._fail_waiting()

    def _SyncObj__onMessageReceived(self, node: Node, message: AnyMessage) -> None:  # noqa: N802
        try:
            self._on_message(node, message)
        except DiskFull as error:
            self._on_full_disk(error)

    def _on_message(self, node: Node, message: AnyMessage) -> None:
        match message:
            case AppendEntries():
                self._on_append_entries(node, message)
            case AppendReply():
                self._is_answered = True
                self._on_append_reply(node, message)
                return
            case Forward():
                self._on_forward(node, message)
            case ForwardReply():
                self._on_forwarded(node, message)
            case SnapshotChunk():
                self._on_snapshot_chunk(node, message)
            case SnapshotReply():
                self._on_snapshot_reply(node, message)
            case PreVote():
                self._on_pre_vote(node, message)
            case PreVoteReply():
                self._on_pre_vote_reply(node, message)
            case RequestVote():
                self._on_request_vote(node, message)
            case VoteReply():
                self._on_vote_reply(node, message)
            case TimeoutNow():
                self._on_timeout_now(node, message)
            case ReadIndex():
                self._on_read_index(node, message)
            case ReadIndexReply():
                self._on_read_index_reply(node, message)
            case ChangeMember():
                self._on_change_member(node, message)
            case ChangeProgress():
                self._on_change_progress(message)
            case ConfigAnnouncement():
                self._on_introduction(node, message)
            case OutOfBand():
                self.on_out_of_band(node.id, message.payload)
        self._has_updates = True

    def send_out_of_band(self, payload: bytes, uid: str | None) -> None:
        """Send an out-of-band message to one peer, or all if `uid` is None. Slow or disconnected peers are skipped."""
        for peer in self.connected if uid is None else {uid} & self.connected:
            if self.exchange.backlog_bytes(peer) <= OUT_OF_BAND_BACKLOG_BYTES:
                self.exchange.send(node_named(peer), OutOfBand(payload))

    # Commands.

    def _are_commands_due(self) -> bool:
        """Return whether the queued commands should be processed now instead of held for batching."""
        if not self._commands:
            self._batch_started_at = None
            return False
        if not self._isLeader() or not self._commands[0].may_wait:
            self._batch_started_at = None
            return True
        now = self._now()
        since = self._batch_started_at = now if self._batch_started_at is None else self._batch_started_at
        return batching.left_s([command.may_wait for command in self._commands.copy()], since, now) == 0.0

    def _checkCommandsToApply(self) -> None:  # noqa: N802
        """Append the queued commands as one batch, replicating it in parallel with a single local sync."""
        self._take_reads(self._now())
        if self._isLeader():
            if self._are_commands_due():
                self._take_into_log()
            self._advance_changes(self._now())
            if (
                self._is_due
                or self.raftCommitIndex != self._sent_commit
                or self.log.last_index != self._replicated_index
            ):
                self._replicate()
        else:
            self._pass_on()
        self._flush()
        self._settle()
        self._serve_reads(self._now())
        self._compact_if_due(self._now())

    def _settle(self) -> None:
        """Notify watchers once for all newly applied entries.

        This runs after proposer callbacks and replication, because woken threads compete for the GIL.
        """
        if self.raftLastApplied != self._settled_index:
            self._settled_index = self.raftLastApplied
            self.machine.settled()

    def _next_command(self) -> Command:
        command = self._commands.popleft()
        if command.origin is not None:
            uid = command.origin[0].id
            self._forwarded_bytes[uid] -= len(command.command) + COMMAND_COST_BYTES
            if not self._forwarded_bytes[uid]:
                del self._forwarded_bytes[uid]
        return command

    def _take_into_log(self) -> None:
        answers: dict[Node, ForwardReply] = {}
        taken_bytes = taken = 0
        self._batch_started_at = None
        while self._commands and taken < self.options.batch_entries and taken_bytes < self.options.batch_bytes:
            command = self._next_command()
            if self.log.unsynced_bytes >= self.options.unsynced_bytes:
                if command.origin is not None:
                    answers.setdefault(command.origin[0], ForwardReply([], [])).busy.append(command.origin[1])
                elif command.callback is not None:
                    command.callback(None, FAIL_REASON.QUEUE_FULL)
                continue
            stamped = self._stamped(command.command)
            if stamped is not None:
                index = self._append(stamped, self.raftCurrentTerm)
                taken += 1
                taken_bytes += len(stamped)
            if command.origin is not None:
                node, request = command.origin
                answer = answers.setdefault(node, ForwardReply([], []))
                if stamped is None:
                    answer.refused.append(request)
                else:
                    answer.accepted.append((request, index, self.raftCurrentTerm))
            elif command.callback is not None:
                if stamped is None:
                    command.callback(None, FAIL_REASON.REQUEST_DENIED)
                else:
                    self._SyncObj__commandsWaitingCommit[index].append((self.raftCurrentTerm, command.callback))
        for node, answer in answers.items():
            self.exchange.send(node, answer)

    def _stamped(self, command: bytes) -> bytes | None:
        if command[:1] != REGULAR:
            return command
        try:
            stamped = REGULAR + self._stamp(command[1:])
        except Exception:
            log.exception("%s: refusing a command that could not be timestamped", self.uid)
            return None
        return stamped if len(stamped) <= self.options.max_entry_bytes + 2**12 else None

    def _pass_on(self) -> None:
        """Forward queued commands to the leader, or fail them if there is none."""
        leader = self._getLeader()
        forward: list[tuple[int, bytes]] = []
        size = 0
        refused: dict[Node, ForwardReply] = {}
        while self._commands and size < self.options.batch_bytes:
            command = self._next_command()
            if command.origin is not None:
                node, request = command.origin
                refused.setdefault(node, ForwardReply([], [])).refused.append(request)
            elif leader is None or leader.id not in self.connected:
                if command.callback is not None:
                    command.callback(None, FAIL_REASON.MISSING_LEADER)
            else:
                self._requests += 1
                if command.callback is not None:
                    self._SyncObj__commandsWaitingReply[self._requests] = command.callback
                forward.append((self._requests, command.command))
                size += len(command.command)
        for node, answer in refused.items():
            self.exchange.send(node, answer)
        if forward and leader is not None and not self.exchange.send(leader, Forward(forward)):
            for request, _ in forward:
                if (callback := self._SyncObj__commandsWaitingReply.pop(request, None)) is not None:
                    callback(None, FAIL_REASON.NOT_LEADER)

    def _on_forward(self, node: Node, message: Forward) -> None:
        """Queue commands forwarded by a follower.

        A per-follower limit keeps one node from exhausting memory or starving the others. Non-members are refused,
        since removed and joining nodes may also be connected.
        """
        held = self._forwarded_bytes.get(node.id, 0)
        answer = ForwardReply([], [])
        is_member = self._is_member(node)
        for request, command in message.commands:
            cost = len(command) + COMMAND_COST_BYTES
            # Only regular commands may be forwarded. Membership changes use their own validated message.
            if not is_member or command[:1] != REGULAR or len(command) > self.options.max_entry_bytes + 1:
                answer.refused.append(request)
            elif held + cost > self.options.forwarded_bytes:
                answer.busy.append(request)
            else:
                held += cost
                may_wait = self._may_wait(command[1:])
                self._commands.append(Command(command, origin=(node, request), may_wait=may_wait))
        if held:
            self._forwarded_bytes[node.id] = held
        if answer.refused or answer.busy:
            self.exchange.send(node, answer)

    def _on_forwarded(self, _node: Node, message: ForwardReply) -> None:
        waiting = self._SyncObj__commandsWaitingReply
        for request in message.busy:
            if (callback := waiting.pop(request, None)) is not None:
                callback(None, FAIL_REASON.QUEUE_FULL)
        for request in message.refused:
            if (callback := waiting.pop(request, None)) is not None:
                callback(None, FAIL_REASON.NOT_LEADER)
        for request, index, term in message.accepted:
            if (callback := waiting.pop(request, None)) is None:
                continue
            if index <= self.raftLastApplied or term != self.raftCurrentTerm:
                callback(None, FAIL_REASON.UNKNOWN_OUTCOME)
            else:
                self._SyncObj__commandsWaitingCommit[index].append((term, callback))

    def _SyncObj__doApplyCommand(self, command: bytes) -> object:  # noqa: N802
        """Apply a committed entry to the state machine.

        An exception becomes the entry's result, so that it cannot block the log. An AssertionError means a broken
        invariant and stops the replica.
        """
        index: int = self.raftLastApplied + 1
        result: object = index
        if command[:1] == REGULAR:
            try:
                result = self.machine.apply(index, command[1:])
            except AssertionError:
                raise
            except Exception as error:
                log.exception("%s: entry %d could not be applied", self.uid, index)
                result = ApplyFailed(f"entry {index} could not be applied: {error}")
        self._done_index = index
        return result

    # Compaction.

    def _compact_if_due(self, now: float) -> None:
        if self._writing is not None and self._written:
            self._finish_snapshot(self._writing, self._written.popleft(), now)
        applied = self.raftLastApplied
        is_due = (
            applied - self.point.index >= self.options.compact_entries
            or self.log.size_bytes - self._uncut_bytes > self.options.compact_bytes
        )
        if is_due and self._writing is None and applied > self.point.index and now >= self._no_snapshot_before:
            self._begin_snapshot(applied)
        # After a crash, the snapshot must not be ahead of the term on disk.
        if self._writing and self._write_snapshot and self.log.synced_index >= self._writing.index:
            self._around.spawn(self._write_snapshot)
            self._write_snapshot = None

    def _begin_snapshot(self, index: int) -> None:
        term = self.log.term_at(index)
        assert term is not None
        point = self._writing = SnapshotMeta(index, term, self.configurations.at(index))
        serialise = self.machine.snapshot()

        def write() -> None:
            try:
                self.snapshots.write(point, serialise())
                self.snapshots.adopt_written()
            except Exception as error:
                self._written.append(error)
            else:
                self._written.append(None)

        self._write_snapshot = write

    def _finish_snapshot(self, point: SnapshotMeta, failure: Exception | None, now: float) -> None:
        """Compact the log after a snapshot has been written."""
        self._writing = None
        if failure is not None:
            log.error("%s: the snapshot at %d could not be written: %s", self.uid, point.index, failure)
            self._no_snapshot_before = now + SNAPSHOT_RETRY_S
            return
        self.point = point
        self.configurations.compact(point.index)
        self.log.compact(self._keep_after(point.index))
        self._uncut_bytes = max(0, self.log.size_bytes - self.options.keep_bytes)
        log.info("%s: snapshot at %d, log from %d", self.uid, point.index, self.log.base_index)

    def _keep_after(self, index: int) -> int:
        """Return the index up to which the log can be compacted.

        Recent entries are kept for briefly disconnected followers. So are entries that a lagging follower needs,
        because a transfer slower than the snapshot interval would otherwise be followed by another.
        """
        base = self.log.base_index
        kept, left = index, self.options.keep_bytes
        while kept > max(base, index - self.options.keep_entries):
            left -= self.log.size_at(kept)
            if left < 0:
                break
            kept -= 1
        if self._isLeader() and self.log.size_bytes <= MAX_RETAINED_INTERVALS * self.options.compact_bytes:
            kept = min([kept, *map(self._follower_last_index, self._SyncObj__connectedNodes)])
        return max(
            kept, base, index - max(MAX_RETAINED_INTERVALS * self.options.compact_entries, self.options.keep_entries)
        )

    def _follower_last_index(self, node: Node) -> int:
        """Return the follower's last index, counting a snapshot that is being sent to it."""
        sending = self._snapshot_senders.get(node)
        held: int = self._SyncObj__raftMatchIndex.get(node, 0)
        if sending is not None:
            return max(held, sending.point.index)
        # A newly connected follower has no match index yet.
        return held or self.log.last_index

    # Status queries

    def is_behind(self) -> bool:
        """Return whether the log has entries that are not applied locally. Thread-safe."""
        last = self.log.last_index
        return last > self._done_index and last > self.applied_index

    @property
    def applied_index(self) -> int:
        """Return the last index applied to the state machine, including by an installed snapshot. Thread-safe."""
        last: int = self.raftLastApplied
        return max(self._done_index, last)

    def unapplied_with(self, needle: bytes) -> int:
        """Return the index of the newest unapplied entry that contains `needle`, or 0. Thread-safe.

        Only the newest entries are searched, because a node that is far behind is not worth waiting for.
        """
        last = self.log.last_index
        count = min(last - self.applied_index, UNAPPLIED_SCAN_ENTRIES)
        for back, command in enumerate(reversed(self.log.newest(count))):
            if command.find(needle, 0, UNAPPLIED_SCAN_BYTES) >= 0:
                return last - back
        return 0

    def applied_configuration(self) -> Configuration:
        """Return the configuration as of the last applied entry."""
        return self.configurations.at(max(self.raftLastApplied, self.point.index))

    def role(self) -> Role:
        if self._isLeader():
            return Role.leader
        if self.is_learner:
            return Role.learner
        return Role.candidate if self._SyncObj__raftState == CANDIDATE else Role.follower

    def status(self, now: float) -> Status:
        """Return the replica's status. Thread-safe, because it reads only values that are replaced atomically."""
        configuration = self.configurations.whole
        connected = self.connected | {self.uid}
        role, leader = self.role(), self._getLeader()
        commit_index = self._SyncObj__noopIDx if role is Role.leader else self._SyncObj__leaderCommitIndex
        is_quorate = self.is_quorate(now)
        return Status(
            uid=self.uid,
            role=role,
            leader=leader.id if leader is not None else None,
            term=self.raftCurrentTerm,
            commit_index=self.raftCommitIndex,
            applied_index=self.raftLastApplied,
            members={uid: uid in connected for uid in sorted(configuration.voters)},
            learners={uid: uid in connected for uid in sorted(configuration.learners)},
            ready_learners=self.ready_learners(),
            addresses=configuration.everybody,
            epoch=self.epoch,
            is_quorate=is_quorate,
            missing=self.missing(now),
            disk_full=self.full is not None,
            sync_s=self.log.latency.slowest_s(now),
            lag_entries=max(0, (self._SyncObj__leaderCommitIndex or 0) - self.raftLastApplied),
            lost_entries=tuple(sorted(uid for uid, at in self.lost_entries_at.items() if now - at < LOST_ENTRIES_S)),
            caught_up=is_quorate and commit_index is not None and self.raftLastApplied >= commit_index,
        )


@dataclass(frozen=True, slots=True)
class Poller:
    """A replacement for the poller that pysyncobj calls at the end of each tick."""

    consensus: Consensus
    source: Callable[[float], None]

    def poll(self, timeout_s: float) -> None:
        self.consensus.wait(self.source, timeout_s)


__all__ = ["LEADER", "MEMBERSHIP", "NO_OP", "REGULAR", "Command", "Consensus", "Poller"]
