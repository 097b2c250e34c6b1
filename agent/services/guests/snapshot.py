"""SnapshotService. Reads use the local replica, and changes run on the node that owns the guest."""

# ruff: noqa: N802 - the methods are named by the proto

from functools import partial
from typing import Any

from agent.access.authz.authorizer import Authorizer, current_authorizer
from agent.access.authz.guest_changes import needs_of_replacement
from agent.access.authz.guest_options import Target
from agent.guests.inventory import GuestFile
from agent.guests.quiesce import RELEASE_GUEST, release_guest
from agent.guests.schema import check_config
from agent.ha.guest_power import request_state, start_through_ha, stop_through_ha
from agent.services.guest_rpc import GuestRpcService, GuestTask, Work, guest_task, on_owner
from agent.services.registry import Registry
from agent.snapshots.create import SnapshotSpec, check_snapshot, create_snapshot
from agent.snapshots.delete import delete_snapshot
from agent.snapshots.maintenance import Maintenance
from agent.snapshots.rollback import check_rollback, rollback_snapshot
from agent.store.ha_resources import STARTED
from agent.tasks import TaskHandle
from agent.tasks.queue_state import AccessMode
from kvorum.config import options, snapshots
from kvorum.config.guest import Section
from kvorum.config.limits import check_config_size
from kvorum.upid import worker_type
from kvorum.v1 import snapshot_pb2 as pb
from kvorum.v1 import snapshot_pb2_grpc


def register(registry: Registry) -> None:
    service = SnapshotService(registry.context, registry.guests)
    snapshot_pb2_grpc.add_SnapshotServiceServicer_to_server(service, registry.server)
    registry.add_undo(RELEASE_GUEST, partial(release_guest, registry.guests.host))
    registry.add_loop("snapshots", Maintenance(registry.guests.host, registry.context.tasks).run)


class SnapshotService(GuestRpcService, snapshot_pb2_grpc.SnapshotServiceServicer):
    async def ListSnapshots(self, request: pb.ListSnapshotsRequest, context: Any) -> pb.ListSnapshotsResponse:
        config = (await self.find(request.name)).config
        names = set(config.snapshots)
        sections = sorted((one for one in config.sections if one.name in names), key=snapshots.snapshot_time)
        return pb.ListSnapshotsResponse(snapshots=map(_message, sections), current_parent=config.get("parent", ""))

    async def GetSnapshot(self, request: pb.GetSnapshotRequest, context: Any) -> pb.GetSnapshotResponse:
        file = await self.find(request.name)
        section = snapshots.find_snapshot(file.config, request.snapshot)
        config = options.redact(dict(section.pairs()))
        return pb.GetSnapshotResponse(snapshot=_message(section), config=config, version=file.version)

    @guest_task
    async def CreateSnapshot(
        self, request: pb.CreateSnapshotRequest, context: Any, file: GuestFile
    ) -> GuestTask | None:
        spec = SnapshotSpec(request.snapshot, request.description, request.with_ram)
        await check_snapshot(self._host, file, spec)
        return _task(request, file, "snapshot", partial(create_snapshot, self._host, vmid=file.vmid, spec=spec))

    @on_owner
    async def UpdateSnapshot(
        self, request: pb.UpdateSnapshotRequest, context: Any, file: GuestFile
    ) -> pb.UpdateSnapshotResponse:
        async with self._host.queue.queue_slot(file.vmid, "update", use=AccessMode.configure):
            file = await self._host.own_unlocked(file.vmid)
            section = snapshots.find_snapshot(file.config, request.snapshot)
            if request.HasField("description"):
                check_config({"description": request.description}, file.kind, section)
                config = file.config.with_section(section.name, section.with_description(request.description))
                check_config_size(config, file.config)
                await self._host.rewrite(file, config, reason=f"describe snapshot {section.name}")
        return pb.UpdateSnapshotResponse()

    @guest_task
    async def DeleteSnapshot(
        self, request: pb.DeleteSnapshotRequest, context: Any, file: GuestFile
    ) -> GuestTask | None:
        snapshots.find_snapshot(file.config, request.snapshot)
        work = partial(delete_snapshot, self._host, vmid=file.vmid, name=request.snapshot, force=request.force)
        return _task(request, file, "delsnapshot", work)

    @guest_task
    async def RollbackSnapshot(
        self, request: pb.RollbackSnapshotRequest, context: Any, file: GuestFile
    ) -> GuestTask | None:
        has_ram = "vmstate" in snapshots.require_complete(file.config, request.snapshot)
        authorizer = current_authorizer()
        await _authorize_rollback(authorizer, request.snapshot, file)
        if request.validate_only:
            await check_rollback(self._host, file.vmid, request.snapshot, start=request.start)
        return _task(
            request,
            file,
            "rollback",
            partial(self._roll_back, authorizer, file, request.snapshot, request.start or has_ram),
        )

    async def _roll_back(
        self, authorizer: Authorizer, file: GuestFile, name: str, start: bool, handle: TaskHandle
    ) -> None:
        host = self._host
        # HA would treat a direct stop as a crash, and could move the guest in the middle of the rollback.
        if (await host.ha_resources()).states.get(file.sid) == STARTED:
            start = True
            await check_rollback(host, file.vmid, name, start=True)
            handle.undo(partial(request_state, host, handle, file, STARTED))
            await stop_through_ha(host, handle, file, timeout_s=0)
        await rollback_snapshot(
            host, handle, file.vmid, name, start=start, authorize=partial(_authorize_rollback, authorizer, name)
        )
        if start and await host.is_ha_managed(file):
            await start_through_ha(host, handle, file)


async def _authorize_rollback(authorizer: Authorizer, name: str, file: GuestFile) -> None:
    restored = snapshots.rolled_back(file.config, name)
    await authorizer.require(needs_of_replacement(Target(file.kind, file.vmid), file.config, restored))


def _task(request: Any, file: GuestFile, verb: str, work: Work) -> GuestTask | None:
    return None if request.validate_only else GuestTask(worker_type(file.kind.task_prefix, verb), work)


def _message(section: Section) -> pb.Snapshot:
    return pb.Snapshot(
        name=section.name,
        parent=section.get("parent", ""),
        description=section.description,
        time_seconds=snapshots.snapshot_time(section),
        has_ram="vmstate" in section,
        state=section.get("snapstate", ""),
    )
