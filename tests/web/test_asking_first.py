"""Dialogs that know the server's answer beforehand: refusals, recovery, quotas, connection tests and task outcomes."""

import pytest
from playwright.sync_api import expect
from proxmoxer import ResourceException
from web_guests import create_vm, fill_wizard

from kvorum.errors import TaskFailed

pytestmark = pytest.mark.soak


def expect_refusal(ui, text):
    expect(ui.dialog).to_contain_text(text)
    expect(ui.dialog.locator("[type=submit]")).to_have_attribute("aria-disabled", "true")


def test_deleting_a_guest_says_what_can_be_recovered(ui, api, client):
    api.storage.post(storage="bin", type="dir", path="/srv/bin", content="images", **{"trash-days": 3})
    create_vm(client, 870, name="doomed", scsi0="bin:0.01", scsi1="local:0.01")
    create_vm(client, 871, scsi0="bin:0.01")
    ui.go("datacenter/storage")
    ui.row_action("bin", "Remove")
    expect_refusal(ui, "Guests have volumes on storage 'bin'")
    ui.click("Cancel")
    api.nodes("n1").qemu(870).config.put(scsi2="bin:871/vm-871-disk-0.qcow2")
    ui.go("guest/870/summary")
    ui.menu("More", "Delete")
    for key, text in (("scsi0", "Kept in the trash until"), ("scsi1", "Permanent"), ("scsi2", "another guest")):
        expect(ui.dialog.get_by_role("listitem").filter(has_text=key)).to_contain_text(text)
    expect(ui.dialog).to_contain_text("No backup was found.")
    ui.submit({"Enter 870 to confirm": 870})
    create_vm(client, 870, scsi0="local:0.01")
    ui.go("datacenter/trash")
    ui.row_action("doomed", "Recover")
    expect(ui.dialog).to_contain_text("Its former ID, 870, is taken.")
    free = int(ui.field("Guest ID").input_value())
    ui.submit()
    assert client.guests.get(free).config["name"] == "doomed"
    api.storage("bin").put(**{"trash-days": 0})
    for vmid in (free, 870, 871):
        client.tasks.wait(client.guests.delete(vmid))
    api.storage("bin").delete()


def test_a_quota_is_shown_while_the_user_types(ui, api, client):
    api.pools.post(poolid="lean")
    api.cluster.quotas.put(poolid="lean", memory="1G", disk="10G")
    create_vm(client, 872, memory="256", scsi0="local:1")
    api.pools.put(poolid="lean", vms=872)
    ui.go("datacenter/pools")
    expect(ui.row("lean")).to_contain_text("Memory: 256 MiB of 1 GiB")
    ui.menu("Create", "Virtual machine")
    fill_wizard(ui, {"Pool": "lean"}, {}, {"Size (GiB)": 4})
    ui.fill({"Memory (MiB)": 1024})
    expect(ui.dialog).to_contain_text("Memory: 256 MiB over the quota · Disk space: 5 GiB left")
    ui.click("Cancel")
    ui.click("Discard")
    ui.go("guest/872/hardware")
    ui.row_action("Memory", "Edit")
    ui.fill({"Memory (MiB)": 512})
    expect(ui.dialog).to_contain_text("Memory: 512 MiB left")
    ui.click("Cancel")
    client.tasks.wait(client.guests.delete(872))
    api.pools("lean").delete()


def test_a_target_is_tested_routed_and_kept_while_in_use(ui, api):
    ui.go("datacenter/notifications")
    ui.menu("Add target", "Gotify")
    ui.fill({"Name": "pager", "Server URL": "http://127.0.0.1:1", "Token": "secret"})
    ui.click("Add", within=ui.dialog)
    expect(ui.dialog).to_contain_text("connection refused")
    with pytest.raises(ResourceException, match="does not exist"):
        api.cluster.notifications.endpoints.gotify("pager").get()
    ui.submit({"Send a test notification before saving": False, "Send all warnings and errors to this target": True})
    ui.row_action("Gotify", "Remove")
    expect_refusal(ui, "Matcher 'pager-problems' sends to 'pager'")
    ui.click("Cancel")
    ui.edit("pager-problems", {"Message types": ["Backups"], "Other conditions": "exact:host=n1"})
    expect(ui.row("pager-problems")).to_contain_text("No notification has the field 'host'")
    assert api.cluster.notifications.matchers("pager-problems").get()["match-field"] == [
        "exact:type=vzdump",
        "exact:host=n1",
    ]
    ui.edit("pager-problems", action="Remove")
    expect(ui.row("Gotify")).to_contain_text("No enabled matcher sends to this target")
    ui.edit("Gotify", action="Remove")


def test_a_realm_that_does_not_answer_is_not_saved(ui):
    ui.go("datacenter/realms")
    ui.click("Add realm")
    ui.fill({"Name": "absent", "Type": "openid", "Issuer URL": "https://127.0.0.1:1/", "Client ID": "kvorum"})
    ui.click("Add", within=ui.dialog)
    expect(ui.dialog.get_by_role("alert")).to_contain_text("127.0.0.1:1")
    expect(ui.row("absent")).to_have_count(0)


def test_the_audit_log_shows_a_forwarded_tasks_failure(ui, api, client):
    create_vm(client, 873, node="n2", scsi0="local:0.01", args="-no-such-option")
    with pytest.raises(TaskFailed):
        client.tasks.wait(api.nodes("n2").qemu(873).status.start.post())
    ui.go("datacenter/audit")
    rows = ui.row("StartGuest").filter(has_text="873")
    expect(rows).to_contain_text(["Failed", "Failed"])
    client.tasks.wait(client.guests.delete(873))
