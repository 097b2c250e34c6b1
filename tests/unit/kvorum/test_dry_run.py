"""A dry run must never reach the handler of a server that does not know dry runs."""

import grpc
import pytest

from kvorum._internal import dry_run
from kvorum.v1 import volume_pb2, volume_pb2_grpc


async def test_an_older_agent_neither_deletes_nor_objects(tmp_path):
    deleted = []

    class Service(volume_pb2_grpc.VolumeServiceServicer):
        async def DeleteVolume(self, request, context):
            deleted.append(request.volid)
            return volume_pb2.DeleteVolumeResponse()

    server = grpc.aio.server()
    volume_pb2_grpc.add_VolumeServiceServicer_to_server(Service(), server)
    server.add_insecure_port(address := f"unix:{tmp_path}/socket")
    await server.start()
    try:
        async with grpc.aio.insecure_channel(address) as channel:
            with pytest.raises(dry_run.Accepted):
                await dry_run.pass_on(channel, volume_pb2.DeleteVolumeRequest(volid="tried"), (), 30)
            await volume_pb2_grpc.VolumeServiceStub(channel).DeleteVolume(volume_pb2.DeleteVolumeRequest(volid="real"))
    finally:
        await server.stop(None)
    assert deleted == ["real"]
