"""Changes a node's main address, and applies changes of its name and address to the agent."""

import asyncio
import logging
import time

import grpc

from agent.access.caller import Caller, forwarded
from kvorum.errors import KvorumError, Refused, Unreachable
from kvorum.ids import node_resource
from kvorum.node import Identity, load_identity
from kvorum.rpc import from_rpc_error
from kvorum.v1 import cluster_pb2, replica_pb2
from kvorum.v1.cluster_pb2_grpc import ClusterServiceStub

from .core import MembershipContext, require_own_address
from .links import require_unused
from .view import Member, require_member, require_quorum

log = logging.getLogger(__name__)

MOVE_TIMEOUT_S = 30.0
FOLLOW_S = 0.5
REOPEN_S = 8.0


async def set_address(core: MembershipContext, *, name: str, address: str, caller: Caller) -> None:
    """Change a node's address, forwarding the call to that node if necessary.

    Raises NotFound, AlreadyExists, NoQuorum, or InvalidInput if its host does not have the address.
    """
    identity = core.require_identity()
    view = await core.membership.refresh()
    member = require_member(view, name)
    require_quorum(view)
    if member.uid != identity.uid:
        if caller.via:
            raise Refused(f"{member.name} is not this node", remedy="try again")
        await _forward(core, member, address)
        return
    address = require_own_address(address, field_name="address")
    if any(address in other.extra_addresses for other in view.members):
        require_unused(view, address)
    request = replica_pb2.MoveMemberRequest(uid=member.uid, address=address)
    await core.clusterfs.ask(core.clusterfs.replica.MoveMember, request, author=caller.author)
    log.info("node address changed from %s to %s by %s", member.address, address, caller.author)


async def readdress(core: MembershipContext, *, address: str) -> None:
    """Update the local replica after the host's address has already changed. Raises InvalidInput or Refused."""
    core.require_identity()
    core.require_idle()
    address = require_own_address(address, field_name="address")
    async with core.changing:
        request = replica_pb2.ReaddressReplicaRequest(address=address)
        await core.clusterfs.ask(core.clusterfs.replica.ReaddressReplica, request, timeout_s=MOVE_TIMEOUT_S)


async def follow(core: MembershipContext) -> None:
    """Apply changes of this node's name and addresses, until cancelled."""
    while True:
        await asyncio.sleep(FOLLOW_S)
        before = core.identity
        if before is None or core.changing.locked():
            continue
        if core.membership.view.is_active:
            await core.presence.listen_on_links(core.membership.view.own_extra_addresses)
        try:
            after = load_identity(core.paths.identity)
        except KvorumError:
            continue
        if after != before and after.uid == before.uid:
            await _apply_identity(core, before, after)


async def _apply_identity(core: MembershipContext, before: Identity, after: Identity) -> None:
    log.info("this node is %s at %s now, was %s at %s", after.name, after.address, before.name, before.address)
    if after.address == before.address:
        core.presence.identity = after
        return
    await core.presence.close()
    # The node may have begun to leave while calls were finishing. If that fails, `follow` comes here again.
    if core.identity == before and not core.changing.locked():
        core.presence.open_soon(after)


async def _forward(core: MembershipContext, member: Member, address: str) -> None:
    request = cluster_pb2.SetNodeAddressRequest(name=node_resource(member.name), address=address)
    # After an earlier change of its address, the node's store is online before its agent listens again.
    retry_until_s = time.monotonic() + REOPEN_S * core.membership.view.is_online(member)
    while True:
        stub = ClusterServiceStub(core.peers.agent(member.name))
        try:
            await stub.SetNodeAddress(request, timeout=MOVE_TIMEOUT_S, metadata=forwarded())
            return
        except grpc.aio.AioRpcError as error:
            if not isinstance(found := from_rpc_error(error), Unreachable):
                raise found from error
            if time.monotonic() >= retry_until_s:
                raise Unreachable(
                    f"node {member.name} does not answer",
                    remedy=f"if it has its new address already, run 'kvorum cluster readdress --local {address}' on it",
                ) from error
        await asyncio.sleep(FOLLOW_S)
