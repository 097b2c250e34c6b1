"""Pure conversion of Proxmox VE's SDN files to the zones, vnets, subnets, fabrics and addresses that Kvorum supports."""

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_network

import msgspec

from agent.network.sdn import addresses, plan
from agent.network.sdn.addresses import Address
from kvorum._internal import fabrics
from kvorum.config import Section, SectionConfig, sdn
from kvorum.errors import InvalidInput, KvorumError

from .pve_report import Item, Report

# The built-in IPAM's file in current and in older releases.
IPAM_FILES = ("sdn/pve-ipam-state.json", "priv/ipam.db")
UNSUPPORTED_FILES = {
    "sdn/controllers.cfg": "EVPN, BGP and IS-IS controllers are not supported",
    "sdn/ipams.cfg": "only the built-in IPAM is supported",
    "sdn/dns.cfg": "DNS registration is not supported",
}
# Without one of these, guests would be connected differently, so the object is left out instead.
_ESSENTIAL = {"type", "zone", "vnet", "tag", "bridge", "peers", "nodes", "vlanaware", "isolate-ports", "gateway"}
_ESSENTIAL |= {"vlan-protocol"}


class _Assignment(msgspec.Struct):
    mac: str = ""
    vmid: int = 0
    gateway: int = 0


class _Subnet(msgspec.Struct):
    ips: dict[str, _Assignment] = {}


class _Zone(msgspec.Struct):
    subnets: dict[str, _Subnet] = {}


class _Ipam(msgspec.Struct):
    zones: dict[str, _Zone] = {}


def convert(files: Mapping[str, bytes], report: Report) -> tuple[dict[str, bytes], dict[str, str]]:
    """Return the SDN files without what is not supported, and the reason for each vnet that is left out."""
    converted, objects = {}, sdn.Objects()
    # By kind and ID.
    skipped: dict[tuple[str, str], str] = {}
    for kind, path in sdn.FILES.items():
        source, result = SectionConfig.load(files.get(path, b""), path), SectionConfig()
        # A file with syntax errors stays as it is, and stops the import.
        if not source.sections or source.errors:
            continue
        for section in source:
            parent = next((skipped.get((key, section[key])) for key in ("zone", "vnet") if key in section), None)
            try:
                if parent:
                    raise InvalidInput(parent)
                name, settings = _supported(kind, section, objects, report[path])
                objects[str(name)] = settings
                result = result.with_section(sdn.with_settings(Section.of(section.type, name.id, {}), settings))
            except InvalidInput as error:
                skipped[kind, section.id] = error.message
                report[path].errors.append(f"{kind} {section.id} is not imported: {error.message}")
        converted[path] = result.to_bytes()
    return converted, {id_: reason for (kind, id_), reason in skipped.items() if kind == "vnet"}


def _supported(kind: str, section: Section, objects: sdn.Objects, item: Item) -> tuple[sdn.Name, sdn.Settings]:
    """Return an object without the optional settings that cannot apply. Raises InvalidInput for an essential one."""
    if section.type == "evpn":
        raise InvalidInput("EVPN zones are not supported")
    if "fabric" in section:
        raise InvalidInput("a zone cannot name a fabric; list the nodes' addresses in it as peers instead")
    name = sdn.name_of(kind, replace(section, id=_normalised_subnet_id(section.id)) if kind == "subnet" else section)
    parents = {one: objects[one] for one in (name.zone, name.parent) if one in objects and one != str(name)}
    settings, dropped = sdn.settings_of(section), []
    while True:
        try:
            checked = sdn.checked(kind, settings)
            for key, message in sdn.conflicts(parents | {str(name): checked}):
                raise InvalidInput(message, field=key)
        except InvalidInput as error:
            if error.field not in settings.keys() - _ESSENTIAL:
                raise
            del settings[error.field]
            dropped.append(f"{kind} {section.id} is imported without '{error.field}': {error.message}")
        else:
            item.warnings += dropped
            return name, checked


def _normalised_subnet_id(text: str) -> str:
    """Proxmox VE keeps an IPv6 prefix as it was typed."""
    zone, _, cidr = text.partition("-")
    with suppress(ValueError):
        return f"{zone}-{str(ip_network(cidr.replace('-', '/'))).replace('/', '-')}"
    return text


def merged_fabrics(
    content: bytes, before: bytes, renamed: Mapping[str, str], nodes: Collection[str], item: Item
) -> bytes:
    """Add the supported fabrics and their nodes to this cluster's file."""
    source = SectionConfig.load(content, fabrics.PATH)
    item.conflicts += map(str, source.errors)
    known = fabrics.parse(before)[0]
    result = before
    for section in sorted(source, key=lambda one: one.type.endswith("_node")):
        try:
            name, settings = fabrics.object_of(section)
            name = replace(name, node=renamed.get(name.node, name.node))
            if name.node and name.node not in nodes:
                raise InvalidInput(f"this cluster has no node '{name.node}' (use --node)")
            if known.get(str(name)) != fabrics.checked(name.kind, settings):
                result = fabrics.edited(result, name, settings, is_new=True)
        except KvorumError as error:
            item.errors.append(f"{section.type} {section.id} is not imported: {error.message}")
    if result != before:
        item.warnings.append("pending: check the names of the interfaces, then run 'kvorum sdn apply'")
    return result


def objects_of(files: Mapping[str, bytes]) -> sdn.Objects:
    parsed = (sdn.parse(kind, files.get(path, b""))[0] for kind, path in sdn.FILES.items())
    return {name: settings for objects in parsed for name, settings in objects.items()}


def merged_addresses(content: bytes, before: bytes, objects: sdn.Objects, item: Item) -> bytes:
    """Add the IPAM's assignments to the address file, so that guests keep their DHCP addresses."""
    try:
        ipam = msgspec.json.decode(content.removeprefix(b"\xef\xbb\xbf"), type=_Ipam, strict=False)
    except (msgspec.DecodeError, UnicodeError) as error:
        item.conflicts.append(f"invalid IPAM state: {error}; correct it, or remove it from the copy")
        return before
    known = original = addresses.parse(before)
    for vnet, ip, one in _assignments(ipam, objects):
        place = vnet.bridge, one.mac.lower(), ":" in ip
        if one.mac and any((other.vnet, other.mac, ":" in other.ip) == place for other in known):
            continue
        try:
            known = addresses.reserve(known, vnet, Address(vnet.bridge, ip, one.mac, one.vmid))
        except KvorumError as error:
            item.warnings.append(f"{ip} is not imported: {error.message}")
    return before if known == original else msgspec.json.encode(known)


def _assignments(ipam: _Ipam, objects: sdn.Objects) -> Iterator[tuple[plan.Vnet, str, _Assignment]]:
    vnets = {(vnet.name.zone, cidr): vnet for vnet in plan.vnets(objects).values() for cidr in vnet.subnets}
    for zone_name, zone in ipam.zones.items():
        for cidr, subnet in zone.subnets.items():
            with suppress(ValueError, KeyError):
                vnet = vnets[zone_name, str(ip_network(cidr))]
                yield from ((vnet, ip, one) for ip, one in subnet.ips.items() if not one.gateway)
