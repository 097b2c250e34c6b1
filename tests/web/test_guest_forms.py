"""Submits each form that adds or edits a part of a guest, and checks its effect."""

import re
import shutil

import pytest
from playwright.sync_api import expect
from web_guests import TEMPLATE, create_container, fill_wizard

from kvorum.v1.guest_pb2 import GUEST_KIND_VM

pytestmark = pytest.mark.soak

KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl a@b"
IMAGE = "local:import/cloud.raw"


@pytest.fixture
def image(lab):
    path = lab.node("n1").layout.disk / "var/lib/vz/import/cloud.raw"
    path.parent.mkdir(exist_ok=True)
    shutil.copy(lab.shared / "images/micro.raw", path)
    yield
    path.unlink()


@pytest.fixture
def vm(client, api):
    config = {"name": "forms", "memory": "32", "scsi0": "shared:0.001", "net0": "virtio,bridge=vmbr0"}
    client.tasks.wait(client.guests.create(710, GUEST_KIND_VM, config, node="n1"))
    yield api.nodes("n1").qemu(710)
    client.tasks.wait(client.guests.delete(710))


class Forms:
    """Submits a form, and compares the guest's options with patterns.

    Each comma-separated part of a pattern must match a property of the option. None stands for an absent option.
    """

    def __init__(self, ui, guest):
        self.ui, self.guest = ui, guest

    def check(self, **patterns):
        config = self.guest.config.get()
        for key, pattern in patterns.items():
            if pattern is None:
                assert key not in config
                continue
            for part in pattern.split(","):
                assert any(re.fullmatch(part, one) for one in str(config[key]).split(",")), f"{key}: {config[key]}"

    def add(self, item, values=None, /, **patterns):
        self.ui.add(("Add", item), values)
        self.check(**patterns)

    def edit(self, row, values=None, action="Edit", /, **patterns):
        self.ui.edit(re.compile(rf"^\s*{re.escape(row)}"), values, action)
        self.check(**patterns)


def test_vm_devices(ui, vm):
    forms = Forms(ui, vm)
    ui.go("guest/710/hardware")
    forms.edit("Memory", {"Memory (MiB)": 64, "Minimum memory (MiB)": 32}, memory="64", balloon="32")
    cpu = {"Cores": 2, "CPU type": "host", "Advanced": True, "CPU limit": 1.5, "CPU flags": ["+aes", "-pcid"]}
    forms.edit("Processors", cpu | {"Give each socket a NUMA node": True}, cores="2", cpulimit="1.5", numa="1")
    forms.check(cpu=r"host,flags=\+aes;-pcid")
    forms.edit("Firmware", {"Firmware": "ovmf"}, bios="ovmf")
    forms.edit("Machine", {"Machine": "pc-q35-7.2"}, machine="pc-q35-7.2")
    expect(ui.row("Machine")).to_contain_text("Q35, version 7.2")
    forms.edit("Display", {"Display": "qxl", "Video memory (MiB)": 32}, vga="qxl,memory=32")
    forms.edit("SCSI controller", {"SCSI controller": "virtio-scsi-single"}, scsihw="virtio-scsi-single")
    nic = {"VLAN tag": 7, "Advanced": True, "Multiqueue": 2, "Rate limit (MB/s)": 1.5}
    forms.add("Network device", nic, net1="virtio=.{17},bridge=vmbr0,tag=7,queues=2,rate=1.5,firewall=1")
    forms.edit("Network device (net1)", {"Model": "e1000", "VLAN tag": ""}, net1="e1000=.{17},queues=2")
    assert "tag=" not in vm.config.get()["net1"]
    forms.add("CD/DVD drive", sata0="none,media=cdrom")
    forms.add("Serial port", serial0="socket")
    forms.add("Random number generator", rng0="/dev/urandom")
    forms.add("Audio device", audio0="device=ich9-intel-hda,driver=none")
    forms.add("Watchdog", {"Action on expiry": "poweroff"}, watchdog="i6300esb,action=poweroff")
    forms.add("USB device", {"Choose from a list": "spice"}, usb0="host=spice")
    forms.add(
        "PCI device",
        {"Or a host device": "0000:7f:00.0", "PCI Express (Q35 only)": True},
        hostpci0="0000:7f:00.0,pcie=1",
    )
    forms.edit("PCI device", {}, "Remove", hostpci0=None)


def test_vm_disks(ui, vm, image):
    forms = Forms(ui, vm)
    ui.go("guest/710/hardware")
    disk = {"Size (GiB)": 0.01, "Format": "raw", "Advanced": True, "Cache": "writeback", "SSD emulation": True}
    forms.add("Disk", disk, scsi1=r"shared:710/\S+\.raw,cache=writeback,discard=on,ssd=1")
    forms.add("Disk from an image", {"Disk image": IMAGE, "Bus": "virtio"}, virtio0="shared:710/.*,size=1M")
    forms.add("EFI disk", efidisk0="shared:710/.*,pre-enrolled-keys=1")
    forms.add("TPM", tpmstate0="shared:710/.*,version=v2.0")
    forms.edit(
        "Disk (scsi1)",
        {"Include in backups": False, "Advanced": True, "Read limit (MB/s)": 2.5},
        scsi1="backup=0,mbps_rd=2.5",
    )
    expect(ui.row("scsi1")).to_contain_text("Not in backups")
    forms.edit("Disk (virtio0)", {"Size to add (GiB)": 0.5}, "Resize", virtio0="size=513M")
    move = {"Storage": "local", "Format": "qcow2", "Delete the original afterwards": True}
    forms.edit("Disk (scsi1)", move, "Move to another storage", scsi1=r"local:710/\S+\.qcow2,backup=0", unused0=None)
    forms.edit("Disk (scsi1)", {}, "Detach", scsi1=None, unused0="local:710/.*")
    forms.edit("Unused disk", {"Bus": "sata"}, "Attach", sata0="local:710/.*", unused0=None)
    forms.edit("Disk (sata0)", {}, "Detach", unused0="local:710/.*")
    ui.row_action("Unused disk", "Delete")
    expect(ui.dialog).to_contain_text(re.compile(r"VM 710 \(forms\).*vm-710-disk-\d.qcow2 on local"))
    ui.submit()
    forms.check(unused0=None)
    ui.main.get_by_label("Raw text").check()
    expect(ui.row("scsi0")).to_contain_text(f"scsi0: {vm.config.get()['scsi0']}")


def test_vm_options_and_cloud_init(ui, vm, lab):
    forms = Forms(ui, vm)
    vm.config.put(boot="nc", bootdisk="scsi0", keyboard="de")
    ui.go("guest/710/options")
    expect(ui.row("Boot order")).to_contain_text("net0, then scsi0")
    ui.row_action("Boot order", "Edit")
    ui.click("Move scsi0 up")
    ui.submit()
    forms.check(boot="order=scsi0;net0")
    forms.edit("Boot order", {"Boot order": ["net0"]}, boot="order=net0")
    forms.edit("Name", {"Name": "renamed"}, name="renamed")
    forms.edit("Tags", {"Tags": ["prod", "web", "prod"]}, tags="prod;web")
    forms.edit("Start at boot", {"Start at boot": True}, onboot="1")
    forms.edit("Start order", {"Order": 2, "Delay after start (s)": 30}, startup="order=2,up=30")
    forms.edit("Operating system", {"Operating system": "win10"}, ostype="win10")
    forms.edit("QEMU guest agent", {"QEMU guest agent": True}, agent="1")
    forms.edit("Hotplug", {"Hotplug": ["Disabled"]}, hotplug="0")
    forms.edit("Keyboard", {"Keyboard": "fr"}, keyboard="fr")
    for label, key in {"Tablet pointer": "tablet", "Hardware virtualization": "kvm", "ACPI": "acpi"}.items():
        forms.edit(label, {label: False}, **{key: "0"})
    for value in (True, False):
        forms.edit("Protection", {"Protection": value}, protection=str(int(value)))
    ui.add("Set another option", {"Option": "localtime", "Value": 1})
    forms.check(localtime="1")

    ui.go("guest/710/cloud-init")
    ui.add("Add cloud-init drive")
    forms.edit("User", {"User": "debian"}, ciuser="debian", scsi1=".*cloudinit.*")
    forms.edit("Password", {"Password": "secret-word"}, cipassword=r"\*+")
    forms.edit("SSH public keys", {"SSH public keys": KEY}, sshkeys="ssh-ed25519%20AAAA.*")
    forms.edit("DNS", {"DNS servers": ["192.0.2.1", "192.0.2.2"]}, nameserver="192.0.2.1 192.0.2.2")
    address = {"IPv4 address": "192.0.2.10/24", "IPv4 gateway": "192.0.2.1", "IPv6 address": "2001:db8::10/64"}
    forms.edit("IP configuration", address, ipconfig0="ip=192.0.2.10/24,gw=192.0.2.1,ip6=2001:db8::10/64")
    forms.edit("Upgrade packages", {"Upgrade packages": False}, ciupgrade="0")
    snippet = lab.node("n1").layout.disk / "var/lib/vz/snippets/u.yaml"
    snippet.parent.mkdir(exist_ok=True)
    snippet.write_text("#cloud-config\n")
    forms.edit("Custom snippets", {"User data": "local:snippets/u.yaml"}, cicustom="user=local:snippets/u.yaml")
    snippet.unlink()


def test_container(ui, api, client):
    create_container(client, 711, rootfs="shared:0.05", unprivileged="1")
    forms = Forms(ui, api.nodes("n1").lxc(711))
    ui.go("guest/711/hardware")
    forms.edit("Memory", {"Memory (MiB)": 128, "Swap (MiB)": 0}, memory="128", swap="0")
    forms.edit("Processors", {"Cores": 1}, cores="1")
    forms.edit("Root disk", {"Mount options": ["noatime", "nodev"]}, rootfs="mountoptions=noatime;nodev")
    forms.add(
        "Mount point",
        {"Size (GiB)": 0.02, "Path in the container": "/data"},
        mp0="shared:711/.*,mp=/data,backup=1",
    )
    forms.edit("Mount point", {"Read-only": True}, mp0="ro=1")
    forms.add("Network device", {"IPv4 address": "dhcp"}, net0="name=eth0,firewall=1,ip=dhcp")
    forms.add("Host device", {"Path": "/dev/null"}, dev0="/dev/null")
    ui.go("guest/711/options")
    forms.edit("Hostname", {"Hostname": "box"}, hostname="box")
    forms.edit("DNS", {"DNS domain": "example.org"}, searchdomain="example.org")
    forms.edit("Console mode", {"Console mode": "tty"}, cmode="tty")
    forms.edit("Features", {"Nesting": True}, features="nesting=1")
    client.tasks.wait(client.guests.delete(711))


def test_snapshots(ui, vm):
    ui.go("guest/710/snapshots")
    ui.add("Take snapshot", {"Name": "first"})
    ui.edit("first", {"Description": "Größe"}, "Edit description")
    assert vm.snapshot("first").config.get()["description"].strip() == "Größe"
    vm.config.put(memory=48)
    ui.row_action("first", "Roll back")
    expect(ui.dialog).to_contain_text(re.compile(r"VM 710 \(forms\).*vm-710-disk-0.qcow2 on shared"))
    ui.submit()
    assert vm.config.get()["memory"] == "32"
    ui.edit("first", action="Delete")
    assert [one["name"] for one in vm.snapshot.get()] == ["current"]


def test_wizards(ui, api, client, image):
    ui.menu("Create", "Virtual machine")
    fill_wizard(ui, {"ID": 712, "Node": "n1", "Recover on another node after a failure (HA)": True}, {})
    ui.fill({"Advanced": True, "Disk image": IMAGE, "SSD emulation": True})
    ui.click("Add another disk")
    second = {"Storage": "local", "Size (GiB)": 0.01, "Format": "raw", "Cache": "writeback"}
    fill_wizard(ui, {f"{label} of disk 2": value for label, value in second.items()}, {"Memory (MiB)": 64}, {})
    expect(ui.dialog).to_contain_text("cannot fail over while it has a disk or ISO image on local")
    ui.submit()
    Forms(ui, api.nodes("n1").qemu(712)).check(
        scsi0="shared:712/.*,size=1M,ssd=1",
        scsi1=r"local:712/\S+\.raw,cache=writeback",
        boot="order=scsi0;ide2;net0",
    )
    ui.wait_for("async () => (await fetch('/api2/extjs/cluster/ha/resources/vm:712').then(r => r.json())).success")
    assert api.cluster.ha.resources("vm:712").get()["state"] == "stopped"
    api.cluster.ha.resources("vm:712").delete()
    client.tasks.wait(client.guests.delete(712))

    ui.menu("Create", "Container")
    login = {"Template": TEMPLATE, "Root password": "secret-word", "Repeat password": "secret-word"}
    fill_wizard(
        ui, {"ID": 713, "Node": "n1", "Tags": ["web"]}, login, {"Size (GiB)": 0.05}, {"IPv4 address": "192.0.2.5/24"}
    )
    expect(ui.dialog).not_to_contain_text("secret-word")
    ui.submit()
    Forms(ui, api.nodes("n1").lxc(713)).check(tags="web", net0="firewall=1,ip=192.0.2.5/24")
    client.tasks.wait(client.guests.delete(713))


def test_backup_job(ui, api):
    job = api.cluster.backup("forms")
    ui.go("datacenter/backups")
    ui.click("Add backup job")
    ui.fill({"Name": "forms", "Preset": "yearly", "Retention": {"Daily": "7,5"}})
    expect(ui.dialog).to_contain_text(re.compile(r"Next runs: .*Jan"))
    ui.click("Add", ui.dialog)
    ui.expect_error("Retention", "daily")
    ui.submit({"Retention": {"Daily": 7, "Last": 2}})
    assert (job.get()["schedule"], job.get()["prune-backups"]) == ("yearly", {"keep-last": "2", "keep-daily": "7"})
    ui.row_action("forms", "Edit")
    expect(ui.field("Daily")).to_have_value("7")
    ui.submit({"Keep all backups": True})
    assert job.get()["prune-backups"] == {"keep-all": "1"}
    job.delete()
