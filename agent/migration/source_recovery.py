"""Recovery of outgoing migrations left without a task by an agent crash or loss of quorum.

Each pass checks the source, target and store, then runs the steps from `agent.migration.state_machine.settle`. Passes repeat
until all migrations are resolved.
"""

import contextlib
import logging

from agent.guests.inventory import GuestFile, GuestKind
from agent.guests.migration_lock import is_arrived, is_pending
from agent.hypervisors.driver import RunState
from kvorum.errors import KvorumError, NotFound, Timeout, Unreachable
from kvorum.ids import NodeName, Vmid

from .offline import settle_offline
from .records import OutgoingMigration
from .relays import remove_sockets
from .source import (
    SourceContext,
    TargetAgent,
    clean_up_source,
    hand_over,
    probe_target,
    resume_on_source,
    roll_back_migration,
    unlock,
)
from .state_machine import CopyState, Owner, RecoveryState, Step, settle

log = logging.getLogger(__name__)

_COPY_STATES = {
    RunState.running: CopyState.running,
    RunState.paused: CopyState.paused,
    RunState.stopped: CopyState.gone,
}


async def recover_outgoing(context: SourceContext) -> None:
    """Run one recovery pass over outgoing migrations. Unresolved ones are retried on the next pass."""
    for departure in context.records.departures():
        vmid = Vmid(departure.vmid)
        if departure.migration_id in context.busy or (departure.is_offline and context.host.queue.holder(vmid)):
            continue
        try:
            async with context.host.queue.queue_slot(vmid, "migration recovery", timeout_s=1):
                await (settle_offline if departure.is_offline else _settle)(context, departure)
        except (KvorumError, OSError) as error:  # a full disk must not block recovery of other guests
            log.info("cannot recover migration %s of guest %s yet: %s", departure.migration_id, vmid, error)


async def _settle(context: SourceContext, departure: OutgoingMigration) -> None:
    if departure not in context.records.departures():  # its task has rolled it back meanwhile
        return
    remove_sockets(departure.migration_id)
    target = context.target(NodeName(departure.target))
    owner, file = await _owner(context, departure)
    if owner is Owner.unknown:
        return
    # libvirt may outlive the agent's task and still complete or roll back the transfer.
    # An abort can resume the guest, so the copy of one that a third node owns is stopped instead.
    if owner is not Owner.other and await context.mover.has_job(Vmid(departure.vmid)):
        await context.mover.abort_job(Vmid(departure.vmid))
        return
    driver = context.host.drivers[GuestKind(departure.kind)]
    is_logged = (
        file is not None
        and is_pending(file.config, departure.migration_id)
        and context.mover.has_migrated(file.vmid, departure.log_position)
    )
    if is_logged:
        # A process that has not exited yet must not be mistaken for the current copy.
        await driver.stop(Vmid(departure.vmid))
    here = _COPY_STATES[(await driver.observe(Vmid(departure.vmid))).state]
    there = await probe_target(target, departure.migration_id)
    is_marked = file is not None and is_arrived(file.config, departure.migration_id)
    steps = settle(RecoveryState(here, there, owner, is_end_known=departure.has_ended or is_marked or is_logged))
    log.info("migration %s of guest %s: %s", departure.migration_id, departure.vmid, ", ".join(steps))
    for step in steps:
        try:
            await _perform(context, departure, step, target, place=(owner, file))
        except (Unreachable, Timeout):
            # Do not keep the source paused for an unreachable target. Its copy cannot run without the config, and it
            # cleans up by itself.
            if step is not Step.stop_target or there is not CopyState.unknown:
                raise


async def _owner(context: SourceContext, departure: OutgoingMigration) -> tuple[Owner, GuestFile | None]:
    try:
        file = await context.host.inventory.find_current(Vmid(departure.vmid))
    except NotFound:
        return Owner.other, None
    except KvorumError:
        return Owner.unknown, None
    if file.node == context.host.node():
        return Owner.source, file
    return (Owner.target if file.node == departure.target else Owner.other), file


async def _perform(
    context: SourceContext,
    departure: OutgoingMigration,
    step: Step,
    target: TargetAgent,
    *,
    place: tuple[Owner, GuestFile | None],
) -> None:
    owner, file = place
    vmid, kind = Vmid(departure.vmid), GuestKind(departure.kind)
    match step:
        case Step.move_config:
            assert file is not None
            await hand_over(context, None, file, departure, target)
        case Step.resume_target:
            await target.finish(departure.migration_id)
        case Step.stop_target:
            await target.abort(departure.migration_id)
        case Step.stop_source:
            await context.host.drivers[kind].stop(vmid)
        case Step.resume_source:
            await resume_on_source(context, vmid, kind)
        case Step.start_source | Step.start_target:
            # The guest may have powered itself off. Leave the decision to restart it to HA or the operator.
            log.warning("guest %s stopped during its migration", vmid)
        case Step.done:
            await _close(context, departure, target, owner, file)
        case _:
            return


async def _close(
    context: SourceContext, departure: OutgoingMigration, target: TargetAgent, owner: Owner, file: GuestFile | None
) -> None:
    if owner is Owner.source and file is not None and file.node == context.host.node():
        # Unlocking changes the version, so a move that is still in flight fails.
        await unlock(context.host, file)
        if (await context.host.inventory.find_current(file.vmid)).node == context.host.node():
            await roll_back_migration(context, target, departure)
            return
    if await probe_target(target, departure.migration_id) is CopyState.running:
        await clean_up_source(
            context, departure, log_line=lambda line: log.info("migration %s: %s", departure.migration_id, line)
        )
        return
    # Keep all volumes: an operator must decide which node's disks are complete.
    if departure.copied:
        log.warning(
            "migration %s: keeping volumes on %s: %s", departure.migration_id, context.host.node(), departure.copied
        )
    with contextlib.suppress(KvorumError):
        await context.host.drivers[GuestKind(departure.kind)].forget(Vmid(departure.vmid))
    context.records.remove(departure)
