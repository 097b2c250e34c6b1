"""Client for SelftestService. `node` is the node that runs the test, by default the connected one."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from kvorum.ids import node_resource
from kvorum.v1 import selftest_pb2 as pb
from kvorum.v1.selftest_pb2_grpc import SelftestServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection


class SelftestApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = SelftestServiceStub(connection.channel)

    def start(
        self,
        *,
        node: str = "",
        nodes: Sequence[str] = (),
        storages: Sequence[str] = (),
        backup_storages: Sequence[str] = (),
        guest_type: str = "",
        failover_node: str = "",
        check_timeout_s: int = 0,
        idempotency_key: str = "",
    ) -> str:
        """Start a self-test and return the task's UPID. `failover_node` is reset by its watchdog."""
        request = pb.RunSelftestRequest(
            node=node and node_resource(node),
            nodes=nodes,
            storages=storages,
            backup_storages=backup_storages,
            guest_type=guest_type,
            failover_node=failover_node,
            check_timeout_seconds=check_timeout_s,
        )
        return str(self._call(self._stub.RunSelftest, request, idempotency_key=idempotency_key).task)

    def report(self, node: str = "") -> pb.SelftestReport | None:
        """Return the report of the node's latest self-test, or None if it has never run one."""
        request = pb.GetSelftestReportRequest(node=node and node_resource(node))
        response = self._call(self._stub.GetSelftestReport, request)
        return response.report if response.HasField("report") else None

    def suspend_keeper(self, node: str, vmid: int) -> str:
        """Let the watchdog reset a node whose only guest is the failover drill's VM. Return the task's UPID."""
        request = pb.SuspendKeeperRequest(node=node_resource(node), vmid=vmid)
        return str(self._call(self._stub.SuspendKeeper, request).task)
