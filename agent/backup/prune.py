"""Applies retention rules to the backups on a storage."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime

from agent.guests.context import OperationContext
from agent.guests.identity import of_last_holder
from agent.storage.driver import VolumeInfo
from agent.storage.drivers.restic import ResticStorage
from agent.tasks import TaskHandle, warn
from clusterfs import cluster_time
from kvorum.backup_names import BackupName, parse_backup_name
from kvorum.config.retention import parse_retention, select_kept
from kvorum.errors import NotFound, Refused
from kvorum.ids import Volid

from . import verifications
from .repository import locking
from .verifications import is_trusted, state_of

# Names are in local time, which may be that of a node in another time zone.
FUTURE_S = 26 * 3600

Selector = Callable[[BackupName], bool]


def mark(volumes: Iterable[VolumeInfo], rules: Mapping[str, int], wanted: Selector) -> dict[Volid, str]:
    """Mark each selected backup as keep, remove, protected or renamed. The last two count towards no rule."""
    marks: dict[Volid, str] = {}
    groups: dict[str, list[tuple[VolumeInfo, datetime]]] = defaultdict(list)
    latest_s = cluster_time.now() + FUTURE_S
    for volume in volumes:
        if (name := parse_backup_name(volume.volid)) and wanted(name):
            if volume.is_protected or name.time is None:
                marks[volume.volid] = "protected" if volume.is_protected else "renamed"
            elif name.time.timestamp() > latest_s:
                # A wrong clock has dated it, and it would take the place of every newer backup.
                marks[volume.volid] = "keep"
            else:
                groups[name.group].append((volume, name.time))
    for group in groups.values():
        marks |= _mark_group(group, rules)
    return dict(sorted(marks.items()))


def _mark_group(group: Sequence[tuple[VolumeInfo, datetime]], rules: Mapping[str, int]) -> dict[Volid, str]:
    """Apply the rules to the good backups alone, so that no other one displaces them.

    A suspect backup may be the only intact one, and stays. A failed one may be partly readable, and stays until the rules
    would drop it anyway and a newer one is good.
    """
    good = [time for volume, time in group if is_trusted(volume)]
    kept = select_kept(good, rules)
    kept_among_all = select_kept((time for _, time in group), rules)

    def is_kept(volume: VolumeInfo, time: datetime) -> bool:
        if is_trusted(volume):
            return time in kept
        return state_of(volume) == "suspect" or time in kept_among_all or not any(one > time for one in good)

    return {volume.volid: "keep" if is_kept(volume, time) else "remove" for volume, time in group}


async def plan(context: OperationContext, storage: str, retention: str, wanted: Selector) -> dict[Volid, str]:
    storages = await context.storages()
    rules = parse_retention(retention or storages.driver(storage).section.get("prune-backups", ""))
    is_of_last_holder = await of_last_holder(context)
    volumes = await verifications.list_backups(context, storages, storage)
    marks = mark(volumes, rules, lambda name: wanted(name) and is_of_last_holder(name))
    selected = [one for one in volumes if one.volid in marks]
    for failed in sorted(await verifications.failed_elsewhere(context, storages, storage, selected)):
        warn(
            f"{failed} failed a verification that was recorded for another node or 'shared' setting, so its guest keeps "
            f"all backups; set 'shared=1' if all nodes see this storage, and run 'kvorum backup verify {storage}' here"
        )
        marks |= {
            one: "keep" for one, verdict in marks.items() if verdict == "remove" and _group(one) == _group(failed)
        }
    return marks


def _group(volid: Volid) -> str:
    return name.group if (name := parse_backup_name(volid)) else ""


async def remove(context: OperationContext, handle: TaskHandle, storage: str, marks: Mapping[Volid, str]) -> None:
    storages = await context.storages()
    if not (chosen := [volid for volid, verdict in marks.items() if verdict == "remove"]):
        handle.log(f"the retention ('prune-backups') removes none of the {len(marks)} backup(s) that it covers")
    elif not cluster_time.is_clock_trusted():
        raise Refused("this node's clock may be wrong, so no backup is removed", remedy="see 'kvorum health'")
    if isinstance(driver := storages.driver(storage), ResticStorage):
        async with locking(handle, driver):
            names = await driver.forget(lambda one: driver.volid(one.name) in chosen and not one.is_protected)
            for volid in (removed := sorted(map(driver.volid, names))):
                handle.log(f"freed {volid}")
            await verifications.forget(context, removed)
            await driver.reclaim()
        return
    for volid in chosen:
        try:
            if not (await storages.describe(volid)).is_protected:
                await storages.free(volid)
                await verifications.forget(context, [volid])
        except NotFound:
            handle.log(f"{volid} was already removed")
