"""The network and SDN pages."""

import pytest
from playwright.sync_api import expect


def test_a_bridge_is_staged_applied_and_confirmed(ui, api, client):
    network = api.nodes("n1").network
    ui.go("node/n1/network")
    ui.click("Add interface")
    ui.submit({"Name": "vmbr5", "IPv4 address": "198.51.100.1/24"})
    expect(ui.main).to_contain_text("+iface vmbr5 inet static")
    ui.check_accessibility()
    ui.click("Apply changes")
    ui.submit()
    ui.click("Keep the change")
    expect(ui.main).not_to_contain_text("+iface vmbr5")
    assert network("vmbr5").get()["active"]
    network("vmbr5").delete()
    client.tasks.wait(network.put())


@pytest.mark.soak
def test_the_rollback_on_another_node_is_announced(ui, api, client, lab):
    node = lab.nodes[-1].name
    network = api.nodes(node).network
    network.post(iface="vmbr6", type="bridge", autostart=1)
    client.tasks.wait(network.put(rollback=600))
    expect(ui.page.locator(".rollback")).to_contain_text(f"network of {node} will be rolled back")
    ui.click("Revert now")
    expect(ui.page.locator(".rollback")).to_have_count(0)
    assert "vmbr6" not in [row["iface"] for row in network.get()]

    network.post(iface="vmbr6", type="bridge", autostart=1)
    client.tasks.wait(network.put(rollback=1))
    expect(ui.page.locator(".rollback")).to_contain_text(f"network of {node} was rolled back")
    ui.go(f"node/{node}/network")
    ui.add("Revert")
    expect(ui.page.locator(".rollback")).to_have_count(0)


def test_a_vnet_is_added_and_applied(ui, client):
    ui.go("datacenter/sdn")
    ui.click("Add zone")
    ui.submit({"Name": "nat", "DHCP": "dnsmasq"})
    ui.click("Add vnet")
    ui.submit({"Name": "web", "Zone": "nat"})
    ui.click("Add subnet")
    ui.submit({"Subnet": "10.50.0.0/24", "Gateway": "10.50.0.1", "DHCP ranges": "10.50.0.5-10.50.0.9"})
    expect(ui.main).to_contain_text("3 changes are not applied yet.")
    expect(ui.main.locator("td.lead")).to_have_text(["nat", "web", "10.50.0.0/24"])
    ui.click("Apply changes")
    expect(ui.dialog.get_by_role("listitem")).to_have_text(
        ["New: Zone nat", "New: Vnet web", "New: Subnet 10.50.0.0/24"]
    )
    expect(ui.dialog.get_by_role("button", name="Apply", exact=True)).to_be_focused()
    ui.page.keyboard.press("Enter")
    expect(ui.row("web").first).to_contain_text("Available")
    expect(ui.dialog).to_have_count(0)
    expect(ui.main).not_to_contain_text("not applied")
    ui.row_action("web", "Show firewall")
    ui.click("Add rule")
    ui.submit({"Action": "DROP", "Source": "+sdn/web-dhcp"})
    expect(ui.main.get_by_role("cell", name="+sdn/web-dhcp")).to_be_visible()
    assert client.firewall.get("vnets/web").content == b"[RULES]\nFORWARD DROP -source +sdn/web-dhcp\n"
    ui.check_accessibility()
    for name in ("nat/web/10.50.0.0/24", "nat/web", "nat"):
        client.sdn.delete(name)
    client.tasks.wait(client.sdn.apply())
