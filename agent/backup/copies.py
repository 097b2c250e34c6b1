"""Copies backups from one restic repository to another, which has its own retention."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial

from agent.guests.context import OperationContext
from agent.storage import Storages
from agent.storage.driver import VolumeInfo
from agent.storage.drivers.restic import ResticStorage, Snapshot
from agent.tasks import TaskHandle
from kvorum.backup_names import BackupName
from kvorum.config.backup import BackupOptions
from kvorum.config.retention import parse_retention
from kvorum.errors import CommandFailed, InvalidInput
from kvorum.ids import Volid, parse_volid

from . import prune, repair
from .repository import locking
from .verifications import is_trusted, list_backups


def require_repositories(storages: Storages, options: BackupOptions, *, is_job: bool = False) -> None:
    source, target = storages.options(options["storage"]), storages.options(options["target"])
    for key, storage in (("storage", source), ("target", target)):
        if storage.type != "restic":
            raise InvalidInput(
                f"{storage.id} is not a restic storage", field=key, remedy="copy between restic storages"
            )
    if is_job and source.is_shared and not target.is_shared and not options["node"]:
        raise InvalidInput(
            f"each node has its own {target.id}", field="node", remedy="choose the node that keeps the copies"
        )


def plan_copy(
    source: Iterable[VolumeInfo],
    target: Iterable[VolumeInfo],
    rules: Mapping[str, int],
    wanted: prune.Selector,
    storage: str,
) -> list[str]:
    """Return the names of the backups that the target `storage` lacks and that its retention would keep."""
    present = {one.volid: one for one in target}
    offered = (replace(one, volid=Volid(f"{storage}:{parse_volid(one.volid)[1]}")) for one in source)
    marks = prune.mark([*present.values(), *(one for one in offered if one.volid not in present)], rules, wanted)
    return [parse_volid(volid)[1] for volid, mark in marks.items() if mark != "remove" and volid not in present]


async def _copy(
    handle: TaskHandle, source: ResticStorage, target: ResticStorage, snapshots: Sequence[Snapshot]
) -> list[str]:
    """Copy snapshots and return the errors. restic stops at a damaged one, so the others are then copied singly."""
    try:
        async with locking(handle, source, target):
            await target.copy_from(source, snapshots)
    except CommandFailed as error:
        if len(snapshots) == 1 or "already locked" in error.message:
            return [error.message]
        return [text for one in reversed(snapshots) for text in await _copy(handle, source, target, [one])]
    return []


async def copy_backups(context: OperationContext, handle: TaskHandle, options: BackupOptions) -> None:
    storages = await context.storages()
    require_repositories(storages, options)
    source, target = storages.driver(options["storage"]), storages.driver(storage := options["target"])
    assert isinstance(source, ResticStorage)
    assert isinstance(target, ResticStorage)
    retention, guests = options["prune-backups"] or target.section.get("prune-backups", ""), options.guests()

    def is_wanted(name: BackupName) -> bool:
        return not guests or name.vmid in guests

    if not (offered := await list_backups(context, storages, options["storage"])):
        handle.warn(f"storage {options['storage']} has no backups")
        return
    await target.prepare(like=source)
    if problem := await repair.drop_damage(context, handle, storage):
        # New copies could use the damaged data, and then displace intact ones.
        raise CommandFailed(problem)
    present = await list_backups(context, storages, storage)
    protected = {parse_volid(one.volid)[1] for one in offered if one.is_protected and is_trusted(one)}
    for one in present:
        if not one.is_protected and (name := parse_volid(one.volid)[1]) in protected:
            await target.when_unlocked(partial(target.annotate, name, notes=None, is_protected=True))
            handle.log(f"protected {one.volid}, like its original")
    present = [replace(one, is_protected=True) if parse_volid(one.volid)[1] in protected else one for one in present]
    names = plan_copy(offered, present, parse_retention(retention), is_wanted, storage)
    snapshots = [*{one.name: one for one in await source.snapshots() if one.name in names}.values()]
    handle.progress(-1.0, f"copy {len(snapshots)} backup(s) to {storage}")
    errors = await _copy(handle, source, target, snapshots) if snapshots else []
    copies = {parse_volid(one.volid)[1] for one in await storages.list(storage, "backup")}
    for name in (one.name for one in snapshots):
        handle.log(f"copied {target.volid(name)}" if name in copies else f"{source.volid(name)} was not copied")
    if missing := [one.name for one in snapshots if one.name not in copies]:
        cause = errors[0] if errors else "it was removed from the source"
        raise CommandFailed(f"cannot copy {len(missing)} backup(s), such as {missing[-1]}: {cause}")
    await repair.recheck(context, handle, storage)
    if "remove" in (marks := await prune.plan(context, storage, retention, is_wanted)).values():
        await prune.remove(context, handle, storage, marks)
