"""Repair of a restic repository that has failed verification, as part of the next backup or copy to it.

restic first drops the damaged data. New backups then store it again if their guests still have it, which also makes older
backups whole.
"""

from collections.abc import Collection

from agent.guests.context import OperationContext
from agent.storage.driver import Verification
from agent.storage.drivers import restic_repair
from agent.storage.drivers.restic import ResticStorage
from agent.tasks import TaskHandle
from kvorum.errors import KvorumError, Refused
from kvorum.ids import Volid

from . import verifications
from .repository import locking, reading
from .verifications import list_backups, read_each, state_of


async def drop_damage(context: OperationContext, handle: TaskHandle, storage: str) -> str:
    """Repair a repository that is recorded as damaged. Returns why that failed, or an empty string."""
    storages = await context.storages()
    driver = storages.driver(storage)
    if not isinstance(driver, ResticStorage) or not await verifications.is_damaged(context, storages, storage):
        return ""
    handle.progress(-1.0, f"repair storage {storage}, or wait for the task that does")
    try:
        await restic_repair.require_repairable(driver)
        # A job starts on all nodes together, and restic's locks do not cover the files that a repair moves.
        async with driver.environment.long_cluster_lock(f"repair-{storage}"), locking(handle, driver):
            if not await verifications.is_damaged(context, storages, storage):
                handle.log(f"another task has repaired storage {storage}")
                return ""
            async with driver.reading():
                check = await restic_repair.check(driver)
            if check.error:
                await _drop(context, handle, driver, check.packs)
            await verifications.clear_damage(context, storages, storage)
    except KvorumError as error:
        # A verification may have cleared it meanwhile.
        await verifications.record_damage(context, storages, storage, handle.upid)
        why = "; ".join(filter(None, (error.message, error.remedy)))
        return f"storage {storage} failed verification and cannot be repaired: {why}"
    return ""


async def _drop(context: OperationContext, handle: TaskHandle, driver: ResticStorage, packs: Collection[str]) -> None:
    """Drop the packs, and record the backups that lack data afterwards as failed."""
    if packs and not await restic_repair.salvages(driver):
        async with driver.reading():
            await _require_unneeded(context, handle, driver, packs)
    quarantine = restic_repair.new_quarantine(driver)
    await restic_repair.drop(driver, packs, quarantine)
    if packs:
        handle.log(f"removed {len(packs)} damaged file(s) from the repository; copies are in {quarantine}")
    await driver.require_readable_snapshots()
    lacking = {driver.volid(name) for name in await restic_repair.incomplete(driver)}
    listed = await list_backups(context, await context.storages(), driver.options.id)
    await verifications.record(context, listed, lacking, Verification(False, handle.upid))


async def _require_unneeded(
    context: OperationContext, handle: TaskHandle, driver: ResticStorage, packs: Collection[str]
) -> None:
    """Raise Refused if an intact backup needs a part of the packs."""
    checked: set[Volid] = set()
    # Backups that were already running can finish meanwhile.
    while True:
        listed = await list_backups(context, await context.storages(), driver.options.id)
        if not (new := {one.volid for one in listed if state_of(one) != "failed"} - checked):
            return
        checked |= new
        needing = new & {driver.volid(name) for name in await restic_repair.depending_on(driver, packs)}
        if intact := needing - (await read_each(context, handle, listed, sorted(needing))).keys():
            raise Refused(
                f"{min(intact)} is intact, and needs the undamaged part of a damaged file",
                remedy="install restic 0.17 or later, which can keep that part",
            )


async def recheck(context: OperationContext, handle: TaskHandle, storage: str) -> list[Volid]:
    """Verify the failed backups whose data is all there again. Logs each result, and returns those still damaged."""
    storages = await context.storages()
    driver = storages.driver(storage)
    if not isinstance(driver, ResticStorage) or await verifications.is_damaged(context, storages, storage):
        return []
    if not any(volid.startswith(f"{storage}:") for _, volid, _ in await verifications.load_failures(context)):
        return []
    async with reading(handle, storages, storage):
        listed = await list_backups(context, storages, storage)
        failed = {one.volid for one in listed if state_of(one) == "failed"}
        complete = failed - {driver.volid(name) for name in await restic_repair.incomplete(driver)}
        whole = complete - (await read_each(context, handle, listed, sorted(complete))).keys()
    for volid in sorted(failed):
        handle.log(f"{volid} is whole again" if volid in whole else f"{volid} is still damaged")
    return sorted(failed - whole)
