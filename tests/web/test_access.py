"""Users, groups, roles, permissions, tokens and pools."""

from playwright.sync_api import expect

from kvorum.v1 import guest_pb2


def test_group_is_added_edited_and_removed(ui, api):
    ui.go("datacenter/groups")
    ui.click("Add group")
    ui.submit({"Name": "operators", "Comment": "Day shift"})
    ui.row("operators").dblclick()
    ui.submit({"Comment": "Night shift"})
    assert api.access.groups("operators").get()["comment"] == "Night shift"
    ui.check_accessibility()
    ui.row_action("operators", "Remove")
    ui.submit()
    expect(ui.row("operators")).to_have_count(0)


def test_user_gets_a_role_that_is_explained(ui):
    ui.go("datacenter/users")
    ui.click("Add user")
    ui.submit(
        {
            "User name": "auditor",
            "Password": "auditor-password",
            "Repeat password": "auditor-password",
            "Expires": "2090-01-31",
        }
    )
    expect(ui.row("auditor@pve").get_by_title("2090-01-31")).to_contain_text("years")
    ui.go("datacenter/roles")
    ui.click("Add role")
    ui.submit({"Name": "Viewer", "Privileges": ["VM.Audit", "VM.Console"]})
    ui.go("datacenter/permissions")
    ui.click("Add permission")
    ui.submit({"Path": "/vms", "Role": "Viewer", "Name": "auditor@pve"})
    explanation = ui.main.get_by_role("region", name="and why")
    explanation.get_by_label("User or API token").select_option("auditor@pve")
    explanation.get_by_label("Path").fill("/vms/100")
    expect(explanation.get_by_role("list")).to_contain_text("Viewer")
    expect(explanation.locator(".badge")).to_have_text(["VM.Audit", "VM.Console"])


def test_reducing_ones_own_rights_needs_consent(ui, api, admin):
    ui.go("storage/n1/local/permissions")
    ui.click("Add permission")
    ui.wait_until_loaded()
    expect(ui.field("Name")).to_have_value("")
    ui.fill({"Name": admin.user})
    expect(ui.dialog).to_contain_text("This reduces your own rights")
    ui.dialog.locator("[type=submit]").click(force=True)
    assert "/storage/local" not in [grant["path"] for grant in api.access.acl.get()]
    ui.fill({"Reduce my own rights": True, "Role": "NoAccess"})
    expect(ui.field("Reduce my own rights")).not_to_be_checked()
    ui.fill({"Role": "Administrator"})
    expect(ui.dialog).not_to_contain_text("your own rights")


def test_new_token_shows_a_working_secret(ui):
    ui.go("account/tokens")
    ui.click("Add token")
    ui.submit({"Name": "script"})
    token = "=".join(ui.dialog.locator("code").all_inner_texts())
    status = "async headers => (await fetch('/api2/json/version', {headers, credentials: 'omit'})).status"
    assert ui.page.evaluate(status, {"Authorization": f"PVEAPIToken={token}"}) == 200


def test_pool_quota_is_set_and_shows_the_usage(ui, api, client):
    api.pools.post(poolid="shop")
    settings = {"memory": "3072", "cores": "2", "scsi0": "local:1"}
    client.tasks.wait(client.guests.create(950, guest_pb2.GUEST_KIND_VM, settings, pool="shop"))
    ui.go("pool/shop/quota")
    ui.click("Edit quota")
    ui.submit({"Guests": "10", "vCPUs": "1", "Memory": "3.5G"})
    expect(ui.page.locator(".stat")).to_contain_text(["1 of 10", "1 over the quota", "512 MiB free", "Unlimited"])
    ui.check_accessibility()
    ui.click("Edit quota")
    ui.submit({"vCPUs": ""})
    assert api.cluster.quotas.get(poolid="shop")[0]["limits"] == {"guests": 10, "memory": 3584 << 20}
    client.tasks.wait(client.guests.delete(950))
    api.pools.delete(poolid="shop")
    assert api.cluster.quotas.get() == []
