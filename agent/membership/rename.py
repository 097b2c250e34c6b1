"""Changes a node's name. Certificates identify nodes by UUID, so it needs no new one.

When the node's replica applies the change, possibly after an outage, clusterfs rewrites the identity file, which the
agent (`address.follow`) and HA then reload. `agent.references.renaming` rewrites the files that name the node.
"""

import asyncio
import logging
from collections.abc import Mapping
from contextlib import suppress

import grpc

from agent.access.store_files import StoreFiles
from agent.references import renaming
from agent.store.cluster_lock import cluster_lock
from agent.store.connection import LocalClusterfs
from ha.status import MANAGER_STATUS, parse_manager_status
from kvorum.errors import (
    AlreadyExists,
    ConfigError,
    InvalidInput,
    KvorumError,
    NoQuorum,
    NotFound,
    OutcomeUnknown,
    QuotaExceeded,
    Refused,
    Unreachable,
)
from kvorum.ids import node_resource, parse_node_name
from kvorum.v1 import cluster_pb2, node_pb2, replica_pb2, store_pb2
from kvorum.v1.cluster_pb2_grpc import ClusterServiceStub
from kvorum.v1.node_pb2_grpc import NodeServiceStub

from .core import MembershipContext
from .view import MembershipView, require_member, require_quorum

log = logging.getLogger(__name__)

_LOCK = "node-rename"
_RECOVERY_S = 20.0
_RESTART_ATTEMPTS = 40
_RETRY_S = 0.25
_RETURN_S = 15.0


class _Store(StoreFiles):
    """Adds the writes that a rename needs."""

    def __init__(self, clusterfs: LocalClusterfs, author: str) -> None:
        super().__init__(clusterfs)
        self.author = author

    async def write_all(self, files: Mapping[str, tuple[bytes, int]], *, reason: str = "") -> int:
        request = store_pb2.WriteEntriesRequest(reason=reason)
        for path, (content, version) in files.items():
            wanted = (
                store_pb2.Precondition(expected_version=version) if version else store_pb2.Precondition(absent=True)
            )
            request.files.add(path=path, content=content, precondition=wanted)
        return int((await self._clusterfs.ask(self._clusterfs.store.WriteEntries, request, author=self.author)).index)

    async def move(self, path: str, new_path: str, *, reason: str = "") -> None:
        request = store_pb2.MoveEntryRequest(path=path, new_path=new_path, reason=reason)
        await self._clusterfs.ask(self._clusterfs.store.MoveEntry, request, author=self.author)


async def rename_node(core: MembershipContext, *, name: str, new_name: str, author: str) -> None:
    """Rename a node and all references to it. If the node is online, wait until it works under the new name.

    Raises NotFound, AlreadyExists, NoQuorum, or Refused if HA state refers to the node.
    """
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
    if new_name == member.name:
        return
    store = _Store(core.clusterfs, author)
    async with cluster_lock(core.paths.clusterfs_socket, _LOCK):
        await _settle(core, store)
        # Another rename may have come first.
        member = require_member(await core.membership.refresh(), name)
        await renaming.begin(store, renaming.Rename(uid=member.uid, old=member.name, new=new_name))
        try:
            await _rename_member(core, member.uid, new_name, author)
        except (AlreadyExists, InvalidInput, NotFound, Refused):
            await _settle(core, store)
            raise
        await _settle_after_restart(core, store)
    log.info("node %s (%s): renamed to %s by %s", member.name, member.uid, new_name, author)
    if view.is_online(member):
        await _wait_for_return(core, new_name, view)


async def _wait_for_return(core: MembershipContext, name: str, before: MembershipView) -> None:
    try:
        async with asyncio.timeout(_RETURN_S):
            while not await _has_returned(core, name, before):  # noqa: ASYNC110
                await asyncio.sleep(_RETRY_S)
    except TimeoutError:
        # The rename is complete, and the node adopts it later, as one that was offline does.
        log.warning("node %s: does not answer under its new name yet", name)


async def _has_returned(core: MembershipContext, name: str, before: MembershipView) -> bool:
    """Return whether the renamed node's agent has adopted the name, and its restarted store has reconnected."""
    try:
        channel = core.peers.agent(name)
        # An agent refuses another node's call that is not addressed to the name that it has adopted.
        await NodeServiceStub(channel).GetNodeDns(node_pb2.GetNodeDnsRequest(node=node_resource(name)))
        there = await ClusterServiceStub(channel).GetClusterStatus(cluster_pb2.GetClusterStatusRequest())
        here = await core.membership.refresh()
    except (KvorumError, grpc.aio.AioRpcError):
        return False
    missing = max(len(there.missing_nodes), len(here.missing))
    return bool(there.quorate and here.is_quorate and missing <= len(before.missing))


async def finish_interrupted(core: MembershipContext) -> None:
    """Complete or undo any rename whose node has failed or lost quorum part-way, until cancelled."""
    store = _Store(core.clusterfs, "agent")
    while True:
        await asyncio.sleep(_RECOVERY_S)
        with suppress(KvorumError):
            if core.identity is not None and await renaming.pending(store):
                async with cluster_lock(core.paths.clusterfs_socket, _LOCK):
                    await _settle(core, store)


async def _settle_after_restart(core: MembershipContext, store: _Store) -> None:
    """Repeat `_settle` while the store is away: the renamed node restarts its replica, which may be the leader."""
    for _ in range(_RESTART_ATTEMPTS):
        with suppress(NoQuorum, OutcomeUnknown, Unreachable):
            await _settle(core, store)
            return
        await asyncio.sleep(_RETRY_S)
    await _settle(core, store)


async def _settle(core: MembershipContext, store: _Store) -> None:
    """Make the files agree with the member's name, if a rename is recorded. The caller holds the lock."""
    if (rename := await renaming.pending(store, linearizable=True)) is None:
        return
    is_renamed = (await core.membership.refresh()).names.get(rename.uid) == rename.new
    try:
        await renaming.finish(store, rename, is_renamed=is_renamed)
    except QuotaExceeded:
        # A longer name does not fit into one of the files.
        if is_renamed:
            await _rename_member(core, rename.uid, rename.old, store.author)
            await renaming.finish(store, rename, is_renamed=False)
        raise


async def _rename_member(core: MembershipContext, uid: str, name: str, author: str) -> None:
    request = replica_pb2.RenameMemberRequest(uid=uid, name=name)
    await core.clusterfs.ask(core.clusterfs.replica.RenameMember, request, author=author)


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
