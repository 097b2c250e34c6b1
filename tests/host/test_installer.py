"""The installer image turns bare machines into a cluster without a question.

n1 has UEFI with Secure Boot, a CD and an empty NVMe disk, and creates the cluster. n2 has BIOS, a USB stick, a serial console
and two disks with an earlier installation, and joins.
"""

import json
import mmap
import os
import tomllib

import pytest

from lab.images import micro

from host import guests
from host.bare_metal import Machine, Switch
from host.group import ROOT, STATE, SUITE, destroy, output
from host.machine import wait_for

pytestmark = pytest.mark.skipif(SUITE != "trixie", reason="the image installs Debian 13")

FIRST = """
[global]
keyboard = "de"
country = "at"
fqdn = "n1.example.org"
timezone = "Europe/Vienna"
root-password = "{password}"
root-ssh-keys = ["{key}"]

[network]
source = "from-answer"
cidr = "10.0.2.11/24"
gateway = "10.0.2.2"
dns = "10.0.2.3"
filter.ID_NET_NAME_MAC = "*{mac}"

[disk-setup]
filesystem = "ext4"
disk-list = ["nvme0n1"]

[cluster]
create = "test"
"""
SECOND = """
[global]
fqdn = "n2"
root-password-hashed = "{hashed}"
root-ssh-keys = ["{key}"]
reboot-mode = "power-off"

[disk-setup]
filter.ID_SERIAL_SHORT = "pick-*"

[cluster]
join = "10.0.2.11"
token = "{token}"
"""
IDENTITY = "cat /etc/machine-id /etc/ssh/ssh_host_*_key.pub /etc/iscsi/initiatorname.iscsi | cut -d' ' -f1,2"


def build_image(path, **variables):
    output("env", *(f"{name}={value}" for name, value in variables.items()), ROOT / "packaging/build-iso", path)
    return path


def holds(disk, text):
    """Return whether a text is anywhere on a sparse raw disk, also in a deleted file."""
    with disk.open("rb") as stream, mmap.mmap(stream.fileno(), 0, access=mmap.ACCESS_READ) as content:
        extents = json.loads(output("qemu-img", "map", "-U", "-f", "raw", "--output=json", disk))
        spans = ((row["start"], row["start"] + row["length"]) for row in extents if row["data"])
        return any(content.find(text.encode(), *span) >= 0 for span in spans)


def complaints(host):
    checks = json.loads(host.attempt("kvorum --timeout 120 doctor -o json").stdout)
    return [check for check in checks if check["status"] != "ok"]


def assert_is_healthy(host, *expected_warnings):
    host.wait_until_booted()
    assert host.run("systemctl --failed --no-legend") == ""
    assert host.run("systemctl is-active chrony; dpkg --audit; ls /var/lib | grep first-boot || true") == "active"
    assert host.attempt("grep -r unsafe-io /etc/dpkg").stdout == ""
    assert host.run("cat /sys/class/net/vmbr0/address") == host.mac("0")
    # The LAN has no time server, and the machine has no IOMMU.
    expected = ("time", "iommu", *expected_warnings)
    assert [check for check in complaints(host) if check["name"] not in expected] == []


@pytest.fixture(scope="module")
def switch():
    directory = STATE / "installer"
    destroy(directory)
    switch = Switch(directory / "switch")
    switch.start()
    output("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", directory / "key")
    yield switch
    if not os.environ.get("KEEP"):
        destroy(directory)


def public_key(host):
    return (host.directory.parent / "key.pub").read_text().strip()


@pytest.fixture(scope="module")
def first(switch):
    host = Machine(switch, 1, uefi=True)
    answers, stick = host.directory / "answer.toml", host.directory / "answers.img"
    answers.write_text(FIRST.format(password=host.password, key=public_key(host), mac=host.mac("0").replace(":", "")))
    output("mkfs.vfat", "-C", "-n", "KVORUM-AIS", stick, "1024")
    output("mcopy", "-i", stick, answers, "::")
    host.disks = host.drive("nvme", "nvme,serial=first", size="32G")
    cd = ("-drive", f"id=cd,file={build_image(host.directory / 'kvorum.iso')},media=cdrom,if=none")
    host.start_installer(*cd, "-device", "ide-cd,drive=cd", *host.drive("answers", "usb-storage", backing=stick))
    host.wait_until_installed()
    output("cp", "--sparse=always", host.directory / "nvme", host.directory.parent / "used-disk")
    host.adapt_to_emulation("nvme")
    host.power_on()
    yield host
    host.monitor("stop")


def test_an_empty_machine_becomes_a_node_that_runs_a_vm(first):
    assert_is_healthy(first)
    assert "Secure boot enabled" in first.run("dmesg | grep secureboot")
    assert first.run("hostname --fqdn; hostname -i; readlink /etc/localtime").split() == [
        *("n1.example.org", "10.0.2.11", "/usr/share/zoneinfo/Europe/Vienna")
    ]
    assert "via 10.0.2.2 dev vmbr0" in first.run("ip route show default")
    assert first.run("ls /sys/class/net/vmbr0/brif; ! test -e /sys/class/net/lxcbr0") == "nic0"
    assert first.run("sysctl -n kernel.keys.maxkeys net.ipv4.ip_forward").split() == ["2000", "0"]
    assert 'XKBLAYOUT="de"' in first.run("cat /etc/default/keyboard")
    assert "https://10.0.2.11:8006/" in first.run("cat /dev/vcs1")
    assert first.attempt("command -v cc gcc npm").stdout == ""
    assert "<script" in output("curl", "-fsSk", f"https://127.0.0.1:{first.port(8006)}/").decode()

    assert {row["storage"]: row["active"] for row in first.node.storage.get()} == {"local": 1, "local-lvm": 1}
    first.upload(micro.build(), "/srv/micro.raw")
    with guests.vm(first, 100, "local-lvm", net0="virtio,bridge=vmbr0"):
        boot = guests.boot_id(first, 100)
        assert first.run("lvs --noheadings -o pool_lv kvorum/vm-100-disk-0") == "data"
        first.node.network("vmbr0").put(type="bridge", comments="edited")
        first.finish(first.node.network.put())
        assert "tap100i0" in first.run("ls /sys/class/net/vmbr0/brif")
        assert guests.boot_id(first, 100) == boot
    first.run("sync")
    assert holds(first.directory / "nvme", "n1.example.org") and not holds(first.directory / "nvme", first.password)


@pytest.fixture(scope="module")
def second(switch, first):
    first.wait_until_booted()
    token = first.run("kvorum --timeout 120 cluster token --ttl 86400")
    first.monitor("stop")
    host, used = Machine(switch, 2, uefi=False), switch.directory.parent / "used-disk"
    answers = host.directory / "answer.toml"
    hashed = output("openssl", "passwd", "-6", host.password).decode().strip()
    answers.write_text(SECOND.format(hashed=hashed, key=public_key(host), token=token))
    image = build_image(host.directory / "kvorum.iso", ANSWER=answers)
    assert image.stat().st_mode & 0o777 == 0o600
    host.disks = host.drive("other", "ide-hd,bus=ide.0,serial=keep", backing=used)
    host.disks += host.drive("chosen", "ide-hd,bus=ide.1,serial=pick-disk,bootindex=1", size="32G")
    output("cp", "--sparse=always", used, host.directory / "chosen")
    # The stick is large enough to install on, and matches the filter.
    host.start_installer(*host.drive("stick", "usb-storage,serial=pick-stick,bootindex=0", size="32G", backing=image))
    host.wait_for_text("Start the installed system")
    host.type_on_serial("s")
    host.wait_until_installed()
    return host


def test_only_the_chosen_disk_is_written(second):
    for name in ("other", "stick"):
        extents = json.loads(output("qemu-img", "map", "--output=json", second.directory / name))
        assert [row for row in extents if row["depth"] == 0 and row["data"]] == [], name


def test_a_reinstalled_machine_joins(first, second):
    host, image = second, second.directory / "kvorum.iso"
    token = tomllib.loads((host.directory / "answer.toml").read_text())["cluster"]["token"]
    host.adapt_to_emulation("chosen")
    first.monitor("cont")
    # The stick stays in, and the firmware prefers it.
    host.power_on(*host.drive("stick", "usb-storage,bootindex=0", backing=image))
    try:
        # The join retries until then.
        first.ignore_false_resets()
        host.ignore_false_resets()
        host.wait_until_booted()
        # n1's clock stood still while n2 was installed, and the LAN has no time server.
        first.run(f"date --set @{host.run('date +%s')}")
        wait_for(lambda: "clock-offset" not in {check["name"] for check in complaints(host)}, "the clocks to agree")
        # Two nodes cannot tolerate a failure.
        assert_is_healthy(host, "quorum")
        host.wait_for_text("https://10.0.2.15:8006/")
        assert host.run("findmnt -no SOURCE /") == "/dev/mapper/kvorum1-root"
        assert not set(host.run(IDENTITY).splitlines()) & set(first.run(IDENTITY).splitlines())
        wait_for(lambda: [row["status"] for row in host.api.nodes.get()] == ["online", "online"], "both nodes")
        assert {row["storage"] for row in host.node.storage.get()} == {"local", "local-lvm-n2"}
        wait_for(lambda: all(row["active"] for row in host.node.storage.get()), "the storages' first status")
        assert host.run("echo get grub-pc/install_devices | debconf-communicate").endswith("pick-disk")
        host.run("sync")
        assert not holds(host.directory / "chosen", token)
    finally:
        host.monitor("stop")
