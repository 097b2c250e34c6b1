"""Volumes with the immutable or append-only flag."""

import subprocess

import pytest

from agent.storage import Storages
from kvorum.config.sizes import MIB


@pytest.fixture
def storages(tmp_path):
    yield Storages.parse(f"dir: local\n\tpath {tmp_path}/vz\n\tcontent images,rootdir,backup\n")
    subprocess.run(["chattr", "-R", "-f", "-ia", tmp_path], check=False)


def chattr(flag, *paths):
    subprocess.run(["chattr", flag, *paths], check=True)


def is_immutable(path):
    return "i" in subprocess.run(["lsattr", "-d", path], check=True, capture_output=True, text=True).stdout.split()[0]


async def protected_tree(storages, outside):
    volid = await storages.allocate("local", 101, 0, kind="rootdir")
    root = storages.path(volid)
    (root / "etc").mkdir()
    for path in (root / "etc/hosts", root / "log", outside):
        path.write_text("old")
    (root / "etc/link").symlink_to(outside)
    chattr("+i", root / "etc/hosts", root / "etc", root, outside)
    chattr("+a", root / "log")
    return volid


async def test_an_immutable_base_image_is_renamed_and_freed(storages, tmp_path):
    volid = await storages.allocate("local", 100, MIB, "raw")
    chattr("+i", storages.path(volid))
    base = await storages.make_base(volid)
    assert await storages.make_base(volid) == base and is_immutable(storages.path(base))
    await storages.free(base)
    assert not any((tmp_path / "vz/images").iterdir())


async def test_a_container_with_protected_files_is_freed(storages, tmp_path):
    await storages.free(await protected_tree(storages, tmp_path / "outside"))
    assert not any((tmp_path / "vz/images").iterdir()) and is_immutable(tmp_path / "outside")


async def test_a_container_with_protected_files_is_rolled_back(storages, tmp_path):
    volid = await protected_tree(storages, tmp_path / "outside")
    await storages.create_snapshot(volid, "before")
    with (storages.path(volid) / "log").open("a") as log:
        log.write("new")
    await storages.rollback_snapshot(volid, "before")
    await storages.delete_snapshot(volid, "before")
    assert (storages.path(volid) / "log").read_text() == "old"
    assert list((tmp_path / "vz/images/101").iterdir()) == [storages.path(volid)]


async def test_a_reassigned_volume_keeps_its_flags(storages, tmp_path):
    volid = await protected_tree(storages, tmp_path / "outside")
    await storages.rename(volid, new := await storages.name_for(volid, 102))
    assert is_immutable(storages.path(new))


async def test_a_backup_is_freed_with_its_log(storages, tmp_path):
    (dump := tmp_path / "vz/dump").mkdir(parents=True)
    for name in ("00.vma.zst", "00.log", "01.log"):
        (dump / f"vzdump-qemu-100-2026_01_01-00_00_{name}").touch()
    await storages.free("local:backup/vzdump-qemu-100-2026_01_01-00_00_00.vma.zst")
    assert [path.name[-6:] for path in dump.iterdir()] == ["01.log"]
