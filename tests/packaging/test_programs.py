"""The Debian package declares every program that the product runs.

The source is searched for command lines. This misses a name that is computed, such as `mkfs.{filesystem}`: add those to
`PROGRAMS` yourself. `tools/with-declared-programs` makes the same check for the tests and the lab.
"""

import ast
import re
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PRODUCT = ("agent", "clusterfs", "gateway", "ha", "kvorum")

# Every installation of Debian 12 or 13 has these packages, so `control` must not name them.
ESSENTIAL = (
    "coreutils",
    "dash",
    "dpkg",
    "findutils",
    "grep",
    "gzip",
    "init-system-helpers",
    "libc-bin",
    "sed",
    "tar",
    "util-linux",
)
PROGRAMS = {
    "apt": "apt-config apt-get",
    "btrfs-progs": "btrfs mkfs.btrfs",
    "busybox-static": "busybox",
    "bzip2": "bzip2",
    "ceph-base": "crushtool",
    "ceph-common": "ceph ceph-authtool rbd",
    "ceph-fuse": "ceph-fuse",
    "ceph-mon": "ceph-mon",
    "ceph-osd": "ceph-volume",
    "chrony": "chronyc",
    "debconf": "debconf-set-selections",
    "dnsmasq-base": "dnsmasq",
    "e2fsprogs": "chattr dumpe2fs e2fsck mkfs.ext4 resize2fs tune2fs",
    "efibootmgr": "efibootmgr",
    "fdisk": "sfdisk",
    "grub2-common": "grub-install",
    "ifupdown2": "ifquery ifreload",
    "iproute2": "bridge ip ss tc",
    "isc-dhcp-client": "dhclient",
    "kmod": "modprobe",
    "lego": "lego",
    "libvirt-daemon-system": "libvirtd",
    "login": "login",
    "lvm2": "lvchange lvcreate lvextend lvmconfig lvremove lvrename lvs pvs vgcreate vgremove",
    "lxc": "lxc-attach lxc-console lxc-start lxc-usernsexec",
    "lzop": "lzop",
    "mail-transport-agent": "sendmail",
    "mdadm": "mdadm",
    "mokutil": "mokutil",
    "mount": "losetup mount umount",
    "nbdkit": "nbdkit",
    "nfs-common": "showmount",
    "nftables": "nft",
    "open-iscsi": "iscsiadm",
    "openssh-client": "ssh-keygen",
    "openssl": "openssl",
    "openvswitch-switch": "ovs-vsctl",
    "pigz": "pigz",
    "proxmox-backup-client": "proxmox-backup-client",
    "python3-apt": "python3",
    "qemu-system-x86": "qemu-system-x86_64 qemu-storage-daemon",
    "qemu-utils": "qemu-img qemu-io qemu-nbd",
    "restic": "restic",
    "skopeo": "skopeo",
    "smartmontools": "smartctl",
    "smbclient": "smbclient",
    "swtpm": "swtpm",
    "swtpm-tools": "swtpm_setup",
    "systemd-sysv": "journalctl systemctl systemd-run",
    "udev": "udevadm",
    "umoci": "umoci",
    "xfsprogs": "mkfs.xfs",
    "xz-utils": "xz",
    "zfsutils-linux": "zfs zpool zvol_id",
    "zstd": "zstd",
}
# These packages get the program from one that they depend on, or are virtual.
INDIRECT = {
    "ceph-osd",
    "libvirt-daemon-system",
    "mail-transport-agent",
    "python3-apt",
    "qemu-system-x86",
    "systemd-sysv",
}
# A word that only looks like a command, programs inside guests, our own, and dhcpcd, which is only stopped where it runs.
NOT_NEEDED = {"backup", "cmd.exe", "dhcpcd", "init", "kvorum"}

RUNNERS = {"run", "run_long", "run_blocking", "run_piped", "Stage", "Popen", "create_subprocess_exec", "which", "lvm"}
NAME = re.compile(r"(/[\w/]+/)?[a-z][\w.+-]*")
IN_BIN = re.compile(r"(/usr)?/s?bin/[\w.+-]+")


def text_of(node):
    """Return a string literal, or the literal start of an f-string."""
    if isinstance(node, ast.JoinedStr) and node.values:
        node = node.values[0]
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""


def command_lines(node):
    """Yield the expressions in this node that are a program's name or a command line."""
    match node:
        case ast.Call(ast.Name(name) | ast.Attribute(attr=name), [first, *_]) if name in RUNNERS:
            yield first
        case ast.List([_, *arguments]) if any(re.match(r"--?[a-zA-Z]", text_of(one)) for one in arguments):
            yield node
        case ast.Assign([ast.Name("argv" | "command")], value) | ast.AnnAssign(
            ast.Name("argv" | "command"), value=value
        ):
            if isinstance(value, ast.List | ast.Tuple):
                yield value
        case ast.Assign([ast.Name(name)], ast.Dict(values=values)) if name.endswith(("PROGRAMS", "COMPRESSORS")):
            yield from values
        case ast.Constant(str(text)) if IN_BIN.fullmatch(text):
            yield node


def programs_in(source):
    for node in ast.walk(ast.parse(source)):
        for line in command_lines(node):
            first = line.elts[0] if isinstance(line, ast.List | ast.Tuple) and line.elts else line
            if isinstance(first, ast.Constant) and NAME.fullmatch(text_of(first)):
                yield Path(first.value).name


def programs_of(*packages):
    """Return the names of the executable files of those packages that are installed."""
    listed = subprocess.run(["dpkg-query", "--listfiles", *packages], capture_output=True, text=True, check=False)
    return {Path(line).name for line in listed.stdout.splitlines() if re.search(r"/(s?bin|udev)/[^/]+$", line)}


def test_the_search_finds_the_usual_forms():
    source = 'run(["a", x]); command = ["b"]; f(["c", f"--d={x}"]); which("e"); G = "/usr/sbin/g"; h = ["no", "x"]'
    assert sorted(programs_in(source)) == ["a", "b", "c", "e", "g"]


def test_every_program_in_the_source_has_a_package():
    known = {name for names in PROGRAMS.values() for name in names.split()} | NOT_NEEDED
    known |= programs_of(*ESSENTIAL)
    paths = [path for top in PRODUCT for path in (ROOT / top).rglob("*.py") if path.parent.name != "v1"]
    found = {(name, str(path.relative_to(ROOT))) for path in paths for name in programs_in(path.read_text())}
    assert len(found) > 50
    assert sorted(one for one in found if one[0] not in known) == [], "add it to PROGRAMS and to debian/control"


def test_control_names_every_package():
    control = (ROOT / "packaging/debian/control").read_text()
    fields = re.findall(r"(?m)^(?:Depends|Recommends|Suggests):(.*(?:\n .*)*)", control)
    assert sorted(PROGRAMS.keys() - set(re.split(r"[\s,|]+", " ".join(fields)))) == []


def test_installed_packages_hold_their_programs():
    installed = {package: found for package in PROGRAMS.keys() - INDIRECT if (found := programs_of(package))}
    assert "qemu-utils" in installed
    assert [package for package, found in installed.items() if not found >= set(PROGRAMS[package].split())] == []
