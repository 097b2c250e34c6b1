"""Forms refuse what they cannot parse, keep what was typed, and name what they destroy."""

import re

import pytest
from playwright.sync_api import expect
from web_guests import create_container, fill_wizard

from kvorum.v1.guest_pb2 import GUEST_KIND_VM

NIC = "virtio=02:00:00:00:07:00,bridge=vmbr0,tag=20"


@pytest.fixture
def new_vm(client, api):
    """Return a function that creates a VM with a tiny disk and returns its config resource."""
    made = []

    def create(vmid, **options):
        config = {"memory": "32", "scsi0": "shared:0.001", **options}
        client.tasks.wait(client.guests.create(vmid, GUEST_KIND_VM, config, node="n1"))
        made.append(vmid)
        return api.nodes("n1").qemu(vmid).config

    yield create
    for vmid in made:
        client.tasks.wait(client.guests.delete(vmid))


def type_keys(ui, label, text):
    """Type as a user does. `fill` refuses text that a browser's number input would drop."""
    ui.field(label).clear()
    ui.field(label).press_sequentially(text)


def test_a_number_that_does_not_parse_is_refused_at_its_field(ui, new_vm):
    config = new_vm(700, net0=NIC)
    before = config.get()
    ui.go("guest/700/hardware")
    ui.row_action("net0", "Edit")
    for text in ("20-30", "1e2", "2.5"):
        type_keys(ui, "VLAN tag", text)
        ui.click("Save")
        ui.expect_error("VLAN tag", "whole number")
    ui.click("Cancel")
    ui.row_action("scsi0", "Resize")
    type_keys(ui, "Size to add (GiB)", "1,5")
    ui.click("Resize", ui.dialog)
    ui.expect_error("Size to add (GiB)", "1.5")
    assert config.get() == before
    type_keys(ui, "Size to add (GiB)", " 1.5")
    expect(ui.dialog).to_contain_text("from 1 MiB to 1.501 GiB")


def test_a_server_error_is_shown_at_the_one_field_that_caused_it(ui, new_vm):
    config = new_vm(701, net0=NIC)
    ui.go("guest/701/hardware")
    ui.row_action("net0", "Edit")
    ui.fill({"Advanced": True, "MAC address": "01:00:00:00:07:01", "VLAN trunks": ["10", "30-40"]})
    ui.click("Save")
    ui.expect_error("MAC address", "unicast")
    expect(ui.dialog.locator("[aria-invalid=true]")).to_have_count(1)
    ui.submit({"MAC address": "02:00:00:00:07:01"})
    expect(ui.page.locator(".toasts")).to_contain_text("saved")
    assert config.get()["net0"] == "virtio=02:00:00:00:07:01,bridge=vmbr0,tag=20,trunks=10;30-40"


@pytest.mark.soak
def test_restore_names_the_guest_that_it_overwrites(ui, api, client, new_vm):
    new_vm(702, name="source")
    victim = new_vm(703, name="victim")
    client.tasks.wait(api.nodes("n1").qemu(703).snapshot.post(snapname="precious"))
    client.tasks.wait(api.nodes("n1").vzdump.post(vmid=702, storage="shared", **{"notes-template": "of 702"}))
    ui.go("storage/n1/shared/backups")
    ui.row_action("of 702", "Restore")
    ui.fill({"Guest ID": 702})
    expect(ui.dialog).to_contain_text("This overwrites VM 702 (source)")
    ui.fill({"Enter 702 to confirm": 702, "Guest ID": 703})
    for text in ("This overwrites VM 703 (victim)", "vm-703-disk-0.qcow2 on shared", "Snapshot precious"):
        expect(ui.dialog).to_contain_text(text)
    ui.click("Restore", ui.dialog)
    ui.expect_error("Enter 703 to confirm", "required")
    assert victim.get()["name"] == "victim"
    ui.submit(
        {
            "Enter 703 to confirm": 703,
            "Name": "restored",
            "Advanced": True,
            "Memory (MiB)": 48,
            "Bandwidth limit (MiB/s)": 50,
        }
    )
    assert (victim.get()["name"], victim.get()["memory"]) == ("restored", "48")
    ui.edit("of 702", action="Delete")


def test_unprivileged_cannot_be_switched(ui, api, client):
    create_container(client, 704, unprivileged="1", rootfs="shared:0.05")
    ui.go("guest/704/options")
    expect(ui.row("Unprivileged").get_by_role("button")).to_be_disabled()
    with pytest.raises(Exception, match="wrong owners"):
        api.nodes("n1").lxc(704).config.put(unprivileged=0)
    client.tasks.wait(client.guests.delete(704))


def test_free_space_is_the_available_space(ui, api):
    rows = api.cluster.resources.get()
    shared = next(row for row in rows if row["id"] == "storage/n1/shared")
    assert 0 < shared["avail"] <= shared["maxdisk"] - shared["disk"]
    # Reserved blocks are neither used nor available.
    shared |= {"maxdisk": 300 * 2**30, "disk": 80 * 2**30, "avail": 70 * 2**30}
    ui.page.route("**/cluster/resources*", lambda route: route.fulfill(json={"success": 1, "data": rows}))
    ui.page.reload()
    ui.menu("Create", "Virtual machine")
    fill_wizard(ui, {"Node": "n1"}, {})
    expect(ui.field("Storage")).to_contain_text("shared (70 GiB free)")
    ui.page.unroute_all(behavior="ignoreErrors")


def test_the_wizard_checks_each_step_and_keeps_what_was_typed(ui):
    ui.menu("Create", "Virtual machine")
    ui.fill({"Name": "My first VM", "Tags": ["prod", "größe"]})
    for button in ("Next", "Review"):
        ui.click(button)
        expect(ui.dialog.locator("[aria-current=step]")).to_have_text("General")
        ui.expect_error("Name", "letters, digits, hyphens and dots")
    ui.expect_error("Tags", "größe")
    ui.field("Tags").clear()
    fill_wizard(ui, {"Name": "first", "Node": "n1"}, {}, {"Size (GiB)": 5}, {"Memory (MiB)": 777})
    expect(ui.field("Firewall")).to_be_checked()
    ui.click("System")
    ui.fill({"Operating system": "win11"})
    # A browser lets a page cancel only the first of several Escapes.
    ui.dialog.evaluate("dialog => dialog.addEventListener('close', () => { dialog.dataset.wasClosed = 1 })")
    for _ in range(3):
        ui.page.keyboard.press("Escape")
    ui.click("Keep editing")
    assert ui.dialog.get_attribute("data-was-closed") is None, "keys are lost while the dialog is closed"
    ui.click("Review")
    for text in ("(first) will be created on n1", "777 MiB", "5 GiB on shared", "UEFI (OVMF)", "prod"):
        expect(ui.dialog).to_contain_text(text)
    ui.check_accessibility()
    ui.page.keyboard.press("Escape")
    ui.click("Discard")
    expect(ui.page.get_by_role("dialog")).to_have_count(0)


@pytest.mark.soak
def test_the_wizard_finds_an_iso_on_another_node_and_avoids_maintenance(ui, api, lab, tmp_path):
    iso = tmp_path / "installer.iso"
    iso.write_bytes(bytes(4096))
    ui.go("node/n1")
    ui.menu("Create", "Virtual machine")
    fill_wizard(ui, {"Name": "kept"})
    ui.add(("Add a file to n1", "Upload to local"), {"File": iso})
    expect(ui.field("ISO image")).to_have_value("local:iso/installer.iso")

    ui.click("Back")
    fill_wizard(ui, {"Node": "n2"})
    ui.expect_error("ISO image", "not available")
    expect(ui.dialog).to_contain_text("n1 has installer.iso")
    ui.click("Create on n1")
    ui.click("Review")
    expect(ui.dialog).to_contain_text(re.compile("kept.*on n1.*installer.iso on local"))
    ui.click("Cancel")
    ui.click("Discard")
    api.nodes("n1").storage("local").content("local:iso/installer.iso").delete()

    status = api.cluster.ha.status.details.get() | {"nodes": [{"name": "nodes/n1", "maintenance": 1}]}
    ui.page.route("**/cluster/ha/status/details*", lambda route: route.fulfill(json={"success": 1, "data": status}))
    ui.menu("Create", "Virtual machine")
    expect(ui.field("Node")).to_contain_text("n1 (in maintenance)")
    expect(ui.field("Node")).not_to_have_value("n1")
    ui.page.unroute_all(behavior="ignoreErrors")
