"""Restoring over a guest whose old volumes are out of reach or used by another guest."""

import io
import tarfile

import pytest

from agent.backup.restore import RestoreSpec, restore_guest
from agent.storage import Storages
from kvorum.errors import Refused

from support.guest_fakes import FakeHandle, FakeStore, fake_host

ARCHIVE = "local:backup/vzdump-lxc-100-2026_01_01-00_00_00.tar"
CONFIG = "rootfs: old:100/subvol-100-disk-0.subvol,size=0T\n"
CURRENT = "rootfs: old:100/vm-100-disk-0.raw,size=1G\n"
PATH = "nodes/n1/lxc/100.conf"


async def restore(root, store, old_storage):
    """Restore container 100 from the storage `old` to `local`, and return the task log."""

    async def accept(plan, old):
        return plan

    storages = Storages.parse(f"dir: local\n\tpath {root}/vz\n\tcontent rootdir,backup\n\n{old_storage}", "n1")
    storages.path(ARCHIVE).parent.mkdir(parents=True)
    with tarfile.open(storages.path(ARCHIVE), "w") as archive:
        member = tarfile.TarInfo("./etc/vzdump/pct.conf")
        member.size = len(CONFIG)
        archive.addfile(member, io.BytesIO(CONFIG.encode()))
    store._put(PATH, CURRENT.encode(), placed=True)
    spec = RestoreSpec(archive=ARCHIVE, vmid=100, storage="local")
    await restore_guest(fake_host(store, storages=storages), handle := FakeHandle(), spec, None, accept)
    return handle.lines


@pytest.fixture(autouse=True)
def quick_sync(monkeypatch):
    async def sync(path):
        pass

    # Flushing the whole file system would wait for other tests' data.
    monkeypatch.setattr("agent.storage.images.sync", sync)


@pytest.mark.parametrize("option", ["", "is_mountpoint 1"], ids=["removed", "dead"])
async def test_a_guest_is_restored_after_the_loss_of_its_storage(tmp_path, option):
    lines = await restore(tmp_path, store := FakeStore(), option and f"dir: old\n\tpath {tmp_path}/old\n\t{option}\n")
    assert "rootfs: local:100/" in store.text(PATH)
    assert any("cannot clean up old:100/" in line for line in lines)


async def test_a_volume_that_another_guest_uses_is_not_replaced(tmp_path):
    (store := FakeStore())._put("nodes/n1/lxc/101.conf", CURRENT.encode(), placed=True)
    with pytest.raises(Refused, match="cannot be replaced: it is used by guest 101"):
        await restore(tmp_path, store, f"dir: old\n\tpath {tmp_path}/old\n")
