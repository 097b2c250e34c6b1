"""The firewall levels, with the file, ACL path and options of each."""

import re
from dataclasses import dataclass
from typing import Literal

from kvorum.errors import InvalidInput
from kvorum.ids import parse_guest_resource, parse_node_resource

Level = Literal["cluster", "node", "guest", "vnet"]

# The limits of the node options that set the sysctl of the same name in net.netfilter.
CONNTRACK_LIMITS = {
    "nf_conntrack_max": (32_768, 2**31 - 1),
    "nf_conntrack_tcp_timeout_established": (7875, 2**31 - 1),
    "nf_conntrack_tcp_timeout_syn_recv": (30, 60),
}
# Implemented options and their defaults. An empty one leaves the kernel's setting alone.
DEFAULTS: dict[Level, dict[str, str]] = {
    "cluster": {
        "enable": "0",
        "policy_in": "DROP",
        "policy_out": "ACCEPT",
        "policy_forward": "ACCEPT",
        "log_ratelimit": "enable=1,burst=5,rate=1/second",
    },
    "node": {
        "enable": "1",
        "ndp": "1",
        "nf_conntrack_allow_invalid": "0",
        "nf_conntrack_helpers": "",
        **dict.fromkeys(CONNTRACK_LIMITS, ""),
        **{f"log_level_{direction}": "nolog" for direction in ("in", "out", "forward")},
    },
    "guest": {
        "enable": "0",
        "policy_in": "DROP",
        "policy_out": "ACCEPT",
        "dhcp": "1",
        "ndp": "1",
        "radv": "0",
        "macfilter": "1",
        "ipfilter": "0",
        "log_level_in": "nolog",
        "log_level_out": "nolog",
    },
    "vnet": {"enable": "0", "policy_forward": "ACCEPT", "log_level_forward": "nolog"},
}
# The values that allow the least traffic. They replace a value that cannot be read.
STRICTEST = {
    **dict.fromkeys(("enable", "macfilter", "ipfilter"), "1"),
    **dict.fromkeys(("dhcp", "ndp", "radv", "nf_conntrack_allow_invalid"), "0"),
    **dict.fromkeys(("policy_in", "policy_out", "policy_forward"), "DROP"),
}
DIRECTIONS: dict[Level, tuple[str, ...]] = {
    "cluster": ("in", "out", "forward"),
    "node": ("in", "out", "forward"),
    "guest": ("in", "out"),
    "vnet": ("forward",),
}
# Proxmox VE options that are kept in the file and reported as having no effect.
IGNORED: dict[Level, tuple[str, ...]] = {
    "cluster": ("ebtables",),
    "node": (
        *("nftables", "nosmurfs", "smurf_log_level", "tcpflags", "tcp_flags_log_level", "log_nf_conntrack"),
        *("protection_limit", "protection_synflood", "protection_synflood_burst", "protection_synflood_rate"),
    ),
    "guest": ("ips", "ips_queues", "layer2_protocols"),
    "vnet": (),
}
_VNET = r"(?!vmbr[0-9])[A-Za-z][A-Za-z0-9]{1,7}"


@dataclass(frozen=True, slots=True)
class Scope:
    """One firewall file. `id` is the node name, VMID or vnet name."""

    level: Level
    id: str = ""

    @classmethod
    def parse(cls, name: str) -> "Scope":
        """Parse `cluster`, `nodes/NODE`, `guests/VMID` or `vnets/VNET`. Raises InvalidInput."""
        if name == "cluster":
            return CLUSTER
        if name.startswith("nodes/"):
            return cls("node", parse_node_resource(name))
        if name.startswith("guests/"):
            return cls("guest", str(parse_guest_resource(name)))
        if match := re.fullmatch(rf"vnets/({_VNET})", name):
            return cls("vnet", match[1])
        remedy = "use cluster, nodes/NODE, guests/VMID or vnets/VNET"
        raise InvalidInput(f"invalid firewall {name[:80]!r}", field="name", remedy=remedy)

    @classmethod
    def of_path(cls, path: str) -> "Scope | None":
        """Return the scope of a store path, or None if it is not a firewall file."""
        if match := re.fullmatch(r"firewall/([1-9][0-9]{2,8})\.fw", path):
            return cls("guest", match[1])
        if match := re.fullmatch(r"nodes/([^/]+)/host\.fw", path):
            return cls("node", match[1])
        if match := re.fullmatch(rf"sdn/firewall/({_VNET})\.fw", path):
            return cls("vnet", match[1])
        return CLUSTER if path == CLUSTER.path else None

    @property
    def name(self) -> str:
        return f"{self.level}s/{self.id}" if self.id else "cluster"

    @property
    def path(self) -> str:
        if self.level == "node":
            return f"nodes/{self.id}/host.fw"
        return f"{'sdn/' * (self.level == 'vnet')}firewall/{self.id or 'cluster'}.fw"

    @property
    def acl_path(self) -> str:
        """The ACL path. A vnet's own path is below this one, and depends on its zone."""
        return {"cluster": "/", "node": f"/nodes/{self.id}", "guest": f"/vms/{self.id}", "vnet": "/sdn"}[self.level]


CLUSTER = Scope("cluster")
