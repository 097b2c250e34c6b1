"""Predicting and watching a failover."""

import pytest
from playwright.sync_api import expect
from web_guests import create_vm

from cluster.guest_lab import until

RECOVERY_MS = 180_000


def test_failover_and_maintenance_are_predicted_and_shown_live(ui, client, lab):
    create_vm(client, 120, node="n3", name="critical", start=True)
    ui.go("datacenter/ha")
    expect(ui.page.get_by_role("tree")).to_contain_text("120 critical")
    ui.click("Add resource")
    ui.submit({"Guest": "vm:120"})
    state, node = (ui.row("120 critical").locator("td").nth(column) for column in (1, 2))
    expect(state).to_have_text("Started")
    expect(node).to_have_text("n3")
    n3 = ui.main.get_by_role("region", name="Nodes").locator("tr", has_text="n3")
    expect(n3).to_contain_text("Online")
    ui.click("What if it fails?", n3)
    expect(ui.dialog).to_contain_text("keeps its quorum")
    expect(ui.dialog).to_contain_text("Moves to n")
    ui.check_accessibility()
    ui.click("Close")

    lab.node("n3").kill()
    try:
        expect(ui.page.get_by_role("tree").get_by_title("offline", exact=True)).to_be_visible()
        expect(node).not_to_have_text("n3", timeout=RECOVERY_MS)
        expect(state).to_have_text("Started")
        expect(ui.row("120 critical").get_by_title("running")).to_be_visible()
        assert client.guests.get(120).node == f"nodes/{node.inner_text()}"
    finally:
        lab.node("n3").start()
    expect(ui.page.get_by_role("tree").get_by_title("online")).to_have_count(3)

    ui.go(f"node/{node.inner_text()}/maintenance")
    expect(ui.row("120 critical")).to_contain_text("Moves to")
    ui.click("Start maintenance")
    ui.submit()
    expect(ui.main).to_contain_text("is in maintenance mode")
    expect(ui.header).to_contain_text("Maintenance")
    expect(ui.main).to_contain_text("Plan")
    expect(ui.row("120 critical")).to_have_count(0)
    ui.go("datacenter/ha")
    expect(state).to_have_text("Started")
    ui.row_action("120 critical", "Remove")
    ui.submit()
    ui.page.go_back()
    ui.click("End maintenance")
    ui.submit()
    client.tasks.wait(client.guests.stop(120))


def test_an_ignored_resource_is_not_shown_as_queued(ui, api, client):
    create_vm(client, 122, name="alone")
    api.cluster.ha.resources.post(sid="vm:122", state="ignored")
    try:
        ui.go("datacenter/ha")
        expect(ui.row("122 alone").locator("td").nth(1)).to_have_text("Ignored")
        ui.row_action("122 alone", "Explain")
        expect(ui.dialog.get_by_text("Ignored", exact=True)).to_be_visible()
        (row,) = (one for one in api.cluster.ha.status.current.get() if one.get("sid") == "vm:122")
        assert (row["state"], row["status"]) == ("ignored", "vm:122 (n1, ignored)")
    finally:
        client.ha.remove("vm:122")
        client.tasks.wait(client.guests.delete(122))


@pytest.mark.soak
def test_a_node_that_is_confirmed_off_loses_its_guest(new_ui, client, lab):
    lab.node("n1").run(["chpasswd"], stdin="root:confirm off password\n")
    ui, place = new_ui().log_in("root@pam", "confirm off password"), "/run/slots"
    for node in lab.nodes:
        node.run(["sh", "-c", f"mkdir -p /srv/shared/slots {place}; mount --bind /srv/shared/slots {place}"])
    client.storages.add("slots", "dir", {"path": place, "shared": "1", "is_mountpoint": "1", "content": "snippets"})
    client.store.write("ha/settings.cfg", b"slot: slots\n", parents=True)
    create_vm(client, 121, node="n3", name="waiting", start=True)
    client.ha.add("vm:121")
    until(lambda: all(node.slot for node in client.ha.status().nodes), "the slots")
    ui.go("datacenter/ha")
    expect(ui.row("121 waiting")).to_contain_text("Started")
    n3 = ui.main.get_by_role("region", name="Nodes").locator("tr", has_text="n3")
    lab.node("n3").kill()
    # With the slots unreadable, only the operator knows that the node is off.
    for name in ("n1", "n2"):
        lab.node(name).run(["umount", "--lazy", place])
    try:
        until(lambda: client.ha.status().nodes[-1].lease_age_seconds > 25, "the time of a normal takeover")
        ui.menu("More actions", "Confirm that it is off", n3)
        ui.dialog.locator("[type=submit]").click()
        expect(ui.dialog).to_contain_text("Check the node first")
        assert client.guests.get(121).node == "nodes/n3"
        ui.submit({"I have checked that n3 has no power": True})
        until(lambda: client.guests.get(121).node != "nodes/n3" and client.guests.get(121).pid, "the recovery")
    finally:
        lab.node("n3").start()
    expect(ui.page.get_by_role("tree").get_by_title("online")).to_have_count(3)
    client.ha.remove("vm:121")
    client.store.delete("ha/settings.cfg")
    client.tasks.wait(client.guests.stop(121))
    client.tasks.wait(client.guests.delete(121))
    client.storages.remove("slots")
