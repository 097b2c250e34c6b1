"""Deletion of a local guest, including its volumes, config, HA resource and runtime files."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from agent.references.index import used_by
from agent.references.model import Kind, summary
from agent.store.ha_resources import change, removed
from agent.tasks import TaskHandle, notice
from agent.tasks.queue import TASK_QUEUE_TIMEOUT_S
from kvorum.config.options import is_enabled
from kvorum.errors import KvorumError, NotFound, Refused
from kvorum.ids import Vmid, Volid

from .context import OperationContext
from .disk_config import is_owned, owned_volumes
from .identity import record_deletion
from .inventory import GuestFile
from .templates import require_no_clones
from .trash import deleted_guest
from .unused import own_disks
from .volume_access import free_or_warn
from .volume_allocation import content_of

# Removes what another feature stores about a guest.
DeletionHook = Callable[[OperationContext, TaskHandle, GuestFile], Awaitable[None]]


async def delete_guest(
    context: OperationContext,
    handle: TaskHandle,
    vmid: Vmid,
    *,
    purge: bool = False,
    unreferenced: bool = False,
    to_trash: bool = True,
    hooks: Sequence[DeletionHook] = (),
    queue_s: float = TASK_QUEUE_TIMEOUT_S,
) -> None:
    """Delete a guest. Raises Refused if it is running, protected, or HA-managed and `purge` is not set.

    With `unreferenced`, volumes named after the guest are freed even if its config does not list them. Without
    `to_trash`, they bypass the storages' trash.
    """
    async with context.queue.queue_slot(vmid, "delete", timeout_s=queue_s):
        file = await context.own_unlocked(vmid, handle)
        await check_deletable(context, file, purge=purge)
        # Disallow cancellation from here on, since a partly deleted guest is useless.
        handle.commit()
        if purge:
            await change(context.store, removed(file.sid, missing_ok=True), reason=f"delete guest {vmid}")
        kept = await _free_volumes(context, handle, file, unreferenced=unreferenced, to_trash=to_trash)
        await record_deletion(context, handle, file, kept)
        for hook in hooks:
            await hook(context, handle, file)
        # Delete the config last, so that after a crash the guest is still listed and deletion can be retried.
        await context.store.delete(file.path, expected_version=file.version, reason="delete guest")
        handle.log(f"removed {file.path}")
        await report_references(context, handle, vmid)
        try:
            await context.drivers[file.kind].forget(vmid)
        except KvorumError as error:
            handle.log(f"cannot remove the runtime files of guest {vmid}: {error.message}")


async def report_references(context: OperationContext, handle: TaskHandle, vmid: Vmid) -> None:
    """Name the entries that still refer to a deleted guest. A warning would make clients report a failure."""
    with suppress(KvorumError):
        if left := await used_by(context.store, Kind.guest, str(vmid)):
            notice(
                f"guest {vmid} is still named by {summary(left)}, which will apply to a new guest with this ID", handle
            )


async def check_deletable(context: OperationContext, file: GuestFile, *, purge: bool) -> None:
    await context.require_stopped(file, "deleted")
    file.require_valid()
    for volid in own_disks(file, file.config).values():
        await require_no_clones(context, volid)
    if is_enabled(file.config, "protection"):
        raise Refused(f"guest {file.vmid} is protected", remedy="set protection=0 first")
    if not purge and await context.is_ha_managed(file):
        raise Refused(
            f"guest {file.vmid} is managed by HA",
            remedy=f"run 'kvorum ha remove {file.sid}' first, or delete with --purge",
        )


async def _free_volumes(
    context: OperationContext, handle: TaskHandle, file: GuestFile, *, unreferenced: bool, to_trash: bool
) -> list[Volid]:
    """Free the guest's volumes, and return those that are kept because something else uses them."""
    storages, volumes = await context.storages(), list(owned_volumes(file.config, file.kind, file.vmid))
    for block in (file.config, *file.config.sections):
        volumes += [*own_disks(file, block, cdroms=True).values(), Volid(block.get("vmstate", ""))]
    for storage in storages.ids() if unreferenced else ():
        try:
            if content_of(file.kind) in storages.options(storage).content:
                volumes += [one.volid for one in await storages.list(storage, content_of(file.kind))]
        except KvorumError as error:
            handle.log(f"cannot search storage {storage} for unreferenced disks: {error.message}")
    guest = to_trash and await deleted_guest(context, file)
    kept = []
    for volid in dict.fromkeys(one for one in volumes if is_owned(one, file.vmid)):
        try:
            if not await free_or_warn(context, handle, volid, by=file.vmid, to_trash=guest):
                kept.append(volid)
        except NotFound:
            handle.log(f"{volid} was already removed")
    return kept
