"""Starts and moves blocked by insufficient memory or a task's lock."""

from dataclasses import replace

import msgspec
import pytest

from ha.config.resources import Request, Resource
from ha.leases import FAST, Lease
from ha.manager import MoveConfig, decide
from ha.placement.scoring import Demand, Usage
from ha.rules import Affinity, ResourceAffinity, compile_rules
from ha.status import IF_IDLE, AnswerState, LrmStatus, ManagerStatus, Remedy, Result, Service, State
from ha.view import Command, Config, Node, View
from kvorum.ids import NodeName, NodeUid, Sid

A, B = Sid("vm:100"), Sid("vm:101")
N1, N2, N3 = NodeName("n1"), NodeName("n2"), NodeName("n3")
GIB = float(1 << 30)
NOW = 1000.0


def cluster(
    state: State = State.started, *, lock: str = "", size: float = 6.0, drained: str = "", **more: object
) -> View:
    """Nodes have 8 GiB. `vm:101` (4 GiB) runs on n2. `vm:100` is alone on n1, in the given state."""
    own = Service(
        state=state, node=N1, uid="u-a", incarnation=1, node_uid=f"id-{N1}", running=int(state is State.started)
    )
    services = {str(A): msgspec.structs.replace(own, **more)}
    services[str(B)] = Service(state=State.started, node=N2, uid="u-b", incarnation=1, running=1)
    done = {"u-b": Result(sid=B, state="started", exit_code=0)}
    done["u-a"] = Result(sid=A, state=state if state is State.relocate else "started", exit_code=0)
    lrm = LrmStatus(incarnation=1, tracked=(A, B), results=done)
    return View(
        is_leader=True,
        is_quorate=True,
        self_node=N3,
        nodes={
            name: Node(
                name, NodeUid(f"id-{name}"), Lease(1, 9, False, 0.5, FAST.terms), lrm, capacity=Usage(8.0, 8 * GIB)
            )
            for name in (N1, N2, N3)
        },
        resources={A: Resource(A), B: Resource(B)},
        configs={
            A: Config(N1, 5, lock, Demand(Usage(1.0, size * GIB))),
            B: Config(N2, 6, demand=Demand(Usage(1.0, 4 * GIB))),
        },
        status=ManagerStatus(service_status=services, node_request={drained: {"maintenance": 1}} if drained else {}),
        status_version=17,
    )


def entry(view: View, sid: Sid = A) -> Service:
    status = decide(view, NOW).status
    return (status or view.status).service_status[sid]


def answered(view: View, text: str) -> tuple[AnswerState, str]:
    status = decide(replace(view, commands=(Command("c0", 20, text),)), NOW).status
    assert status is not None
    return status.answers["c0"].state, status.answers["c0"].cause


@pytest.mark.parametrize("state", [State.stopped, State.recovery])
def test_guest_starts_in_place_only_with_enough_memory(state: State) -> None:
    view = cluster(state)
    assert entry(view).node == "n1"
    # Another guest has taken the memory of n1 meanwhile, and n3 is full as well.
    other, third = Sid("vm:102"), Sid("vm:103")
    services = dict(view.status.service_status)
    done = dict(view.nodes[N1].lrm.results)
    for sid, node in ((other, N1), (third, N3)):
        services[sid] = Service(state=State.started, node=node, uid=f"u-{sid}", incarnation=1, running=1)
        done[f"u-{sid}"] = Result(sid=sid, state="started", exit_code=0)
    full = replace(
        view,
        nodes={
            name: replace(node, lrm=LrmStatus(incarnation=1, tracked=(A, B, other, third), results=done))
            for name, node in view.nodes.items()
        },
        resources={sid: Resource(sid) for sid in (A, B, other, third)},
        configs={
            **view.configs,
            other: Config(N1, 7, demand=Demand(Usage(1.0, 4 * GIB))),
            third: Config(N3, 8, demand=Demand(Usage(1.0, 4 * GIB))),
        },
        status=msgspec.structs.replace(view.status, service_status=services),
    )
    waiting = entry(full)
    assert (waiting.state, waiting.target) == (state, "")
    assert "insufficient memory" in waiting.cause
    assert Remedy.make_room in waiting.remedies


def test_migration_to_full_node_is_refused() -> None:
    assert answered(cluster(), "migrate vm:100 n3")[0] is AnswerState.accepted
    state, cause = answered(cluster(), "migrate vm:100 n2")
    assert state is AnswerState.refused
    assert "n2 has insufficient memory" in cause
    # Stopped guests need no memory.
    stopped = cluster(State.stopped)
    stopped = replace(stopped, resources={A: Resource(A, Request.stopped), B: Resource(B)})
    assert answered(stopped, "relocate vm:100 n2")[0] is AnswerState.accepted


def test_waiting_guest_is_not_moved_to_full_node() -> None:
    state, cause = answered(cluster(State.stopped), "migrate vm:100 n2")
    assert (state, "n2 has insufficient memory" in cause) == (AnswerState.refused, True)
    assert answered(cluster(State.stopped), "migrate vm:100 n3")[0] is AnswerState.accepted


def bound(view: View) -> View:
    rule = ResourceAffinity("together", frozenset((A, B)), Affinity.positive)
    return replace(view, rules=compile_rules((rule,), (A, B), (N1, N2, N3)))


def test_waiting_guest_follows_affinity_group_only_if_it_fits() -> None:
    view = replace(bound(cluster(State.stopped)), commands=(Command("c0", 20, "migrate vm:101 n3"),))
    assert (entry(view, B).state, entry(view, B).target) == (State.migrate, "n3")
    waiting = entry(view)
    assert (waiting.state, waiting.node, Remedy.make_room in waiting.remedies) == (State.stopped, "n1", True)
    small = replace(view, configs={**view.configs, A: Config(N1, 5, demand=Demand(Usage(1.0, 2 * GIB)))})
    assert (entry(small).state, entry(small).target) == (State.relocate, "n3")


def test_refused_command_moves_no_guest() -> None:
    """The named guest needs no memory, but its affinity partner does not fit."""
    view = bound(cluster(State.stopped))
    third = Sid("vm:102")
    services = {
        **view.status.service_status,
        third: Service(state=State.started, node=N3, uid="u-c", incarnation=1, running=1),
    }
    view = replace(
        view,
        resources={A: Resource(A, Request.stopped), B: Resource(B), third: Resource(third)},
        configs={**view.configs, third: Config(N3, 7, demand=Demand(Usage(1.0, 6 * GIB)))},
        status=msgspec.structs.replace(view.status, service_status=services),
    )
    state, cause = answered(view, "relocate vm:100 n3")
    assert (state, "n3 has insufficient memory" in cause) == (AnswerState.refused, True)
    refused = replace(view, commands=(Command("c0", 20, "relocate vm:100 n3"),))
    assert [(one.state, one.target) for one in (entry(refused), entry(refused, B))] == [
        (State.stopped, ""),
        (State.started, ""),
    ]


@pytest.mark.parametrize("state", [State.relocate, State.recovery])
def test_guest_manually_moved_to_ineligible_node_is_not_started(state: State) -> None:
    """A released guest starts on its config's node, but n2 lacks memory or violates an anti-affinity rule."""
    view = cluster(state, target="n3")
    assert entry(replace(view, configs={**view.configs, A: replace(view.configs[A], node=N3)})).node == "n3"
    apart = ResourceAffinity("apart", frozenset((A, B)), Affinity.negative)
    small = replace(cluster(state, size=1.0, target="n3"), rules=compile_rules((apart,), (A, B), (N1, N2, N3)))
    for one, why in (
        (view, "n2, which has insufficient memory"),
        (small, "n2, which is no longer allowed by the rules"),
    ):
        moved = entry(replace(one, configs={**one.configs, A: replace(one.configs[A], node=N2)}))
        assert (moved.state, moved.node, why in moved.cause) == (State.relocate, "n2", True)
        assert moved.cmd[-1] == IF_IDLE


def test_locked_guest_is_not_moved() -> None:
    state, cause = answered(cluster(lock="backup"), "migrate vm:100 n3")
    assert (state, "vm:100 is locked" in cause) == (AnswerState.refused, True)
    assert answered(cluster(lock="migrate"), "migrate vm:100 n3")[0] is AnswerState.accepted
    drained = entry(cluster(lock="backup", drained="n1"))
    assert (drained.state, "the guest is locked" in drained.cause) == (State.started, True)
    assert entry(cluster(drained="n1")).state is State.migrate
    waits = entry(cluster(State.request_start, lock="backup", drained="n1"))
    assert (waits.state, waits.cause.partition(";")[0]) == (State.request_start, "waiting to start")


@pytest.mark.parametrize("state", [State.relocate, State.recovery])
def test_locked_guest_config_is_not_moved(state: State) -> None:
    def moves(view: View) -> list[MoveConfig]:
        status = decide(view, NOW).status or view.status
        committed = replace(view, status=status)
        return [action for action in decide(committed, NOW).actions if isinstance(action, MoveConfig)]

    cmd = ("relocate", "n3") if state is State.relocate else ()
    assert [move.new_path for move in moves(cluster(state, target="n3", cmd=cmd))] == ["nodes/n3/qemu-server/100.conf"]
    held = cluster(state, lock="backup", target="n3", cmd=cmd)
    assert moves(held) == []
    assert "the guest is locked (backup)" in entry(held).cause


def test_fenced_holders_lock_is_removed_unless_node_returns() -> None:
    view = cluster(State.recovery, lock="backup", target="n3", after_fence=1)
    fenced = replace(view.nodes[N1], lease=Lease(1, 9, True, 60.0, FAST.terms))
    actions = decide(replace(view, nodes={**view.nodes, N1: fenced}), NOW).actions
    assert [action.unlock for action in actions if isinstance(action, MoveConfig)] == ["backup"]
    assert not any(isinstance(action, MoveConfig) for action in decide(view, NOW).actions), "its task may be a new one"


@pytest.mark.parametrize("state", [State.relocate, State.recovery])
def test_a_disabled_guest_waits_for_no_lock(state: State) -> None:
    """An operator must remove the lock. Until then the guest stays stopped in place and does not block a disarm."""
    view = cluster(state, lock="create", target="n3", after_fence=1)
    gone = replace(view.nodes[N1], lease=Lease(1, 9, True, 60.0, FAST.terms))
    view = replace(view, nodes={**view.nodes, N1: gone}, resources={A: Resource(A, Request.disabled), B: Resource(B)})
    held = entry(view)
    assert (held.state, held.node, held.target) == (State.stopped, "n1", "")
    assert "locked (create)" in held.cause
