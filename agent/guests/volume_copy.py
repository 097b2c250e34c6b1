"""Copying one guest volume to a name that the caller chooses, as the Kubernetes CSI plugin does for its snapshots.

The copy gets that name only when it is complete, because clients take its existence to mean that it is ready.
"""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass

from agent.background import irreversibly
from agent.storage import transfer
from agent.storage.naming import GUEST_CONTENT, Content, ImageFormat, VolumeName
from agent.storage.trash_records import entry_id_of
from agent.tasks import TaskHandle
from agent.tasks.queue import TASK_QUEUE_TIMEOUT_S
from agent.tasks.queue_state import AccessMode
from kvorum.errors import AlreadyExists, InvalidInput, KvorumError, Locked, Refused
from kvorum.ids import Vmid, Volid, parse_volid

from .context import OperationContext, Storages, needs_path, resolve_data
from .disk_config import Disk
from .disk_operations import block_jobs, is_in_use
from .inventory import GuestFile
from .quiesce import release_after_crash
from .rate_limits import copy_limit
from .volume_activation import activate_disk
from .volume_allocation import undo_by_freeing


@dataclass(frozen=True, slots=True)
class LiveDisk:
    """The disk of a running VM."""

    file: GuestFile
    key: str


def guest_volume(storages: Storages, volid: Volid, field: str) -> tuple[VolumeName, Vmid]:
    """Parse the ID of a guest volume, and return its name and owner. Raises InvalidInput for other content."""
    storage, name = parse_volid(volid, field=field)
    volume = storages.driver(storage).parse(name)
    if volume.content not in GUEST_CONTENT or volume.vmid is None or entry_id_of(volid):
        raise InvalidInput(f"{volid} is not a guest volume", field=field, remedy="use a name such as vm-100-disk-1")
    return volume, volume.vmid


async def check_target(storages: Storages, target: Volid) -> None:
    """Raise InvalidInput or AlreadyExists unless a copy can get this ID."""
    volume, _ = guest_volume(storages, target, "target")
    if volume.is_base or volume.base:
        raise InvalidInput(f"a copy cannot be a base volume or a linked clone: {target}", field="target")
    storages.check_allocation(parse_volid(target)[0], 1, volume.format, _content(storages, target))
    if await storages.exists(target):
        raise AlreadyExists(f"volume {target} already exists", remedy="remove it, or use another name")


async def find_writer(context: OperationContext, source: Volid) -> LiveDisk | None:
    """Return the running VM that has the volume attached. Raises Refused if no consistent copy can be made here."""
    storages = await context.storages()
    if storages.is_base(source):
        return None
    users, live = await storages.users(source), []
    if users.replica_of:
        raise Refused(f"{source} is a replica of guest {users.replica_of}", remedy="copy it on that guest's node")
    for use in (use for use in users.guests if use.is_attached):
        if use.node != context.node():
            raise Refused(
                f"guest {use.vmid}, which uses {source}, is on {use.node}", remedy="send the request to that node"
            )
        file = await context.own_unlocked(use.vmid)
        if await is_in_use(context, file, use.key):
            live.append(LiveDisk(file, use.key))
    if len(live) > 1 or (live and needs_path(live[0].key, live[0].file.kind)):
        raise Refused(f"guest {live[0].file.vmid} is running and uses {source}", remedy="stop it first")
    return live[0] if live else None


@asynccontextmanager
async def holding(context: OperationContext, source: Volid, *owners: Vmid) -> AsyncIterator[LiveDisk | None]:
    """Keep the volume's guests and `owners` from starting, stopping or losing volumes. Yield as `find_writer` returns."""
    storages = await context.storages()

    async def attached() -> set[Vmid]:
        return {use.vmid for use in (await storages.users(source)).guests if use.is_attached}

    guests = await attached()
    async with AsyncExitStack() as stack:
        # Slots are taken in order, so that two copies cannot wait for each other.
        for vmid in sorted({*guests, *owners, guest_volume(storages, source, "volume")[1]}):
            use = AccessMode.alter if vmid in guests else AccessMode.read
            await stack.enter_async_context(
                context.queue.queue_slot(vmid, f"copy {source}", use=use, timeout_s=TASK_QUEUE_TIMEOUT_S)
            )
        if not await attached() <= guests:
            raise Locked(f"{source} has just been attached to a guest", remedy="try again")
        live = await find_writer(context, source)
        yield live
        # Attaching does not wait for the slot of the volume's owner.
        if not await attached() <= guests:
            raise Refused(f"{source} was attached to a guest during the copy", remedy="try again")


async def allocate_for(context: OperationContext, handle: TaskHandle, target: Volid, size_bytes: int) -> Volid:
    """Allocate the volume that `publish` turns into `target`. It is freed if the task fails."""
    storages, storage = await context.storages(), parse_volid(target)[0]
    volume, vmid = guest_volume(storages, target, "target")
    try:
        storages.require_renamable(target)
        name = None
    except KvorumError:
        name = volume.name
    async with context.queue.at_storage(storage, f"new volume {target}", use=AccessMode.allocate):
        return await storages.allocate(
            storage,
            vmid,
            size_bytes,
            volume.format,
            kind=_content(storages, target),
            name=name,
            announce=undo_by_freeing(context, handle),
        )


async def publish(storages: Storages, handle: TaskHandle, staged: Volid, target: Volid) -> None:
    if staged != target:
        await irreversibly(storages.rename(staged, target))
    handle.commit()
    handle.log(f"created {target}")


async def fill(context: OperationContext, handle: TaskHandle, source: Volid, live: LiveDisk | None, new: Volid) -> None:
    """Copy the content of `source`, or of the running VM's disk, to a new volume."""
    storages, storage = await context.storages(), parse_volid(new)[0]
    limit = await copy_limit(context, "clone", (parse_volid(source)[0], storage), 0)
    async with context.queue.at_storage(storage, f"copy {source}", use=AccessMode.copy):
        handle.progress(0.0, f"copy {source}" + (f" of the running VM {live.file.vmid}" if live else ""))
        if live is None:
            await transfer.copy(storages, source, new, progress=handle.progress, bytes_per_s=limit)
            return
        file = live.file
        try:
            targets = {live.key: await activate_disk(Disk(live.key, new, {}), file.kind, storages)}
            await release_after_crash(context, handle, file, "abort-jobs")
            await block_jobs(context, file).mirror_disks(
                resolve_data(file, storages), targets, switch=False, progress=handle.progress, bytes_per_s=limit
            )
        finally:
            await storages.deactivate(new)
        transfer.require_size(await storages.size(source), await storages.size(new), source)


async def copy_here(context: OperationContext, handle: TaskHandle, source: Volid, target: Volid) -> None:
    """Copy a volume to a storage of this node."""
    storages = await context.storages()
    volume, owner = guest_volume(storages, target, "target")
    async with holding(context, source, owner) as live:
        await check_target(storages, target)
        await transfer.check_copy(storages, source, "", parse_volid(target)[0], volume.format)
        size_bytes = await transfer.size_for_copy(storages, source, "", volume.format)
        staged = await allocate_for(context, handle, target, size_bytes)
        await fill(context, handle, source, live, staged)
    await publish(storages, handle, staged, target)


def _content(storages: Storages, volid: Volid) -> Content:
    holds_images = Content.images in storages.options(parse_volid(volid)[0]).content
    return Content.images if holds_images and storages.format(volid) != ImageFormat.subvol else Content.rootdir
