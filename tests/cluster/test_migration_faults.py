"""`make fault-migration`: one fault at each step of a live migration from n1 to n2.

Each test holds one migration at every step, with a shared and with a local disk, and injects one fault for all of them.
A guest prints an in-memory counter, so a double run or a stale copy prints the same number on both nodes.
"""

import contextlib
import itertools
import json
import re
import shutil
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

import pytest

from agent.hypervisors.kvm.domain_xml import KvmHost
from agent.hypervisors.kvm.processes import guest_processes
from kvorum.errors import PASSING, Refused
from kvorum.v1.guest_pb2 import GUEST_KIND_VM
from kvorum.v1.task_pb2 import TASK_STATE_RUNNING

from cluster.guest_lab import beat_after, beats, client_of, cluster_lab, micro, migration_ports, state, until

pytestmark = [pytest.mark.cluster, pytest.mark.soak, pytest.mark.timeout(600)]

MIB = 2**20
MAX_WAIT_S = 180
# Migrations start in these groups, because the later steps can be held only until an RPC or libvirt times out.
GROUPS = (("prepared", "released", "finished"), ("recorded", "moved", "resumed"), ("started", "copying", "copied"))
# The source still has the guest's memory.
EARLY = ("prepared", "started", "copying", "copied")
ON_SOURCE = ("prepared", "released", "finished")
VMIDS = itertools.count(100)


@dataclass
class Case:
    vmid: int
    step: str
    storage: str
    boot: str = ""
    upid: str = ""


@pytest.fixture(scope="module")
def lab():
    with cluster_lab("migfault", 3) as lab:
        lab.node("n1").run(["sh", "-c", "echo 'max_workers: 25' > /etc/kvorum/datacenter.cfg"])
        for node in lab.nodes[:2]:
            # A held tunnel also holds libvirt's keepalives, until all migrations have reached their steps.
            files = ("/etc/libvirt/libvirtd.conf", "/etc/libvirt/qemu.conf")
            node.run(["sed", "-i", "s/^keepalive_count = .*/keepalive_count = 12/", *files])
            node.restart("libvirtd")
            node.wait_ready(["libvirtd"])
        yield lab


@pytest.fixture
def client(lab):
    for node in lab.nodes[:2]:
        install_breakpoints(node)
    with client_of(lab.node("n3")) as client:
        until(retrying(lambda: not client.guests.list().unreachable_nodes), "all agents")
        yield client
    lab.heal()
    for node in lab.nodes[:2]:
        print(f"=== {node.name}", node.log("agent").read_text()[-30000:], sep="\n")


def install_breakpoints(node):
    script = node.path("/run/breakpoint-agent")
    if not script.exists():
        script.write_text(f"#!{sys.executable}\n{Path(__file__).with_name('breakpoint_agent.py').read_text()}")
        script.chmod(0o755)
        node.run(["mount", "--bind", "/run/breakpoint-agent", str(Path(sys.executable).with_name("kvorum-agent"))])
        node.restart("agent")
        node.wait_ready(["agent"])


def retrying(read):
    def attempt():
        # A node whose replica is still catching up refuses requests for guests that have moved to it.
        with contextlib.suppress(*PASSING, Refused):
            return read()

    return attempt


def images(lab, node, vmid):
    return sorted((lab.node(node).layout.disk / f"var/lib/vz/images/{vmid}").glob("*"))


def create(lab, client, steps):
    cases = [
        Case(next(VMIDS), step, storage)
        for step in steps
        for storage in ("shared", "local")
        if (step, storage) != ("copying", "shared")
    ]
    for case in cases:
        settings = micro(case.storage, **({"scsi1": "local:0.02,format=raw"} if case.step == "copying" else {}))
        client.tasks.wait(client.guests.create(case.vmid, GUEST_KIND_VM, settings, node="n1"))
        if case.step == "copying":
            subprocess.run(
                ["qemu-io", "-f", "raw", "-c", "write -q 0 16M", images(lab, "n1", case.vmid)[1]], check=True
            )
        case.upid = client.guests.start(case.vmid)
    for case in cases:
        client.tasks.wait(case.upid)
        case.boot = beat_after(client, case.vmid, 0)[0]
    return cases


def hold(lab, client, cases):
    """Start the migrations and wait until each has reached its step."""

    def directory(case):
        return lab.node("n1" if case.step in ON_SOURCE else "n2").path("/run/breakpoints")

    def has_reached(case):
        if case.step == "copying":
            return client.tasks.get(case.upid).progress > 0
        return (directory(case) / f"{case.vmid}.reached").exists()

    for group in GROUPS:
        members = [case for case in cases if case.step in group]
        for case in members:
            directory(case).mkdir(exist_ok=True)
            (directory(case) / f"{case.vmid}.{case.step}").touch()
            limit = MIB if case.step == "copying" else 0
            case.upid = client.guests.migrate(case.vmid, "n2", with_local_disks=True, bandwidth_limit=limit)
        for case in members:
            until(lambda case=case: has_reached(case), str(case))
    assert [case for case in cases if client.tasks.get(case.upid).state != TASK_STATE_RUNNING] == []


def release(lab):
    for node in lab.nodes[:2]:
        if node.is_on:
            shutil.rmtree(node.path("/run/breakpoints"), ignore_errors=True)


def leftovers(lab, client, cases):
    """Return everything that the migrations have not cleaned up yet."""
    found = []
    processes = {node.name: guest_processes(node.path("/proc")) for node in lab.nodes[:2]}
    for case in cases:
        guest = client.guests.get(case.vmid)
        found += [f"{case}: {key}" for key in ("lock", "migration") if key in guest.config]
        disks = sorted(re.findall(r"local:\d+/([^,\s]+)", " ".join(guest.config.values())))
        for node, running in processes.items():
            is_owner = guest.node == f"nodes/{node}"
            if (names := [path.name for path in images(lab, node, case.vmid)]) != (disks if is_owner else []):
                found.append(f"{case}: volumes {names} on {node}")
            if case.vmid in running and not is_owner:
                found.append(f"{case}: process on {node}")
        if client.tasks.get(case.upid).state == TASK_STATE_RUNNING:
            found.append(f"{case}: task")
    for node in lab.nodes[:2]:
        found += [f"{node.name}: port {port}" for port in migration_ports(node)]
        found += [str(path) for name in ("migrate", "tunnel") for path in node.path(f"/run/kvorum/{name}").glob("*")]
        for path in node.path("/var/lib/kvorum/migrations").glob("*.json"):
            with contextlib.suppress(FileNotFoundError):
                if not (record := json.loads(path.read_text())).get("is_finished"):
                    found.append(f"{node.name}: {record}")
    return found


def printed(node, vmid):
    logs = node.path(KvmHost("tcg").console_dir).glob(f"{vmid}.*")
    return {line for path in logs for line in re.findall(rb"BOOT \S+ COUNT \d+\s", path.read_bytes())}


def verify(lab, client, cases, *, is_target_off=False):
    left = ["no response"]

    def is_clean():
        left[:] = leftovers(lab, client, cases)
        return not left

    with contextlib.suppress(AssertionError):
        until(retrying(is_clean), "the cleanup", max_wait_s=MAX_WAIT_S)
    assert left == []
    for case in cases:
        if is_target_off and case.step not in EARLY:
            # Only the target had the memory, so this is a power cut for the guest. Its disk must still boot.
            assert state(client, case.vmid) == "stopped", case
            client.tasks.wait(client.guests.start(case.vmid))
            until(lambda case=case: {boot for boot, _ in beats(client, case.vmid)} - {case.boot}, str(case))
        else:
            assert state(client, case.vmid) == "running", case
            count = until(lambda case=case: beats(client, case.vmid), str(case))[-1][1]
            assert beat_after(client, case.vmid, count)[0] == case.boot, case
        on_source = printed(lab.node("n1"), case.vmid)
        assert on_source and not on_source & printed(lab.node("n2"), case.vmid), case
        print(case.step, case.storage, client.guests.get(case.vmid).node, client.tasks.get(case.upid).error or "OK")


@pytest.fixture
def cases(lab, client):
    cases = create(lab, client, itertools.chain(*GROUPS))
    hold(lab, client, cases)
    yield cases
    release(lab)
    for upid in [client.guests.stop(case.vmid) for case in cases]:
        client.tasks.wait(upid)


@pytest.mark.parametrize("node", ["n1", "n2"], ids=["source", "target"])
def test_agent_is_killed(lab, client, cases, node):
    lab.node(node).kill_unit("agent")
    release(lab)
    verify(lab, client, cases)


def test_tasks_are_cancelled(lab, client, cases):
    for case in cases:
        with contextlib.nullcontext() if case.step in EARLY else pytest.raises(Refused):
            client.tasks.cancel(case.upid)
    release(lab)
    verify(lab, client, cases)


def test_leader_is_killed(lab, client, cases):
    lab.node(client.cluster.status().leader.removeprefix("nodes/")).kill_unit("clusterfs")
    release(lab)
    verify(lab, client, cases)


def wait_for_libvirt_to_give_up(lab, cases):
    """Wait until the source runs the guests whose complete copies the target could not confirm."""
    names = {f"kvorum-{case.vmid}" for case in cases if case.step == "copied"}
    command = ["virsh", "list", "--state-running", "--name"]
    until(lambda: names <= set(lab.node("n1").run(command).stdout.split()), "the source to resume")


def test_link_is_cut(lab, client, cases):
    lab.cut("n1", "n2")
    release(lab)
    wait_for_libvirt_to_give_up(lab, cases)
    lab.heal()
    verify(lab, client, cases)


def test_target_loses_power(lab, client, cases):
    lab.node("n2").kill()
    release(lab)
    wait_for_libvirt_to_give_up(lab, cases)
    lab.node("n2").start()
    lab.node("n2").wait_ready(["libvirtd", "agent"])
    verify(lab, client, cases, is_target_off=True)


def test_ha_waits_for_the_recovery_of_an_interrupted_migration(lab, client):
    """The VM is paused on the target when both agents stop. A restart by HA would lose its memory."""
    source, target = lab.nodes[:2]
    cases = create(lab, client, ["released"])
    sids = [f"vm:{case.vmid}" for case in cases]

    def is_started_on(node):
        path = lab.node("n3").path("/etc/kvorum/ha/manager_status")
        orders = json.loads(path.read_text())["service_status"] if path.exists() else {}
        return all(sid in orders and orders[sid].get("running") and orders[sid]["node"] == node.name for sid in sids)

    for sid in sids:
        client.ha.add(sid)
    until(lambda: is_started_on(source), "HA to manage the guests")
    breakpoints = source.path("/run/breakpoints")
    breakpoints.mkdir(exist_ok=True)
    for case, sid in zip(cases, sids, strict=True):
        (breakpoints / f"{case.vmid}.{case.step}").touch()
        client.ha.migrate(sid, target.name)
        until((breakpoints / f"{case.vmid}.reached").exists, str(case))
    target.stop_unit("agent")
    source.kill_unit("agent")
    release(lab)
    source.wait_ready(["agent"])
    # Long enough for two failed starts and a relocation.
    time.sleep(5)
    target.start_unit("agent")
    verify(lab, client, cases)
    until(lambda: is_started_on(target), "HA to follow the guests")
    for sid in sids:
        client.ha.remove(sid)
