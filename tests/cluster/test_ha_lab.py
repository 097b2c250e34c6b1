"""HA on real nodes: guests recover from node, daemon and guest failures and never run on two nodes at once.
The module shares one lab, and an independent detector samples all nodes' processes throughout. Guests stay where the
previous test left them, so each test looks up their location.
"""

import json
import secrets
import signal
import time
from collections.abc import Callable, Iterator

import pytest

from ha.leases import FAST
from kvorum.errors import KvorumError, NotFound
from kvorum.v1 import guest_pb2, ha_pb2
from lab.cluster import Lab
from lab.double_run_detector import DoubleRunDetector

from cluster.guest_lab import BUSYBOX, SHARED_TEMPLATE, client_of, micro, until
from cluster.ha_lab import (
    CONTAINER,
    SIDS,
    VM,
    announce_reboot,
    client_at,
    command,
    container_pid,
    damaged_status,
    disarmed,
    goes_on,
    has_booted_anew,
    hook,
    is_all_well,
    is_started,
    known_status,
    kvorum_ha,
    manager,
    migrate,
    newest_beat,
    owner,
    owner_other_than_manager,
    pid,
    power_switch,
    renewed,
    resource,
    rule,
    runs_elsewhere,
    seen,
    set_shutdown_policy,
    status,
    told_after,
    wait_for_mode,
)

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab(f"wha{secrets.token_hex(2)}") as one:
        one.up(3)
        with client_of(one.node("n1")) as client:
            client.tasks.wait(client.guests.create(100, guest_pb2.GUEST_KIND_VM, micro("shared"), node="n1"))
            box = {**BUSYBOX, "rootfs": "shared:0.1"}
            kind = guest_pb2.GUEST_KIND_CONTAINER
            client.tasks.wait(client.guests.create(101, kind, box, node="n1", template=SHARED_TEMPLATE))
            one.node("n1").run(
                ["sh", "-c", "mkdir -p /etc/kvorum/ha && echo profile: fast >/etc/kvorum/ha/settings.cfg"]
            )
            for sid in SIDS:
                client.ha.add(sid)
        yield one
    assert one.leftovers() == []


@pytest.fixture(scope="module")
def watch(lab: Lab) -> Iterator[DoubleRunDetector]:
    with DoubleRunDetector(lab.layout) as one:
        yield one


@pytest.fixture(autouse=True)
def all_is_well_before_and_nothing_ran_twice(lab: Lab, watch: DoubleRunDetector) -> Iterator[None]:
    lab.heal()
    for node in lab.nodes:
        if not node.is_on:
            node.start()
    until(lambda: is_all_well(lab, watch), "three nodes online and both guests started")
    yield
    assert watch.doubles == []


def test_guests_fail_over_and_are_unaffected_by_node_return(lab: Lab, watch: DoubleRunDetector) -> None:
    victim = owner(lab, VM)
    assert owner(lab, CONTAINER).name == victim.name
    victim.kill()
    for sid in SIDS:
        runs_elsewhere(lab, watch, sid, victim)
    until(lambda: all(is_started(lab, sid) for sid in SIDS), "both started")
    before = {sid: (owner(lab, sid).name, pid(lab, sid)) for sid in SIDS}
    victim.start()
    until(lambda: is_all_well(lab, watch), "the node's return")
    assert {sid: (owner(lab, sid).name, pid(lab, sid)) for sid in SIDS} == before


@pytest.mark.soak
def test_guests_of_a_pool_over_its_quota_fail_over(lab: Lab, watch: DoubleRunDetector) -> None:
    with client_at(lab) as client:
        client.access.create_pool("full")
        client.access.update_pool("full", vmids=[100, 101])
        # The start on the new node applies this pending change, and so writes the config.
        client.guests.update(100, {"cores": "2"})
        client.quotas.update("full", dict.fromkeys(limits := ("guests", "vcpus", "memory", "disk"), "0"))
    victim = owner(lab, VM)
    victim.kill()
    runs_elsewhere(lab, watch, VM, victim)
    until(lambda: all(is_started(lab, sid) and owner(lab, sid).name != victim.name for sid in SIDS), "both started")
    with client_at(lab) as client:
        assert client.guests.get(100).config["cores"] == "2"
        client.quotas.update("full", {}, delete=limits)


def test_ha_follows_live_migration_without_disturbing_guest(lab: Lab, watch: DoubleRunDetector) -> None:
    source = owner(lab, VM)
    target = next(node for node in lab.nodes if node.name != source.name)
    boot, count = newest_beat(lab)
    migrate(lab, target)
    assert watch.where(VM) == {target.name}
    # HA has nothing to correct in later rounds either.
    goes_on(lab, boot, count + 4)
    assert (owner(lab, VM).name, is_started(lab, VM)) == (target.name, True)


def test_guest_recovers_from_manager_node_failure(lab: Lab, watch: DoubleRunDetector) -> None:
    victim = manager(lab)
    if owner(lab, VM).name != victim.name:
        migrate(lab, victim)
    assert manager(lab).name == victim.name
    victim.kill()
    runs_elsewhere(lab, watch, VM, victim)
    until(lambda: is_started(lab, VM), "the guest started")
    assert manager(lab).name != victim.name


def test_partitioned_node_stops_guest_before_failover(lab: Lab, watch: DoubleRunDetector) -> None:
    victim = owner(lab, VM)
    begin = len(watch.samples)
    lab.cut(victim.name)
    new = runs_elsewhere(lab, watch, VM, victim)
    until(lambda: seen(watch, begin, VM, new), "the watcher's look at it")
    assert max(seen(watch, begin, VM, victim.name)) < min(seen(watch, begin, VM, new))
    assert victim.is_on, "a node that stops its guests in time is not reset"
    lab.heal(victim.name)
    until(lambda: is_all_well(lab, watch), "the node's return")
    assert owner(lab, VM).name == new


def test_long_freeze_triggers_watchdog_without_double_run(lab: Lab, watch: DoubleRunDetector) -> None:
    victim = owner(lab, VM)
    begin = len(watch.samples)
    victim.freeze()
    new = runs_elsewhere(lab, watch, VM, victim)
    until(lambda: seen(watch, begin, VM, new), "the watcher's look at it")
    # The detector counts frozen processes as running, so they must be gone.
    assert max(seen(watch, begin, VM, victim.name)) < min(seen(watch, begin, VM, new))
    with pytest.raises(NotFound, match="its watchdog cut its power"):
        victim.thaw()
    assert "did not feed its watchdog" in lab.status()["nodes"][victim.layout.number - 1]["cause"]
    victim.start()
    until(lambda: is_all_well(lab, watch), "the node's return")
    assert owner(lab, VM).name == new
    assert lab.status()["nodes"][victim.layout.number - 1]["cause"] == ""


def test_stopped_keeper_triggers_watchdog_without_double_run(lab: Lab, watch: DoubleRunDetector) -> None:
    victim = owner(lab, VM)
    victim.stop_unit("keeper")
    runs_elsewhere(lab, watch, VM, victim)
    assert not victim.is_on
    assert "did not feed its watchdog" in lab.status()["nodes"][victim.layout.number - 1]["cause"]


def test_briefly_frozen_node_keeps_its_guests(lab: Lab) -> None:
    node = owner(lab, VM)
    boot, count = newest_beat(lab)
    number = pid(lab, VM)
    node.freeze()
    time.sleep(1.5)
    node.thaw()
    renewed(node)
    goes_on(lab, boot, count + 1)
    assert (owner(lab, VM).name, pid(lab, VM)) == (node.name, number)


@pytest.mark.parametrize("unit", ["clusterfs", "agent", "ha", "keeper", "libvirtd"])
def test_daemon_restart_or_crash_does_not_affect_guest(lab: Lab, unit: str) -> None:
    node = owner(lab, VM)
    boot, count = newest_beat(lab)
    number = pid(lab, VM)
    node.restart(unit)
    renewed(node)
    starts = node.unit(unit)["starts"]
    node.kill_unit(unit)
    until(lambda: node.unit(unit)["starts"] > starts, "its next start")
    renewed(node)
    node.wait_ready([unit])
    until(lambda: is_started(lab, VM), "HA in charge")
    goes_on(lab, boot, count + 2)
    assert (owner(lab, VM).name, pid(lab, VM)) == (node.name, number)


def test_crashed_guest_restarts_on_same_node(lab: Lab) -> None:
    node = owner(lab, VM)
    boot, _ = newest_beat(lab)
    node.run(["kill", "-9", str(pid(lab, VM))])
    until(lambda: has_booted_anew(lab, boot), "the guest's next boot")
    assert owner(lab, VM).name == node.name


def test_repeated_reboots_do_not_relocate_guest(lab: Lab, watch: DoubleRunDetector) -> None:
    """The reboots exceed HA's failure limit."""
    node = owner(lab, VM)
    for _ in range(3):
        boot, _ = newest_beat(lab)
        with client_of(node) as client:
            client.tasks.wait(client.guests.reboot(100, timeout_s=30))
        until(lambda boot=boot: has_booted_anew(lab, boot), "the guest's next boot")
    assert (owner(lab, VM).name, watch.where(VM)) == (node.name, {node.name})
    until(lambda: is_started(lab, VM), "HA knows it to be started")


def test_requested_state_stops_and_starts_guest(lab: Lab, watch: DoubleRunDetector) -> None:
    node = owner(lab, VM)
    boot, _ = newest_beat(lab)
    node.run(["kvorum", "ha", "set", VM, "--state", "stopped"])
    until(lambda: resource(lab, VM).state == "stopped" and not watch.where(VM), "the guest's end")
    node.run(["kvorum", "ha", "set", VM, "--state", "started"])
    until(lambda: has_booted_anew(lab, boot), "the guest's next boot")
    until(lambda: is_started(lab, VM), "HA in charge")


def test_start_order_applies_and_reverses_on_stop(lab: Lab, watch: DoubleRunDetector) -> None:
    """Holds on request and after a node failure, and matches the simulation."""
    operator = next(node for node in lab.nodes if node.name != owner(lab, VM).name)
    rule = ("start-order", "order", "--resources", CONTAINER, "--after", VM)
    kvorum_ha(operator, "rule", "add", *rule, "--delay", "4", "--strict")
    refused = kvorum_ha(
        operator, "rule", "add", "start-order", "back", "--resources", VM, "--after", CONTAINER, fails=True
    )
    assert f"{VM} after {CONTAINER} after {VM}" in refused
    begin = len(watch.samples)
    with client_at(lab) as client:
        # In the other order, the VM would stop before HA knew that both should stop.
        for sid in SIDS[::-1]:
            client.ha.set_state(sid, ha_pb2.HA_REQUEST_STATE_STOPPED)
    until(lambda: all(resource(lab, sid).state == "stopped" and not watch.where(sid) for sid in SIDS), "their end")
    ends = {sid: max(time_s for node in lab.nodes for time_s in seen(watch, begin, sid, node.name)) for sid in SIDS}
    assert ends[CONTAINER] < ends[VM]
    starts_in_order(lab, watch, lambda: [kvorum_ha(operator, "set", sid, "--state", "started") for sid in SIDS[::-1]])
    victim = owner(lab, VM)
    if owner(lab, CONTAINER).name != victim.name:
        migrate(lab, lab.node(owner(lab, CONTAINER).name))
        victim = owner(lab, VM)
    principal = next(node for node in lab.nodes if node.name != victim.name)
    assert f"starts after {VM}" in kvorum_ha(principal, "simulate", "--kill", victim.name)
    assert "sufficient for the failure of" in kvorum_ha(principal, "status")
    starts_in_order(lab, watch, victim.kill)
    kvorum_ha(principal, "rule", "remove", "order")


def starts_in_order(lab: Lab, watch: DoubleRunDetector, cause: Callable[[], object]) -> None:
    """Check that the container starts the rule's delay after the VM, less the sampling interval."""
    begin = len(watch.samples)
    before = watch.samples[-1].runs
    cause()

    def starts(sid: str) -> list[float]:
        samples = watch.samples[begin:]
        return [one.time_s for one in samples if any(run.sid == sid and run not in before for run in one.runs)]

    until(lambda: all(starts(sid) for sid in SIDS), "both running anew")
    until(lambda: all(is_started(lab, sid) for sid in SIDS), "HA in charge of both")
    assert starts(CONTAINER)[0] - starts(VM)[0] > 3.8


def test_operator_workflow_matches_plans_and_simulation(lab: Lab, watch: DoubleRunDetector) -> None:
    """Covers add, rule, explain, maintenance, migrate, disarm, arm and a predicted failover."""
    operator = next(node for node in lab.nodes if node.name != owner(lab, VM).name)
    kvorum_ha(operator, "remove", CONTAINER)
    kvorum_ha(operator, "add", CONTAINER, "--max-relocate", "2", "--comment", "of the operator")
    until(lambda: is_started(lab, CONTAINER), "the container under HA again")
    both = ("--resources", f"{VM},{CONTAINER}")
    kvorum_ha(operator, "rule", "add", "resource-affinity", "apart", *both, "--affinity", "negative")
    until(lambda: owner(lab, VM).name != owner(lab, CONTAINER).name and is_all_well(lab, watch), "them apart")
    pair = ("rule", "add", "resource-affinity", "pair", *both, "--affinity", "positive")
    refused = kvorum_ha(operator, *pair, fails=True)
    assert "apart (ct:101, vm:100 apart) and pair (ct:101, vm:100 together)" in refused

    # Maintenance migrates the running guest away and back.
    boot, _ = newest_beat(lab)
    drained = owner(lab, VM)
    plan = kvorum_ha(operator, "maintenance", "enable", drained.name, "--yes")
    target = owner(lab, VM).name
    assert target != drained.name
    assert f"{VM}  {drained.name}    {target}" in plan
    assert next(one for one in known_status(lab).nodes if one.name.endswith(drained.name)).maintenance
    assert "accepts no guests" in kvorum_ha(operator, "migrate", VM, drained.name, fails=True)
    kvorum_ha(operator, "maintenance", "disable", drained.name)
    until(lambda: owner(lab, VM).name == drained.name and is_started(lab, VM), "the guest's return by itself")
    third = next(node for node in lab.nodes if node.name not in (drained.name, owner(lab, CONTAINER).name))
    assert "done" in kvorum_ha(operator, "migrate", VM, third.name)
    assert (owner(lab, VM).name, newest_beat(lab)[0]) == (third.name, boot)

    # While HA is disarmed, no lease is held and the guest keeps running.
    assert "HA is disarmed" in kvorum_ha(operator, "disarm", "--for", "5m")
    found = known_status(lab)
    assert (found.disarm.state, {node.lease_age_seconds for node in found.nodes}) == ("disarmed", {-1.0})
    assert newest_beat(lab)[0] == boot
    kvorum_ha(operator, "arm")
    until(lambda: is_all_well(lab, watch), "HA armed again")

    # The failover matches the simulation.
    foretold = json.loads(kvorum_ha(operator, "simulate", "--kill", third.name, "-o", "json"))
    (outcome,) = (one for one in foretold["outcomes"] if one["sid"] == VM)
    assert outcome["target_node"].removeprefix("nodes/") in told_after(kvorum_ha(operator, "explain", VM), "starts on")
    third.kill()
    new = runs_elsewhere(lab, watch, VM, third)
    assert f"nodes/{new}" == outcome["target_node"]
    kvorum_ha(next(node for node in lab.nodes if node.is_on), "rule", "remove", "apart")


def test_migrate_command_moves_guest_live_and_reports_result(lab: Lab, watch: DoubleRunDetector) -> None:
    source = owner(lab, VM)
    target = next(node for node in lab.nodes if node.name != source.name)
    boot, count = newest_beat(lab)
    answer = command(lab, source, f"migrate {VM} {target.name}")
    assert answer["state"] == "done", answer
    until(lambda: watch.where(VM) == {target.name} and is_started(lab, VM), "HA in charge at the target")
    goes_on(lab, boot, count + 4)
    refused = command(lab, source, f"migrate {VM} {target.name}")
    assert (refused["state"], "already" in refused["cause"]) == ("refused", True)


def test_reboot_with_migrate_policy_does_not_interrupt_vm(lab: Lab, watch: DoubleRunDetector) -> None:
    node = owner(lab, VM)
    other = next(one for one in lab.nodes if one.name != node.name)
    # The lab restarts kvorum-ha when it exits, which would fail the guests back before the power cut.
    for sid in SIDS:
        kvorum_ha(node, "set", sid, "--no-failback")
    set_shutdown_policy(node, "migrate")
    announce_reboot(node)
    boot, count = newest_beat(lab)
    starts = node.unit("kvorum-ha")["starts"]
    node.kill_unit("kvorum-ha", signal.SIGTERM)
    until(lambda: node.unit("kvorum-ha")["starts"] > starts, "kvorum-ha's end")
    node.kill()
    for sid in SIDS:
        runs_elsewhere(lab, watch, sid, node)
    goes_on(lab, boot, count + 4)
    node.start()
    until(lambda: is_all_well(lab, watch), "the node's return")
    assert newest_beat(lab)[0] == boot
    kvorum_ha(other, "set", VM, "--failback")
    until(lambda: watch.where(VM) == {node.name} and is_all_well(lab, watch), "the VM's way back")
    goes_on(lab, boot, newest_beat(lab)[1] + 2)


def test_disarm_releases_leases_and_keeps_guests_running(lab: Lab, watch: DoubleRunDetector) -> None:
    node = owner(lab, VM)
    number = pid(lab, VM)
    command(lab, node, "disarm-ha freeze 25")
    until(lambda: {one.state for one in found.nodes} == {"idle"} if (found := status(lab)) else False, "no lease")
    assert pid(lab, VM) == number
    until(lambda: is_all_well(lab, watch), "HA armed again, by itself")
    assert pid(lab, VM) == number


@pytest.mark.parametrize("by_ha", [True, False])
def test_a_guest_can_be_moved_right_after_it_was_added(lab, by_ha):
    node = owner(lab, VM)
    target = next(one.name for one in lab.nodes if one.name != node.name)
    boot, count = newest_beat(lab)
    with client_of(node) as client:
        client.ha.remove(VM)
        until(lambda: VM.encode() not in client.store.get(f"nodes/{target}/lrm_status").content, "its release")
        client.ha.add(VM)
        if by_ha:
            client.ha.migrate(VM, target)
        else:
            client.tasks.wait(client.guests.migrate(100, target))
    until(lambda: owner(lab, VM).name == target and is_started(lab, VM), "the migration")
    goes_on(lab, boot, count + 4)


def test_a_dry_run_of_a_purge_names_both_files_and_changes_neither(lab):
    node = owner(lab, VM)
    kvorum_ha(node, "rule", "add", "node-affinity", "purged", "--resources", VM, "--nodes", node.name)
    assert "dry run passed" in kvorum_ha(node, "remove", VM, "--purge", "--dry-run")
    with client_of(node) as client:
        paths = client.config.apply([{"remove_ha_resource": {"sid": VM, "purge": True}}], dry_run=True).paths
    assert sorted(paths) == ["ha/resources.cfg", "ha/rules.cfg"]
    assert resource(lab, VM).sid == VM
    kvorum_ha(node, "rule", "remove", "purged")


@pytest.mark.parametrize("obstacle", [damaged_status, disarmed])
def test_a_guest_is_not_stopped_or_paused_if_it_could_not_run_again(lab, obstacle):
    node = owner(lab, CONTAINER)
    target = next(one.name for one in lab.nodes if one.name != node.name)
    vm_target = next(one.name for one in lab.nodes if one.name != owner(lab, VM).name)
    moves = (f"ct migrate 101 {target} --restart", f"vm migrate 100 {vm_target}")
    before = [pid(lab, sid) for sid in SIDS]
    with obstacle(node) as cause:
        for words in (*moves, "ct reboot 101", "vm reboot 100"):
            result = node.run(["kvorum", *words.split()], is_checked=False)
            assert result.returncode != 0, result
            assert cause in result.stdout + result.stderr
    assert [pid(lab, sid) for sid in SIDS] == before


def test_a_guest_does_not_move_to_a_node_without_a_lease(lab):
    target = next(one for one in lab.nodes if one.name not in {owner(lab, sid).name for sid in SIDS})
    node = owner(lab, VM)
    before = [pid(lab, sid) for sid in SIDS]
    with disarmed(node):
        target.stop_unit("kvorum-keeper")
    try:
        until(lambda: all(is_started(lab, sid) for sid in SIDS), "the other nodes' leases")
        for words in (f"vm migrate 100 {target.name}", f"ct migrate 101 {target.name} --restart"):
            result = node.run(["kvorum", *words.split()], is_checked=False)
            assert result.returncode != 0 and f"{target.name} has no live lease" in result.stderr, result
    finally:
        target.start_unit("kvorum-keeper")
    assert [pid(lab, sid) for sid in SIDS] == before


def test_a_guest_can_be_moved_right_after_ha_was_armed(lab):
    node = owner(lab, VM)
    boot, count = newest_beat(lab)
    with disarmed(node):
        pass
    migrate(lab, next(one for one in lab.nodes if one.name != node.name))
    goes_on(lab, boot, count + 4)


def test_a_node_whose_ha_daemon_is_stopped_gets_no_guests(lab, watch):
    node = owner(lab, CONTAINER)
    target = next(one for one in lab.nodes if one.name not in (node.name, manager(lab).name))
    before = pid(lab, CONTAINER)
    target.stop_unit("kvorum-ha")
    try:
        for words in (f"ha migrate {CONTAINER} {target.name}", f"ct migrate 101 {target.name} --restart"):
            result = node.run(["kvorum", *words.split()], is_checked=False)
            assert result.returncode != 0 and "its kvorum-ha is stopped" in result.stderr, result
        assert f"kvorum-ha is stopped on {target.name}" in kvorum_ha(node, "status")
    finally:
        target.start_unit("kvorum-ha")
    assert pid(lab, CONTAINER) == before
    node.run(["kvorum", "ct", "migrate", "101", target.name, "--restart"], timeout_s=120.0)
    assert watch.where(CONTAINER) == {target.name}


def restart_container(lab, verb):
    node = owner(lab, CONTAINER)
    target = next(one.name for one in lab.nodes if one.name != node.name)
    options = [target, "--restart"] if verb == "migrate" else []
    return node.run(["kvorum", "ct", verb, "101", *options], timeout_s=120.0, is_checked=False)


@pytest.mark.parametrize("verb", ["reboot", "migrate"])
def test_a_restart_ends_once_the_guest_runs_again(lab, verb):
    with hook(owner(lab, CONTAINER), "pre-start", "sleep 2"):
        result = restart_container(lab, verb)
        assert result.returncode == 0, result
        assert container_pid(lab)


@pytest.mark.parametrize("verb", ["reboot", "migrate"])
def test_a_guest_that_leaves_ha_during_a_restart_runs_again(lab, verb):
    node = owner(lab, CONTAINER)
    try:
        with hook(node, "pre-stop", "sed -i /^ct:/,/^$/d /etc/kvorum/ha/resources.cfg"):
            result = restart_container(lab, verb)
            assert result.returncode == 0, result
            assert container_pid(lab)
    finally:
        kvorum_ha(node, "add", CONTAINER)


def test_a_migration_succeeds_if_the_container_leaves_ha_during_its_start(lab):
    node = owner(lab, CONTAINER)
    try:
        with hook(node, "pre-start", "{ sed -i /^ct:/,/^$/d /etc/kvorum/ha/resources.cfg; sleep 1; }"):
            result = restart_container(lab, "migrate")
            assert result.returncode == 0, result
            assert container_pid(lab)
    finally:
        kvorum_ha(node, "add", CONTAINER)


@pytest.mark.parametrize("sid", SIDS)
def test_a_migration_against_a_strict_rule_is_refused(lab, sid):
    node = owner(lab, sid)
    target = next(one.name for one in lab.nodes if one.name != node.name)
    before = pid(lab, sid)
    words = {VM: f"vm migrate 100 {target}", CONTAINER: f"ct migrate 101 {target} --restart"}[sid].split()
    with rule(node, f"node-affinity --resources {sid} --nodes {node.name} --strict"):
        for options in (["--dry-run"], []):
            result = node.run(["kvorum", *words, *options], is_checked=False)
            assert result.returncode != 0 and "obstacle" in result.stderr, result
        with client_of(node) as client:
            assert "obstacle" in client.drain.targets(int(words[2])).obstacles[target]
    assert pid(lab, sid) == before


def test_a_container_is_not_stopped_for_a_move_while_its_start_order_would_keep_it_off(lab):
    node = owner(lab, CONTAINER)
    target = next(one.name for one in lab.nodes if one.name != node.name)
    before = pid(lab, CONTAINER)
    kvorum_ha(node, "stop", VM, "--timeout", "0")
    try:
        with rule(node, f"start-order --resources {CONTAINER} --after {VM} --strict"):
            for words in (f"ct migrate 101 {target} --restart", f"ha migrate {CONTAINER} {target}"):
                result = node.run(["kvorum", *words.split()], is_checked=False)
                assert result.returncode != 0 and "rule obstacle" in result.stderr, result
    finally:
        kvorum_ha(node, "set", VM, "--state", "started")
    assert pid(lab, CONTAINER) == before


def drain_container(lab):
    with client_at(lab) as client:
        client.tasks.wait(client.drain.start(owner(lab, CONTAINER).name, vmids=[101]))


def test_a_drain_ends_once_the_container_runs_again(lab):
    with hook(owner(lab, CONTAINER), "pre-start", "sleep 2"):
        drain_container(lab)
        assert container_pid(lab)


def test_a_drain_fails_for_a_container_that_maintenance_has_stopped_and_a_rule_keeps_off(lab):
    node = owner(lab, CONTAINER)
    if owner(lab, VM).name == node.name:
        migrate(lab, next(one for one in lab.nodes if one.name != node.name))
    try:
        with (
            rule(node, f"start-order --resources {CONTAINER} --after {VM} --strict"),
            hook(node, "post-stop", "until [ -e /run/drain-started ]; do sleep 0.1; done"),
            client_of(node) as client,
        ):
            client.ha.set_maintenance(node.name, enabled=True)
            until(lambda: not container_pid(lab), "the container's shutdown")
            kvorum_ha(node, "stop", VM, "--timeout", "0")
            task = client.drain.start(node.name, vmids=[101])
            until(lambda: "waiting for HA" in node.run(["kvorum", "task", "log", task]).stdout, "the drain's start")
            node.run(["touch", "/run/drain-started"])
            with pytest.raises(KvorumError, match=r"does not run on .*rule obstacle"):
                client.tasks.wait(task)
    finally:
        node.run(["touch", "/run/drain-started"])
        kvorum_ha(node, "set", VM, "--state", "started")
        kvorum_ha(node, "set", CONTAINER, "--no-failback")
        kvorum_ha(node, "maintenance", "disable", node.name)


def test_a_drain_moves_a_container_that_a_rule_already_kept_off(lab):
    node = owner_other_than_manager(lab, CONTAINER)
    for sid in SIDS:
        kvorum_ha(node, "stop", sid, "--timeout", "0")
    try:
        with rule(node, f"start-order --resources {CONTAINER} --after {VM} --strict"), client_of(node) as client:
            kvorum_ha(node, "set", CONTAINER, "--state", "started", "--no-failback")
            until(lambda: "rule obstacle" in resource(lab, CONTAINER).cause, "the container's wait")
            # This keeps the move in progress until the drain has made its plan.
            node.kill_unit("kvorum-ha", signal.SIGSTOP)
            client.ha.set_maintenance(node.name, enabled=True)
            task = client.drain.start(node.name, vmids=[101])
            until(lambda: "waiting for HA" in node.run(["kvorum", "task", "log", task]).stdout, "the drain's start")
            node.kill_unit("kvorum-ha", signal.SIGCONT)
            client.tasks.wait(task)
    finally:
        node.kill_unit("kvorum-ha", signal.SIGCONT)
        kvorum_ha(node, "set", VM, "--state", "started")
        kvorum_ha(node, "maintenance", "disable", node.name)
    assert owner(lab, CONTAINER).name != node.name


def test_a_container_stays_if_its_target_reboots_during_its_shutdown(lab):
    node = owner(lab, CONTAINER)
    target = next(one for one in lab.nodes if one.name not in (node.name, manager(lab).name))
    set_shutdown_policy(target, "freeze")
    with (
        hook(node, "post-stop", "until [ -e /run/target-is-down ]; do sleep 0.1; done"),
        client_of(node) as client,
    ):
        task = client.guests.migrate(101, target.name, restart=True)
        until(lambda: not container_pid(lab), "the container's shutdown")
        announce_reboot(target)
        target.stop_unit("kvorum-ha")
        node.run(["touch", "/run/target-is-down"])
        try:
            with pytest.raises(KvorumError, match=f"{target.name} is shutting down"):
                client.tasks.wait(task, timeout_s=60)
        finally:
            target.kill()
            target.start()
    wait_for_mode(lab, target, "active")
    until(lambda: container_pid(lab), "the container's start")
    assert owner(lab, CONTAINER).name == node.name


@pytest.mark.soak
def test_a_drain_fails_if_ha_cannot_start_the_container(lab):
    with hook(owner(lab, CONTAINER), "pre-start", "false"), pytest.raises(KvorumError, match="pre-start"):
        drain_container(lab)


@pytest.mark.soak
@pytest.mark.parametrize("verb", ["reboot", "migrate"])
def test_a_restart_fails_if_ha_cannot_start_the_guest(lab, verb):
    with hook(owner(lab, CONTAINER), "pre-start", "false"):
        result = restart_container(lab, verb)
    assert result.returncode != 0, result
    assert "pre-start" in result.stderr


def wait_past_takeover():
    time.sleep(FAST.takeover_after_s + 1)


def test_a_rebooting_node_is_not_switched_off(lab, watch):
    with power_switch(lab) as (node, power):
        set_shutdown_policy(node, "freeze")
        announce_reboot(node)
        node.stop_unit("kvorum-ha")
        node.kill()
        wait_past_takeover()
        assert (power(), resource(lab, VM).state) == ("on", "freeze")
        node.start()
        until(lambda: is_all_well(lab, watch), "the node's return")
        assert power() == "on"
        node.kill()
        until(lambda: power() == "off", "the fence of a node that has failed")


def test_a_backup_does_not_hold_up_a_reboot(lab):
    node = owner_other_than_manager(lab, CONTAINER)
    set_shutdown_policy(node, "freeze")
    with client_of(node) as client:
        node.run(
            ["kvorum", "backup", "create", "101", "--storage=shared", "--mode=suspend", "--bwlimit=1", "--no-wait"]
        )
        until(lambda: client.guests.get(101).config.get("lock") == "backup", "the backup's lock")
        announce_reboot(node)
        starts = node.unit("kvorum-ha")["starts"]
        node.kill_unit("kvorum-ha", signal.SIGTERM)
        try:
            until(lambda: node.unit("kvorum-ha")["starts"] > starts, "kvorum-ha's end")
            assert "lock" not in client.guests.get(101).config
        finally:
            node.kill()
            node.start()
    wait_for_mode(lab, node, "active")


def test_a_node_that_was_reset_while_ha_was_disarmed_is_not_switched_off(lab, watch):
    with power_switch(lab) as (node, power):
        node.kill()
        with disarmed(manager(lab)):
            node.start()
            wait_for_mode(lab, node, "disarm")
            wait_past_takeover()
        until(lambda: is_all_well(lab, watch), "HA armed again")
        assert (power(), owner(lab, VM).name) == ("on", node.name)


def test_forced_leave_stops_guest_before_failover(lab: Lab, watch: DoubleRunDetector) -> None:
    # Must run last: it leaves only two nodes.
    victim = owner(lab, VM)
    begin = len(watch.samples)
    victim.run(["kvorum", "cluster", "leave", "--force"])
    new = runs_elsewhere(lab, watch, VM, victim)
    until(lambda: seen(watch, begin, VM, new), "the watcher's look at it")
    assert max(seen(watch, begin, VM, victim.name)) < min(seen(watch, begin, VM, new))
    assert victim.is_on
