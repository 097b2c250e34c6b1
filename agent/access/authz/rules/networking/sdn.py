"""Access rules of SdnService."""

from collections.abc import Iterator
from typing import Any

from agent.access.authz.requirements import PerRequest, Principal, Requirement, perm
from agent.access.authz.rule import AUTHENTICATED, Rule, service, users
from kvorum._internal import fabrics
from kvorum.config.sdn import Name


def _allocates(request: Any, _index: Any) -> Iterator[Requirement]:
    if request.name.startswith(fabrics.PREFIX):
        member = fabrics.Name.parse(request.name)
        yield perm(member.acl_path, "SDN.Allocate")
        yield from [perm(f"/nodes/{member.node}", "Sys.Modify")] if member.node else []
        return
    name = Name.parse(request.name)
    # A vnet's tag decides which network it reaches, so changing a vnet needs the privilege on its zone.
    is_within_vnet = name.cidr or hasattr(request, "ip")
    yield perm(name.acl_path if is_within_vnet else Name(name.zone).acl_path, "SDN.Allocate")


def _creates(request: Any, index: Any) -> Iterator[Requirement]:
    collection = {"zone": "/sdn/zones", "fabric": "/sdn/fabrics"}.get(_parsed(request.name).kind)
    yield from [perm(collection, "SDN.Allocate")] if collection else _allocates(request, index)


def _parsed(name: str) -> Name | fabrics.Name:
    return fabrics.Name.parse(name) if name.startswith(fabrics.PREFIX) else Name.parse(name)


def _listing(*fields: str) -> Rule:
    def prune(response: Any, principal: Principal) -> None:
        """Keep what has SDN.Audit or SDN.Allocate; of a fabric's nodes, those with Sys.Audit or Sys.Modify."""
        may_see = principal.judge("SDN.Audit", "SDN.Allocate", is_any_enough=True)
        may_see_node = principal.judge("Sys.Audit", "Sys.Modify", is_any_enough=True)
        for rows in (getattr(response, field) for field in fields):
            for position in reversed(range(len(rows))):
                name = _parsed(rows[position].name)
                node = name.node if isinstance(name, fabrics.Name) else ""
                if not may_see(name.acl_path) or (node and not may_see_node(f"/nodes/{node}")):
                    del rows[position]
        if "objects" in fields and not may_see("/sdn"):
            response.ClearField("problems")

    return users(AUTHENTICATED, prune=prune)


_FABRICS = "for a fabric, on /sdn/fabrics/{id}, and for its nodes also Sys.Modify on the node"
_EDIT = users(
    PerRequest(_allocates, f"SDN.Allocate on /sdn/zones/{{zone}}; for subnets and addresses, on the vnet; {_FABRICS}")
)
_APPLY = users(perm("/sdn", "SDN.Allocate"))

RULES = service(
    "SdnService",
    ListSdnObjects=_listing("objects", "fabrics"),
    GetSdnStatus=_listing("vnets", "fabrics"),
    ListSdnAddresses=_listing("addresses"),
    CreateSdnObject=users(
        PerRequest(
            _creates, "SDN.Allocate on /sdn/zones, /sdn/fabrics or the parent; for a fabric's node, Sys.Modify on it"
        )
    ),
    UpdateSdnObject=_EDIT,
    DeleteSdnObject=_EDIT,
    ReserveSdnAddress=_EDIT,
    ReleaseSdnAddress=_EDIT,
    ApplySdn=_APPLY,
    RevertSdn=_APPLY,
    LockSdn=_APPLY,
    UnlockSdn=_APPLY,
)
