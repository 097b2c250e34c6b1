"""Menus, the guest list, search, the Summary, backups across storages, obstacles to migration, and dead nodes."""

import re
from contextlib import suppress

import pytest
from playwright.sync_api import expect
from proxmoxer import ResourceException
from web_guests import create_container, create_vm
from web_ui import PHONE

from kvorum.errors import NotFound

LAPTOP = {"width": 1366, "height": 700}
LONG = "prod-postgresql-primary-frankfurt-cluster-{:02}"
LISTED = range(700, 716)
VISIBLE_ROWS = """rows => rows.filter(row => {
    const box = row.getBoundingClientRect();
    return [box.top + 2, box.bottom - 2].every(y => row.contains(document.elementFromPoint(box.left + 60, y)));
}).length"""


def config_path(vmid):
    return f"nodes/n1/qemu-server/{vmid}.conf"


@pytest.fixture(scope="module")
def listed(client):
    """Stopped VMs without disks. The first has addresses and notes, and the second a stale lock."""
    extra = {
        700: "#Invoices of the Zürich office\nipconfig0: ip=192.0.2.77/24\nnet0: virtio=BC:24:11:AB:CD:EF,bridge=vmbr0\n",
        701: "lock: snapshot\n",
    }
    for vmid in LISTED:
        text = f"{extra.get(vmid, '')}name: {LONG.format(vmid - 700)}\nmemory: 32\ntags: prod\n"
        client.store.write(config_path(vmid), text.encode(), parents=True)
    yield
    for vmid in LISTED:
        client.store.delete(config_path(vmid))


@pytest.fixture
def remove(client):
    """A list of guests to delete after the test."""
    vmids = []
    yield vmids
    for vmid in vmids:
        with suppress(NotFound):
            client.tasks.wait(client.guests.stop(vmid))
            client.tasks.wait(client.guests.delete(vmid, purge=True))


def menu_item(ui, name):
    return ui.page.get_by_role("menuitem", name=re.compile(f"^{name}"))


def search(ui, query):
    if not ui.dialog.is_visible():
        ui.page.keyboard.press("Control+k")
    ui.dialog.get_by_role("combobox").fill(query)
    return ui.dialog.get_by_role("option")


def test_a_laptop_shows_twelve_guests_and_a_phone_keeps_their_fields(ui, listed):
    ui.page.set_viewport_size(LAPTOP)
    ui.page.locator(".task-panel > button").click()
    ui.go("datacenter/guests")
    expect(ui.row(LONG.format(15))).to_have_count(1)
    assert ui.main.locator("tbody tr").evaluate_all(VISIBLE_ROWS) >= 12
    table = ui.main.locator(".table")
    assert table.evaluate("table => table.scrollWidth <= table.clientWidth")

    ui.click("Columns")
    ui.page.get_by_role("menuitemcheckbox", name="IP address").click()
    ui.page.reload()
    expect(ui.row(LONG.format(0))).to_contain_text("192.0.2.77")

    tree = ui.page.get_by_role("tree")
    end = tree.get_by_title(f"700 {LONG.format(0)}").get_by_text("cluster-00", exact=True)
    expect(end).to_be_in_viewport(ratio=0.99)
    width = tree.bounding_box()["width"]
    ui.page.get_by_role("separator", name="Width of the tree").press("ArrowRight")
    assert tree.bounding_box()["width"] > width

    ui.page.set_viewport_size(PHONE)
    for text in ("192.0.2.77", "prod"):
        expect(ui.row(LONG.format(0)).get_by_text(text, exact=True)).to_be_visible()
    assert table.evaluate("table => table.scrollWidth <= table.clientWidth")


def test_a_stale_lock_disables_actions_and_is_removed_from_the_menu(ui, api, listed):
    row = ui.page.get_by_role("treeitem", name=f"701 {LONG.format(1)}")
    ui.go("guest/701/summary")
    row.click(button="right")
    expect(menu_item(ui, "Start")).to_be_disabled()
    expect(menu_item(ui, "Start")).to_contain_text("The guest is locked (snapshot)")
    ui.page.keyboard.press("Escape")
    expect(ui.page.get_by_role("menuitem")).to_have_count(0)
    ui.page.get_by_role("tree").press("Shift+F10")
    expect(menu_item(ui, "Unlock")).to_be_focused()
    ui.page.keyboard.press("Enter")
    ui.submit()
    assert "lock" not in api.nodes("n1").qemu(701).config.get()
    ui.go("datacenter/guests")
    ui.row(LONG.format(1)).click(button="right")
    expect(menu_item(ui, "Start")).to_be_enabled()
    menu_item(ui, "Console").click()
    expect(ui.main).to_contain_text("The console connects when it starts")


def test_search_finds_addresses_notes_pages_and_actions(ui, listed):
    for query, reason in [("192.0.2.77", "IP: 192"), ("bc-24-11-ab-cd-ef", "MAC: BC"), ("zürich", "Notes: Invoices")]:
        expect(search(ui, query)).to_have_text([re.compile(f"700 prod.*{reason}")])
    expect(search(ui, "network").filter(has_text="Network").first).to_contain_text("n1")
    expect(search(ui, "snapshot").filter(has_text="Snapshots").first).to_be_visible()
    search(ui, "702 snapshot").filter(has_text="Take snapshot").click()
    expect(ui.dialog).to_contain_text("Snapshot VM 702")


def test_search_and_addresses_leave_out_the_guests_of_others(api, port, listed):
    api.access.users.post(userid="seeker@pve", password="seeker-password")
    api.access.acl.put(path="/vms/715", users="seeker@pve", roles="PVEAuditor")
    seeker = type(api)("127.0.0.1", port=port, user="seeker@pve", password="seeker-password", verify_ssl=False)
    assert [one["vmid"] for one in seeker.cluster.search.get(query="postgresql", limit=1)] == [715]
    assert seeker.cluster.search.get(query="192.0.2.77") == seeker.nodes("n1")("guest-addresses").get() == []
    with pytest.raises(ResourceException, match="403"):
        seeker.nodes("n1").qemu(715).screenshot.get()
    api.access.users("seeker@pve").delete()


def test_an_error_has_a_link_instead_of_a_command(ui, api, listed):
    ui.go("guest/703/summary")
    ui.menu("More", "Delete")
    ui.fill({"Enter 703 to confirm": 703, "Also remove it from HA": False})
    api.cluster.ha.resources.post(sid="vm:703", state="disabled")
    try:
        alert = ui.dialog.locator(".notice").last
        expect(alert).to_contain_text("Remove the guest from HA first.")
        expect(ui.dialog.get_by_role("button", name="Delete", exact=True)).to_be_disabled()
        expect(alert).not_to_contain_text("kvorum")
        expect(alert.get_by_role("link")).to_have_attribute("href", "#/datacenter/ha")
    finally:
        api.cluster.ha.resources("vm:703").delete()


@pytest.mark.soak
def test_summary_shows_the_screen_devices_and_addresses(ui, api, client, remove):
    remove += [720, 721]
    create_vm(client, 720, net0="virtio,bridge=vmbr0", start=True)
    create_container(client, 721, net0="name=eth0,bridge=vmbr0,ip=manual", start=True)
    client.tasks.wait(api.nodes("n1").qemu(720).snapshot.post(snapname="installed"))
    ui.go("guest/720/summary")
    canvas = ui.main.get_by_role("link", name="Open the console").locator("canvas")
    expect(canvas).to_have_attribute("width", re.compile("[1-9]"))
    for text in ("on shared", "on vmbr0", "installed", "Memory in the VM", "Memory on the node"):
        expect(ui.main).to_contain_text(text)
    ui.check_accessibility()
    ui.menu("More", "Pause")
    ui.submit()
    expect(ui.page.locator(".task-panel")).to_contain_text("Pause VM 720")
    ui.click("Resume", ui.header)

    assert [*client.containers.run(721, ["ip", "address", "add", "192.0.2.21/24", "dev", "eth0"])][-1].exit_code == 0
    expect(search(ui, "192.0.2.21")).to_have_text([re.compile("721.*IP: 192.0.2.21")])


@pytest.mark.soak
def test_a_forgotten_iso_is_ejected_for_migration_and_maintenance(ui, api, client, tmp_path, remove):
    (iso := tmp_path / "forgotten.iso").write_bytes(bytes(1 << 20))
    with iso.open("rb") as file:
        api.nodes("n2").storage("local").upload.post(content="iso", filename=file)
    for vmid in (730, 731, 732):
        remove.append(vmid)
        create_vm(client, vmid, node="n2", name=f"setup{vmid}", ide2="local:iso/forgotten.iso,media=cdrom", start=True)
    ui.go("guest/730/summary")
    ui.click("Migrate", ui.header)
    ui.click("Eject", ui.dialog)
    expect(ui.dialog).to_contain_text("preflight check passed")
    ui.submit({"Target node": "n1"})
    assert api.nodes("n1").qemu(730).config.get()["ide2"] == "none,media=cdrom"

    ui.go("guest/732/summary")
    api.cluster.ha.resources.post(sid="vm:732")
    expect(ui.main.locator(".facts").first).to_contain_text("Started")
    ui.go("node/n2/maintenance")
    for name in ("setup731", "setup732"):
        expect(ui.row(name).get_by_text("forgotten.iso")).to_have_count(1)
        ui.click("Eject", ui.row(name))
        expect(ui.row(name)).to_contain_text("Moves to")
    ui.click("Start maintenance")
    ui.submit()
    expect(ui.main).to_contain_text("No guests are on n2")
    assert all(client.guests.get(vmid).node != "nodes/n2" for vmid in (731, 732))
    ui.go("guest/732/summary")
    ui.menu("More", "Manage HA")
    ui.submit({"Requested state": "remove"})
    assert "vm:732" not in [one["sid"] for one in api.cluster.ha.resources.get()]
    api.nodes("n2").maintenance.put(enabled=0)


@pytest.mark.soak
def test_a_dead_nodes_guest_says_so_and_keeps_its_backups(ui, client, lab, remove):
    create_vm(client, 740, node="n3", name="stranded")
    remove.append(740)
    ui.go("guest/740/backups")
    for storage in ("local", "shared"):
        ui.click("Back up now")
        ui.submit({"Storage": storage, "Notes": f"copy-{storage}"})
    expect(ui.row("copy-local")).to_contain_text("local on n3")
    ui.row_action("copy-shared", "Verify")
    ui.submit()
    expect(ui.row("copy-shared")).to_contain_text("Verified")
    expect(ui.row("copy-local")).to_contain_text("Not verified")

    lab.node("n3").kill()
    try:
        expect(ui.main).to_contain_text("Backups in local on n3 cannot be listed")
        expect(ui.row("copy-shared")).to_contain_text("Verified")
        ui.go("guest/740/summary")
        ui.main.get_by_text("Recovery steps").click()
        expect(ui.main).to_contain_text("restore a backup as a new guest")
        for name in ("Shut down", "Console", "Migrate"):
            button = ui.header.get_by_role("button", name=name)
            expect(button).to_be_disabled()
            expect(button).to_have_attribute("title", "Node n3 is offline")
    finally:
        lab.node("n3").start()
    expect(ui.header.get_by_role("button", name="Start")).to_be_enabled()
