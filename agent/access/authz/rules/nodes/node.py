"""Access rules of NodeService."""

from collections.abc import Iterator
from typing import Any

from agent.access.authz import acl_paths as ask
from agent.access.authz import filters, volumes
from agent.access.authz.permissions import AclIndex
from agent.access.authz.requirements import PerRequest, Requirement, perm
from agent.access.authz.rule import AUTHENTICATED, CHANGES_NODE, SEES_NODE, service, users, users_only


def _bulk_power(request: Any, _acl_index: AclIndex) -> Iterator[Requirement]:
    if getattr(request, "shutdown", False):
        yield perm(volumes.node, "Sys.PowerMgmt")
    for path in [f"/vms/{vmid}" for vmid in request.vmids] or ["/"]:
        yield perm(path, "VM.PowerMgmt")


_BULK_POWER = users_only(PerRequest(_bulk_power, "VM.PowerMgmt on /vms/{vmid} for each listed guest, or else on /"))

RULES = service(
    "NodeService",
    GetNodeTime=users(SEES_NODE),
    SetNodeTimeZone=users(CHANGES_NODE),
    GetNodeFacts=users(SEES_NODE),
    GetNodeDns=users(SEES_NODE),
    ListNetworkInterfaces=users(AUTHENTICATED, prune=filters.interfaces),
    ListGuestTraffic=users(SEES_NODE),
    ListNodeChecks=users(SEES_NODE),
    StartAllGuests=_BULK_POWER,
    StopAllGuests=_BULK_POWER,
    ShutdownNode=users_only(perm(ask.node, "Sys.PowerMgmt")),
)
