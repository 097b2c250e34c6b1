"""Access rules of DeviceService."""

from collections.abc import Iterator
from typing import Any

from agent.access.authz.requirements import PerRequest, Principal, Requirement, acl_template, any_of, perm
from agent.access.authz.rule import AUTHENTICATED, CHANGES_CLUSTER, SEES_CLUSTER, service, users, users_only
from kvorum.config import mappings


@acl_template("/mapping/{type}/{id}")
def _mapping(request: Any) -> str:
    return mappings.acl_path(request.kind, request.id)


@acl_template("/mapping/{type}")
def _mappings(request: Any) -> str:
    return _mapping(request).rpartition("/")[0]


def _devices(request: Any, _index: Any) -> Iterator[Requirement]:
    yield any_of(SEES_CLUSTER, CHANGES_CLUSTER) if request.kind == "pci" else CHANGES_CLUSTER


def _visible(response: Any, caller: Principal) -> None:
    """Keep the mappings with Mapping.Audit, Mapping.Use or Mapping.Modify."""
    for one in list(response.mappings):
        if not caller.may(_mapping(one), "Mapping.Audit", "Mapping.Use", "Mapping.Modify", is_any_enough=True):
            response.mappings.remove(one)


_ALLOCATES = users_only(perm(_mappings, "Mapping.Modify"))
RULES = service(
    "DeviceService",
    ListHostDevices=users(PerRequest(_devices, "Sys.Modify on /; for PCI devices, Sys.Audit on / is enough")),
    ListMappings=users(AUTHENTICATED, prune=_visible),
    CreateMapping=_ALLOCATES,
    UpdateMapping=users_only(perm(_mapping, "Mapping.Modify")),
    DeleteMapping=_ALLOCATES,
)
