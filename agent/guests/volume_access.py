"""Deletion and download of volumes, with checks that no guest is using them."""

from collections.abc import AsyncIterator, Mapping
from contextlib import suppress

from agent.hypervisors.driver import RunState
from agent.storage.driver import VolumeInfo
from agent.storage.naming import GUEST_CONTENT, owner_of_name, without_base
from agent.storage.trash_records import DeletedGuest
from agent.storage.users import VolumeInUse
from agent.tasks import TaskHandle
from agent.tasks.queue import TASK_QUEUE_TIMEOUT_S
from kvorum.errors import Refused
from kvorum.ids import NodeName, Vmid, Volid, parse_volid

from .context import OperationContext, Storages
from .disk_config import is_owned
from .identity import wait_for_own_second
from .volume_references import uses_of_storage


async def check_removable(context: OperationContext, storages: Storages, volid: Volid) -> VolumeInfo:
    """Check that a volume can be deleted and return its details.

    Raises Refused if it is referenced, protected or part of a migration; also NotFound or NoQuorum.
    """
    volume = await storages.describe(volid)
    await storages.require_unused(volid, "deleted")
    if (owner := await owner_of(context, volid)) not in (None, context.node()):
        raise Refused(
            f"volume {volid} belongs to guest {volume.vmid}, which is on {owner}",
            remedy="send the request to that node",
        )
    if volume.vmid is not None and context.is_migrating(volume.vmid):
        raise Refused(f"guest {volume.vmid} is being migrated", remedy="wait for the migration to finish")
    if volume.is_protected:
        raise Refused(f"volume {volid} is protected", remedy="disable its protection first")
    return volume


async def remove_volume(context: OperationContext, handle: TaskHandle, volid: Volid) -> None:
    """Delete a volume while holding its owning guest's queue slot, since that guest may be about to attach it."""
    storages = await context.storages()
    volume = await check_removable(context, storages, volid)
    if volume.vmid is None:
        await _remove(handle, storages, volid)
        return
    async with context.queue.queue_slot(volume.vmid, f"remove {volid}", timeout_s=TASK_QUEUE_TIMEOUT_S):
        await wait_for_own_second(context.store, volume.vmid)
        await check_removable(context, storages, volid)
        await _remove(handle, storages, volid)


async def free_if_unreferenced(context: OperationContext, volid: Volid) -> None:
    """Free a volume during cleanup, unless it is in use.

    A failed task may have updated the config and only lost the response. Raises NoQuorum and keeps the volume if
    its users cannot be checked.
    """
    with suppress(VolumeInUse):
        await (await context.storages()).free(volid)


async def free_abandoned(context: OperationContext, arguments: Mapping[str, str]) -> None:
    """Free the volume of a task that ended long ago, unless a task on another node may have reused its name."""
    volid = Volid(arguments["volid"])
    if (owner := await owner_of(context, volid)) not in (None, context.node()):
        raise Refused(f"its guest is now on {owner}", remedy="delete the volume there if nothing uses it")
    await free_if_unreferenced(context, volid)


async def free_or_warn(
    context: OperationContext,
    handle: TaskHandle,
    volid: Volid,
    *,
    by: Vmid | None = None,
    to_trash: bool | DeletedGuest = False,
) -> bool:
    """Free a volume, or warn and return False if anything but guest `by` uses it."""
    if to_trash is True and (owner := owner_of_name(parse_volid(volid)[1])):
        await wait_for_own_second(context.store, owner)
    try:
        await (await context.storages()).free(volid, by=by, to_trash=to_trash)
    except VolumeInUse as error:
        handle.warn(f"keeping {volid}: it is used by {error.users}")
        return False
    return True


async def read_volume(context: OperationContext, volid: Volid) -> AsyncIterator[bytes]:
    """Stream a volume in chunks. For a guest disk, hold the guest's queue slot so that it cannot start."""
    storages = await context.storages()
    volume = await storages.describe(volid)
    if volume.vmid is None:
        async for piece in storages.read(volid):
            yield piece
        return
    async with context.queue.queue_slot(volume.vmid, f"read {volid}"):
        for use in (await storages.users(volid, needs_quorum=False)).guests:
            if use.node != context.node():
                raise Refused(
                    f"guest {use.vmid}, which uses {volid}, is on {use.node}",
                    remedy="send the request to that node",
                )
            if (await context.observe(await context.inventory.find(use.vmid))).state is not RunState.stopped:
                raise Refused(f"guest {use.vmid} is running and uses {volid}", remedy="stop it first")
        async for piece in storages.read(volid):
            yield piece


async def orphaned_volumes(context: OperationContext, storage: str) -> list[VolumeInfo]:
    """Return the guest volumes that nothing uses, skipping locked and migrating guests."""
    storages = await context.storages()
    volumes = [volume for volume in await storages.list(storage, with_trash=True) if volume.content in GUEST_CONTENT]
    files = await context.inventory.all(linearizable=True)
    busy = {file.vmid for file in files if "lock" in file.config or context.is_migrating(file.vmid)}
    visible = [file for file in files if storages.options(storage).is_shared or file.node == context.node()]
    used = {without_base(use.volid) for use in uses_of_storage(visible, storage)}
    candidates = [one for one in volumes if one.vmid and one.vmid not in busy and without_base(one.volid) not in used]
    return [one for one in candidates if not await storages.users(one.volid, needs_quorum=False)]


async def owner_of(context: OperationContext, volid: Volid) -> NodeName | None:
    """Return the node of the guest that owns a shared volume, or None for local and unowned volumes.

    Only that node knows about pending uses, such as a disk copy in progress.
    """
    if not (await context.storages()).is_shared(volid):
        return None
    files = (file for file in await context.inventory.all() if str(file.vmid) in volid)
    return next((file.node for file in files if is_owned(volid, file.vmid)), None)


async def _remove(handle: TaskHandle, storages: Storages, volid: Volid) -> None:
    handle.commit()
    await storages.free(volid, to_trash=True)
