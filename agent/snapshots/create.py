"""Creation of a snapshot of a stopped, paused or running guest."""

import time
from contextlib import AsyncExitStack
from dataclasses import dataclass

from agent.guests.context import OperationContext, resolve_data
from agent.guests.disk_config import used_disks
from agent.guests.inventory import GuestFile, GuestKind
from agent.guests.quiesce import frozen, paused
from agent.guests.volume_allocation import allocate
from agent.hypervisors.capabilities import LiveSnapshots
from agent.hypervisors.driver import RunState
from agent.storage.filesystem import replay_journal
from agent.storage.sources import local_path
from agent.tasks import TaskHandle
from agent.tasks.queue import TASK_QUEUE_TIMEOUT_S
from kvorum.config import options, snapshots
from kvorum.config.limits import check_config_size
from kvorum.errors import KvorumError, Refused, Unsupported
from kvorum.ids import Vmid, Volid

from .delete import remove_snapshot
from .volumes import ram_storage, read_only_images, require_space, require_support, snapshot_volumes


@dataclass(frozen=True, slots=True)
class SnapshotSpec:
    name: str
    description: str = ""
    with_ram: bool = False
    is_scheduled: bool = False


async def check_snapshot(context: OperationContext, file: GuestFile, spec: SnapshotSpec) -> None:
    snapshots.check_new_name(file.config, spec.name)
    options.check_setting(file.kind, "description", spec.description)
    if not spec.is_scheduled:
        snapshots.check_count(file.config)
    check_config_size(snapshots.prepared(file.config, spec.name, spec.description, {}), file.config)
    if spec.with_ram and file.kind is not GuestKind.vm:
        raise Unsupported("a container's snapshot cannot include RAM")
    storages = await context.storages()
    require_support(file, storages)
    for key in read_only_images(file, storages):
        await context.require_stopped(file, f"snapshotted, because it has opened {key} read-only")


async def create_snapshot(context: OperationContext, handle: TaskHandle, vmid: Vmid, spec: SnapshotSpec) -> None:
    async with context.queue.queue_slot(vmid, "snapshot", timeout_s=TASK_QUEUE_TIMEOUT_S):
        file = await context.own_unlocked(vmid, handle)
        await check_snapshot(context, file, spec)
        storages = await context.storages()
        for volid in snapshot_volumes(file.config, file.kind).values():
            # The cleanup after a failure would delete that snapshot.
            if spec.name in await storages.list_snapshots(volid):
                raise Refused(f"{volid} already has a snapshot named '{spec.name}'", remedy="choose another name")
        for disk in used_disks(file.config, file.kind):
            if disk.is_path and not disk.is_cdrom:
                handle.warn(f"{disk.key}: bind mount {disk.volume} is not part of the snapshot")
        ram = await _reserve_space(context, handle, file, spec)
        extra = {"snaptime": str(int(time.time())), **({"vmstate": ram} if ram else {})}
        extra |= {"scheduled": "1"} if spec.is_scheduled else {}
        try:
            config = snapshots.prepared(file.config, spec.name, spec.description, extra)
            file = await context.rewrite(file, config, reason=f"prepare snapshot {spec.name}")
            await _capture(context, handle, file, spec.name, ram)
            handle.commit()
            await context.change(file, lambda one: snapshots.committed(one, spec.name), reason=f"snapshot {spec.name}")
        except BaseException:
            await _discard(context, handle, vmid, spec.name)
            raise
        handle.log(f"created snapshot {spec.name}")


async def _reserve_space(
    context: OperationContext, handle: TaskHandle, file: GuestFile, spec: SnapshotSpec
) -> Volid | None:
    """Check the free space, and allocate a volume for the RAM if it is to be saved."""
    storages, driver = await context.storages(), context.drivers[file.kind]
    volumes = snapshot_volumes(file.config, file.kind).values()
    if not spec.with_ram or (await context.observe(file)).state is RunState.stopped:
        if spec.with_ram:
            handle.log("the VM is stopped, so there is no RAM to save")
        await require_space(storages, volumes, {})
        return None
    assert isinstance(driver, LiveSnapshots)
    storage, size = ram_storage(file, storages), driver.memory_state_bytes(resolve_data(file, storages))
    await require_space(storages, volumes, {storage: size})
    name = storages.volume_name(storage, file.vmid, f"state-{spec.name}", "raw")
    return await allocate(
        context, handle, file.vmid, storage=storage, size_bytes=size, image_format="raw", kind=file.kind, name=name
    )


async def _capture(
    context: OperationContext, handle: TaskHandle, file: GuestFile, name: str, ram: Volid | None
) -> None:
    storages, driver = await context.storages(), context.drivers[file.kind]
    guest, volumes = resolve_data(file, storages), snapshot_volumes(file.config, file.kind)
    is_live = (await context.observe(file)).state is not RunState.stopped
    open_images = [key for key, volid in volumes.items() if is_live and storages.snapshot_method(volid) == "internal"]
    async with AsyncExitStack() as stack:
        if ram is None:
            await stack.enter_async_context(frozen(context, handle, file, guest))
        if ram is not None or len(open_images) < len(volumes):
            await stack.enter_async_context(paused(context, handle, file, guest))
        if open_images:
            assert isinstance(driver, LiveSnapshots)
            handle.progress(0.0, f"snapshot {', '.join(open_images)}")
            await driver.snapshot_disks(guest, open_images, name)
        for done, (key, volid) in enumerate(volumes.items()):
            if key not in open_images:
                handle.progress(done / len(volumes), f"snapshot {key}")
                if file.kind is GuestKind.container and not is_live:
                    await replay_journal(storages, volid)
                await storages.create_snapshot(volid, name)
        if ram is not None:
            assert isinstance(driver, LiveSnapshots)
            handle.progress(0.0, "save RAM")
            async with storages.opened(ram, local=True) as source:
                await driver.save_memory(guest, local_path(source), progress=handle.progress)


async def _discard(context: OperationContext, handle: TaskHandle, vmid: Vmid, name: str) -> None:
    try:
        file = await context.own(vmid)
        if name in snapshots.unfinished(file.config):
            await remove_snapshot(context, handle, file, name)
    except KvorumError as error:
        handle.log(f"cannot remove the incomplete snapshot yet: {error.message}")
