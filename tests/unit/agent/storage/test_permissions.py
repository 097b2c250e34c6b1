"""Who can reach guest volumes, checked by running programs as those users."""

import subprocess
import tempfile
from pathlib import Path

import pytest

from agent.host import qemu_user
from agent.storage import Storages
from kvorum.config.sizes import MIB
from kvorum.ids import Volid

LOCAL_USER, CONTAINER_ROOT = (1000, 1000), (100_000, 100_000)


@pytest.fixture
def root():
    # pytest's own directories are closed to other users.
    with tempfile.TemporaryDirectory() as directory:
        Path(directory).chmod(0o755)
        yield Path(directory)


@pytest.fixture
def storages(root):
    return Storages.parse(f"dir: local\n\tpath {root}\n\tcontent images,rootdir\n")


def reaches(user, path):
    command = ["setpriv", f"--reuid={user[0]}", f"--regid={user[1]}", "--clear-groups", "test", "-e", path]
    return subprocess.run(command, check=False).returncode == 0


async def test_qemu_reaches_a_linked_clone_and_its_base_in_proxmox_directories(storages, root):
    base = await storages.make_base(await storages.allocate("local", 100, MIB, "qcow2"))
    clone = await storages.clone(base, 101)
    for directory in ("images", "images/100", "images/101"):
        (root / directory).chmod(0o740)
    await storages.activate(clone)
    for volid in (base, clone):
        assert reaches(qemu_user.ids(), storages.path(volid))
        assert not reaches(LOCAL_USER, storages.path(volid))


@pytest.mark.parametrize("mode", [0o755, 0o740])
async def test_only_containers_reach_an_existing_directory_volume(storages, root, mode):
    (root / "images/101/subvol-101-disk-0.subvol").mkdir(parents=True)
    (root / "images/101").chmod(mode)
    path = (await storages.activate(Volid("local:101/subvol-101-disk-0.subvol"), local=True)).path
    await storages.activate(await storages.allocate("local", 101, MIB, "raw"), local=True)
    assert reaches(CONTAINER_ROOT, path)
    assert not reaches(LOCAL_USER, path) and not reaches(qemu_user.ids(), path)


async def test_a_new_or_reassigned_directory_volume_is_closed(storages):
    volid = await storages.allocate("local", 101, 0, kind="rootdir")
    assert not reaches(LOCAL_USER, storages.path(volid))
    await storages.driver("local").rename(volid.partition(":")[2], "102/subvol-102-disk-0.subvol")
    assert not reaches(LOCAL_USER, storages.path(Volid("local:102/subvol-102-disk-0.subvol")))


async def test_a_vm_starts_beside_the_leftovers_of_a_container(storages):
    await storages.allocate("local", 101, 0, kind="rootdir")
    source = await storages.activate(await storages.allocate("local", 101, MIB, "raw"))
    assert reaches(qemu_user.ids(), source.path) and not reaches(LOCAL_USER, source.path)


async def test_a_vm_reaches_its_efi_disk_beside_a_container_in_the_trash(storages):
    volid = await storages.allocate("local", 101, 0, kind="rootdir")
    await storages.driver("local").rename(volid.partition(":")[2], "101/subvol-101-trash-1f2e3d4c-0.subvol")
    source = await storages.activate(await storages.allocate("local", 101, MIB, "raw"), local=True)
    assert reaches(qemu_user.ids(), source.path) and not reaches(LOCAL_USER, source.path)
