"""Replication between real agents, over a model of the zfs command. tests/host/test_zfs.py uses OpenZFS."""

import base64
import json
import subprocess
import sys

import pytest

from kvorum.errors import AlreadyExists, Cancelled, InvalidInput, Refused, TaskFailed
from kvorum.v1.guest_pb2 import GUEST_KIND_CONTAINER, GUEST_KIND_VM
from kvorum.v1.ha_pb2 import HA_REQUEST_STATE_STOPPED

from cluster.guest_lab import BUSYBOX, SHARED_TEMPLATE, beat_after, client_of, cluster_lab, until
from cluster.shell_scripts import NODE_VERBS, run_script
from support import fake_zfs

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

WEBHOOK = """
import http.server, sys, threading
class Hook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        print(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(204)
        self.end_headers()
threading.Thread(target=http.server.HTTPServer(("", 8099), Hook).serve_forever, daemon=True).start()
sys.stdin.read()
"""


def cli(lab, *arguments):
    return lab.node("n3").run(["kvorum", "replication", *arguments]).stdout


@pytest.fixture(scope="module")
def lab():
    with cluster_lab("repl", 3) as lab:
        for node in lab.nodes:
            fake_zfs.install(node)
        with client_of(lab.node("n1")) as client:
            client.storages.add("tank", "zfspool", {"pool": "tank", "sparse": "1"})
        yield lab


@pytest.fixture
def client(lab):
    with client_of(lab.node("n3")) as client:
        yield client
        print(client.ha.status().resources)
    for node in lab.nodes:
        print(node.name, node.log("agent").read_text()[-1500:])


@pytest.fixture
def notifications(lab, client, tmp_path):
    """A file with the titles of the notifications that n3 sends."""
    with (tmp_path / "titles").open("wb") as titles:
        server = lab.node("n3").popen([sys.executable, "-uc", WEBHOOK], stdin=subprocess.PIPE, stdout=titles)
    lab.node("n3").wait_port(8099)
    options = {
        "url": ["http://127.0.0.1:8099"],
        "method": ["post"],
        "body": [base64.b64encode(b"{{ title }}").decode()],
    }
    client.notifications.create("webhook", "hook", options)
    client.notifications.create(
        "matcher", "replication", {"target": ["hook"], "match-field": ["exact:type=replication"]}
    )
    yield tmp_path / "titles"
    server.communicate()


def volumes(lab, node, vmid):
    path = lab.node(node).layout.disk / fake_zfs.STATE.lstrip("/")
    found = json.loads(path.read_text()) if path.exists() else {}
    return {name.removeprefix(f"tank/vm-{vmid}-"): one for name, one in found.items() if f"-{vmid}-" in name}


def data(lab, node, vmid):
    return {name: "".join(volume["data"]) for name, volume in volumes(lab, node, vmid).items()}


def write(lab, node, vmid, word, disk=0):
    lab.node(node).run(["zfs", "fake-write", word, f"tank/vm-{vmid}-disk-{disk}"])


def create(client, vmid, **more):
    client.tasks.wait(client.guests.create(vmid, GUEST_KIND_VM, {"scsi0": "tank:1", "memory": "16", **more}, node="n1"))


def add_job(client, vmid, target, **options):
    job = client.replication.create(vmid, target, {"schedule": "yearly", **options})
    settled(client, vmid)
    return job


def settled(client, vmid):
    """Wait until all of a guest's jobs have run since it last moved."""
    until(lambda: all(job.status.state == "ok" for job in client.replication.jobs(vmid)), f"the jobs of {vmid}")
    return [(job.source, job.target) for job in client.replication.jobs(vmid)]


def run(client, job):
    client.tasks.wait(client.replication.run(job))
    return "\n".join(client.replication.log(job))


def stall(lab, node, vmid, disk):
    return lab.node(node).layout.disk / f"{fake_zfs.STALL.lstrip('/')}vm-{vmid}-disk-{disk}"


def test_a_job_replicates_follows_a_migration_and_ends_with_its_guest(lab, client):
    create(client, 100)
    write(lab, "n1", 100, "a")
    job = add_job(client, 100, "n2")
    assert data(lab, "n2", 100) == {"disk-0": "a"}
    write(lab, "n1", 100, "b")
    client.tasks.wait(client.guests.migrate(100, "n2"))
    assert data(lab, "n2", 100) == {"disk-0": "ab"} == data(lab, "n1", 100)
    assert settled(client, 100) == [("n2", "n1")]
    write(lab, "n2", 100, "c")
    assert "in full" not in run(client, job)
    assert data(lab, "n1", 100) == {"disk-0": "abc"}
    assert [len(volumes(lab, node, 100)["disk-0"]["snapshots"]) for node in ("n1", "n2")] == [1, 1]
    client.tasks.wait(client.guests.delete(100))
    until(lambda: not client.replication.jobs(100), "the removal of the job")
    assert data(lab, "n1", 100) == {} == data(lab, "n2", 100)


@pytest.mark.soak
def test_jobs_that_cannot_work_are_refused(lab, client):
    create(client, 101, scsi1="local:0.01")
    with pytest.raises(Refused, match=r"scsi1: local:\S+ is not on a zfspool"):
        client.replication.create(101, "n2")
    client.guests.update(101, {"scsi1": client.guests.get(101).config["scsi1"] + ",replicate=0"})
    for target, options in (("n1", {}), ("n9", {}), ("n2", {"schedule": "often"}), ("n2", {"rate": "0"})):
        with pytest.raises(InvalidInput):
            client.replication.create(101, target, options)
    job = cli(lab, "create", "101", "n2", "--disable", "--rate", "1.5").strip()
    assert cli(lab, "list", "101").split()[-5:-2] == ["disabled", "no", "replica"]
    cli(lab, "run", job)
    assert "replica on n2 is complete" in cli(lab, "log", job)
    cli(lab, "set", job, "--enable", "--rate", "", "--schedule", "yearly")
    assert [(one.rate, one.disabled) for one in client.replication.jobs(101)] == [(0, False)]
    with pytest.raises(AlreadyExists):
        client.replication.create(101, "n2")
    with pytest.raises(Refused, match="as the replica of guest 101"):
        client.volumes.remove("tank:vm-101-disk-0", node="n2")
    assert not client.storages.orphans("tank", node="n2")
    client.tasks.wait(client.guests.migrate(101, "n2"))
    assert settled(client, 101) == [("n2", "n1")]

    client.tasks.wait(client.guests.create(102, GUEST_KIND_VM, {"scsi0": "tank:vm-101-disk-0"}, node="n1"))
    with pytest.raises(TaskFailed, match="used by guest 102"):
        run(client, job)
    assert [(one.status.state, one.status.failures) for one in client.replication.jobs(101)] == [("failed", 1)]
    assert len(volumes(lab, "n2", 101)["disk-0"]["snapshots"]) == 1
    cli(lab, "delete", job)
    until(lambda: not client.replication.jobs(101), "the removal of the job")
    assert [volumes(lab, node, 101)["disk-0"]["snapshots"] for node in ("n1", "n2")] == [[], []]


@pytest.mark.soak
def test_the_replica_follows_snapshots_rollbacks_and_removed_disks(lab, client):
    create(client, 103, scsi1="tank:1")
    write(lab, "n1", 103, "a")
    lab.node("n1").run(["zfs", "snapshot", "tank/vm-103-disk-0@first"])
    write(lab, "n1", 103, "b")
    job = add_job(client, 103, "n2")
    assert volumes(lab, "n2", 103)["disk-0"]["snapshots"][0]["name"] == "first"
    lab.node("n1").run(["zfs", "rollback", "tank/vm-103-disk-0@first"])
    client.guests.update(103, {}, delete_keys=["scsi1"])
    client.guests.update(103, {}, delete_keys=["unused0"])
    assert "in full" not in run(client, job)
    assert data(lab, "n2", 103) == {"disk-0": "a"}
    add_job(client, 103, "n3")
    client.tasks.wait(client.guests.migrate(103, "n3"))
    assert settled(client, 103) == [("n3", "n2"), ("n3", "n1")]
    assert "in full" not in "".join(client.replication.log(job))
    client.replication.delete(job, keep=True)
    until(lambda: len(client.replication.jobs(103)) == 1, "the removal of the job")
    assert "tank:vm-103-disk-0" in [one.volid for one in client.storages.orphans("tank", node="n2")]


@pytest.mark.soak
@pytest.mark.parametrize("vmid, fault", [(104, "cancel"), (105, "crash")])
def test_an_interrupted_run_leaves_all_disks_at_the_previous_replica(lab, client, vmid, fault):
    create(client, vmid, scsi1="tank:1")
    job = add_job(client, vmid, "n2")
    for disk in (0, 1):
        write(lab, "n1", vmid, "a", disk)
    stall(lab, "n2", vmid, 1).touch()
    task = client.replication.run(job)
    until(lambda: data(lab, "n2", vmid)["disk-0"], "the first disk")
    client.tasks.cancel(task) if fault == "cancel" else lab.node("n2").kill_unit("agent")
    with pytest.raises(Cancelled if fault == "cancel" else TaskFailed):
        client.tasks.wait(task)
    until(lambda: data(lab, "n2", vmid) == {"disk-0": "", "disk-1": ""}, "the rollback")
    stall(lab, "n2", vmid, 1).unlink()
    assert "in full" not in run(client, job)
    assert data(lab, "n2", vmid) == {"disk-0": "a", "disk-1": "a"}
    assert len(volumes(lab, "n1", vmid)["disk-0"]["snapshots"]) == 1


@pytest.mark.soak
def test_ha_moves_a_container_with_a_replica_by_migration(lab, client):
    """The model has no file systems, so this container is on a directory and only its replica record exists."""
    settings = {**BUSYBOX, "rootfs": "local:0"}
    client.tasks.wait(client.guests.create(108, GUEST_KIND_CONTAINER, settings, node="n1", template=SHARED_TEMPLATE))
    record = {"volumes": [client.guests.get(108).config["rootfs"].split(",")[0]], "generation": 1}
    client.store.write("nodes/n2/replicas/108.json", json.dumps(record).encode(), parents=True)
    client.ha.add("ct:108")

    def is_running_on(node):
        return [(one.state, one.node) for one in client.ha.status().resources] == [("started", f"nodes/{node}")]

    until(lambda: is_running_on("n1") and b"ct:108" in client.store.get("nodes/n2/lrm_status").content, "the start")
    boot, _ = beat_after(client, 108, 0)
    with pytest.raises(Refused, match="is on local storage"):
        client.ha.migrate("ct:108", "n3")
    client.ha.migrate("ct:108", "n2")
    until(lambda: is_running_on("n2"), "the migration")
    assert beat_after(client, 108, 0)[0] != boot
    client.ha.remove("ct:108")


@pytest.mark.soak
def test_ha_recovers_on_the_replica_and_the_failed_node_keeps_its_newer_data(lab, client, notifications):
    for vmid in (106, 107):
        create(client, vmid)
        client.ha.add(f"vm:{vmid}", state=HA_REQUEST_STATE_STOPPED)
    write(lab, "n1", 106, "a")
    job = add_job(client, 106, "n3")
    until(lambda: [one.state for one in client.ha.status().resources] == ["stopped"] * 2, "HA to take the guests")
    until(lambda: all(b"vm:106" in client.store.get(f"nodes/{n}/lrm_status").content for n in ("n1", "n3")), "the LRMs")
    problems = "".join(client.ha.status().problems)
    assert "vm:107 cannot fail over" in problems and "vm:106" not in problems
    with pytest.raises(Refused, match="is on local storage"):
        client.ha.relocate("vm:106", "n3")
    write(lab, "n1", 106, "b")
    lab.node("n1").kill()
    assert client.replication.jobs(106)[0].status.replica_time
    until(lambda: client.replication.jobs(106)[0].source == "n3", "the recovery")
    assert [entry.path for entry in client.store.list("nodes/n1/qemu-server") if "107" in entry.path]
    write(lab, "n3", 106, "c")
    for title in ("Guest 106 continues from its replica on n3", "Replication job 106-0 failed"):
        until(lambda title=title: title in notifications.read_text(), title)

    lab.node("n1").start()
    fake_zfs.install(lab.node("n1"))
    until(lambda: data(lab, "n1", 106).get("disk-0") == "ac", "the retry", max_wait_s=150)
    assert sorted(data(lab, "n1", 106).values()) == ["ab", "ac"]
    settled(client, 106)
    until(lambda: "Replication job 106-0 works again" in notifications.read_text(), "the notice")
    assert "in full" not in "".join(client.replication.log(job))
    (kept,) = (one.volid for one in client.storages.orphans("tank", node="n1") if "-106-" in one.volid)
    client.tasks.wait(client.volumes.remove(kept, node="n1"))
    run(client, job)
    assert len(volumes(lab, "n1", 106)["disk-0"]["snapshots"]) == 1


@pytest.mark.soak
def test_pvesr_pvenode_and_pve_firewall(lab):
    run_script(lab.node("n1"), NODE_VERBS)
