"""Keeps the record of deleted guests (`former_guests`), and answers which data belongs to the present ones."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from agent.storage.trash_records import TrashEntry, TrashRecords
from agent.store import edit
from agent.store.reader import GuestStore
from agent.tasks import TaskHandle, warn
from clusterfs import cluster_time
from kvorum.backup_names import BackupName, parse_backup_name
from kvorum.config.replication import REPLICATION_CFG, valid_jobs
from kvorum.config.sections import SectionConfig
from kvorum.config.user_cfg import USER_CFG, UserConfig
from kvorum.errors import ConfigError, KvorumError, QuotaExceeded
from kvorum.ids import Vmid, Volid

from . import former_guests
from .context import OperationContext, Storages
from .former_guests import PATH, FormerGuest, FormerGuests, owner_at, owner_of_backup
from .inventory import GuestFile, next_free
from .volume_references import uses_by_others

# Has a file for each guest that any node has tried to back up.
BACKUP_RESULTS = "backup-results/guests"
_LISTING_S = 5.0


async def load_former(store: GuestStore) -> FormerGuests:
    return former_guests.parse((await edit.load(store, PATH))[0])


async def record_deletion(
    context: OperationContext, handle: TaskHandle, file: GuestFile, kept: Sequence[Volid]
) -> None:
    """Record a guest and the volumes that are `kept`, before it leaves its pool. Can be repeated."""
    pools = UserConfig.parse((await edit.load(context.store, USER_CFG))[0]).pools.values()
    # A volume that was erased while another guest used it is no longer in this config, but still has its ID.
    in_use = {use.volid for use in uses_by_others(await context.inventory.all(), file.vmid)}
    record = FormerGuest(
        vmid=file.vmid,
        generation=file.generation,
        deleted_s=int(cluster_time.now()),
        name=file.display_name[:64],
        pool=next((pool.id for pool in pools if file.vmid in pool.guests), ""),
        has_backups=await _has_backups(context, file.vmid),
        volumes=(*kept, *in_use),
    )
    in_trash = await _ids_in_trash(context)
    await _change(
        context.store, lambda old: former_guests.with_deleted(old, record, in_trash), f"delete guest {file.vmid}"
    )
    if record.has_backups:
        handle.log(f"its backups stay with {f'pool {record.pool}' if record.pool else 'the administrators'}")


async def wait_for_own_second(store: GuestStore, vmid: Vmid) -> None:
    """Wait out the second in which an earlier guest with this ID was deleted. What is dated in it counts as its data."""
    left_s = former_guests.present_since(await load_former(store), vmid) + 1 - cluster_time.now()
    # A record from a wrong clock may be far ahead.
    await asyncio.sleep(min(left_s, 1.0))


async def continue_from_backup(context: OperationContext, vmid: Vmid, archive: str) -> None:
    """Give a guest that was restored under its own ID the data that it had before its deletion."""
    if archive.startswith("/"):
        archive = _volid_at(await context.storages(), Path(archive))
    owner = owner_of_backup(await load_former(context.store), parse_backup_name(archive))
    await continue_as(context, vmid, owner)


def _volid_at(storages: Storages, path: Path) -> str:
    """Return the backup volume at a path, or an empty string. A file elsewhere may be another cluster's."""
    for storage in storages.ids():
        with suppress(KvorumError):
            if storages.path(volid := Volid(f"{storage}:backup/{path.name}")) == path:
                return volid
    return ""


async def continue_as(context: OperationContext, vmid: Vmid, owner: FormerGuest | None) -> None:
    if owner and owner.vmid == vmid:
        await _change(context.store, lambda old: former_guests.with_continued(old, owner), f"restore guest {vmid}")


def owner_of_entry(former: FormerGuests, entry: TrashEntry) -> FormerGuest | None:
    """Return the deleted guest that a trash entry belongs to."""
    if entry.guest:
        records = former.get(entry.vmid, ())
        return next((one for one in records if entry.guest.generation in (one.generation, *one.earlier)), None)
    return owner_at(former, entry.vmid, entry.deleted_s)


async def ids_with_data(context: OperationContext) -> set[int]:
    """Return the IDs under which deleted guests have left backups or volumes, or that have replicas or trash."""
    former = await load_former(context.store)
    left = {one.vmid for records in former.values() for one in records if one.has_data}
    # A deleted guest's job stays until its target has removed the replica.
    jobs = valid_jobs(SectionConfig.load((await edit.load(context.store, REPLICATION_CFG))[0]))
    return left | {job.vmid for job in jobs} | await _ids_in_trash(context)


async def suggest_id(context: OperationContext, taken: set[Vmid], ids: range) -> Vmid:
    """Return the lowest free ID, preferring one without data. Raises NotFound if all are taken."""
    avoided = taken | await ids_with_data(context)
    files = await context.inventory.all()
    clean = (vmid for vmid in map(Vmid, ids) if vmid not in avoided and not uses_by_others(files, vmid))
    return next(clean, None) or next_free(taken, ids)


async def with_volumes_left(context: OperationContext, vmid: Vmid) -> list[FormerGuest]:
    """Return the deleted guests whose kept volumes a new guest with this ID may own."""
    records = (await load_former(context.store)).get(vmid, ())
    return [one for one in records if any([await _may_exist(context, Volid(volid)) for volid in one.volumes])]


async def _may_exist(context: OperationContext, volid: Volid) -> bool:
    with suppress(KvorumError, TimeoutError):
        async with asyncio.timeout(_LISTING_S):
            storages = await context.storages()
            # A local volume may be on any node.
            return not storages.is_shared(volid) or await storages.exists(volid)
    return True


async def of_last_holder(context: OperationContext) -> Callable[[BackupName], bool]:
    """Return a test for the backups of the present guest with their ID or, while that is free, of the last one.

    Retention applies only to these, so that a new guest's backups do not displace another guest's.
    """
    former = await load_former(context.store)
    present = {file.vmid for file in await context.inventory.all()} if former else set()

    def is_of_last_holder(name: BackupName) -> bool:
        owner = owner_of_backup(former, name)
        return owner is None or (name.vmid not in present and owner.generation == former[name.vmid][-1].generation)

    return is_of_last_holder


async def _ids_in_trash(context: OperationContext) -> set[int]:
    return {entry.vmid for entry in await TrashRecords(context.store).all()}


async def _has_backups(context: OperationContext, vmid: Vmid) -> bool:
    if (await edit.load(context.store, f"{BACKUP_RESULTS}/{vmid}.json"))[1]:
        return True
    # Proxmox VE and older releases have recorded no result.
    storages = await context.storages()
    former = await load_former(context.store)
    try:
        async with asyncio.timeout(_LISTING_S):
            return any(await asyncio.gather(*(_lists_backups(storages, one, vmid, former) for one in storages.ids())))
    except TimeoutError:
        return True


async def _lists_backups(storages: Storages, storage: str, vmid: Vmid, former: FormerGuests) -> bool:
    with suppress(KvorumError):
        if "backup" in storages.options(storage).content:
            names = (parse_backup_name(one.volid) for one in await storages.list(storage, "backup"))
            return any(name and name.vmid == vmid and not owner_of_backup(former, name) for name in names)
    return False


async def _change(
    store: edit.FileStore, change: Callable[[Sequence[FormerGuest]], list[FormerGuest]], reason: str
) -> None:
    def apply(content: bytes) -> tuple[None, bytes]:
        if (before := former_guests.decode(content)) is None:
            raise ConfigError("it is not valid JSON", path=PATH)
        after = change(before)
        return None, content if after == before else former_guests.encode(after)

    try:
        await edit.change(store, PATH, apply, reason=reason)
    except (ConfigError, QuotaExceeded) as error:
        # Deleting guests is the remedy for a full store.
        warn(f"cannot update {PATH}, which keeps apart the backups of guests with the same ID: {error.message}")
