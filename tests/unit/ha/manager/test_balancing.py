"""The manager rebalances healthy running guests within its budget."""

from dataclasses import replace

import msgspec
import pytest

from ha.config.options import Options
from ha.config.resources import Request, Resource
from ha.leases import FAST, Lease
from ha.manager import decide
from ha.placement import Policy
from ha.placement.balance import BalanceHistory, BalanceLimits
from ha.placement.scoring import Demand, Mode, Usage
from ha.rules import StartOrder, compile_rules
from ha.status import Disarm, DisarmState, LrmStatus, ManagerStatus, NodeState, Result, Service, State
from ha.view import Config, Node, View
from kvorum.ids import NodeName, NodeUid, Sid

N1, N2, N3 = NodeName("n1"), NodeName("n2"), NodeName("n3")
SIDS = tuple(Sid(f"vm:{100 + number}") for number in range(6))
GIB = 1 << 30


def _crowded(sids=SIDS) -> View:
    """Six guests on n1, none elsewhere."""
    results = {f"o-{sid}": Result(sid=sid, state="started", exit_code=0) for sid in sids}
    nodes = {
        name: Node(
            name,
            NodeUid(f"u-{name}"),
            Lease(1, 9, False, 0.5, FAST.terms),
            LrmStatus(incarnation=1, tracked=sids, results=results),
            capacity=Usage(8.0, 16.0 * GIB),
        )
        for name in (N1, N2, N3)
    }
    services: dict[str, Service] = {
        sid: Service(state=State.started, node="n1", uid=f"o-{sid}", incarnation=1, running=1) for sid in sids
    }
    return View(
        is_leader=True,
        is_quorate=True,
        self_node=N1,
        nodes=nodes,
        resources={sid: Resource(sid) for sid in sids},
        configs={sid: Config(N1, 5, demand=Demand(Usage(1.0, 2.0 * GIB))) for sid in sids},
        status=ManagerStatus(
            master_node="n1", service_status=services, node_status=dict.fromkeys(nodes, NodeState.online)
        ),
        status_version=17,
        options=Options(policy=Policy(Mode.static), budget=BalanceLimits(hold_s=30.0, max_moves=2)),
        history=BalanceHistory(over_since=960.0),
    )


def test_sustained_imbalance_moves_two_guests_at_a_time() -> None:
    decision = decide(_crowded(), 1000.0)
    assert decision.status is not None
    moving = [entry for entry in decision.status.service_status.values() if entry.state is State.migrate]
    assert len(moving) == 2
    assert all("rebalancing" in entry.cause for entry in moving)
    assert decision.history.is_balancing


@pytest.mark.parametrize(("is_strict", "moves"), [(True, 0), (False, 2)])
def test_containers_that_would_not_start_again_are_not_moved(is_strict, moves):
    first, *others = sids = tuple(sid.replace("vm", "ct") for sid in SIDS)
    view = _crowded(sids)
    order = StartOrder("order", frozenset(others), frozenset({first}), is_strict=is_strict)
    resources = {**view.resources, first: Resource(first, Request.stopped)}
    view = replace(view, resources=resources, rules=compile_rules([order], sids, tuple(view.nodes)))
    entries = decide(view, 1000.0).status.service_status.values()
    assert sum(entry.state is State.relocate for entry in entries) == moves


def test_brief_imbalance_moves_nothing() -> None:
    decision = decide(replace(_crowded(), history=BalanceHistory()), 1000.0)
    assert decision.status is not None, "causes must be updated"
    assert {entry.state for entry in decision.status.service_status.values()} == {State.started}
    assert decision.history.over_since == 1000.0


def test_no_balancing_when_disabled_or_disarming() -> None:
    view = _crowded()
    off = replace(view, options=Options())
    disarming = Disarm(mode="freeze", state=DisarmState.disarming, since=990, for_s=60)
    about_to = replace(view, status=msgspec.structs.replace(view.status, disarm=disarming))
    for other in (off, about_to):
        status = decide(other, 1000.0).status
        assert status is not None
        assert State.migrate not in {entry.state for entry in status.service_status.values()}


def test_guest_with_recent_failed_move_is_skipped() -> None:
    view = _crowded()
    held = {sid: msgspec.structs.replace(entry, move_after=1100) for sid, entry in view.status.service_status.items()}
    view = replace(view, status=msgspec.structs.replace(view.status, service_status=held))
    status = decide(view, 1000.0).status
    assert status is not None
    assert State.migrate not in {entry.state for entry in status.service_status.values()}


def test_higher_priority_gets_remaining_capacity() -> None:
    """n1 is fenced; on n2 and n3 there is room for one each."""
    view = _crowded()
    dead = replace(view.nodes[N1], lease=Lease(1, 9, True, 500.0, FAST.terms))
    small = {name: replace(view.nodes[name], capacity=Usage(8.0, 2.5 * GIB)) for name in (N2, N3)}
    fencing = {
        sid: msgspec.structs.replace(entry, state=State.fence) for sid, entry in view.status.service_status.items()
    }
    resources = {sid: Resource(sid, priority=int(sid in SIDS[4:])) for sid in SIDS}
    view = replace(
        view,
        nodes={N1: dead, **small},
        resources=resources,
        options=Options(policy=Policy(Mode.static)),
        status=msgspec.structs.replace(view.status, service_status=fencing),
    )
    status = decide(view, 1000.0).status
    assert status is not None
    assert sorted(sid for sid, entry in status.service_status.items() if entry.target) == list(SIDS[4:])
    waiting = status.service_status[SIDS[0]]
    assert (waiting.state, "insufficient memory" in waiting.cause, waiting.remedies[-1]) == (
        State.recovery,
        True,
        "disable",
    )
