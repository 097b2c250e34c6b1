"""DiskService: resizes, moves and reassigns guest disks on the node that owns the guest."""

# ruff: noqa: N802 - the methods are named by the proto

from functools import partial
from typing import Any

from agent.access.authz.authorizer import Authorizer, current_authorizer
from agent.access.authz.guest_options import allocates
from agent.guests.disk_move import SETTLE_MOVE, move_disk, require_movable, settle_move
from agent.guests.disk_operations import UNLOCK_DISK, find_disk, resize_disk, unlock_disk
from agent.guests.disk_reassign import SETTLE_REASSIGN, ReassignSpec, check_reassign, reassign_disk, settle_reassign
from agent.guests.inventory import GuestFile, GuestKind
from agent.services.guest_rpc import GuestRpcService, GuestTask, guest_task
from agent.services.guests.datacenter_limits import authorize_rate
from agent.services.registry import Registry
from agent.tasks import TaskHandle
from kvorum.errors import InvalidInput
from kvorum.ids import parse_storage_id, parse_vmid, parse_volid
from kvorum.v1 import disk_pb2 as pb
from kvorum.v1 import disk_pb2_grpc

SIZE_MAX = 1 << 60


def register(registry: Registry) -> None:
    disk_pb2_grpc.add_DiskServiceServicer_to_server(DiskService(registry.context, registry.guests), registry.server)
    registry.add_undo(SETTLE_MOVE, partial(settle_move, registry.guests.host))
    registry.add_undo(SETTLE_REASSIGN, partial(settle_reassign, registry.guests.host))
    registry.add_undo(UNLOCK_DISK, partial(unlock_disk, registry.guests.host))


class DiskService(GuestRpcService, disk_pb2_grpc.DiskServiceServicer):
    @guest_task
    async def ResizeDisk(self, request: pb.ResizeDiskRequest, context: Any, file: GuestFile) -> GuestTask:
        if not 0 < request.size_bytes <= SIZE_MAX:
            raise InvalidInput(f"invalid disk size: {request.size_bytes} bytes", field="size")
        find_disk(file, request.disk, expected_version=request.expected_version, for_resize=True)
        authorize = partial(_authorize_storage, current_authorizer(), request.disk)
        await authorize(file)

        async def work(handle: TaskHandle) -> None:
            await resize_disk(
                self._host,
                handle,
                file.vmid,
                request.disk,
                size_bytes=request.size_bytes,
                is_more=request.grow,
                authorize=authorize,
                expected_version=request.expected_version,
            )

        return GuestTask("resize", work)

    @guest_task
    async def MoveDisk(self, request: pb.MoveDiskRequest, context: Any, file: GuestFile) -> GuestTask:
        storage = parse_storage_id(request.storage)
        find_disk(file, request.disk, expected_version=request.expected_version)
        await authorize_rate(self._host, "move", request.bytes_per_second)
        await require_movable(self._host, file, request.disk, storage=storage, image_format=request.format)

        async def work(handle: TaskHandle) -> None:
            await move_disk(
                self._host,
                handle,
                file.vmid,
                request.disk,
                storage=storage,
                image_format=request.format,
                deletes_source=request.delete_source,
                bytes_per_s=request.bytes_per_second,
                expected_version=request.expected_version,
            )

        kind = "qmmove" if file.kind is GuestKind.vm else "move_volume"
        return GuestTask(kind, work)

    @guest_task
    async def ReassignDisk(self, request: pb.ReassignDiskRequest, context: Any, file: GuestFile) -> GuestTask:
        spec = ReassignSpec(
            request.disk,
            parse_vmid(request.target_vmid, field="target-vmid"),
            request.target_disk or request.disk,
            request.expected_version,
            request.expected_target_version,
        )
        await _authorize_storage(current_authorizer(), request.disk, file)
        await check_reassign(self._host, file, spec)
        kind = "qmmove" if file.kind is GuestKind.vm else "move_volume"
        return GuestTask(kind, lambda handle: reassign_disk(self._host, handle, file.vmid, spec))


async def _authorize_storage(authorizer: Authorizer, key: str, file: GuestFile) -> None:
    await authorizer.require([(key, allocates(parse_volid(find_disk(file, key, for_resize=True)[1])[0]))])
