"""A disk is wiped, and a pool removed, only if nothing uses it. The disk is a loop device."""

import os
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from agent.datacenter import disk_upkeep, storage_config
from agent.datacenter.disk_storage import check_setup
from agent.storage import host_disks
from agent.storage.disk_setup import plan_setup
from agent.storage.host_pools import HostPool, PoolDevice
from agent.storage.mirror_plan import Replacement
from agent.storage.trash_records import TrashedVolume, TrashEntry, TrashRecords
from agent.tasks.inline import InlineHandle
from kvorum.errors import NotFound, Refused

from support.guest_fakes import FakeStore, fake_host


def output(*command, stdin=""):
    return subprocess.run(command, input=stdin, capture_output=True, text=True, check=True).stdout.strip()


@pytest.fixture
def pools(monkeypatch):
    """The node's pools. This kernel has neither the device mapper nor ZFS."""
    listed = []

    async def list_pools(kind):
        return [one for one in listed if one.type == kind]

    monkeypatch.setattr(disk_upkeep, "list_pools", list_pools)
    return listed


@pytest.fixture
def disk(tmp_path, monkeypatch, pools):
    """A partitioned loop device with ext4, as the only disk of the node."""
    image, real_run = tmp_path / "disk", host_disks.run
    output("truncate", "--size=16M", image)
    output("sfdisk", "--no-tell-kernel", image, stdin="label: gpt\nsize=8MiB\n")
    path = output("losetup", "--find", "--show", "--partscan", image)
    whole = host_disks.HostDisk(path, 16 << 20, "ssd", "", "", "partitions", True, False, "")

    async def list_disks():
        return [whole, replace(whole, path=f"{path}p1", size_bytes=8 << 20, usage="ext4", parent=path)]

    async def run(command, **options):
        return await real_run(["true"] if command[0] == "udevadm" else command, **options)

    monkeypatch.setattr(host_disks, "list_disks", list_disks)
    monkeypatch.setattr(host_disks, "run", run)
    try:
        output("partx", "--update", path)
        output("mkfs.ext4", "-q", f"{path}p1")
        yield whole
    finally:
        output("losetup", "--detach", path)


async def test_a_disk_is_wiped_only_when_nothing_uses_it(disk, pools, tmp_path):
    async def assert_refused(message, files):
        with pytest.raises(Refused, match=message):
            await disk_upkeep.wipe(fake_host(FakeStore(files)), InlineHandle(), disk)
        assert output("blkid", "-p", "-o", "value", "-s", "TYPE", f"{disk.path}p1") == "ext4"

    output("mount", "--mkdir", f"{disk.path}p1", tmp_path / "mounted")
    try:
        await assert_refused("is in use", {})
    finally:
        output("umount", tmp_path / "mounted")
    await assert_refused("used by guest 100", {"nodes/n1/qemu-server/100.conf": f"scsi0: {disk.path}p1\n"})
    pools.append(HostPool("lvm", "vg", devices=[PoolDevice(f"{disk.path}p1")]))
    await assert_refused("holds storage 'san'", {"storage.cfg": "lvm: san\n\tvgname vg\n"})
    await disk_upkeep.wipe(fake_host(FakeStore({})), InlineHandle(), disk)
    await host_disks.require_empty(replace(disk, usage=""))
    assert not (tmp_path / "disk").read_bytes().strip(b"\0")


async def test_a_wipe_erases_the_labels_that_zfs_keeps_at_the_end(disk, tmp_path, monkeypatch):
    monkeypatch.setattr(host_disks, "WIPED_BYTES", 1 << 20)
    for path in (disk.path, f"{disk.path}p1"):
        with Path(path).open("r+b") as stream:
            stream.seek(-(512 << 10), os.SEEK_END)
            stream.write(b"old pool")
    await host_disks.wipe(InlineHandle(), disk)
    assert (tmp_path / "disk").read_bytes().count(b"old pool") == 0


async def test_a_shared_disk_that_only_other_nodes_use_is_kept(disk, pools, monkeypatch):
    link, resolve = "/dev/disk/by-id/wwn-0x6001", os.path.realpath
    monkeypatch.setattr(os.path, "realpath", lambda path, **options: disk.path if path == link else resolve(path))
    guest = "nodes/n2/qemu-server/200.conf"
    # On another node, the kernel's name is that of another disk.
    await disk_upkeep.check_wipe(fake_host(FakeStore({guest: f"scsi0: {disk.path}\n"})), disk)
    with pytest.raises(Refused, match="used by guest 200 on n2"):
        await disk_upkeep.check_wipe(fake_host(FakeStore({guest: f"scsi0: {link},shared=1\n"})), disk)
    pools.append(HostPool("lvm", "vg", devices=[PoolDevice(disk.path)]))
    storage = "lvm: san\n\tvgname vg\n\tnodes n2\n"
    await disk_upkeep.check_wipe(fake_host(FakeStore({"storage.cfg": storage})), disk)
    context = fake_host(FakeStore({"storage.cfg": f"{storage}\tshared 1\n"}))
    with pytest.raises(Refused, match="shared storage 'san' of n2"):
        await disk_upkeep.check_wipe(context, disk)
    with pytest.raises(Refused, match="shared storage 'san' of n2"):
        await disk_upkeep.check_removal(context, disk_upkeep.Removal("lvm", "vg", "", True, False))


async def test_a_zfs_pool_without_zfs_is_refused_with_the_command_that_installs_it(monkeypatch):
    monkeypatch.setenv("PATH", "/nonexistent")
    with pytest.raises(Refused, match="ZFS is not installed") as caught:
        await check_setup(fake_host(FakeStore({})), plan_setup("zfs", "tank", ["/dev/new"], {}, ""), [], "")
    assert "kvorum disk install-zfs" in caught.value.remedy


async def test_a_second_volume_group_with_a_storages_name_is_not_taken_for_that_storage(disk, pools):
    pools += [HostPool("lvm", "vg", devices=[PoolDevice(path)]) for path in ("/dev/system", f"{disk.path}p1")]
    with pytest.raises(Refused, match="two volume groups are named vg") as caught:
        await disk_upkeep.check_wipe(fake_host(FakeStore({"storage.cfg": "lvm: san\n\tvgname vg\n"})), disk)
    assert "vgrename" in caught.value.remedy


async def test_a_volume_group_on_a_guests_disk_is_kept(disk, pools):
    pools.append(HostPool("lvm", "vg", devices=[PoolDevice(f"{disk.path}p1")]))
    context = fake_host(FakeStore({"nodes/n1/qemu-server/100.conf": f"scsi0: {disk.path}\n"}))
    with pytest.raises(Refused, match="used by guest 100"):
        await disk_upkeep.check_removal(context, disk_upkeep.Removal("lvm", "vg", "", True, True))


@pytest.mark.parametrize(("files", "is_kept"), [({}, False), ({"storage.cfg": "lvm: extra\n\tvgname vg\n"}, True)])
async def test_a_replaced_system_disk_is_wiped_unless_it_holds_more(disk, pools, monkeypatch, files, is_kept):
    async def check(*arguments):
        return Replacement([], "/dev/source", "/dev/new", disk.path, is_resumed=False), ""

    async def rebuild(*arguments):
        return []

    monkeypatch.setattr(disk_upkeep, "check_mirror_replacement", check)
    monkeypatch.setattr(disk_upkeep.system_mirror, "replace", rebuild)
    pools.append(HostPool("lvm", "vg", devices=[PoolDevice(f"{disk.path}p1")]))
    await disk_upkeep.replace_in_mirror(fake_host(FakeStore(files)), InlineHandle(), disk, disk.path)
    assert bool(output("wipefs", "--no-act", disk.path)) == is_kept


async def test_a_disk_that_took_the_old_disks_name_during_the_rebuild_is_kept(disk, tmp_path, monkeypatch):
    async def check(*arguments):
        return Replacement([], "/dev/source", "/dev/new", disk.path, is_resumed=False), ""

    async def rebuild(*arguments):
        output("cp", tmp_path / "disk", tmp_path / "other")
        output("losetup", "--detach", disk.path)
        output("losetup", "--partscan", disk.path, tmp_path / "other")
        output("partx", "--update", disk.path)
        return []

    monkeypatch.setattr(disk_upkeep, "check_mirror_replacement", check)
    monkeypatch.setattr(disk_upkeep.system_mirror, "replace", rebuild)
    await disk_upkeep.replace_in_mirror(fake_host(FakeStore({})), InlineHandle(), disk, disk.path)
    assert output("wipefs", "--no-act", disk.path)


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({"nodes/n1/qemu-server/100.conf": "unused0: tank:vm-100-disk-0\n"}, "guests have volumes"),
        ({"nodes/n1/qemu-server/100.conf": "scsi0: /dev/zvol/tank/raw\n"}, "used by guest 100"),
        ({"replication.cfg": "local: 200-0\n\ttarget n1\n"}, "volumes or replicas"),
        ({"storage.cfg": "zfspool: tank\n\tpool tank\n\tnodes n1\n"}, "guests have volumes .* 200"),
    ],
)
async def test_a_pool_that_a_guest_needs_is_kept(pools, files, message):
    pools.append(HostPool("zfs", "tank"))
    common = {
        "storage.cfg": "zfspool: tank\n\tpool tank\n",
        "nodes/n2/qemu-server/200.conf": "scsi0: tank:vm-200-disk-0\n",
    }
    removal = disk_upkeep.Removal("zfs", "tank", "", cleanup_config=True, cleanup_disks=False)
    assert await disk_upkeep.check_removal(fake_host(FakeStore(common)), removal) == pools[0]
    with pytest.raises(Refused, match=message):
        await disk_upkeep.check_removal(fake_host(FakeStore(common | files)), removal)
    with pytest.raises(NotFound):
        await disk_upkeep.check_removal(fake_host(FakeStore(common)), replace(removal, name="-f"))


@pytest.mark.parametrize(("nodes", "left"), [("\tnodes n1\n", None), ("\tnodes n1,n2\n", "n2"), ("", "n2")])
async def test_a_removed_pools_storage_stays_on_the_other_nodes(pools, monkeypatch, nodes, left):
    commands = []

    async def run_logged(handle, command):
        commands.append(command)

    monkeypatch.setattr(host_disks, "run_logged", run_logged)
    pools.append(HostPool("zfs", "tank"))
    files = {f"nodes/{node}/config": "" for node in ("n1", "n2")}
    context = fake_host(FakeStore(files | {"storage.cfg": f"zfspool: tank\n\tpool tank\n{nodes}"}))
    removal = disk_upkeep.Removal("zfs", "tank", "", cleanup_config=True, cleanup_disks=False)
    await disk_upkeep.remove_pool(context, InlineHandle(), removal)
    section = (await storage_config.load(context))[0].find("tank")
    assert (commands, section and section["nodes"]) == ([["zpool", "destroy", "tank"]], left)


async def test_a_removed_pool_takes_its_trash_entries_with_it(pools, monkeypatch):
    async def run_logged(handle, command):
        assert command == ["zpool", "destroy", "tank"]

    monkeypatch.setattr(host_disks, "run_logged", run_logged)
    pools.append(HostPool("zfs", "tank"))
    context = fake_host(FakeStore({"storage.cfg": "zfspool: tank\n\tpool tank\n"}))
    records = TrashRecords(context.store)
    for id_, node, storage in (("0000000a", "n1", "tank"), ("0000000b", "n2", "tank"), ("0000000c", "n1", "other")):
        names = {"volid": f"{storage}:vm-100-disk-0", "stored_as": f"{storage}:vm-100-trash-{id_}-0"}
        volume = TrashedVolume(**names, size_bytes=1, used_bytes=1, expires_s=1, is_shared=False)
        entry = TrashEntry(id=id_, vmid=100, node=node, deleted_s=0, volumes=(volume,))
        await records.change(id_, lambda same: same, new=entry)
    await disk_upkeep.remove_pool(context, InlineHandle(), disk_upkeep.Removal("zfs", "tank", "", False, False))
    assert sorted(entry.id for entry in await records.all()) == ["0000000b", "0000000c"]
