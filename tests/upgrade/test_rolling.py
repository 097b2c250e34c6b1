"""A rolling upgrade from each release, with guests running."""

import json

import pytest
from upgrade.release import PASSWORD, RELEASES, is_serving, populate, since, upgrade

from kvorum.errors import Refused
from kvorum.node import AGENT_SOCKET
from kvorum.v1.guest_pb2 import GUEST_KIND_VM

from cluster.guest_lab import beat_after, beats, client_of, micro, state, until

pytestmark = [pytest.mark.cluster, pytest.mark.soak, pytest.mark.timeout(900)]

LISTS = ["acl", "audit", "ct", "guest", "node", "realm", "role", "storage", "store", "task", "token", "user", "vm"]
STATUSES = ["cluster", "ha", "storage", "store"]
READS = [
    *(f"{noun} list" for noun in LISTS),
    *(f"{noun} status" for noun in STATUSES),
    *("vm status 100", "ct status 101", "node show n1", "role show PVEVMUser", "store show notes.txt"),
    *("user show alice@pve", "realm show pve", "certificate show"),
]
READS_SINCE_0_2 = [
    *(f"{noun} list" for noun in ("backup", "backup job", "mapping", "network", "replication", "sdn")),
    *(
        "backup status",
        "config check",
        "firewall show cluster",
        "sdn addresses",
        "sdn status",
        "vm pending 100",
        "vm snapshots 100",
    ),
]


def fields(value, path):
    """Yield the path and type of everything in a JSON value."""
    yield f"{path}: {'number' if type(value) in (int, float) else type(value).__name__}"
    if isinstance(value, dict):
        for key, item in value.items():
            yield from fields(item, f"{path}.{key}")
    elif isinstance(value, list):
        for item in value:
            yield from fields(item, f"{path}[]")


def cli_fields(node, release, program):
    reads = READS if release.version == "0.1.0" else READS + READS_SINCE_0_2
    outputs = {read: node.run([program, *read.split(), "-o", "json"]).stdout for read in reads}
    return {field for read, output in outputs.items() for field in fields(json.loads(output), read)}


def fill_lists(client):
    """Give the lists of `READS_SINCE_0_2` an entry, because an empty list shows no fields."""
    client.backups.create_job("job", {"vmid": "100", "storage": "shared", "schedule": "2099-01-01"})
    client.tasks.wait(client.backups.create({"vmid": "100", "storage": "shared"}))
    client.tasks.wait(client.snapshots.create(100, "one"))
    client.sdn.create("zone", {"type": "simple"})
    client.firewall.update("cluster", b"[RULES]\nIN SSH(ACCEPT)\n", expected_version=0)


def assert_still_running(client, boots):
    for vmid, boot in boots.items():
        count = until(lambda vmid=vmid: beats(client, vmid), f"output of guest {vmid}")[-1][1]
        assert beat_after(client, vmid, count)[0] == boot
        assert beats(client, vmid)[-1][0] == boot


def runs_release(node, release):
    """True if a daemon that starts on the node imports the release's source."""
    source = node.run([str(release.home / "bin/python"), "-P", "-c", "import agent; print(agent.__file__)"]).stdout
    return source.startswith(str(release.home))


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_guests_and_data_survive_a_rolling_upgrade(release):
    with release.lab(3) as lab:
        n1, n2, n3 = lab.nodes
        boots = populate(n1)
        with client_of(n1) as client:
            if release.version != "0.1.0":
                fill_lists(client)
            history = list(client.history.changes("notes.txt", with_content=True))
            tasks = {task.upid for task in client.tasks.each()}
            audit = list(client.access.audit(node="n1"))
        assert len(history) == 2 and tasks and audit
        released_fields = cli_fields(n1, release, str(release.home / "bin/kvorum"))

        # The migrations go from old to new, from new to old, and from new to new.
        for node, target in ((n2, "n2"), (n1, "n3"), (n3, "n2")):
            assert runs_release(node, release)
            upgrade(node)
            until(lambda: all(map(is_serving, lab.nodes)), "all nodes to serve")
            assert not runs_release(node, release)
            with client_of(node) as client:
                assert list(client.config.check().problems) == []
                client.tasks.wait(client.guests.migrate(100, target))
                assert client.guests.get(100).node == f"nodes/{target}"
                assert_still_running(client, boots)
                assert client.access.login("alice@pve", PASSWORD).ticket
                assert list(client.history.changes("notes.txt", with_content=True)) == history

        with client_of(n1) as client:
            # `node show n1` lists the VM's fields only while the VM is there.
            client.tasks.wait(client.guests.migrate(100, "n1"))
            assert sorted(released_fields - cli_fields(n1, release, "kvorum")) == []
            client.tasks.wait(client.guests.migrate(100, "n2"))
        old_client = "import kvorum, sys; print(*(g.vmid for g in kvorum.connect(sys.argv[1]).guests.list().guests))"
        assert release.run(old_client, f"unix:{n2.path(AGENT_SOCKET)}") == "100 101 102\n"
        with client_of(n2) as client:
            assert tasks <= {task.upid for task in client.tasks.each()}
            assert list(client.access.audit(node="n1"))[: len(audit)] == audit
            client.tasks.wait(client.guests.stop(101))
            client.tasks.wait(client.guests.start(101))
            assert state(client, 101) == "running"
            n1.kill()
            until(lambda: any(boot != boots[102] for boot, _ in beats(client, 102)), "the failover", max_wait_s=180)


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_released_node_keeps_working_beside_nodes_with_two_links(release):
    with release.lab(3) as lab:
        n1, n2, n3 = lab.nodes
        addresses = {node.name: f"10.78.0.{node.layout.number}" for node in lab.nodes}
        for node in lab.nodes:
            node.run(["ip", "address", "add", f"{addresses[node.name]}/24", "dev", "vmbr0"])
        for node in (n1, n2):
            upgrade(node)
        until(lambda: all(map(is_serving, lab.nodes)), "all nodes to serve")
        with client_of(n1) as client:
            has_links = release in since("0.3.0")
            if not has_links:
                with pytest.raises(Refused, match="n3 runs a release that supports only one link"):
                    client.cluster.set_link(1, addresses)
                del addresses["n3"]
            client.cluster.set_link(1, addresses, priority=1)

            def links_in_use():
                return [link.number for node in client.cluster.nodes() for link in node.links if link.active]

            until(lambda: links_in_use() == [1, 1 if has_links else 0], "link 1 to each node that has it")
        n3.restart("clusterfs")
        until(lambda: all(map(is_serving, lab.nodes)), "all nodes to serve")
        assert runs_release(n3, release)


@pytest.mark.parametrize("release", since("0.2.0"), ids=str)
def test_a_snapshot_with_ram_resumes_after_the_upgrade(release):
    with release.lab(1) as lab:
        node = lab.node("n1")
        with client_of(node) as client:
            devices = {"scsi1": "local:0.01,format=qcow2", "net0": "virtio,bridge=vmbr0", "ide2": "local:cloudinit"}
            client.tasks.wait(client.guests.create(100, GUEST_KIND_VM, micro("local", **devices), start=True))
            boot, before = beat_after(client, 100, 1)
            client.tasks.wait(client.snapshots.create(100, "ram", with_ram=True))
            client.tasks.wait(client.guests.stop(100))
            seen = len(beats(client, 100))
        upgrade(node)
        until(lambda: is_serving(node), "the node to serve")
        with client_of(node) as client:
            client.tasks.wait(client.snapshots.rollback(100, "ram"))
            resumed = until(lambda: beats(client, 100)[seen:], "output after the rollback")[0]
            assert resumed[0] == boot and resumed[1] > before
