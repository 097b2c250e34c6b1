"""Files from VM backups, with real libguestfs. `tools/system-setup guestfs` installs it."""

import io
import os
import tarfile

import pytest

from kvorum.errors import InvalidInput, NotFound
from kvorum.v1.guest_pb2 import GUEST_KIND_VM

from cluster.backup_site import Site, add_repository
from cluster.guest_lab import client_of, cluster_lab, until
from support import guest_disks

pytestmark = [pytest.mark.cluster, pytest.mark.soak, pytest.mark.timeout(1800)]

SCRATCH = "ls -A /var/lib/vz | grep kvorum-backup"


@pytest.fixture(scope="module")
def site():
    with cluster_lab("files", 1) as lab, client_of(lab.node("n1")) as client:
        add_repository(lab, client, "vault")
        # Labs share the machine's /var/tmp.
        client.store.write("vzdump.conf", b"tmpdir: /var/lib/vz\n")
        guest_disks.write_disk(lab.layout.shared / "mixed.raw")
        config = {"virtio1": "local:0,import-from=/srv/shared/mixed.raw,format=qcow2", "scsi0": "local:0.001"}
        client.tasks.wait(client.guests.create(100, GUEST_KIND_VM, config))
        yield Site(lab.node("n1"), client)


@pytest.mark.parametrize("storage", ["vault", "local"])
def test_each_file_system_is_browsed_and_read(site, storage):
    archive, backups = site.back_up(storage=storage, compress="zstd"), site.client.backups

    def names(path):
        return {one.path.rpartition(b"/")[2]: one.type for one in backups.files(archive, path)}

    def content(path):
        return b"".join(one.data for one in backups.download(archive, path))

    assert names("/") == {b"lvm": "v", b"scsi0": "v", b"virtio1": "v"}
    assert names("/virtio1") == {b"part1": "v", b"part2": "v", b"part3": "v", b"part5": "s"}
    for place in ("/virtio1/part1", "/virtio1/part2/@home", "/virtio1/part3", "/lvm/data/root"):
        assert content(f"{place}/etc/motd") == guest_disks.TEXT
    ext4, odd = "/virtio1/part1", os.fsdecode(guest_disks.ODD_NAME)
    assert names(f"{ext4}/etc") == {b"motd": "f", b"link": "l", guest_disks.ODD_NAME: "f", b"large": "f"}
    assert {one.link_target for one in backups.files(archive, f"{ext4}/etc")} == {b"", b"/etc/shadow"}
    assert content(f"{ext4}/etc/{odd}") == b"odd" and content(f"{ext4}/etc/large") == guest_disks.LARGE
    with tarfile.open(fileobj=io.BytesIO(content(f"{ext4}/etc"))) as directory:
        assert directory.extractfile("./motd").read() == guest_disks.TEXT and directory.getmember("./link").issym()
    # A client that leaves early does not disturb the next.
    next(backups.download(archive, f"{ext4}/etc/large"))
    for path, error in ((f"{ext4}/etc/link", InvalidInput), ("/virtio1/part5", InvalidInput), (f"{ext4}/x", NotFound)):
        with pytest.raises(error):
            content(path)
    assert content(f"{ext4}/etc/motd") == guest_disks.TEXT
    (task,) = site.client.tasks.list(types=["filerestore"], running_only=True)
    assert site.shell("ps -o uid= -C qemu-system-x86_64") == "65533"
    assert site.shell(SCRATCH)
    site.client.tasks.cancel(task.upid)
    until(lambda: not site.shell(f"{SCRATCH} || pgrep 'qemu|restic' || true"), "the clean-up")
