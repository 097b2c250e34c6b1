"""Changes a node's name. Certificates identify nodes by UUID, so it needs no new one.

It is a single change to the replicated state. When the node's replica applies it, possibly after an outage, clusterfs
rewrites the identity file, which the agent (`address.follow`) and HA then reload.
"""

import logging

from ha.status import MANAGER_STATUS, parse_manager_status
from kvorum.errors import AlreadyExists, ConfigError, KvorumError, Refused
from kvorum.ids import parse_node_name
from kvorum.v1 import replica_pb2

from . import storages
from .core import MembershipContext
from .view import require_member, require_quorum

log = logging.getLogger(__name__)


async def rename_node(core: MembershipContext, *, name: str, new_name: str, author: str) -> None:
    """Rename a node. Raises NotFound, AlreadyExists, NoQuorum, or Refused if HA state refers to the node."""
    core.require_identity()
    new_name = parse_node_name(new_name, field="new_name")
    view = await core.membership.refresh()
    member = require_member(view, name)
    require_quorum(view)
    other = view.by_name(new_name)
    if other is not None and other.uid != member.uid:
        raise AlreadyExists(f"a node named {other.name} is in the cluster already")
    managed = await core.clusterfs.read("ha/resources.cfg")
    text = managed.content.decode(errors="replace") if managed is not None else ""
    sids = {line.replace(" ", "") for line in text.splitlines()}
    held = {sid for sid in await core.guests_of(member.name) if sid in sids}
    status = await core.clusterfs.read(MANAGER_STATUS)
    held |= ha_references(member.name, status.content if status is not None else b"")
    if held:
        raise Refused(
            f"cannot rename node {member.name} while HA refers to it by name ({', '.join(sorted(held))}): HA "
            "would treat the node as removed",
            remedy="migrate the guests or remove them from HA, and disable maintenance on the node, then rename it",
        )
    request = replica_pb2.RenameMemberRequest(uid=member.uid, name=new_name)
    await core.clusterfs.ask(core.clusterfs.replica.RenameMember, request, author=author)
    await core.membership.refresh()
    log.info("node %s (%s): renamed to %s by %s", member.name, member.uid, new_name, author)
    try:
        await storages.follow_rename(core, member.name, new_name, author=author)
    except KvorumError as error:
        raise Refused(
            f"the node is now {new_name}, but storage.cfg still says {member.name}: {error.message}",
            remedy="correct the nodes of its storages with 'kvorum storage set'",
        ) from error


def ha_references(node: str, content: bytes) -> set[str]:
    """Return the HA status entries that refer to a node.

    These are maintenance mode and the guests that are on it, moving to it or due to return, wherever their configs are.
    """
    try:
        status = parse_manager_status(content)
    except ConfigError:
        # An unreadable status blocks the rename.
        return {"unreadable HA status"}
    tied = {
        sid
        for sid, service in status.service_status.items()
        if node in (service.node, service.target, service.carried_to, service.maintenance_node)
    }
    return tied | ({"maintenance mode"} if status.is_drained(node) else set())
