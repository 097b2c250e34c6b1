"""Read-only StatusService proxy for the node status and cluster log held by the local clusterfs.

Every node has a full copy, so calls never go to another node. Writes use the local clusterfs socket; the policy denies
them here.
"""

# ruff: noqa: N802 - the methods are named by the proto

from collections.abc import AsyncIterator
from typing import Any

import grpc

from agent.access.authz import filters
from agent.access.authz.authorizer import current_authorizer
from agent.services.registry import Registry
from agent.store.connection import READ_TIMEOUT_S, LocalClusterfs, explain
from kvorum.errors import PermissionDenied
from kvorum.v1 import status_pb2 as pb
from kvorum.v1 import status_pb2_grpc

DEFAULT_LOG_LINES = 50
MAX_LOG_LINES = 5000


class StatusService(status_pb2_grpc.StatusServiceServicer):
    def __init__(self, clusterfs: LocalClusterfs) -> None:
        self._clusterfs = clusterfs
        self._status = clusterfs.status

    async def SetStatus(self, _request: pb.SetStatusRequest, _context: Any) -> pb.SetStatusResponse:
        raise PermissionDenied("node status can only be set through the local clusterfs socket")

    async def LogMessage(self, _request: pb.LogMessageRequest, _context: Any) -> pb.LogMessageResponse:
        raise PermissionDenied("the cluster log can only be written through the local clusterfs socket")

    async def GetStatus(self, request: pb.GetStatusRequest, _context: Any) -> pb.GetStatusResponse:
        answer: pb.GetStatusResponse = await self._ask(self._status.GetStatus, request)
        return answer

    async def ListStatus(self, request: pb.ListStatusRequest, _context: Any) -> pb.ListStatusResponse:
        answer: pb.ListStatusResponse = await self._ask(self._status.ListStatus, request)
        return answer

    async def ListLog(self, request: pb.ListLogRequest, _context: Any) -> pb.ListLogResponse:
        principal = await current_authorizer().principal()
        # Other users' lines must not use up the limit.
        limit = request.limit if principal.may("/", "Sys.Syslog") else MAX_LOG_LINES
        answer: pb.ListLogResponse = await self._ask(
            self._status.ListLog, pb.ListLogRequest(limit=limit, user=request.user)
        )
        filters.log_lines(answer, principal)
        del answer.lines[request.limit or DEFAULT_LOG_LINES :]
        return answer

    async def WatchStatus(self, request: pb.WatchStatusRequest, _context: Any) -> AsyncIterator[pb.WatchStatusResponse]:
        try:
            async for response in self._status.WatchStatus(request):
                yield response
        except grpc.aio.AioRpcError as error:
            raise explain(error) from error

    async def _ask(self, method: Any, request: object) -> Any:
        return await self._clusterfs.ask(method, request, timeout_s=READ_TIMEOUT_S)


def register(registry: Registry) -> None:
    status_pb2_grpc.add_StatusServiceServicer_to_server(StatusService(registry.core.clusterfs), registry.server)
