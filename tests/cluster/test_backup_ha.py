"""Backups and restores of HA guests, and backups on a node that fails."""

import time

import msgspec
import pytest

from agent.backup import lost_runs
from agent.backup.results import JOBS, History, Run, Status, path_of
from kvorum.config.backup import VERIFY_JOB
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


def test_a_run_fails_if_a_node_dies_but_not_if_one_link_does(lab, site):
    leader = site.client.cluster.status().leader.removeprefix("nodes/")
    victim, third = (node.name for node in lab.nodes if node.name != leader)
    hook = lab.layout.shared / "hook"
    hook.write_text('#!/bin/sh\n[ "$1 $3" != "backup-start 101" ] || { touch /srv/shared/waiting; sleep 600; }\n')
    hook.chmod(0o755)
    with client_of(lab.node(leader)) as client:

        def results():
            return [one.last_result.status for one in client.backups.coverage()]

        for vmid, node in ((100, leader), (101, victim)):
            client.tasks.wait(client.guests.create(vmid, GUEST_KIND_VM, micro("local"), node=node))
        options = {"schedule": "yearly", "vmid": "100,101", "storage": "nas", "script": "/srv/shared/hook"}
        client.backups.create_job("j", options)
        site.shell("kvorum backup job run j --no-wait")
        until((lab.layout.shared / "waiting").exists, "the backup starts")
        lab.cut(victim, third)
        time.sleep(2 * lost_runs.POLL_S + 10)
        assert results() == ["ok", ""]
        lab.node(victim).kill()
        until(lambda: results() == ["ok", "failed"], "the lost backup is reported", max_wait_s=120)
        (job,) = client.backups.jobs()
    assert job.last_result.status == "failed" and not job.success_time
    assert job.last_result.message == f"node {victim} went offline during the backup; not backed up: 101"


def test_a_new_job_does_not_get_the_late_result_of_a_deleted_one(site):
    late = History(runs=(Run(time.time(), Status.failed),))
    site.client.store.write(path_of(JOBS, "j"), msgspec.json.encode(late), parents=True)
    site.client.backups.create_job("j", {"schedule": "yearly", "all": "1", "storage": "nas"})
    assert [job.last_result.status for job in site.client.backups.jobs()] == [""]


def test_a_verification_job_fails_if_its_node_dies(lab, site):
    site.vm(start=False)
    site.back_up(compress="zstd")
    (stalled := lab.layout.shared / "zstd").write_text("#!/bin/sh\ntouch /srv/shared/waiting; sleep 600\n")
    stalled.chmod(0o755)
    lab.node("n2").run(["mount", "--bind", "/srv/shared/zstd", "/usr/bin/zstd"])
    site.client.backups.create_job("v", {"schedule": "yearly", "storage": "nas", "node": "n2"}, job_type=VERIFY_JOB)
    site.client.backups.run_job("v", job_type=VERIFY_JOB)
    until((lab.layout.shared / "waiting").exists, "the verification starts")
    lab.node("n2").kill()

    def message():
        return site.client.backups.jobs(job_type=VERIFY_JOB)[0].last_result.message

    until(lambda: message() == "node n2 went offline during the run", "the lost run is reported", max_wait_s=120)


def test_a_renamed_node_does_not_count_as_offline(lab, site):
    site.vm(start=False)
    hook = lab.layout.shared / "hook"
    hook.write_text(
        '#!/bin/sh\ncd /srv/shared\n[ "$1" != job-end ] || { touch waiting; until [ -e go ]; do sleep 1; done; }\n'
    )
    hook.chmod(0o755)
    site.client.backups.create_job(
        "j", {"schedule": "yearly", "all": "1", "storage": "nas", "script": "/srv/shared/hook"}
    )
    site.client.backups.run_job("j")
    until((lab.layout.shared / "waiting").exists, "the backup starts")
    site.client.cluster.rename_node("n1", "rack1")
    time.sleep(2 * lost_runs.POLL_S + 10)
    (lab.layout.shared / "go").touch()
    until(lambda: site.client.backups.jobs()[0].last_result.status, "the run ends")
    assert site.client.backups.jobs()[0].last_result.status == "ok"
