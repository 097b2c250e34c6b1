"""Zones, vnets and subnets: their files in Proxmox VE's format, their validation and the applied copy."""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network

import msgspec

from kvorum.errors import ConfigError, InvalidInput

from .lines import Line, terminated
from .problems import Problem, did_you_mean
from .properties import parse_bool, parse_int, parse_properties
from .sections import Section, SectionConfig
from .vlans import VLAN_MAX

Settings = dict[str, str]
# Objects by name: `ZONE`, `ZONE/VNET` or `ZONE/VNET/CIDR`.
Objects = dict[str, Settings]

FILES = {"zone": "sdn/zones.cfg", "vnet": "sdn/vnets.cfg", "subnet": "sdn/subnets.cfg"}
RUNNING = "sdn/running.json"
ZONE_TYPES = ("simple", "vlan", "qinq", "vxlan")
_ZONE = ("nodes", "mtu", "ipam")
KEYS = {
    "simple": (*_ZONE, "dhcp"),
    "vlan": (*_ZONE, "bridge"),
    "qinq": (*_ZONE, "bridge", "tag", "vlan-protocol"),
    "vxlan": (*_ZONE, "peers", "vxlan-port"),
    "vnet": ("zone", "tag", "alias", "vlanaware", "isolate-ports"),
    "subnet": ("vnet", "gateway", "snat", "dhcp-range", "dhcp-dns-server", "dnszoneprefix"),
}
_REQUIRED = {"vlan": "bridge", "qinq": "bridge tag", "vxlan": "peers", "vnet": "zone", "subnet": "vnet"}
_RANGES = {"mtu": (576, 65520), "vxlan-port": (1, 65535), "tag": (1, (1 << 24) - 1)}
# A limit of dnsmasq.
_DHCPV6_PREFIX_MIN = 64
_PATTERNS = {
    "ipam": ("pve", "pve"),
    "dhcp": ("dnsmasq", "dnsmasq"),
    "vlan-protocol": (r"802\.1(q|ad)", "802.1q or 802.1ad"),
    "bridge": (r"[A-Za-z][A-Za-z0-9_.-]{1,14}", "a bridge such as vmbr0"),
    "nodes": (r"[A-Za-z0-9,; -]+", "node names separated by commas"),
    "dnszoneprefix": (r"[A-Za-z0-9][A-Za-z0-9.-]{0,252}", "a DNS name"),
    "alias": (r"[^\x00-\x1f]{1,256}", "one line of up to 256 characters"),
}


@dataclass(frozen=True, slots=True)
class Name:
    zone: str
    vnet: str = ""
    cidr: str = ""

    @classmethod
    def parse(cls, text: str) -> "Name":
        parts = text.split("/", 2)
        for field, part in zip(("zone", "vnet"), parts, strict=False):
            if not re.fullmatch(r"(?!vmbr[0-9])[A-Za-z][A-Za-z0-9]{1,7}", part):
                remedy = "use 2 to 8 letters and digits, starting with a letter but not with vmbr"
                raise InvalidInput(f"invalid {field} name {part!r}", field=field, remedy=remedy)
        try:
            return cls(*parts[:2], *(str(ip_network(cidr.replace("%", "?"))) for cidr in parts[2:]))
        except ValueError as error:
            remedy = "use a network and its prefix length, such as 10.0.0.0/24"
            with suppress(ValueError):
                remedy = f"write it as {ip_network(parts[2].replace('%', '?'), strict=False)}"
            raise InvalidInput(f"invalid subnet: {error}", field="subnet", remedy=remedy) from None

    def __str__(self) -> str:
        return "/".join(filter(None, (self.zone, self.vnet, self.cidr)))

    @property
    def kind(self) -> str:
        return "subnet" if self.cidr else "vnet" if self.vnet else "zone"

    @property
    def id(self) -> str:
        """The ID in the file and in REST paths."""
        return f"{self.zone}-{self.cidr.replace('/', '-')}" if self.cidr else self.vnet or self.zone

    @property
    def parent(self) -> str:
        return f"{self.zone}/{self.vnet}" if self.cidr else self.zone if self.vnet else ""

    @property
    def acl_path(self) -> str:
        return f"/sdn/zones/{self.zone}/{self.vnet}".rstrip("/")


def split(text: str) -> list[str]:
    return re.findall(r"[^\s,;]+", text)


def dhcp_ranges(text: str) -> list[tuple[IPv4Address | IPv6Address, IPv4Address | IPv6Address]]:
    """Parse space-separated ranges, each `FIRST-LAST` or `start-address=FIRST,end-address=LAST`."""
    found = []
    for item in re.sub(r",\s+", ",", text).split():
        first, _, last = item.partition("-")
        if "=" in item:
            ends = parse_properties(item, field="dhcp-range")
            first, last = ends.get("start-address", ""), ends.get("end-address", "")
        found.append((_address(first), _address(last)))
    return found


def _address(text: str) -> IPv4Address | IPv6Address:
    # A scope after % can be any text.
    return ip_address(text.replace("%", "?"))


def is_single_address(cidr: str) -> bool:
    """True for a /32 or /128 subnet. Its guest is reached by a host route, and its gateway is outside it."""
    return ip_network(cidr).num_addresses == 1


def can_have_dhcp(cidr: str) -> bool:
    network = ip_network(cidr)
    return network.num_addresses > 1 and (network.version == 4 or network.prefixlen >= _DHCPV6_PREFIX_MIN)


def _normalised(key: str, value: str) -> str:
    if key in _RANGES:
        return str(parse_int(value, field=key, minimum=_RANGES[key][0], maximum=_RANGES[key][1]))
    if key in ("snat", "vlanaware", "isolate-ports"):
        # Clients expect to read back a 0 that they have set.
        return "1" if parse_bool(value or "1", field=key) else "0"
    if key in _PATTERNS and not re.fullmatch(_PATTERNS[key][0], value):
        raise InvalidInput(f"invalid {key} {value[:80]!r}", field=key, remedy=f"use {_PATTERNS[key][1]}")
    try:
        if key == "dhcp-range":
            return " ".join(f"start-address={first},end-address={last}" for first, last in dhcp_ranges(value))
        if key in ("peers", "gateway", "dhcp-dns-server"):
            return ",".join(str(_address(one)) for one in (split(value) if key == "peers" else [value]))
    except ValueError as error:
        raise InvalidInput(f"invalid {key}: {error}", field=key) from None
    return value


def checked(kind: str, settings: Mapping[str, str]) -> Settings:
    """Validate and normalise the settings of one object, including its `type`."""
    type_, types = settings.get("type", ""), ZONE_TYPES if kind == "zone" else (kind,)
    if type_ not in types:
        raise InvalidInput(f"unsupported {kind} type {type_!r}", field="type", remedy=f"use type={'|'.join(types)}")
    for key in sorted(settings.keys() - {"type", *KEYS[type_]}):
        raise InvalidInput(f"type {type_} does not support {key!r}{did_you_mean(key, KEYS[type_])}", field=key)
    found = {key: text for key, value in settings.items() if (text := _normalised(key, value))}
    for required in sorted(set(_REQUIRED.get(type_, "").split()) - found.keys()):
        raise InvalidInput(f"type {type_} needs {required}", field=required)
    return found


def settings_of(section: Section, repeated: str = "dhcp-range") -> Settings:
    """Return a section's settings. The values of the `repeated` key are joined with spaces."""
    items = " ".join(line.value for line in section.lines if line.key == repeated)
    return {**section, "type": section.type} | ({repeated: items} if items else {})


def with_settings(section: Section, settings: Mapping[str, str], repeated: str = "dhcp-range") -> Section:
    """Return the section with exactly these settings. Each item of the `repeated` key gets its own line."""
    section = section.without(repeated, *(section.keys() - settings.keys()))
    for key in sorted(settings.keys() - {"type", repeated}):
        section = section.set(key, settings[key])
    header, *lines = section.lines
    items = [Line(f"\t{repeated} {one}\n", repeated, one) for one in settings.get(repeated, "").split()]
    return replace(section, lines=(*terminated((header,)), *items, *lines))


def name_of(kind: str, section: Section) -> Name:
    if kind == "subnet":
        zone, _, cidr = section.id.partition("-")
        name = Name.parse(f"{zone}/{section.get('vnet', '')}/{cidr.replace('-', '/')}")
    else:
        name = Name.parse(section.id if kind == "zone" else f"{section.get('zone', '')}/{section.id}")
    if name.id != section.id:
        raise InvalidInput(f"invalid {kind} ID {section.id!r}", remedy=f"write {name.id}")
    return name


def parse(kind: str, content: bytes) -> tuple[Objects, list[Problem]]:
    """Return a file's valid objects and its errors."""
    config = SectionConfig.load(content, FILES[kind])
    objects, problems = {}, list(config.errors)
    for section in config:
        try:
            settings = checked(kind, settings_of(section))
            if (name := str(name_of(kind, section))) in objects:
                raise InvalidInput(f"duplicate {kind} {section.id}")
            objects[name] = settings
        except InvalidInput as error:
            problems.append(section.problem(error, error.field))
    return objects, problems


def check_file(content: bytes, path: str) -> list[Problem]:
    return [problem for kind, known in FILES.items() if known == path for problem in parse(kind, content)[1]]


def conflicts(objects: Objects) -> Iterator[tuple[str, str]]:
    """Yield the setting and description of each inconsistency between objects."""
    tags: dict[tuple[str, str], str] = {}
    networks: dict[str, list[IPv4Network | IPv6Network]] = {}
    for text, settings in objects.items():
        name = Name.parse(text)
        zone = objects.get(name.zone)
        if zone is None or (name.parent and name.parent not in objects):
            yield "vnet" if name.cidr else "zone", f"{name.kind} {name} needs {name.parent} to exist"
        elif name.cidr:
            network = ip_network(name.cidr)
            yield from ((key, f"{name}: {cause}") for key, cause in _subnet_conflicts(network, settings, zone))
            # All simple zones share the node's routing table.
            others = networks.setdefault("" if zone["type"] == "simple" else name.zone, [])
            yield from (("subnet", f"{name} overlaps {other}") for other in others if network.overlaps(other))
            others.append(network)
        elif name.vnet:
            tag = settings.get("tag", "")
            stack = ".".join(filter(None, (zone.get("tag"), tag)))
            if zone["type"] != "qinq" and bool(tag) == (zone["type"] == "simple"):
                yield "tag", f"{name}: a vnet in a {zone['type']} zone {'has no' if tag else 'needs a'} tag"
            elif "bridge" in zone and int(tag or 0) > VLAN_MAX:
                yield "tag", f"{name}: in a {zone['type']} zone, the tag is at most {VLAN_MAX}"
            elif stack and (owner := tags.setdefault((zone.get("bridge", ""), stack), text)) != text:
                yield "tag", f"{name} and {owner} both use tag {stack}"
        elif int(settings.get("tag", 0)) > VLAN_MAX:
            yield "tag", f"{name}: the tag is at most {VLAN_MAX}"
        elif len({":" in peer for peer in split(settings.get("peers", ""))}) > 1:
            yield "peers", f"{name}: peers must be all IPv4 or all IPv6"


def _subnet_conflicts(
    network: IPv4Network | IPv6Network, subnet: Settings, zone: Settings
) -> Iterator[tuple[str, str]]:
    for key in sorted(subnet.keys() & {"gateway", "dhcp-dns-server"}):
        if ip_address(subnet[key]).version != network.version:
            yield key, f"{key} must be an IPv{network.version} address"
    if "gateway" in subnet and ip_address(subnet["gateway"]) not in network and not is_single_address(str(network)):
        yield "gateway", "the gateway is outside the subnet"
    for key in (key for key in ("dhcp-dns-server", "dhcp-range", "snat") if subnet.get(key, "0") != "0"):
        if zone["type"] != "simple" or "gateway" not in subnet:
            yield key, f"{key} needs a subnet with a gateway in a simple zone"
        elif key != "snat" and not can_have_dhcp(str(network)):
            yield key, f"{key} needs more than one address, and in IPv6 a prefix of at least {_DHCPV6_PREFIX_MIN} bits"
    for first, last in dhcp_ranges(subnet.get("dhcp-range", "")):
        if first not in network or last not in network or int(first) > int(last):
            yield "dhcp-range", f"{first}-{last} is not a range within the subnet"


def parse_running(content: bytes) -> Objects:
    """Parse the applied configuration. Raises ConfigError."""
    try:
        stored = msgspec.json.decode(content or b"{}", type=Objects)
        return {name: checked(Name.parse(name).kind, settings) for name, settings in stored.items()}
    except (msgspec.DecodeError, UnicodeError, InvalidInput) as error:
        raise ConfigError(f"{RUNNING} is damaged: {error}", remedy="run 'kvorum sdn apply'") from None


def zones_by_vnet(objects: Objects) -> dict[str, str]:
    return {name.vnet: name.zone for name in map(Name.parse, objects) if name.vnet}
