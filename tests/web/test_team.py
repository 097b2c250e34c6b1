"""A pool administrator's day. A refused request shows as a console error, which fails the test."""

import pytest
from playwright.sync_api import expect
from web_guests import BIOS_TEXT_IS_VISIBLE, TEMPLATE, fill_wizard, stop

USER, PASSWORD = "team@pve", "team-password"


@pytest.fixture(scope="module")
def team(api):
    api.access.users.post(userid=USER, password=PASSWORD)
    api.pools.post(poolid="team")
    api.pools("team").put(storage="shared")
    api.access.acl.put(path="/pool/team", users=USER, roles="PVEVMAdmin,PVEDatastoreUser")
    api.access.acl.put(path="/sdn/zones/localnetwork/vmbr0", users=USER, roles="PVESDNUser")


def snapshot_clone_back_up_and_restore(ui, vmid):
    ui.go(f"guest/{vmid}/snapshots")
    ui.click("Take snapshot")
    ui.submit({"Name": "before"})
    ui.row_action("before", "Roll back")
    ui.submit()
    ui.menu("More", "Clone")
    ui.submit({"Name": "copy", "ID": vmid + 1})
    expect(ui.header).to_contain_text("copy")
    ui.go(f"guest/{vmid}/backups")
    ui.click("Back up now")
    ui.submit({"Notes": "daily"})
    ui.row_action("daily", "Restore")
    ui.submit({f"Enter {vmid} to confirm": vmid})
    ui.row_action("daily", "Restore")
    ui.submit({"Guest ID": vmid + 2})


@pytest.mark.soak
def test_a_pool_administrator_works_without_a_refusal(new_ui, api, team):
    ui = new_ui().log_in(USER, PASSWORD)
    ui.menu("Create", "Virtual machine")
    fill_wizard(ui, {"Name": "ours", "ID": 400, "Node": "n1"}, {}, {"Size (GiB)": 1}, {"Memory (MiB)": 64}, {})
    ui.submit()
    snapshot_clone_back_up_and_restore(ui, 400)
    ui.click("Start", ui.header)
    ui.go("guest/400/console")
    ui.wait_for(BIOS_TEXT_IS_VISIBLE)
    stop(ui)

    ui.menu("Create", "Container")
    fill_wizard(ui, {"Hostname": "box", "ID": 410, "Node": "n1"}, {"Template": TEMPLATE}, {"Size (GiB)": 0.1}, {})
    ui.submit()
    snapshot_clone_back_up_and_restore(ui, 410)
    ui.go("guest/410/options")
    expect(ui.row("Unprivileged").get_by_role("button")).to_be_disabled()
    # The test template runs no getty.
    ui.row_action("Console mode", "Edit")
    ui.submit({"Console mode": "shell"})
    ui.click("Start", ui.header)
    ui.go("guest/410/console")
    expect(ui.page.frame_locator("iframe").locator(".xterm-screen")).to_contain_text("#")
    stop(ui)
    ui.go("guest/410/tasks")
    expect(ui.main).to_contain_text("Start CT 410")

    members = {member.get("vmid") for member in api.pools("team").get()["members"]}
    assert members >= {400, 401, 402, 410, 411, 412}
    for vmid in (410, 411, 412):
        config = api.nodes("n1").lxc(vmid).config.get()
        assert (config["unprivileged"], config["features"]) == (1, "nesting=1")
