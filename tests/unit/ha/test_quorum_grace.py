"""Grace period after quorum loss, during which no lease could be renewed."""

from dataclasses import replace

from ha.config.options import Options
from ha.leases import NORMAL, Lease, may_fence
from ha.quorum_grace import QuorumGrace
from ha.status import Disarm, DisarmState, ManagerStatus
from ha.view import Node, View
from kvorum.ids import NodeName, NodeUid

OLD_S = NORMAL.takeover_after_s + 5


def _lease(age_s: float, *, is_fenced: bool = False) -> Lease:
    return Lease(3, 9, is_fenced, age_s, NORMAL.terms)


def _excused(outage: QuorumGrace, lease: Lease, now: float, *, term: int = 1, disarm: Disarm | None = None) -> Lease:
    node = Node(NodeName("n2"), NodeUid("u2"), lease)
    view = View(
        is_leader=True,
        is_quorate=True,
        self_node=NodeName("n1"),
        nodes={node.name: node},
        resources={},
        configs={},
        status=ManagerStatus(disarm=disarm),
        status_version=0,
        options=Options(),
    )
    held = outage.excuse(view, now, term=term).nodes[node.name].lease
    assert held is not None
    return held


def _may_fence(outage: QuorumGrace, lease: Lease, now: float) -> bool:
    return may_fence(_excused(outage, lease, now))


def test_nodes_get_time_to_renew_after_outage() -> None:
    outage = QuorumGrace()
    outage.look([_lease(1.0), _lease(2.0)], is_quorate=True, now=0.0)
    for now in range(1, 30):
        outage.look([_lease(now), _lease(now + 2.0)], is_quorate=False, now=float(now))
    # One node renewed before this replica saw the quorum.
    outage.look([_lease(0.1), _lease(OLD_S)], is_quorate=True, now=30.0)
    assert not _may_fence(outage, _lease(OLD_S), 30.1)
    assert not _may_fence(outage, _lease(OLD_S), 30.0 + NORMAL.pause_after_s - 0.1)
    assert _may_fence(outage, _lease(OLD_S), 30.0 + NORMAL.pause_after_s), "a dead node is then fenced"


def test_nodes_get_time_to_acquire_a_lease_after_arming() -> None:
    outage = QuorumGrace()
    disarm = Disarm(mode="freeze", state=DisarmState.disarmed, since=0, for_s=600)
    _excused(outage, _lease(OLD_S), 0.0, disarm=disarm)
    assert not _may_fence(outage, _lease(OLD_S), 30.0)
    assert not _may_fence(outage, _lease(OLD_S), 30.0 + NORMAL.pause_after_s - 0.1)
    assert _may_fence(outage, _lease(OLD_S), 30.0 + NORMAL.pause_after_s), "a dead node is then fenced"


def test_leader_election_grants_no_grace() -> None:
    outage = QuorumGrace()
    outage.look([_lease(1.0), _lease(OLD_S)], is_quorate=True, now=0.0)
    outage.look([_lease(3.5), _lease(OLD_S)], is_quorate=False, now=2.5)
    outage.look([_lease(3.6), _lease(OLD_S)], is_quorate=True, now=2.6)
    assert _may_fence(outage, _lease(OLD_S), 2.6)


def test_inactive_leases_do_not_indicate_outage() -> None:
    outage = QuorumGrace()
    outage.look([_lease(OLD_S, is_fenced=True), replace(_lease(OLD_S), is_released=True)], is_quorate=True, now=0.0)
    assert _may_fence(outage, _lease(OLD_S), 0.1)


def test_startup_without_fresh_leases_grants_grace() -> None:
    outage = QuorumGrace()
    outage.look([_lease(OLD_S), _lease(OLD_S)], is_quorate=True, now=0.0)
    assert not _may_fence(outage, _lease(OLD_S), 0.1)
    assert _may_fence(outage, _lease(OLD_S), 0.1 + NORMAL.pause_after_s)


def test_existing_lease_is_unproven_until_renewed() -> None:
    """A replica counts lease age from its own start, not from the last renewal."""
    outage = QuorumGrace()
    assert _excused(outage, _lease(0.0), 0.0).is_unproven
    assert _excused(outage, _lease(3.0), 3.0).is_unproven
    assert not _excused(outage, replace(_lease(0.1), renewal=10), 3.1).is_unproven
    assert not _excused(outage, replace(_lease(2.1), renewal=10), 5.1).is_unproven
    assert not _excused(outage, replace(_lease(0.1), incarnation=4), 6.0).is_unproven
    assert _excused(QuorumGrace(), _lease(0.1), 6.0).is_unproven, "a new manager has seen no renewal"


def test_store_restart_makes_leases_unproven_again() -> None:
    """kvorum-ha keeps running; its replica loses lease ages and leads again in a later term."""
    outage = QuorumGrace()
    assert _excused(outage, _lease(2.0), 2.0, term=4).is_unproven
    seen = replace(_lease(0.1), renewal=10)
    assert not _excused(outage, seen, 3.1, term=4).is_unproven
    # The holder dies; the restarted replica may load an older or newer renewal than was observed.
    for renewal in (9, 10, 11):
        again = QuorumGrace(_term=4, _found={"u2": (3, 9)})
        found = replace(_lease(0.0), renewal=renewal)
        assert _excused(again, found, 20.0, term=5).is_unproven
        assert _excused(again, found, 21.0, term=5).is_unproven, "unproven despite its low age"
        assert not _excused(again, replace(found, renewal=12), 22.0, term=5).is_unproven
