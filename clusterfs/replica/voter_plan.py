"""Pure planning of the next step that aligns the Raft configuration with the member list, run by `voter_reconciler`.

The replicated member list is authoritative. Members start as learners, and three to seven become voters. An odd number
is preferred, since a fourth voter slows writes without tolerating more failures than three.

A vote moves in two steps, so that majorities overlap: a learner is promoted, which makes the number even, and then the
least useful voter is demoted. No state connects the two, so a new leader can finish the move.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from clusterfs.state.membership import Member

MIN_VOTERS = 3
MAX_VOTERS = 7


@dataclass(frozen=True, slots=True)
class AddLearner:
    """Add a member that is missing from the Raft configuration as a learner."""

    uid: str


@dataclass(frozen=True, slots=True)
class UpdateAddress:
    uid: str


@dataclass(frozen=True, slots=True)
class Promote:
    uid: str


@dataclass(frozen=True, slots=True)
class RemoveNode:
    """Remove a node that is still in the Raft configuration but is no longer a member."""

    uid: str


@dataclass(frozen=True, slots=True)
class PromoteSuccessor:
    """Promote a learner that is a better voter than a current one."""

    uid: str


@dataclass(frozen=True, slots=True)
class Demote:
    uid: str


Step = AddLearner | UpdateAddress | Promote | RemoveNode | PromoteSuccessor | Demote


@dataclass(frozen=True, slots=True)
class Conditions:
    """What makes one member a better voter than another. Members are given by UUID."""

    leader: str = ""
    offline: frozenset[str] = frozenset()
    # Offline for long enough to lose the vote.
    dead: frozenset[str] = frozenset()
    # Failure domains. A member without one shares it with no other.
    domains: Mapping[str, str] = field(default_factory=dict)


def next_step(
    members: Mapping[str, Member],
    addresses: Mapping[str, str],
    voters: Collection[str],
    ready: Collection[str],
    conditions: Conditions | None = None,
) -> Step | None:
    """Return the next step, if any. `addresses` has all Raft members' hosts, and `ready` the caught-up learners."""
    if not members:
        return None
    known = conditions or Conditions()
    ordered = sorted(members.values(), key=lambda member: (not member.witness, member.number))
    for member in ordered:
        if member.uid not in addresses:
            return AddLearner(member.uid)
        if addresses[member.uid] != member.address:
            return UpdateAddress(member.uid)
    able = [member for member in ordered if member.uid in ready and member.uid not in voters]
    # Count only the voters that stay, because a removal may need a replacement voter first to keep quorum.
    staying = {member for member in ordered if member.uid in voters}
    count = len(staying)
    is_short = count < MIN_VOTERS or count % 2 == 0 or (len(able) > 1 and count + 2 <= MAX_VOTERS)
    if able and is_short and len(voters) < MAX_VOTERS:
        return Promote(min(able, key=lambda new: _cost(staying | {new}, known.dead, known.domains)).uid)
    for uid in sorted(addresses.keys() - members.keys()):
        if uid not in voters or len(voters) > 1:
            return RemoveNode(uid)
    return _move_vote(staying, able, known) if count >= MIN_VOTERS else None


def _move_vote(voters: set[Member], able: list[Member], known: Conditions) -> Step | None:
    if len(voters) % 2 == 0:
        # Of equals, the leader keeps its vote, because HA's manager would move with it.
        candidates = sorted(voters, key=lambda one: (one.uid == known.leader, -one.number))
        return Demote(min(candidates, key=lambda old: _cost(voters - {old}, known.offline, known.domains)).uid)
    costs = {new: min(_cost(voters - {old} | {new}, known.dead, known.domains) for old in voters) for new in able}
    best = min(costs, key=costs.__getitem__, default=None)
    if best is not None and costs[best] < _cost(voters, known.dead, known.domains):
        return PromoteSuccessor(best.uid)
    return None


def _cost(voters: Collection[Member], down: Collection[str], domains: Mapping[str, str]) -> tuple[int, int, int]:
    """Rank a set of voters: few are down, witnesses vote, and failure domains are even. Lower is better.

    Witnesses stay a minority, so that every majority has a node that can run HA's manager.
    """
    witnesses = sum(one.witness for one in voters)
    shares = Counter(domains.get(one.uid) or one.uid for one in voters)
    return (
        sum(one.uid in down for one in voters),
        abs(max(1, (len(voters) - 1) // 2) - witnesses),
        sum(share**2 for share in shares.values()),
    )
