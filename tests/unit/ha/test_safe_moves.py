"""HA neither stops a running VM for maintenance nor sends a guest where it cannot run."""

from dataclasses import replace

import msgspec
import pytest

from ha import what_if
from ha.config.resources import Request, Resource
from ha.failover_capacity import check_capacity
from ha.manager import decide
from ha.obstacles import obstacles_of, storage_facts
from ha.rules import Affinity, NodeAffinity, ResourceAffinity, StartOrder
from ha.status import IF_IDLE, Disarm, DisarmState, Result, Service, State
from ha.view import Command, Obstacles
from kvorum.config import GuestConfig, SectionConfig

from .test_failover_capacity import N1, N2, N3, A, B, C, always, view

LOCAL_DISK = {A: Obstacles(to_start={N2: "lacks its disk", N3: "lacks its disk"})}


def in_maintenance(today, **changes):
    return replace(
        today, status=msgspec.structs.replace(today.status, node_request={N1: {"maintenance": 1}}, **changes)
    )


def orders_while_moves_fail(today):
    """Return the entries of a running VM over two minutes in which every move fails."""
    seen = []
    for now in range(1000, 1120, 5):
        status = decide(today, now).status or today.status
        entry = status.service_status[A]
        seen.append(entry)
        result = Result(sid=A, state=entry.state, exit_code=int(bool(entry.cmd)), cause="disk full")
        node = replace(
            today.nodes[N1], lrm=msgspec.structs.replace(today.nodes[N1].lrm, uid="u-n1", results={entry.uid: result})
        )
        today = replace(today, status=status, status_version=now, nodes={**today.nodes, N1: node})
    return seen


def test_a_failed_live_migration_is_retried_live():
    seen = orders_while_moves_fail(in_maintenance(view({A: N1})))
    assert {entry.state for entry in seen} == {State.migrate, State.started}
    assert seen[-1].moves_failed > 1
    assert any(entry.is_move_blocked and entry.cause.endswith("disk full") for entry in seen)


def test_a_running_vm_added_during_maintenance_is_not_stopped():
    first, *rest = orders_while_moves_fail(in_maintenance(view({A: N1}), service_status={}))
    assert first.cmd[-1] == IF_IDLE
    assert {entry.state for entry in rest} == {State.migrate, State.started}


def orders_after_a_manual_move(today, *, is_running_there, has_new_lease=False):
    """Return the entries of a VM whose config was moved from n1 to n2, while every node carries out its orders."""
    today = replace(today, configs={**today.configs, A: replace(today.configs[A], node=N2)})
    seen = []
    for now in range(1000, 1030, 5):
        status = decide(today, now).status or today.status
        entry = status.service_status[A]
        seen.append(entry)
        node = today.nodes[entry.node]
        if has_new_lease and entry.node == N2 and node.lease.incarnation == 1:
            lrm = msgspec.structs.replace(node.lrm, incarnation=2)
            node = replace(node, lease=replace(node.lease, incarnation=2), lrm=lrm)
        else:
            stays = is_running_there and IF_IDLE in entry.cmd
            result = Result(sid=A, state=entry.state, exit_code=int(stays))
            results = {entry.uid: result, **node.lrm.results}
            node = replace(node, lrm=msgspec.structs.replace(node.lrm, results=results))
        today = replace(today, status=status, status_version=now, nodes={**today.nodes, node.name: node})
    return seen


UNFIT_N2 = {
    "memory": view({A: N1, B: N2}, sizes={A: 2, B: 3}),
    "rule": view({A: N1}, NodeAffinity("pinned", frozenset({A}), {N1: 0, N3: 0}, is_strict=True)),
}


@pytest.mark.parametrize("has_new_lease", [False, True])
@pytest.mark.parametrize("reason", UNFIT_N2)
def test_a_manual_move_does_not_start_a_guest_where_it_may_not_run(reason, has_new_lease):
    seen = orders_after_a_manual_move(UNFIT_N2[reason], is_running_there=False, has_new_lease=has_new_lease)
    assert not [entry for entry in seen if entry.state is State.started]
    assert seen[-1].target in (N1, N3)


def test_a_guest_that_arrived_running_on_a_full_node_is_not_stopped():
    seen = orders_after_a_manual_move(UNFIT_N2["memory"], is_running_there=True)
    assert all(entry.state is State.started or IF_IDLE in entry.cmd for entry in seen if entry.node == N2)
    assert (seen[-1].state, seen[-1].node) == (State.started, N2)


def test_a_manual_move_to_a_node_with_room_is_followed():
    seen = orders_after_a_manual_move(view({A: N1}), is_running_there=False)
    assert [(entry.state, entry.node) for entry in seen[:2]] == [(State.migrate, N1), (State.started, N2)]


def test_a_vm_with_a_local_disk_only_moves_live():
    today = replace(view({A: N1}), obstacles=LOCAL_DISK)
    (lost,) = what_if.if_killed(today, [N1], 1000)
    assert not lost.target and "lacks its disk" in lost.cause
    assert not check_capacity(today, 1, always).is_survived
    assert what_if.if_drained(today, N1, 1000)[0].target == N2
    answer = decide(replace(today, commands=(Command("c", 1, "relocate vm:100 n2"),)), 1000).status.answers["c"]
    assert (answer.state, answer.cause) == ("refused", "vm:100 cannot move: n2 lacks its disk")


def test_recovery_leaves_a_guest_the_only_node_it_may_use():
    apart = ResourceAffinity("apart", frozenset({A, B}), Affinity.negative)
    pinned = NodeAffinity("pinned", frozenset({B}), {N2: 0, "n4": 0}, is_strict=True)
    today = view({A: N1, B: "n4"}, apart, pinned, names=(N1, N2, N3, "n4"))
    assert [one.target for one in what_if.if_killed(today, [N1, "n4"], 1000)] == [N3, N2]


def test_two_guests_are_preferred_to_one_unless_it_has_priority():
    rules = [ResourceAffinity(f"r{other}", frozenset({A, other}), Affinity.negative) for other in (B, C)]
    for priority, targets in ((0, ["", N3, N3]), (1, [N3, "", ""])):
        today = view({A: N1, B: N2, C: N2}, *rules, priorities={A: priority})
        assert [one.target for one in what_if.if_killed(today, [N1, N2], 1000)] == targets


def test_obstacles_come_from_storage_cfg_and_node_reports():
    storages = SectionConfig.parse("dir: local\n\nnfs: nas\n\tnodes n1,n2\n")
    facts = {name: storage_facts(storages, name) for name in (N1, N2, N3)}

    def excluded(text, **reports):
        found = obstacles_of("vm", GuestConfig.parse(text), N1, facts, reports)
        return sorted(found.to_start), sorted(found.to_migrate)

    assert excluded("scsi0: nas:100/vm-100-disk-0.raw\n") == ([N3], [N3])
    assert excluded("scsi0: local:100/vm-100-disk-0.raw\n") == ([N2, N3], [])
    assert excluded("ide2: local:iso/a.iso,media=cdrom\n", n2={"volume local:iso/a.iso": True}) == ([N3], [N3])
    assert excluded("net0: virtio,bridge=vmbr1\n", n2={"bridge vmbr1": False}) == ([N2], [N2])
    assert excluded("hostpci0: 0000:01:00.0\n") == ([N2, N3], [N2, N3])


CT = "ct:110"


def after_a_stopped_guest(sid, *rules, first=B, others=(), **options):
    """Return a cluster in which `sid` runs on n1, C is stopped, and B waits for C."""
    chain = StartOrder("chain", frozenset({B}), frozenset({C}), is_strict=True)
    order = StartOrder("order", frozenset({sid}), frozenset({first}), **{"is_strict": True, **options})
    today = view({sid: N1, B: N2, C: N2, **dict(others)}, chain, order, *rules)
    idle = Service(state=State.stopped, node=N2, uid="idle", incarnation=1, request=Request.stopped)
    waiting = Service(state=State.request_start, node=N2, uid="waits", incarnation=1, waits_for=(C,), is_stuck=True)
    running = msgspec.structs.replace(today.status.service_status[sid], running_since=900)
    services = {**today.status.service_status, sid: running, B: waiting, C: idle}
    return replace(
        today,
        resources={**today.resources, C: Resource(C, Request.stopped)},
        status=msgspec.structs.replace(today.status, service_status=services),
    )


@pytest.mark.parametrize("first", [B, C])
def test_maintenance_does_not_stop_a_container_that_would_not_start_again(first):
    today = in_maintenance(after_a_stopped_guest(CT, first=first))
    entry = what_if.simulate_rounds(today, 1000).end.status.service_status[CT]
    assert (entry.state, entry.node, entry.is_move_blocked) == (State.started, N1, True)
    assert first in entry.cause


def test_a_preferred_node_is_no_reason_to_stop_such_a_container():
    today = after_a_stopped_guest(CT, NodeAffinity("home", frozenset({CT}), {N3: 1}))
    entry = what_if.simulate_rounds(today, 1000).end.status.service_status[CT]
    assert (entry.state, entry.node) == (State.started, N1)


@pytest.mark.parametrize(("sid", "options"), [(A, {}), (CT, {"is_strict": False}), (CT, {"deadline_s": 30})])
def test_a_guest_that_would_run_afterwards_moves_despite_its_start_order(sid, options):
    today = after_a_stopped_guest(sid, first=C, **options)
    assert what_if.if_drained(today, N1, 1000)[0].target


@pytest.mark.parametrize(
    ("verb", "sid", "state"), [("migrate", CT, "refused"), ("relocate", A, "refused"), ("migrate", A, "accepted")]
)
def test_a_command_does_not_stop_a_guest_that_would_not_start_again(verb, sid, state):
    today = replace(after_a_stopped_guest(sid), commands=(Command("c", 1, f"{verb} {sid} n3"),))
    assert decide(today, 1000).status.answers["c"].state == state


def with_a_vm_partner(node):
    """Return a cluster in which A runs on `node` and must run with a container on n1 that would not start again."""
    together = ResourceAffinity("together", frozenset({A, CT}), Affinity.positive)
    return after_a_stopped_guest(CT, together, others={A: node})


def test_a_vm_stays_with_a_container_that_cannot_move():
    end = what_if.simulate_rounds(in_maintenance(with_a_vm_partner(N1)), 1000).end
    assert {(end.configs[sid].node, end.status.service_status[sid].is_move_blocked) for sid in (A, CT)} == {(N1, True)}


def test_a_vm_may_join_a_container_that_cannot_move():
    end = what_if.simulate_rounds(with_a_vm_partner(N3), 1000).end
    assert {end.configs[sid].node for sid in (A, CT)} == {N1}


@pytest.mark.parametrize(("lock", "state"), [("migrate", DisarmState.disarming), ("backup", DisarmState.disarmed)])
def test_disarming_waits_for_a_migration_that_ha_did_not_order(lock, state):
    today = view({A: N1})
    disarm = Disarm(mode="freeze", state=DisarmState.disarming, since=990, for_s=60)
    configs = {A: replace(today.configs[A], lock=lock)}
    today = replace(today, configs=configs, status=msgspec.structs.replace(today.status, disarm=disarm))
    assert decide(today, 1000).status.disarm.state is state
