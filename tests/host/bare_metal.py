"""Emulated machines that start from firmware, as a server does, and the network that connects them."""

import json
import re
import shutil
import socket
import tempfile
import time
from pathlib import Path

from host.group import output
from host.machine import EMULATION_OPTIONS, KVM_HARDWARE, SLOW_CLOCK, Host, Qemu, wait_for

OVMF = Path("/usr/share/OVMF")
# QEMU's DHCP server leases the second address to its first client.
ADDRESSES = {1: "10.0.2.11", 2: "10.0.2.15"}
# The kernel's self-tests run in the installer, and crash on a processor that has AES-NI without PCLMULQDQ.
HARDWARE = tuple(word.replace("+aes", "+aes,+pclmulqdq") for word in KVM_HARDWARE)
ROUTER_MAC = "52:55:0a:00:02:02"
INSTALL_TIMEOUT_S = 2400
# A screen that shows nothing new for this long holds an error or a question.
STUCK_S = 480


class Switch(Qemu):
    """A hub with a DHCP server and forwarded ports, and without outside access."""

    def start(self):
        forwards = [
            f"hostfwd=tcp:127.0.0.1:0-{address}:{port}" for address in ADDRESSES.values() for port in (22, 8006)
        ]
        router = ",".join(["user,id=user,restrict=on", *forwards])
        self.spawn(["-machine", "none", "-netdev", router, "-netdev", "hubport,id=hubuser,hubid=0,netdev=user"])


class Machine(Host):
    """A host with BIOS, or with UEFI and Secure Boot under Microsoft's keys."""

    # Tests search the disk for it.
    password = "Zw:ölf $Boxkämpfer 7"

    def __init__(self, switch, number, *, uefi):
        super().__init__(switch.directory.parent, number, HARDWARE)
        self.switch, self.uefi, self.address = switch, uefi, ADDRESSES[number]
        self.directory.mkdir(parents=True, exist_ok=True)
        self.disks = []
        # QEMU arguments that precede the NIC, and further options of the NIC.
        self.cards, self.nic_options = [], ""

    def drive(self, name, device, *, size="", backing=None):
        """Create a disk, and return the QEMU arguments that attach it. Writes do not reach `backing`."""
        source = ("-b", backing, "-F", "raw") if backing else ()
        file = self.directory / name
        output("qemu-img", "create", "-q", "-f", "qcow2" if backing else "raw", *source, file, *[size] * bool(size))
        drive = f"id={name},file={file},format={'qcow2' if backing else 'raw'},if=none,cache=unsafe,discard=unmap"
        drive += ",detect-zeroes=unmap"
        return ["-drive", drive, "-device", f"{device},drive={name}"]

    def power_on(self, *hardware, clock=SLOW_CLOCK):
        arguments = ["-accel", "tcg", "-machine", f"q35,smm={'on' if self.uefi else 'off'}", *self.hardware]
        arguments += ["-device", "VGA", "-device", "qemu-xhci", "-device", "virtio-rng-pci"]
        arguments += ["-chardev", "socket,id=console,path=serial,server=on,wait=off,logfile=console.log"]
        arguments += [
            "-serial",
            "chardev:console",
            *self.cards,
            "-device",
            f"virtio-net-pci,netdev=lan,romfile=,mac={self.mac('0')}{self.nic_options}",
        ]
        arguments += self.socket_netdev("lan")
        if self.uefi:
            if not (self.directory / "nvram").exists():
                shutil.copy(OVMF / "OVMF_VARS_4M.ms.fd", self.directory / "nvram")
            arguments += ["-drive", f"if=pflash,format=raw,readonly=on,file={OVMF}/OVMF_CODE_4M.secboot.fd"]
            arguments += ["-drive", "if=pflash,format=raw,file=nvram"]
            arguments += ["-global", "driver=cfi.pflash01,property=secure,value=on"]
        self.spawn([*arguments, *self.disks, *hardware], clock)
        self.connect("lan", self.switch)
        vars(self).pop("api", None)

    def start_installer(self, *media):
        """Start with the installation media. QEMU exits when the installer restarts or powers off the machine."""
        self.power_on(*media, "-no-reboot", clock=None)

    def wait_until_installed(self):
        first_seen_s = {}

        def has_exited():
            try:
                self.screenshot()
            except (OSError, StopIteration):
                return not self.pid
            first_seen_s.setdefault(
                hash((self.directory / "screen.png").read_bytes() + self.console().encode()), time.monotonic()
            )
            if time.monotonic() - max(first_seen_s.values()) > STUCK_S:
                self.monitor("sendkey alt-f4")
                time.sleep(5)
                self.screenshot("log.png")
                raise AssertionError(f"the installer has stopped; see screen.png and log.png in {self.directory}")
            return False

        wait_for(has_exited, f"the installation; see {self.directory}/screen.png", INSTALL_TIMEOUT_S)

    def adapt_to_emulation(self, disk, *mirrors, options=""):
        """Add kernel options to the boot menu on an installed disk. Without them, the slow clock can cause a panic."""
        boot = json.loads(output("sfdisk", "--json", self.directory / disk))["partitiontable"]["partitions"][2]
        script = 'mount -t ext4 -o "loop,offset=$1" "$2" "$0"; sed -i "/^\\s*linux\\s/s/$/ $3/" "$0/grub/grub.cfg"; umount "$0"'
        with tempfile.TemporaryDirectory() as mount:
            arguments = (mount, str(boot["start"] * 512), self.directory / disk, f"{EMULATION_OPTIONS} {options}")
            output("unshare", "--mount", "sh", "-ec", script, *arguments)
        for mirror in mirrors:
            # The RAID superblock in the last 8 KiB of a member must stay its own.
            start, size = boot["start"] * 512, boot["size"] * 512 - 8192
            flags = "iflag=skip_bytes,count_bytes", "oflag=seek_bytes", "conv=notrunc", "status=none", "bs=4M"
            files = f"if={self.directory / disk}", f"of={self.directory / mirror}"
            output("dd", *files, f"skip={start}", f"seek={start}", f"count={size}", *flags)

    def ignore_false_resets(self):
        """Drop the resets with which QEMU's router answers the connections between hosts that it overhears on the hub."""
        rule = f"ether saddr {ROUTER_MAC} ip saddr {{ {', '.join(ADDRESSES.values())} }} drop"
        script = f"table inet hub {{\nchain input {{\ntype filter hook input priority -300; {rule}\n}}\n}}\n"
        wait_for(lambda: self.attempt("nft -f -", script).returncode == 0, f"ssh; see {self.directory}/console.log")

    def screenshot(self, name="screen.png"):
        self.qmp("screendump", {"filename": str(self.directory / name), "format": "png"})

    def wait_for_text(self, text):
        wait_for(lambda: text in self.console(), f"{text!r} in {self.directory}/console.log")

    def type_on_serial(self, text):
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(str(self.directory / "serial"))
            connection.sendall(text.encode())
            # Closing at once could discard the input.
            connection.recv(1)

    def port(self, inside):
        pattern = rf"HOST_FORWARD.* (\d+) +{re.escape(self.address)} +{inside} "
        return int(re.search(pattern, self.switch.monitor("info usernet"))[1])
