"""Asks another node what one of its guests is doing."""

import grpc

from agent.context import AgentContext
from agent.guests.context import Activity
from agent.guests.inventory import GuestFile
from agent.rpc.errors import unreachable
from kvorum.errors import Unreachable
from kvorum.ids import guest_resource
from kvorum.v1 import guest_pb2 as pb
from kvorum.v1.guest_pb2_grpc import GuestServiceStub

TIMEOUT_S = 15.0


async def remote_activity(context: AgentContext, file: GuestFile) -> Activity:
    """Ask as this node, since the user may not see that guest. Raises Unreachable or NotFound."""
    stub = GuestServiceStub(await context.peers.reach(file.node))
    try:
        answer = await stub.GetGuest(pb.GetGuestRequest(name=guest_resource(file.vmid)), timeout=TIMEOUT_S)
    except grpc.aio.AioRpcError as error:
        raise unreachable(error, file.node) from error
    if answer.guest.state == pb.GUEST_STATE_UNKNOWN:
        raise Unreachable(f"node {file.node} does not know the state of guest {file.vmid}")
    return Activity(answer.opening_volumes, answer.guest.state != pb.GUEST_STATE_STOPPED)
