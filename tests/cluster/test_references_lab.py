"""Features in company on two nodes: a volume in two VMs, a reused guest ID, and a rename under a running guest."""

import json
import time

import pytest

from kvorum.errors import KvorumError, TaskFailed
from kvorum.node import IDENTITY_FILE, load_identity
from kvorum.v1.guest_pb2 import GUEST_KIND_VM

from cluster.guest_lab import MICRO, client_of, cluster_lab, state, until

pytestmark = [pytest.mark.cluster, pytest.mark.soak, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def lab():
    with cluster_lab("refs", 2) as made:
        yield made


@pytest.fixture
def client(lab):
    with client_of(lab.node("n1")) as connected:
        yield connected


def kvorum(lab, command):
    done = lab.node("n1").run(["sh", "-ec", f"kvorum {command}"], timeout_s=120)
    return done.stdout + done.stderr


def listed(lab, command):
    return json.loads(lab.node("n1").run(["sh", "-ec", f"kvorum {command} -o json"]).stdout)


def create(client, vmid, node="n1", **config):
    client.tasks.wait(client.guests.create(vmid, GUEST_KIND_VM, {**MICRO, **config}, node=node))


def test_a_volume_has_one_writer_unless_it_is_shared(lab, client):
    disk = "shared:200/vm-200-disk-0.raw"
    create(client, 200, scsi0="shared:1,format=raw")
    create(client, 201, "n2", scsi0=disk)
    create(client, 202, scsi0=f"{disk},shared=1")
    results = []
    for upid in [client.guests.start(vmid) for vmid in (200, 201)]:
        try:
            client.tasks.wait(upid)
        except TaskFailed as error:
            results.append(error.message)
    assert len(results) == 1 and "also writes to" in results[0]
    for vmid in (200, 201):
        client.tasks.wait(client.guests.stop(vmid))
        kvorum(lab, f"vm set {vmid} scsi0={disk},shared=1")
    for vmid in (200, 201, 202):
        client.tasks.wait(client.guests.start(vmid))
    kvorum(lab, "vm migrate 202 n2")
    assert [state(client, vmid) for vmid in (200, 201, 202)] == ["running"] * 3
    for vmid in (202, 201, 200):
        client.tasks.wait(client.guests.stop(vmid))
        client.tasks.wait(client.guests.delete(vmid))


def test_a_new_guest_does_not_get_the_backups_of_its_id(lab, client):
    kvorum(lab, "pool create a")
    assert "there is no guest 100" in kvorum(lab, "pool add a 100")
    create(client, 100, name="old")
    client.tasks.wait(client.backups.create({"vmid": "100", "storage": "local"}))
    client.tasks.wait(client.guests.delete(100))
    assert client.guests.next_id() == 101
    # A backup's name has whole seconds.
    time.sleep(1)
    create(client, 100, name="new")
    assert list(client.volumes.list("local", content="backup", vmid=100)) == []
    client.tasks.wait(client.backups.create({"vmid": "100", "storage": "local", "prune-backups": "keep-last=1"}))
    (old,) = listed(lab, "backup list local --deleted")
    assert (old["deleted_guest"]["guest_name"], old["deleted_guest"]["pool"]) == ("old", "a")
    client.tasks.wait(client.guests.delete(100))
    kvorum(lab, f"backup restore {old['volid']} 100 --pool a")
    assert [one.volid for one in client.volumes.list("local", content="backup", vmid=100)] == [old["volid"]]


def test_a_rename_keeps_a_vnet_and_the_trash(lab, client):
    kvorum(lab, "storage add own --type dir path=/var/lib/vz/own nodes=n2 trash-days=1")
    for command in ("create zone type=simple nodes=n2", "create zone/web", "apply"):
        kvorum(lab, f"sdn {command}")
    create(client, 300, "n2", scsi0="own:1")
    client.tasks.wait(client.guests.delete(300))
    bridge = until(lambda: lab.node("n2").run(["ip", "-o", "link", "show", "web"], is_checked=False).stdout, "the vnet")
    kvorum(lab, "node rename n2 rack2")

    def recover():
        try:
            return client.trash.recover(client.trash.list()[0].id, pool="a")
        except KvorumError:
            return None

    client.tasks.wait(until(recover, "the renamed node"))
    assert client.guests.get(300).node == "nodes/rack2"
    # The same interface index: the vnet was never removed.
    assert lab.node("n2").run(["ip", "-o", "link", "show", "web"]).stdout.split(":")[0] == bridge.split(":")[0]
    assert "warnings: 0" in kvorum(lab, "config check")
    assert "own was used by guest 300" in kvorum(lab, "storage remove own --force")
    until(lambda: "dangling-reference/300" in kvorum(lab, "health -o json"), "the health problem")


def test_another_node_finishes_an_interrupted_rename(lab, client):
    """The files are as an agent leaves them if it dies after the member has got its new name."""
    node = load_identity(lab.node("n2").path(IDENTITY_FILE))
    client.store.write("ha/groups.cfg", b"group: g\n\tnodes before\n")
    client.store.write("node-rename.json", json.dumps({"uid": node.uid, "old": "before", "new": node.name}).encode())
    until(lambda: f"nodes {node.name}" in lab.node("n1").run(["cat", "/etc/kvorum/ha/groups.cfg"]).stdout, "the rename")
