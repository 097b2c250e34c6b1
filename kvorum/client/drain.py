"""Client for DrainService."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from kvorum.ids import guest_resource, node_resource
from kvorum.v1 import drain_pb2 as pb
from kvorum.v1.drain_pb2_grpc import DrainServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection


class DrainApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = DrainServiceStub(connection.channel)

    def targets(self, vmid: int) -> pb.ListMigrationTargetsResponse:
        """Check a guest against every other node."""
        request = pb.ListMigrationTargetsRequest(name=guest_resource(vmid))
        return self._call(self._stub.ListMigrationTargets, request)

    def cpu_baseline(self) -> pb.GetCpuBaselineResponse:
        return self._call(self._stub.GetCpuBaseline, pb.GetCpuBaselineRequest())

    def plan(
        self,
        node: str,
        *,
        target: str = "",
        vmids: Sequence[int] = (),
        with_local_disks: bool = True,
        maintenance: bool = False,
    ) -> list[pb.DrainStep]:
        """Predict a drain. `maintenance` assumes that the node enters HA maintenance first."""
        request = pb.PlanDrainRequest(
            node=node_resource(node),
            target_node=target and node_resource(target),
            vmids=vmids,
            with_local_disks=with_local_disks,
            maintenance=maintenance,
        )
        return list(self._call(self._stub.PlanDrain, request).steps)

    def start(
        self,
        node: str,
        *,
        target: str = "",
        vmids: Sequence[int] = (),
        with_local_disks: bool = True,
        max_workers: int = 0,
    ) -> str:
        """Start migrating a node's guests and return the task's UPID."""
        request = pb.DrainNodeRequest(
            node=node_resource(node),
            target_node=target and node_resource(target),
            vmids=vmids,
            with_local_disks=with_local_disks,
            max_workers=max_workers,
        )
        return str(self._call(self._stub.DrainNode, request).task)
