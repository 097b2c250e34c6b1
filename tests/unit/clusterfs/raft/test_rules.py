"""Raft rules that pysyncobj 0.3.17 breaks, tested with one replica and crafted messages."""

from collections.abc import Iterable
from pathlib import Path

import pytest
from pysyncobj import FAIL_REASON
from pysyncobj.node import Node

from clusterfs.raft.consensus import COMMAND_COST_BYTES, Command, Consensus
from clusterfs.raft.core import CANDIDATE, LEADER, NO_OP, REGULAR
from clusterfs.raft.membership import Configuration
from clusterfs.raft.messages import (
    AnyMessage,
    AppendEntries,
    AppendReply,
    ChangeMember,
    Forward,
    ForwardReply,
    Message,
    PreVote,
    PreVoteReply,
    RequestVote,
    SnapshotChunk,
    SnapshotReply,
    TimeoutNow,
    VoteReply,
)
from clusterfs.raft.snapshot import SnapshotMeta, SnapshotStore
from clusterfs.raft.types import Address, ApplyFailed

from sim.raft.raft_sim import Sim
from sim.raft.sim_disk import SimDisk, SimFiles


class Alone:
    """Replica n1 of a cluster; the test acts as its peers."""

    def __init__(self, sim: Sim, size: int = 3) -> None:
        self.sim = sim
        self.uids = sim.found(size)
        for uid in self.uids[1:]:
            sim.crash(uid)
        node = sim.nodes["n1"]
        assert node.consensus is not None and node.exchange is not None and node.machine is not None
        self.raft: Consensus = node.consensus
        self.exchange, self.machine = node.exchange, node.machine
        for uid in self.uids[1:]:
            self.exchange.link(uid, up=True)
        self.base = size

    def say(self, uid: str, *messages: AnyMessage) -> list[Message]:
        """Deliver messages, run a tick and return n1's replies, excluding pre-votes."""
        self.exchange.sent.clear()
        for message in messages:
            self.raft._SyncObj__onMessageReceived(Node(uid), message)
        self.tick()
        return [m for target, m in self.exchange.sent if target == uid and not isinstance(m, PreVote)]

    def tick(self, seconds: float = 0.0) -> None:
        self.sim.now += seconds
        self.raft.doTick(0.0)

    def append(
        self, prev: int, entries: Iterable[tuple[bytes, int, int]], *, commit: int, term: int = 1
    ) -> AppendEntries:
        prev_term = 0 if prev <= self.base else 1
        return AppendEntries(term, commit, self.sim.now, 0.0, prev, prev_term, list(entries))

    def entries(self, first: int, last: int, term: int = 1) -> list[tuple[bytes, int, int]]:
        return [(REGULAR + b"e%d" % index, index, term) for index in range(first, last + 1)]

    def lead(self) -> int:
        """Elect n1 unanimously and return its term."""
        while self.raft._SyncObj__raftState != CANDIDATE:
            self.exchange.sent.clear()
            self.tick(0.1)
            for target, message in list(self.exchange.sent):
                if isinstance(message, PreVote):
                    reply = PreVoteReply(self.raft.raftCurrentTerm, message.round, True)
                    self.raft._SyncObj__onMessageReceived(Node(target), reply)
        for uid in self.uids[1:]:
            self.say(uid, VoteReply(self.raft.raftCurrentTerm, True))
        assert self.raft._SyncObj__raftState == LEADER
        return int(self.raft.raftCurrentTerm)


@pytest.fixture
def alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Alone:
    return Alone(Sim(tmp_path, monkeypatch, seed=1))


@pytest.fixture
def one_of_five(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Alone:
    return Alone(Sim(tmp_path, monkeypatch, seed=1), 5)


def test_late_or_duplicate_append_keeps_log(alone: Alone) -> None:
    """pysyncobj truncates everything after the appended entries, even without a conflict."""
    alone.say("n2", alone.append(3, alone.entries(4, 10), commit=10))
    assert alone.raft.raftLastApplied == 10
    for late in (
        alone.append(5, alone.entries(6, 7), commit=7),
        alone.append(6, [], commit=6),
        alone.append(0, [], commit=0),
    ):
        alone.say("n2", late)
        assert (alone.raft.log.last_index, alone.raft.raftCommitIndex) == (10, 10)
    alone.say("n2", alone.append(10, alone.entries(11, 12), commit=10))
    alone.say("n2", alone.append(9, alone.entries(10, 11), commit=10))
    assert alone.raft.log.last_index == 12, "uncommitted entries truncated without a conflict"


def test_truncation_starts_at_first_conflict(alone: Alone) -> None:
    alone.say("n2", alone.append(3, alone.entries(4, 8), commit=5))
    other = [*alone.entries(6, 6), *alone.entries(7, 7, term=2)]
    replies = alone.say("n3", AppendEntries(2, 5, alone.sim.now, 0.0, 5, 1, other))
    assert list(alone.raft.log[7:]) == alone.entries(7, 7, term=2)
    assert [(r.ok, r.match) for r in replies if isinstance(r, AppendReply)] == [(True, 7)]


def test_a_conflict_with_a_committed_entry_stops_the_replica(alone: Alone) -> None:
    alone.say("n2", alone.append(3, alone.entries(4, 8), commit=8))
    with pytest.raises(AssertionError, match="committed"):
        alone.say("n3", AppendEntries(2, 8, alone.sim.now, 0.0, 7, 2, []))


def test_ack_reports_match_index(alone: Alone) -> None:
    """The follower may hold later entries that this leader has not sent."""
    alone.say("n2", alone.append(3, alone.entries(4, 9), commit=4))
    (reply,) = alone.say("n3", AppendEntries(2, 4, alone.sim.now, 0.0, 4, 1, alone.entries(5, 6)))
    assert isinstance(reply, AppendReply) and reply.match == 6
    assert alone.raft.raftCommitIndex == 4


def test_the_commit_index_covers_only_what_the_leader_has_confirmed(alone: Alone) -> None:
    alone.say("n2", alone.append(3, alone.entries(4, 9), commit=4))
    alone.say("n3", AppendEntries(2, 9, alone.sim.now, 0.0, 4, 1, []))
    assert alone.raft.raftCommitIndex == 4


@pytest.mark.parametrize("difference", [-1, 1])
def test_an_acknowledgement_of_another_term_does_not_count(alone: Alone, difference: int) -> None:
    """pysyncobj's acknowledgements carry no term."""
    term = alone.lead()
    alone.raft.submit(Command(REGULAR + b"x"))
    alone.tick()
    before = alone.raft.raftCommitIndex
    alone.say("n2", AppendReply(term + difference, True, 0, alone.raft.log.last_index, 0, alone.sim.now))
    assert alone.raft.raftCommitIndex == before
    assert (alone.raft._SyncObj__raftState == LEADER) == (difference < 0)


def test_ack_of_unsent_entries_is_ignored(alone: Alone) -> None:
    term = alone.lead()
    before = alone.raft.raftCommitIndex
    alone.say("n2", AppendReply(term, True, 0, 98, 0, alone.sim.now))
    assert alone.raft.raftCommitIndex == before


def test_conflict_hint_does_not_lower_match_index(alone: Alone) -> None:
    """The logs share the start of the term that the hint skips.

    Treating this as data loss makes the leader probe the same index forever (simulation seed 407).
    """
    term = alone.lead()
    for text in (b"x", b"y"):
        alone.raft.submit(Command(REGULAR + text))
        alone.tick()
    last = alone.raft.log.last_index
    alone.say("n2", AppendReply(term, True, 0, last - 1, 0, alone.sim.now))
    found = alone.say("n2", AppendReply(term, False, last, 0, last - 1, alone.sim.now))
    appends = [message for message in found if isinstance(message, AppendEntries)]
    assert [(message.prev_index, len(message.entries)) for message in appends] == [(last - 1, 1)]


def test_one_peer_voting_twice_is_one_vote(one_of_five: Alone) -> None:
    """pysyncobj counts votes, not voters."""
    raft = one_of_five.raft
    while raft._SyncObj__raftState != CANDIDATE:
        one_of_five.exchange.sent.clear()
        one_of_five.tick(0.1)
        for target, message in list(one_of_five.exchange.sent):
            if isinstance(message, PreVote):
                one_of_five.raft._SyncObj__onMessageReceived(Node(target), PreVoteReply(0, message.round, True))
    reply = VoteReply(raft.raftCurrentTerm, True)
    one_of_five.say("n2", reply, reply, reply)
    one_of_five.say("stranger", reply)
    assert raft._SyncObj__raftState == CANDIDATE
    one_of_five.say("n3", reply)
    assert raft._SyncObj__raftState == LEADER


def test_election_requires_pre_vote_majority(alone: Alone) -> None:
    for _ in range(100):
        alone.tick(0.1)
    assert alone.raft.raftCurrentTerm == 0, "term rose while partitioned"
    assert any(isinstance(message, PreVote) for _, message in alone.exchange.sent)


@pytest.mark.parametrize("message", ["pre_vote", "request_vote"])
def test_votes_are_denied_while_leader_is_live(alone: Alone, message: str) -> None:
    """In pysyncobj, a stale node with a higher term deposes the leader."""
    alone.say("n2", alone.append(3, [], commit=3))
    question = PreVote(9, 1, 99, 8) if message == "pre_vote" else RequestVote(9, 99, 8)
    (reply,) = alone.say("n3", question)
    assert isinstance(reply, PreVoteReply | VoteReply) and not reply.granted
    assert alone.raft.raftCurrentTerm == 1
    alone.sim.now += 5
    (reply,) = alone.say("n3", question)
    assert isinstance(reply, PreVoteReply | VoteReply) and reply.granted


def test_transfer_vote_is_granted_despite_live_leader(alone: Alone) -> None:
    alone.say("n2", alone.append(3, [], commit=3))
    (reply,) = alone.say("n3", RequestVote(2, 99, 1, transfer=True))
    assert reply == VoteReply(2, True)


def test_only_leader_can_start_transfer(alone: Alone) -> None:
    alone.say("n2", alone.append(3, [], commit=3))
    alone.say("n3", TimeoutNow(1))
    assert alone.raft._SyncObj__raftState != CANDIDATE
    replies = alone.say("n2", TimeoutNow(1))
    assert RequestVote(2, 3, 0, transfer=True) in replies


def test_one_vote_per_term_for_up_to_date_candidate(alone: Alone) -> None:
    alone.say("n2", alone.append(3, alone.entries(4, 6), commit=4))
    alone.sim.now += 5
    assert alone.say("n3", RequestVote(2, 5, 1)) == [VoteReply(2, False)]
    assert alone.say("n3", RequestVote(2, 6, 1)) == [VoteReply(2, True)]
    assert alone.say("n3", RequestVote(2, 6, 1)) == [VoteReply(2, True)]
    assert alone.say("n2", RequestVote(2, 60, 1)) == [VoteReply(2, False)]
    assert alone.sim.nodes["n1"].durable.voted_for == "n3"


def test_stale_leader_gets_current_term(alone: Alone) -> None:
    """pysyncobj does not reply."""
    alone.say("n2", alone.append(3, [], commit=3, term=5))
    (reply,) = alone.say("n3", alone.append(3, [], commit=3, term=4))
    assert isinstance(reply, AppendReply) and not reply.ok and reply.term == 5


def test_leader_steps_down_on_higher_term(alone: Alone) -> None:
    term = alone.lead()
    alone.say("n2", AppendReply(term + 3, False, -1, 0, 0, alone.sim.now))
    assert alone.raft._SyncObj__raftState != LEADER and alone.raft.raftCurrentTerm == term + 3


def test_a_leader_without_answers_steps_down_within_a_second(alone: Alone) -> None:
    alone.lead()
    begin = alone.sim.now
    while alone.raft._SyncObj__raftState == LEADER:
        alone.tick(0.05)
    assert alone.sim.now - begin <= alone.sim.options.leader_quorum_s + 0.1


def test_ack_is_dated_by_request_send_time(alone: Alone) -> None:
    """Old replies queued during a freeze must not give the leader a quorum."""
    term = alone.lead()
    asked = alone.sim.now
    alone.sim.now += 5
    alone.raft._SyncObj__onMessageReceived(Node("n2"), AppendReply(term, True, 0, 3, 0, asked))
    assert not alone.raft.is_quorate(alone.sim.now)


def test_apply_failure_does_not_block_log(alone: Alone) -> None:
    """With pysyncobj, all later writes time out on every node."""
    answers: list[object] = []
    term = alone.lead()
    for text in (b"bad", b"good"):
        alone.raft.submit(Command(REGULAR + text, lambda value, reason: answers.append(value)))
    alone.tick()
    alone.say("n2", AppendReply(term, True, 0, alone.raft.log.last_index, 0, alone.sim.now))
    assert isinstance(answers[0], ApplyFailed) and answers[1] == alone.raft.raftLastApplied
    assert alone.raft.raftLastApplied == alone.raft.log.last_index


def test_an_entry_is_applied_once(alone: Alone) -> None:
    """pysyncobj reapplies an entry if its callback raises. Our callbacks only set a result."""
    alone.say("n2", alone.append(3, alone.entries(4, 6), commit=6))
    for _ in range(3):
        alone.tick(0.05)
    assert [text for _, text in alone.machine.entries] == ["e4", "e5", "e6"]


def test_entries_get_one_ack_after_sync(alone: Alone) -> None:
    """The simulator checks each message against the disk."""
    alone.say("n2", *(alone.append(at, alone.entries(at + 1, at + 1), commit=3) for at in range(3, 9)))
    replies = [message for _, message in alone.exchange.sent if isinstance(message, AppendReply)]
    assert [(reply.ok, reply.match) for reply in replies] == [(True, 9)]
    assert alone.sim.nodes["n1"].durable.last_index == 9


def test_a_heartbeat_is_answered_during_a_sync(alone: Alone) -> None:
    alone.say("n2", alone.append(3, [], commit=3))
    alone.sim.nodes["n1"].least_write_s = 60
    assert not alone.say("n2", alone.append(3, alone.entries(4, 5), commit=3))
    (reply,) = alone.say("n2", alone.append(5, [], commit=4))
    assert (reply.ok, reply.match, reply.received, alone.raft.raftLastApplied) == (True, 3, 5, 4)


def test_forwarded_membership_entry_is_refused(alone: Alone) -> None:
    alone.lead()
    (reply,) = [m for m in alone.say("n2", Forward([(7, b"\x02anything")])) if isinstance(m, ForwardReply)]
    assert reply.refused == [7]
    last = alone.raft.log.last_index
    alone.tick()
    assert alone.raft.log.last_index == last


def test_pending_entries_share_one_message_per_follower(alone: Alone) -> None:
    alone.lead()
    alone.say("n2", AppendReply(alone.raft.raftCurrentTerm, True, 0, alone.raft.log.last_index, 0, alone.sim.now))
    alone.exchange.sent.clear()
    for number in range(10):
        alone.raft.submit(Command(REGULAR + b"c%d" % number))
    alone.tick()
    appends = [
        message for target, message in alone.exchange.sent if target == "n2" and isinstance(message, AppendEntries)
    ]
    assert [len(message.entries) for message in appends] == [10]


def test_callers_are_notified_of_truncated_entries(alone: Alone) -> None:
    answers: list[int] = []
    alone.lead()
    alone.raft.submit(Command(REGULAR + b"x", lambda _value, reason: answers.append(reason)))
    alone.tick()
    term = alone.raft.raftCurrentTerm + 1
    alone.say("n3", AppendEntries(term, 3, alone.sim.now, 0.0, 3, 0, [(NO_OP, 4, term)]))
    assert len(answers) == 1


def test_a_damaged_snapshot_changes_nothing_and_is_not_acknowledged(alone: Alone) -> None:
    """pysyncobj replaces the good snapshot, logs the failure and still acknowledges."""
    alone.say("n2", alone.append(3, alone.entries(4, 6), commit=6))
    data = b"no snapshot at all, but of the right length" * 9
    chunk = SnapshotChunk(1, 50, alone.sim.now, 0.0, 50, 1, len(data), 0, data)
    (reply,) = alone.say("n2", chunk)
    assert reply == SnapshotReply(1, 50, 0, True, alone.sim.now)
    assert (alone.raft.raftLastApplied, alone.raft.log.last_index) == (6, 6)
    assert not alone.raft.snapshots.is_there()


def test_snapshot_transfer_resumes_after_restart_and_leader_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """pysyncobj restarts the transfer or corrupts the copy."""
    sim = Sim(tmp_path, monkeypatch, seed=1)
    alone = Alone(sim)
    files = SimFiles(SimDisk(), lambda *_: None)
    source = SnapshotStore(files)
    members = {uid: Address(uid, 1) for uid in alone.uids}
    sim.checks.digests[50] = b"d"
    source.write(SnapshotMeta(50, 1, Configuration(members)), [b"d".hex().encode(), b"7 x", b"50 y"])
    source.adopt_written()
    data = files.open("snapshot").read(2**20, at=0)

    def piece(uid: str, term: int, offset: int, size: int) -> Message:
        chunk = SnapshotChunk(term, 50, sim.now, 0.0, 50, 1, len(data), offset, data[offset : offset + size])
        return alone.say(uid, chunk)[-1]

    assert piece("n2", 1, 0, 30) == SnapshotReply(1, 50, 30, False, sim.now)
    assert piece("n3", 2, 0, 30) == SnapshotReply(2, 50, 30, True, sim.now), "duplicate chunk"
    assert piece("n3", 2, 30, 30) == SnapshotReply(2, 50, 60, False, sim.now)
    sim.crash("n1", power=False)
    sim.boot("n1")
    node = sim.nodes["n1"]
    assert node.consensus is not None and node.exchange is not None and node.machine is not None
    alone.raft, alone.exchange, alone.machine = node.consensus, node.exchange, node.machine
    alone.exchange.link("n3", up=True)
    assert piece("n3", 2, 0, 30) == SnapshotReply(2, 50, 60, True, sim.now)
    assert isinstance(piece("n3", 2, 60, len(data)), AppendReply)
    assert (alone.raft.raftLastApplied, alone.machine.entries) == (50, [(7, "x"), (50, "y")])
    assert not [name for name in node.disk.names if name.startswith("snapshot.incoming")]


def test_out_of_order_snapshot_chunk_triggers_resend(alone: Alone) -> None:
    """A reconnect in mid-transfer corrupts pysyncobj's copy."""

    def piece(offset: int, data: bytes) -> SnapshotReply:
        (reply,) = alone.say("n2", SnapshotChunk(1, 50, alone.sim.now, 0.0, 50, 1, 100, offset, data))
        assert isinstance(reply, SnapshotReply)
        return reply

    assert piece(0, b"a" * 30).offset == 30
    skipped = piece(60, b"c" * 30)
    assert (skipped.offset, skipped.again) == (30, True)
    doubled = piece(0, b"a" * 30)
    assert (doubled.offset, doubled.again) == (30, True)
    assert piece(30, b"b" * 30).offset == 60


def test_forwarded_commands_are_limited_per_peer(alone: Alone) -> None:
    raft, limit = alone.raft, alone.raft.options.forwarded_bytes
    flood = Forward([(number, REGULAR + b"x" * 2**16) for number in range(100)])
    busy: list[int] = []
    for _ in range(20):
        alone.exchange.sent.clear()
        raft._SyncObj__onMessageReceived(Node("n2"), flood)
        busy += [request for _, m in alone.exchange.sent if isinstance(m, ForwardReply) for request in m.busy]
    assert len(raft._commands) * 2**16 <= limit
    assert len(raft._commands) + len(busy) == 2000
    # Small commands count too.
    raft._SyncObj__onMessageReceived(Node("n2"), Forward([(number, REGULAR) for number in range(2**17)]))
    assert len(raft._commands) * COMMAND_COST_BYTES <= limit
    # Other peers are unaffected.
    alone.exchange.sent.clear()
    raft._SyncObj__onMessageReceived(Node("n3"), Forward([(7, REGULAR + b"y")]))
    assert not any(isinstance(m, ForwardReply) and m.busy for _, m in alone.exchange.sent)
    assert raft._commands[-1].origin == (Node("n3"), 7)
    # Processing them (refusing, since this node is a follower) frees the quota.
    while raft._commands:
        alone.tick()
    assert raft._forwarded_bytes == {}
    answers = alone.say("n2", Forward([(8, REGULAR + b"z")]))
    assert [m.busy for m in answers if isinstance(m, ForwardReply)] == [[]]


def test_busy_reply_reports_queue_full(alone: Alone) -> None:
    reasons: list[int] = []
    alone.raft._SyncObj__commandsWaitingReply[5] = lambda _value, reason: reasons.append(reason)
    alone.say("n2", ForwardReply([], [], [5, 6]))
    assert reasons == [FAIL_REASON.QUEUE_FULL]


def test_non_member_cannot_write_or_change_membership(alone: Alone) -> None:
    """A removed node stays connected briefly to learn of its removal."""
    term = alone.lead()
    alone.say("n2", AppendReply(term, True, 0, alone.raft.log.last_index, 0, alone.sim.now))
    last, members = alone.raft.log.last_index, alone.raft.configurations.whole
    stranger = "n9"
    alone.exchange.link(stranger, up=True)
    answers = alone.say(
        stranger,
        Forward([(1, REGULAR + b"x")]),
        ChangeMember("learn", stranger, "10.0.0.9", 1),
        ChangeMember("remove", "n3", "", 0),
    )
    assert [m.refused for m in answers if isinstance(m, ForwardReply)] == [[1]]
    for _ in range(5):
        alone.tick(0.02)
    assert (alone.raft.log.last_index, alone.raft.configurations.whole) == (last, members)
    # A member can write.
    alone.say("n2", Forward([(2, REGULAR + b"y")]))
    assert alone.raft.log.last_index == last + 1


def test_sole_voter_commits_without_sleeping(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    alone = Alone(Sim(tmp_path, monkeypatch, seed=1), 1)
    while not alone.raft._isLeader() or alone.raft.is_behind():
        alone.tick(0.1)
    alone.raft.submit(Command(REGULAR + b"write"))
    alone.tick()
    sleeps: list[float] = []
    alone.raft.wait(sleeps.append, 1.0)
    alone.tick()
    assert alone.raft.raftLastApplied == alone.raft.log.last_index
    alone.raft.wait(sleeps.append, 1.0)
    assert sleeps[0] == 0 < sleeps[1]
