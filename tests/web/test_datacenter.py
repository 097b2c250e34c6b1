"""Storage definitions, file history, notification targets, the node shell, join tokens and links."""

import base64
import json

import pytest
from playwright.sync_api import expect


def test_adding_a_storage_is_undone_from_the_history(ui, api):
    ui.go("datacenter/storage")
    ui.menu("Add storage", "Directory")
    ui.submit({"Name": "scratch", "Path": "/var/lib/vz/scratch"})
    expect(ui.row("scratch")).to_be_visible()
    ui.go("datacenter/history")
    ui.main.get_by_role("link", name="storage.cfg").click()
    expect(ui.main.locator("ins")).to_contain_text("dir: scratch")
    ui.main.locator(".version-list button").nth(1).click()
    ui.click("Restore")
    ui.submit()
    assert "scratch" not in [storage["storage"] for storage in api.storage.get()]
    assert api.nodes("n1").audit.get(latest=1, limit=1)[0]["method"].endswith("RestoreFileVersion")
    ui.go("datacenter/audit")
    expect(ui.row("RestoreFileVersion")).to_contain_text("admin@pve")


def test_a_restic_storage_is_added_and_edited(ui, api, client):
    ui.go("datacenter/storage")
    ui.menu("Add storage", "restic")
    ui.check_accessibility()
    passwords = dict.fromkeys(("Password", "Repeat password"), "correct horse")
    ui.submit({"Name": "vault", "Repository": "/srv/shared/vault", **passwords, "Disabled": True})
    ui.row_action("vault", "Edit")
    expect(ui.field("Repository")).not_to_be_editable()
    ui.submit({"Retention": {"Last": 2}})
    assert dict(next(one for one in client.storages.list() if one.storage == "vault").options) == {
        "repository": "/srv/shared/vault",
        "content": "backup",
        "disable": "1",
        "prune-backups": "keep-last=2",
    }
    assert client.store.get("priv/storage/vault.pw").content == b"correct horse"
    api.storage("vault").delete()


def test_webhook_text_survives_its_base64_encoding(ui, api):
    ui.go("datacenter/notifications")
    ui.menu("Add target", "Webhook")
    unchecked = {"Send a test notification before saving": False}
    ui.fill({**unchecked, "Send all warnings and errors to this target": False})
    ui.submit({"Name": "chat", "URL": "http://127.0.0.1/hook", "Headers": "X-Room: a:b", "Body": "→ {{ title }}"})
    ui.row_action("chat", "Edit")
    expect(ui.field("Headers")).to_have_value("X-Room: a:b")
    ui.submit({"Headers": "", **unchecked})
    stored = api.cluster.notifications.endpoints.webhook("chat").get()
    assert base64.b64decode(stored["body"]).decode() == "→ {{ title }}"
    assert not stored.get("header")


def test_cancelling_its_task_closes_a_node_shell(ui):
    ui.go("node/n1/shell")
    console = ui.page.frame_locator("iframe")
    expect(console.locator(".xterm-screen")).to_contain_text("login:")
    ui.page.locator(".task-panel > button").click()
    ui.click("Shell")
    ui.click("Cancel task")
    expect(console.get_by_text("Reconnect")).to_be_visible()


def test_root_gets_a_join_token(lab):
    output = lab.node("n1").run(["kvorum", "api", "create", "/cluster/config/join-token", "ttl=60"]).stdout
    assert json.loads(output)["token"].startswith("kv1.")


@pytest.mark.soak
def test_root_adds_and_removes_a_cluster_link(lab, new_ui, api):
    for node in lab.nodes:
        node.run(["ip", "address", "add", f"10.78.0.{node.layout.number}/24", "dev", "vmbr0"])
    lab.node("n1").run(["chpasswd"], stdin="root:link test password\n")
    ui = new_ui().log_in("root@pam", "link test password")
    ui.go("datacenter/cluster")
    ui.click("Add link")
    ui.submit({f"Address of {node.name}": f"10.78.0.{node.layout.number}" for node in lab.nodes})
    expect(ui.row("10.78.0.1")).to_be_visible()
    assert api.cluster.config.nodes.get()[0]["ring1_addr"] == "10.78.0.1"
    ui.row_action("10.78.0.1", "Remove link")
    ui.submit()
    expect(ui.row("10.78.0.1")).to_be_hidden()
    assert {row["link"] for row in api.cluster.config.links.get()} == {0}
    for node in lab.nodes:
        node.run(["ip", "address", "del", f"10.78.0.{node.layout.number}/24", "dev", "vmbr0"])
