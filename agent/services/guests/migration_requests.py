"""Validation of MigrateGuest requests, and cancellation by a stop request."""

import time
from functools import wraps
from typing import Any

from agent.guests.inventory import GuestFile
from agent.ha.admission import admit_migration
from agent.migration.preflight import MigrationMode, MigrationSpec
from agent.migration.settings import parse_storage_map
from agent.migration.task import cancel_migrations, check_migration, plan_for
from agent.services.guest_rpc import GuestRpcService, Rpc
from agent.services.guest_runtime import GuestRuntime
from agent.store.ha_status import wait_for_adoption
from kvorum.config.options.datacenter import check_network
from kvorum.ids import guest_resource, parse_guest_resource, parse_node_resource
from kvorum.v1.guest_pb2 import MigrateGuestRequest


async def migration_spec(
    runtime: GuestRuntime, file: GuestFile, request: MigrateGuestRequest, *, by_ha: bool
) -> MigrationSpec:
    """Build a migration spec, raising obvious errors before a task starts. A dry run also asks the target."""
    spec = MigrationSpec(
        file.vmid,
        parse_node_resource(request.target_node, field="target_node"),
        request.with_local_disks,
        request.bandwidth_limit,
        request.restart,
        storage_map=parse_storage_map(request.target_storage),
        network=check_network(request.migration_network),
        shutdown_timeout_s=request.shutdown_timeout_seconds or 60,
        is_offline_only=request.offline_only,
        is_forced=request.force,
        with_connections=not request.without_conntrack_state,
    )
    await runtime.require_target(spec.target)
    if request.validate_only:
        plan = await check_migration(runtime.source_context, file, spec)
    else:
        plan = await plan_for(runtime.host, file, spec)
    if plan.mode is not MigrationMode.offline and not by_ha and await runtime.host.is_ha_managed(file):
        await wait_for_adoption(runtime.host.store, file.sid, spec.target)
        view = (await runtime.ha_snapshot()).view
        is_restart = plan.mode is MigrationMode.restart
        admit_migration(view, file.sid, spec.target, is_restart=is_restart, now=time.time())
    return spec


def cancels_migration(rpc: Rpc) -> Rpc:
    """Cancel the guest's migration before a `guest_task`. If it is too late, the request follows the guest."""

    @wraps(rpc)
    async def cancelling(self: GuestRpcService, request: Any, context: Any) -> Any:
        vmid = parse_guest_resource(request.name)
        if self._tasks.running(str(vmid)):
            # Reject a request for the wrong node or guest type first.
            await self.find(request.name)
            if await cancel_migrations(self._tasks, vmid):
                request.name = guest_resource(vmid)
        return await rpc(self, request, context)

    return cancelling
