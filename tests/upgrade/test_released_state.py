"""The incremental backups, trash, quotas, links, health, job results and update of a recorded cluster can be used."""

import json

import pytest
from upgrade import recorded_cluster, recorded_state
from upgrade.recorded_guests import assert_container, assert_vm, path_of
from upgrade.recorded_state import ACKNOWLEDGED, DAMAGED, TRASHED_RULES, problems
from upgrade.release import lost, since

from kvorum.config.sizes import MIB
from kvorum.errors import QuotaExceeded
from kvorum.v1.guest_pb2 import GUEST_KIND_VM

from cluster.directory import directory_on
from cluster.guest_lab import client_of, until

pytestmark = [pytest.mark.cluster, pytest.mark.soak, pytest.mark.timeout(600)]


@pytest.fixture(scope="module", params=since("0.3.0"), ids=str)
def lab(request):
    with recorded_cluster.booted(request.param) as lab:
        yield lab


@pytest.fixture(scope="module")
def first_report(lab):
    """The API's view before a test has changed anything."""
    with client_of(lab.node("n1")) as client:
        until(lambda: not client.health.get().unchecked_nodes and len(problems(client)) == 3, "the health checks")
        return recorded_state.reported(client)


@pytest.fixture
def client(lab, first_report):
    with client_of(lab.node("n1")) as client:
        yield client


def test_everything_is_reported_as_the_release_reported_it(lab, first_report):
    released = json.loads((lab.layout.directory / recorded_state.REPORTED).read_text())
    assert all(released.values())
    assert lost(released, first_report) == []


def test_incremental_backups_are_restored_and_continued(lab, client):
    def backups(vmid):
        return sorted(one.volid for one in client.volumes.list("steps", content="backup") if one.vmid == vmid)

    def assert_restores(volid, vmid, mark):
        client.tasks.wait(client.backups.restore(volid, vmid, storage="local", unique=True))
        (assert_vm if "-qemu-" in volid else assert_container)(lab, client, vmid, mark)

    (first_vm, second_vm), (first_container, second_container) = backups(100), backups(101)
    assert_restores(first_vm, 200, 5)
    assert_restores(first_container, 201, 5)
    # The second backups must not depend on the first.
    client.tasks.wait(client.backups.prune("steps", "keep-last=1"))
    assert backups(100) + backups(101) == [second_vm, second_container]
    assert_restores(second_vm, 202, 4)
    assert_restores(second_container, 203, 4)
    upid = client.backups.create({"vmid": "101", "storage": "steps"})
    client.tasks.wait(upid)
    assert "no earlier incremental backup" not in "\n".join(client.tasks.log(upid))
    client.tasks.wait(client.backups.verify(storage="steps"))


def test_guests_and_a_volume_are_recovered_from_the_trash(lab, client):
    entries = {one.vmid: one.id for one in client.trash.list()}
    for vmid, assert_guest in ((103, assert_vm), (104, assert_container)):
        client.tasks.wait(client.trash.recover(entries[vmid]))
        assert_guest(lab, client, vmid, 6)
        client.tasks.wait(client.snapshots.rollback(vmid, "kept"))
        assert_guest(lab, client, vmid, 6)
    assert client.firewall.get("guests/103").content == TRASHED_RULES
    client.tasks.wait(client.trash.recover(entries[105], vmid=103))
    content = lab.node("n1").path(path_of(client, 103, "unused0")).read_bytes()
    assert content == (b"\7" * 65536).ljust(2 * MIB, b"\0")
    assert client.trash.list() == []


def test_the_quota_is_enforced_with_the_sizes_in_its_ledger(client):
    def create(vmid, **settings):
        client.tasks.wait(client.guests.create(vmid, GUEST_KIND_VM, {"memory": "16", **settings}, pool="team"))

    # Of 16 MiB, VM 105 has 1 attached and 8 unused.
    with pytest.raises(QuotaExceeded, match="disk"):
        create(300, scsi0="local:8M,format=raw")
    create(300, scsi0="local:7M,format=raw")
    with pytest.raises(QuotaExceeded, match="guests"):
        create(301)


def test_the_second_link_is_used_once_it_has_its_addresses(lab, client):
    addresses = recorded_state.add_link_addresses(lab)

    def active():
        return [(link.number, link.address) for node in client.cluster.nodes() for link in node.links if link.active]

    until(lambda: active() == [(1, addresses["n2"])], "link 1 to n2")


def test_an_acknowledged_problem_is_reopened_and_ends_with_the_next_sync(lab, client):
    assert "alice@corp" in {one.user for one in client.access.users()}
    client.health.reopen(ACKNOWLEDGED)
    until(lambda: not problems(client)[ACKNOWLEDGED].HasField("acknowledgement"), "the reopened problem")
    with directory_on(lab.node("n1")):
        client.tasks.wait(client.realms.run_job("sync"))
    until(lambda: ACKNOWLEDGED not in problems(client), "the end of the problem")


def test_removing_the_damaged_backup_ends_its_problem(client):
    client.tasks.wait(client.volumes.remove(DAMAGED))
    until(lambda: "backup-damaged/local" not in problems(client), "the end of the problem")


def test_the_failed_update_is_cancelled(client):
    assert client.updates.cancel().state == "cancelled"
    until(lambda: "update-failed" not in problems(client), "the end of the problem")
