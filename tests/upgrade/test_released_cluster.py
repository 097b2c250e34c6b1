"""A cluster recorded by a release boots, and its snapshots, backups, jobs, rules and replicas can be used."""

import json
from contextlib import suppress

import pytest
from upgrade import recorded_cluster
from upgrade.recorded_cluster import CLUSTER_RULES, GUEST_RULES
from upgrade.recorded_guests import NEVER, assert_container, assert_vm, path_of, shell
from upgrade.release import since

from kvorum.errors import Refused

from cluster.guest_lab import beat_after, client_of, until
from support import fake_zfs

pytestmark = [pytest.mark.cluster, pytest.mark.soak, pytest.mark.timeout(600)]


@pytest.fixture(scope="module", params=since("0.2.0"), ids=str)
def lab(request):
    with recorded_cluster.booted(request.param) as lab:
        yield lab


@pytest.fixture
def client(lab):
    with client_of(lab.node("n1")) as client:
        yield client


def test_the_configuration_is_valid_and_the_guests_are_unchanged(lab, client):
    assert list(client.config.check().problems) == []
    # `test_released_state.py` covers VM 105.
    assert [guest.vmid for guest in client.guests.list().guests if guest.vmid != 105] == [100, 101, 102]
    assert {"vzdump", "qmsnapshot", "vzsnapshot"} <= {task.type for task in client.tasks.each()}
    assert_vm(lab, client, 100, 4)
    assert_container(lab, client, 101, 4)


def test_sdn_and_the_firewall_filter_a_container(lab, client):
    n1 = lab.node("n1")
    assert client.firewall.get("cluster").content == CLUSTER_RULES
    assert client.firewall.get("guests/101").content == GUEST_RULES
    assert {(one.ip, one.vmid) for one in client.sdn.addresses().addresses} >= {("10.10.0.50", 0)}
    until(n1.path("/sys/class/net/vnet0").exists, "the applied VNet")
    assert not n1.path("/sys/class/net/pending").exists()

    shell(n1, 'cp /bin/busybox "$1/bin"; chroot "$1" /bin/busybox --install -s /bin', path_of(client, 101, "rootfs"))
    client.tasks.wait(client.guests.start(101))
    beat_after(client, 101, 0)

    def connect(port):
        return n1.run(["timeout", "2", "bash", "-c", f": </dev/tcp/10.10.0.20/{port}"], is_checked=False).returncode

    until(lambda: connect(80) == 0, "the port that the security group opens")
    assert connect(81) == 124, "dropped, not refused"
    assert "masquerade" in n1.run(["nft", "list", "ruleset"]).stdout
    client.tasks.wait(client.guests.stop(101))
    client.tasks.wait(client.sdn.apply())
    assert n1.path("/sys/class/net/pending").exists()


@pytest.mark.parametrize(("storage", "vmid"), [("shared", 200), ("vault", 210)], ids=["VMA and tar", "restic"])
def test_backups_are_verified_and_restored(lab, client, storage, vmid):
    vm, container = sorted(client.volumes.list(storage, content="backup"), key=lambda one: one.vmid)
    assert (vm.notes, container.notes) == ("micro", "box")
    assert storage == "vault" or (vm.volid[-8:], container.volid[-8:]) == (".vma.zst", ".tar.zst")
    client.tasks.wait(client.backups.verify(storage=storage))
    client.tasks.wait(client.backups.restore(vm.volid, vmid, storage="local", unique=True))
    assert_vm(lab, client, vmid, 3)
    client.tasks.wait(client.backups.restore(container.volid, vmid + 1, storage="local", unique=True))
    assert_container(lab, client, vmid + 1, 3)
    assert client.firewall.get(f"guests/{vmid + 1}").content == GUEST_RULES

    (job,) = client.backups.jobs(f"to-{storage}")
    assert (job.problem, list(job.vmids), job.options["schedule"]) == ("", [100, 101], NEVER)
    shell(lab.node("n1"), 'kvorum backup job run "$1"', job.id)
    assert len({vm.volid, container.volid} | {one.volid for one in client.volumes.list(storage, content="backup")}) == 4


@pytest.mark.parametrize(("vmid", "assert_guest"), [(100, assert_vm), (101, assert_container)], ids=["VM", "container"])
def test_snapshots_are_rolled_back_and_deleted(lab, client, vmid, assert_guest):
    found = [(one.name, one.parent, one.description.strip()) for one in client.snapshots.list(vmid).snapshots]
    assert found == [("first", "", "the first one"), ("second", "first", "the second one")]
    for mark, name in ((1, "first"), (2, "second")):
        client.tasks.wait(client.snapshots.rollback(vmid, name))
        assert_guest(lab, client, vmid, mark)
        client.tasks.wait(client.snapshots.delete(vmid, name))
    assert not client.snapshots.list(vmid).snapshots


def test_replication_continues_incrementally(lab, client):
    def replica():
        volumes = json.loads(lab.node("n2").path(fake_zfs.STATE).read_text())
        return "".join(volumes["tank/vm-102-disk-0"]["data"])

    (job,) = client.replication.jobs(102)
    assert (job.target, job.comment, job.disabled, replica()) == ("n2", "off site", True, "a")
    assert job.status.replica_time > 0
    client.replication.update(job.id, {}, delete=["disable"])
    with suppress(Refused):  # it may have started by itself
        client.tasks.wait(client.replication.run(job.id))
    until(lambda: client.replication.jobs(102)[0].status.replica_time != job.status.replica_time, "a new replica")
    assert "in full" not in "\n".join(client.replication.log(job.id)) and replica() == "ab"
    client.tasks.wait(client.guests.migrate(102, "n2"))
    assert client.guests.get(102).node == "nodes/n2"
