"""Adds the storages that a new node brings to storage.cfg.

A node declares its storages in a local file in the format of storage.cfg. The installer image writes one for `local-lvm`.
"""

import logging
from collections.abc import Callable

from agent.storage.config import PATH
from kvorum.config.sections import Section, SectionConfig
from kvorum.errors import AlreadyExists, KvorumError, StaleVersion
from kvorum.privileges import ROOT_USER
from kvorum.v1 import store_pb2

from .core import MembershipContext

log = logging.getLogger(__name__)

WRITE_TRIES = 5
# Storages that differ only in these options are the same storage.
_POLICY = {"nodes", "content", "trash-days"}


def with_local(config: SectionConfig, declared: Section, node: str) -> SectionConfig:
    """Make a node's storage available on it. If its ID means another storage in the cluster, it becomes ID-NODE."""
    for id_ in (declared.id, f"{declared.id}-{node}"):
        existing = config.find(id_)
        if existing is None:
            return config.with_section(Section.of(declared.type, id_, {**declared, "nodes": node}))
        if existing.type == declared.type and all(
            existing.get(key) == declared[key] for key in declared.keys() - _POLICY
        ):
            nodes = existing.get_list("nodes")
            if not nodes or node in nodes:
                return config
            return config.with_section(existing.set("nodes", ",".join([*nodes, node])))
    raise AlreadyExists(f"storages '{declared.id}' and '{declared.id}-{node}' exist with other settings")


async def add_local(core: MembershipContext) -> None:
    """Add this node's declared storages. A failure is only logged, because the node is already a member."""
    path, identity = core.paths.local_storage, core.require_identity()
    if identity.witness or not path.exists():
        return

    def edit(config: SectionConfig) -> SectionConfig:
        for declared in SectionConfig.parse(path.read_bytes(), str(path)):
            config = with_local(config, declared, identity.name)
        return config

    try:
        await _change(core, edit, reason=f"storage: add the storages of node {identity.name}", author=ROOT_USER)
    except (KvorumError, OSError) as error:
        log.error("cannot add the storages in %s: %s; add them with 'kvorum storage add'", path, error)


async def _change(
    core: MembershipContext, edit: Callable[[SectionConfig], SectionConfig], *, reason: str, author: str
) -> None:
    for attempt in range(1, WRITE_TRIES + 1):
        entry = await core.clusterfs.read(PATH, linearizable=True)
        before = SectionConfig.load(entry.content if entry else b"", PATH)
        if (after := edit(before)) == before:
            return
        condition = (
            store_pb2.Precondition(expected_version=entry.version) if entry else store_pb2.Precondition(absent=True)
        )
        request = store_pb2.WriteEntryRequest(
            path=PATH, content=after.to_bytes(), precondition=condition, reason=reason
        )
        try:
            await core.clusterfs.ask(core.clusterfs.store.WriteEntry, request, author=author)
            return
        except (StaleVersion, AlreadyExists):
            if attempt == WRITE_TRIES:
                raise
