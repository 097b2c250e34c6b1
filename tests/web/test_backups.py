"""Backups, restores and backup jobs."""

import shutil

import pytest
from playwright.sync_api import expect

from kvorum.v1.guest_pb2 import GUEST_KIND_VM

from cluster.backup_site import add_repository
from cluster.guest_lab import beat_after, micro, until
from support import guest_disks


def test_guest_is_backed_up_and_restored(ui, client):
    client.tasks.wait(client.guests.create(300, GUEST_KIND_VM, micro("local")))
    ui.go("datacenter/backups")
    ui.click("Add backup job")
    ui.submit({"Name": "annual", "Schedule": "yearly", "Storage": "shared", "Retention": {"Last": 2}})
    ui.row_action("yearly", "Edit")
    ui.submit({"Schedule": "12-31"})
    assert [(300 in job.vmids, job.options["prune-backups"]) for job in client.backups.jobs()] == [
        (True, "keep-last=2")
    ]
    # Defaults that the form only shows would override vzdump.conf.
    assert not {"mode", "remove", "stdexcludes", "lockwait"} & {*client.backups.jobs()[0].options}
    client.backups.delete_job("annual")
    ui.go("guest/300/backups")
    ui.click("Back up now")
    ui.submit({"Notes": "before the upgrade"})
    ui.row_action("before the upgrade", "Restore")
    ui.submit({"Guest ID": "301", "Start afterwards": True})
    assert beat_after(client, 301, 0)
    ui.check_accessibility()
    ui.row_action("before the upgrade", "Delete")
    ui.submit()
    expect(ui.row("before the upgrade")).to_have_count(0)
    ui.go("datacenter/backups")
    expect(ui.row("300 micro")).to_contain_text("OK")
    for vmid in (300, 301):
        client.tasks.wait(client.guests.stop(vmid))
        client.tasks.wait(client.guests.delete(vmid))


@pytest.fixture
def repositories(lab, client, api):
    for name in ("first", "second"):
        add_repository(lab, client, name)

    def available():
        rows = api.cluster.resources.get(type="storage")
        return {row["storage"] for row in rows if (row["node"], row["status"]) == ("n1", "available")}

    until(lambda: {"first", "second"} <= available(), "the storages' status")
    yield
    for name in ("first", "second"):
        client.storages.remove(name)
        shutil.rmtree(lab.layout.shared / name)


@pytest.mark.soak
def test_a_backup_is_restored_live_copied_and_verified(ui, client, repositories):
    client.tasks.wait(client.guests.create(302, GUEST_KIND_VM, micro("shared"), start=True))
    ui.go("guest/302/backups")
    ui.add("Back up now", {"Storage": "first", "Notes": "incremental"})
    ui.edit("incremental", {"Guest ID": "303", "New MAC addresses": True, "Live restore": True}, action="Restore")
    assert beat_after(client, 303, 0)
    ui.edit("incremental", {"Add to": "303", "Storage": "shared"}, action="Restore one disk")
    assert client.guests.get(303).config["unused0"].startswith("shared:303/")
    ui.go("datacenter/backups")
    ui.add("Add verification job", {"Name": "check", "Storage": "second"})
    ui.add("Add copy job", {"Name": "away", "Source": "first", "Target": "second", "Retention": {"Last": 1}})
    ui.check_accessibility()
    for name, job_type in (("away", "copy"), ("check", "verify")):
        ui.edit(name, {"Schedule": "yearly"})
        assert client.backups.jobs(job_type=job_type)[0].options["schedule"] == "yearly"
        ui.edit(name, action="Run now")
        expect(ui.row(name)).to_contain_text("OK", timeout=60_000)
        ui.edit(name, action="Remove")
    until(lambda: client.volumes.list("second")[0].verification.state == "ok", "the verification")
    for vmid in (302, 303):
        client.tasks.wait(client.guests.stop(vmid))
        client.tasks.wait(client.guests.delete(vmid))


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_a_file_is_downloaded_from_the_backup_of_a_vm(ui, client, lab, repositories):
    guest_disks.write_disk(lab.layout.shared / "mixed.raw")
    disk = "local:0,import-from=/srv/shared/mixed.raw,format=qcow2"
    client.tasks.wait(client.guests.create(304, GUEST_KIND_VM, {"scsi0": disk}, node="n1"))
    client.tasks.wait(client.backups.create({"vmid": "304", "storage": "first", "notes-template": "with files"}))
    ui.go("guest/304/backups")
    ui.row_action("with files", "Browse files")
    expect(ui.dialog.get_by_role("button", name="lvm/")).to_be_visible(timeout=400_000)
    for name in ("lvm/", "data/", "root/", "etc/"):
        ui.click(name, ui.dialog)
    with ui.page.expect_download() as download:
        ui.dialog.locator("tr", has_text="motd").get_by_role("button", name="Download").click()
    assert (download.value.suggested_filename, download.value.path().read_bytes()) == ("motd", guest_disks.TEXT)
    ui.check_accessibility()
    ui.allow_errors("still being opened|status of 5")
    client.tasks.cancel(client.tasks.list(types=["filerestore"], running_only=True)[0].upid)
    client.tasks.wait(client.guests.delete(304))
