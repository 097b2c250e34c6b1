"""Voter selection, and how the leader completes interrupted joins and removals."""

import random
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

import pytest

from clusterfs.raft import Address, Role, Status
from clusterfs.replica.voter_plan import (
    MAX_VOTERS,
    AddLearner,
    Conditions,
    Demote,
    Promote,
    RemoveNode,
    UpdateAddress,
    next_step,
)
from clusterfs.replica.voter_reconciler import DEAD_AFTER_S, GRACE_PERIOD_S, VoterReconciler
from clusterfs.state.apply import State
from clusterfs.state.membership import Member


def members(count: int, *, witness: str = "") -> dict[str, Member]:
    return {f"u{n}": Member(f"u{n}", f"n{n}", f"10.0.0.{n}", n, f"u{n}" == witness) for n in range(1, count + 1)}


def hosts(count: int) -> dict[str, str]:
    return {uid: member.address for uid, member in members(count).items()}


@pytest.mark.parametrize(
    ("count", "voters", "ready", "expected"),
    [
        (1, 1, [], None),
        (2, 1, ["u2"], Promote("u2")),
        (3, 2, ["u3"], Promote("u3")),
        (4, 3, ["u4"], None),
        (5, 3, ["u4", "u5"], Promote("u4")),
        (5, 3, ["u5"], None),
        (5, 4, ["u5"], Promote("u5")),
        (6, 5, ["u6"], None),
        (9, 6, ["u8"], Promote("u8")),
        (9, 7, ["u8", "u9"], None),
    ],
)
def test_promotion_targets_odd_count_up_to_seven(
    count: int, voters: int, ready: list[str], expected: Promote | None
) -> None:
    votes = [f"u{n}" for n in range(1, voters + 1)]
    assert next_step(members(count), hosts(count), votes, ready) == expected


@pytest.mark.parametrize("count", range(1, 12))
def test_voter_count_settles_at_odd_number_or_two(count: int) -> None:
    votes = ["u1"]
    for _ in range(20):
        step = next_step(members(count), hosts(count), votes, [u for u in members(count) if u not in votes])
        if step is None:
            break
        assert isinstance(step, Promote)
        votes.append(step.uid)
    assert len(votes) == min(MAX_VOTERS, count if count < 3 or count % 2 else count - 1)


def test_witness_is_promoted_first() -> None:
    assert next_step(members(5, witness="u5"), hosts(5), ["u1", "u2"], ["u3", "u4", "u5"]) == Promote("u5")


def test_consensus_follows_the_state() -> None:
    assert next_step({}, hosts(3), ["u1"], []) is None, "a cluster that is being founded is left alone"
    assert next_step(members(3), hosts(2), ["u1"], []) == AddLearner("u3")
    assert next_step(members(3), {**hosts(3), "u2": "10.9.9.9"}, ["u1"], []) == UpdateAddress("u2")
    assert next_step(members(2), hosts(3), ["u1", "u2"], []) == RemoveNode("u3")
    assert next_step(members(2), {**hosts(2), "x": "10.9.9.9"}, ["x"], []) is None, "the last voter stays"


def test_promotion_precedes_removal_of_needed_voter() -> None:
    """One of three voters is down and another has left. Removing it first would break the quorum and never succeed."""
    known = {uid: member for uid, member in members(4).items() if uid != "u3"}
    voters = ["u1", "u2", "u3"]
    assert next_step(known, hosts(4), voters, ["u4"]) == Promote("u4")
    assert next_step(known, hosts(4), [*voters, "u4"], []) == RemoveNode("u3")
    full = [f"u{n}" for n in range(1, MAX_VOTERS + 1)]
    assert next_step({uid: m for uid, m in members(8).items() if uid != "u3"}, hosts(8), full, ["u8"]) == RemoveNode(
        "u3"
    )


def settle(known, voters, dead=frozenset(), domains=None):
    """Run the plan to its end, checking that no step costs a live vote that the majority needs."""
    voters, conditions = set(voters), Conditions(min(set(voters) - dead), dead, dead, domains or {})
    for _ in range(40):
        step = next_step(known, hosts(len(known)), voters, known.keys() - voters - dead, conditions)
        if step is None:
            return voters
        voters = voters - {step.uid} if isinstance(step, Demote) else voters | {step.uid}
        assert 2 * len(voters - dead) > len(voters) <= MAX_VOTERS + 1
    raise AssertionError("the votes keep moving")


def test_late_witness_gets_a_vote_and_two_rooms_share_the_rest() -> None:
    rooms = {f"u{n}": "a" if n <= 4 else "b" for n in range(1, 9)}
    voters = settle(members(9, witness="u9"), list(members(7)), domains=rooms)
    assert Counter(rooms.get(uid, "witness") for uid in voters) == {"a": 3, "b": 3, "witness": 1}


def test_twelve_nodes_survive_eight_failures_in_turn() -> None:
    voters = set(members(7))
    for count in range(1, 9):
        voters = settle(members(12), voters, frozenset(members(count)))
    assert len(voters) == 7


@pytest.mark.parametrize("seed", range(40))
def test_votes_settle_on_live_nodes(seed: int) -> None:
    rng = random.Random(seed)
    known = {
        uid: Member(uid, one.name, one.address, one.number, rng.random() < 0.2)
        for uid, one in members(rng.randint(3, 14)).items()
    }
    before = rng.sample(sorted(known), rng.randint(3, min(8, len(known))))
    dead = frozenset(before[: rng.randint(0, (len(before) - 1) // 2)])
    voters = settle(known, before, dead, {uid: rng.choice(["a", "b", "c", ""]) for uid in known})
    assert len(voters) % 2 == 1
    assert not voters & dead or known.keys() - dead <= voters


@dataclass
class Told:
    """Fake replica that records calls."""

    said: list[tuple[str, str]] = field(default_factory=list)

    def suggest(self, op: str, uid: str, host: str) -> None:
        self.said.append((op, uid))

    def hand_over(self) -> None:
        self.said.append(("hand over", ""))


class Leader:
    def __init__(self, uid: str = "u1") -> None:
        self.told = Told()
        self.now = 0.0
        self.tending = VoterReconciler(self.told, uid=uid, clock=lambda: self.now)  # type: ignore[arg-type]

    def round(self, known: Mapping[str, Member], **changes: object) -> list[tuple[str, str]]:
        status = Status(
            uid="u1",
            role=Role.leader,
            leader="u1",
            term=1,
            commit_index=1,
            applied_index=1,
            members={"u1": True, "u2": True},
            addresses={uid: Address(host, 1) for uid, host in hosts(3).items()},
            is_quorate=True,
            missing=(),
            caught_up=True,
        )
        self.told.said.clear()
        self.tending.round(State(members=known), replace(status, **changes))  # type: ignore[arg-type]
        return list(self.told.said)


def test_only_leader_promotes_ready_learner_immediately() -> None:
    leader = Leader()
    assert leader.round(members(3), ready_learners=("u3",)) == [("add", "u3")]
    assert leader.round(members(3), ready_learners=("u3",), role=Role.follower) == []
    assert leader.round(members(3), ready_learners=("u3",), is_quorate=False) == []
    assert leader.round(members(3), ready_learners=("u3",)) == [("add", "u3")], "an unfinished step is repeated"


def test_interrupted_change_completes_after_grace_period() -> None:
    leader = Leader()
    for known, expected in ((members(4), ("learn", "u4")), (members(2), ("remove", "u3"))):
        assert leader.round(known) == []
        leader.now += GRACE_PERIOD_S / 2
        assert leader.round(known) == []
        leader.now += GRACE_PERIOD_S
        assert leader.round(known) == [expected]


def test_a_witness_that_leads_hands_over_when_another_node_can_lead() -> None:
    witness = Leader("u1")
    known = members(3, witness="u1")
    assert witness.round(known) == [("hand over", "")]
    assert witness.round(known, members={"u1": True, "u2": False}) == []


def test_witness_reconciles_while_it_still_leads() -> None:
    """Otherwise promotion would be blocked while the other voter's disk is full."""
    witness = Leader("u1")
    assert witness.round(members(3, witness="u1"), ready_learners=("u3",)) == [("hand over", ""), ("add", "u3")]


def test_vote_leaves_a_node_only_when_it_has_been_offline_for_long() -> None:
    leader = Leader()
    addresses = {uid: Address(host, 1) for uid, host in hosts(4).items()}
    voters = {"u1": True, "u2": False, "u3": True}

    def after(wait_s: float, ready: tuple[str, ...]) -> list[tuple[str, str]]:
        leader.now += wait_s
        return leader.round(members(4), addresses=addresses, members=dict(voters), ready_learners=ready)

    assert after(0, ("u4",)) == after(DEAD_AFTER_S - 1, ("u4",)) == after(1, ("u4",)) == []
    assert after(GRACE_PERIOD_S + 1, ("u4",)) == [("add", "u4")]
    voters["u4"] = True
    assert after(0, ()) == []
    assert after(GRACE_PERIOD_S + 1, ()) == [("demote", "u2")]
