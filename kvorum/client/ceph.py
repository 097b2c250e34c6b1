"""Client for CephService."""

import json
from collections.abc import Mapping
from typing import Any

from kvorum._internal.calls import rpc_of
from kvorum.client.connection import Connection
from kvorum.ids import node_resource
from kvorum.v1 import ceph_pb2 as pb
from kvorum.v1.ceph_pb2_grpc import CephServiceStub

# Longer than the agent waits for monitors that do not respond.
_TIMEOUT_S = 60.0


class CephApi:
    """The Ceph cluster on the nodes."""

    def __init__(self, connection: Connection) -> None:
        self._call = connection.call
        self._timeout_s = max(connection.timeout_s, _TIMEOUT_S)
        self._stub = CephServiceStub(connection.channel)

    def report(self, name: str, arguments: Mapping[str, str] | None = None, *, node: str = "") -> Any:
        """Return one of the reports that `GetCephReportRequest` lists."""
        request = pb.GetCephReportRequest(node=node and node_resource(node), report=name, arguments=arguments)
        return json.loads(self._call(self._stub.GetCephReport, request, timeout_s=self._timeout_s).json)

    def plan(self, setup: pb.CephSetup) -> pb.PlanCephSetupResponse:
        """Check the nodes, and list what a set-up would do."""
        return self._call(self._stub.PlanCephSetup, pb.PlanCephSetupRequest(setup=setup), timeout_s=self._timeout_s)

    def change(self, request: Any, *, idempotency_key: str = "") -> str:
        """Send another request of `kvorum.v1.ceph_pb2`. Return the UPID of its task, or "" if it is already done."""
        method = getattr(self._stub, rpc_of(request.__class__)[1])
        response = self._call(method, request, timeout_s=self._timeout_s, idempotency_key=idempotency_key)
        return str(getattr(response, "task", ""))
