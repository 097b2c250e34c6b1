"""Moving volumes into and out of the trash by renaming them, and purging it."""

import asyncio
import hashlib
import logging
import re
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Protocol

from msgspec.structs import replace

from clusterfs import cluster_time
from kvorum.errors import AlreadyExists, KvorumError, NotFound, QuotaExceeded, Refused, Timeout
from kvorum.ids import Vmid, Volid, parse_volid

from .connection import connected, report
from .driver import Renames, SnapshotMethod, Status, StorageOptions, VolumeInfo
from .drivers.zfspool import ZfsStorage, zfs
from .environment import local_lock
from .file_storage import FileStorage, layers_of
from .naming import ImageFormat, lowest_free, used_numbers, without_base
from .trash_records import (
    DAY_S,
    RESERVE,
    DeletedGuest,
    Item,
    TrashedVolume,
    TrashEntry,
    TrashRecords,
    entry_id_of,
    items_on,
    select_for_purge,
)
from .users import Users

log = logging.getLogger(__name__)

# How long a node that has crashed keeps the others away from an entry.
CLAIM_S = 900
# A purge renews its claim, and stops well before an unrenewed one expires.
_RENEW_S = 60.0
_HOLD_S = 600.0
# ZFS, BTRFS and Ceph release space some time after a deletion.
_RELEASE_TRIES = 10
_RELEASE_WAIT_S = 2.0


class Volumes(Protocol):
    """The operations of `Storages` that the trash uses."""

    def options(self, storage: str) -> StorageOptions: ...
    def path(self, volid: Volid) -> Path: ...
    def format(self, volid: Volid) -> str: ...
    def snapshot_method(self, volid: Volid) -> SnapshotMethod: ...
    def is_base(self, volid: Volid) -> bool: ...
    def base_of(self, volid: Volid) -> Volid | None: ...
    def require_renamable(self, volid: Volid) -> Renames: ...
    async def status(self, storage: str) -> Status: ...
    async def describe(self, volid: Volid) -> VolumeInfo: ...
    async def exists(self, volid: Volid) -> bool: ...
    async def users(self, volid: Volid) -> Users: ...
    async def deactivate(self, volid: Volid) -> None: ...
    async def free(self, volid: Volid) -> None: ...


class Trash:
    """The trash of the storages that one node can use."""

    def __init__(self, storages: Volumes, records: TrashRecords, node: str) -> None:
        self._storages = storages
        self.records = records
        self.node = node

    async def holder_of(self, volid: Volid) -> str:
        """Return the entry from which a volume can be recovered, or an empty string."""
        entry = await self.records.find(entry_id_of(volid))
        return entry.id if entry and _is_among(volid, entry.recoverable) else ""

    async def put(self, volid: Volid, guest: DeletedGuest | None) -> None:
        """Move a volume that nothing uses to the trash. The volumes of one deleted guest share an entry."""
        info = await self._storages.describe(volid)
        now_s = int(cluster_time.now())
        assert info.vmid is not None
        # A deletion that is repeated after an interruption continues its entry.
        id_ = (
            hashlib.sha256(f"{info.vmid}/{guest.generation}".encode()).hexdigest()[:8]
            if guest
            else secrets.token_hex(4)
        )
        entry = await self.records.find(id_) or TrashEntry(id=id_, vmid=info.vmid, node=self.node, deleted_s=now_s)
        options = self._storages.options(parse_volid(volid)[0])
        volume = TrashedVolume(
            volid=volid,
            stored_as=await self._stored_name(entry, volid),
            size_bytes=info.size_bytes,
            used_bytes=info.used_bytes,
            expires_s=int(cluster_time.not_in_the_past(now_s)) + options.trash_days * DAY_S,
            is_shared=options.is_shared,
            base=self._storages.base_of(info.volid) or "",
            is_name_fixed=await self._has_linked_files(volid),
        )
        await self.records.change(
            id_, lambda old: replace(old.with_volume(volume), guest=guest, busy_until_s=now_s + CLAIM_S), new=entry
        )
        try:
            await self._move(volid, volume.stored_as)
        finally:
            await asyncio.shield(self.release(id_))
        with suppress(KvorumError):
            if await self._missing_bytes(options.id) > 0:
                reason = f"storage {options.id} is nearly full, so it may be purged at any time"
                report(f"moved {volid} to the trash as entry {id_}, but {reason}")
                return
        report(f"moved {volid} to the trash for {options.trash_days} day(s), as entry {id_}")

    async def _missing_bytes(self, storage: str) -> int:
        """Return by how much the storage's free space falls short of the reserve."""
        status = await self._storages.status(storage)
        missing = int(RESERVE * (status.used_bytes + status.free_bytes)) - status.free_bytes
        return max(missing, 1) if status.is_metadata_short else missing

    async def _stored_name(self, entry: TrashEntry, volid: Volid) -> Volid:
        for one in entry.recoverable:
            if one.volid == volid and not await self._storages.exists(one.stored_as):
                return one.stored_as
        numbers = [int(re.findall(r"-([0-9]+)", one.stored_as)[-1]) for one in entry.volumes]
        driver = self._storages.require_renamable(volid)
        image_format = self._storages.format(volid)
        label = f"trash-{entry.id}-{max(numbers, default=-1) + 1}"
        return driver.volid(driver.volume_name(entry.vmid, label, ImageFormat(image_format)))

    async def _has_linked_files(self, volid: Volid) -> bool:
        driver = self._storages.require_renamable(volid)
        if not isinstance(driver, FileStorage):
            return self._storages.snapshot_method(volid) is SnapshotMethod.chain
        is_vmdk = self._storages.format(volid) == ImageFormat.vmdk
        return is_vmdk or bool(await asyncio.to_thread(layers_of, self._storages.path(volid)))

    async def _move(self, old: Volid, new: Volid) -> None:
        """Rename a volume with its snapshots. Can be repeated, or reversed, after an interruption."""
        driver = self._storages.require_renamable(old)
        name = parse_volid(old)[1]
        new_name = parse_volid(new)[1]
        if self._storages.is_base(old) or self._storages.is_base(new):
            for entry, clone in await self._clones_of(old):
                await self.records.change(entry.id, partial(_rebased, clone, without_base(new)))
        await self._storages.deactivate(old)
        async with connected(driver):
            await driver.rename_snapshots(name, new_name)
            if await self._storages.exists(old):
                await driver.rename(name, new_name)
                await _reserve_space(driver, new)

    async def _clones_of(self, base: Volid) -> list[Item]:
        items = items_on(await self.records.all(), self.node, parse_volid(base)[0])
        return [(entry, volume) for entry, volume in items if volume.base == without_base(base)]

    async def claim(self, id_: str) -> TrashEntry:
        """Keep other tasks and nodes away from an entry until `release`. Raises Refused or NotFound."""
        return await self.records.change(id_, lambda entry: entry.claimed(cluster_time.now(), CLAIM_S))

    async def release(self, id_: str) -> None:
        with suppress(NotFound):
            await self.records.change(id_, TrashEntry.released)

    async def check_recoverable(self, volume: TrashedVolume) -> None:
        """Raise Refused if a linked clone's base volume is not in its place."""
        if holder := entry_id_of(volume.base):
            raise Refused(
                f"{volume.volid} is a linked clone whose base volume is in the trash too",
                remedy=f"recover entry {holder} first",
            )
        if volume.base and not await self._storages.exists(Volid(volume.base)):
            raise Refused(f"{volume.volid} is a linked clone, and its base volume {volume.base} no longer exists")

    async def take_out(self, volume: TrashedVolume, vmid: Vmid, announce: Callable[[Volid], None]) -> Volid:
        """Give a volume of a claimed entry to guest `vmid`, under its old name if that is free. Returns its ID."""
        driver = self._storages.require_renamable(volume.stored_as)
        async with local_lock("allocation", volume.storage, vmid):
            async with connected(driver):
                taken = await driver.taken_names(vmid)
            new = _unused(for_guest(volume.volid, vmid), taken)
            if new != volume.volid and (volume.is_name_fixed or await self._clones_of(volume.stored_as)):
                raise Refused(
                    f"{volume.volid} must keep its name, because other images refer to it",
                    remedy="recover it for its own guest ID, once no other volume has that name",
                )
            announce(new)
            await self._move(volume.stored_as, new)
        report(f"recovered {volume.volid}" + ("" if new == volume.volid else f" as {new}"))
        return new

    async def cancel_put(self, volume: TrashedVolume) -> None:
        """Return the snapshots to a volume that an interruption kept from following them to the trash."""
        await self._move(volume.stored_as, volume.volid)

    async def put_back(self, volid: Volid, stored_as: Volid) -> None:
        """Reverse `take_out`, unless something uses the volume by now."""
        exists = self._storages.exists
        if not await self._storages.users(volid) and not (await exists(volid) and await exists(stored_as)):
            await self._move(volid, stored_as)
            report(f"returned {volid} to the trash")

    async def purge(self, id_: str, volumes: Sequence[TrashedVolume]) -> None:
        """Delete volumes of an entry permanently. Raises Refused if another task is using the entry."""
        async with self._claimed(id_):
            for volume in volumes:
                await self.records.change(id_, partial(_purging, volume))
                await self._free(volume)
                await self.records.change(id_, partial(_without, volume))

    async def _free(self, volume: TrashedVolume) -> None:
        try:
            self._storages.options(volume.storage)
        except NotFound:
            report(f"{volume.stored_as} is not deleted, because its storage is no longer configured")
        else:
            await self._storages.free(volume.stored_as)

    @asynccontextmanager
    async def _claimed(self, id_: str) -> AsyncIterator[None]:
        """Keep an entry claimed for the whole block, or cancel the block and raise Timeout.

        Wiping a shared logical volume can take hours. If two nodes did so, the slower one would go on to wipe extents
        that the other has freed for new disks.
        """
        await self.claim(id_)
        try:
            async with asyncio.timeout(_HOLD_S) as limit:
                renewal = asyncio.create_task(self._renew(id_, limit))
                try:
                    yield
                finally:
                    renewal.cancel()
        except TimeoutError:
            raise Timeout(f"cannot keep trash entry {id_} claimed", remedy="check the cluster's quorum") from None
        finally:
            await asyncio.shield(self.release(id_))

    async def _renew(self, id_: str, limit: asyncio.Timeout) -> None:
        while True:
            await asyncio.sleep(_RENEW_S)
            until_s = int(cluster_time.now()) + CLAIM_S
            deadline_s = asyncio.get_running_loop().time() + _HOLD_S
            with suppress(KvorumError):
                await self.records.change(id_, partial(replace, busy_until_s=until_s))
                if not limit.expired():
                    limit.reschedule(deadline_s)

    async def purge_clones(self, base: Volid) -> None:
        """Purge the linked clones of a base volume that is about to be deleted permanently."""
        for entry, volume in await self._clones_of(base):
            await self.purge(entry.id, [volume])

    async def sweep(self, storage: str, items: Sequence[Item], now_s: float) -> bool:
        """Purge expired volumes, and the oldest ones while space is short. Returns whether there were any."""
        missing = await self._missing_bytes(storage)
        chosen = select_for_purge(items, now_s, missing, may_expire=cluster_time.is_clock_trusted())
        await self._purge_all(chosen, now_s)
        return bool(chosen)

    async def _purge_all(self, items: Sequence[Item], now_s: float) -> None:
        for entry, volume in items:
            reason = "it has expired" if volume.expires_s <= now_s else "the storage needs the space"
            report(f"purging {volume.volid} of trash entry {entry.id}: {reason}")
            try:
                await self.purge(entry.id, [volume])
            except NotFound:
                continue  # another node was faster
            except KvorumError as error:
                log.warning("cannot purge %s: %s", volume.stored_as, error.message)

    async def with_space(self, storage: str, size_bytes: int, step: Callable[[], Awaitable[None]]) -> None:
        """Run a step that needs `size_bytes`. If the storage is full and purging can help, purge and try again."""
        try:
            await step()
            return
        except QuotaExceeded:
            now_s = cluster_time.now()
            items = items_on(await self.records.all(), self.node, storage)
            missing = size_bytes - (await self._storages.status(storage)).free_bytes if items else 0
            chosen = select_for_purge(items, now_s, missing, may_expire=cluster_time.is_clock_trusted())
            if not 0 < missing <= sum(volume.used_bytes for _, volume in chosen):
                raise
        await self._purge_all(chosen, now_s)
        for _ in range(_RELEASE_TRIES):
            with suppress(QuotaExceeded):
                await step()
                return
            await asyncio.sleep(_RELEASE_WAIT_S)
        await step()


def for_guest(volid: Volid, vmid: Vmid) -> Volid:
    """Return the ID that a volume would have if it belonged to guest `vmid`."""
    own = without_base(volid).partition(":")[2]
    moved = re.sub(r"(^|/)((?:vm|base|subvol|basevol)-)[0-9]+-", rf"\g<1>\g<2>{vmid}-", own)
    return Volid(volid.removesuffix(own) + re.sub(r"^[0-9]+/", f"{vmid}/", moved))


def _unused(wanted: Volid, taken: Collection[str]) -> Volid:
    """Return `wanted`, or if its name is taken, the same kind of name with the lowest free disk number."""
    file = re.split(r"[:/]", wanted)[-1]
    if file not in taken:
        return wanted
    if not (match := re.fullmatch(r"(\w+-[0-9]+-disk-)[0-9]+(\.\w+)?", file)):
        raise AlreadyExists(f"volume {wanted} already exists", remedy="remove it first, or use another guest ID")
    return Volid(f"{wanted.removesuffix(file)}{match[1]}{lowest_free(used_numbers(taken))}{match[2] or ''}")


def _is_among(volid: Volid, volumes: Sequence[TrashedVolume]) -> bool:
    # Only the name counts, since another storage may lead to the same location.
    return without_base(volid).partition(":")[2] in {one.stored_as.partition(":")[2] for one in volumes}


def _purging(volume: TrashedVolume, entry: TrashEntry) -> TrashEntry:
    return entry.changed(volume, is_purging=True)


def _without(volume: TrashedVolume, entry: TrashEntry) -> TrashEntry:
    return entry.without(volume)


def _rebased(volume: TrashedVolume, base: str, entry: TrashEntry) -> TrashEntry:
    return entry.changed(volume, base=base)


async def _reserve_space(driver: Renames, volid: Volid) -> None:
    """Drop a thick zvol's reservation while it is in the trash, and restore it afterwards. Linked clones have none."""
    name = parse_volid(volid)[1]
    is_thick = not driver.section.get_bool("sparse") and not driver.parse(name).base
    if isinstance(driver, ZfsStorage) and not driver.is_tree(name) and is_thick:
        await zfs("set", f"refreservation={'none' if entry_id_of(volid) else 'auto'}", driver.dataset(name))
