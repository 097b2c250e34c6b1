"""Client for NodeService: node facts, time, power and bulk guest operations."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from kvorum.ids import node_resource
from kvorum.v1 import node_pb2 as pb
from kvorum.v1.node_pb2_grpc import NodeServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection


class NodeApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = NodeServiceStub(connection.channel)

    def facts(self, node: str = "") -> pb.GetNodeFactsResponse:
        """Return a node's version, kernel, processors and boot mode."""
        request = pb.GetNodeFactsRequest(node=node and node_resource(node))
        return self._call(self._stub.GetNodeFacts, request)

    def time(self, node: str = "") -> pb.GetNodeTimeResponse:
        request = pb.GetNodeTimeRequest(node=node and node_resource(node))
        return self._call(self._stub.GetNodeTime, request)

    def set_time_zone(self, node: str, zone: str) -> None:
        request = pb.SetNodeTimeZoneRequest(node=node and node_resource(node), timezone=zone)
        self._call(self._stub.SetNodeTimeZone, request)

    def shutdown(self, node: str, *, reboot: bool = False) -> None:
        """Power off or reboot a node. Returns once the shutdown has started."""
        self._call(self._stub.ShutdownNode, pb.ShutdownNodeRequest(name=node_resource(node), reboot=reboot))

    def start_all(
        self,
        node: str = "",
        *,
        vmids: Sequence[int] = (),
        force: bool = False,
        boot: bool = False,
        max_workers: int = 0,
    ) -> str:
        """Start a node's `onboot` guests, or all with `force`. Return the UPID, which may be empty with `boot`."""
        request = pb.StartAllGuestsRequest(
            node=node and node_resource(node), vmids=vmids, force=force, boot=boot, max_workers=max_workers
        )
        return str(self._call(self._stub.StartAllGuests, request).task)

    def stop_all(
        self,
        node: str = "",
        *,
        vmids: Sequence[int] = (),
        timeout_s: int | None = None,
        force_stop: bool = True,
        shutdown: bool = False,
        max_workers: int = 0,
    ) -> str:
        """Shut down a node's guests, except HA guests. Return the UPID, which may be empty with `shutdown`."""
        request = pb.StopAllGuestsRequest(
            node=node and node_resource(node),
            vmids=vmids,
            timeout_seconds=timeout_s,
            force_stop=force_stop,
            shutdown=shutdown,
            max_workers=max_workers,
        )
        return str(self._call(self._stub.StopAllGuests, request).task)

    def diagnose(self, node: str = "") -> list[pb.NodeCheck]:
        """Run the checks of `kvorum doctor` on a node."""
        request = pb.ListNodeChecksRequest(node=node and node_resource(node))
        return list(self._call(self._stub.ListNodeChecks, request, timeout_s=45.0).checks)
