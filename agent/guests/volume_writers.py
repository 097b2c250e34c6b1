"""Keeps two guests from writing to one volume at the same time, on any nodes.

A guest that is about to open volumes first marks itself on its own node, and then asks the nodes of the other guests that
have them. Of two guests that do so together, at least one therefore sees the other.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Collection, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

from agent.hypervisors.driver import RunState
from kvorum.config import options
from kvorum.config.pending import effective
from kvorum.errors import ConfigError, KvorumError, NotFound, Refused

from .context import Activity, OperationContext, Storages
from .disk_config import Disk, is_common_content, is_disk_key, parse_disk
from .inventory import GuestFile, GuestKind
from .migration_lock import LOCK

# How long the lower of two guest IDs that start together waits for the other to give way.
CONTENTION_S = 30.0
_POLL_S = 0.2


@dataclass(frozen=True, slots=True)
class Rival:
    """Another guest that writes to the volume of `disk` when it runs, as its setting `key`."""

    disk: Disk
    guest: GuestFile
    key: str
    # The setting is a pending change, so a running guest does not have the volume yet.
    is_pending: bool

    def __str__(self) -> str:
        return f"{self.disk.key}: guest {self.guest.vmid} also writes to {self.disk.volume} ({self.key})"


@asynccontextmanager
async def sole_writer(
    context: OperationContext, file: GuestFile, keys: Collection[str] | None = None
) -> AsyncIterator[None]:
    """Hold a guest's volumes, or those of `keys`, while the block opens them. The caller holds the guest's queue slot.

    The stored config must have them, at least as a pending change. Raises as `require_sole_writer` does.
    """
    context.opening_volumes.add(file.vmid)
    try:
        await require_sole_writer(context, file, keys)
        yield
    finally:
        context.opening_volumes.discard(file.vmid)


async def require_sole_writer(context: OperationContext, file: GuestFile, keys: Collection[str] | None = None) -> None:
    """Raise Refused if another guest is or may be writing to one of the guest's volumes. Raises NoQuorum."""
    if not any(keys is None or disk.key in keys for disk in _written(file.config, file.kind)):
        return
    deadline_s = time.monotonic() + CONTENTION_S
    await context.inventory.catch_up()
    for rival in await rivals(context, file, keys):
        while (state := await _state_of(context, file, rival)) == "starting":
            if file.vmid > rival.guest.vmid or time.monotonic() > deadline_s:
                break
            await asyncio.sleep(_POLL_S)
        if state:
            raise Refused(
                f"{rival}, and it is {state}",
                remedy="stop that guest or detach the volume; for a cluster file system, use a raw volume with shared=1 "
                "in both guests",
                details={"field": rival.disk.key},
            )


async def rivals(context: OperationContext, file: GuestFile, keys: Collection[str] | None = None) -> list[Rival]:
    """Return the other guests that cannot run together with this one, whether or not they are running."""
    found: list[Rival] = []
    for disk in _written(file.config, file.kind):
        name = _name(disk)
        for other in await context.inventory.all() if keys is None or disk.key in keys else ():
            if name in other.text and other.vmid != file.vmid:
                found += await _rivals_in(await context.storages(), file, disk, other)
    return found


async def describe_rivals(context: OperationContext, file: GuestFile, keys: Collection[str] | None = None) -> list[str]:
    return [f"{rival}, so only one of the two can run at a time" for rival in await rivals(context, file, keys)]


async def activity(context: OperationContext, file: GuestFile) -> Activity:
    """Return what a local guest is doing."""
    # The mark is cleared after the guest has begun to run, so it is read first.
    is_opening = file.vmid in context.opening_volumes
    return Activity(is_opening, (await context.observe(file)).state is not RunState.stopped)


async def _state_of(context: OperationContext, file: GuestFile, rival: Rival) -> str:
    """Return why the rival may have the volume open, or an empty string if it does not."""
    other = rival.guest
    try:
        seen = await (activity(context, other) if other.node == context.node() else context.remote_activity(other))
    except NotFound as error:
        if "non_member" in error.details:
            return f"on {other.node}, which has left the cluster"
        seen = Activity(False, False)
    except KvorumError:
        return f"on {other.node}, which does not answer"
    try:
        # A hotplug or a migration may have ended since the config was read.
        current = await context.inventory.find_current(other.vmid)
    except NotFound:
        return ""
    left = await _rivals_in(await context.storages(), file, rival.disk, current)
    is_attached = any(not one.is_pending for one in left)
    if is_attached and seen.is_running:
        return f"running on {other.node}"
    if left and (current.generation != other.generation or current.config.get("lock") == LOCK):
        return "being migrated"
    return "starting" if left and seen.is_opening else ""


async def _rivals_in(storages: Storages, file: GuestFile, disk: Disk, other: GuestFile) -> list[Rival]:
    attached = [*_written(other.config, other.kind)]
    pending = [one for one in _written(effective(other.config), other.kind) if one not in attached]
    return [
        Rival(disk, other, theirs.key, theirs in pending)
        for theirs in (*attached, *pending)
        if _name(theirs) == _name(disk) and await _is_conflict(storages, (file, disk), (other, theirs))
    ]


async def _is_conflict(storages: Storages, *pair: tuple[GuestFile, Disk]) -> bool:
    """Return whether two disks of the same name are one volume that does not allow two writers."""
    (file, disk), (other, theirs) = sorted(pair, key=lambda one: one[1].volid is None)
    if disk.volid is None:
        return False
    try:
        image_format = storages.format(disk.volid)
    except KvorumError:
        # This node cannot use the storage. The guest that needs it here fails with that error.
        return False
    # Containers can share a directory. Two writers would corrupt the metadata of any other format but raw.
    is_allowed = image_format == "raw" and all(options.is_enabled(one.properties, "shared") for one in (disk, theirs))
    if is_allowed or image_format == "subvol" or storages.is_base(disk.volid) or is_common_content(disk.volid):
        return False
    if file.node != other.node and not storages.is_shared(disk.volid):
        return False
    if disk.volume == theirs.volume:
        return True
    # A host path, or a second storage with the same data.
    return any(one.vmid == other.vmid for one in (await storages.users(disk.volid, by=file.vmid)).guests)


def _written(config: Mapping[str, str], kind: GuestKind) -> Iterator[Disk]:
    """Yield the disks that the guest opens for writing."""
    for key, value in config.items():
        if is_disk_key(key, kind) and not key.startswith("unused"):
            with suppress(ConfigError):
                disk = parse_disk(key, value)
                if not (disk.is_empty or disk.is_cdrom or disk.is_opened_read_only) and _name(disk):
                    yield disk


def _name(disk: Disk) -> str:
    return disk.volume.rpartition("/")[2].rpartition(":")[2]
