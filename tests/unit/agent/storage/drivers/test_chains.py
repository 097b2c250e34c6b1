"""Proxmox VE's volume chains, built as it builds them, in a directory and on loop devices that stand in for LVM."""

import random
import subprocess
from pathlib import Path

import pytest

from agent.storage import Storages
from agent.storage.chains import OVERLAY_OPTIONS
from agent.storage.drivers import lvm
from kvorum.config.sizes import MIB
from kvorum.errors import InvalidInput, Refused, Unsupported


def sh(*command):
    return subprocess.run(list(map(str, command)), check=True, capture_output=True, text=True).stdout.strip()


class Files:
    volid = "san:100/vm-100-disk-0.qcow2"

    def __init__(self, root):
        self.directory = root / "images/100"
        self.directory.mkdir(parents=True)
        self.storages = Storages.parse(f"dir: san\n\tpath {root}\n\tcontent images\n\tsnapshot-as-volume-chain 1\n")

    def name(self, snapshot):
        return f"snap-{snapshot}-vm-100-disk-0.qcow2" if snapshot else "vm-100-disk-0.qcow2"

    def new(self, name, size):
        return self.directory / name

    def names(self):
        return {path.name for path in self.directory.glob("*")}

    def settle(self):
        pass


class Group(Files):
    """A shared volume group whose logical volumes are loop devices, linked into a directory while they are active."""

    volid = "san:vm-100-disk-0.qcow2"

    def __init__(self, root):
        self.root, self.directory, self.devices = root, root / "san", {}
        self.directory.mkdir()
        self.storages = Storages.parse("lvm: san\n\tvgname san\n\tshared 1\n\tsnapshot-as-volume-chain 1\n")

    def name(self, snapshot):
        return f"snap_vm-100-disk-0_{snapshot}.qcow2" if snapshot else "vm-100-disk-0.qcow2"

    def new(self, name, size):
        # Old data, as in a volume group without `saferemove`.
        (self.root / name).write_bytes(b"x" * (size + MIB))
        self.devices[name] = sh("losetup", "--find", "--show", self.root / name)
        (self.directory / name).symlink_to(self.devices[name])
        return self.directory / name

    def names(self):
        return set(self.devices)

    def settle(self):
        for link in self.directory.iterdir():
            link.unlink()

    async def report(self, kind, fields, *selection):
        return [
            {
                "lv_name": name,
                "lv_size": str((self.root / name).stat().st_size),
                "lv_attr": "-wi-a-" if (self.directory / name).exists() else "-wi---",
                **dict.fromkeys(("lv_tags", "pool_lv", "data_percent"), ""),
            }
            for name in self.devices
        ]

    async def lvm(self, *command):
        name = command[-1].removeprefix("san/")
        match command[:2]:
            case "lvchange", "-ay":
                (self.directory / name).symlink_to(self.devices[name])
            case "lvchange", "-an":
                (self.directory / name).unlink()
            case "lvextend", _:
                sh("truncate", "-s", command[2].removesuffix("b"), self.root / name)
                sh("losetup", "--set-capacity", self.devices[name])
            case "lvremove", _:
                (self.directory / name).unlink(missing_ok=True)
                sh("losetup", "-d", self.devices.pop(name))
            case "lvrename", _:
                self.devices[name] = self.devices.pop(command[2])
                (self.root / command[2]).rename(self.root / name)
            case other:
                assert other == ("lvchange", "--refresh")


@pytest.fixture
def files(tmp_path):
    return Files(tmp_path)


@pytest.fixture
def group(tmp_path, monkeypatch):
    group = Group(tmp_path)
    for name, value in {"lvm": group.lvm, "report": group.report, "DEVICES": tmp_path}.items():
        monkeypatch.setattr(lvm, name, value)
    yield group
    for device in group.devices.values():
        sh("losetup", "-d", device)


@pytest.fixture(params=["files", "group"])
def site(request):
    return request.getfixturevalue(request.param)


def write(path, data, chance):
    """Write the same random ranges, some of them zeros, to an image and to its model."""
    commands = []
    for _ in range(chance.choice((1, 6))):
        start, byte = chance.randrange(0, len(data) - 300_000), chance.choice((0, chance.randrange(256)))
        length = chance.choice((512, 4096, 300_000))
        data[start : start + length] = bytes([byte]) * length
        commands += ["-c", f"write {f'-P {byte}' if byte else '-z'} {start} {length}"]
    sh("qemu-io", "-f", "qcow2", *commands, path)


def build(site, snapshots=("one", "two-2_b"), seed=0, base=""):
    """Create a chain that grows with each snapshot, and return the expected content by snapshot."""
    chance, data, model, below = random.Random(seed), bytearray(), {}, base
    for snapshot in (*snapshots, ""):
        data += bytes(MIB)
        path = site.new(site.name(snapshot), len(data))
        backing = ["-b", below, "-F", Path(below).suffix[1:], "-o", OVERLAY_OPTIONS] if below else []
        sh("qemu-img", "create", "-f", "qcow2", *backing, path, len(data))
        write(path, data, chance)
        model[snapshot], below = bytes(data), path.name
    site.settle()
    return model


async def assert_content(site, model, tmp_path):
    assert set(await site.storages.list_snapshots(site.volid)) == set(model) - {""}
    assert await site.storages.size(site.volid) == len(model[""])
    for snapshot, data in model.items():
        async with site.storages.opened(site.volid, snapshot) as source:
            internal = ["-l", source.snapshot] if getattr(source, "snapshot", "") else []
            sh("qemu-img", "convert", "-f", "qcow2", *internal, source.path, tmp_path / "read")
        assert (tmp_path / "read").read_bytes() == data, snapshot


async def test_a_chain_is_one_volume_and_is_freed_whole(site):
    build(site)
    storages = site.storages
    assert not storages.problems
    assert [(one.volid, one.format) for one in await storages.list("san")] == [(site.volid, "qcow2")]
    with pytest.raises(InvalidInput):
        await storages.free(site.volid.replace(site.name(""), site.name("one")))
    await storages.free(site.volid)
    assert not site.names()


@pytest.mark.parametrize("seed", range(2))
async def test_every_state_survives_resizing_rollbacks_and_deletions(site, seed, tmp_path):
    chance, storages = random.Random(seed), site.storages
    model = build(site, order := ["a", "b_1", "c-d"], seed)
    await storages.resize(site.volid, 8 * MIB)
    data = bytearray(model[""].ljust(8 * MIB, b"\0"))
    async with storages.opened(site.volid) as source:
        sh("qemu-io", "-f", "qcow2", "-c", f"write -P 7 {MIB} {7 * MIB}", source.path)
    model[""] = bytes(data[:MIB]) + b"\7" * 7 * MIB
    while order:
        await storages.delete_snapshot(site.volid, gone := order.pop(chance.randrange(len(order))))
        del model[gone]
        await assert_content(site, model, tmp_path)
        if order:
            await storages.rollback_snapshot(site.volid, order[-1])
            async with storages.opened(site.volid) as source:
                write(source.path, data := bytearray(model[order[-1]]), chance)
            model[""] = bytes(data)
    assert site.names() == {site.name("")}


async def test_unsupported_changes_are_refused(site, tmp_path):
    model = build(site)
    with pytest.raises(Refused, match="newest snapshot"):
        await site.storages.rollback_snapshot(site.volid, "one")
    with pytest.raises(Refused, match="while the VM runs"):
        await site.storages.check_delete_snapshot(site.volid, "one", in_use=True)
    await assert_content(site, model, tmp_path)


async def test_new_snapshots_of_a_file_chain_are_internal_and_protected(files, tmp_path):
    model, storages = build(files), files.storages
    await storages.create_snapshot(files.volid, "new")
    for change in (storages.rollback_snapshot, storages.delete_snapshot):
        with pytest.raises(Refused, match="newe"):
            await change(files.volid, "two-2_b")
    await storages.delete_snapshot(files.volid, "one")
    await assert_content(files, {"": model[""], "new": model[""], "two-2_b": model["two-2_b"]}, tmp_path)


async def test_a_base_below_a_chain_is_protected_and_stays_its_base(files, tmp_path):
    storages = files.storages
    base = await storages.make_base(await storages.allocate("san", 900, MIB, "raw"))
    model = build(files, base="../900/base-900-disk-0.raw")
    for snapshot in ("one", "two-2_b"):
        with pytest.raises(Refused):
            await storages.free(base)
        await storages.delete_snapshot(files.volid, snapshot)
    clones = await storages.driver("san").clones_of("900/base-900-disk-0.raw")
    assert clones == ["900/base-900-disk-0.raw/100/vm-100-disk-0.qcow2"]
    await assert_content(files, {"": model[""]}, tmp_path)


async def test_any_backing_file_has_dependents(files):
    golden = await files.storages.allocate("san", 900, MIB, "qcow2", name="900/golden.qcow2")
    build(files, base="../900/golden.qcow2")
    assert await files.storages.driver("san").dependents("900/golden.qcow2") == ["100/vm-100-disk-0.qcow2"]
    assert not await files.storages.driver("san").dependents("100/vm-100-disk-0.qcow2")
    with pytest.raises(Refused):
        await files.storages.free(golden, by=900)


async def test_layers_can_be_renamed_and_renamed_back(site, tmp_path):
    model, driver = build(site), site.storages.driver("san")
    old = site.volid.partition(":")[2]
    await driver.rename_snapshots(old, new := old.replace("disk-0", "other-0"))
    assert (await driver.list_snapshots(old), len(site.names())) == ([], 3)
    await driver.rename_snapshots(new, old)
    await assert_content(site, model, tmp_path)


async def test_layers_without_their_volume_reserve_its_name(site):
    site.new(site.name("one"), MIB).touch()
    assert await site.storages.driver("san").taken_names(100) == [site.name("")]


async def test_a_chain_on_lvm_is_active_as_a_whole_and_only_while_in_use(group):
    build(group)
    source = await group.storages.activate(group.volid)
    assert [path.name for path in source.backing] == [group.name("two-2_b"), group.name("one")]
    async with group.storages.opened(group.volid, "one"):
        await group.storages.describe(group.volid)
    assert len(list(group.directory.iterdir())) == 3
    await group.storages.deactivate(group.volid)
    await group.storages.describe(group.volid)
    assert not list(group.directory.iterdir())
    with pytest.raises(Unsupported):
        await group.storages.create_snapshot(group.volid, "new")


async def test_an_interrupted_rollback_on_lvm_can_be_repeated(group, tmp_path):
    model = build(group)
    sh("dd", "if=/dev/zero", f"of={group.devices[group.name('')]}", "count=1", "conv=fsync")
    with pytest.raises(Refused, match="not a qcow2 image"):
        await group.storages.activate(group.volid)
    await group.storages.rollback_snapshot(group.volid, "two-2_b")
    await assert_content(group, model | {"": model["two-2_b"]}, tmp_path)


@pytest.mark.parametrize("option", ["backing_file={},backing_fmt=raw", "data_file={}"])
async def test_an_image_on_lvm_cannot_name_a_host_file(group, tmp_path, option):
    (tmp_path / "host").write_bytes(bytes(MIB))
    sh("qemu-img", "create", "-f", "qcow2", "-o", option.format(tmp_path / "host"), group.new(group.name(""), MIB), MIB)
    with pytest.raises(Refused, match="not one of its snapshots"):
        await group.storages.activate(group.volid)


async def test_saferemove_zeroes_a_logical_volume(group):
    group.new("vm-100-disk-1", 70 * MIB)
    await Storages.parse("lvm: san\n\tvgname san\n\tsaferemove 1\n").free("san:vm-100-disk-1")
    assert not group.names() and (group.root / "vm-100-disk-1").read_bytes() == bytes(71 * MIB)
