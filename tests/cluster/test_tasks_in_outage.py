"""Tasks on running VMs whose node loses its config store, or quorum, for longer than a rollback retries."""

import subprocess

import pytest

from kvorum.v1.guest_pb2 import GUEST_KIND_VM
from kvorum.v1.task_pb2 import TASK_STATE_RUNNING

from cluster.guest_lab import beat_after, client_of, cluster_lab, micro, state, until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(400)]

BACKED_UP = 100
MOVED = 101
CLONED = 102
VMIDS = (BACKED_UP, MOVED, CLONED)


def virsh(node, verb, vmid):
    return node.run(["virsh", verb, f"kvorum-{vmid}"], is_checked=False).stdout


@pytest.mark.parametrize(
    "fault", ["store", *(pytest.param(one, marks=pytest.mark.soak) for one in ("quorum", "store-and-agent"))]
)
def test_guests_and_configs_agree_afterwards(fault):
    with cluster_lab("outage", 3 if fault == "quorum" else 1) as lab, client_of(node := lab.node("n1")) as client:
        images = node.layout.disk / "var/lib/vz/images"
        node.run(["sh", "-c", "echo 'bwlimit: default=2048' >>/etc/kvorum/datacenter.cfg"])
        for vmid in VMIDS:
            client.tasks.wait(client.guests.create(vmid, GUEST_KIND_VM, micro("local", scsi1="local:0.04,format=raw")))
            disk = images / f"{vmid}/vm-{vmid}-disk-1.raw"
            subprocess.run(["qemu-io", "-f", "raw", "-c", "write -q 0 32M", disk], check=True)
            client.tasks.wait(client.guests.start(vmid))
        before = {vmid: dict(client.guests.get(vmid).config) for vmid in VMIDS}
        backup = client.backups.create({"vmid": str(BACKED_UP), "storage": "local", "bwlimit": "2048"})
        copies = [client.disks.move(MOVED, "scsi1", "local", image_format="qcow2"), client.guests.clone(CLONED, 200)]
        until(lambda: "Backup" in virsh(node, "domjobinfo", BACKED_UP), "the backup")
        until(lambda: all("<mirror" in virsh(node, "dumpxml", vmid) for vmid in (MOVED, CLONED)), "the copies")

        if fault == "quorum":
            lab.cut("n1")
        else:
            node.stop_unit("clusterfs")
        until(lambda: all(f"{upid} ended: failed" in node.log("agent").read_text() for upid in copies), "failures")
        assert f"vm-{MOVED}-disk-1.raw" in virsh(node, "domblklist", MOVED), "the config still names this volume"
        until(lambda: "None" in virsh(node, "domjobinfo", BACKED_UP), "the end of the export")
        if fault == "store-and-agent":
            node.restart("agent")
        if fault == "quorum":
            lab.heal()
        else:
            node.start_unit("clusterfs")
            node.wait_ready(["clusterfs", "agent"])

        until(lambda: not [*images.glob("200/*"), *images.glob("*/*.qcow2")], "the copies to be freed")
        until(lambda: client.tasks.get(backup).state != TASK_STATE_RUNNING, "the backup's task")
        until(lambda: {one.vmid for one in client.guests.list().guests} == set(VMIDS), "the clone to be removed")
        until(lambda: {vmid: dict(client.guests.get(vmid).config) for vmid in VMIDS} == before, "the old configs")
        assert [state(client, vmid) for vmid in VMIDS] == ["running"] * 3
        assert bool(client.tasks.get(backup).error) == (fault == "store-and-agent")
        client.tasks.wait(client.backups.create({"vmid": str(BACKED_UP), "storage": "local", "bwlimit": "100000"}))


def hold_stop_backup(node, client):
    """Start a backup in mode stop, which waits before it restarts the VM until /run/held is removed."""
    hook = node.path("/run/hook")
    hook.write_text(
        '#!/bin/sh\n[ "$1" != pre-restart ] || touch /run/held\nwhile [ -e /run/held ]; do sleep 0.1; done\n'
    )
    hook.chmod(0o755)
    client.tasks.wait(client.guests.create(BACKED_UP, GUEST_KIND_VM, micro("local")))
    client.tasks.wait(client.guests.start(BACKED_UP))
    beat_after(client, BACKED_UP, 0)
    upid = client.backups.create({"vmid": str(BACKED_UP), "storage": "local", "mode": "stop", "script": "/run/hook"})
    until(node.path("/run/held").exists, "the hook")
    return upid


@pytest.mark.soak
@pytest.mark.parametrize("is_agent_restarted", [False, True])
def test_a_vm_that_its_backup_has_stopped_runs_again(is_agent_restarted):
    with cluster_lab("outage", 1) as lab, client_of(node := lab.node("n1")) as client:
        hold_stop_backup(node, client)
        node.stop_unit("clusterfs")
        node.path("/run/held").unlink()
        until(lambda: "None" in virsh(node, "domjobinfo", BACKED_UP), "the end of the export")
        if is_agent_restarted:
            node.restart("agent")
        node.start_unit("clusterfs")
        node.wait_ready(["clusterfs", "agent"])
        until(lambda: "running" in virsh(node, "domstate", BACKED_UP), "the VM to run")
        until(lambda: "lock" not in client.guests.get(BACKED_UP).config, "the end of the lock")


@pytest.mark.soak
def test_a_vm_that_a_user_stops_while_its_backup_waits_stays_off():
    with cluster_lab("outage", 2) as lab, client_of(node := lab.node("n1")) as client:
        backup = hold_stop_backup(node, client)
        lab.cut("n1")
        node.path("/run/held").unlink()
        until(lambda: "None" in virsh(node, "domjobinfo", BACKED_UP), "the end of the export")
        client.tasks.wait(client.guests.stop(BACKED_UP))
        lab.heal()
        until(lambda: client.tasks.get(backup).state != TASK_STATE_RUNNING, "the backup's task")
        assert (state(client, BACKED_UP), client.guests.get(BACKED_UP).config.get("lock")) == ("stopped", None)
