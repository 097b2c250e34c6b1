"""A disk is wiped, and a pool removed, only if nothing uses it. The disk is a loop device."""

import subprocess
from dataclasses import replace

import pytest

from agent.datacenter import disk_upkeep, storage_config
from agent.storage import host_disks
from agent.storage.host_pools import HostPool, PoolDevice
from agent.storage.mirror_plan import Replacement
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


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({"nodes/n1/qemu-server/100.conf": "unused0: tank:vm-100-disk-0\n"}, "guests have volumes"),
        ({"nodes/n1/qemu-server/100.conf": "scsi0: /dev/zvol/tank/raw\n"}, "used by guest 100"),
        ({"replication.cfg": "local: 200-0\n\ttarget n1\n"}, "volumes or replicas"),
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
