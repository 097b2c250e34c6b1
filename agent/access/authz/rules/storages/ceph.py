"""Access rules of CephService. As in Proxmox VE, only root may create or destroy an OSD."""

from collections.abc import Iterator
from typing import Any

from agent.access.authz import volumes
from agent.access.authz.permissions import AclIndex
from agent.access.authz.requirements import PerRequest, Requirement, perm
from agent.access.authz.rule import CHANGES_CLUSTER, ROOT, SEES_CLUSTER, service, users
from agent.access.authz.rules.storages.storage import MANAGES_STORAGES

_SYSTEM_REPORTS = ("flags", "safety", "config-values", "osd-metadata", "osd-volume", "host")


def _needs_to_read(request: Any, _acl_index: AclIndex) -> Iterator[Requirement]:
    if request.report == "log":
        yield perm(volumes.node, "Sys.Syslog")
    elif request.report in _SYSTEM_REPORTS:
        yield SEES_CLUSTER
    else:
        yield perm("/", "Sys.Audit", "Datastore.Audit", is_any_enough=True)


def _needs_to_change(request: Any, _acl_index: AclIndex) -> Iterator[Requirement]:
    yield CHANGES_CLUSTER
    if getattr(request, "add_storage", False) or getattr(request, "remove_storages", False):
        yield MANAGES_STORAGES


_READS = (
    "Sys.Audit or Datastore.Audit on /; Sys.Audit on / for flags, safety checks, single options and OSD details; "
    "Sys.Syslog on /nodes/{node} for the log"
)
_WITH_STORAGES = users(
    PerRequest(_needs_to_change, "Sys.Modify on /, and Datastore.Allocate on /storage to add or remove storages")
)

RULES = service(
    "CephService",
    GetCephReport=users(PerRequest(_needs_to_read, _READS)),
    PlanCephSetup=ROOT,
    SetUpCeph=ROOT,
    InitCeph=users(CHANGES_CLUSTER),
    JoinCeph=ROOT,
    CreateCephDaemon=users(CHANGES_CLUSTER),
    DeleteCephDaemon=users(CHANGES_CLUSTER),
    ControlCephDaemons=users(CHANGES_CLUSTER),
    CreateCephOsd=ROOT,
    UpdateCephOsd=users(CHANGES_CLUSTER),
    ReplaceCephOsd=ROOT,
    DeleteCephOsd=ROOT,
    CreateCephPool=_WITH_STORAGES,
    UpdateCephPool=_WITH_STORAGES,
    DeleteCephPool=_WITH_STORAGES,
    CreateCephFs=_WITH_STORAGES,
    DeleteCephFs=_WITH_STORAGES,
    UpdateCephFlags=users(CHANGES_CLUSTER),
    MuteCephWarning=users(CHANGES_CLUSTER),
)
