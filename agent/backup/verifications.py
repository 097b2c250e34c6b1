"""Verifying backups. The last result of each is in `backup-results/verified/STORAGE[@NODE]/VMID.json`.

The results are in the cluster store, because a backup storage may be read-only or have no place for them.
"""

import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

import msgspec

from agent.guests.context import OperationContext
from agent.host.commands import CommandAborted
from agent.storage import Storages
from agent.storage.driver import Verification, VolumeInfo
from agent.storage.drivers import restic_repair
from agent.storage.drivers.pbs import PbsStorage
from agent.storage.drivers.restic import ResticStorage
from agent.storage.naming import Content
from agent.store.edit import change, load
from agent.tasks import TaskHandle, warn
from kvorum.backup_names import parse_backup_name
from kvorum.errors import PASSING, CommandFailed, KvorumError, NotFound, QuotaExceeded, Refused
from kvorum.ids import Volid, parse_volid
from kvorum.upid import Upid

from .archives import verify
from .defaults import default_tmpdir
from .repository import reading
from .results import path_of
from .scratch import workspace

VERIFIED = "backup-results/verified"
# Takes the place of the guest ID and of the volume name in the result for a restic repository as a whole.
REPOSITORY = "repository"


class Results(msgspec.Struct, frozen=True):
    version: int = 1
    # By volume ID.
    backups: dict[str, Verification] = {}


@dataclass(frozen=True, slots=True)
class Suspicion(Verification):
    """Stands for the result of an unread backup that may share damaged data. The task is the one that found the damage."""

    @property
    def state(self) -> str:
        return "suspect"


def state_of(volume: VolumeInfo) -> str:
    """Return ok, failed or suspect, or an empty string if nothing is known."""
    return volume.verification.state if volume.verification else ""


def is_trusted(volume: VolumeInfo) -> bool:
    return state_of(volume) in ("", "ok")


def _decode(content: bytes) -> Results:
    with suppress(msgspec.DecodeError):
        return msgspec.json.decode(content, type=Results)
    return Results()


def _place(context: OperationContext, storages: Storages, storage: str) -> str:
    """Return the directory with a storage's results."""
    return f"{VERIFIED}/{storage}" + ("" if storages.options(storage).is_shared else f"@{context.node()}")


def _by_path(context: OperationContext, storages: Storages, volumes: Iterable[VolumeInfo]) -> dict[str, list[str]]:
    """Group the backups among the volumes by the file that has their results."""
    found: dict[str, list[str]] = {}
    for volid in (volume.volid for volume in volumes):
        if name := parse_backup_name(volid):
            found.setdefault(path_of(_place(context, storages, volid.partition(":")[0]), name.vmid), []).append(volid)
    return found


async def verify_all(
    context: OperationContext, handle: TaskHandle, *, storage: str, archive: str, outdated_days: int = 0
) -> None:
    """Verify one archive, or a whole storage if `archive` is empty, and record the results.

    Backups that have passed within `outdated_days` are skipped.
    """
    storages = await context.storages()
    async with reading(handle, storages, archive or storage):
        listed = []
        if not archive.startswith("/"):
            storage = parse_volid(archive, field="archive")[0] if archive else storage
            listed = await list_backups(context, storages, storage)
        if archive:
            failures = await read_each(context, handle, listed, [archive])
        else:
            await _drop_removed(context, storages, storage, listed)
            failures = await _verify_storage(context, handle, storage, listed, outdated_days)
    # Data that a repair has dropped is not reused, so a backup that goes on failing is no new damage.
    if failures.keys() & {one.volid for one in listed if state_of(one) != "failed"}:
        await record_damage(context, storages, storage, handle.upid)
    if failures:
        first = min(failures)
        raise CommandFailed(f"verification failed for {len(failures)} backup(s): {first}: {failures[first]}")


async def _verify_storage(
    context: OperationContext, handle: TaskHandle, storage: str, listed: Sequence[VolumeInfo], outdated_days: int
) -> dict[str, str]:
    storages = await context.storages()
    backups = [one for one in listed if parse_backup_name(one.volid)]
    since_s = time.time() - outdated_days * 86_400
    chosen = [one.volid for one in backups if not _has_passed(one.verification, since_s)]
    check = restic_repair.Check("")
    if isinstance(driver := storages.driver(storage), ResticStorage):
        # Reading the whole repository is less work than reading several backups of one guest, which share most data.
        guests = {name.group for one in chosen if (name := parse_backup_name(one))}
        if backups and (not outdated_days or len(chosen) > len(guests) or await is_damaged(context, storages, storage)):
            handle.log(f"verifying the repository with its {len(backups)} backup(s)")
            chosen = [one.volid for one in backups]
            if not (check := await restic_repair.check(driver)).error:
                await record(context, listed, chosen, Verification(True, handle.upid))
                await clear_damage(context, storages, storage)
                return {}
            handle.log(f"{check.error}; reading each backup to find the damaged ones")
    failures = await read_each(context, handle, listed, chosen)
    if check.packs or (check.error and not failures):
        await record_damage(context, storages, storage, handle.upid)
    if check.error and not failures:
        assert isinstance(driver, ResticStorage)
        await driver.require_readable_snapshots()
        raise CommandFailed(f"all backups are intact, but the repository has damaged data: {check.error}")
    handle.log(f"verified {len(chosen)} backup(s)")
    return failures


async def read_each(
    context: OperationContext,
    handle: TaskHandle,
    listed: Sequence[VolumeInfo],
    archives: Iterable[str],
    *,
    tmpdir: str = "",
) -> dict[str, str]:
    """Read backups, record the results and return the errors. `listed` has all backups of their storage."""
    storages = await context.storages()
    tmpdir = tmpdir or await default_tmpdir(context)
    failures = {}
    for archive in archives:
        # A failure of a tool, the scratch directory or the storage is raised, as it says nothing about the backup.
        async with workspace(handle, tmpdir) as space:
            try:
                await verify(storages, space, archive)
            except (CommandAborted, QuotaExceeded, *PASSING):
                raise
            except KvorumError as error:
                if any(one.volid == archive for one in listed) and not await storages.exists(Volid(archive)):
                    handle.log(f"{archive} was removed meanwhile")
                    continue
                failures[archive] = error.message
        handle.log(f"{archive}: {failures.get(archive, 'OK')}")
        await record(context, listed, [archive], Verification(archive not in failures, handle.upid))
    return failures


async def _damage(context: OperationContext, storages: Storages, storage: str) -> Verification | None:
    content, _ = await load(context.store, path_of(_place(context, storages, storage), REPOSITORY))
    return next(iter(_decode(content).backups.values()), None)


async def is_damaged(context: OperationContext, storages: Storages, storage: str) -> bool:
    """Return whether a restic repository has had a failure since its last repair or complete check."""
    return await _damage(context, storages, storage) is not None


async def record_damage(context: OperationContext, storages: Storages, storage: str, upid: str) -> None:
    """Record a failure that outlasts the damaged backups: restic reuses data in its index without reading it."""
    if isinstance(storages.driver(storage), ResticStorage) and not await is_damaged(context, storages, storage):
        new = {f"{storage}:{REPOSITORY}": Verification(False, upid)}
        await _merge(context, path_of(_place(context, storages, storage), REPOSITORY), new, new)


async def clear_damage(context: OperationContext, storages: Storages, storage: str) -> None:
    if await is_damaged(context, storages, storage):
        await _merge(context, path_of(_place(context, storages, storage), REPOSITORY), (), {})


def _start_s(result: Verification) -> float:
    with suppress(KvorumError):
        return Upid.parse(result.upid).start_time_s
    return 0.0


def _has_passed(result: Verification | None, since_s: float) -> bool:
    return result is not None and result.is_ok and _start_s(result) > since_s


async def _drop_removed(
    context: OperationContext, storages: Storages, storage: str, listed: Sequence[VolumeInfo]
) -> None:
    """Forget the failures of backups that were removed outside Kvorum."""
    place = _place(context, storages, storage)
    failed = {volid for path, volid, _ in await load_failures(context) if path.startswith(f"{place}/")}
    await forget(context, failed - {one.volid for one in listed})


async def forget(context: OperationContext, volids: Iterable[Volid]) -> None:
    """Drop the failed results of removed backups, which are health problems. A failure is only a warning."""
    storages = await context.storages()
    for volid in volids:
        if name := parse_backup_name(volid):
            path = path_of(_place(context, storages, volid.partition(":")[0]), name.vmid)
            try:
                results = _decode((await load(context.store, path))[0]).backups
                if volid in results and not results[volid].is_ok:
                    await _merge(context, path, results.keys() - {volid}, {})
            except KvorumError as error:
                warn(f"cannot update {path}: {error.message}")


async def load_failures(context: OperationContext) -> list[tuple[str, Volid, str]]:
    """Return the results file, volume ID and task of each backup whose last verification failed."""
    with suppress(NotFound):
        entries = await context.store.list(VERIFIED, recursive=True, with_content=True)
        return [
            (entry.path, Volid(volid), result.upid)
            for entry in entries
            if b'"is_ok":false' in entry.content
            for volid, result in _decode(entry.content).backups.items()
            if not result.is_ok
        ]
    return []


def failed_names(files: Mapping[str, bytes], storage: str) -> set[str]:
    """Return the names of a storage's failed backups, according to a copy of the cluster store's files."""
    results = (_decode(content).backups for path, content in files.items() if path.startswith(f"{VERIFIED}/"))
    failed = (volid.partition(":") for backups in results for volid, result in backups.items() if not result.is_ok)
    return {name for place, _, name in failed if place == storage}


async def record(
    context: OperationContext, listed: Sequence[VolumeInfo], archives: Iterable[str], result: Verification
) -> None:
    """Store a result, and drop those of the same guests' backups that are no longer `listed`. A failure is a warning."""
    storages = await context.storages()
    new = dict.fromkeys(archives, result)
    for path, volids in _by_path(context, storages, listed).items():
        if not new.keys().isdisjoint(volids):
            try:
                await _merge(context, path, volids, new)
            except KvorumError as error:
                warn(f"cannot record the result in {path}: {error.message}")


async def _merge(context: OperationContext, path: str, kept: Collection[str], new: Mapping[str, Verification]) -> None:
    def edit(content: bytes) -> tuple[None, bytes]:
        merged = {**_decode(content).backups, **new}
        return None, msgspec.json.encode(Results(backups={volid: merged[volid] for volid in kept if volid in merged}))

    await change(context.store, path, edit, reason="record a backup verification")


async def with_results(
    context: OperationContext, storages: Storages, volumes: Sequence[VolumeInfo]
) -> list[VolumeInfo]:
    """Add the recorded results to backups of one storage. A failure that the storage itself reports takes precedence."""
    results: dict[str, Verification] = {}
    paths = _by_path(context, storages, volumes)
    damage = await _damage(context, storages, volumes[0].volid.partition(":")[0]) if paths else None
    for path, volids in paths.items():
        own = _decode((await load(context.store, path))[0]).backups
        if damage:
            has_failure = not all(one.is_ok for one in own.values())
            suspects = (one for one in volids if has_failure or _is_since(one, _start_s(damage)))
            results |= dict.fromkeys(suspects, Suspicion(False, damage.upid))
        results |= own
    return [
        replace(one, verification=results[one.volid])
        if one.volid in results and (one.verification is None or one.verification.is_ok)
        else one
        for one in volumes
    ]


async def failed_elsewhere(
    context: OperationContext, storages: Storages, storage: str, volumes: Sequence[VolumeInfo]
) -> set[Volid]:
    """Return the trusted backups that have a later failure among the results kept for another node.

    All nodes may see a storage that is not marked as shared, or that was marked only after the verification.
    """
    try:
        places = {entry.path for entry in await context.store.list(VERIFIED)}
    except NotFound:
        return set()
    trusted = {one.volid: one.verification for one in volumes if is_trusted(one)}
    vmids = {name.vmid for volid in trusted if (name := parse_backup_name(volid))}
    found = set()
    for place in places - {_place(context, storages, storage)}:
        for vmid in vmids if place.partition("@")[0] == f"{VERIFIED}/{storage}" else ():
            results = _decode((await load(context.store, path_of(place, vmid)))[0]).backups
            for volid, own in trusted.items():
                if (result := results.get(volid)) and not result.is_ok and not _has_passed(own, _start_s(result)):
                    found.add(volid)
    return found


def _is_since(volid: str, time_s: float) -> bool:
    name = parse_backup_name(volid)
    return name is not None and name.time is not None and name.time.timestamp() >= time_s


async def list_backups(context: OperationContext, storages: Storages, storage: str) -> list[VolumeInfo]:
    return await with_results(context, storages, await storages.list(storage, "backup"))


async def distrusted(context: OperationContext, storages: Storages, volids: Iterable[Volid]) -> dict[Volid, str]:
    """Return the state of those backups of one storage that are recorded as failed or suspect. This reads no storage."""
    known = await with_results(context, storages, [VolumeInfo(one, Content.backup, "", 0, 0) for one in volids])
    return {one.volid: state_of(one) for one in known if not is_trusted(one)}


async def require_trusted(context: OperationContext, archive: str) -> None:
    """Raise Refused if a backup has failed verification or is suspect."""
    if archive.startswith("/"):
        return
    storages = await context.storages()
    volid = Volid(archive)
    state = (await distrusted(context, storages, [volid])).get(volid, "")
    if not state and isinstance(storages.driver(parse_volid(archive, field="archive")[0]), PbsStorage):
        state = state_of(await storages.describe(volid))
    if state in ("failed", "suspect"):
        problem = "has failed verification" if state == "failed" else "may share data with a damaged backup"
        raise Refused(
            f"{archive} {problem}", remedy="restore another backup, verify this one, or try it with 'allow-damaged'"
        )
