"""The commands of Getting started, with Debian guests from a local image server.

The lab cannot install packages or mount NFS. The tests in tests/host cover those.
"""

import contextlib
import hashlib
import json
import re
import secrets
import subprocess
import sys
import time

import pytest

from lab import bootstrap, cgroups
from lab.cluster import Lab
from lab.images import debian_container, debian_vm
from lab.layout import NETWORK

from cluster.guest_lab import client_of, until
from cluster.manual.reader import Reader
from support import manual

pytestmark = [pytest.mark.cluster, pytest.mark.soak, pytest.mark.timeout(3600)]

ROUTER = f"{NETWORK}.254"
CREATE_BRIDGE = manual.block("docs/operating/install.md", "Create a bridge")[-1]
BOOT_S = 1200
NFS = "--type nfs server=192.168.1.5 export=/srv/guests"
SOURCES = f"checksums: vms\n\turl http://{ROUTER}/SHA256SUMS\n\nsimplestreams: cts\n\turl http://{ROUTER}/streams/v1/images.json\n"


def sha256(path):
    with path.open("rb") as stream:
        return hashlib.file_digest(stream, "sha256").hexdigest()


def publish_images(directory):
    """Publish the lab's Debian images as the default image servers publish theirs."""
    vm, template = directory / "debian-13-genericcloud-amd64.qcow2", directory / "rootfs.tar.xz"
    vm.symlink_to(debian_vm.build())
    (directory / "SHA256SUMS").write_text(f"{sha256(vm)}  {vm.name}\n")
    subprocess.run(["sh", "-c", 'zstd -dc "$0" | xz -0 >"$1"', debian_container.build(), template], check=True)
    items = {"root": {"ftype": "root.tar.xz", "path": template.name, "sha256": sha256(template)}}
    product = {"arch": "amd64", "os": "Debian", "release": "trixie", "versions": {"1": {"items": items}}}
    (directory / "streams/v1").mkdir(parents=True)
    (directory / "streams/v1/images.json").write_text(json.dumps({"products": {"debian": product}}))


@contextlib.contextmanager
def router(lab, directory):
    """Serve DHCP and the images from the lab's switch, which has no other link."""

    def command(*words):
        inside = ["nsenter", f"--net=/proc/{lab.switch.pid}/ns/net", *words]
        return cgroups.wrap_command(lab.layout.switch_cgroup, inside, leaf=False)

    subprocess.run(command("ip", "address", "add", f"{ROUTER}/24", "dev", "br0"), check=True)
    dhcp = ["dnsmasq", "--keep-in-foreground", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--user=root"]
    dhcp += [f"--dhcp-range={NETWORK}.100,{NETWORK}.199", "--pid-file=", f"--dhcp-leasefile={directory}/leases"]
    web = [sys.executable, "-m", "http.server", "--bind", ROUTER, "--directory", str(directory), "80"]
    with subprocess.Popen(command(*dhcp)) as first, subprocess.Popen(command(*web)) as second:
        try:
            yield
        finally:
            first.terminate()
            second.terminate()


def remove_bridge(node):
    """Put the node's address on its NIC, as on a new host."""
    node.path("/etc/network/interfaces").write_text(
        "auto lo\niface lo inet loopback\n\n"
        f"auto uplink\niface uplink inet static\n\taddress {node.address}/24\n\tgateway {ROUTER}\n"
    )
    changes = f"link del vmbr0\naddress add {node.address}/24 dev uplink\nroute add default via {ROUTER}\n"
    node.run(["ip", "-batch", "-"], stdin=changes)


@pytest.fixture
def lab(tmp_path):
    publish_images(tmp_path)
    with Lab(f"start{secrets.token_hex(2)}") as lab:
        lab.up(3, join=False, images=False)
        for node in lab.nodes:
            remove_bridge(node)
            node.wait_ready(["clusterfs", "agent"])
        options = "BatchMode yes\nConnectTimeout 60\nStrictHostKeyChecking no\nUserKnownHostsFile /dev/null\n"
        lab.node("n1").path("/etc/ssh/ssh_config").write_text(options)
        with router(lab, tmp_path):
            yield lab


def wait_for_boot(client):
    """Wait for cloud-init. On a busy machine, the serial login prompt times out and never appears."""

    def has_finished():
        time.sleep(2)
        return re.search(rb"Cloud-init v\. \S+ finished", client.guests.console_log(100))

    until(has_finished, "the VM to boot", max_wait_s=BOOT_S)


def in_vm(reader, script):
    """Run a script through the page's SSH command, when the VM accepts it."""
    login = reader.block("4. Start a VM", 1)[1]
    return until(lambda: reader.attempt(f"sleep 2; {login} sh", stdin=script).stdout, "a login", max_wait_s=BOOT_S)


def start_guests(reader, client):
    reader.follow("2. Create a cluster")
    reader.run(CREATE_BRIDGE)
    reader.lab.node("n1").path("/etc/kvorum/image-sources.cfg").write_text(SOURCES)
    reader.follow("3. Download a cloud image")
    reader.follow("4. Start a VM")
    wait_for_boot(client)
    find_address, log_in = reader.block("4. Start a VM", 1)
    reader.values["ADDRESS"] = re.search(r"\d+\.\d+\.\d+\.\d+", reader.run(find_address))[0]
    assert in_vm(reader, "hostname") == "first\n"
    reader.run(log_in)
    _, _, hostname, guests = reader.follow("5. Start a container")
    assert hostname == "second\n" and guests.count("running") == 2
    reader.wait_for("kvorum ct exec 101 -- ip address", NETWORK)


def snapshot_and_back_up(reader, client):
    in_vm(reader, "echo before | tee note")
    reader.follow("6. Take a snapshot")
    in_vm(reader, "echo after | tee note")
    reader.follow("6. Take a snapshot", 1)
    assert in_vm(reader, "cat note") == "before\n"
    archives = reader.follow("7. Back up")[-1]
    assert "vzdump-qemu-100" in archives
    reader.values["ARCHIVE"] = re.search(r"local:backup/vzdump-lxc-101\S+", archives)[0]
    reader.follow("7. Back up", 1)
    assert client.guests.get(102).config["hostname"] == "second"


def add_nodes(reader):
    for line in reader.block("8. Add two nodes"):
        output = reader.run(line)
        if line.endswith("token"):
            reader.values["TOKEN"] = bootstrap.find_token(output)
    for node in ("n2", "n3"):
        reader.run(CREATE_BRIDGE, node=node)


def test_the_commands_lead_from_one_host_to_a_failover(lab):
    values = {"192.168.1.11": lab.node("n1").address, NFS: "path=/srv/shared shared=1", "local-lvm:": "local:"}
    reader = Reader(lab, "getting-started.md", values)
    identify = "cat note /proc/sys/kernel/random/boot_id; sync"
    with client_of(lab.node("n1")) as client:
        start_guests(reader, client)
        snapshot_and_back_up(reader, client)
        add_nodes(reader)

        before = in_vm(reader, identify)
        reader.follow("9. Migrate")
        reader.follow("9. Migrate", 1)
        assert (client.guests.get(100).node, in_vm(reader, identify)) == ("nodes/n2", before)

        reader.follow("10. Survive a node failure")
        reader.wait_for("kvorum ha status", r"vm:100 +started +started +n2")
        assert "NOWHERE" not in reader.follow("10. Survive a node failure", 1)[-1]
        lab.node("n2").kill()
        reader.wait_for("kvorum guest list", r"first +n[13] +running")
        reader.follow("10. Survive a node failure", 2)
        wait_for_boot(client)
        after = in_vm(reader, identify)
        assert after.startswith("before\n") and after != before
    assert [line for line in reader.not_followed() if not line.startswith(("apt-get ", "make ", "dd "))] == []
