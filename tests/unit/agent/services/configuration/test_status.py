"""The agent's StatusService is a read-only proxy for the local clusterfs."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from agent.access.authz.authorizer import serve_with
from agent.access.authz.policy import need_of
from agent.access.caller import LOCAL_ROOT, Caller, CallerKind, calling_as
from agent.services.configuration.status import StatusService
from agent.store.connection import LocalClusterfs
from kvorum import errors
from kvorum.rpc import to_status
from kvorum.v1 import status_pb2 as pb
from kvorum.v1 import status_pb2_grpc

from support.gateway_rights import ALICE, principal


class FakeStatus(status_pb2_grpc.StatusServiceServicer):
    async def ListStatus(self, request: pb.ListStatusRequest, _context: Any) -> pb.ListStatusResponse:
        return pb.ListStatusResponse(nodes=[pb.NodeStatus(node=request.node)])

    async def GetStatus(self, request: pb.GetStatusRequest, context: Any) -> pb.GetStatusResponse:
        await context.abort_with_status(to_status(errors.NotFound(f"no {request.key}")))

    async def ListLog(self, request: pb.ListLogRequest, _context: Any) -> pb.ListLogResponse:
        return pb.ListLogResponse(
            lines=[pb.LogLine(user=user) for user in ["bob@pve"] * 9 + [ALICE] * 3][: request.limit]
        )

    async def WatchStatus(self, request: pb.WatchStatusRequest, _context: Any) -> AsyncIterator[pb.WatchStatusResponse]:
        yield pb.WatchStatusResponse(current=True)


@pytest.fixture
async def service(tmp_path: Path) -> AsyncIterator[StatusService]:
    socket = tmp_path / "clusterfs.sock"
    server = grpc.aio.server()
    status_pb2_grpc.add_StatusServiceServicer_to_server(FakeStatus(), server)
    server.add_insecure_port(f"unix:{socket}")
    await server.start()
    clusterfs = LocalClusterfs(socket)
    yield StatusService(clusterfs)
    await clusterfs.close()
    await server.stop(0)


async def test_reads_are_proxied_to_local_clusterfs(service: StatusService) -> None:
    listed = await service.ListStatus(pb.ListStatusRequest(node="n2"), None)
    assert listed.nodes[0].node == "n2"
    with calling_as(LOCAL_ROOT):
        assert len((await service.ListLog(pb.ListLogRequest(limit=2), None)).lines) == 2
    watched = [answer async for answer in service.WatchStatus(pb.WatchStatusRequest(), None)]
    assert [answer.current for answer in watched] == [True]
    with pytest.raises(errors.NotFound, match="no k"):
        await service.GetStatus(pb.GetStatusRequest(key="k"), None)


async def test_other_users_lines_do_not_use_up_the_limit(service: StatusService) -> None:
    class Principals:
        async def principal(self, caller: Caller, *, bypass_cache: bool = False) -> Any:
            return principal({})

    serve_with(Principals())
    with calling_as(Caller(CallerKind.user, ALICE)):
        assert [line.user for line in (await service.ListLog(pb.ListLogRequest(limit=2), None)).lines] == [ALICE] * 2


@pytest.mark.parametrize("method", ["SetStatus", "LogMessage"])
@pytest.mark.parametrize("caller", [LOCAL_ROOT, Caller(CallerKind.user, "root@pam"), Caller(CallerKind.node, "n2")])
def test_status_writes_are_denied(method: str, caller: Caller) -> None:
    with pytest.raises(errors.PermissionDenied):
        need_of(caller, f"/kvorum.v1.StatusService/{method}")
