"""Changes a node's main address, and applies changes of its name and address to the agent."""

import asyncio
import logging
import time
from collections.abc import Mapping

import grpc

from agent.access.caller import Caller, forwarded
from agent.pki.certificates import parse_address
from kvorum.errors import KvorumError, Refused, Unreachable
from kvorum.ids import node_resource
from kvorum.node import Identity, load_identity
from kvorum.rpc import from_rpc_error
from kvorum.v1 import cluster_pb2, replica_pb2
from kvorum.v1.cluster_pb2_grpc import ClusterServiceStub

from .address_check import prove, require_kept
from .core import MembershipContext, require_own_address
from .links import require_unused
from .view import Member, MembershipView, require_member, require_quorum

log = logging.getLogger(__name__)

MOVE_TIMEOUT_S = 30.0
FOLLOW_S = 0.5
REOPEN_S = 8.0


async def set_address(core: MembershipContext, *, name: str, address: str, caller: Caller) -> None:
    """Change a node's address, forwarding the call to that node if necessary.

    Raises NotFound, AlreadyExists, NoQuorum, InvalidInput if its host does not have the address, or Refused if the
    other nodes cannot reach it there.
    """
    identity = core.require_identity()
    view = await core.membership.refresh()
    member = require_member(view, name)
    require_quorum(view)
    if member.uid == identity.uid:
        await _move(core, view, member, address, author=caller.author)
        # The change closes the connections to this node's TLS port, so a caller there cannot wait for the outcome.
        if not caller.is_local and not caller.is_from_gateway:
            return
    elif caller.via:
        raise Refused(f"{member.name} is not this node", remedy="try again")
    else:
        await _forward(core, member, address)
    wanted = str(parse_address(address))
    if wanted != member.address:
        await require_kept(core, view, lambda after: any(one.address == wanted for one in after.members))


async def _move(core: MembershipContext, view: MembershipView, member: Member, address: str, *, author: str) -> None:
    address = require_own_address(address, field_name="address")
    if any(address in other.extra_addresses for other in view.members):
        require_unused(view, address)
    await prove(core, 0, address, {other.name: other.address for other in view.members})
    request = replica_pb2.MoveMemberRequest(uid=member.uid, address=address)
    await core.clusterfs.ask(core.clusterfs.replica.MoveMember, request, author=author)
    log.info("node address changed from %s to %s by %s", member.address, address, author)


async def readdress(core: MembershipContext, *, address: str, peers: Mapping[str, str]) -> None:
    """Update the local replica after the address of this host, and those of `peers`, have already changed.

    Raises InvalidInput, NotFound or Refused.
    """
    core.require_identity()
    core.require_idle()
    address = require_own_address(address, field_name="address")
    peers = {name.lower(): str(parse_address(text, field="peers")) for name, text in peers.items()}
    async with core.changing:
        view = await core.membership.refresh()
        # A mistyped name would leave that node's old address to be probed, and be reported as a network fault.
        for name in peers if view.members else ():
            require_member(view, name)
        await prove(core, 0, address, {one.name: peers.get(one.name.lower(), one.address) for one in view.members})
        request = replica_pb2.ReaddressReplicaRequest(address=address, peers=peers)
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
