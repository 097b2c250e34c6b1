"""Backups and restores with the settings, command lines and accidents that users have."""

import io
import tarfile
from contextlib import suppress

import pytest

from kvorum.errors import KvorumError, TaskFailed
from kvorum.v1.guest_pb2 import GUEST_KIND_VM

from cluster.backup_site import backup_lab, empty_site
from cluster.guest_lab import micro, until

pytestmark = [pytest.mark.cluster, pytest.mark.soak, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def lab():
    with backup_lab(2) as lab:
        yield lab


@pytest.fixture
def site(lab):
    with empty_site(lab) as site:
        yield site


def alias(site, command):
    site.shell(f"mkdir -p /run/aliases; kvorum aliases /run/aliases; /run/aliases/{command}")


def test_a_forced_restore_keeps_a_disk_that_is_not_backed_up(site):
    site.vm(start=False)
    archive = site.back_up()
    site.shell("kvorum vm set 100 scsi1=local:0.01,backup=0")
    before = site.client.guests.get(100).config
    site.wait(upid := site.client.backups.restore(archive, 100, force=True))
    assert before["scsi1"].split(",")[0] in dict(site.client.guests.get(100).config).values()
    assert f"freed {before['scsi0'].split(',')[0]}" in "".join(site.client.tasks.log(upid))


def test_a_backup_needs_only_its_own_storages_and_obeys_the_freeze_option(site):
    site.client.storages.add("isos", "dir", {"path": "/srv/shared/isos", "content": "iso"})
    site.shell("mkdir -p /srv/shared/isos/template/iso; truncate -s 1M /srv/shared/isos/template/iso/a.iso")
    site.vm(ide2="isos:iso/a.iso,media=cdrom", agent="1,freeze-fs-on-backup=0")
    site.shell("kvorum storage set isos disable=1")
    site.wait(upid := site.begin())
    site.shell("kvorum storage set isos disable=0")
    assert "freeze" not in "".join(site.client.tasks.log(upid))


def test_the_command_lines_of_proxmox_ve_work(site):
    site.vm(start=False)
    alias(site, "vzdump 100 --quiet 1 --storage nas")
    (archive,) = site.archives()
    alias(site, f"qmrestore {archive} 101 --live-restore 0")
    assert site.checksums(101, "scsi1") == site.checksums(100, "scsi1")


def test_hooks_run_in_the_order_of_proxmox_ve(site):
    site.vm(start=False)
    site.back_up()
    hook = "#!/bin/sh\necho $1 $(ls $DUMPDIR | wc -l) ${LOGFILE:+$(grep -c freed $LOGFILE)} >>/srv/shared/order\n"
    (path := site.node.path("/srv/shared/hook")).write_text(hook)
    path.chmod(0o755)
    site.back_up(script="/srv/shared/hook", prune_backups="keep-last=1")
    assert site.shell("tail -3 /srv/shared/order").splitlines() == ["backup-end 1", "log-end 2 1", "job-end 2"]


def test_a_missing_restic_repository_is_not_created_again(site):
    site.vm(start=False)
    site.shell("mkdir /srv/shared/usb")
    site.client.storages.add("usb", "restic", {"repository": "/srv/shared/usb/vault", "password": "secret"})
    site.back_up(storage="usb")
    site.shell("mv /srv/shared/usb/vault /srv/shared/unmounted")
    with pytest.raises(KvorumError, match=r"repository .* is missing"):
        site.back_up(storage="usb")
    assert site.shell("ls /srv/shared/usb") == ""
    site.shell("RESTIC_PASSWORD=secret restic init --repo /srv/shared/usb/vault")
    with pytest.raises(TaskFailed, match="a different repository"):
        site.back_up(storage="usb")
    site.shell("kvorum storage set usb --delete repository-id")
    assert site.back_up(storage="usb")


def test_container_restores(site):
    site.container(unprivileged="0", rootfs="local:0.05", mp1="local:0.02,mp=/cache")
    files = "mkdir -p /data/a /data/z; cd /data; echo text >a/first; ln a/first z/second; ln a/first z/third"
    site.shell(f"{files}; dd if=/dev/urandom of=big bs=1048576 count=12", 100)
    site.shell("mknod /proc/$(lxc-info -n 100 -pH)/root/data/a/null c 1 3")
    archive = site.back_up()
    data = b"".join(one.data for one in site.client.backups.download(archive, "/data/z"))
    with tarfile.open(fileobj=io.BytesIO(data)) as extracted:
        assert [extracted.extractfile(f"./data/z/{name}").read() for name in ("second", "third")] == [b"text\n"] * 2
    assert [one.data for one in site.client.backups.download(archive, "/data/z/third")] == [b"text\n"]
    with pytest.raises(TaskFailed, match="ignore-unpack-errors"):
        site.restore(archive, config={"unprivileged": "1"})
    with pytest.raises(TaskFailed, match="rootfs=local:SIZE"):
        site.restore(archive, config={"rootfs": "local:0.01"}, ignore_unpack_errors=True)
    alias(site, f"pct restore 101 {archive} --rootfs 1 --unprivileged 1 --ignore-unpack-errors 1 --start 1")
    assert "size=1G" in site.client.guests.get(101).config["rootfs"]
    assert site.shell("cat /data/z/second; touch /cache/x; grep -c ' /cache ' /proc/mounts", 101) == "text\n1"


def test_a_job_reports_missing_guests_and_an_interrupted_run(site):
    site.vm(start=False)
    site.wait(site.client.guests.create(101, GUEST_KIND_VM, micro("local")))
    site.client.backups.create_job("gone", {"schedule": "minutely", "vmid": "999", "storage": "nas"})
    site.client.backups.create_job(
        "slow", {"schedule": "minutely", "vmid": "100,101", "storage": "nas", "bwlimit": "1"}
    )
    until(lambda: "/dump/" in site.leftovers(), "the job starts", max_wait_s=120)
    site.client.backups.update_job("slow", {"enabled": "0"})
    until(lambda: any("no guests" in one.error for one in site.client.tasks.list(types=["vzdump"])), "a failed task")
    site.node.kill_unit("agent")

    def results():
        with suppress(KvorumError):
            return [one.last_result.status for one in site.client.backups.coverage()]

    until(lambda: results() == ["failed", "failed"], "the interrupted run is reported", max_wait_s=120)
    gone, slow = site.client.backups.jobs()
    assert gone.last_result.status == "failed" and "not backed up: 100, 101" in slow.last_result.message
    for job in ("gone", "slow"):
        site.client.backups.delete_job(job)
    site.back_up()
    first, second = site.client.backups.coverage()
    assert first.success_time and not second.success_time and results() == ["ok", "failed"]
    assert "the agent stopped" in site.shell("COLUMNS=200 kvorum backup status")
