"""The base layer of the Raft node: the log, peers, configuration and quorum, on top of pysyncobj's SyncObj.

`Core`, `elections`, `replication` and `consensus` form one object through inheritance. It keeps the state, timers,
commit rule and apply loop of pysyncobj 0.3.17 (pinned), and replaces the parts listed in
`docs/internals/raft-changes.md`. `_SyncObj__` names are private to pysyncobj, and a test pins that source. Everything
runs on the Raft thread and uses only the injected clock, network and disk.
"""

import logging
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import pysyncobj.syncobj
from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf
from pysyncobj.node import Node

from kvorum import epochs
from kvorum.errors import DiskFull

from . import membership
from .journal import FileLog, Log
from .membership import ConfChange, Configuration, Configurations
from .messages import ConfigAnnouncement
from .snapshot import SnapshotMeta, SnapshotStore
from .transport_interface import RaftTransport, node_named
from .types import Address, Options, StateMachine, StorageDamaged, Superseded

log = logging.getLogger(__name__)

FOLLOWER, CANDIDATE, LEADER = 0, 1, 2
# The first byte of a command.
REGULAR, NO_OP, MEMBERSHIP = b"\x00", b"\x01", b"\x02"

Callback = Callable[[object, int], None]


@dataclass(frozen=True, slots=True)
class RaftEnvironment:
    """The dependencies of a Raft node. The simulator supplies its own."""

    uid: str
    log: FileLog
    snapshots: SnapshotStore
    machine: StateMachine
    exchange: RaftTransport
    options: Options
    stamp: Callable[[bytes], bytes]
    clock: Callable[[], float]
    # Runs a slow function off the Raft thread.
    spawn: Callable[[Callable[[], None]], None]
    # Returns whether an entry may be delayed for batching (`batching`).
    may_wait: Callable[[bytes], bool] = lambda _entry: False
    # The minimum epoch, for a node that joins a recovered cluster with an empty log.
    epoch: int = 0


def spawn_thread(work: Callable[[], None]) -> None:
    threading.Thread(target=work, name="raft-disk", daemon=True).start()


class Core(SyncObj):  # type: ignore[misc]
    _SyncObj__raftState: int
    _SyncObj__raftCurrentTerm: int
    _SyncObj__votedForNodeId: str | None
    _SyncObj__raftLeader: Node | None
    _SyncObj__raftElectionDeadline: float
    _SyncObj__raftCommitIndex: int
    _SyncObj__raftLastApplied: int
    _SyncObj__leaderCommitIndex: int | None
    _SyncObj__noopIDx: int | None
    _SyncObj__newAppendEntriesTime: float
    _SyncObj__otherNodes: set[Node]
    _SyncObj__readonlyNodes: set[Node]
    _SyncObj__connectedNodes: set[Node]
    _SyncObj__raftNextIndex: dict[Node, int]
    _SyncObj__raftMatchIndex: dict[Node, int]
    _SyncObj__lastResponseTime: dict[Node, float]
    _SyncObj__commandsWaitingCommit: dict[int, list[tuple[int, Callback]]]
    _SyncObj__commandsWaitingReply: dict[int, Callback]

    def __init__(self, around: RaftEnvironment, hints: membership.Members) -> None:
        """Restore the node from disk. `hints` lists the peers to contact until the log includes this node as a member."""
        self.uid = around.uid
        self.log = around.log
        self.machine = around.machine
        self.exchange = around.exchange
        self.snapshots = around.snapshots
        self.options = options = around.options
        self._around = around
        self._now = around.clock
        self._started_at = around.clock()
        self._hints = dict(hints)
        self._adopted = Configuration()
        self._allowed: dict[str, Address] = {}
        self._introduced: tuple[int, dict[str, Address]] = (0, {})
        self._departing_peers: dict[str, tuple[Address, float]] = {}
        self.connected: frozenset[str] = frozenset()
        # When a majority last confirmed the leader, and when the leader's last message arrived.
        self._quorum_at = self._beat_at = float("-inf")
        self._is_due = False
        self._is_unsettled = False
        # Why the log cannot be written, if the disk is full.
        self.full: DiskFull | None = None
        self.point = self._reconcile()
        self.configurations = self._configurations_of_log()
        conf = SyncObjConf(
            autoTick=False,
            autoTickPeriod=options.tick_s,
            raftMinTimeout=options.election_timeout_min_s,
            raftMaxTimeout=options.election_timeout_max_s,
            appendEntriesPeriod=options.heartbeat_s,
            leaderFallbackTimeout=options.leader_quorum_s,
            connectionTimeout=options.election_timeout_max_s,
            journalFile=self.log,
            onStateChanged=self._state_changed,
            # Disable pysyncobj's snapshots and compaction; consensus.py implements them.
            logCompactionMinEntries=2**62,
            logCompactionMinTime=2**62,
        )
        super().__init__(node_named(self.uid), [], conf=conf, transport=self.exchange)
        self.exchange.setOnNodeConnectedCallback(self._peer_connected)
        self.exchange.setOnNodeDisconnectedCallback(self._peer_disconnected)
        self._SyncObj__raftLastApplied = self.point.index
        if self.log.getRaftCommitIndex() < self.point.index:
            self.log.setRaftCommitIndex(self.point.index)
        self._SyncObj__raftCommitIndex = self.log.getRaftCommitIndex()
        self._adopt_configuration()
        if set(self.configurations.current) == {self.uid} and not self.is_learner:
            # The only voter's disk is a majority. The stored commit index lags, so reads would miss acknowledged writes
            # until an election has been synced, and permanently if the replica is superseded first.
            self._commit(self.log.last_index)
            self._SyncObj__raftElectionDeadline = 0.0

    # Log and snapshot.

    def _reconcile(self) -> SnapshotMeta:
        """Load the snapshot into the state machine and ensure that the log continues from it."""
        point = reconcile(self.log, self.snapshots.current())
        if point.index:
            self.machine.restore(point.index, self.snapshots.chunks())
        return point

    def _configurations_of_log(self) -> Configurations:
        return configurations_of(self.log, self.point)

    def _append(self, command: bytes, term: int) -> int:
        """Append an entry, apply any configuration change in it, and return its index."""
        index = self.log.last_index + 1
        self._add(command, index, term)
        return index

    def _add(self, command: bytes, index: int, term: int) -> None:
        self.log.add(command, index, term)
        if command[:1] == MEMBERSHIP:
            self.configurations.append(index, membership.decode(command[1:]))
            self._adopt_configuration()

    def _commit(self, index: int) -> None:
        """Advance the commit index. A majority has the entries on disk, but this node may not be among it."""
        if index > self.raftCommitIndex:
            self.log.setRaftCommitIndex(index)
            self._SyncObj__raftCommitIndex = index

    def _cut(self, index: int) -> None:
        """Truncate the uncommitted entries from `index` on, which conflict with the leader's log."""
        assert index > self.raftCommitIndex, f"entry {index} conflicts, but {self.raftCommitIndex} is committed"
        self.log.truncate(index)
        self._fail_absent()
        if self.configurations.truncate(index):
            self._adopt_configuration()

    # Peers.

    @property
    def is_learner(self) -> bool:
        """Return whether this node cannot vote: it is a learner, is not a member, or still lacks the recovery entry."""
        return self.uid not in self.configurations.current or self._lacks_recovery_entry

    @property
    def _lacks_recovery_entry(self) -> bool:
        """Return whether this node has rejoined a recovered cluster but not yet received the recovery entry.

        Its log prefix may list it as a voter, even the only one. If it voted, it could elect a leader that lacks all
        later entries.
        """
        return self.configurations.whole.epoch < self._around.epoch

    @property
    def _is_outside(self) -> bool:
        return self.uid not in self.configurations.whole.everybody or self._lacks_recovery_entry

    @property
    def epoch(self) -> int:
        return max(self._around.epoch, self.configurations.whole.epoch)

    def _is_member(self, node: Node) -> bool:
        return node.id in self.configurations.whole.everybody

    def _require_epoch(self) -> None:
        """Raise Superseded if a peer has reported a higher epoch, which makes this replica's data obsolete."""
        found = self.exchange.superseded_by
        if found is None or found[1] <= self.epoch:
            return
        theirs, ours = epochs.text(found[1]), epochs.text(self.epoch)
        rejoin = "run 'kvorum cluster rejoin' on this node; its current data will be archived"
        if epochs.are_rivals(found[1], self.epoch):
            raise Superseded(
                f"the cluster was recovered twice: {found[0]} belongs to the recovery {theirs}, this replica to "
                f"the recovery {ours}. The two cannot be merged, so this replica is stopping",
                remedy=f"to keep {theirs}, {rejoin}; to keep {ours} instead, run 'kvorum cluster recover "
                "--from-this-node --force' here and 'kvorum cluster rejoin' on the others",
                details={"epoch": str(found[1])},
            )
        raise Superseded(
            f"{found[0]} belongs to epoch {theirs} of this cluster and this replica to epoch {ours}: the "
            "cluster was recovered without it",
            remedy=rejoin,
            details={"epoch": str(found[1])},
        )

    def allow(self, uid: str, address: Address) -> None:
        if uid != self.uid and self._allowed.get(uid) != address:
            self._allowed[uid] = address
            self._update_peers()

    def _adopt_configuration(self) -> None:
        before, self._adopted = self._adopted, self.configurations.whole
        self.exchange.epoch = self.epoch
        nodes = {node_named(uid) for uid in self._adopted.voters if uid != self.uid}
        outvoted = self._SyncObj__otherNodes - nodes
        self._SyncObj__readonlyNodes -= nodes
        self._SyncObj__updateClusterConfiguration(nodes)
        for node in nodes:
            # pysyncobj's commit and step-down rules need these values for every voter.
            self._SyncObj__raftNextIndex.setdefault(node, self.log.last_index + 1)
            self._SyncObj__raftMatchIndex.setdefault(node, 0)
            self._SyncObj__lastResponseTime.setdefault(node, self._now())
        for node in outvoted:
            self._SyncObj__lastResponseTime.pop(node, None)
            if node in self._SyncObj__connectedNodes:
                self._make_learner(node)
        for uid in before.everybody.keys() - self._adopted.everybody.keys() - {self.uid}:
            self._allowed.pop(uid, None)
            if self._isLeader():
                self._departing_peers[uid] = (before.everybody[uid], self._now() + self.options.removal_grace_s)
        self._update_peers()
        self._introduce_to_all()
        log.info(
            "%s: voters are now %s; learners: %s",
            self.uid,
            ", ".join(sorted(self._adopted.voters)) or "not known yet",
            ", ".join(sorted(self._adopted.learners)) or "none",
        )

    def _introduce(self, node: Node) -> None:
        members = {uid: (address.host, address.port) for uid, address in self.configurations.whole.everybody.items()}
        self.exchange.send(node, ConfigAnnouncement(self.configurations.changed_at, members))

    def _introduce_to_all(self) -> None:
        """Send the configuration to all peers; those with a newer one reply.

        A learner without a leader repeats this, because messages may be lost.
        """
        for node in self._SyncObj__connectedNodes:
            self._introduce(node)

    def _on_introduction(self, node: Node, message: ConfigAnnouncement) -> None:
        """Learn about new members from a peer's configuration.

        Otherwise a node that was offline while they joined would reject a new member that is now the leader.
        """
        if message.index < self.configurations.changed_at and node.id in self.configurations.whole.everybody:
            self._introduce(node)
        is_known = node.id in self.configurations.whole.everybody or self._is_outside
        if is_known and message.index > max(self.configurations.changed_at, self._introduced[0]):
            self._introduced = message.index, {uid: Address(*place) for uid, place in message.members.items()}
            self._update_peers()

    def _update_peers(self) -> None:
        members = self.configurations.whole.everybody
        sources = [members, self._allowed, {uid: address for uid, (address, _) in self._departing_peers.items()}]
        if self._introduced[0] > self.configurations.changed_at:
            sources.append(self._introduced[1])
        if self._is_outside:
            sources.append(self._hints)
        # Keep peers whose removal is uncommitted: one may become the leader that reverts it.
        self._is_unsettled = self.configurations.changed_at > self.raftCommitIndex
        if self._is_unsettled:
            sources.append(self.configurations.at(self.raftCommitIndex).everybody)
        uids = {uid for source in sources for uid in source} - {self.uid}
        self.exchange.set_peers(
            {
                uid: tuple(
                    dict.fromkeys(a for s in (*sources, self._hints) if (a := s.get(uid)) is not None and a.port)
                )
                for uid in uids
            }
        )

    def _expire_departing_peers(self, now: float) -> None:
        over = [uid for uid, (_, until) in self._departing_peers.items() if until < now]
        for uid in over:
            del self._departing_peers[uid]
        if over or (self._is_unsettled and self.configurations.changed_at <= self.raftCommitIndex):
            self._update_peers()

    def _make_learner(self, node: Node) -> None:
        self._SyncObj__readonlyNodes.add(node)
        self._SyncObj__raftNextIndex[node] = self.log.last_index + 1
        self._SyncObj__raftMatchIndex[node] = 0

    def _peer_connected(self, node: Node) -> None:
        self._SyncObj__connectedNodes.add(node)
        if node not in self._SyncObj__otherNodes:
            self._make_learner(node)
        else:
            # Messages in flight were lost with the previous connection.
            match = self._SyncObj__raftMatchIndex[node]
            self._SyncObj__raftNextIndex[node] = (match or self.log.last_index) + 1
        self._note_connections()
        self._introduce(node)
        self._is_due = True

    def _peer_disconnected(self, node: Node) -> None:
        self._SyncObj__connectedNodes.discard(node)
        if node in self._SyncObj__readonlyNodes:
            self._SyncObj__readonlyNodes.discard(node)
            self._SyncObj__raftNextIndex.pop(node, None)
            self._SyncObj__raftMatchIndex.pop(node, None)
        if node == self._getLeader():
            # Replies in flight are lost.
            self._SyncObj__onLeaderChanged()
        self._note_connections()

    def _note_connections(self) -> None:
        self.connected = frozenset(node.id for node in self._SyncObj__connectedNodes)

    # Quorum.

    def _majority_at(self, times: Sequence[float]) -> float:
        """Return the latest time confirmed by a majority. `times` has one value for each other voter."""
        if self.is_learner:
            return float("-inf")
        ordered = sorted([*times, float("inf")], reverse=True)
        return ordered[(len(times) + 1) // 2]

    def _proof_at(self) -> float:
        """Return the local time at which a majority was last known to follow the current leader."""
        if not self._isLeader():
            return self._quorum_at
        # Copy, because other threads call `status`. Key by uid, because pysyncobj nodes are slow to hash and compare.
        answers = {node.id: at for node, at in list(self._SyncObj__lastResponseTime.items())}
        return self._majority_at([answers.get(u, float("-inf")) for u in self.configurations.current if u != self.uid])

    def is_quorate(self, now: float) -> bool:
        if self._isLeader():
            return now - self._proof_at() < self.options.leader_quorum_s
        limit = self.options.follower_quorum_s
        return self._getLeader() is not None and now - self._beat_at < limit and now - self._quorum_at < limit

    def missing(self, now: float) -> tuple[str, ...]:
        """Return the voters from which no message has arrived recently."""
        found = []
        for uid in self.configurations.current:
            heard = self.exchange.heard_at(uid) if uid != self.uid else now
            if heard is None or now - heard > self.options.follower_quorum_s:
                found.append(uid)
        return tuple(sorted(found))

    def is_quorum_unreachable(self, now: float) -> bool:
        """Return whether there is no quorate leader and too few voters are reachable to elect one.

        Always false just after startup, when peers have not had time to connect.
        """
        if now - self._started_at < self.options.follower_quorum_s:
            return False
        members = len(self.configurations.current)
        return not self.is_quorate(now) and (members - len(self.missing(now))) * 2 <= members

    # Hooks for subclasses

    def _state_changed(self, old: int, new: int) -> None:
        raise NotImplementedError

    def _fail_waiting(self, up_to: int | None = None) -> None:
        """Fail pending proposals with an unknown outcome, either all of them or those up to index `up_to`."""
        waiting = self._SyncObj__commandsWaitingCommit
        for index in sorted(waiting):
            if up_to is None or index <= up_to:
                for _, callback in waiting.pop(index):
                    callback(None, FAIL_REASON.UNKNOWN_OUTCOME)
        if up_to is None:
            self._SyncObj__onLeaderChanged()

    def _fail_absent(self) -> None:
        """Fail pending proposals whose entries are not in the log. pysyncobj does so only when another entry is applied
        at their index, which may never happen.
        """
        waiting = self._SyncObj__commandsWaitingCommit
        for index in sorted(waiting):
            term = self.log.term_at(index)
            absent = [callback for wanted, callback in waiting[index] if wanted != term]
            if index > self.raftLastApplied and absent:
                kept = [item for item in waiting.pop(index) if item[0] == term]
                if kept:
                    waiting[index] = kept
                for callback in absent:
                    callback(None, FAIL_REASON.UNKNOWN_OUTCOME)

    def _observe(self, term: int) -> bool:
        """Step down and adopt `term` if it is higher than the current one. Returns whether it was."""
        if term <= self.raftCurrentTerm:
            return False
        self._step_down()
        self._SyncObj__setCurrentTerm(term, None)
        return True

    def _step_down(self) -> None:
        self._SyncObj__setState(FOLLOWER)
        self._SyncObj__raftLeader = None

    def _restart_election_timer(self) -> None:
        self._SyncObj__raftElectionDeadline = self._now() + self._SyncObj__generateRaftTimeout()


def reconcile(held: Log, point: SnapshotMeta | None) -> SnapshotMeta:
    """Ensure that the log continues from the snapshot, and return the snapshot's position.

    A crash while installing a received snapshot can leave a log that is behind it or conflicts with it. The snapshot is
    committed, so that log is discarded. A log that starts after the snapshot has lost entries and raises
    StorageDamaged.
    """
    if point is None:
        if held.base_index:
            raise StorageDamaged("the Raft log begins after a snapshot that is missing")
        return SnapshotMeta(0, 0, Configuration())
    if held.base_index > point.index:
        raise StorageDamaged(f"the log begins after {held.base_index}, the snapshot ends at {point.index}")
    if held.term_at(point.index) != point.term:
        if held.getRaftCommitIndex() > point.index:
            raise StorageDamaged(f"log and snapshot disagree on the committed entry {point.index}")
        log.warning("restarting the log after the snapshot at index %d", point.index)
        held.restart(point.index, point.term)
    return point


def configurations_of(held: Log, point: SnapshotMeta) -> Configurations:
    """Build the configuration history from the snapshot and the log, including uncommitted entries."""
    configurations = Configurations(point.index, point.configuration)
    for command, index, _ in held.after(point.index):
        if command[:1] == MEMBERSHIP:
            configurations.append(index, membership.decode(command[1:]))
    return configurations


def monotonic() -> float:
    """Return CLOCK_BOOTTIME in seconds, which includes suspend, like the lease clock.

    With pysyncobj's clock, a leader resuming from suspend would assume that it still had a majority, see every lease as
    expired and fence healthy nodes.
    """
    return time.clock_gettime(time.CLOCK_BOOTTIME)


# pysyncobj must use the same clock, because it shares deadlines with this code.
pysyncobj.syncobj.monotonicTime = monotonic

__all__ = [
    "CANDIDATE",
    "FOLLOWER",
    "LEADER",
    "MEMBERSHIP",
    "NO_OP",
    "REGULAR",
    "Callback",
    "ConfChange",
    "Core",
    "RaftEnvironment",
]
