"""Backups and restores of HA guests, and backups on a node that fails."""

import pytest

from kvorum.v1.guest_pb2 import GUEST_KIND_VM

from cluster.backup_site import Site, backup_lab
from cluster.guest_lab import client_of, micro, state, until

pytestmark = [pytest.mark.cluster, pytest.mark.soak, pytest.mark.timeout(600)]


@pytest.fixture
def lab():
    with backup_lab(3) as lab:
        yield lab


@pytest.fixture
def site(lab):
    with client_of(lab.node("n1")) as client:
        yield Site(lab.node("n1"), client)


def test_a_restore_starts_an_ha_guest_on_request(site):
    site.vm(start=False)
    archive = site.back_up()
    site.client.ha.add("vm:100")
    until(lambda: state(site.client, 100) == "running", "HA starts the guest", max_wait_s=120)
    site.wait(site.client.guests.stop(100))
    site.restore(archive, 100, force=True, start=True)
    assert state(site.client, 100) == "running"


def test_a_run_fails_if_a_node_dies_and_does_not_return(lab, site):
    client = site.client
    site.wait(client.guests.create(100, GUEST_KIND_VM, micro("local"), node="n1"))
    site.wait(client.guests.create(101, GUEST_KIND_VM, micro("local"), node="n2"))
    hook = lab.layout.shared / "hook"
    hook.write_text('#!/bin/sh\n[ "$1 $3" != "backup-start 101" ] || { touch /srv/shared/waiting; sleep 600; }\n')
    hook.chmod(0o755)
    client.backups.create_job(
        "j", {"schedule": "yearly", "vmid": "100,101", "storage": "nas", "script": "/srv/shared/hook"}
    )
    site.shell("kvorum backup job run j --no-wait")
    until((lab.layout.shared / "waiting").exists, "n2 is backing up")
    lab.node("n2").kill()

    def results():
        return [one.last_result.status for one in client.backups.coverage()]

    until(lambda: results() == ["ok", "failed"], "the lost backup is reported", max_wait_s=120)
    (job,) = client.backups.jobs()
    assert job.last_result.status == "failed" and not job.success_time
    assert job.last_result.message == "node n2 went offline during the backup; not backed up: 101"
