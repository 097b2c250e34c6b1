"""Pure conversion of the fabrics to a node's addresses and its configuration of FRR."""

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from ipaddress import ip_address, ip_interface

from kvorum._internal import fabrics
from kvorum._internal.fabrics import Name
from kvorum.config.sdn import Objects, Settings

HEADER = "! Written by Kvorum from the SDN fabrics. Put your own settings in frr.conf.local.\n"
_END = "! End of the fabrics.\n"
DAEMONS = {"openfabric": "fabricd", "ospf": "ospfd"}
# FRR's word for the family of each address key.
_FAMILIES = {"ip": "ip", "ip6": "ipv6"}


@dataclass(frozen=True)
class Member:
    """This node's part in one fabric."""

    name: Name
    fabric: Settings
    settings: Settings
    # The addresses of the other nodes, with their names.
    peers: dict[str, str]

    @property
    def interfaces(self) -> list[Settings]:
        return fabrics.interfaces(self.settings)

    @property
    def own(self) -> dict[str, str]:
        """The node's addresses, by key."""
        return {key: self.settings[key] for key in _FAMILIES if key in self.settings}


def members(objects: Objects, node: str) -> list[Member]:
    names = [Name.parse(text) for text in sorted(objects)]
    found = []
    for name in (one for one in names if one.node == node and one.parent in objects):
        others = [one for one in names if one.fabric == name.fabric and one.node not in ("", node)]
        peers = {objects[str(one)][key]: one.node for one in others for key in objects[str(one)].keys() & _FAMILIES}
        found.append(Member(name, objects[name.parent], objects[str(name)], peers))
    return found


def clash(member: Member, others: Collection[str]) -> str:
    """Describe why a fabric would take traffic from the `others` addresses, or return an empty string."""
    for network in (*fabrics.routed_networks(member.fabric), *fabrics.routed_networks(member.settings)):
        for other in sorted(others):
            if network.overlaps(ip_interface(other).network):
                return f"{network} overlaps {other}, which the node or the cluster uses; choose another network"
    return ""


def frr_config(active: Collection[Member], local: str = "") -> str:
    return "".join([HEADER, *(f"{line}\n" for member in active for line in _lines(member)), _END, local])


def _lines(member: Member) -> Iterator[str]:
    protocol, own = member.settings["protocol"], member.own
    label = f"kvorum_{protocol}"
    if protocol == "ospf":
        yield from ("router ospf", f" ospf router-id {own['ip']}", "exit")
        joins = [f" ip ospf area {member.fabric['area']}"]
        passive = " ip ospf passive"
    else:
        # By default, FRR would announce a failed link up to 30 s late.
        yield from (
            f"router openfabric {member.name.fabric}",
            f" net {_entity_title(own)}",
            " lsp-gen-interval 1",
            "exit",
        )
        joins = [f" {_FAMILIES[key]} router openfabric {member.name.fabric}" for key in own]
        passive = " openfabric passive"
    yield "interface lo"
    yield from (f" {_FAMILIES[key]} address {ip_interface(address)}" for key, address in own.items())
    yield from (*joins, passive, "exit")
    for link in member.interfaces:
        yield from (f"interface {link['name']}", " no shutdown")
        # A link without an IPv4 address borrows the node's. IPv6 has its link-local one.
        addresses = {"ip": f"{own['ip']}/32"} if "ip" in own else {}
        addresses |= {key: link[key] for key in _FAMILIES if key in link}
        yield from (f" {_FAMILIES[key]} address {address}" for key, address in addresses.items())
        yield from joins
        for key in ("hello_interval", "csnp_interval", "hello_multiplier"):
            if value := (member.fabric | link).get(key):
                yield f" openfabric {key.replace('_', '-')} {value}"
        if protocol == "ospf":
            yield f" ip ospf network {link.get('network_type', 'broadcast' if 'ip' in link else 'point-to-point')}"
        yield "exit"
    # Only routes into the fabric's prefix are installed, with the node's own address as their source.
    for key, prefix in fabrics.networks(member.fabric).items():
        family = _FAMILIES[key]
        yield f"{family} prefix-list {label}_{key} permit {prefix} le {prefix.max_prefixlen}"
        yield from (f"route-map {label}_{key} permit 10", f" match {family} address prefix-list {label}_{key}")
        yield from (f" set src {own[key]}", "exit", f"{family} protocol {protocol} route-map {label}_{key}")


def _entity_title(own: dict[str, str]) -> str:
    """Return the router's IS-IS address, derived as in Proxmox VE so that its nodes can share a fabric."""
    if "ip" in own:
        digits = "".join(f"{byte:03}" for byte in ip_address(own["ip"]).packed)
    else:
        digits = ip_address(own["ip6"]).packed[-6:].hex()
    return f"49.0001.{digits[:4]}.{digits[4:8]}.{digits[8:]}.00"


def addresses(config: str) -> set[tuple[str, str]]:
    """Return each interface and address that a file from `frr_config` assigns."""
    own = config.partition(_END)[0] if config.startswith(HEADER) else ""
    blocks = re.findall(r"(?m)^interface (\S+)\n((?: .*\n)*)", own)
    return {(name, cidr) for name, block in blocks for cidr in re.findall(r"(?m)^ ip(?:v6)? address (\S+)$", block)}


def is_in(member: Member, config: str) -> bool:
    """Return whether a file from `frr_config` has the member exactly as it is."""
    return "\n".join(_lines(member)) in config


def is_replaceable(config: str) -> bool:
    """True for Kvorum's own file, and for one that configures no routing, such as Debian's."""
    harmless = r"\s*([!#].*|(frr|hostname|log|service|line|end|exit)\b.*|(no )?ip(v6)? forwarding)?\s*"
    return config.startswith(HEADER) or all(re.fullmatch(harmless, line) for line in config.splitlines())


def with_daemons(text: str, active: Collection[Member]) -> str:
    """Turn on the needed daemons in FRR's file `daemons`."""
    for daemon in sorted({DAEMONS[member.settings["protocol"]] for member in active}):
        text, count = re.subn(rf"(?m)^{daemon}=.*", f"{daemon}=yes", text)
        text += "" if count else f"\n{daemon}=yes\n"
    return text
