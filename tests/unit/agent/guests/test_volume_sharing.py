"""The check of a volume's users does not obstruct steps that harm none of them."""

from pathlib import Path

import pytest

from agent.guests.delete import delete_guest
from agent.guests.disk_operations import resize_disk
from agent.storage import mounts

from .test_volume_users import DISK, MIB, Node


@pytest.mark.parametrize("line", ["mp0: {volid},mp=/media", "mp0: {path},mp=/media"])
async def test_the_quota_of_a_dataset_that_containers_share_can_grow(tmp_path, monkeypatch, line):
    node, quota = Node(tmp_path), [MIB]
    volid = await node.storages.allocate("local", 102, 0, kind="rootdir")
    node.guest(102, f"mp0: {volid},mp=/data,size=1M\n", directory="lxc")
    node.guest(101, line.format(volid=volid, path=node.storages.path(volid)) + "\n", directory="lxc")

    async def size(volid):
        return quota[-1]

    async def resize(name, size_bytes, *, in_use):
        quota.append(size_bytes)

    # The directory stands in for a ZFS dataset.
    monkeypatch.setattr(node.storages, "size", size)
    monkeypatch.setattr(node.storages.driver("local"), "resize", resize)
    await node.run(resize_disk, 102, "mp0", size_bytes=2 * MIB)
    assert quota == [MIB, 2 * MIB]


@pytest.mark.parametrize("text", [f"unused0: {DISK}\n", f"name: b\n\n[old]\nscsi1: {DISK}\n"])
async def test_a_disk_that_another_guest_cannot_have_open_can_grow(tmp_path, text):
    node = Node(tmp_path)
    node.guest(100, f"scsi0: {DISK}\n")
    node.guest(101, text)
    await node.run(resize_disk, 100, "scsi0", size_bytes=2 * MIB)
    assert node.file.stat().st_size == 2 * MIB


@pytest.mark.parametrize("kind", ["nfs4", "autofs", "fuse.sshfs", "fuse.rclone", "fuse"])
async def test_an_unrelated_mount_that_may_hang_is_not_entered(tmp_path, monkeypatch, kind):
    node, nas, read, readlink = Node(tmp_path), tmp_path / "nas", [], Path.readlink
    node.guest(100, f"scsi0: {DISK}\n")
    node.guest(101, f"mp0: {nas}/films,mp=/media\n", directory="lxc")
    table = {**mounts.by_target(), nas: mounts.Origin(nas, kind, "0:99//")}
    monkeypatch.setattr(mounts, "by_target", lambda: table)
    monkeypatch.setattr(Path, "readlink", lambda path: read.append(path) or readlink(path))
    await node.run(delete_guest, 100)
    assert not node.file.exists() and not any(path.is_relative_to(nas) for path in read)
