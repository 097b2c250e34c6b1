"""Disk resize and move, with real images and a fake driver."""

import subprocess
from pathlib import Path
from typing import Any

import pytest

from agent.guests.context import OperationContext
from agent.guests.disk_move import move_disk
from agent.guests.disk_operations import UNLOCK_DISK, resize_disk
from agent.guests.disk_reassign import ReassignSpec, reassign_disk
from agent.hypervisors.driver import RunState
from agent.storage import Storages, images
from kvorum.config.sizes import MIB
from kvorum.errors import (
    CommandFailed,
    InvalidInput,
    KvorumError,
    NotFound,
    OutcomeUnknown,
    Refused,
    StaleVersion,
    Unsupported,
)
from kvorum.ids import NodeName, Vmid, Volid

from support.guest_fakes import FakeDriver, FakeHandle, FakeStore, fake_host

VM, CT = Vmid(100), Vmid(101)


class LiveDisks(FakeDriver):
    """Records block jobs. `fails` is `before` or `after` the switch to the mirror."""

    abort_block_jobs = begin_backup = hold_backup_socket = NotImplemented

    def __init__(self) -> None:
        super().__init__()
        self.asked, self.runs_on, self.fails = [], None, ""

    async def grow_disk(self, guest, key, size_bytes):
        self.asked.append((guest.vmid, key, size_bytes))

    async def mirror_disks(self, guest, targets, **options):
        if self.fails != "before":
            self.runs_on = targets["scsi0"].volid
        if self.fails:
            raise CommandFailed("connection lost")

    async def abort_mirror(self, vmid, target):
        pass

    async def uses_volume(self, guest, volume):
        return volume.volid == self.runs_on


class World:
    def __init__(self, tmp_path: Path) -> None:
        text = "".join(f"dir: {name}\n\tpath {tmp_path / name}\n\n" for name in ("slow", "fast"))
        self.storages, self.driver = Storages.parse(text, NodeName("n1")), LiveDisks()
        self.store = FakeStore()

    async def make(self) -> OperationContext:
        disk = await self.storages.allocate("slow", VM, 4 * MIB, "qcow2")
        image = await self.storages.allocate("slow", CT, 8 * MIB, "raw", kind="rootdir")
        tree = await self.storages.allocate("slow", CT, 0, "subvol", kind="rootdir")
        (self.storages.path(tree) / "file").write_text("x")
        subprocess.run(["qemu-io", "-f", "qcow2", "-c", "write -P 7 0 64k", self.storages.path(disk)], check=True)
        self.store._put(
            "nodes/n1/qemu-server/100.conf",
            f"scsi0: {disk},size=4M,ssd=1\nide2: none,media=cdrom\nscsi3: slow:iso/x.img\n".encode(),
            placed=True,
        )
        self.store._put("nodes/n1/lxc/101.conf", f"rootfs: {image},size=8M\nmp0: {tree},mp=/x\n".encode(), placed=True)
        return fake_host(self.store, driver=self.driver, storages=self.storages)  # type: ignore[arg-type]

    def text(self, vmid: int) -> str:
        return self.store.text("nodes/n1/qemu-server/100.conf" if vmid == VM else "nodes/n1/lxc/101.conf")


@pytest.fixture
def world(tmp_path: Path) -> World:
    return World(tmp_path)


async def test_absolute_and_relative_resize(world: World) -> None:
    host, handle = await world.make(), FakeHandle()
    await resize_disk(host, handle, VM, "scsi0", size_bytes=6 * MIB)  # type: ignore[arg-type]
    await resize_disk(host, handle, VM, "scsi0", size_bytes=MIB, is_more=True)  # type: ignore[arg-type]
    assert await world.storages.size(Volid("slow:100/vm-100-disk-0.qcow2")) == 7 * MIB
    assert "scsi0: slow:100/vm-100-disk-0.qcow2,size=7M,ssd=1\n" in world.text(VM)
    with pytest.raises(Refused, match="cannot shrink"):
        await resize_disk(host, handle, VM, "scsi0", size_bytes=MIB)  # type: ignore[arg-type]
    assert world.driver.asked == []


async def test_a_disk_with_pending_options_grows_and_keeps_them(world: World) -> None:
    host, disk = await world.make(), "slow:100/vm-100-disk-0.qcow2"
    pending = {"scsi0": f"{disk},cache=writeback,size=4M"}
    await host.change(await host.own(VM), lambda config: config.with_section("PENDING", pending), reason="test")
    await resize_disk(host, FakeHandle(), VM, "scsi0", size_bytes=6 * MIB)  # type: ignore[arg-type]
    assert f"{disk},size=6M,ssd=1\n" in world.text(VM) and f"{disk},cache=writeback,size=6M\n" in world.text(VM)


async def test_a_running_vm_is_notified_of_the_new_size(world: World) -> None:
    host, handle = await world.make(), FakeHandle()
    world.driver.states = {VM: RunState.running, CT: RunState.running}
    await resize_disk(host, handle, VM, "scsi0", size_bytes=5 * MIB)  # type: ignore[arg-type]
    assert world.driver.asked == [(VM, "scsi0", 5 * MIB)]
    assert "size=5M" in world.text(VM)


@pytest.mark.parametrize(
    ("fails", "stops", "attached", "unused"),
    [("before", False, "slow", None), ("after", False, "fast", "slow"), ("after", True, "slow", "fast")],
)
async def test_an_interrupted_live_move_keeps_the_volume_with_the_newest_data(world, fails, stops, attached, unused):
    host, handle = await world.make(), FakeHandle()
    world.driver.states[VM], world.driver.fails = RunState.running, fails
    with pytest.raises(CommandFailed):
        await move_disk(host, handle, VM, "scsi0", storage="fast", deletes_source=True)
    if stops:
        world.driver.states.clear()
    await handle.roll_back()
    config = (await host.own(VM)).config
    assert config["scsi0"].startswith(attached)
    assert config.get("unused0") == (unused and f"{unused}:100/vm-100-disk-0.qcow2")
    assert bool(await world.storages.list("fast")) == bool(unused)


async def test_a_live_move_records_its_switch_once_despite_a_lost_response(world):
    host = await world.make()
    world.driver.states[VM] = RunState.running
    write = world.store.write

    async def lose_response(*given, **named):
        entry = await write(*given, **named)
        if world.driver.runs_on:
            world.store.write = write
            raise OutcomeUnknown("the leader has changed")
        return entry

    world.store.write = lose_response
    await move_disk(host, FakeHandle(), VM, "scsi0", storage="fast")
    config = (await host.own(VM)).config
    assert config["scsi0"].startswith("fast:")
    assert [value for key, value in config.items() if key.startswith("unused")] == ["slow:100/vm-100-disk-0.qcow2"]


async def test_a_containers_file_system_grows_with_its_image(world: World) -> None:
    host, handle = await world.make(), FakeHandle()
    await resize_disk(host, handle, CT, "rootfs", size_bytes=16 * MIB)  # type: ignore[arg-type]
    path = world.storages.path(Volid("slow:101/vm-101-disk-0.raw"))
    assert _filesystem_bytes(path) == 16 * MIB
    # Simulate a crash between the steps.
    await world.storages.resize(Volid("slow:101/vm-101-disk-0.raw"), 32 * MIB, by=CT)
    await resize_disk(host, handle, CT, "rootfs", size_bytes=32 * MIB)  # type: ignore[arg-type]
    assert _filesystem_bytes(path) == 32 * MIB
    with pytest.raises(Unsupported, match="directory"):
        await resize_disk(host, handle, CT, "mp0", size_bytes=16 * MIB)  # type: ignore[arg-type]


async def test_container_is_locked_during_filesystem_resize(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise HA could move the stopped container and start it in the middle of the resize."""
    host, handle, seen = await world.make(), FakeHandle(), []

    async def breaks(_path: Path) -> None:
        seen.append("lock: disk\n" in world.text(CT))
        raise CommandFailed("resize2fs")

    with monkeypatch.context() as patched:
        patched.setattr(images, "grow_filesystem", breaks)
        with pytest.raises(CommandFailed):
            await resize_disk(host, handle, CT, "rootfs", size_bytes=16 * MIB)  # type: ignore[arg-type]
    ((_, step),) = handle.undos
    assert seen == [True] and step is not None and step.kind == UNLOCK_DISK, "unlock must survive a restart"
    await handle.roll_back()
    assert "lock" not in world.text(CT) and "size=16M" in world.text(CT)
    await resize_disk(host, handle, CT, "rootfs", size_bytes=16 * MIB)  # type: ignore[arg-type]
    assert "size=16M" in world.text(CT) and "lock" not in world.text(CT)


def _filesystem_bytes(path: Path) -> int:
    reported = subprocess.run(["dumpe2fs", "-h", path], capture_output=True, text=True, check=True).stdout
    sizes = {line.partition(":")[0]: line.rpartition(" ")[2] for line in reported.splitlines()}
    return int(sizes["Block count"]) * int(sizes["Block size"])


@pytest.mark.parametrize(
    ("key", "error"),
    [
        ("scsi1", NotFound),
        ("ide2", Unsupported),
        ("scsi3", Unsupported),
        ("memory", InvalidInput),
        ("rootfs", InvalidInput),
    ],
)
async def test_resize_rejects_non_disks(world: World, key: str, error: type[KvorumError]) -> None:
    with pytest.raises(error):
        await resize_disk(await world.make(), FakeHandle(), VM, key, size_bytes=MIB)  # type: ignore[arg-type]


async def test_move_copies_data_and_keeps_source_as_unused(world: World) -> None:
    host, handle = await world.make(), FakeHandle()
    await move_disk(host, handle, VM, "scsi0", storage="fast", image_format="raw")  # type: ignore[arg-type]
    assert "scsi0: fast:100/vm-100-disk-0.raw,size=4M,ssd=1\n" in world.text(VM)
    assert "unused0: slow:100/vm-100-disk-0.qcow2\n" in world.text(VM)
    content = world.storages.path(Volid("fast:100/vm-100-disk-0.raw")).read_bytes()
    assert (len(content), content[:65537]) == (4 * MIB, b"\x07" * 65536 + b"\0")


async def test_subvolume_move_deletes_source_on_request(world: World) -> None:
    host, handle = await world.make(), FakeHandle()
    await move_disk(host, handle, CT, "mp0", storage="fast", deletes_source=True)  # type: ignore[arg-type]
    assert "mp0: fast:101/subvol-101-disk-0.subvol,mp=/x\n" in world.text(CT)
    assert "unused" not in world.text(CT)
    assert (world.storages.path(Volid("fast:101/subvol-101-disk-0.subvol")) / "file").read_text() == "x"
    assert not world.storages.path(Volid("slow:101/subvol-101-disk-1.subvol")).exists()


async def test_move_rejects_running_container_and_stale_version(world: World) -> None:
    host, handle = await world.make(), FakeHandle()
    before = world.text(VM)
    with pytest.raises(StaleVersion):
        await move_disk(host, handle, VM, "scsi0", storage="fast", expected_version=99)  # type: ignore[arg-type]
    with pytest.raises(Refused, match="already"):
        await move_disk(host, handle, VM, "scsi0", storage="slow")  # type: ignore[arg-type]
    world.driver.states[CT] = RunState.running
    with pytest.raises(Refused, match="cannot be moved"):
        await move_disk(host, handle, CT, "rootfs", storage="fast")  # type: ignore[arg-type]
    assert (world.text(VM), await world.storages.list("fast")) == (before, [])


async def test_an_unused_volume_moves_as_well(world: World) -> None:
    host, handle = await world.make(), FakeHandle()
    spare = await world.storages.allocate("slow", VM, MIB, "raw")
    world.store._put("nodes/n1/qemu-server/100.conf", f"unused0: {spare}\n".encode(), placed=False)
    await move_disk(host, handle, VM, "unused0", storage="fast", deletes_source=True)  # type: ignore[arg-type]
    assert world.text(VM) == "unused0: fast:100/vm-100-disk-0.raw\n"


async def test_moving_unused_volume_keeps_source_by_default(world: World) -> None:
    host = await world.make()
    spare = await world.storages.allocate("slow", VM, MIB, "raw")
    world.store._put("nodes/n1/qemu-server/100.conf", f"unused0: {spare}\n".encode(), placed=False)
    await move_disk(host, FakeHandle(), VM, "unused0", storage="fast")  # type: ignore[arg-type]
    assert world.text(VM) == f"unused0: fast:100/vm-100-disk-0.raw\nunused1: {spare}\n"


async def test_moved_disk_survives_lost_config_write_reply(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    host, handle, write = await world.make(), FakeHandle(), world.store.write

    async def write_and_say_nothing(*arguments: Any, **more: Any) -> None:
        await write(*arguments, **more)
        raise OutcomeUnknown("the entry may or may not be committed")

    monkeypatch.setattr(world.store, "write", write_and_say_nothing)
    with pytest.raises(OutcomeUnknown):
        await move_disk(host, handle, VM, "scsi0", storage="fast", deletes_source=True)  # type: ignore[arg-type]
    await handle.roll_back()
    assert "scsi0: fast:100/vm-100-disk-0.qcow2" in world.text(VM)
    assert await world.storages.size(Volid("fast:100/vm-100-disk-0.qcow2")) == 4 * MIB


async def test_source_is_kept_when_target_sync_fails(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    host, before, run = await world.make(), world.text(VM), images.run

    async def run_on_a_bad_disk(argv: list[str], **more: Any) -> Any:
        if argv[0] == "sync":
            raise CommandFailed("sync: error syncing: Input/output error")
        return await run(argv, **more)

    monkeypatch.setattr(images, "run", run_on_a_bad_disk)
    for vmid, key in ((VM, "scsi0"), (CT, "mp0")):
        with pytest.raises(CommandFailed):
            await move_disk(host, FakeHandle(), vmid, key, storage="fast", deletes_source=True)  # type: ignore[arg-type]
    assert world.text(VM) == before
    assert len(await world.storages.list("slow")) == 3


async def test_a_disk_that_another_guest_uses_is_not_moved(world: World) -> None:
    host, handle = await world.make(), FakeHandle()
    world.store._put("nodes/n1/qemu-server/102.conf", b"scsi0: slow:100/vm-100-disk-0.qcow2\n", placed=True)
    with pytest.raises(Refused, match=r"used by guest 102 \(scsi0\)"):
        await move_disk(host, handle, VM, "scsi0", storage="fast", deletes_source=True)
    assert await world.storages.size(Volid("slow:100/vm-100-disk-0.qcow2")) == 4 * MIB
    assert "scsi0: slow:100/vm-100-disk-0.qcow2" in world.text(VM)


async def test_move_applies_the_lowest_rate_limit(world: World, tmp_path: Path, monkeypatch) -> None:
    rates = []

    async def convert(*_images, bytes_per_s, **_options) -> None:
        rates.append(bytes_per_s)

    text = f"dir: slow\n\tpath {tmp_path}/slow\n\tbwlimit default=1,move=30\n\n"
    world.storages = Storages.parse(f"{text}dir: fast\n\tpath {tmp_path}/fast\n\tbwlimit default=20\n", NodeName("n1"))
    host = await world.make()
    monkeypatch.setattr(images, "convert", convert)
    await move_disk(host, FakeHandle(), VM, "scsi0", storage="fast", bytes_per_s=MIB)
    await move_disk(host, FakeHandle(), VM, "scsi0", storage="slow", bytes_per_s=512)
    assert rates == [20 * 1024, 512]


OTHER = "nodes/n1/qemu-server/102.conf"


async def test_reassign_renames_the_volume_and_updates_both_guests(world: World) -> None:
    host = await world.make()
    world.store._put(OTHER, b"memory: 16\n", placed=True)
    await host.change(await host.own(VM), lambda config: config.set("boot", "order=scsi0;ide2"), reason="test")
    await reassign_disk(host, FakeHandle(), VM, ReassignSpec("scsi0", Vmid(102), "sata1"))
    assert "scsi0" not in world.text(VM) and "boot: order=ide2\n" in world.text(VM)
    assert world.store.text(OTHER) == "memory: 16\nsata1: slow:102/vm-102-disk-0.qcow2,size=4M,ssd=1\n"
    assert {one.vmid for one in await world.storages.list("slow")} == {101, 102}


@pytest.mark.parametrize("is_renamed", [False, True])
async def test_an_interrupted_reassign_leaves_one_valid_reference(world: World, monkeypatch, is_renamed) -> None:
    host, handle, rename = await world.make(), FakeHandle(), world.storages.rename
    world.store._put(OTHER, b"memory: 16\n", placed=True)

    async def interrupted(old, new, by) -> None:
        if is_renamed:
            await rename(old, new, by=by)
        raise CommandFailed("connection lost")

    monkeypatch.setattr(world.storages, "rename", interrupted)
    with pytest.raises(CommandFailed):
        await reassign_disk(host, handle, VM, ReassignSpec("scsi0", Vmid(102), "scsi0"))
    await handle.roll_back()
    assert ("scsi0" in world.text(VM)) != is_renamed
    assert ("unused0: slow:102/vm-102-disk-0.qcow2" in world.store.text(OTHER)) == is_renamed


@pytest.mark.parametrize(
    ("source", "target", "spec", "message"),
    [
        ("", "scsi0: none\n", ("scsi0", 102, "scsi0"), "already has"),
        ("", "template: 1\n", ("scsi0", 102, "scsi0"), "template"),
        ("", "lock: backup\n", ("scsi0", 102, "scsi0"), "locked"),
        ("", "", ("scsi0", 102, "memory"), "invalid disk key"),
        ("", "", ("scsi0", 102, "efidisk0"), "cannot become"),
        ("", "", ("scsi0", 101, "mp1"), "between a VM and a container"),
        ("", "", ("scsi0", 100, "scsi1"), "another guest"),
        ("protection: 1\n", "", ("scsi0", 102, "scsi0"), "protected"),
        ("\n[old]\nscsi0: slow:100/vm-100-disk-0.qcow2\n", "", ("scsi0", 102, "scsi0"), "other references"),
        ("running", "", ("scsi0", 102, "unused0"), "100 is running"),
    ],
)
async def test_a_refused_reassign_changes_nothing(world: World, source, target, spec, message) -> None:
    host = await world.make()
    if source == "running":
        world.driver.states[VM], source = RunState.running, ""
    before = world.text(VM) + source
    world.store._put("nodes/n1/qemu-server/100.conf", before.encode(), placed=True)
    world.store._put(OTHER, f"memory: 16\n{target}".encode(), placed=True)
    with pytest.raises(KvorumError, match=message):
        await reassign_disk(host, FakeHandle(), VM, ReassignSpec(*spec))
    assert (world.text(VM), world.store.text(OTHER)) == (before, f"memory: 16\n{target}")


async def test_a_running_vms_disk_changes_without_the_storage_of_its_iso(world):
    host, handle = await world.make(), FakeHandle()
    world.store._put(
        "nodes/n1/qemu-server/100.conf", world.text(VM).replace("none,", "gone:iso/a.iso,").encode(), placed=True
    )
    world.driver.states[VM] = RunState.running
    await resize_disk(host, handle, VM, "scsi0", size_bytes=5 * MIB)
    await move_disk(host, handle, VM, "scsi0", storage="fast")
    assert world.driver.asked == [(VM, "scsi0", 5 * MIB)] and "scsi0: fast:" in world.text(VM)
