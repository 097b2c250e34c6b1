"""Deletion of any snapshot in a guest's tree."""

from agent.guests.context import OperationContext, resolve_data
from agent.guests.disk_config import is_owned
from agent.guests.inventory import GuestFile
from agent.guests.pending import free_dropped_drives
from agent.guests.unused import own_disks, track_unused
from agent.guests.volume_access import free_or_warn
from agent.hypervisors.capabilities import LiveSnapshots
from agent.hypervisors.driver import RunState
from agent.tasks import TaskHandle
from agent.tasks.queue import TASK_QUEUE_TIMEOUT_S
from kvorum.config import GuestConfig, snapshots
from kvorum.errors import KvorumError, Refused
from kvorum.ids import Vmid, Volid

from .volumes import read_only_images, snapshot_volumes


async def delete_snapshot(
    context: OperationContext, handle: TaskHandle, vmid: Vmid, name: str, *, force: bool = False
) -> None:
    """Delete a snapshot. With `force`, it leaves the config even if its data cannot be removed."""
    async with context.queue.queue_slot(vmid, "delete snapshot", timeout_s=TASK_QUEUE_TIMEOUT_S):
        file = await context.own(vmid)
        if file.config.get("lock") not in ("snapshot", "snapshot-delete"):
            file = await context.own_unlocked(vmid, handle)
        file.require_valid()
        config = snapshots.marked(file.config, name, "delete")
        if not force:
            await _check_volumes(context, file, name)
        handle.commit()
        file = await context.rewrite(file, config, reason=f"delete snapshot {name}")
        await remove_snapshot(context, handle, file, name, force=force)


async def _check_volumes(context: OperationContext, file: GuestFile, name: str) -> None:
    storages, is_running = await context.storages(), (await context.observe(file)).state is not RunState.stopped
    attached = snapshot_volumes(file.config, file.kind).values()
    volids = snapshot_volumes(snapshots.find_snapshot(file.config, name), file.kind).values()
    for key, volid in read_only_images(file, storages).items():
        if is_running and volid in volids:
            raise Refused(
                f"cannot delete snapshot '{name}': guest {file.vmid} has opened {key} read-only",
                remedy="shut the VM down first",
            )
    for volid in volids:
        await storages.check_delete_snapshot(volid, name, in_use=is_running and volid in attached)


async def remove_snapshot(
    context: OperationContext, handle: TaskHandle, file: GuestFile, name: str, *, force: bool = False
) -> None:
    """Remove the data and then the section of a snapshot that is marked as unfinished. Safe to repeat."""
    section = snapshots.find_snapshot(file.config, name)
    volumes, failures = snapshot_volumes(section, file.kind), []
    # The current config refers to the RAM between a rollback and the next start, which then frees it.
    if (ram := Volid(section.get("vmstate", ""))) != file.config.get("vmstate") and is_owned(ram, file.vmid):
        volumes["vmstate"] = ram
    for done, (key, volid) in enumerate(volumes.items()):
        handle.progress(done / len(volumes), f"remove snapshot {name} of {key}")
        try:
            if key == "vmstate":
                await free_or_warn(context, handle, volid, by=file.vmid)
            else:
                await _delete_from_disk(context, file, volid, name)
        except KvorumError as error:
            failures.append(f"{key}: {error.message}")
    if failures and not force:
        # The guest's own data is intact, so it stays usable. The snapshot stays marked as incomplete.
        await context.change(file, lambda config: config.without("lock"), reason=f"cannot delete snapshot {name}")
        raise Refused(f"cannot delete snapshot '{name}': {'; '.join(failures)}", remedy="try again, or force it")
    for failure in failures:
        handle.warn(f"snapshot data may remain in {failure}")

    def edit(config: GuestConfig) -> GuestConfig:
        config = snapshots.removed(config, name)
        in_others = {volid for other in config.sections for volid in own_disks(file, other).values()}
        return track_unused(file, config, [one for one in own_disks(file, section).values() if one not in in_others])

    await free_dropped_drives(context, file, await context.change(file, edit, reason=f"delete snapshot {name}"))
    handle.log(f"deleted snapshot {name}")


async def _delete_from_disk(context: OperationContext, file: GuestFile, volid: Volid, name: str) -> None:
    storages, driver = await context.storages(), context.drivers[file.kind]
    # The volume may have moved to another key since the snapshot.
    key = next((key for key, one in snapshot_volumes(file.config, file.kind).items() if one == volid), None)
    is_internal = storages.snapshot_method(volid) == "internal"
    if key is not None and is_internal and (await context.observe(file)).state is not RunState.stopped:
        assert isinstance(driver, LiveSnapshots)
        await driver.delete_disk_snapshot(resolve_data(file, storages), key, name)
    else:
        await storages.delete_snapshot(volid, name)
