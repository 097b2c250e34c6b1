"""How a migration source handles an unresponsive target agent."""

import asyncio
from collections.abc import Callable
from contextlib import closing
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from agent.guests.inventory import GuestKind
from agent.migration import tunnel
from agent.migration.client import LibvirtMover, RemoteTarget
from agent.migration.source import probe_target
from agent.migration.state_machine import CopyState
from kvorum.errors import NotFound, Unreachable
from kvorum.ids import NodeName, Vmid
from kvorum.v1 import guest_pb2, guest_pb2_grpc, migration_pb2, migration_pb2_grpc, task_pb2, task_pb2_grpc


class Line:
    """A channel whose calls fail with the given codes in order, then succeed."""

    def __init__(self, *codes: grpc.StatusCode) -> None:
        self._codes = list(codes)
        self.calls: list[str] = []

    def unary_unary(self, path: str, **_: object) -> Callable[..., Any]:
        async def call(_request: object, *, timeout: float) -> migration_pb2.PrepareMigrationResponse:
            assert timeout > 0
            self.calls.append(path.rpartition("/")[2])
            if self._codes:
                raise grpc.aio.AioRpcError(
                    self._codes.pop(0), grpc.aio.Metadata(), grpc.aio.Metadata(), "recvmsg: reset"
                )
            return migration_pb2.PrepareMigrationResponse(migration_id="m1", address="10.0.0.2", memory_port=60000)

        return call

    def stream_unary(self, *arguments, **options):
        return None

    def stream_stream(self, *_: object, **__: object) -> None:
        return None


async def prepare(line: Line) -> str:
    target = RemoteTarget(NodeName("n2"), lambda _: line)
    return (await target.prepare(Vmid(100), "", [], "<domain/>", kind=GuestKind.vm)).migration_id


async def test_call_on_stale_connection_is_retried() -> None:
    line = Line(grpc.StatusCode.UNAVAILABLE)
    assert await prepare(line) == "m1"
    assert line.calls == ["PrepareMigration"] * 2


async def test_unavailable_node_is_retried_only_once() -> None:
    line = Line(*[grpc.StatusCode.UNAVAILABLE] * 3)
    with pytest.raises(Unreachable, match="node n2 is unreachable"):
        await prepare(line)
    assert len(line.calls) == 2


async def test_probing_unknown_node_gives_unknown_state() -> None:
    def unknown(name: str) -> None:
        raise NotFound(f"{name} is no node of this cluster")

    assert await probe_target(RemoteTarget(NodeName("n2"), unknown), "m1") is CopyState.unknown


async def test_deadline_exceeded_is_not_retried() -> None:
    line = Line(grpc.StatusCode.DEADLINE_EXCEEDED)
    with pytest.raises(Unreachable):
        await prepare(line)
    assert len(line.calls) == 1


async def test_marker_support_is_negotiated() -> None:
    sent: list[migration_pb2.PrepareMigrationRequest] = []

    class Answering(Line):
        def unary_unary(self, path: str, **_: object) -> Callable[..., Any]:
            async def call(request: Any, *, timeout: float) -> migration_pb2.PrepareMigrationResponse:
                sent.append(request)
                return migration_pb2.PrepareMigrationResponse(migration_id="m1", marks=len(sent) > 1)

            return call

    target = RemoteTarget(NodeName("n2"), lambda _: Answering())
    reported = [(await target.prepare(Vmid(100), "", [], "<domain/>", kind=GuestKind.vm)).has_marks for _ in range(2)]
    assert reported == [False, True]
    assert all(request.marks for request in sent)


@pytest.fixture
async def channels():
    """Yields a function like `Peers.agent`, which closes the channel that it replaces, and the calls that arrive."""
    arrived = asyncio.Queue()

    class Agent(migration_pb2_grpc.MigrationServiceServicer, guest_pb2_grpc.GuestServiceServicer):
        async def TunnelMigration(self, requests, context):
            arrived.put_nowait((await anext(requests)).migration_id)

        async def MigrateGuest(self, request, context):
            return guest_pb2.MigrateGuestResponse(task="task")

    class Tasks(task_pb2_grpc.TaskServiceServicer):
        polls = 0

        async def GetTask(self, request, context):
            self.polls += 1
            arrived.put_nowait(request.upid)
            state = task_pb2.TASK_STATE_OK if self.polls > 1 else task_pb2.TASK_STATE_RUNNING
            return task_pb2.GetTaskResponse(task={"state": state})

    server = grpc.aio.server()
    migration_pb2_grpc.add_MigrationServiceServicer_to_server(Agent(), server)
    guest_pb2_grpc.add_GuestServiceServicer_to_server(Agent(), server)
    task_pb2_grpc.add_TaskServiceServicer_to_server(Tasks(), server)
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    await server.start()
    current = [grpc.aio.insecure_channel(address)]

    async def replace():
        current.append(grpc.aio.insecure_channel(address))
        await current.pop(0).close(grace=5)

    yield SimpleNamespace(to=lambda _: current[-1], replace=replace, arrived=arrived)
    await current[0].close()
    await server.stop(None)


async def test_the_tunnel_connects_after_the_channel_was_replaced(channels, tmp_path, monkeypatch):
    async def uid_of(node):
        return "uid"

    async def no_events():
        return
        yield

    monkeypatch.setattr(tunnel, "DIRECTORY", tmp_path)
    mover = LibvirtMover(None, channels.to, uid_of, None, no_events, bitmaps=None)
    prepared = SimpleNamespace(migration_id="m1", address="127.0.0.1", memory_port=60000, disk_port=0)
    async with mover.connected(NodeName("n2"), prepared):
        await channels.replace()
        _, writer = await asyncio.open_unix_connection(tunnel.socket_path("m1"))
        with closing(writer):
            assert await asyncio.wait_for(channels.arrived.get(), 5) == "m1"


async def test_a_task_is_followed_after_the_channel_was_replaced(channels):
    moving = asyncio.ensure_future(RemoteTarget(NodeName("n2"), channels.to).send_back(Vmid(100), NodeName("n1"), ""))
    await channels.arrived.get()
    await channels.replace()
    await moving
    assert channels.arrived.get_nowait() == "task"
