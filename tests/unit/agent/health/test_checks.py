"""The checks against the real store: what they find, and that they read only what has changed."""

import time
from types import SimpleNamespace
from unittest.mock import AsyncMock

import msgspec
import pytest

from agent.backup.results import History, Run, Status
from agent.doctor import config_files
from agent.events.detector import ClusterEvent, Kind
from agent.guests.inventory import GuestKind, Inventory
from agent.health import backup_rules
from agent.health.cluster_checks import BackupCheck, ConfigCheck, HaCheck
from agent.health.node_checks import GuestCheck
from agent.hypervisors.driver import STOPPED, ObservedState, RunState
from agent.hypervisors.kvm.driver import GuestEvent, LifecycleChange
from agent.hypervisors.lxc.exits import Change
from clusterfs import cluster_time
from clusterfs.state.commands import Delete

from support.served_store import served_store

VM = "nodes/n1/qemu-server/100.conf"


@pytest.fixture
async def store(tmp_path):
    async with served_store(tmp_path) as made:
        made.host = SimpleNamespace(store=made.client, inventory=Inventory(made.client), node=lambda: "n1")
        for vmid in (100, 101):
            made.write(f"nodes/n1/qemu-server/{vmid}.conf", "memory: 64\n")
        yield made


async def changed(store, check, path, text):
    store.apply(Delete(path, recursive=True)) if text is None else store.write(path, text)
    check.on_path(path)
    return [one.id for one in (await check.run([])).findings]


def spy(monkeypatch, module, name):
    calls, original = [], getattr(module, name)
    monkeypatch.setattr(module, name, lambda *arguments: calls.append(arguments) or original(*arguments))
    return calls


async def test_config_files_are_validated_once_for_each_version(store, monkeypatch):
    check, validated = ConfigCheck(store.host), spy(monkeypatch, config_files, "check_file")
    assert await changed(store, check, "datacenter.cfg", "keyboard: de\n") == []
    validated.clear()
    assert await changed(store, check, VM, "memory: lots\n") == ["config-error/100"]
    check.reset()
    assert await changed(store, check, "nodes/n1/lrm_status", "{}") == ["config-error/100"]
    assert [path for _, path in validated] == [VM]
    assert await changed(store, check, "nodes/n1", None) == []


async def test_a_damaged_ha_status_is_reported_until_it_is_repaired(store):
    check = HaCheck(store.host)
    assert await changed(store, check, "ha/manager_status", "junk") == ["config-error/ha/manager_status"]
    assert "kvorum store log ha/manager_status" in (await check.run([])).findings[0].remedy
    assert await changed(store, check, "ha/manager_status", None) == []


async def test_a_bulk_change_does_not_cost_a_store_call_for_each_guest(store, monkeypatch):
    check = ConfigCheck(store.host)
    await check.run([])
    reads = spy(monkeypatch, store.client, "get")
    for vmid in range(200, 250):
        store.write(path := f"nodes/n1/qemu-server/{vmid}.conf", "memory: 64\n")
        check.on_path(path)
    assert await changed(store, check, VM, "memory: lots\n") == ["config-error/100"]
    assert reads == []


async def test_a_firewall_file_follows_the_names_that_the_datacenter_defines(store):
    check, broken = ConfigCheck(store.host), ["firewall-error/firewall/100.fw"]
    assert await changed(store, check, "firewall/100.fw", "[RULES]\nIN ACCEPT -source office\n") == broken
    assert await changed(store, check, "firewall/cluster.fw", "[ALIASES]\noffice 192.0.2.1\n") == []
    assert await changed(store, check, "firewall/cluster.fw", None) == broken


async def test_backups_are_judged_again_only_when_results_jobs_or_guests_change(store, monkeypatch):
    check, assessed = BackupCheck(store.host), spy(monkeypatch, backup_rules, "assess")
    failed = msgspec.json.encode(History(runs=(Run(time.time(), Status.failed, "no space"),))).decode()
    assert await changed(store, check, "backup-results/guests/100.json", failed) == []
    job = "vzdump: nightly\n\tschedule daily\n\tall 1\n"
    assert await changed(store, check, "jobs.cfg", job) == ["backup-failed/100"]
    assert await changed(store, check, VM, "memory: 128\n") == ["backup-failed/100"]
    assert await changed(store, check, "backup-results/verified/nas/100.json", "{}") == ["backup-failed/100"]
    assert len(assessed) == 1
    assert await changed(store, check, "jobs.cfg", job + "\tenabled 0\n") == []
    assert await changed(store, check, "jobs.cfg", job) == ["backup-failed/100"]
    assert await changed(store, check, VM, None) == []
    assert (await check.run([])).figures["backup_missing_guests"] == 1


async def test_a_wrong_clock_on_the_coordinator_makes_no_backup_overdue(store, monkeypatch):
    right_s = time.time()
    verdict = cluster_time.Verdict(right_s - cluster_time.boottime_s())
    monkeypatch.setattr(cluster_time, "read", lambda: verdict)
    check = BackupCheck(store.host)
    job = "vzdump: nightly\n\tschedule daily\n\tall 1\n"
    assert await changed(store, check, "jobs.cfg", job) == []
    monkeypatch.setattr(time, "time", lambda: right_s + 366 * 86_400)
    assert await changed(store, check, "jobs.cfg", job) == []


async def test_guests_are_observed_when_an_event_names_them(store):
    host, states, observed, found = store.host, {}, [], []

    async def observe(file):
        observed.append(file.vmid)
        return states.get(file.vmid, STOPPED)

    async def observe_all():
        return states

    host.observe, host.drivers = observe, {GuestKind.vm: SimpleNamespace(observe_all=observe_all)}
    host.exits, host.stop_requests = {}, {}
    check = GuestCheck(host)

    async def after(action, state=None):
        before = str(states.get(100, STOPPED).state)
        states.update({100: ObservedState(RunState(state))} if state else {})
        check.on_event(ClusterEvent(Kind.guest, action, "100", "n1", {"before": before} if state else {}))
        found[:] = (await check.run([*found])).findings
        return [one.id for one in found]

    assert await after("state", "running") == []
    store.write(VM, "lock: snapshot\n")
    assert await after("state", "paused") == []
    store.write(VM, "memory: 64\n")
    assert await after("changed") == ["guest-paused/100"]
    host.exits[100] = time.monotonic(), True
    assert await after("state", "stopped") == ["guest-crashed/100"]
    assert set(observed) == {100}
    # A restarted agent knows the crash only from its saved report.
    check, host.exits = GuestCheck(host), {}
    assert await after("changed") == ["guest-crashed/100"]
    assert await after("state", "running") == []
    host.stop_requests[100] = time.monotonic()
    host.exits[100] = time.monotonic(), True
    assert await after("state", "stopped") == []
    # A start that failed.
    host.exits[100], host.stop_requests = (time.monotonic(), True), {}
    check.reset()
    assert await after("changed") == []


@pytest.mark.parametrize(("change", "state"), [("paused", RunState.paused), ("crashed", RunState.stopped)])
async def test_a_vm_that_pauses_or_crashes_between_two_samples_is_found(store, change, state):
    host = store.host
    host.drivers = {GuestKind.vm: SimpleNamespace(observe_all=AsyncMock(return_value={}))}
    host.observe, host.exits, host.stop_requests = AsyncMock(return_value=ObservedState(state)), {}, {}
    check = GuestCheck(host)
    assert (await check.run([])).findings == []

    async def events():
        yield GuestEvent(100, LifecycleChange.started)
        host.exits[100] = time.monotonic(), change == "crashed"
        yield GuestEvent(100, LifecycleChange(change))

    await check.follow(events())
    assert check.wake.is_set()
    assert [one.id for one in (await check.run([])).findings] == [f"guest-{change}/100"]


@pytest.mark.parametrize("what", ["replaced", "started"])
async def test_a_crash_ends_although_the_check_sees_only_a_stopped_guest(store, what):
    host = store.host
    host.drivers = {GuestKind.vm: SimpleNamespace(observe_all=AsyncMock(return_value={}))}
    host.observe = AsyncMock(return_value=STOPPED)
    host.exits = {100: (time.monotonic(), True)}
    host.stop_requests = {}
    check = GuestCheck(host)
    check.on_container(100, Change.crashed)
    (crash,) = (await check.run([])).findings
    if what == "replaced":
        for action in ("deleted", "created"):
            check.on_event(ClusterEvent(Kind.guest, action, "100", "n1"))
    else:
        host.exits.clear()
        check.on_container(100, Change.started)
    assert (await check.run([crash])).findings == []

    check.on_container(100, Change.started)
    host.exits[100] = time.monotonic(), True
    check.on_container(100, Change.crashed)
    assert (await check.run([])).findings == [crash]
    check.reset()
    assert (await check.run([crash])).findings == [crash]
