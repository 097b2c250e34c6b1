"""Placement in the manager: eligible guests and nodes, and when it waits."""

from dataclasses import replace

import msgspec
import pytest

from ha.config.resources import Resource
from ha.leases import FAST, Lease
from ha.manager import decide
from ha.manager.placing import RoundPlacement
from ha.placement import Scheduler
from ha.rules import Affinity, NodeAffinity, ResourceAffinity, Rule, compile_rules
from ha.status import Disarm, DisarmState, LrmStatus, ManagerStatus, Result, Service, State
from ha.view import Config, Node, View
from ha.what_if import simulate_rounds
from kvorum.ids import NodeName, NodeUid, Sid

A, B = Sid("vm:100"), Sid("vm:101")
N1, N2, N3 = NodeName("n1"), NodeName("n2"), NodeName("n3")


def cluster(*rules: Rule, late: str = "", unguarded: str = "", answered: bool = True) -> View:
    """`vm:100` runs on n1, `vm:101` on n2."""
    services, nodes = {}, {}
    for sid, place in ((A, N1), (B, N2)):
        services[str(sid)] = Service(state=State.started, node=place, uid=f"u-{sid}", incarnation=1, running=1)
    for name in (N1, N2, N3):
        results = {
            one.uid: Result(sid=sid, state=State.started, exit_code=0)
            for sid, one in services.items()
            if one.node == name and answered
        }
        tracked = () if name == unguarded else (A, B)
        lease = Lease(1, 9, False, 5.0 if name == late else 0.5, FAST.terms)
        nodes[name] = Node(
            name, NodeUid(f"id-{name}"), lease, LrmStatus(incarnation=1, tracked=tracked, results=results)
        )
    return View(
        is_leader=True,
        is_quorate=True,
        self_node=N3,
        nodes=nodes,
        resources={A: Resource(A), B: Resource(B)},
        configs={A: Config(N1, 5), B: Config(N2, 6)},
        status=ManagerStatus(service_status=services),
        status_version=17,
        rules=compile_rules(rules, (A, B), (N1, N2, N3)),
    )


def after(view: View, sid: Sid = A) -> Service:
    status = decide(view, 1000.0).status
    return (status or view.status).service_status[sid]


WISH = NodeAffinity("rather-n3", frozenset({A}), {N3: 0})


def test_running_guest_moves_to_preferred_node() -> None:
    entry = after(cluster(WISH))
    assert (entry.state, entry.target) == (State.migrate, "n3")
    assert "rather-n3" in entry.cause


def test_guest_on_node_with_late_renewal_is_not_moved() -> None:
    assert after(cluster(WISH, late="n1")).state is State.started
    assert after(cluster(ResourceAffinity("apart", frozenset({A, B}), Affinity.negative), late="n1")).target == ""


def test_a_node_that_does_not_guard_the_guest_is_not_chosen() -> None:
    assert after(cluster(WISH, unguarded="n3")).state is State.started
    assert after(cluster(WISH, late="n3")).state is State.started


def test_disarm_waits_for_pending_start() -> None:
    view = cluster(answered=False)
    disarm = Disarm(mode="freeze", state=DisarmState.disarming, since=990, for_s=600)
    waiting = msgspec.structs.replace(view.status.service_status[A], running=0)
    services = {**view.status.service_status, A: waiting}
    held = decide(
        replace(view, status=msgspec.structs.replace(view.status, service_status=services, disarm=disarm)), 1000.0
    ).status
    assert held is not None
    assert held.disarm is not None
    assert held.disarm.state is DisarmState.disarming
    assert "vm:100" in held.disarm.cause
    done = decide(replace(view, status=msgspec.structs.replace(view.status, disarm=disarm)), 1000.0).status
    assert done is not None
    assert done.disarm is not None
    assert done.disarm.state is DisarmState.disarmed


def test_manually_moved_guest_counts_on_new_node() -> None:
    """Both lose their node. The second guest's config is already on n2, so the first must not go there."""
    view = cluster(ResourceAffinity("apart", frozenset({A, B}), Affinity.negative))
    services = {str(sid): Service(state=State.fence, node=N1, uid=f"u-{sid}", incarnation=1) for sid in (A, B)}
    fenced = replace(view.nodes[N1], lease=Lease(1, 9, True, 60.0, FAST.terms))
    view = replace(
        view,
        nodes={**view.nodes, N1: fenced},
        configs={A: Config(N1, 5), B: Config(N2, 6)},
        status=ManagerStatus(service_status=services),
    )
    assert after(view).target == "n3"
    assert after(view, B).node == "n2"


@pytest.mark.parametrize("home", [N1, N3])
@pytest.mark.parametrize("stays", ["", "has failback off", "came later"])
def test_affinity_group_fails_back_together_or_not_at_all(home: NodeName, stays: str) -> None:
    view = cluster(ResourceAffinity("together", frozenset((A, B)), Affinity.positive))
    services = {
        sid: msgspec.structs.replace(service, node=N2, maintenance_node=home, cause="running on n2")
        for sid, service in view.status.service_status.items()
    }
    if stays == "came later":
        services[B] = msgspec.structs.replace(services[B], maintenance_node="")
    done = {service.uid: Result(sid=Sid(sid), state=State.started, exit_code=0) for sid, service in services.items()}
    there = view.nodes[N2]
    view = replace(
        view,
        nodes={**view.nodes, N2: replace(there, lrm=msgspec.structs.replace(there.lrm, results=done))},
        configs=dict.fromkeys((A, B), Config(N2, 5)),
        resources={A: Resource(A), B: Resource(B, failback=stays != "has failback off")},
        status=msgspec.structs.replace(view.status, service_status=services),
    )
    after = {sid: service.node for sid, service in simulate_rounds(view, 1000.0).end.status.service_status.items()}
    assert after == dict.fromkeys((A, B), N2 if stays else home)


def test_invalid_resources_file_prevents_failback() -> None:
    """The failback settings are unknown."""
    view = cluster(WISH)
    assert after(view).state is State.migrate
    assert after(replace(view, resources=None)).state is State.started


def test_waiters_are_excluded_only_if_placement_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """This needs a separate scheduler, and thousands may wait after a power cut."""
    view = cluster()
    waiting = Service(state=State.request_start, node=N1, uid="u", incarnation=1, waits_for=(B,))
    status = msgspec.structs.replace(view.status, service_status={**view.status.service_status, A: waiting})
    placing = RoundPlacement(replace(view, status=status))
    asked: list[object] = []
    honest = Scheduler.without_guests
    monkeypatch.setattr(Scheduler, "without_guests", lambda board, sids: asked.append(sids) or honest(board, sids))
    assert placing.lacks_capacity(B, N1) == ""
    assert placing.is_allowed(B, N1)
    assert not asked
    apart = ResourceAffinity("apart", frozenset((A, B)), Affinity.negative)
    placing = RoundPlacement(replace(view, status=status, rules=compile_rules((apart,), (A, B), (N1, N2, N3))))
    assert placing.is_allowed(B, N1)
    assert asked == [{A}]
    placing.put(A, view.status.service_status[A])
    assert not placing.is_allowed(B, N1), "no longer waiting"


def test_storage_fenced_node_is_not_chosen() -> None:
    view = cluster(WISH)
    barred = replace(view, nodes=view.nodes | {N3: replace(view.nodes[N3], unregistered_by="san")})
    assert after(view).target == "n3"
    assert (after(barred).state, after(barred).target) == (State.started, "")
    assert "fenced from guest storage (san)" in RoundPlacement(barred).situation.nodes[N3].unready


def test_a_node_that_comes_back_without_its_disks_does_not_start_its_guests() -> None:
    view = cluster()
    node = view.nodes[N1]
    assert node.lease is not None
    back = replace(node, lease=replace(node.lease, incarnation=2), lrm=LrmStatus(incarnation=2, tracked=(A, B)))
    assert after(replace(view, nodes=view.nodes | {N1: back})).state is State.started
    barred = replace(view, nodes=view.nodes | {N1: replace(back, unregistered_by="san")})
    assert after(barred).target in ("n2", "n3")
    assert "fenced from its storage" in after(barred).cause
    assert after(barred).maintenance_node == "", "an uninformed manager would otherwise fail back"


def test_a_start_waits_for_the_guests_own_node_to_guard_it():
    def start(**how):
        stopped = Service(state=State.stopped, node=N1, uid="stop", incarnation=1)
        entry = after(replace(cluster(**how), status=ManagerStatus(service_status={A: stopped})))
        return entry.state, entry.node

    assert start(unguarded="n1") == (State.stopped, N1)
    assert start(unguarded="n2") == (State.started, N1)
    assert start(unguarded="n1", late="n1")[0] is State.relocate
