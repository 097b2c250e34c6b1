"""Backups, restores and backup jobs."""

from playwright.sync_api import expect

from kvorum.v1.guest_pb2 import GUEST_KIND_VM

from cluster.guest_lab import beat_after, micro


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
    expect(ui.row("300 micro")).to_contain_text("ok")
    for vmid in (300, 301):
        client.tasks.wait(client.guests.stop(vmid))
        client.tasks.wait(client.guests.delete(vmid))
