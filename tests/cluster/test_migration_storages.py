"""Migration between the storage types that need no kernel module. tests/host/test_zfs.py covers LVM-thin and ZFS."""

import pytest

from cluster.guest_lab import client_of, cluster_lab
from support import storage_guests
from support.ceph import ceph_on

pytestmark = [pytest.mark.cluster, pytest.mark.soak, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def site():
    with cluster_lab("migtypes", 2) as lab, ceph_on(lab, "n1") as ceph, client_of(lab.node("n1")) as client:
        script = "cd /var/lib/vz; truncate -s 1G disk; mkfs.btrfs -q disk; mount --mkdir -o loop disk btrfs"
        for node in lab.nodes:
            node.run(["sh", "-ec", script])
        client.storages.add("btrfs", "btrfs", {"path": "/var/lib/vz/btrfs", "content": "images,rootdir"})
        client.storages.add("rbd", "rbd", {**ceph, "pool": "vms"})
        yield storage_guests.Site(
            client, lambda script: lab.node("n1").run(["sh", "-ec", script]).stdout, "/srv/shared/images/micro.raw"
        )


@pytest.mark.parametrize("is_live", [True, False], ids=["live", "stopped"])
def test_vm(site, is_live):
    route = [("n2", "local"), ("n1", "btrfs"), ("n2", "local"), ("n1", "rbd")]
    storage_guests.check_vm_migrations(site, route, is_live=is_live)


def test_container(site):
    storage_guests.check_container_migrations(site, [("n2", "btrfs"), ("n1", "local")])
