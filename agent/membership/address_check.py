"""The procedure that every change of a node's address on a cluster link follows.

Before the change, the nodes that would lose a working path to it connect to the new address (`prove`). Afterwards, its
store returns to the previous address if it reaches no majority, and the caller learns the outcome (`require_kept`).
"""

import asyncio
import contextlib
from collections.abc import Callable, Mapping

import grpc

from kvorum._internal.address_trial import TRIAL_S
from kvorum.errors import Refused
from kvorum.listening import listen_tcp
from kvorum.node import RAFT_PORT
from kvorum.v1 import cluster_pb2
from kvorum.v1.cluster_pb2_grpc import ClusterServiceStub

from .core import MembershipContext
from .probe import TIMEOUT_S, Failure, probe
from .view import Member, MembershipView

ASK_TIMEOUT_S = 2 * TIMEOUT_S + 1.0
# Covers the restart of a store before its trial, and the write that records a rollback.
SETTLE_S = 1.5
RETURN_TIMEOUT_S = 20.0


def dependent_peers(view: MembershipView, number: int) -> list[Member]:
    """Return the online nodes that this node reaches on a link, or on no other."""
    found = []
    for member in view.members:
        links = [link for link in view.links_of(member) if link.is_shared]
        working = {link.number for link in links if link.is_up} or {link.number for link in links}
        if member.uid != view.self_uid and member.is_connected and number in working:
            found.append(member)
    return found


async def prove(core: MembershipContext, number: int, address: str, sources: Mapping[str, str]) -> None:
    """Raise Refused unless the nodes that depend on a link reach this node at its new address there.

    `sources` has their addresses on the link after the change, by name.
    """
    view = await core.membership.refresh()
    own = view.by_uid(view.self_uid)
    if own is None or address in (own.address, *own.extra_addresses):
        return
    peers = [member for member in dependent_peers(view, number) if member.name in sources]
    if not peers:
        return
    try:
        listener = listen_tcp(address, RAFT_PORT)
    except OSError as error:
        raise Refused(
            f"cannot listen on port {RAFT_PORT} at {address}: {error.strerror}", remedy="stop the program that uses it"
        ) from error
    with listener:
        results = await asyncio.gather(*(_ask(core, peer, sources[peer.name], address) for peer in peers))
    if failures := [f"{peer.name} ({why})" for peer, why in zip(peers, results, strict=True) if why]:
        raise Refused(
            f"node {own.name} cannot be reached at {address} from {', '.join(failures)}",
            remedy=f"check the cabling, routes and MTU, and allow TCP port {RAFT_PORT}; nothing has been changed",
        )


async def _ask(core: MembershipContext, peer: Member, source: str, address: str) -> str:
    request = cluster_pb2.ProbeAddressRequest(address=address, source=source)
    with contextlib.suppress(grpc.aio.AioRpcError):
        answer = await ClusterServiceStub(core.peers.agent(peer.name)).ProbeAddress(request, timeout=ASK_TIMEOUT_S)
        return str(answer.failure)
    # Its agent is down or older, so test the path from this end. Its own address may be too new to have a listener.
    failure = await probe(address, source, RAFT_PORT)
    return "" if failure in (None, Failure.refused) else str(failure)


async def require_kept(
    core: MembershipContext, before: MembershipView, is_in_effect: Callable[[MembershipView], bool]
) -> None:
    """Wait for the end of a committed change's trial. Raises Refused if it was rolled back, or Timeout."""
    online = {member.uid for member in before.members if before.is_online(member)}
    await asyncio.sleep(TRIAL_S + SETTLE_S)
    await core.wait_until(
        lambda view: view.is_quorate and all(view.is_online(one) for one in view.members if one.uid in online),
        timeout_s=RETURN_TIMEOUT_S,
        what="the address was changed, but not all nodes reconnected",
    )
    await asyncio.sleep(SETTLE_S)
    if not is_in_effect(await core.membership.refresh()):
        raise Refused(
            "the change was rolled back, because a node reached no majority from its new address",
            remedy=f"check the cabling and routes, and allow TCP port {RAFT_PORT} in both directions",
        )
