"""Client for SnapshotService. `create`, `delete` and `rollback` return a task's UPID."""

from typing import TYPE_CHECKING

from kvorum.ids import guest_resource
from kvorum.v1 import snapshot_pb2 as pb
from kvorum.v1.snapshot_pb2_grpc import SnapshotServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection


class SnapshotApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = SnapshotServiceStub(connection.channel)

    def list(self, vmid: int) -> pb.ListSnapshotsResponse:
        request = pb.ListSnapshotsRequest(name=guest_resource(vmid))
        return self._call(self._stub.ListSnapshots, request)

    def get(self, vmid: int, name: str) -> pb.GetSnapshotResponse:
        request = pb.GetSnapshotRequest(name=guest_resource(vmid), snapshot=name)
        return self._call(self._stub.GetSnapshot, request)

    def create(
        self, vmid: int, name: str, *, description: str = "", with_ram: bool = False, idempotency_key: str = ""
    ) -> str:
        request = pb.CreateSnapshotRequest(
            name=guest_resource(vmid), snapshot=name, description=description, with_ram=with_ram
        )
        return str(self._call(self._stub.CreateSnapshot, request, idempotency_key=idempotency_key).task)

    def update(self, vmid: int, name: str, *, description: str) -> None:
        request = pb.UpdateSnapshotRequest(name=guest_resource(vmid), snapshot=name, description=description)
        self._call(self._stub.UpdateSnapshot, request)

    def delete(self, vmid: int, name: str, *, force: bool = False, idempotency_key: str = "") -> str:
        request = pb.DeleteSnapshotRequest(name=guest_resource(vmid), snapshot=name, force=force)
        return str(self._call(self._stub.DeleteSnapshot, request, idempotency_key=idempotency_key).task)

    def rollback(self, vmid: int, name: str, *, start: bool = False, idempotency_key: str = "") -> str:
        """Stop the guest and discard its current state. A snapshot with RAM implies `start`."""
        request = pb.RollbackSnapshotRequest(name=guest_resource(vmid), snapshot=name, start=start)
        return str(self._call(self._stub.RollbackSnapshot, request, idempotency_key=idempotency_key).task)
