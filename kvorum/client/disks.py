"""Client for DiskService: resizing and moving guest disks."""

from typing import TYPE_CHECKING

from kvorum.ids import guest_resource
from kvorum.v1 import disk_pb2 as pb
from kvorum.v1.disk_pb2_grpc import DiskServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection


class DiskApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = DiskServiceStub(connection.channel)

    def resize(self, vmid: int, disk: str, size_bytes: int, *, grow: bool = False, idempotency_key: str = "") -> str:
        """Resize a disk to `size_bytes`, or by `size_bytes` if `grow` is set. Return the task's UPID."""
        request = pb.ResizeDiskRequest(name=guest_resource(vmid), disk=disk, size_bytes=size_bytes, grow=grow)
        return self._call(self._stub.ResizeDisk, request, idempotency_key=idempotency_key).task

    def move(
        self,
        vmid: int,
        disk: str,
        storage: str,
        *,
        image_format: str = "",
        delete_source: bool = False,
        bytes_per_second: int = 0,
        idempotency_key: str = "",
    ) -> str:
        """Move a disk to another storage on the same node. Return the task's UPID."""
        request = pb.MoveDiskRequest(
            name=guest_resource(vmid),
            disk=disk,
            storage=storage,
            format=image_format,
            delete_source=delete_source,
            bytes_per_second=bytes_per_second,
        )
        return self._call(self._stub.MoveDisk, request, idempotency_key=idempotency_key).task

    def reassign(
        self, vmid: int, disk: str, target_vmid: int, target_disk: str = "", *, idempotency_key: str = ""
    ) -> str:
        """Give a disk to another guest on the same node, by default under the same key. Return the task's UPID."""
        request = pb.ReassignDiskRequest(
            name=guest_resource(vmid), disk=disk, target_vmid=target_vmid, target_disk=target_disk
        )
        return str(self._call(self._stub.ReassignDisk, request, idempotency_key=idempotency_key).task)
