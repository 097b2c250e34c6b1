"""Pure rendering of the network files that consist of shell variables: wicked, network-scripts and netifrc.

The values come from `NicConfig`, which allows no character that a shell interprets.
"""

import ipaddress
import re
from collections.abc import Iterator, Mapping, Sequence

from agent.hypervisors.lxc.network import NicConfig

from .render import BEGIN, BLOCK, END

# The variables that a NIC's settings replace. Others, such as MTU or ZONE, belong to the user.
_REPLACED = re.compile(
    r"\s*(STARTMODE|ONBOOT|DEVICE|BOOTPROTO|(IPADDR|NETMASK|PREFIX|PREFIXLEN|GATEWAY)(|0|_[12])"
    r"|IPV6(INIT|ADDR|_AUTOCONF|_DEFAULTGW)|DHCPV6C)="
)
_NETIFRC_NIC = re.compile(r"^# net\.(\S+)$", re.MULTILINE)


def with_block(old: str, lines: Sequence[str]) -> str:
    """Return a file with its generated block, also one of Proxmox VE, replaced by `lines` at the end."""
    kept = BLOCK.sub("", "".join(f"{line}\n" for line in old.splitlines()))
    return kept + "".join(f"{line}\n" for line in ([BEGIN, *lines, END] if lines else []))


def ifcfg(old: str, variables: Mapping[str, str]) -> str:
    """Return an ifcfg file with these variables. Empty ones are left out."""
    kept = [line for line in with_block(old, ()).splitlines() if not _REPLACED.match(line)]
    return with_block("\n".join(kept), [f"{name}={value}" for name, value in variables.items() if value])


def wicked_variables(nic: NicConfig) -> dict[str, str]:
    protocol = ("static", "dhcp4", "dhcp6", "dhcp")[nic.uses_dhcp + 2 * (nic.ipv6_method == "dhcp")]
    return {"STARTMODE": "auto", "BOOTPROTO": protocol, "IPADDR_1": nic.ipv4, "IPADDR_2": nic.ipv6}


def wicked_routes(nic: NicConfig) -> list[str]:
    """Return ifroute(5) lines: destination, gateway, netmask and device."""
    return [f"{target} {gateway or '-'} - {nic.name}" for target, gateway in _routes(nic)]


def network_scripts_variables(nic: NicConfig) -> dict[str, str]:
    address, _, prefix = nic.ipv4.partition("/")
    return {
        "DEVICE": nic.name,
        "ONBOOT": "yes",
        "BOOTPROTO": "dhcp" if nic.uses_dhcp else "none",
        "IPADDR": address,
        "PREFIX": prefix,
        "IPV6INIT": "yes" if nic.ipv6 or nic.ipv6_method else "no",
        "IPV6ADDR": nic.ipv6,
        "IPV6_AUTOCONF": "yes" if nic.ipv6_method else "no",
        "DHCPV6C": "yes" if nic.ipv6_method == "dhcp" else "",
    }


def network_scripts_routes(nic: NicConfig, *, is_ipv6: bool) -> list[str]:
    return [
        f"{target}{f' via {gateway}' if gateway else ''} dev {nic.name}"
        for target, gateway in _routes(nic)
        if (":" in target + gateway) == is_ipv6
    ]


def netifrc(old: str, nics: Sequence[NicConfig]) -> str:
    """Return Gentoo's /etc/conf.d/net. The block overrides earlier addresses, and adds to earlier routes."""
    lines = []
    for nic in nics:
        name = re.sub(r"\W", "_", nic.name)
        addresses = filter(None, (nic.ipv4, nic.ipv6, "dhcp" if nic.uses_dhcp else ""))
        lines += [f"# net.{nic.name}", f'config_{name}="' + ("\n".join(addresses) or "null") + '"']
        routes = [
            f"{'-6 ' if ':' in target + gateway else ''}{target}{f' via {gateway}' if gateway else ''}"
            for target, gateway in _routes(nic)
        ]
        if routes:
            lines.append("\n".join([f'routes_{name}="${{routes_{name}:-}}', *routes]) + '"')
    return with_block(old, lines)


def netifrc_nics(text: str) -> set[str]:
    """Return the NICs that the generated block of /etc/conf.d/net configures."""
    return {name for block in BLOCK.finditer(text) for name in _NETIFRC_NIC.findall(block[0]) if "/" not in name}


def _routes(nic: NicConfig) -> Iterator[tuple[str, str]]:
    """Yield destinations and gateways. A gateway outside the NIC's subnet first gets a route of its own."""
    for address, gateway in ((nic.ipv4, nic.gateway4), (nic.ipv6, nic.gateway6)):
        if gateway:
            if not _is_on_link(gateway, address):
                yield f"{gateway}/{128 if ':' in gateway else 32}", ""
            yield "default", gateway


def _is_on_link(gateway: str, address: str) -> bool:
    try:
        host = ipaddress.ip_address(gateway)
        return (host.version == 6 and host.is_link_local) or host in ipaddress.ip_interface(address).network
    except ValueError:
        return False
