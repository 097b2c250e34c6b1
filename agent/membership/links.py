"""Changes and reports the cluster's links. Each change is one write to the store, which every node then applies."""

import asyncio
import ipaddress
import logging
from collections.abc import Callable, Collection, Mapping

import grpc

from agent.access.caller import forwarded
from kvorum import cluster_links
from kvorum.cluster_links import Link, Links
from kvorum.errors import AlreadyExists, InvalidInput, NotFound, Refused, StaleVersion
from kvorum.ids import node_resource
from kvorum.rpc import from_rpc_error
from kvorum.v1 import cluster_pb2, store_pb2
from kvorum.v1.cluster_pb2_grpc import ClusterServiceStub

from .address_check import prove, require_kept
from .core import MembershipContext, require_own_address
from .view import Member, MembershipView, require_member, require_quorum

log = logging.getLogger(__name__)

CHECK_TIMEOUT_S = 20.0
WRITE_TRIES = 5


async def update_link(
    core: MembershipContext, number: int, addresses: Mapping[str, str], priority: int | None, *, author: str
) -> None:
    """Set a link's priority and the addresses of the named nodes. Raises InvalidInput, NotFound, Refused or NoQuorum."""
    view = await _quorate_view(core)
    if not addresses and priority is None:
        raise InvalidInput("nothing to change", field="addresses", remedy="give a node's address or a priority")
    wanted = {require_member(view, name): cluster_links.normalize(text) for name, text in addresses.items()}
    if len(wanted) < len(addresses):
        raise InvalidInput("a node is listed twice", field="addresses")
    by_uid = {member.uid: address for member, address in wanted.items()}
    cluster_links.check({number: Link(priority or 0, by_uid)})
    for member, address in wanted.items():
        require_unused(view, address, but=(member.uid, number))
        if ipaddress.ip_address(address).is_loopback and not ipaddress.ip_address(member.address).is_loopback:
            raise InvalidInput(f"other nodes cannot reach the loopback address {address}", field="addresses")
    current = {member: link.address for member in view.members if (link := member.link(number))}
    sources = {member.name: address for member, address in (current | wanted).items()}
    await asyncio.gather(*(_require_usable(core, member, number, sources) for member in wanted))

    def change(links: Links) -> Links:
        before = links.get(number, Link())
        if number and not (before.addresses or by_uid):
            raise NotFound(f"link {number} does not exist yet", remedy="give each node's address to create it")
        return {**links, number: Link(before.priority if priority is None else priority, before.addresses | by_uid)}

    await _edit(core, change, author=author, reason=f"link {number} set")

    def is_in_effect(after: MembershipView) -> bool:
        return set(by_uid.values()) <= {address for member in after.members for address in member.extra_addresses}

    if any(current.get(member, address) != address for member, address in wanted.items()):
        await require_kept(core, view, is_in_effect)


async def delete_link(core: MembershipContext, number: int, names: Collection[str], *, author: str) -> None:
    """Remove the named nodes, or all, from a link. Raises InvalidInput, NotFound, Refused or NoQuorum."""
    view = await _quorate_view(core)
    if number == 0:
        raise InvalidInput("link 0 cannot be removed", field="link", remedy="see 'kvorum node set-address'")
    named = [require_member(view, name) for name in names]
    uids = {member.uid for member in named or view.members}
    # A node knows only its own connections, so ask each one that leaves the link.
    leaving = [member for member in view.members if member.uid in uids and view.is_online(member)]
    await asyncio.gather(*(_require_other_link(core, member, number) for member in leaving if member.link(number)))

    def change(links: Links) -> Links:
        before = links.get(number, Link())
        if not before.addresses:
            raise _no_link(number)
        if absent := [member.name for member in named if member.uid not in before.addresses]:
            raise NotFound(f"{', '.join(absent)} has no address on link {number}")
        left = {uid: address for uid, address in before.addresses.items() if uid not in uids}
        return {**links, number: Link(before.priority, left) if left else Link()}

    await _edit(core, change, author=author, reason=f"link {number} removed")


async def check_address(core: MembershipContext, number: int, address: str, sources: Mapping[str, str]) -> None:
    """Raise InvalidInput unless this host has the address, or Refused if using it on the link would break a path."""
    address = require_own_address(address, field_name="addresses")
    if sources:
        await prove(core, number, address, {name: cluster_links.normalize(text) for name, text in sources.items()})


def check_own(addresses: Mapping[int, str]) -> None:
    """Raise InvalidInput unless this host has these addresses for additional links."""
    cluster_links.check({number: Link(0, {"": cluster_links.normalize(text)}) for number, text in addresses.items()})
    for text in addresses.values():
        require_own_address(text, field_name="links")


def require_unused(view: MembershipView, address: str, *, but: tuple[str, int] = ("", 0)) -> None:
    """Raise AlreadyExists if a member has the address, other than the member UUID and link number in `but`."""
    for member in view.members:
        for link in view.links_of(member):
            if link.address == address and (member.uid, link.number) != but:
                raise AlreadyExists(f"address {address} is already used by {member.name} on link {link.number}")


def messages(view: MembershipView, member: Member) -> list[cluster_pb2.NodeLink]:
    """Describe a member's links as this node sees them."""
    states = {True: cluster_pb2.LINK_STATE_UP, False: cluster_pb2.LINK_STATE_DOWN}
    return [
        cluster_pb2.NodeLink(
            number=link.number,
            address=link.address,
            priority=link.priority,
            state=states[link.is_up] if link.is_shared else cluster_pb2.LINK_STATE_UNSPECIFIED,
            active=link.is_active,
        )
        for link in view.links_of(member)
    ]


async def _quorate_view(core: MembershipContext) -> MembershipView:
    core.require_identity()
    view = await core.membership.refresh()
    require_quorum(view)
    return view


def _no_link(number: int) -> NotFound:
    return NotFound(f"link {number} does not exist", remedy="see 'kvorum cluster link list'")


async def _require_usable(core: MembershipContext, member: Member, number: int, sources: Mapping[str, str]) -> None:
    address = sources[member.name]
    if member.uid == core.require_identity().uid:
        await check_address(core, number, address, sources)
        return
    stub = ClusterServiceStub(core.peers.agent(member.name))
    request = cluster_pb2.CheckLinkAddressRequest(address=address, number=number, sources=sources)
    try:
        await stub.CheckLinkAddress(request, timeout=CHECK_TIMEOUT_S, metadata=forwarded())
    except grpc.aio.AioRpcError as error:
        if error.code() is grpc.StatusCode.UNIMPLEMENTED:
            message = f"node {member.name} runs a release that supports only one link"
            raise Refused(message, remedy="upgrade it, or leave it out until then") from error
        found = from_rpc_error(error)
        if isinstance(found, Refused):
            raise found from error
        if isinstance(found, InvalidInput):
            remedy = f"use one listed by 'ip address' on {member.name}"
            message = f"{address} is not an address of node {member.name}"
            raise InvalidInput(message, field="addresses", remedy=remedy) from error
        message = f"cannot check the address on node {member.name}: {found.message}"
        raise Refused(message, remedy="leave it out until it is online") from error


async def _require_other_link(core: MembershipContext, member: Member, number: int) -> None:
    """Raise Refused if the member reaches a node only through this link."""
    stub = ClusterServiceStub(core.peers.agent(member.name))
    try:
        nodes = (await stub.ListNodes(cluster_pb2.ListNodesRequest(), timeout=CHECK_TIMEOUT_S)).nodes
    except grpc.aio.AioRpcError as error:
        message = f"cannot check the other links of node {member.name}: {from_rpc_error(error).message}"
        raise Refused(message, remedy="start its agent and try again") from error
    for node in nodes:
        working = [link.number for link in node.links if link.state == cluster_pb2.LINK_STATE_UP]
        if working == [number] and node.name != node_resource(member.name):
            raise Refused(
                f"link {number} is the only working link between {member.name} and {node.name.rpartition('/')[2]}",
                remedy="repair another link first",
            )


async def _edit(core: MembershipContext, change: Callable[[Links], Links], *, author: str, reason: str) -> None:
    """Apply a change to the file, and drop the addresses of former members."""
    for attempt in range(1, WRITE_TRIES + 1):
        entry = await core.clusterfs.read(cluster_links.PATH, linearizable=True)
        members = (await core.membership.refresh()).names
        links = change(
            {
                number: Link(link.priority, {uid: one for uid, one in link.addresses.items() if uid in members})
                for number, link in cluster_links.parse(entry.content if entry else b"").items()
            }
        )
        cluster_links.check(links)
        request = store_pb2.WriteEntryRequest(
            path=cluster_links.PATH,
            content=cluster_links.render(links),
            precondition=store_pb2.Precondition(expected_version=entry.version)
            if entry
            else store_pb2.Precondition(absent=True),
            reason=reason,
        )
        try:
            await core.clusterfs.ask(core.clusterfs.store.WriteEntry, request, author=author)
            break
        except (StaleVersion, AlreadyExists):
            if attempt == WRITE_TRIES:
                raise
    await core.membership.refresh()
    log.info("cluster %s by %s", reason, author)
