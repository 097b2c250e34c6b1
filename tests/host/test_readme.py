"""The manual's commands take a stock Debian host with DHCP to a guest on the LAN, which returns after a reboot."""

import hashlib
import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from lab.images import debian_vm

from host import guests
from host.group import CACHE, IMAGE, ROOT, SUITE, Group, managed, output
from host.lan import ROUTER
from host.machine import KVM_HARDWARE, wait_for
from support import manual

# Besides the kernel and the SSH server, Debian's installer leaves the packages of priority important.
STOCK = """
apt-get purge -y -qq --autoremove curl rsync
apt-get update -qq
apt-get install -y -qq --no-install-recommends '?priority(important)'
"""


BUILD, INSTALL = manual.blocks(manual.section("docs/operating/install.md", "On a Debian host"))
NETWORK = manual.block("docs/operating/install.md", "Create a bridge")
# Only the installer image creates local-lvm.
FIRST_VM = [
    command.replace("local-lvm:", "local:")
    for heading in ("3. Download a cloud image", "4. Start a VM")
    for command in manual.block("docs/operating/getting-started.md", heading)
]
FIRST_CLI_CALL = next(index for index, command in enumerate(INSTALL) if command.startswith("kvorum "))


def install(disk):
    """Build on one stock host and install on another, in chroots: emulated hosts are slow and have no outside network."""
    output(IMAGE, "copy", SUITE, disk)
    output(IMAGE, "run", disk, "sh", "-ec", STOCK)
    with tempfile.TemporaryDirectory(dir=CACHE) as work:
        builder, clone = Path(work, "builder.raw"), f"/mnt/cache/{Path(work).name}/kvorum"
        output("cp", "--sparse=always", disk, builder)
        output("git", "clone", "--quiet", "--depth=1", f"file://{ROOT}", f"{work}/kvorum")
        output(IMAGE, "run", builder, "env", "-C", clone, "sh", "-ec", "\n".join(BUILD).replace("trixie", SUITE))
        downloads = [f"{command} --download-only" for command in NETWORK if command.startswith("apt-get ")]
        script = "\n".join([*INSTALL[:FIRST_CLI_CALL], *downloads, "! command -v cc"])
        output(IMAGE, "run", disk, "env", "-C", f"{clone}/dist/{SUITE}", "sh", "-ec", script)


@pytest.fixture
def group():
    with managed(Group("readme", hardware=KVM_HARDWARE)) as group:
        group.create(install, network="dhcp")
        yield group


@pytest.fixture
def image_source(group, tmp_path):
    """Serve a Debian image on the LAN, under the name that the manual downloads. Provides `image-sources.cfg`."""
    image = tmp_path / re.search(r"image download (\S+)", "\n".join(FIRST_VM))[1]
    image.symlink_to(debian_vm.build())
    with image.open("rb") as stream:
        (tmp_path / "SHA256SUMS").write_text(f"{hashlib.file_digest(stream, 'sha256').hexdigest()}  {image.name}\n")
    serve = group.lan.command(sys.executable, "-m", "http.server", "--bind", ROUTER, "--directory", tmp_path, "80")
    with subprocess.Popen(serve) as server:
        yield f"checksums: lan\n\turl http://{ROUTER}/SHA256SUMS\n"
        server.terminate()


def log_in(group, login, script):
    return wait_for(lambda: group.lan.ssh(login, script).stdout, f"an SSH login as {login}", 2400).split()


def test_commands_lead_to_a_guest_on_the_lan(group, image_source):
    (host,), lan = group.hosts, group.lan
    address = wait_for(lambda: lan.lease_of(host.mac("eth1")), "the host's lease")
    # The commands arrive over the NIC that they reconfigure.
    for command in (*INSTALL[FIRST_CLI_CALL:], *NETWORK, *FIRST_VM):
        if command == FIRST_VM[0]:
            host.run("cat >/etc/kvorum/image-sources.cfg", image_source)
        done = lan.ssh(f"root@{address}", command)
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
    mac = re.search(r"(?:\w\w:){5}\w\w", host.node.qemu(100).config.get()["net0"])[0]
    guest = "debian@" + wait_for(lambda: lan.lease_of(mac), "the guest's lease", 2400)

    def assert_both_are_reachable():
        assert f"{address}/24" in log_in(group, f"root@{address}", "ip -4 -brief address show vmbr0")
        assert host.attempt("ip -4 -brief address show eth1; pgrep dhcpcd").stdout == ""
        # The key that the manual creates is on the host.
        ssh = f"ssh -i ~/.ssh/guests -oBatchMode=yes -oStrictHostKeyChecking=accept-new {guest}"
        name, boot = log_in(group, f"root@{address}", f"{ssh} 'hostname; cat /proc/sys/kernel/random/boot_id'")
        assert name == "first"
        guests.assert_uses_kvm(host, 100)
        guests.assert_confined(host, 100)
        assert host.run("systemctl --failed --no-legend") == ""
        return boot

    first_boot = assert_both_are_reachable()
    assert "<script" in output(*lan.command("curl", "-fsSk", "--noproxy", "*", f"https://{address}:8006/")).decode()
    host.reboot()
    assert assert_both_are_reachable() != first_boot
    checks = json.loads(host.attempt("kvorum doctor -o json").stdout)
    # The LAN has no time server, and the host has no IOMMU.
    assert [check for check in checks if check["status"] != "ok" and check["name"] not in ("time", "iommu")] == []
