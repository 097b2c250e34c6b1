"""Open menus and forms while the data behind them changes."""

import pytest
from playwright.sync_api import expect

PICK_WHEN_LISTED = """(select, value) => new MutationObserver((_, observer) => {
    if (![...select.options].some(option => option.value === value)) return;
    observer.disconnect();
    select.value = value;
    select.dispatchEvent(new Event("change", {bubbles: true}));
}).observe(select, {childList: true})"""


@pytest.fixture
def configs(client):
    """Return a function that writes a VM's config, or deletes it for None."""
    written = set()

    def write(vmid, text):
        path = f"nodes/n1/qemu-server/{vmid}.conf"
        if text is None:
            written.remove(vmid)
            client.store.delete(path)
        else:
            written.add(vmid)
            client.store.write(path, text.encode(), parents=True)

    yield write
    for vmid in list(written):
        write(vmid, None)


def test_the_context_menu_of_a_row_follows_its_guest(ui, configs):
    configs(720, "name: followed\nlock: snapshot\n")
    ui.go("datacenter/guests")
    ui.row("followed").click(button="right")
    start = ui.page.get_by_role("menuitem").filter(has_text="Start")
    expect(start).to_be_disabled()
    configs(720, "name: followed\n")
    expect(start).to_be_enabled()
    configs(720, None)
    expect(ui.page.get_by_role("menu", name="720 followed")).to_have_count(0)


def test_an_open_menu_stays_with_its_row_when_another_row_appears(ui, api):
    endpoints = api.cluster.notifications.endpoints.sendmail
    endpoints.post(name="b-second", mailto="root@example.org")
    try:
        ui.go("datacenter/notifications")
        ui.click("More actions", ui.row("b-second"))
        endpoints.post(name="a-first", mailto="root@example.org")
        expect(ui.row("a-first")).to_be_visible()
        ui.page.get_by_role("menuitem", name="Remove").click()
        expect(ui.dialog).to_contain_text("b-second")
    finally:
        for name in {"a-first", "b-second"} & {endpoint["name"] for endpoint in endpoints.get()}:
            endpoints(name).delete()


def test_a_default_does_not_replace_a_choice_made_as_the_list_loads(ui, configs):
    configs(721, "scsi0: local:721/vm-721-disk-0.raw,size=1M\n")
    configs(722, "name: target\n")
    ui.go("guest/721/hardware")
    ui.row_action("scsi0", "Reassign to another guest")
    ui.field("Attach as").evaluate(PICK_WHEN_LISTED, "virtio0")
    ui.fill({"Target guest": "722"})
    expect(ui.field("Attach as").get_by_role("option", name="virtio0", exact=True)).to_be_attached()
    ui.wait_until_loaded()
    ui.page.evaluate("new Promise(resolve => requestAnimationFrame(() => setTimeout(resolve, 200)))")
    assert ui.field("Attach as").input_value() == "virtio0"


def test_a_member_that_was_briefly_offline_is_shown_online_again_without_an_event(ui, api):
    def status(route):
        route.fulfill(json={"success": 1, "data": [row | changes for row in rows]})

    rows = api.cluster.status.get()
    changes = {"online": 0}
    ui.page.route("**/events?*", lambda route: route.fulfill(status=204))
    ui.page.route("**/cluster/status", status)
    ui.go("datacenter/cluster")
    ui.page.reload()
    ui.main = ui.main.get_by_role("region", name="Members")
    expect(ui.row("n1")).to_contain_text("Offline")
    ui.page.wait_for_timeout(1500)  # until the reloads that follow a page load are over
    changes.clear()
    expect(ui.row("n1")).to_contain_text("Online", timeout=20_000)
