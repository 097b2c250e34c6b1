"""Pure validation of container NICs (`net0: name=eth0,bridge=vmbr0,...`) and conversion to liblxc config.

Each NIC is a veth pair. `PORT_HOOK` attaches its host end, because liblxc would put the container's MTU on the bridge.
"""

import hashlib
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from agent.hypervisors.bridges import Bridge, guest_mtu
from kvorum.config.guest import GuestConfig
from kvorum.config.properties import parse_int, parse_properties
from kvorum.errors import ConfigError, Unsupported
from kvorum.ids import Vmid

_INTERFACE = re.compile(r"[a-zA-Z0-9_.:-]{1,15}")
_MAC = re.compile(r"[0-9a-fA-F][02468aceACE](:[0-9a-fA-F]{2}){5}")
_ADDRESS = re.compile(r"[0-9a-fA-F.:]+(/[0-9]{1,3})?")
# Linux's IFNAMSIZ, excluding the terminating NUL.
_INTERFACE_NAME_MAX = 15
_HOST_OPTIONS = frozenset({"bridge", "tag", "trunks", "rate", "firewall", "link_down"})
# Applies the host options whenever liblxc creates the veth pair, and reports a failure in this file.
PORT_HOOK = "agent.network.container_hook"
PORT_ERROR_FILE = "nic-error"


@dataclass(frozen=True, slots=True)
class NicConfig:
    """A validated container NIC setting (`net0: name=eth0,bridge=vmbr0,...`)."""

    index: int
    name: str
    bridge: str
    hwaddr: str
    host_name: str
    # CIDR; empty when the container configures itself (dhcp, manual, auto).
    ipv4: str = ""
    gateway4: str = ""
    ipv6: str = ""
    gateway6: str = ""
    mtu: int = 0
    uses_dhcp: bool = False
    # `auto` (SLAAC), `dhcp` or empty.
    ipv6_method: str = ""


def interfaces(vmid: Vmid, config: GuestConfig) -> list[NicConfig]:
    """Parse the container's NIC settings, ordered by index."""
    return [_interface(vmid, index, value) for index, value in config.numbered("net").items()]


def _interface(vmid: Vmid, index: int, value: str) -> NicConfig:
    key = f"net{index}"
    properties = parse_properties(value, field=key)
    if properties.get("type", "veth") != "veth":
        raise Unsupported(f"{key}: type {properties['type']} is not supported", remedy="use type=veth")
    bridge = properties.get("bridge", "")
    host_name = f"veth{vmid}i{index}"
    if len(host_name) > _INTERFACE_NAME_MAX:
        raise ConfigError(
            f"{key}: {host_name} is too long for an interface name",
            field=key,
            remedy="use a lower VMID or interface index",
        )
    _check(_INTERFACE, bridge, key, "bridge", "use a value such as bridge=vmbr0")
    ip, ip6 = properties.get("ip", "manual"), properties.get("ip6", "manual")
    interface = NicConfig(
        index=index,
        name=_check(_INTERFACE, properties.get("name", f"eth{index}"), key, "name", "use a value such as name=eth0"),
        bridge=bridge,
        hwaddr=_check(
            _MAC,
            properties.get("hwaddr") or _mac(vmid, index),
            key,
            "hwaddr",
            "use a unicast address such as BC:24:11:00:00:01",
        ),
        host_name=host_name,
        ipv4=""
        if ip in {"manual", "dhcp"}
        else _check(_ADDRESS, ip, key, "ip", "use dhcp, manual or a value such as ip=10.0.0.5/24"),
        ipv6=""
        if ip6 in {"manual", "dhcp", "auto"}
        else _check(_ADDRESS, ip6, key, "ip6", "use a value such as ip6=fd00::5/64"),
        gateway4=properties.get("gw", ""),
        gateway6=properties.get("gw6", ""),
        mtu=parse_int(properties.get("mtu", "0"), field=key, minimum=0, maximum=65_535),
        uses_dhcp=ip == "dhcp",
        ipv6_method=ip6 if ip6 in {"auto", "dhcp"} else "",
    )
    for gateway in filter(None, (interface.gateway4, interface.gateway6)):
        _check(_ADDRESS, gateway, key, "gw", "use an address such as 10.0.0.1")
    return interface


def with_one_gateway(nics: Sequence[NicConfig]) -> Iterator[NicConfig]:
    """Yield the NICs with only the first gateway of each IP version. liblxc fails on a second default route."""
    has_ipv4 = has_ipv6 = False
    for nic in nics:
        yield replace(nic, gateway4="" if has_ipv4 else nic.gateway4, gateway6="" if has_ipv6 else nic.gateway6)
        has_ipv4 |= bool(nic.ipv4 and nic.gateway4)
        has_ipv6 |= bool(nic.ipv6 and nic.gateway6)


def gateway_warnings(nics: Sequence[NicConfig]) -> Iterator[str]:
    for nic, used in zip(nics, with_one_gateway(nics), strict=True):
        if nic != used:
            yield f"net{nic.index}: an earlier NIC has the default route; remove the gateway from one of them"


def differs_on_host_only(old: str, new: str) -> bool:
    """Return whether two NIC settings look the same from inside the container."""
    before, after = parse_properties(old), parse_properties(new)
    return all(before.get(name) == after.get(name) for name in {*before, *after} - _HOST_OPTIONS)


def network_lines(interface: NicConfig, python: str, guest_config: str, bridges: Mapping[str, Bridge]) -> list[str]:
    """Return the liblxc config lines for one NIC."""
    prefix = f"lxc.net.{interface.index}"
    hook = [python, "-P", "-m", PORT_HOOK, guest_config, f"net{interface.index}", interface.host_name]
    lines = [
        f"{prefix}.type = veth",
        f"{prefix}.veth.pair = {interface.host_name}",
        f"{prefix}.name = {interface.name}",
        f"{prefix}.hwaddr = {interface.hwaddr.lower()}",
        f"{prefix}.script.up = {shlex.join(hook)}",
        f"{prefix}.mtu = {guest_mtu(f'net{interface.index}', interface.bridge, interface.mtu, bridges)}",
    ]
    if interface.ipv4:
        lines.append(f"{prefix}.ipv4.address = {interface.ipv4}")
    if interface.ipv6:
        lines.append(f"{prefix}.ipv6.address = {interface.ipv6}")
    if interface.ipv4 and interface.gateway4:
        lines.append(f"{prefix}.ipv4.gateway = {interface.gateway4}")
    if interface.ipv6 and interface.gateway6:
        lines.append(f"{prefix}.ipv6.gateway = {interface.gateway6}")
    # `link_down` acts on the host's end, which the container cannot bring up.
    return [*lines, f"{prefix}.flags = up"]


def _mac(vmid: Vmid, index: int) -> str:
    """Derive a stable MAC address with Proxmox VE's prefix for a NIC that has none configured."""
    digest = hashlib.sha256(f"kvorum {vmid} net{index}".encode()).digest()
    return "BC:24:11:" + ":".join(f"{byte:02X}" for byte in digest[:3])


def _check(pattern: re.Pattern[str], value: str, key: str, name: str, remedy: str) -> str:
    if not pattern.fullmatch(value):
        raise ConfigError(f"{key}: invalid value {name}={value!r}", field=key, remedy=remedy)
    return value
