"""A target that fails in the middle of a volume, over real gRPC."""

import asyncio

import grpc
import pytest

from agent.migration import incoming
from agent.migration.client import RemoteTarget
from agent.services.guests import migration
from agent.storage.volume_stream import CopyPass
from kvorum.errors import Refused
from kvorum.rpc import to_status
from kvorum.v1 import migration_pb2, migration_pb2_grpc

from .two_nodes import World

MIB = b"x" * 2**20
FULL = "cannot write the disk on n2: No space left on device"


class Service(migration.MigrationService):
    async def SendMigrationVolume(self, requests, context):
        try:
            return await super().SendMigrationVolume(requests, context)
        except Refused as error:
            await context.abort_with_status(to_status(error))


@pytest.fixture
async def channel(tmp_path, monkeypatch):
    async def fill_up(_host, _records, _migration_id, _volid, chunks, *, step):
        await anext(chunks)
        await asyncio.sleep(0.005)
        raise Refused(FULL)

    monkeypatch.setattr(incoming, "receive_volume", fill_up)
    server = grpc.aio.server()
    migration_pb2_grpc.add_MigrationServiceServicer_to_server(Service(World(tmp_path).arrivals), server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as one:
        yield one
    await server.stop(None)


async def test_the_source_reports_the_reason_and_stops_sending(channel):
    async def endless():
        while True:
            yield MIB

    for _ in range(10):
        with pytest.raises(Refused, match=FULL):
            await RemoteTarget("n2", lambda _: channel).send_volume("m1", "local:disk", endless(), CopyPass())


async def test_the_call_of_an_older_source_ends_although_it_keeps_sending(channel, monkeypatch):
    monkeypatch.setattr(migration, "DRAIN_S", 0.05)
    call = migration_pb2_grpc.MigrationServiceStub(channel).SendMigrationVolume()
    with pytest.raises((grpc.aio.AioRpcError, asyncio.InvalidStateError)):
        async with asyncio.timeout(20):
            while True:
                await call.write(migration_pb2.SendMigrationVolumeRequest(data=MIB))
    assert await call.code() is not grpc.StatusCode.OK
