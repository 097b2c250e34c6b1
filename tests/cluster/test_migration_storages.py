"""Migration between the storage types that need no kernel module. tests/host/test_zfs.py covers LVM-thin and ZFS."""

import pytest

from kvorum.errors import TaskFailed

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


def test_a_live_migration_to_a_full_storage_names_the_disk(site):
    site.shell("mount --mkdir -t tmpfs -o size=8m small /var/lib/vz/small")
    site.shell("head -c 32M /dev/urandom >/srv/shared/images/random.raw")
    site.client.storages.add("small", "dir", {"path": "/var/lib/vz/small", "content": "images", "nodes": "n1"})
    with site.guests("local"):
        before = site.start_vm("local", virtio3="local:0,import-from=/srv/shared/images/random.raw")
        site.finish(site.client.guests.migrate(site.original, "n2", with_local_disks=True))
        with pytest.raises(TaskFailed, match="no space is left on the target storage of disk virtio3"):
            site.finish(site.client.guests.migrate(site.original, "n1", with_local_disks=True, target_storage="small"))
        assert site.beat(site.original, after=site.beat(site.original))[0] == before[0]
        assert site.client.guests.get(site.original).node == "nodes/n2"
