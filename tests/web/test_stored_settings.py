"""Edit forms on settings that were written elsewhere, and actions that the server would refuse."""

import re

import pytest
from playwright.sync_api import expect

from kvorum.v1.guest_pb2 import GUEST_KIND_VM

pytestmark = pytest.mark.soak


@pytest.fixture
def vm(client, api):
    config = {"name": "stored", "memory": "32", "scsi0": "shared:0.001,format=raw"}
    client.tasks.wait(client.guests.create(720, GUEST_KIND_VM, config, node="n1"))
    yield (vm := api.nodes("n1").qemu(720))
    vm.config.put(protection=0)
    client.tasks.wait(client.guests.delete(720))


def row(label):
    return re.compile(rf"^\s*{re.escape(label)}")


def properties(vm, key):
    return set(vm.config.get()[key].split(","))


def test_an_edit_keeps_the_properties_that_have_no_field(ui, vm):
    volume = vm.config.get()["scsi0"]
    vm.config.put(
        scsi0=f"{volume},aio=threads,serial=WD-1234,wwn=0x5000c500a1b2c3d4,mbps_rd_max=90,mbps_rd=30,backup=no",
        net0="e1000-82545em=BC:24:11:00:00:01,bridge=vmbr9,trunks=10;20-30,mtu=1,rate=12.5,link_down=1",
        cpu="cputype=host,hidden=1,flags=+aes;-pcid,hv-vendor-id=kvorum",
        agent="enabled=1,fstrim_cloned_disks=1,type=isa",
        startup="3,up=30",
    )
    edits = [
        ("hardware", "Disk (scsi0)", {"Cache": "writeback"}, "scsi0", {"cache=writeback"}),
        ("hardware", "Network device", {"VLAN tag": 5}, "net0", {"tag=5"}),
        ("hardware", "Processors", {"CPU type": "max"}, "cpu", {"cputype=host", "max"}),
        ("options", "QEMU guest agent", {"QEMU guest agent": False}, "agent", {"enabled=1", "0"}),
        ("options", "Start order", {"Order": 4}, "startup", {"3", "order=4"}),
    ]
    for page, label, values, key, difference in edits:
        before = properties(vm, key)
        ui.go(f"guest/720/{page}")
        ui.edit(row(label), values)
        assert properties(vm, key) ^ before == difference


def test_a_usb_device_without_its_property_name_is_edited(ui, vm):
    vm.config.put(usb0="046d:c52b,usb3=1")
    ui.go("guest/720/hardware")
    ui.row_action(row("USB device"), "Edit")
    assert ui.field("Or a host device").input_value() == "046d:c52b"
    ui.submit({"Or a host device": "1-2"})
    assert properties(vm, "usb0") == {"host=1-2", "usb3=1"}


def test_an_edit_does_not_fill_in_a_property_that_was_left_out(ui, vm):
    vm.config.put(net0="virtio=BC:24:11:00:00:01")
    ui.go("guest/720/hardware")
    ui.edit(row("Network device"), {"Advanced": True, "Disconnected": True})
    assert properties(vm, "net0") == {"virtio=BC:24:11:00:00:01", "link_down=1"}


def test_hotplug_1_stands_for_the_default_devices(ui, vm):
    vm.config.put(hotplug="1")
    ui.go("guest/720/options")
    ui.edit(row("Hotplug"), {"Hotplug": ["cpu"]})
    assert properties(vm, "hotplug") == {"network", "disk", "usb", "cpu"}


def test_a_comma_does_not_start_another_property(ui, vm):
    vm.config.put(net0="virtio=BC:24:11:00:00:01,bridge=vmbr0")
    ui.go("guest/720/hardware")
    ui.row_action(row("Network device"), "Edit")
    with pytest.raises(AssertionError, match="comma"):
        ui.submit({"Advanced": True, "MAC address": "BC:24:11:00:00:02,tag=5"})


def test_a_job_from_proxmox_keeps_its_options_and_drops_a_hidden_selection(ui, api, vm):
    options = {"prune-backups": "keep-daily=7,keep-last=1", "performance": "max-workers=4", "exclude-path": ["/a b"]}
    api.cluster.backup.post(id="stored", schedule="yearly", storage="shared", all=1, exclude="720", **options)
    job = api.cluster.backup("stored")
    try:
        before = job.get()
        ui.go("datacenter/backups")
        ui.edit("yearly", {"Schedule": "12-31"})
        after = job.get()
        assert {name for name in before if before[name] != after.get(name)} <= {"schedule", "next-run", "digest"}
        ui.row_action("12-31", "Edit")
        ui.dialog.locator("[name=all]").uncheck()
        with pytest.raises(AssertionError, match="exactly one"):
            ui.submit()
    finally:
        job.delete()


def test_a_rule_that_becomes_a_group_drops_its_hidden_fields(ui, api, vm):
    api.cluster.firewall.groups.post(group="stored")
    vm.firewall.rules.post(type="in", action="ACCEPT", source="192.0.2.0/24", proto="tcp", dport="22", enable=0)
    try:
        ui.go("guest/720/firewall")
        ui.row_action("192.0.2.0/24", "Edit")
        ui.fill({"Type": "group"})
        ui.submit({"Action": "stored"})
        rule = vm.firewall.rules(0).get()
        assert (rule["type"], rule["action"], rule["enable"], rule.get("source")) == ("group", "stored", 0, None)
    finally:
        vm.firewall.rules(0).delete()
        api.cluster.firewall.groups("stored").delete()


def is_refused(ui, reason):
    expect(ui.dialog).to_contain_text(reason, timeout=15_000)
    expect(ui.dialog.locator("[type=submit]")).to_be_disabled()
    ui.click("Cancel")


def test_a_snapshot_of_a_host_disk_is_not_offered(ui, vm):
    vm.config.put(scsi1="/dev/null")
    ui.go("guest/720/snapshots")
    ui.click("Take snapshot", ui.main)
    is_refused(ui, "scsi1 is the host path")


def test_a_protected_guest_offers_no_loss_of_a_disk(ui, client, vm):
    client.tasks.wait(client.backups.create({"vmid": "720", "storage": "shared", "notes-template": "kept"}))
    vm.config.put(protection=1)
    ui.go("guest/720/hardware")
    ui.click("More actions", ui.row("scsi0"))
    for action in ("Detach", "Reassign"):
        expect(ui.page.get_by_role("menuitem", name=action)).to_be_disabled(timeout=5000)
    ui.page.keyboard.press("Escape")
    ui.go("guest/720/backups")
    ui.row_action("kept", "Restore")
    ui.fill({"Guest ID": 720})
    is_refused(ui, "is protected")
    ui.edit("kept", action="Delete")
