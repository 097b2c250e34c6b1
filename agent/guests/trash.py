"""Recovery of a deleted guest or volume from the trash, and the trash's periodic purge."""

import asyncio
import logging
import re
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial

from agent.hypervisors.kvm.domain_disks import STATE_VOLUME
from agent.storage.naming import owner_of_name, without_base
from agent.storage.trash import Trash, for_guest
from agent.storage.trash_records import DAY_S, DeletedGuest, Item, TrashedVolume, TrashEntry, items_on
from agent.store.edit import load
from agent.tasks import TaskHandle, UndoStep, notice
from agent.tasks.queue import TASK_QUEUE_TIMEOUT_S
from clusterfs import cluster_time
from kvorum.config import GuestConfig
from kvorum.config.lines import read_lines
from kvorum.errors import KvorumError, NotFound, Refused
from kvorum.ids import Vmid, Volid

from .context import OperationContext
from .disk_config import is_disk_key, is_owned, parse_disk
from .disk_move import with_unused
from .identity import continue_as, load_former, owner_of_entry
from .inventory import GuestFile, GuestKind
from .reservation import Reservation
from .vm_start import SUSPENDED
from .volume_access import free_if_unreferenced

log = logging.getLogger(__name__)

RELEASE_ENTRY, PUT_BACK, REMOVE_RULES = "release-trash-entry", "put-back-in-trash", "remove-recovered-firewall"
SWEEP_INTERVAL_S = 10.0
# A storage's free space lags behind a purge, and acting on the old figure would purge too much.
SETTLE_S = 45.0
# After this, a record is dropped although its node or storage never came back. Its volumes then count as orphans.
FORGET_AFTER_S = 30 * DAY_S


async def trash_of(context: OperationContext) -> Trash:
    trash = (await context.storages()).trash
    assert trash is not None, "an agent's storages have a trash"
    return trash


async def find_guest(context: OperationContext, vmid: Vmid) -> GuestFile | None:
    with suppress(NotFound):
        return await context.inventory.find_current(vmid)
    return None


async def check_recovery(context: OperationContext, entry: TrashEntry, vmid: Vmid) -> list[TrashedVolume]:
    """Check that an entry can be recovered on this node as guest `vmid`, and return the volumes that still exist."""
    storages, trash, guest = await context.storages(), await trash_of(context), await find_guest(context, vmid)
    if len(entry.volumes_at(context.node())) < len(entry.volumes):
        raise Refused(f"trash entry {entry.id} has local volumes on {entry.node}", remedy="recover it on that node")
    if entry.guest and guest and not _is_partly_deleted(entry, guest):
        raise Refused(f"guest id {vmid} is taken by a guest on {guest.node}", remedy="recover it with another guest ID")
    if guest and guest.node != context.node():
        raise Refused(
            f"guest {vmid} is on {guest.node}",
            remedy=f"migrate it to {context.node()}, or recover for another guest ID",
        )
    volumes = [one for one in entry.recoverable if await storages.exists(one.stored_as)]
    if not volumes and not (guest and _is_partly_deleted(entry, guest)):
        raise NotFound(f"the volumes of trash entry {entry.id} no longer exist", remedy="purge the entry")
    for volume in volumes:
        await trash.check_recoverable(volume)
    return volumes


def _is_partly_deleted(entry: TrashEntry, guest: GuestFile) -> bool:
    """Return whether this is the entry's own guest, whose deletion was interrupted."""
    return entry.guest is not None and (guest.vmid, guest.generation) == (entry.vmid, entry.guest.generation)


async def default_vmid(context: OperationContext, entry: TrashEntry) -> Vmid:
    """Return the guest ID that an entry had. Raises Refused if that would give a volume to another guest."""
    owner = None if entry.guest else owner_of_entry(await load_former(context.store), entry)
    if owner and await find_guest(context, entry.vmid):
        raise Refused(
            f"trash entry {entry.id} is from an earlier guest {entry.vmid} ({owner.name or 'no name'}, pool "
            f"{owner.pool or 'none'}), not from the present one",
            remedy="name the guest that is to get the volume with --vmid",
        )
    return entry.vmid


async def recover(
    context: OperationContext, handle: TaskHandle, id_: str, vmid: Vmid, in_pool: Reservation | None = None
) -> None:
    """Recreate a deleted guest as `vmid`, or give a deleted volume to that guest as an unused disk.

    `in_pool` is a reservation of that ID which adds the guest to a pool.
    """
    async with context.queue.queue_slot(vmid, "recover from the trash", timeout_s=TASK_QUEUE_TIMEOUT_S):
        trash = await trash_of(context)
        entry = await trash.claim(id_)
        handle.undo(partial(trash.release, id_), UndoStep(kind=RELEASE_ENTRY, arguments={"id": id_}))
        volumes = await check_recovery(context, entry, vmid)
        guest = await context.own_unlocked(vmid, handle) if await find_guest(context, vmid) else None
        reservation = None
        if entry.guest and not guest:
            reservation = in_pool or Reservation(context, vmid, GuestKind(entry.guest.kind))
            await reservation.write(handle, GuestConfig())
        for volume in entry.recoverable if guest and _is_partly_deleted(entry, guest) else ():
            if volume not in volumes:
                await trash.cancel_put(volume)
        renamed = {
            one.volid: await trash.take_out(one, vmid, partial(_undo_by_putting_back, context, handle, one))
            for one in volumes
        }
        # Saved memory contains the guest's ID.
        unusable = [
            renamed.pop(old) for old in [*renamed] if entry.guest and vmid != entry.vmid and STATE_VOLUME.search(old)
        ]
        if reservation and entry.guest:
            await _recreate(context, handle, reservation, entry.guest, renamed, old_vmid=entry.vmid)
        elif guest:
            listed = partial(_with_all, [*renamed.values()])
            await context.change(guest, listed, reason="recover from the trash")
        else:
            handle.log(f"there is no guest {vmid}, so no config lists the volume")
        handle.commit()
        await trash.records.change(id_, lambda entry: entry.without(*entry.recoverable).released())
        for volid in unusable:
            await free_if_unreferenced(context, volid)
        if entry.guest and (owner := owner_of_entry(await load_former(context.store), entry)):
            await continue_as(context, vmid, owner)
            if owner.pool and reservation and not in_pool:
                notice(
                    f"the guest was in pool {owner.pool}; to return it, run 'kvorum pool add {owner.pool} {vmid}'",
                    handle,
                )


def _undo_by_putting_back(context: OperationContext, handle: TaskHandle, volume: TrashedVolume, volid: Volid) -> None:
    arguments = {"volid": volid, "stored_as": volume.stored_as}
    handle.undo(partial(put_back, context, arguments), UndoStep(kind=PUT_BACK, arguments=dict(arguments)))


async def _recreate(
    context: OperationContext,
    handle: TaskHandle,
    reservation: Reservation,
    guest: DeletedGuest,
    renamed: Mapping[Volid, Volid],
    *,
    old_vmid: Vmid,
) -> None:
    config, lost = recovered_config(guest, renamed, old_vmid, reservation.vmid)
    for line in lost:
        is_memory = line.startswith("vmstate:") and reservation.vmid != old_vmid
        cause = "saved memory cannot be loaded under another guest ID" if is_memory else "it is not in the trash"
        handle.warn(f"{line} is left out: {cause}")
    if guest.firewall:
        arguments = {"vmid": str(reservation.vmid)}
        handle.undo(partial(remove_rules, context, arguments), UndoStep(kind=REMOVE_RULES, arguments=arguments))
        rules = guest.firewall.encode("latin-1")
        await context.store.write(_rules_path(reservation.vmid), rules, parents=True, reason="recover from the trash")
    await reservation.complete(handle, config, has_own_rules=bool(guest.firewall))


def recovered_config(
    guest: DeletedGuest, renamed: Mapping[Volid, Volid], old_vmid: Vmid, vmid: Vmid
) -> tuple[GuestConfig, list[str]]:
    """Return a deleted guest's config with its recovered volumes, and the entries that had to be left out.

    A guest volume that was not recovered is never kept, since its name may belong to another guest's data by now.
    """
    lines, lost, names = [], [], {without_base(old): new for old, new in renamed.items()}
    for line in read_lines(guest.config.encode()):
        key, _, value = (part.strip() for part in line.text.partition(":"))
        is_disk = is_disk_key(key, GuestKind(guest.kind))
        old = Volid(parse_disk(key, value).volume if is_disk else value if key == "vmstate" else "")
        if vmid != old_vmid and (key in ("runningmachine", "runningcpu") or (key, value) == ("lock", SUSPENDED)):
            continue
        if new := names.get(without_base(old)):
            lines.append(line.raw.replace(old, new, 1))
        elif is_owned(old, old_vmid) and "-cloudinit" in old:
            # The next start creates the drive.
            lines.append(line.raw.replace(old, for_guest(old, vmid), 1))
        elif owner_of_name(old.partition(":")[2]):
            lost.append(f"{key}: {old}")
        else:
            lines.append(line.raw)
    return _with_all([*renamed.values()], GuestConfig.load("".join(lines))), [*dict.fromkeys(lost)]


def _with_all(volumes: Sequence[Volid], config: GuestConfig) -> GuestConfig:
    """List the volumes that the config does not name as unused."""
    blocks: list[Mapping[str, str]] = [config, *config.sections]
    named = {word for block in blocks for value in block.values() for word in re.split("[,=]", value)}
    for volid in volumes:
        config = config if volid in named else with_unused(config, volid)
    return config


async def put_back(context: OperationContext, arguments: Mapping[str, str]) -> None:
    await (await trash_of(context)).put_back(Volid(arguments["volid"]), Volid(arguments["stored_as"]))


async def release_entry(context: OperationContext, arguments: Mapping[str, str]) -> None:
    await (await trash_of(context)).release(arguments["id"])


async def remove_rules(context: OperationContext, arguments: Mapping[str, str]) -> None:
    """Remove the firewall rules of a guest whose recovery did not finish."""
    vmid = Vmid(int(arguments["vmid"]))
    if (guest := await find_guest(context, vmid)) is None or guest.config.get("lock") == "create":
        with suppress(NotFound):
            await context.store.delete(_rules_path(vmid), reason="undo recovery")


UNDO_HANDLERS = {PUT_BACK: put_back, RELEASE_ENTRY: release_entry, REMOVE_RULES: remove_rules}


async def deleted_guest(context: OperationContext, file: GuestFile) -> DeletedGuest:
    """Return what the trash keeps of a guest besides its volumes."""
    rules = (await load(context.store, _rules_path(file.vmid)))[0].decode("latin-1")
    return DeletedGuest(
        kind=file.kind.value, name=file.display_name, generation=file.generation, config=file.text, firewall=rules
    )


def _rules_path(vmid: Vmid) -> str:
    return f"firewall/{vmid}.fw"


class Sweeper:
    """Purges the trash of this node's storages. One that hangs does not delay the others."""

    def __init__(self, context: OperationContext) -> None:
        self._host = context
        self._running: dict[str, asyncio.Task[None]] = {}

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            while True:
                # The node may not be in a cluster yet, or lack quorum.
                with suppress(KvorumError):
                    await self._start(group)
                await asyncio.sleep(SWEEP_INTERVAL_S - time.time() % SWEEP_INTERVAL_S)

    async def _start(self, group: asyncio.TaskGroup) -> None:
        storages, trash, now_s = await self._host.storages(), await trash_of(self._host), cluster_time.now()
        entries = await trash.records.all()
        for storage in storages.ids():
            is_idle = storage not in self._running or self._running[storage].done()
            if is_idle and (items := items_on(entries, trash.node, storage)):
                self._running[storage] = group.create_task(self._sweep(trash, storage, items))
        for entry in entries if cluster_time.is_clock_trusted() else ():
            if all(one.expires_s + FORGET_AFTER_S < now_s for one in entry.volumes) and not any(
                one.storage in storages.ids() for one in entry.volumes_at(trash.node)
            ):
                log.warning("trash entry %s: its node or storage is gone; forgetting it", entry.id)
                await trash.records.change(entry.id, lambda entry: entry.without(*entry.volumes))

    async def _sweep(self, trash: Trash, storage: str, items: Sequence[Item]) -> None:
        try:
            if await trash.sweep(storage, items, cluster_time.now()):
                await asyncio.sleep(SETTLE_S)
        except (KvorumError, OSError, ValueError, KeyError) as error:
            log.debug("storage %s: cannot purge the trash: %s", storage, error)
