"""A deleted VM comes back from the trash and boots. tests/host/test_storage.py covers LVM-thin and ZFS."""

import pytest

from cluster.guest_lab import client_of, cluster_lab
from support.ceph import ceph_on
from support.storage_guests import Site
from support.trash_guests import check_trash

pytestmark = [pytest.mark.cluster, pytest.mark.soak, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def lab():
    with cluster_lab("trash", 1) as made:
        yield made


@pytest.fixture(scope="module")
def site(lab):
    node = lab.node("n1")
    with client_of(node) as client:
        yield Site(client, lambda script: node.run(["sh", "-ec", script]).stdout, "/srv/shared/images/micro.raw")


def test_dir(site):
    site.client.storages.add("dir", "dir", {"path": "/var/lib/vz/dir"})
    check_trash(site, "dir")


def test_btrfs(site):
    site.shell("cd /var/lib/vz; truncate -s 1G disk; mkfs.btrfs -q disk; mount --mkdir -o loop disk btrfs")
    site.client.storages.add("btrfs", "btrfs", {"path": "/var/lib/vz/btrfs"})
    check_trash(site, "btrfs")


def test_the_agent_purges_a_storage_that_fills_up(site):
    site.shell("mount --mkdir -t tmpfs -o size=40M none /var/lib/vz/small")
    site.client.storages.add("small", "dir", {"path": "/var/lib/vz/small", "trash-days": "2"})
    site.shell("cd /var/lib/vz/small; mkdir -p images/500; fallocate -l 16M images/500/vm-500-disk-0.raw")
    site.finish(site.client.volumes.remove("small:500/vm-500-disk-0.raw"))
    assert len(site.client.trash.list(storage="small")) == 1
    site.shell("fallocate -l 22M /var/lib/vz/small/other")
    site.until(lambda: not site.client.trash.list(storage="small"), "the purge")
    site.until(lambda: not site.shell("find /var/lib/vz/small -name '*.raw'"), "the space")


def test_rbd(lab, site):
    with ceph_on(lab, "n1") as ceph:
        site.client.storages.add("rbd", "rbd", {**ceph, "pool": "vms"})
        check_trash(site, "rbd")
