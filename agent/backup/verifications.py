"""Verifying backups. The last result of each is in `backup-results/verified/STORAGE[@NODE]/VMID.json`.

The results are in the cluster store, because a backup storage may be read-only or have no place for them.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

import msgspec

from agent.guests.context import OperationContext
from agent.storage import Storages
from agent.storage.driver import Verification, VolumeInfo
from agent.storage.drivers.restic import ResticStorage
from agent.store.edit import change, load
from agent.tasks import TaskHandle, warn
from kvorum.backup_names import parse_backup_name
from kvorum.errors import CommandFailed, KvorumError
from kvorum.ids import parse_volid

from .archives import verify
from .results import path_of
from .scratch import workspace

VERIFIED = "backup-results/verified"


class Results(msgspec.Struct, frozen=True):
    version: int = 1
    # By volume ID.
    backups: dict[str, Verification] = {}


def _decode(content: bytes) -> Results:
    with suppress(msgspec.DecodeError):
        return msgspec.json.decode(content, type=Results)
    return Results()


def _by_path(context: OperationContext, storages: Storages, volumes: Iterable[VolumeInfo]) -> dict[str, list[str]]:
    """Group the backups among the volumes by the file that has their results."""
    found: dict[str, list[str]] = {}
    for volid in (volume.volid for volume in volumes):
        if name := parse_backup_name(volid):
            place = volid.partition(":")[0] + ("" if storages.is_shared(volid) else f"@{context.node()}")
            found.setdefault(path_of(f"{VERIFIED}/{place}", name.vmid), []).append(volid)
    return found


async def verify_all(context: OperationContext, handle: TaskHandle, *, storage: str, archive: str) -> None:
    """Verify one archive, or a whole storage if `archive` is empty, and record the results."""
    storages = await context.storages()
    listed = []
    if not archive.startswith("/"):
        listed = [*await storages.list(parse_volid(archive, field="archive")[0] if archive else storage, "backup")]
    chosen = [archive] if archive else [one.volid for one in listed if parse_backup_name(one.volid)]

    async def record(archives: Iterable[str], *, is_ok: bool) -> None:
        await _record(context, storages, listed, dict.fromkeys(archives, Verification(is_ok, handle.upid)))

    if not archive and isinstance(driver := storages.driver(storage), ResticStorage):
        # A failure does not say which backups are affected.
        handle.log(await driver.verify())
        await record(chosen, is_ok=True)
        return
    failures = []
    for one in chosen:
        try:
            async with workspace(handle) as space:
                await verify(storages, space, one)
        except KvorumError as error:
            failures.append(f"{one}: {error.message}")
            handle.log(failures[-1])
            await record([one], is_ok=False)
        else:
            handle.log(f"{one}: OK")
            await record([one], is_ok=True)
    if failures:
        raise CommandFailed(f"verification failed for {len(failures)} backup(s): {failures[0]}")


async def _record(
    context: OperationContext, storages: Storages, listed: Sequence[VolumeInfo], new: Mapping[str, Verification]
) -> None:
    """Store results, and drop those of the same guests' backups that are no longer `listed`. A failure is a warning."""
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
    """Add the recorded results to the backups. A failure that the storage itself reports takes precedence."""
    results: dict[str, Verification] = {}
    for path in _by_path(context, storages, volumes):
        results |= _decode((await load(context.store, path))[0]).backups
    return [
        replace(one, verification=results[one.volid])
        if one.volid in results and (one.verification is None or one.verification.is_ok)
        else one
        for one in volumes
    ]
