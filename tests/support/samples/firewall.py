"""Examples for FirewallService and its routes."""

from gateway.handlers.networking.firewall import OPERATIONS
from kvorum.v1 import firewall_pb2 as pb

_CONTENT = b"[RULES]\nIN DROP\n[ALIASES]\nold 192.0.2.1\n[IPSET old]\n192.0.2.1\n[group old]\nIN DROP\n"
_EXISTING = {"name": "old", "group": "old", "cidr": "192.0.2.1", "pos": "0", "vnet": "office"}
_NEW = {"name": "new", "group": "new", "cidr": "192.0.2.2", "action": "ACCEPT", "force": "1"}

ANSWERS = {
    "GetFirewall": pb.GetFirewallResponse(content=_CONTENT, version=3, cluster_names=["old", "+old"]),
    "ListFirewallRollbacks": pb.ListFirewallRollbacksResponse(rollbacks=[pb.FirewallRollback(name="cluster", time=1)]),
}
PARAMETERS = {
    f"{one.method} {one.path}": {name: _NEW[name] for name in one.parameters if name in _NEW}
    | {name: _EXISTING[name] for name in one.path_parameters if name in _EXISTING}
    for one in OPERATIONS
} | {f"POST /cluster/rollbacks/firewall/{verb}": {"name": "cluster"} for verb in ("confirm", "revert")}
REQUESTS = {
    name: getattr(pb, f"{name}Request")(name="guests/100")
    for name in (
        "GetFirewall",
        "UpdateFirewall",
        "CreateFirewallEntry",
        "UpdateFirewallEntry",
        "DeleteFirewallEntry",
        "ConfirmFirewall",
        "RevertFirewall",
        "GetFirewallStatus",
        "ExplainPacket",
        "GetFirewallLog",
    )
}
