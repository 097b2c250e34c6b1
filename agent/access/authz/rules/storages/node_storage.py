"""Access rules of NodeStorageService."""

from collections.abc import Iterator
from typing import Any

from agent.access.authz import acl_paths as ask
from agent.access.authz.permissions import AclIndex
from agent.access.authz.requirements import PerRequest, Requirement, any_of, perm
from agent.access.authz.rule import CHANGES_CLUSTER, ROOT, SEES_CLUSTER, SEES_NODE, service, users
from agent.access.authz.rules.storages.storage import MANAGES_STORAGES


def _needs_to_initialize(request: Any, _acl_index: AclIndex) -> Iterator[Requirement]:
    yield CHANGES_CLUSTER
    if request.add_storage:
        yield MANAGES_STORAGES


def _needs_to_delete(request: Any, _acl_index: AclIndex) -> Iterator[Requirement]:
    yield CHANGES_CLUSTER
    if request.cleanup_config:
        yield MANAGES_STORAGES


RULES = service(
    "NodeStorageService",
    ListStorageSources=users(MANAGES_STORAGES),
    ListHostDisks=users(any_of(SEES_CLUSTER, SEES_NODE)),
    ListHostPools=users(SEES_CLUSTER),
    GetZfsPool=users(SEES_CLUSTER),
    GetSmartReport=users(SEES_CLUSTER),
    InitializeDisks=users(
        PerRequest(_needs_to_initialize, "Sys.Modify on /, and Datastore.Allocate on /storage to add the storage")
    ),
    WipeDisk=ROOT,
    DeleteHostPool=users(
        PerRequest(_needs_to_delete, "Sys.Modify on /, and Datastore.Allocate on /storage to remove its storages")
    ),
    ReplaceDisk=ROOT,
    InstallZfs=ROOT,
    ListOrphanedVolumes=users(perm(ask.storage, "Datastore.Allocate")),
)
