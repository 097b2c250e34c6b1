"""Access rules of FirewallService."""

from collections.abc import Iterator
from typing import Any

from agent.access.authz.permissions import AclIndex
from agent.access.authz.requirements import PerRequest, Principal, Requirement, perm
from agent.access.authz.rule import AUTHENTICATED, Rule, service, users
from kvorum.firewall.scope import Scope

_READERS = {
    "system": "Sys.Audit or Sys.Modify",
    "guest": "VM.Audit or VM.Config.Network",
    "vnet": "SDN.Audit or SDN.Allocate",
}


def _acl_path(scope: Scope, index: AclIndex) -> str:
    is_applied = scope.level == "vnet" and scope.id in (index.zones or ())
    return index.bridge_path(scope.id) if is_applied else scope.acl_path


def _readable_rollbacks(response: Any, principal: Principal) -> None:
    for one in list(response.rollbacks):
        scope = Scope.parse(one.name)
        privileges = _READERS.get(scope.level, _READERS["system"]).split(" or ")
        if not principal.may(_acl_path(scope, principal.acl_index), *privileges, is_any_enough=True):
            response.rollbacks.remove(one)


def _on_scope(system: str, guest: str, vnet: str = "") -> Rule:
    """Require one of the `system` privileges for the datacenter or a node, and one of `guest` or `vnet` for those."""

    def needs(request: Any, index: AclIndex) -> Iterator[Requirement]:
        scope = Scope.parse(request.name)
        privileges = ({"guest": guest, "vnet": vnet}.get(scope.level) or system).split(" or ")
        yield perm(_acl_path(scope, index), *privileges, is_any_enough=len(privileges) > 1)

    text = f"{system} on / or /nodes/{{node}}; for a guest, {guest} on /vms/{{vmid}}"
    return users(PerRequest(needs, f"{text}; for a vnet, {vnet} on /sdn/zones/{{zone}}/{{vnet}}" if vnet else text))


# UpdateFirewall needs the file's content, so the privilege to write includes reading.
_READ = _on_scope(**_READERS)
_WRITE = _on_scope("Sys.Modify", "VM.Config.Network", "SDN.Allocate")

RULES = service(
    "FirewallService",
    GetFirewall=_READ,
    GetFirewallStatus=_READ,
    ExplainPacket=_READ,
    UpdateFirewall=_WRITE,
    CreateFirewallEntry=_WRITE,
    UpdateFirewallEntry=_WRITE,
    DeleteFirewallEntry=_WRITE,
    ConfirmFirewall=_WRITE,
    RevertFirewall=_WRITE,
    ListFirewallRollbacks=users(AUTHENTICATED, prune=_readable_rollbacks),
    GetFirewallLog=_on_scope("Sys.Syslog", "VM.Console"),
    ListSecurityGroups=users(AUTHENTICATED),
)
