"""Access rules of SdnService."""

from collections.abc import Iterator
from typing import Any

from agent.access.authz.requirements import PerRequest, Principal, Requirement, perm
from agent.access.authz.rule import AUTHENTICATED, Rule, service, users
from kvorum.config.sdn import Name


def _allocates(request: Any, _index: Any) -> Iterator[Requirement]:
    name = Name.parse(request.name)
    # A vnet's tag decides which network it reaches, so changing a vnet needs the privilege on its zone.
    is_within_vnet = name.cidr or hasattr(request, "ip")
    yield perm(name.acl_path if is_within_vnet else Name(name.zone).acl_path, "SDN.Allocate")


def _creates(request: Any, index: Any) -> Iterator[Requirement]:
    is_zone = Name.parse(request.name).kind == "zone"
    yield from [perm("/sdn/zones", "SDN.Allocate")] if is_zone else _allocates(request, index)


def _listing(field: str) -> Rule:
    def prune(response: Any, principal: Principal) -> None:
        """Keep the zones and vnets with SDN.Audit or SDN.Allocate, and their contents."""
        may_see, rows = principal.judge("SDN.Audit", "SDN.Allocate", is_any_enough=True), getattr(response, field)
        for position in reversed(range(len(rows))):
            if not may_see(Name.parse(rows[position].name).acl_path):
                del rows[position]
        if field == "objects" and not may_see("/sdn"):
            response.ClearField("problems")

    return users(AUTHENTICATED, prune=prune)


_EDIT = users(PerRequest(_allocates, "SDN.Allocate on /sdn/zones/{zone}; for subnets and addresses, on the vnet"))
_APPLY = users(perm("/sdn", "SDN.Allocate"))

RULES = service(
    "SdnService",
    ListSdnObjects=_listing("objects"),
    GetSdnStatus=_listing("vnets"),
    ListSdnAddresses=_listing("addresses"),
    CreateSdnObject=users(PerRequest(_creates, "SDN.Allocate on /sdn/zones, or on the parent zone or vnet")),
    UpdateSdnObject=_EDIT,
    DeleteSdnObject=_EDIT,
    ReserveSdnAddress=_EDIT,
    ReleaseSdnAddress=_EDIT,
    ApplySdn=_APPLY,
    RevertSdn=_APPLY,
    LockSdn=_APPLY,
    UnlockSdn=_APPLY,
)
