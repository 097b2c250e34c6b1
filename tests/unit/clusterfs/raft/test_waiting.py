"""Events that wake an idle Raft thread."""

from collections.abc import Callable
from pathlib import Path

import pytest
from pysyncobj.node import Node

from clusterfs.raft.consensus import Command, Poller
from clusterfs.raft.core import REGULAR
from clusterfs.raft.messages import AnyMessage, AppendEntries, AppendReply, Forward, OutOfBand, PreVote
from clusterfs.raft.reads import Read

from sim.raft.raft_sim import Sim
from unit.clusterfs.raft.test_rules import Alone


@pytest.fixture
def leader(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Alone:
    """Return an idle, fully committed leader."""
    alone = Alone(Sim(tmp_path, monkeypatch, seed=1))
    alone.lead()
    for uid in ("n2", "n3"):
        alone.say(uid, answer(alone))
    alone.tick()
    return alone


def answer(alone: Alone, match: int | None = None, *, ok: bool = True) -> AppendReply:
    raft = alone.raft
    return AppendReply(
        raft.raftCurrentTerm, ok, raft.log.last_index, raft.log.last_index if match is None else match, 1, alone.sim.now
    )


def wait(alone: Alone, *arrivals: Callable[[], object]) -> int:
    """Deliver `arrivals` one per poll and return the number of polls."""
    polls, left = 0, list(arrivals)

    def poll(timeout_s: float) -> None:
        nonlocal polls
        polls += 1
        if left:
            alone.sim.now += 0.01
            left.pop(0)()
        else:
            alone.sim.now += timeout_s

    Poller(alone.raft, poll).poll(0.25)
    return polls


def arrives(alone: Alone, message: AnyMessage, uid: str = "n2") -> Callable[[], None]:
    return lambda: alone.raft._SyncObj__onMessageReceived(Node(uid), message)


def test_heartbeat_acks_do_not_wake_leader(leader: Alone) -> None:
    due = leader.raft._SyncObj__newAppendEntriesTime
    assert wait(leader, arrives(leader, answer(leader)), arrives(leader, answer(leader), "n3")) == 3
    assert leader.sim.now == pytest.approx(due), "must wake at the next heartbeat"


def test_ack_is_recorded_without_waking_leader(leader: Alone) -> None:
    leader.sim.now += 0.5
    leader.tick()
    wait(leader, arrives(leader, answer(leader)))
    leader.sim.now += 0.6
    leader.tick()
    assert leader.raft._isLeader(), "the ack must keep the leader from stepping down"


@pytest.mark.parametrize(
    "kind", ["command", "read", "call", "forward", "whisper", "pre-vote", "refusal", "link", "bell"]
)
def test_other_events_wake_leader(leader: Alone, kind: str) -> None:
    raft = leader.raft
    events: dict[str, Callable[[], object]] = {
        "command": lambda: raft.submit(Command(REGULAR + b"x")),
        "read": lambda: raft.submit_read(Read(lambda _value, _reason: None, lambda: None)),
        "call": lambda: raft.call_soon(lambda: None),
        "forward": arrives(leader, Forward([(1, REGULAR + b"x")])),
        "whisper": arrives(leader, OutOfBand(b"x")),
        "pre-vote": arrives(leader, PreVote(9, 1, 0, 0)),
        "refusal": arrives(leader, AppendReply(raft.raftCurrentTerm + 1, False, -1, 0, 0, leader.sim.now)),
        "link": lambda: leader.exchange.link("n3", up=False),
        "bell": lambda: None,
    }
    answered = arrives(leader, answer(leader))

    def both() -> None:
        answered()
        events[kind]()

    assert wait(leader, answered, events["bell"] if kind == "bell" else both) == 2


def test_ack_of_new_entries_wakes_leader(leader: Alone) -> None:
    leader.raft.submit(Command(REGULAR + b"x"))
    leader.tick()
    assert wait(leader, arrives(leader, answer(leader))) == 1


def test_heartbeat_wakes_follower(leader: Alone) -> None:
    leader.say("n2", leader.append(leader.raft.log.last_index, [], commit=0, term=leader.raft.raftCurrentTerm + 1))
    assert not leader.raft._isLeader()
    beat = leader.append(leader.raft.log.last_index, [], commit=0, term=leader.raft.raftCurrentTerm)
    assert wait(leader, arrives(leader, beat)) == 1


def test_a_learner_that_is_up_to_date_gets_every_second_heartbeat_but_every_entry(leader: Alone) -> None:
    leader.exchange.link("n9", up=True)
    leader.say("n9", answer(leader))

    def rounds(count: int, seconds: float) -> list[str]:
        targets = []
        for _ in range(count):
            leader.say("n2", answer(leader))
            leader.exchange.sent.clear()
            leader.tick(seconds)
            targets += [uid for uid, message in leader.exchange.sent if isinstance(message, AppendEntries)]
        return targets

    targets = rounds(6, leader.raft.options.heartbeat_s + 0.001)
    assert (targets.count("n2"), targets.count("n9")) == (6, 3)
    for _ in range(2):
        leader.raft.submit(Command(REGULAR + b"x"))
        leader.exchange.sent.clear()
        leader.tick()
        assert "n9" in [uid for uid, _ in leader.exchange.sent]
