"""Migration of a stopped guest, or of a container that is shut down for the last pass of the copy.

Local volumes use the same records, mark and config move as a live migration. The source frees them only after the
target has confirmed that the config names its complete copies.
"""

import contextlib
import logging

from agent.background import irreversibly
from agent.guests.context import OperationContext
from agent.guests.disk_config import used_disks
from agent.guests.hooks import run_hook
from agent.guests.inventory import GuestFile
from agent.guests.power import reboot_continuation, start_now
from agent.hypervisors.driver import RunState
from agent.replication.migration import ReplicatedMove
from agent.store.ha_status import require_staying_up
from agent.tasks import TaskHandle
from agent.tasks.outage import SHORT_OUTAGE_S, retrying
from kvorum.errors import KvorumError, NotFound, Timeout
from kvorum.ids import NodeName, Vmid

from .preflight import MigrationMode, MigrationPlan, MigrationSpec
from .records import OutgoingMigration
from .source import (
    SourceContext,
    TargetAgent,
    clean_up_source,
    finish_on_target,
    move_config,
    prepare_target,
    probe_target,
    require_support,
    roll_back_migration,
    unlock,
    volume_sender,
)
from .state_machine import CopyState
from .volumes import VolumeSender

log = logging.getLogger(__name__)

# How long a rollback waits for a pending shutdown before restarting the guest. Shorter than the undo timeout.
PENDING_SHUTDOWN_S = 20.0


async def move_stopped(
    context: SourceContext,
    handle: TaskHandle,
    file: GuestFile,
    plan: MigrationPlan,
    spec: MigrationSpec,
    *,
    replica: ReplicatedMove | None = None,
) -> None:
    """Move the guest and leave it stopped. The caller holds its queue slot, which keeps recovery away."""
    target, host = context.target(spec.target), context.host
    offers, prepared, departure = await prepare_target(context, handle, file, plan, spec)
    is_restart, is_stopping = plan.mode is MigrationMode.restart, False
    if is_restart:
        starter = None if await host.is_ha_managed(file) else target

        async def start_again() -> None:
            if is_stopping:
                await _start_again(host, handle, file, starter)

        handle.undo(start_again)
    if offers:
        context.records.save(departure)
        handle.undo(lambda: settle_offline(context, departure))
    await require_support(host, spec, offers, prepared)
    senders = [volume_sender(context, handle, offer, spec, prepared) for offer in offers]
    if is_restart:
        senders = await _precopy(file, senders)
        await retrying(handle.log, lambda: host.still_own(file), limit_s=SHORT_OUTAGE_S)
        handle.leave(reboot_continuation(file, await host.observe(file), timeout_s=spec.shutdown_timeout_s))
        await run_hook(host, handle, file, "pre-stop")
        handle.progress(0.8, "shutdown")
        is_stopping = True
        await host.drivers[file.kind].shutdown(file.vmid, timeout_s=spec.shutdown_timeout_s)
    try:
        if is_restart:
            await run_hook(host, handle, file, "post-stop")
        for sender in senders:
            await sender.finish()
        if replica is not None:
            await replica.send_final()
        if is_restart and starter is None:
            await require_staying_up(host.store, spec.target, file.sid)
        handle.progress(0.9, f"move {file.path} to {spec.target}")
        await irreversibly(move_config(context, file, spec.target, migration_id=prepared.migration_id))
    except KvorumError:
        if is_restart and starter is not None:
            # The rollback needs quorum to start the guest again. HA starts its own.
            await retrying(handle.log, host.inventory.catch_up)
        raise
    handle.commit()
    if offers:
        await finish_on_target(context, handle, departure, target)
        await clean_up_source(context, departure, log_line=handle.log)
        return
    try:
        await unlock(host, await host.inventory.find_current(file.vmid))
        await host.drivers[file.kind].forget(file.vmid)
    except (KvorumError, OSError) as error:
        # Not fatal: the guest is stopped, and starting it also removes the lock.
        handle.warn(f"cannot clean up after the migration of guest {file.vmid}: {error}")


async def _precopy(file: GuestFile, senders: list[VolumeSender]) -> list[VolumeSender]:
    """Copy a running container's volumes, and return those that it uses, which need a last pass."""
    used = {disk.volid for disk in used_disks(file.config, file.kind)}
    for sender in senders:
        await (sender.precopy() if sender.offer.volid in used else sender.finish())
    return [sender for sender in senders if sender.offer.volid in used]


async def settle_offline(context: SourceContext, departure: OutgoingMigration) -> None:
    """Roll an interrupted copy back or forward, according to who owns the config. Needs the guest's queue slot."""
    if departure not in context.records.departures():
        return
    host, vmid, target = context.host, Vmid(departure.vmid), context.target(NodeName(departure.target))
    with contextlib.suppress(NotFound):
        if (file := await host.inventory.find_current(vmid)).node == host.node():
            # Unlocking changes the version, so a move that is still in flight fails.
            await unlock(host, file)
    with contextlib.suppress(NotFound):
        if (await host.inventory.find_current(vmid)).node == host.node():
            await roll_back_migration(context, target, departure)
            return
    state = await probe_target(target, departure.migration_id)
    if state is CopyState.running:
        await clean_up_source(context, departure, log_line=log.info)
    elif state is CopyState.gone:
        log.warning("guest %s left during its migration; keeping its volumes: %s", vmid, departure.copied)
        context.records.remove(departure)


async def _start_again(
    context: OperationContext, handle: TaskHandle, file: GuestFile, target: TargetAgent | None
) -> None:
    """Restart the guest on its current owner after a failed or cancelled restart migration.

    A remote start happens only if `target` is given.
    """
    found = await context.inventory.find_current(file.vmid)
    if found.node != context.node():
        if target is not None:
            await target.start(file.vmid)
        return
    if (await context.observe(found)).state is not RunState.stopped:
        # A shutdown was already requested and may still be in progress.
        with contextlib.suppress(Timeout):
            await context.drivers[file.kind].shutdown(file.vmid, timeout_s=PENDING_SHUTDOWN_S)
    if (await context.observe(found)).state is RunState.stopped:
        await start_now(context, handle, found)
