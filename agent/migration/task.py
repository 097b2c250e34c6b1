"""The migration task: validation, queueing and the choice between a live and an offline move."""

import contextlib
from dataclasses import replace

from agent.guests.context import OperationContext
from agent.guests.ha_wait import wait_for_restart
from agent.guests.inventory import GuestFile
from agent.guests.migration_lock import locked
from agent.guests.power import start_guest
from agent.guests.volume_activation import deactivate_guest
from agent.replication.migration import moving
from agent.replication.selection import replicated_volumes
from agent.store import edit
from agent.store.ha_status import require_restart
from agent.tasks import TaskHandle, TaskRunner, rolling_back
from agent.tasks.outage import SHORT_OUTAGE_S, retrying
from agent.tasks.queue import TASK_QUEUE_TIMEOUT_S
from ha.config.options import DATACENTER_CFG
from kvorum.errors import Refused, TaskFailed, Timeout
from kvorum.ids import Vmid, Volid, parse_volid

from .cpu import require_compatible
from .offline import move_stopped
from .preflight import MigrationMode, MigrationPlan, MigrationSpec, plan_migration
from .settings import MigrationSettings, for_guest, parse_settings
from .source import SourceContext, move_live, unlock
from .volumes import describe_volumes, require_basic_volumes

# Short enough to fit in the request that asks for the cancellation.
CANCEL_WAIT_S = 8.0
MIGRATION_TYPES = ("qmigrate", "vzmigrate")


async def load_settings(context: OperationContext) -> MigrationSettings:
    content, _ = await edit.load(context.store, DATACENTER_CFG, linearizable=False)
    return parse_settings(content)


async def plan_for(context: OperationContext, file: GuestFile, spec: MigrationSpec) -> MigrationPlan:
    state, replicated = (await context.observe(file)).state, await replicated_volumes(context, file, spec.target)
    plan = plan_migration(file, state, spec, await context.storages(), replicated)
    if plan.mode is not MigrationMode.offline and await context.is_ha_managed(file):
        await require_restart(context.store, file.sid)
    return plan


async def check_migration(source: SourceContext, file: GuestFile, spec: MigrationSpec) -> MigrationPlan:
    """Run the checks of both nodes without changing anything. Raises if the guest cannot move."""
    storages = await source.host.storages()
    plan = await plan_for(source.host, file, spec)
    network = (spec.network or (await load_settings(source.host)).network) if plan.mode is MigrationMode.live else ""
    if plan.mode is MigrationMode.live:
        await require_compatible(source.host, file.vmid, spec.target, source.target(spec.target))
    offers = await describe_volumes(file, plan, spec, storages)
    if not await source.target(spec.target).check(file.vmid, offers, network):
        await require_basic_volumes(storages, offers, spec.target)
    return plan


async def migrate_guest(
    source: SourceContext,
    handle: TaskHandle,
    spec: MigrationSpec,
    *,
    queue_s: float = TASK_QUEUE_TIMEOUT_S,
    by_ha: bool = False,
) -> None:
    host = source.host
    settings = await load_settings(host)
    # A guest that waits for a migration slot stays unlocked and available to other operations.
    async with (
        source.slots.acquire(settings.max_workers, lambda text: handle.progress(0.0, text)),
        host.queue.queue_slot(spec.vmid, "migrate", timeout_s=queue_s),
        rolling_back(handle),
    ):
        file, storages = await host.own_unlocked(spec.vmid, handle), await host.storages()
        settings = for_guest(settings, file.config)
        settings = replace(settings, bandwidth_limit=spec.bandwidth_limit or settings.bandwidth_limit)
        spec = replace(spec, bandwidth_limit=settings.bandwidth_limit, network=spec.network or settings.network)
        for warning in settings.warnings:
            handle.warn(warning)
        plan = await plan_for(host, file, spec)
        volids = [disk.volid for disk in (*plan.copied, *plan.streamed) if disk.volid]
        involved = [*(parse_volid(volid)[0] for volid in volids), *map(spec.target_storage, volids)]
        limit = storages.rate_limit("migration", involved, spec.bandwidth_limit)
        settings, spec = replace(settings, bandwidth_limit=limit), replace(spec, bandwidth_limit=limit)
        if plan.mode is MigrationMode.live:
            await require_compatible(host, file.vmid, spec.target, source.target(spec.target))
        was_managed = await host.is_ha_managed(file)
        handle.progress(0.0, f"{plan.mode} migration to {spec.target}")
        handle.undo(lambda: unlock(host, file))
        file = await host.rewrite(file, locked(file.config), reason=f"migrate to {spec.target}")
        async with moving(
            source.replication, handle, file, spec.target, volumes=plan.replicated, bytes_per_s=spec.bandwidth_limit
        ) as replica:
            if plan.mode is MigrationMode.live:
                await move_live(source, handle, file, plan, spec=spec, settings=settings, replica=replica)
            else:
                await move_stopped(source, handle, file, plan, spec, replica=replica)
        await deactivate_guest(file, storages)
    if plan.mode is MigrationMode.restart and not (
        was_managed and await _ha_starts(host, handle, file, spec, by_ha=by_ha)
    ):
        await _start_or_return(source, handle, file, plan, spec)
    if plan.mode is not MigrationMode.live:
        handle.progress(1.0, f"guest {file.vmid} belongs to {spec.target}")


async def _ha_starts(
    host: OperationContext, handle: TaskHandle, file: GuestFile, spec: MigrationSpec, *, by_ha: bool
) -> bool:
    """Leave the start of a moved container to HA. Returns False if it has left HA meanwhile."""
    if by_ha:
        # HA orders the start only after this task has ended.
        return await retrying(handle.log, lambda: host.is_ha_managed(file), limit_s=SHORT_OUTAGE_S)
    node = await wait_for_restart(host, handle, file)
    if node not in (None, spec.target):
        raise TaskFailed(f"HA started {file.sid} on {node} instead of {spec.target}", remedy="see the task log")
    return node is not None


async def _start_or_return(
    source: SourceContext, handle: TaskHandle, file: GuestFile, plan: MigrationPlan, spec: MigrationSpec
) -> None:
    """Start a moved container on the target. If that fails, migrate it back and start it here."""
    target, here = source.target(spec.target), source.host.node()
    handle.progress(0.99, f"start on {spec.target}")
    try:
        await target.start(spec.vmid)
    except (TaskFailed, Refused) as error:
        if (await source.host.remote_activity(replace(file, node=spec.target))).is_running:
            handle.log(f"another task has started guest {spec.vmid} on {spec.target}")
            return
        handle.log(f"{error.message}; moving it back")
        back = {spec.target_storage(Volid(disk.volume)): parse_volid(disk.volume)[0] for disk in plan.streamed}
        await target.send_back(spec.vmid, here, ",".join(f"{there}:{was}" for there, was in back.items()))
        await start_guest(source.host, handle, spec.vmid)
        handle.commit()
        raise TaskFailed(f"{error.message}; it is running on {here} again") from error


async def cancel_migrations(tasks: TaskRunner, vmid: Vmid) -> bool:
    """Cancel a guest's migrations and briefly wait for them. If True is returned, the guest may have a new owner."""
    found = [record.upid for record in tasks.running(str(vmid)) if record.id.type in MIGRATION_TYPES]
    for upid in found:
        with contextlib.suppress(Refused):  # past the switch-over
            tasks.cancel(upid)
    with contextlib.suppress(Timeout):
        for upid in found:
            await tasks.wait(upid, timeout_s=CANCEL_WAIT_S)
    return bool(found)
