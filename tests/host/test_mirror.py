"""A host that was installed on two disks survives the loss of either, and a card that is added in front of its NIC.

The machine with UEFI and Secure Boot loses its first disk first, the one with BIOS its second. With KEEP=1, the next run
starts from the installed disks of this one. Each boot leaves its console log, screen and state in `build/mirror-FIRMWARE`.
"""

import os
import shutil
import subprocess
import time
from contextlib import contextmanager, suppress

import pytest

from lab.images import micro

from host import guests
from host.bare_metal import Machine, Switch
from host.group import ROOT, STATE, SUITE, destroy, output
from host.machine import Daemon, wait_for
from host.test_installer import assert_is_healthy, build_image, public_key

pytestmark = pytest.mark.skipif(SUITE != "trixie", reason="the image installs Debian 13")

ANSWERS = """
[global]
fqdn = "n1"
root-password = "{password}"
root-ssh-keys = ["{key}"]

[network]
source = "from-answer"
cidr = "10.0.2.11/24"
gateway = "10.0.2.2"

[disk-setup]
mdadm.raid = "raid1"
filter.ID_SERIAL_SHORT = "disk-*"

[cluster]
create = "test"
"""
# The smallest that the installer accepts, because all of it is rebuilt.
SIZE = "14G"
NIC_PORT = ("-device", "pcie-root-port,id=nic,chassis=2,addr=0x11")
# Its lower address gives this port the bus number that the NIC's port had.
CARD = (
    *("-device", "pcie-root-port,id=card,chassis=1,addr=0x10"),
    *("-device", "virtio-net-pci,bus=card,romfile=,mac=52:54:00:78:09:09"),
)
STATE_REPORT = """
set -x +e
cat /proc/mdstat /etc/mdadm/mdadm.conf /etc/fstab /etc/network/interfaces /etc/systemd/network/*
lsblk -o NAME,SERIAL,SIZE,FSTYPE,LABEL,MOUNTPOINT; lvs; efibootmgr; find /boot/efi -type f
ip -brief address; ip -brief link; systemctl --failed; cat /var/log/installer/kvorum.log
journalctl --boot --no-pager
"""


class Bench:
    """The machine, its disks by serial number, and the record of its boots."""

    def __init__(self, switch, firmware):
        self.host = Machine(switch, 1, uefi=firmware == "uefi")
        self.host.cards, self.host.nic_options = NIC_PORT, ",bus=nic"
        self.logs, self.began_s = ROOT / f"build/mirror-{firmware}", time.monotonic()
        shutil.rmtree(self.logs, ignore_errors=True)
        self.logs.mkdir(parents=True)
        self.drives = {}

    def note(self, text):
        line = f"{(time.monotonic() - self.began_s) / 60:5.1f} min: {text}"
        print(line, flush=True)
        with (self.logs / "progress.log").open("a") as stream:
            print(line, file=stream)

    def create(self, serial, **source):
        device = "nvme" if self.host.uefi else f"ide-hd,bus=ide.{'abc'.index(serial[-1])}"
        self.drives[serial] = self.host.drive(serial, f"{device},serial={serial}", **source)

    def install(self):
        host, directory = self.host, self.host.directory
        if not (directory / "installed").exists():
            (directory / "nvram").unlink(missing_ok=True)
            answers = directory / "answer.toml"
            answers.write_text(ANSWERS.format(password=host.password, key=public_key(host)))
            image = build_image(directory / "kvorum.iso", ANSWER=answers)
            self.note("built the image")
            for serial in ("disk-a", "disk-b"):
                self.create(serial, size=SIZE)
            host.disks = [*self.drives["disk-a"], *self.drives["disk-b"]]
            cd = "-drive", f"id=cd,file={image},media=cdrom,if=none", "-device", "ide-cd,bus=ide.3,drive=cd,bootindex=0"
            with self.recorded("installation"):
                host.start_installer(*cd)
                host.wait_until_installed()
            # Messages of the initramfs go to the last console.
            host.adapt_to_emulation("disk-a", "disk-b", options="console=tty0 console=ttyS0 loglevel=6")
            (directory / "new").mkdir(exist_ok=True)
            for name in ("disk-a", "disk-b", *["nvram"] * host.uefi):
                (directory / name).rename(directory / "new" / name)
            (directory / "new").rename(directory / "installed")
        if host.uefi:
            shutil.copy(directory / "installed/nvram", directory)
        for serial in ("disk-a", "disk-b"):
            self.create(serial, backing=directory / "installed" / serial)
        self.create("disk-c", size=SIZE)

    @contextmanager
    def recorded(self, name):
        self.note(f"{name} begins")
        try:
            yield
        except BaseException:
            self.note(f"{name} failed; see {self.logs}")
            with suppress(OSError, StopIteration):
                self.host.screenshot()
            raise
        finally:
            for file in ("console.log", "screen.png", "log.png"):
                with suppress(FileNotFoundError):
                    shutil.copy(self.host.directory / file, self.logs / f"{name}-{file}")
        self.note(f"{name} passed")

    @contextmanager
    def booted(self, name, *serials, is_last=False):
        """Start with these disks, and shut down afterwards."""
        host = self.host
        host.disks = []
        for index, serial in enumerate(serials):
            *arguments, device = self.drives[serial]
            # A BIOS starts only its first disk. UEFI has to find one by its boot entries.
            host.disks += [*arguments, device if host.uefi else f"{device},bootindex={index}"]
        with self.recorded(name):
            host.power_on()
            host.wait_until_booted()
            self.note("booted")
            try:
                yield host
            finally:
                with suppress(subprocess.TimeoutExpired):
                    report = host.attempt(f"exec 2>&1; {STATE_REPORT}", timeout_s=180)
                    (self.logs / f"{name}-state.log").write_text(report.stdout, errors="replace")
            if not is_last:
                host.attempt("systemctl poweroff")
                subprocess.run([*host.ssh, "-O", "exit"], capture_output=True, check=False)
                wait_for(lambda: not host.pid, "the shutdown")


@pytest.fixture
def bench(firmware):
    directory = STATE / f"mirror-{firmware}"
    keeps = os.environ.get("KEEP")
    if not keeps:
        destroy(directory)
    for path in directory.rglob("pid"):
        Daemon(path.parent).cut_power()
    switch = Switch(directory / "switch")
    switch.start()
    if not (directory / "key").exists():
        output("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", directory / "key")
    bench = Bench(switch, firmware)
    yield bench
    if not keeps:
        destroy(directory)
    elif bench.host.pid:
        bench.host.monitor("stop")


def mirror(host):
    return {row["serial"]: row["mirror"] for row in host.node.disks.list.get(skipsmart=1) if "mirror" in row}


def losses(host):
    problems = host.api.cluster.health.get()["problems"]
    return [one["cause"] for one in problems if one["id"] == "array-degraded/n1/system"]


def slot_name(host):
    return host.run("udevadm info --query=property --value --property=ID_NET_NAME_PATH /sys/class/net/nic0")


def assert_survived(host, serial, earlier_boots):
    assert mirror(host) == {serial: "degraded"}
    (cause,) = wait_for(lambda: losses(host), "the report of the lost disk")
    assert "a disk is missing" in cause and f"serial {serial}" in cause
    boot = guests.boot_id(host, 100)
    assert boot not in earlier_boots
    earlier_boots.append(boot)
    assert host.run("findmnt -no SOURCE /boot; findmnt -no SOURCE /boot/efi").split() == ["/dev/md1", "/dev/md0"]
    assert host.run("systemctl --failed --no-legend") == ""


@pytest.mark.parametrize("firmware", ["uefi", "bios"])
def test_a_host_survives_a_dead_disk_and_a_new_card(bench, firmware):
    survivor = "disk-b" if firmware == "uefi" else "disk-a"
    bench.install()

    with bench.booted("1-whole", "disk-a", "disk-b") as host:
        assert_is_healthy(host)
        assert mirror(host) == {"disk-a": "complete", "disk-b": "complete"}
        host.upload(micro.build(), "/srv/micro.raw")
        disk = "local-lvm:0,import-from=/srv/micro.raw,format=raw"
        devices = {"virtio0": disk, "serial0": "socket", "net0": "virtio,bridge=vmbr0"}
        host.finish(host.node.qemu.post(vmid=100, memory=16, onboot=1, **devices))
        assert losses(host) == []
        slot, boots = slot_name(host), []

    host.cards = (*CARD, *NIC_PORT)
    with bench.booted("2-degraded", survivor, "disk-c"):
        assert slot_name(host) != slot
        assert "nic0" in host.run("ls /sys/class/net/vmbr0/brif").split()
        assert_survived(host, survivor, boots)
        bench.note("the loss is reported and the guest runs")
        (new,) = (row["devpath"] for row in host.node.disks.list.get(skipsmart=1) if row.get("serial") == "disk-c")
        # The kernel measures these limits with the slow clock.
        host.run("sysctl -w dev.raid.speed_limit_min=9000000 dev.raid.speed_limit_max=9000000")
        done = host.attempt(f"kvorum --timeout 120 disk replace {new}", timeout_s=1500)
        bench.note(f"disk replace exited with {done.returncode}:\n{done.stdout}{done.stderr}")
        assert done.returncode == 0
        assert mirror(host) == {survivor: "complete", "disk-c": "complete"}
        wait_for(lambda: not losses(host), "the end of the report")
        # What an update of the boot loader would write to.
        if host.uefi:
            assert "Kvorum disk-c" in host.run("efibootmgr")
            assert host.run("echo get grub2/update_nvram | debconf-communicate") == "0 false"
        else:
            devices = host.run("echo get grub-pc/install_devices | debconf-communicate")
            assert survivor in devices and "disk-c" in devices

    with bench.booted("3-replacement", "disk-c", is_last=True):
        assert_survived(host, "disk-c", boots)
