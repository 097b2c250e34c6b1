"""Fabrics and their nodes: the file in Proxmox VE's format, and its validation.

A fabric is a routed network between nodes. Objects are named `fabric:FABRIC` and `fabric:FABRIC/NODE`.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network, ip_interface

from kvorum.config.problems import Problem, did_you_mean
from kvorum.config.properties import parse_int, parse_properties, render_properties
from kvorum.config.sdn import Objects, Settings, settings_of, with_settings
from kvorum.config.sections import Section, SectionConfig
from kvorum.errors import AlreadyExists, InvalidInput, NotFound
from kvorum.ids import parse_node_name

PATH = "sdn/fabrics.cfg"
# A copy of the file as it was applied. Releases without fabrics could not read them in the zones' applied file.
RUNNING = "sdn/running-fabrics.cfg"
PREFIX = "fabric:"
PROTOCOLS = ("openfabric", "ospf")
# By section type, which is `PROTOCOL_KIND`.
KEYS = {
    "openfabric_fabric": ("ip_prefix", "ip6_prefix", "hello_interval", "csnp_interval"),
    "openfabric_node": ("ip", "ip6", "interfaces"),
    "ospf_fabric": ("ip_prefix", "area"),
    "ospf_node": ("ip", "interfaces"),
}
_INTERFACE_KEYS = {"openfabric": ("name", "ip", "ip6", "hello_multiplier"), "ospf": ("name", "ip", "network_type")}
_RANGES = {"hello_interval": (1, 600), "csnp_interval": (1, 600), "hello_multiplier": (2, 100)}
_PATTERNS = {
    "name": (r"(?!lo$)[A-Za-z][A-Za-z0-9_.-]{1,14}", "an interface such as nic1"),
    "network_type": ("broadcast|point-to-point", "broadcast or point-to-point"),
}
_ADDRESSES = {"ip": IPv4Address, "ip6": IPv6Address}
_WITH_PREFIX = {"ip": IPv4Interface, "ip6": IPv6Interface}
_INTERFACES_MAX = 64


@dataclass(frozen=True, slots=True)
class Name:
    fabric: str
    node: str = ""

    @classmethod
    def parse(cls, text: str) -> "Name":
        fabric, slash, node = text.removeprefix(PREFIX).partition("/")
        if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9-]{0,6}[A-Za-z0-9]", fabric):
            remedy = "use 2 to 8 letters, digits and inner hyphens"
            raise InvalidInput(f"invalid fabric name {fabric[:80]!r}", field="id", remedy=remedy)
        return cls(fabric, slash and parse_node_name(node, field="node_id"))

    def __str__(self) -> str:
        return f"{PREFIX}{self.fabric}/{self.node}".rstrip("/")

    @property
    def kind(self) -> str:
        return "node" if self.node else "fabric"

    @property
    def id(self) -> str:
        """The ID in the file."""
        return f"{self.fabric}_{self.node}".rstrip("_")

    @property
    def parent(self) -> str:
        return PREFIX + self.fabric

    @property
    def acl_path(self) -> str:
        return f"/sdn/fabrics/{self.fabric}"


def interfaces(member: Settings) -> list[Settings]:
    """Parse a node's space-separated interfaces, each `NAME[,KEY=VALUE...]`."""
    items = re.sub(r",\s+(?=(?!name=)\w+=)", ",", member.get("interfaces", "")).split()
    if len(items) > _INTERFACES_MAX:
        raise InvalidInput(f"a node has at most {_INTERFACES_MAX} interfaces in a fabric", field="interfaces")
    return [parse_properties(item, default_key="name", field="interfaces") for item in items]


def networks(fabric: Settings) -> dict[str, IPv4Network | IPv6Network]:
    """Return a fabric's prefixes, by the key of a node's address in them."""
    return {key: ip_interface(fabric[f"{key}_prefix"]).network for key in _ADDRESSES if f"{key}_prefix" in fabric}


def routed_networks(settings: Settings) -> list[IPv4Network | IPv6Network]:
    """Return a fabric's prefixes, or the networks of a node's links."""
    links = [link[key] for link in interfaces(settings) for key in _ADDRESSES if key in link]
    return [*networks(settings).values(), *(ip_interface(one).network for one in links)]


def _checked_value(key: str, value: str, *, needs_prefix: bool) -> str:
    if key in _RANGES:
        return str(parse_int(value, field=key, minimum=_RANGES[key][0], maximum=_RANGES[key][1]))
    if key in _PATTERNS:
        if not re.fullmatch(_PATTERNS[key][0], value):
            raise InvalidInput(f"invalid {key} {value[:80]!r}", field=key, remedy=f"use {_PATTERNS[key][1]}")
        return value
    family = key.removesuffix("_prefix")
    try:
        if key == "area":
            IPv4Address(int(value) if re.fullmatch("[0-9]{1,10}", value) else value)
            return value
        if "%" in value or (needs_prefix and not re.search(r"/[0-9]+$", value)):
            raise ValueError(f"{value[:80]!r} is not an address{' with a prefix length' * needs_prefix}")
        text = str((_WITH_PREFIX if needs_prefix else _ADDRESSES)[family](value))
        address = ip_interface(text).ip
        if address.is_multicast or address.is_loopback:
            raise ValueError(f"{address} is a multicast or loopback address")
        return text
    except ValueError as error:
        raise InvalidInput(f"invalid {key}: {error}", field=key) from None


def _checked_values(owner: str, known: tuple[str, ...], settings: Mapping[str, str], *, needs_prefix: bool) -> Settings:
    for key in sorted(settings.keys() - set(known)):
        raise InvalidInput(f"{owner} does not support {key!r}{did_you_mean(key, known)}", field=key)
    return {key: _checked_value(key, value, needs_prefix=needs_prefix) for key, value in settings.items()}


def _checked_interface(protocol: str, settings: Settings) -> str:
    try:
        found = _checked_values(
            f"an {protocol} interface", _INTERFACE_KEYS[protocol], {"name": ""} | settings, needs_prefix=True
        )
    except InvalidInput as error:
        raise InvalidInput(error.message, field="interfaces") from None
    return render_properties(found)


def checked(kind: str, settings: Mapping[str, str]) -> Settings:
    """Validate and normalise the settings of a fabric or node, including its `protocol`."""
    rest = dict(settings)
    if (protocol := rest.pop("protocol", "")) not in PROTOCOLS:
        remedy = f"use protocol={'|'.join(PROTOCOLS)}"
        raise InvalidInput(f"unsupported protocol {protocol[:80]!r}", field="protocol", remedy=remedy)
    known = KEYS[f"{protocol}_{kind}"]
    links = interfaces({"interfaces": rest.pop("interfaces", "")}) if kind == "node" else []
    found = _checked_values(f"an {protocol} {kind}", known, rest, needs_prefix=kind == "fabric")
    for choices in ([key for key in known if key.startswith("ip")], [key for key in known if key == "area"]):
        if choices and not found.keys() & choices:
            raise InvalidInput(f"an {protocol} {kind} needs {' or '.join(choices)}", field=choices[0])
    if links:
        found["interfaces"] = " ".join(_checked_interface(protocol, one) for one in links)
    return found | {"protocol": protocol}


def object_of(section: Section) -> tuple[Name, Settings]:
    """Return the name and unchecked settings of a section."""
    protocol, _, kind = section.type.rpartition("_")
    name = Name.parse(section.id.replace("_", "/", 1))
    if kind != name.kind:
        raise InvalidInput(
            f"invalid header '{section.type}: {section.id}'", remedy=f"use the type PROTOCOL_{name.kind}"
        )
    settings = settings_of(section, "interfaces") | {"protocol": protocol}
    del settings["type"]
    return name, settings


def parse(content: bytes, path: str = PATH) -> tuple[Objects, list[Problem]]:
    """Return a file's valid objects and its errors."""
    config = SectionConfig.load(content, path)
    objects, problems = {}, list(config.errors)
    for section in config:
        try:
            name, settings = object_of(section)
            if str(name) in objects:
                raise InvalidInput(f"duplicate {name.kind} {section.id}")
            objects[str(name)] = checked(name.kind, settings)
        except InvalidInput as error:
            problems.append(section.problem(error, error.field))
    return objects, problems


def check_file(content: bytes, path: str) -> list[Problem]:
    objects, problems = parse(content, path)
    return problems or [Problem(path, 0, message) for _, message in conflicts(objects)]


def conflicts(objects: Objects) -> Iterator[tuple[str, str]]:
    """Yield the setting and description of each inconsistency between objects."""
    owners: dict[str, str] = {}
    prefixes: dict[IPv4Network | IPv6Network, str] = {}
    for text, settings in objects.items():
        name = Name.parse(text)
        fabric = objects.get(name.parent, {})
        claims = []
        if not name.node:
            for key, network in networks(settings).items():
                clashes = [owner for other, owner in prefixes.items() if other.overlaps(network)]
                yield from ((f"{key}_prefix", f"the prefixes of {text} and {owner} overlap") for owner in clashes)
                prefixes[network] = text
        elif fabric.get("protocol") != settings["protocol"]:
            yield "protocol", f"{text} needs {name.parent} to exist, with the protocol {settings['protocol']}"
        else:
            # The node's addresses are on `lo`, which can be in only one area of each protocol.
            claims = [("node_id", f"{settings['protocol']} on node {name.node}")]
            claims += [("interfaces", f"{one['name']} of node {name.node}") for one in interfaces(settings)]
            for key in _ADDRESSES:
                prefix = networks(fabric).get(key)
                if bool(prefix) != (key in settings):
                    yield key, f"{text} needs {key} if, and only if, the fabric has {key}_prefix"
                elif prefix and ip_interface(settings[key]).ip not in prefix:
                    yield key, f"{text}: {settings[key]} is outside {prefix}"
                elif prefix:
                    claims.append((key, settings[key]))
        for key, claim in claims:
            if claim in owners:
                yield key, f"{owners[claim]} and {text} both use {claim}"
            owners[claim] = text


def edited(content: bytes, name: Name, changes: Mapping[str, str] | None, *, is_new: bool = False) -> bytes:
    """Create or change an object, or delete it if `changes` is None. An empty value removes a setting.

    A fabric's prefix and its nodes' addresses change one at a time, so only applying the file checks that they agree.
    """
    config = SectionConfig.load(content)
    section = config.find(name.id)
    if is_new and section is not None:
        raise AlreadyExists(f"{name} already exists")
    if not is_new and section is None:
        raise NotFound(f"{name} does not exist", remedy="see 'kvorum sdn list'")
    if changes is None:
        if members := [one.id.partition("_")[2] for one in config if one.id.startswith(f"{name.id}_")]:
            raise InvalidInput(
                f"{name} still contains {', '.join(members)}", field="id", remedy="remove its nodes first"
            )
        return config.without(name.id).to_bytes()
    before, problems = parse(content)
    if name.node and name.parent not in before:
        if problems and config.find(name.fabric) is not None:
            raise problems[0].error()
        raise NotFound(f"{name.parent} does not exist", remedy="see 'kvorum sdn list'")
    old = (
        object_of(section)[1]
        if section is not None
        else {"protocol": before[name.parent]["protocol"]}
        if name.node
        else {}
    )
    if "protocol" in old and changes.get("protocol", old["protocol"]) != old["protocol"]:
        raise InvalidInput(f"the protocol of {name.parent} is {old['protocol']}, and cannot change", field="protocol")
    settings = checked(name.kind, {key: value for key, value in {**old, **changes}.items() if value})
    for key, message in sorted(set(conflicts(before | {str(name): settings})) - set(conflicts(before))):
        if name.node or key not in _ADDRESSES:
            raise InvalidInput(message, field=key)
    if section is None:
        section = Section.of(f"{settings['protocol']}_{name.kind}", name.id, {})
    del settings["protocol"]
    return config.with_section(with_settings(section, settings, "interfaces")).to_bytes()
