"""Moving a guest's disk to another storage or format on the same node.

A running VM switches to the new volume before its config can say so. The new volume is therefore listed as an unused
disk during the copy, which protects it from cleanup until `settle_move` has established which volume is in use.
"""

import itertools
import logging
from collections.abc import Mapping
from functools import partial

from agent.background import irreversibly
from agent.storage import transfer
from agent.storage.naming import ImageFormat
from agent.tasks import TaskHandle, UndoStep, rolling_back
from agent.tasks.outage import SHORT_OUTAGE_S, retrying
from agent.tasks.queue import TASK_QUEUE_TIMEOUT_S
from agent.tasks.queue_state import AccessMode
from kvorum.config import GuestConfig
from kvorum.config.sizes import render_size
from kvorum.errors import Refused
from kvorum.ids import Vmid, Volid, parse_volid

from .context import OperationContext, needs_path, resolve_data
from .disk_config import parse_disk, size_of
from .disk_operations import block_jobs, find_disk, grow_for_mirror, is_in_use
from .inventory import GuestFile
from .rate_limits import copy_limit
from .volume_access import free_or_warn
from .volume_activation import activate_disk
from .volume_allocation import allocate, content_of, copy_volume, undo_by_freeing

log = logging.getLogger(__name__)

SETTLE_MOVE = "settle-disk-move"


async def require_movable(
    context: OperationContext, file: GuestFile, key: str, *, storage: str, image_format: str
) -> str:
    """Check that the disk can be moved as requested, and return the target format. Raises Refused or InvalidInput."""
    storages, volid = await context.storages(), find_disk(file, key)[1]
    before, content = storages.format(volid), content_of(file.kind)
    if volid.startswith(f"{storage}:") and image_format in ("", before) and not storages.base_of(volid):
        raise Refused(f"{volid} is already on storage '{storage}'", remedy="choose a different storage or format")
    if key in ("efidisk0", "tpmstate0") and image_format not in ("", ImageFormat.raw):
        raise Refused(f"{key} must be a raw volume", remedy="omit the format")
    if needs_path(key, file.kind) and await is_in_use(context, file, key):
        raise Refused(f"guest {file.vmid} is running: {key} cannot be moved", remedy="stop it first")
    # A dataset's quota would be lost in a plain directory.
    preferred = "" if before == ImageFormat.subvol and await storages.size(volid) else before
    image_format = storages.check_allocation(
        storage, 1, image_format or storages.pick_format(storage, content, preferred), content
    )
    await storages.require_unused(volid, "moved", by=file.vmid, allow_clones=True)
    await transfer.check_copy(storages, volid, "", storage, image_format)
    return image_format


async def move_disk(
    context: OperationContext,
    handle: TaskHandle,
    vmid: Vmid,
    key: str,
    *,
    storage: str,
    image_format: str = "",
    deletes_source: bool = False,
    expected_version: int = 0,
    bytes_per_s: int = 0,
) -> None:
    """Move a disk. The old volume becomes an unused disk, unless `deletes_source` is set and nothing else needs it."""
    async with context.queue.queue_slot(vmid, f"move {key}", timeout_s=TASK_QUEUE_TIMEOUT_S), rolling_back(handle):
        file = await context.own_unlocked(vmid, handle)
        disk, old = find_disk(file, key, expected_version=expected_version)
        image_format = await require_movable(context, file, key, storage=storage, image_format=image_format)
        storages = await context.storages()
        bytes_per_s = await copy_limit(context, "move", (parse_volid(old)[0], storage), bytes_per_s)
        if await is_in_use(context, file, key):
            size = await storages.size(old)
            new = await allocate(
                context, handle, vmid, storage=storage, size_bytes=size, image_format=image_format, kind=file.kind
            )
            async with context.queue.at_storage(storage, f"copy {old}", use=AccessMode.copy):
                await _mirror(context, handle, file, key, new, bytes_per_s=bytes_per_s)
            size = await storages.size(new)
            # Keep the queue slot through an outage: a restart of the VM would return it to the old volume.
            record = partial(context.change, file, lambda one: _switched(one, key, new, size), reason=f"move {key}")
            file = await irreversibly(retrying(handle.log, record))
        else:
            new = await copy_volume(
                context,
                handle,
                old,
                vmid,
                kind=file.kind,
                storage=storage,
                image_format=image_format,
                size_bytes=size_of(disk) or 0,
                bytes_per_s=bytes_per_s,
            )
            if storages.is_base(old):
                undo_by_freeing(context, handle)(storages.base_volid(new))
                new = await storages.make_base(new)
            # A version conflict fails the move, because the guest may have run elsewhere since the copy began.
            file = await irreversibly(
                context.rewrite(file, _switched(file.config, key, new, await storages.size(new)), reason=f"move {key}")
            )
        handle.commit()
        await storages.deactivate(old)
        if deletes_source:
            await _delete_source(context, handle, file, old)


async def _mirror(
    context: OperationContext, handle: TaskHandle, file: GuestFile, key: str, new: Volid, *, bytes_per_s: int
) -> None:
    storages, (disk, old) = await context.storages(), find_disk(file, key)
    if (size := await storages.size(new)) > await storages.size(old):
        file = await grow_for_mirror(context, handle, file, key, size)
    arguments = {"vmid": str(file.vmid), "key": key, "volid": new, "pid": str((await context.observe(file)).pid)}
    handle.undo(lambda: settle_move(context, arguments), UndoStep(kind=SETTLE_MOVE, arguments=arguments))
    await context.rewrite(file, with_unused(file.config, new), reason=f"begin moving {key}")
    targets = {key: await activate_disk(parse_disk(key, disk.at(new).render(format=None)), file.kind, storages)}
    handle.progress(0.0, f"mirror {old} to {new}")
    await block_jobs(context, file).mirror_disks(
        resolve_data(file, storages),
        targets,
        switch=True,
        progress=handle.progress,
        bytes_per_s=bytes_per_s,
        # Switch only while the config can follow.
        confirm=lambda: retrying(handle.log, partial(context.still_own, file), limit_s=SHORT_OUTAGE_S),
    )


async def settle_move(context: OperationContext, arguments: Mapping[str, str]) -> None:
    """Make the config name the volume that the VM runs on after an interrupted live move."""
    key, new = arguments["key"], Volid(arguments["volid"])
    file, storages = await context.own(Vmid(int(arguments["vmid"]))), await context.storages()
    disk, current = find_disk(file, key)
    if current == new:
        return
    if str((await context.observe(file)).pid) != arguments["pid"]:
        log.warning("guest %s stopped while %s was moving; keeping %s as an unused disk", file.vmid, key, new)
        return
    driver, size = block_jobs(context, file), await storages.size(new)
    target = await activate_disk(parse_disk(key, disk.at(new).render(format=None)), file.kind, storages)
    # The move no longer holds the queue slot, so other jobs may belong to a later task.
    await driver.abort_mirror(file.vmid, target)
    if await driver.uses_volume(resolve_data(file, storages), target):
        await irreversibly(context.change(file, lambda config: _switched(config, key, new, size), reason=f"move {key}"))
    else:
        await context.change(file, lambda config: without_unused(config, new), reason=f"abort moving {key}")


async def _delete_source(context: OperationContext, handle: TaskHandle, file: GuestFile, old: Volid) -> None:
    users = await (await context.storages()).users(old)
    if users.dependents or any(use.vmid == file.vmid and not use.key.startswith("unused") for use in users.guests):
        handle.warn(f"keeping {old}: snapshots or linked clones depend on it")
    elif await free_or_warn(context, handle, old, by=file.vmid, to_trash=True):
        await context.change(file, lambda config: without_unused(config, old), reason=f"remove {old}")


def _switched(config: GuestConfig, key: str, new: Volid, size_bytes: int) -> GuestConfig:
    disk = parse_disk(key, config[key])
    if disk.volid == new:
        return config
    size = render_size(size_bytes) if size_bytes and not key.startswith("unused") else None
    return with_unused(without_unused(config, new).set(key, disk.at(new).render(format=None, size=size)), disk.volume)


def with_unused(config: GuestConfig, volume: str) -> GuestConfig:
    return config.set(next(key for n in itertools.count() if (key := f"unused{n}") not in config), volume)


def without_unused(config: GuestConfig, volume: str) -> GuestConfig:
    return config.without(*(key for key, value in config.items() if key.startswith("unused") and value == volume))
