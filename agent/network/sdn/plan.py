"""Pure conversion of the SDN configuration to links, NAT rules and DHCP settings."""

import hashlib
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from ipaddress import ip_interface, ip_network

from agent.host.facts import VNET_ALIAS
from agent.network.vlans import ISOLATED_SUFFIX
from kvorum.config.sdn import Name, Objects, Settings, can_have_dhcp, is_single_address, split
from kvorum.config.vlans import VLAN_MAX
from kvorum.errors import Refused

ALIAS = VNET_ALIAS
NAT_TABLE = "kvorum_sdn"
# The names of the address families in nftables.
_FAMILIES = {4: "ip", 6: "ip6"}


@dataclass
class Vnet:
    name: Name
    settings: Settings
    zone: Settings
    # By CIDR.
    subnets: dict[str, Settings] = field(default_factory=dict)

    @property
    def bridge(self) -> str:
        return self.name.vnet

    @property
    def mtu(self) -> str:
        """The configured MTU, or one that fits the VXLAN headers or the second VLAN tag into 1500 bytes."""
        peers = self.zone.get("peers", "")
        tags = len(self.stacked_tags) + ("vlanaware" in self.settings)
        return self.zone.get("mtu", "1430" if ":" in peers else "1450" if peers else str(1504 - 4 * max(tags, 1)))

    @property
    def stacked_tags(self) -> list[str]:
        """The options of the VLAN interfaces between the zone's bridge and the vnet, outermost first.

        A vnet with a single tag needs none, because it is an access port of the zone's bridge.
        """
        inner = [f"id {self.settings['tag']}"] if "tag" in self.settings else []
        if self.zone["type"] == "qinq":
            return [f"protocol {self.zone.get('vlan-protocol', '802.1q')} id {self.zone['tag']}", *inner]
        return inner if self.zone["type"] == "vlan" and "vlanaware" in self.settings else []

    @property
    def routed(self) -> dict[str, str]:
        """The subnets that the node routes, with its address in each. In other zones, the router is external."""
        subnets = self.subnets.items() if self.zone["type"] == "simple" else ()
        return {cidr: one["gateway"] for cidr, one in subnets if "gateway" in one}

    @property
    def gateways(self) -> list[str]:
        """The addresses of the node on this vnet, in CIDR form."""
        return [f"{gateway}/{cidr.partition('/')[2]}" for cidr, gateway in self.routed.items()]

    @property
    def host_routes(self) -> list[str]:
        return [cidr for cidr in self.routed if is_single_address(cidr)]

    @property
    def alias(self) -> str:
        """The bridge's alias once it is set up. It changes whenever the links must."""
        zone = [self.zone.get(key) for key in ("type", "bridge", "peers", "vxlan-port")]
        state = (
            zone,
            self.mtu,
            self.gateways,
            self.settings.get("tag"),
            self.settings.get("vlanaware"),
            *self.host_routes,
            *self.stacked_tags,
        )
        suffix = ISOLATED_SUFFIX if "isolate-ports" in self.settings else ""
        return f"{ALIAS}-{hashlib.sha256(repr(state).encode()).hexdigest()[:16]}{suffix}"


def uplink(bridge: str) -> str:
    """Return the name of a vnet's VXLAN interface, or of its end of the veth pair to the zone's bridge."""
    return f"ln_{bridge}"


def lower_links(bridge: str) -> list[str]:
    """Return the names of the interfaces below the uplink of a vnet with stacked tags, lowest first."""
    return [f"tr_{bridge}", f"sv_{bridge}"]


def zone_port(bridge: str) -> str:
    return f"pr_{bridge}"


def vnets(objects: Objects, node: str = "") -> dict[str, Vnet]:
    """Return the vnets of a node, or of all nodes, by bridge name."""
    found: dict[str, Vnet] = {}
    for text, given in sorted(objects.items()):
        # From here on, a switch is on if it is present.
        settings = {key: value for key, value in given.items() if value != "0"}
        name = Name.parse(text)
        zone = objects.get(name.zone)
        if name.kind == "vnet" and zone and (not node or node in split(zone.get("nodes", node))):
            found[name.vnet] = Vnet(name, settings, zone)
        elif name.cidr and name.vnet in found:
            found[name.vnet].subnets[name.cidr] = settings
    return found


def link_commands(
    vnet: Vnet, host_addresses: Collection[str], routers: Collection[str] = ()
) -> tuple[list[str], list[str]]:
    """Return the `ip` and `bridge` commands for a vnet whose bridge exists and has no uplink.

    `host_addresses` are those of the node's other interfaces, in CIDR form, and `routers` its default gateways.
    """
    name, link = vnet.bridge, uplink(vnet.bridge)
    ip = [f"link set dev {name} type bridge vlan_filtering 1"] if "vlanaware" in vnet.settings else []
    ip.append(f"link set dev {name} mtu {vnet.mtu} up")
    if vnet.zone["type"] == "simple":
        # The gateway has the same MAC address on all nodes, so a migrated guest's ARP entry stays valid.
        ip.append(f"link set dev {name} address 02:{hashlib.sha256(name.encode()).digest()[:5].hex(':')}")
        for cidr, gateway in vnet.routed.items():
            _require_unused(cidr, gateway, host_addresses, routers)
        ip += [f"address replace {gateway} dev {name}{' nodad' * (':' in gateway)}" for gateway in vnet.gateways]
        return ip + [f"route replace {cidr} dev {name} proto static" for cidr in vnet.host_routes], []
    bridge = [f"vlan add dev {link} vid 2-{VLAN_MAX}"] if "vlanaware" in vnet.settings else []
    if "bridge" in vnet.zone:
        tags = vnet.stacked_tags
        chain = [*lower_links(name)[: len(tags)], link]
        mtu = int(vnet.mtu) + 4 * len(tags)
        ip.append(f"link add name {chain[0]} mtu {mtu} type veth peer name {zone_port(name)}")
        for lower, upper, tag in zip(chain, chain[1:], tags, strict=False):
            mtu -= 4
            ip.append(f"link add link {lower} name {upper} mtu {mtu} type vlan {tag}")
    else:
        peers, addresses = split(vnet.zone["peers"]), {own.partition("/")[0] for own in host_addresses}
        if not (local := [peer for peer in peers if peer in addresses]):
            raise Refused("the zone's peers include no address of this node", remedy="add one, or set the zone's nodes")
        tunnel = f"id {vnet.settings['tag']} local {local[0]} dstport {vnet.zone.get('vxlan-port', 4789)}"
        ip.append(f"link add name {link} mtu {vnet.mtu} type vxlan {tunnel}")
        bridge += [f"fdb append 00:00:00:00:00:00 dev {link} dst {peer}" for peer in peers if peer not in local]
    # A VLAN interface cannot come up before the one below it.
    return [*ip, f"link set dev {link} master {name}{'' if vnet.stacked_tags else ' up'}"], bridge


def _require_unused(cidr: str, gateway: str, host_addresses: Collection[str], routers: Collection[str]) -> None:
    """Refuse a subnet whose route or gateway would take traffic from the node's other interfaces."""
    network, own = ip_network(cidr), [ip_interface(one) for one in host_addresses]
    if not is_single_address(cidr):
        clashes = [one for one in own if network.overlaps(one.network)]
    elif used := {gateway, str(network[0])}.intersection(routers):
        raise Refused(f"{cidr}: {min(used)} is the node's router", remedy="use the node's own address as the gateway")
    else:
        # Hosting providers route single addresses to the node, whose own address is then the guests' gateway.
        is_own = any(str(one.ip) == gateway for one in own)
        clashes = [one for one in own if one.ip in network or (not is_own and ip_interface(gateway).ip in one.network)]
    if clashes:
        raise Refused(f"{cidr} via {gateway} overlaps the node's address {clashes[0]}", remedy="use another subnet")


def nat_rules(active: Iterable[Vnet], uplinks: Mapping[int, Collection[str]]) -> list[str]:
    """Translate what the node routes from a vnet to an uplink. `uplinks` are by IP version.

    Traffic to other vnets and bridges keeps its source, which the rules of guests match. Bridged packets also pass the
    NAT chain once the firewall is on, but without an input interface.
    """
    return [
        f'{_FAMILIES[version]} saddr {cidr} iifname "{vnet.bridge}" oifname "{name}" masquerade'
        for vnet in active
        for cidr, subnet in vnet.subnets.items()
        for version in [ip_network(cidr).version]
        for name in sorted(uplinks.get(version, ()))
        if "snat" in subnet
    ]


def nat_script(rules: Collection[str]) -> str:
    lines = []
    for family in _FAMILIES.values():
        table = f"table {family} {NAT_TABLE}"
        lines += [f"add {table}", f"delete {table}"]
        if own := [rule for rule in rules if rule.startswith(f"{family} ")]:
            lines += [f"{table} {{", "chain outgoing {", "type nat hook postrouting priority srcnat", *own, "}", "}"]
    return "\n".join([*lines, ""])


def dnsmasq_config(vnet: Vnet, hosts: Iterable[tuple[str, str]]) -> str:
    """Return the vnet's dnsmasq configuration, or an empty string if it has no DHCP. `hosts` are (MAC, IP) pairs."""
    lines, served = [], [cidr for cidr in vnet.routed if "dhcp" in vnet.zone and can_have_dhcp(cidr)]
    for number, cidr in enumerate(served):
        network, gateway, tag = ip_network(cidr), vnet.routed[cidr], f"s{number}"
        server = vnet.subnets[cidr].get("dhcp-dns-server", gateway)
        if network.version == 4:
            lines += [
                f"dhcp-range=set:{tag},{network[0]},static,{network.netmask},1h",
                f"dhcp-option=tag:{tag},option:router,{gateway}",
                f"dhcp-option=tag:{tag},option:dns-server,{server}",
            ]
        else:
            lines += [
                f"dhcp-range=set:{tag},{network[0]},static,{network.prefixlen},1h",
                f"dhcp-option=tag:{tag},option6:dns-server,[{server}]",
            ]
    if not lines:
        return ""
    if any(":" in cidr for cidr in served):
        # DHCPv6 carries neither the router nor the MTU.
        lines += ["enable-ra", "quiet-ra", f"ra-param={vnet.bridge},mtu:{vnet.mtu},0"]
    lines += [f"interface={vnet.bridge}", "except-interface=lo", "bind-dynamic", f"dhcp-option=option:mtu,{vnet.mtu}"]
    # All addresses are fixed, so leases need not be stored.
    lines += ["no-hosts", "leasefile-ro", "dhcp-authoritative", "dhcp-lease-max=65536"]
    by_mac: dict[str, list[str]] = {}
    for mac, ip in hosts:
        by_mac.setdefault(mac, []).append(f"[{ip}]" if ":" in ip else ip)
    return "\n".join([*lines, *(f"dhcp-host={mac},id:*,{','.join(ips)}" for mac, ips in by_mac.items() if mac), ""])


def unserved(objects: Objects) -> list[str]:
    """Name the subnets whose DNS or DHCP settings have no effect."""
    prefixed = [name for name, settings in objects.items() if "dnszoneprefix" in settings]
    return [f"{name}: dnszoneprefix has no effect, because there are no DNS plugins" for name in prefixed] + [
        f"{name}: no DHCP server uses {' and '.join(keys)}; set dhcp=dnsmasq in the zone"
        for name, settings in objects.items()
        if (keys := sorted(settings.keys() & {"dhcp-range", "dhcp-dns-server"}))
        and "dhcp" not in objects[Name.parse(name).zone]
    ]
