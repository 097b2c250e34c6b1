"""Records the disks of a two-node cluster that uses many features, and boots them again under this checkout.

An archive holds no program: containers get busybox when they are started, and snapshots have no RAM, which would
contain the firmware. `test_rolling.py` covers snapshots with RAM.
"""

import datetime
import secrets
import subprocess
import tarfile
from contextlib import contextmanager

from upgrade import recorded_state
from upgrade.recorded_guests import NEVER, shell, write_marks
from upgrade.release import DATA, is_serving, since

from agent.membership.core import CA_CERTIFICATE, CA_KEY
from agent.pki import certificates, key_files
from kvorum.node import Pki, load_identity
from kvorum.v1.guest_pb2 import GUEST_KIND_CONTAINER, GUEST_KIND_VM
from lab.cluster import Lab
from lab.images import container

from cluster.guest_lab import BUSYBOX, beat_after, client_of, micro, until
from support import fake_zfs

CLUSTER_RULES = (
    b"[OPTIONS]\nenable: 1\n\n[IPSET office]\n10.10.0.0/24\n\n[group web]\nIN HTTP(ACCEPT) -source +office\n"
)
GUEST_RULES = b"[OPTIONS]\nenable: 1\n\n[RULES]\nGROUP web\n"
NODE_DIRECTORIES = ("disk/var/lib/kvorum", "disk/var/lib/vz")
# Certificates expire, and the lab provides the images.
LEFT_OUT = ("var/lib/kvorum/pki", "var/lib/kvorum/gateway", "template/cache", "shared/images")


def add_guests(lab, client):
    with tarfile.open(container.build()) as whole, tarfile.open(lab.shared / "images/empty.tar.gz", "w:gz") as template:
        for member in whole:
            if not member.issym() and member.name != "bin/busybox":
                template.addfile(member, whole.extractfile(member))
    shell(lab.node("n1"), "cp /srv/shared/images/empty.tar.gz /var/lib/vz/template/cache")
    vm = micro("local", scsi1="local:0.001,format=qcow2", scsi2="local:0.001,format=raw")
    box = {**BUSYBOX, "arch": "amd64", "rootfs": "local:0", "unprivileged": "1"}
    box["net0"] = "name=eth0,bridge=vnet0,ip=10.10.0.20/24,gw=10.10.0.1,firewall=1"
    client.tasks.wait(client.guests.create(100, GUEST_KIND_VM, vm, start=True))
    beat_after(client, 100, 0)
    client.tasks.wait(client.guests.stop(100))
    client.tasks.wait(client.guests.create(101, GUEST_KIND_CONTAINER, box, template="local:vztmpl/empty.tar.gz"))


def add_network(client):
    client.sdn.create("nat", {"type": "simple", "ipam": "pve", "nodes": "n1"})
    client.sdn.create("nat/vnet0", {})
    client.sdn.create("nat/vnet0/10.10.0.0/24", {"gateway": "10.10.0.1", "snat": "1"})
    client.tasks.wait(client.sdn.apply())
    client.sdn.reserve("nat/vnet0", "10.10.0.50", "02:00:00:00:00:50")
    client.sdn.create("nat/pending", {})
    client.firewall.update("cluster", CLUSTER_RULES, expected_version=0)


def add_snapshots_and_backups(node, client):
    """The marks are 1 and 2 in the snapshots, 3 in the backups and 4 in the guests."""
    for mark, name in ((1, "first"), (2, "second")):
        write_marks(node, client, mark)
        for vmid in (100, 101):
            client.tasks.wait(client.snapshots.create(vmid, name, description=f"the {name} one"))
    write_marks(node, client, 3)
    client.storages.add("vault", "restic", {"repository": "/srv/shared/vault", "password": "secret"})
    for storage in ("shared", "vault"):
        options = {"vmid": "100,101", "storage": storage, "notes-template": "{{guestname}}"}
        client.backups.create_job(f"to-{storage}", {**options, "schedule": NEVER, "prune-backups": "keep-last=2"})
        client.tasks.wait(client.backups.create(options | ({"compress": "zstd"} if storage == "shared" else {})))
    write_marks(node, client, 4)


def add_replication(lab, client):
    for node in lab.nodes:
        fake_zfs.install(node)
    client.storages.add("tank", "zfspool", {"pool": "tank", "sparse": "1"})
    client.tasks.wait(client.guests.create(102, GUEST_KIND_VM, {"scsi0": "tank:1", "memory": "16"}))
    lab.node("n1").run(["zfs", "fake-write", "a", "tank/vm-102-disk-0"])
    job = client.replication.create(102, "n2", {"schedule": NEVER, "comment": "off site"})
    until(lambda: client.replication.jobs(102)[0].status.state == "ok", "the first replication")
    # On a machine whose clock is behind the recording's, the job would start before the test has looked.
    client.replication.update(job, {"disable": "1"})
    lab.node("n1").run(["zfs", "fake-write", "b", "tank/vm-102-disk-0"])


def archive_of(release):
    return DATA / f"{release}-cluster.tar.xz"


def record(release):
    with release.lab(2) as lab:
        with client_of(n1 := lab.node("n1")) as client:
            add_network(client)
            add_guests(lab, client)
            client.firewall.update("guests/101", GUEST_RULES, expected_version=0)
            add_snapshots_and_backups(n1, client)
            add_replication(lab, client)
            if release in since("0.3.0"):
                recorded_state.add_all(release, lab, client)
        for node in lab.nodes:
            node.stop_unit("agent")
        for node in lab.nodes:
            node.kill()
        root = lab.layout.directory
        names = ["shared", *(f"{node.name}/{name}" for node in lab.nodes for name in NODE_DIRECTORIES)]
        names += [path.relative_to(root) for path in root.glob("n*/etc/network/interfaces*")]
        options = ["--numeric-owner", "--sparse", *(f"--exclude={name}" for name in LEFT_OUT)]
        subprocess.run(["tar", "cJf", archive_of(release), *options, *names], cwd=root, check=True)


@contextmanager
def booted(release):
    """Boot the recorded disks with new certificates."""
    now = datetime.datetime.now(datetime.UTC)
    authority = certificates.make_authority("recorded", now=now)
    with Lab(f"recorded{secrets.token_hex(2)}") as lab:
        lab.up(2, join=False)
        for node in lab.nodes:
            node.kill()
        subprocess.run(["tar", "xf", archive_of(release), "--numeric-owner"], cwd=lab.layout.directory, check=True)
        for node in lab.nodes:
            state, key = node.layout.disk / "var/lib/kvorum", certificates.new_key()
            uid, request = load_identity(state / "node.json").uid, certificates.make_request(key, node.name)
            signed = certificates.sign_node(request, authority, uid=uid, name=node.name, address=node.address, now=now)
            pki = Pki(state / "pki")
            key_files.install(pki, ca=authority.certificate, certificate=signed, key=certificates.key_to_pem(key))
            node.start()
            fake_zfs.install(node)
        for node in lab.nodes:
            node.wait_ready(["libvirtd", "clusterfs", "agent"])
        until(lambda: all(map(is_serving, lab.nodes)), "all nodes to serve")
        with client_of(lab.node("n1")) as client:
            client.store.write(CA_CERTIFICATE, authority.certificate)
            client.store.write(CA_KEY, authority.key)
        yield lab
