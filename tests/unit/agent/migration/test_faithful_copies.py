"""Migration, clone and snapshots preserve sizes, attributes, links and nested subvolumes, or refuse."""

import os
import shutil
import struct
import subprocess
from dataclasses import replace

import pytest

from agent.guests.inventory import GuestKind
from agent.guests.templates import make_template
from agent.guests.volume_allocation import copy_volume
from agent.hypervisors.driver import RunState
from agent.migration import incoming
from agent.migration.preflight import MigrationSpec, plan_migration
from agent.migration.task import check_migration
from agent.storage import Storages, transfer
from agent.storage.environment import Environment
from agent.storage.filesystem import mounted
from agent.storage.volume_stream import DirectoryReader, write_directory
from agent.tasks import TaskState
from kvorum.errors import CommandFailed, Refused

from .two_nodes import HERE, SPEC, THERE, World, run
from support.guest_fakes import with_guests
from support.guest_node import GuestNode

MIB = 2**20
# Grants group 4, which has a name on most hosts, and user 1234, which has none.
ACL = struct.pack("<I" + "HHi" * 6, 2, 1, 6, -1, 2, 4, 1234, 4, 4, -1, 8, 4, 4, 16, 4, -1, 32, 4, -1)
ATTRIBUTES = {
    "security.NTACL": b"\0\1samba",
    "trusted.overlay.opaque": b"y",
    "user.a=b": b"",
    "system.posix_acl_access": ACL,
}
TREE = "100/subvol-100-disk-0.subvol"
CONTAINER = "nodes/n1/lxc/100.conf"


def sh(*command):
    subprocess.run([str(word) for word in command], check=True, capture_output=True)


@pytest.fixture(autouse=True)
def quick_sync(tmp_path, monkeypatch):
    # Flushing the whole file system would wait for other tests' data.
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/sync").symlink_to("/bin/true")
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{os.environ['PATH']}")


@pytest.fixture
def btrfs(tmp_path):
    sh("truncate", "-s", "256M", tmp_path / "btrfs.raw")
    sh("mkfs.btrfs", "-q", tmp_path / "btrfs.raw")
    sh("mount", "--mkdir", "-o", "loop", tmp_path / "btrfs.raw", tmp_path / "btrfs")
    yield tmp_path / "btrfs"
    sh("umount", tmp_path / "btrfs")


def storages_in(root, node):
    kinds = "\tcontent images,rootdir\n\n"
    text = f"dir: local\n\tpath {root}/{node}\n{kinds}btrfs: tree\n\tpath {root}/btrfs/{node}\n{kinds}"
    return Storages.parse(text, environment=Environment(run_directory=root / "run"))


def cluster(tmp_path, text):
    """Return two nodes, of which n1 has a stopped guest, and their storages."""
    world = World(tmp_path, text)
    world.source.states.clear()
    if text.startswith("rootfs"):
        del world.store.entries[HERE]
        world.store._put(CONTAINER, text.encode(), placed=True)
    found = []
    for host in (world.outgoing.host, world.arrivals.host):
        found.append(with_guests(storages_in(tmp_path, host.node()), world.store, host.node()))

        async def storages(own=found[-1]):
            return own

        host.storages = storages
    return world, *found


async def dry_run(world, spec):
    return await check_migration(world.outgoing, await world.outgoing.host.own(100), spec)


async def grown_and_rolled_back(storages, image_format):
    """Return a 1 MiB disk with the snapshots `small` and `large`, and the content of each."""
    base = await storages.allocate("local", 900, MIB, "raw")
    storages.path(base).write_bytes(b"b" * MIB)
    if image_format == "linked":
        volid = await storages.clone(await storages.make_base(base), 100)
    else:
        await transfer.copy(storages, base, volid := await storages.allocate("local", 100, MIB, image_format))
    image = ["-f", storages.format(volid), storages.path(volid)]
    await storages.create_snapshot(volid, "small")
    sh("qemu-img", "resize", *image, 1024 * MIB + 512)
    sh("qemu-io", "-c", "write -P 120 1023M 1M", *image)
    await storages.create_snapshot(volid, "large")
    await storages.rollback_snapshot(volid, "small")
    return volid


async def assert_holds(storages, volid, state):
    image = ["-f", storages.format(volid), storages.path(volid)]
    assert await storages.size(volid) == (1024 * MIB + 512 if state == "large" else MIB)
    sh("qemu-io", "-c", "read -P 98 0 1M", *(["-c", "read -P 120 1023M 1M"] if state == "large" else []), *image)


def with_snapshots(volid):
    return f"scsi0: {volid}\n\n[small]\nscsi0: {volid}\nsnaptime: 1\n\n[large]\nscsi0: {volid}\nsnaptime: 2\n"


@pytest.mark.parametrize(("image_format", "target"), [("linked", "local"), ("qcow2", "tree"), ("raw", "local")])
async def test_each_snapshot_migrates_at_its_own_size(tmp_path, btrfs, image_format, target):
    volid = await grown_and_rolled_back(storages_in(tmp_path, "n1"), image_format)
    world, _, there = cluster(tmp_path, with_snapshots(volid))
    assert await run(world, tmp_path, replace(SPEC, storage_map={"": target})) == (TaskState.ok, "")
    copy = world.store.text(THERE).split()[1]
    await assert_holds(there, copy, "small")
    for snapshot in ("large", "small"):
        await there.rollback_snapshot(copy, snapshot, by=100)
        await assert_holds(there, copy, snapshot)


@pytest.mark.parametrize("image_format", ["qcow2", "raw"])
async def test_a_clone_has_the_size_of_its_snapshot(tmp_path, image_format):
    node = GuestNode(tmp_path)
    volid = await grown_and_rolled_back(node.storages, image_format)
    for current, cloned in (("small", "large"), ("large", "small")):
        await node.storages.rollback_snapshot(volid, current)
        copy = await node.run(copy_volume, volid, 101, kind=GuestKind.vm, snapshot=cloned)
        await assert_holds(node.storages, copy, cloned)


async def test_an_older_target_is_not_sent_a_snapshot_that_it_would_truncate(tmp_path):
    volid = await grown_and_rolled_back(storages_in(tmp_path, "n1"), "linked")
    world, here, there = cluster(tmp_path, with_snapshots(volid))
    world.checks_copies = False
    with pytest.raises(Refused, match="snapshot 'large'"):
        await dry_run(world, SPEC)
    state, error = await run(world, tmp_path)
    assert state is TaskState.failed and "snapshot 'large'" in error
    assert await here.exists(volid) and not await there.list("local") and world.is_clean()


async def test_a_storage_that_cannot_shrink_volumes_refuses_a_larger_snapshot(tmp_path):
    volid = await grown_and_rolled_back(storages_in(tmp_path, "n1"), "qcow2")
    world, _, _ = cluster(tmp_path, with_snapshots(volid))

    async def thin():
        return Storages.parse("lvmthin: local\n\tvgname none\n\tthinpool data\n\tcontent images\n")

    world.arrivals.host.storages = thin
    with pytest.raises(Refused, match="cannot shrink"):
        await dry_run(world, SPEC)


async def test_a_volume_that_another_guest_uses_does_not_migrate(tmp_path):
    world, here, there = cluster(tmp_path, f"rootfs: local:{TREE}\n")
    volid = await here.allocate("local", 100, 0, kind="rootdir")
    world.store._put("nodes/n1/lxc/101.conf", f"mp0: {volid},mp=/data\n".encode(), placed=True)
    with pytest.raises(Refused, match=r"also used by guest 101 \(mp0\)"):
        await dry_run(world, SPEC)
    assert (await run(world, tmp_path))[0] is TaskState.failed
    assert await here.exists(volid) and not await there.list("local")


def fill(root):
    (root / "share").mkdir()
    (root / "share/file").write_text("data")
    os.link(root / "share/file", root / "link")
    for path in (root / "share", root / "share/file"):
        for name, value in ATTRIBUTES.items():
            os.setxattr(path, name, value)
    os.setxattr(root / "share", "system.posix_acl_default", ACL)


def assert_filled(root):
    assert (root / "link").samefile(root / "share/file")
    for path, more in ((root / "share", {"system.posix_acl_default": ACL}), (root / "link", {})):
        assert {name: os.getxattr(path, name) for name in os.listxattr(path)} == ATTRIBUTES | more


async def test_all_attributes_and_links_migrate(tmp_path):
    world, here, there = cluster(tmp_path, f"rootfs: local:{TREE}\n")
    fill(here.path(volid := await here.allocate("local", 100, 0, kind="rootdir")))
    assert await run(world, tmp_path) == (TaskState.ok, "")
    assert_filled(there.path(volid))


async def test_a_full_target_is_named_and_the_source_is_kept(tmp_path):
    world, here, there = cluster(tmp_path, f"rootfs: local:{TREE}\n")
    root = here.path(volid := await here.allocate("local", 100, 0, kind="rootdir"))
    (root / "large").write_bytes(b"x" * 2 * MIB)
    sh("mount", "--mkdir", "-t", "tmpfs", "-o", "size=1m", "small", tmp_path / "n2")
    try:
        state, message = await run(world, tmp_path)
        assert not await there.list("local")
    finally:
        sh("umount", tmp_path / "n2")
    assert state is TaskState.failed and f"cannot write {volid} on n2: tar: ./large: " in message
    assert (root / "large").stat().st_size == 2 * MIB


@pytest.mark.parametrize("image_format", ["raw", "subvol"])
async def test_a_copy_to_a_full_storage_names_both_volumes(tmp_path, image_format):
    _, here, _ = cluster(tmp_path, "")
    sh("mount", "--mkdir", "-t", "tmpfs", "-o", "size=3m", "small", tmp_path / "n1")
    try:
        old, new = [await here.allocate("local", 100, 2 * MIB, "raw") for _ in range(2)]
        if image_format == "subvol":
            old, new = [await here.allocate("local", 100, 0, kind="rootdir") for _ in range(2)]
        (here.path(old) / "large" if image_format == "subvol" else here.path(old)).write_bytes(b"x" * 2 * MIB)
        with pytest.raises(CommandFailed, match=f"cannot copy {old} to {new}: .*No space left") as caught:
            await transfer.copy(here, old, new)
    finally:
        sh("umount", tmp_path / "n1")
    assert "free up space" in caught.value.remedy


async def test_an_older_target_is_not_sent_attributes_that_it_would_drop(tmp_path):
    world, here, there = cluster(tmp_path, f"rootfs: local:{TREE}\n")
    world.checks_copies = False
    root = here.path(volid := await here.allocate("local", 100, 0, kind="rootdir"))
    os.setxattr(root, "security.NTACL", b"x")
    with pytest.raises(Refused, match=r"security\.NTACL"):
        await dry_run(world, SPEC)
    assert (await run(world, tmp_path))[0] is TaskState.failed
    os.removexattr(root, "security.NTACL")
    os.setxattr(root, "system.posix_acl_access", ACL)
    assert await run(world, tmp_path) == (TaskState.ok, "")
    assert os.getxattr(there.path(volid), "system.posix_acl_access") == ACL


@pytest.mark.parametrize(
    "damage",
    [
        lambda root: (root / "link").unlink(),
        lambda root: os.truncate(root / "link", 1),
        lambda root: os.removexattr(root / "share", "security.NTACL"),
        lambda root: os.chown(root / "share", 7, 7),
    ],
    ids=["entry", "size", "attribute", "owner"],
)
async def test_the_source_is_kept_if_its_copy_differs(tmp_path, monkeypatch, damage):
    world, here, there = cluster(tmp_path, f"rootfs: local:{TREE}\n")
    fill(here.path(volid := await here.allocate("local", 100, 0, kind="rootdir")))

    async def write_badly(path, *arguments, **more):
        await write_directory(path, *arguments, **more)
        damage(path)

    monkeypatch.setattr(incoming, "write_directory", write_badly)
    state, error = await run(world, tmp_path)
    assert state is TaskState.failed and "differs from its source" in error
    assert_filled(here.path(volid))
    assert CONTAINER in world.store.entries and not await there.list("local")


async def test_a_local_copy_is_compared_with_its_source(tmp_path):
    storages = storages_in(tmp_path, "n1")
    old, new, lossy = [await storages.allocate("local", 100, 0, kind="rootdir") for _ in range(3)]
    fill(storages.path(old))
    await transfer.copy(storages, old, new)
    assert_filled(storages.path(new))
    # cp ignores attributes that the target's file system rejects.
    (tmp_path / "bin/cp").write_text('#!/bin/sh\nexec /bin/cp "$@" --no-preserve=xattr\n')
    (tmp_path / "bin/cp").chmod(0o755)
    with pytest.raises(CommandFailed, match="extended attributes"):
        await transfer.copy(storages, old, lossy)


async def test_a_file_system_that_is_mounted_inside_a_volume_is_refused(tmp_path):
    world, here, _ = cluster(tmp_path, f"rootfs: local:{TREE}\n")
    inner = here.path(await here.allocate("local", 100, 0, kind="rootdir")) / "child"
    sh("mount", "--mkdir", "-t", "tmpfs", "none", inner)
    try:
        with pytest.raises(Refused, match="is mounted inside"):
            await dry_run(world, SPEC)
    finally:
        sh("umount", inner)


def nest(root):
    (root / "docker").mkdir()
    for path in ("docker/layer", "docker/layer/in\nner", "machines"):
        sh("btrfs", "subvolume", "create", root / path)
    (root / "docker/layer/in\nner/file").write_text("old")
    sh("btrfs", "property", "set", "-ts", root / "docker/layer", "ro", "true")


def assert_nested(root):
    assert (root / "docker/layer/in\nner/file").read_text() == "old"
    assert {(root / path).stat().st_ino for path in ("docker/layer", "docker/layer/in\nner", "machines")} == {256}
    (root / "machines/new").touch()
    with pytest.raises(OSError, match="Read-only"):
        (root / "docker/layer/new").touch()


async def test_nested_subvolumes_migrate_with_their_snapshots(tmp_path, btrfs):
    world, here, there = cluster(tmp_path, f"rootfs: tree:{TREE}\n\n[first]\nrootfs: tree:{TREE}\n")
    nest(here.path(volid := await here.allocate("tree", 100, 0, kind="rootdir")))
    await here.create_snapshot(volid, "first")
    with pytest.raises(Refused, match="nested BTRFS subvolumes"):
        await dry_run(world, MigrationSpec(100, "n2", storage_map={"": "local"}))
    assert await run(world, tmp_path) == (TaskState.ok, "")
    assert_nested(there.path(volid))
    await there.rollback_snapshot(volid, "first", by=100)
    assert_nested(there.path(volid))
    assert not list(btrfs.glob("n1/images/*/*"))


async def test_nested_subvolumes_survive_rollback_copy_and_linked_clone(tmp_path, btrfs):
    storages = storages_in(tmp_path, "n1")
    volid, copy = [await storages.allocate("tree", 100, 0, kind="rootdir") for _ in range(2)]
    nest(root := storages.path(volid))
    await storages.create_snapshot(volid, "first")
    (root / "docker/layer/in\nner/file").write_text("new")
    await storages.rollback_snapshot(volid, "first")
    assert_nested(root)
    await transfer.copy(storages, volid, copy, snapshot="first")
    assert_nested(storages.path(copy))
    with pytest.raises(Refused, match="nested BTRFS subvolumes"):
        await transfer.check_copy(storages, volid, "", "local", "subvol")
    await storages.delete_snapshot(volid, "first")
    assert sorted(one.name for one in root.parent.iterdir()) == [root.name, storages.path(copy).name]


async def test_empty_subvolumes_become_directories_on_other_storages(tmp_path, btrfs):
    world, here, there = cluster(tmp_path, f"rootfs: tree:{TREE}\n")
    root = here.path(await here.allocate("tree", 100, 0, kind="rootdir"))
    sh("btrfs", "subvolume", "create", root / "machines")
    assert await run(world, tmp_path, replace(SPEC, storage_map={"": "local"})) == (TaskState.ok, "")
    assert there.path(f"local:{TREE}").joinpath("machines").is_dir()


async def test_a_snapshot_without_the_nested_subvolumes_does_not_erase_them(tmp_path, btrfs):
    storages = storages_in(tmp_path, "n1")
    nest(root := storages.path(volid := await storages.allocate("tree", 100, 0, kind="rootdir")))
    sh("btrfs", "subvolume", "snapshot", "-r", root, f"{root}@flat")
    with pytest.raises(Refused, match="docker/layer"):
        await storages.rollback_snapshot(volid, "flat")
    sh("btrfs", "property", "set", "-ts", root / "docker/layer", "ro", "false")
    shutil.rmtree(root / "docker/layer")
    await storages.rollback_snapshot(volid, "flat")
    (root / "machines/new").touch()


async def test_the_last_pass_notices_a_subvolume_that_a_snapshot_replaced(btrfs, monkeypatch):
    monkeypatch.setattr("agent.storage.volume_stream.CTIME_MARGIN_NS", 0)
    here, there, reader = btrfs / "here", btrfs / "there", DirectoryReader()
    there.mkdir()
    here.mkdir()
    for name in ("a", "b"):
        sh("btrfs", "subvolume", "create", here / name)
        (here / name / "file").write_text(name)
    await write_directory(there, reader.read_running(here), nested={"a": False, "b": True})
    shutil.rmtree(here / "a")
    sh("btrfs", "subvolume", "snapshot", here / "b", here / "a")
    await write_directory(there, reader.read(here, is_update=True), is_update=True, nested={"a": False, "b": False})
    assert (there / "a/file").read_text() == "b" and (there / "a").stat().st_ino == 256


async def cut_power(storages, volid):
    """Leave a volume as a power cut does: with a synced file that only its journal knows of."""
    path = storages.path(volid)
    async with mounted(storages, volid) as root:
        with (root / "synced").open("w") as stream:
            stream.write("data")
            stream.flush()
            os.fsync(stream.fileno())
        sh("cp", "--sparse=always", path, path.with_suffix(".cut"))
    path.with_suffix(".cut").replace(path)


async def test_a_template_has_the_files_of_its_journal(tmp_path):
    node = GuestNode(tmp_path, "rootfs: local:100/vm-100-disk-2.raw\n", "lxc")
    await cut_power(node.storages, await node.storages.allocate("local", 100, 16 * MIB, kind="rootdir"))
    await node.run(make_template, 100)
    listing = ["debugfs", "-R", "cat synced", node.storages.path(node.config()["rootfs"])]
    assert subprocess.run(listing, check=True, capture_output=True).stdout == b"data"


async def test_a_snapshot_is_read_with_its_journal_and_stays_unchanged(tmp_path):
    storages = storages_in(tmp_path, "n1")
    await cut_power(storages, volid := await storages.allocate("local", 100, 16 * MIB, kind="rootdir"))
    await storages.create_snapshot(volid, "cut")
    async with mounted(storages, volid, "cut", read_only=True) as root:
        assert (root / "synced").read_text() == "data"
    async with storages.opened(volid, "cut") as snapshot:
        assert snapshot.path.read_bytes() == storages.path(volid).read_bytes()
    assert not list((tmp_path / "run").glob("*/*"))


@pytest.mark.parametrize("option", ["ro=1", "snapshot=1"])
async def test_disks_that_libvirt_cannot_mirror(tmp_path, option):
    world, here, _ = cluster(tmp_path, f"scsi0: local:100/vm-100-disk-0.raw,{option}\n")
    await here.allocate("local", 100, MIB, "raw")
    file, spec = await world.outgoing.host.own(100), replace(SPEC, with_local_disks=True)
    if option == "ro=1":
        plan = plan_migration(file, RunState.running, spec, here)
        assert (plan.copied, [disk.key for disk in plan.streamed]) == ((), ["scsi0"])
        spec = replace(spec, with_local_disks=False)
    with pytest.raises(Refused, match="scsi0"):
        plan_migration(file, RunState.running, spec, here)
