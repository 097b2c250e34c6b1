"""A faulty storage or config line affects only itself, and is reported."""

import asyncio
import random

import pytest

from agent.host.commands import run_long
from agent.storage import Storages, monitor, mounts
from agent.storage.disk_setup import plan_setup
from agent.storage.naming import owner_of_name
from kvorum.errors import ConfigError, InvalidInput, Timeout, Unreachable

SECTIONS = {
    "files": "dir: files\n\tpath /srv\n\tshared 1\n",
    "thin": "lvmthin: thin\n\tvgname pve\n\tthinpool data\n\tcontent rootdir,images\n",
    "tank": "zfspool: tank\n\tpool rpool/data\n\tsparse\n",
}


def test_a_corrupt_line_leaves_the_other_storages_unchanged():
    rng, healthy = random.Random(1), Storages.parse("\n".join(SECTIONS.values()))
    assert healthy.ids() == [*SECTIONS, "local"] and not healthy.problems
    for _ in range(500):
        name, text = rng.choice(list(SECTIONS.items()))
        at = rng.randrange(1, len(text) - 1)
        damaged = SECTIONS | {name: text[:at] + rng.choice(["", " ", "\0", "é", ":", "\n"]) + text[at + 1 :]}
        storages = Storages.parse("\n".join(damaged.values()))
        for other in healthy.entries.keys() - {name}:
            assert storages.options(other) == healthy.options(other), damaged


def test_problems_name_the_line():
    storages = Storages.parse("dir: one\n\tpath /a\n\tsharde 1\n\ndir: two\n\tpath /b\n\tshared ye\n")
    assert str(storages.problems[0]) == "storage.cfg:3: unknown key 'sharde' (did you mean 'shared'?)"
    with pytest.raises(ConfigError, match=r"storage\.cfg:7"):
        storages.path("two:iso/a.iso")


def test_a_mistyped_local_storage_is_not_replaced_by_the_default():
    assert Storages.parse("dir local\n\tpath /srv\n").ids() == []


async def test_nothing_is_written_under_a_missing_mount(tmp_path, monkeypatch):
    monkeypatch.setattr(mounts, "FSTAB", tmp_path / "fstab")
    mounts.FSTAB.write_text(f"nas:/vms {tmp_path}/my\\040nas nfs defaults\n")
    with pytest.raises(Unreachable, match="not mounted"):
        await Storages.parse(f"dir: nas\n\tpath {tmp_path}/my nas/vms\n\tshared 1\n").allocate("nas", 100, 512)
    assert not (tmp_path / "my nas").exists()


async def test_a_hung_storage_and_a_missing_tool_are_named(tmp_path, monkeypatch):
    storages = Storages.parse(f"dir: local\n\tpath {tmp_path}\ndir: hung\n\tpath {tmp_path}\n{SECTIONS['tank']}")
    monkeypatch.setattr(storages.driver("hung"), "status", asyncio.Event().wait)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(monitor, "WAIT_S", 0.05)
    monkeypatch.setattr(monitor, "HUNG_S", 0)
    subject = monitor.StorageMonitor()
    async with asyncio.timeout(30):
        while (health := await subject.poll(storages))["local"].error or "cannot run zpool" not in health["tank"].error:
            await asyncio.sleep(0.01)
    assert health["hung"].error == "storage hung is not responding" and health["local"].free_bytes


async def test_a_stalled_command_is_killed():
    with pytest.raises(Timeout, match="no progress"):
        await run_long(["sleep", "600"], stall_s=0.05)


def test_a_linked_clone_belongs_to_the_clone_and_not_the_template():
    assert owner_of_name("100/base-100-disk-0.raw/101/vm-101-disk-0.qcow2") == 101
    assert owner_of_name("basevol-100-disk-0/subvol-101-disk-0") == 101
    assert owner_of_name("iso/vm-101-disk-0") is None


def test_disk_layouts_are_validated():
    (command,) = plan_setup("zfs", "tank", "abcd", {"raidlevel": "raid10"}, "").commands
    assert " ".join(command).endswith("tank mirror a b mirror c d")
    for kind, disks, options in (
        ("lvm", "ab", {}),
        ("zfs", "aa", {"raidlevel": "mirror"}),
        ("lvm", "a", {"ashift": "9"}),
    ):
        with pytest.raises(InvalidInput):
            plan_setup(kind, "tank", disks, options, "")


@pytest.mark.parametrize("name", ["snapshots", "pvmove1", "ssd_tdata"])
def test_a_thin_pool_name_that_lvm_reserves_is_refused_before_the_disk_is_used(name):
    assert plan_setup("lvm", name, "a", {}, "").commands
    with pytest.raises(InvalidInput, match="reserves"):
        plan_setup("lvmthin", name, "a", {}, "")
