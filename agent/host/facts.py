"""Reads the host's time zone, DNS resolvers and network interfaces, and sets the time zone."""

import re
import time
import zoneinfo
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kvorum.errors import InvalidInput

LOCALTIME = Path("/etc/localtime")
TIMEZONE = Path("/etc/timezone")
RESOLV_CONF = Path("/etc/resolv.conf")
_ZONES = "/zoneinfo/"
# Interface aliases that mark vnets, and the links that carry tagged guests on plain bridges.
VNET_ALIAS, VLAN_ALIAS = "kvorum-sdn", "kvorum-vlan"
# Host-side interfaces of guest NICs, as named by libvirt and Kvorum.
_OF_GUESTS = re.compile(r"(?:vnet|tap|macvtap)[0-9]+(?:i[0-9]+)?|(?:veth|fwp)[0-9]+i[0-9]+|(?:ln|pr)_[A-Za-z0-9]+")
_KINDS = {"bridge": "bridge", "bond": "bond", "vlan": "vlan"}
_IPV4, _IPV6 = 2, 10
_UP = 1


@dataclass(frozen=True, slots=True)
class Interface:
    """A host network interface. `ports` lists the members of a bridge or bond, excluding guest interfaces."""

    name: str
    type: str
    is_up: bool
    mtu: int
    ipv4: str = ""
    ipv6: str = ""
    ipv4_gateway: str = ""
    ipv6_gateway: str = ""
    ports: tuple[str, ...] = ()
    vlan_id: int = 0
    vlan_device: str = ""


def timezone(localtime: Path = LOCALTIME, named: Path = TIMEZONE) -> str:
    """Return the host's time zone, such as `Europe/Vienna`, or UTC if none is set."""
    try:
        # Many zone files are links themselves, and the chosen name must read back unchanged.
        for target in (localtime.readlink() if localtime.is_symlink() else "", localtime.resolve()):
            if _ZONES in str(target):
                return str(target).partition(_ZONES)[2]
        return named.read_text().strip() or "UTC"
    except OSError:
        return "UTC"


def set_timezone(zone: str, localtime: Path = LOCALTIME, named: Path = TIMEZONE) -> None:
    """Set the host's time zone, and apply it to this process. Raises InvalidInput or OSError.

    systemd and cron notice the new link themselves.
    """
    target = Path(f"/usr/share{_ZONES}{zone}")
    # Debian's `localtime` zone is a link back to /etc/localtime.
    if zone == "localtime" or zone not in zoneinfo.available_timezones() or not target.is_file():
        raise InvalidInput(
            f"unknown time zone {zone[:64]!r}",
            field="timezone",
            remedy="use a name from 'timedatectl list-timezones', such as Europe/Vienna or UTC",
        )
    link = localtime.with_name(f".{localtime.name}.new")
    link.unlink(missing_ok=True)
    link.symlink_to(target)
    link.replace(localtime)
    if named.exists():
        named.write_text(f"{zone}\n")
    time.tzset()


def parse_resolv_conf(text: str) -> tuple[list[str], str]:
    """Return the name servers in order, and the search domains. As in resolv.conf(5), the last search line wins."""
    servers, search = [], ""
    for line in text.splitlines():
        word, *rest = line.split() or [""]
        if word == "nameserver" and rest:
            servers.append(rest[0])
        elif word in ("search", "domain"):
            search = " ".join(rest)
    return servers, search


def interfaces() -> list[Interface]:
    """List the host's interfaces by name, excluding loopback and guest interfaces. Raises OSError."""
    # Imported lazily because it takes half a second to load.
    from pyroute2 import IPRoute

    with IPRoute() as kernel:
        return describe(list(kernel.get_links()), list(kernel.get_addr()), list(kernel.get_default_routes()))


def describe(links: Sequence[Any], addresses: Sequence[Any], routes: Sequence[Any]) -> list[Interface]:
    """Build interface descriptions from rtnetlink(7) messages."""
    names = {link["index"]: str(link.get_attr("IFLA_IFNAME")) for link in links}
    shown = [link for link in links if _is_listed(names[link["index"]], link.get_attr("IFLA_IFALIAS") or "")]
    gateways = {(one["family"], one.get_attr("RTA_OIF")): str(one.get_attr("RTA_GATEWAY") or "") for one in routes}
    found = []
    for link in shown:
        index, info = link["index"], link.get_attr("IFLA_LINKINFO")
        kind = _KINDS.get(info.get_attr("IFLA_INFO_KIND") if info else "", "eth")
        kind = "vnet" if (link.get_attr("IFLA_IFALIAS") or "").startswith(VNET_ALIAS) else kind
        data = info.get_attr("IFLA_INFO_DATA") if info and kind == "vlan" else None
        found.append(
            Interface(
                names[index],
                kind,
                is_up=bool(link["flags"] & _UP),
                mtu=link.get_attr("IFLA_MTU") or 0,
                ipv4=_address(addresses, index, _IPV4),
                ipv6=_address(addresses, index, _IPV6),
                ipv4_gateway=gateways.get((_IPV4, index), ""),
                ipv6_gateway=gateways.get((_IPV6, index), ""),
                ports=tuple(sorted(names[one["index"]] for one in shown if one.get_attr("IFLA_MASTER") == index)),
                vlan_id=(data.get_attr("IFLA_VLAN_ID") or 0) if data else 0,
                vlan_device=names.get(link.get_attr("IFLA_LINK"), "") if kind == "vlan" else "",
            )
        )
    return sorted(found, key=lambda one: one.name)


def _is_listed(name: str, alias: str) -> bool:
    return alias.startswith(VNET_ALIAS) or not (name == "lo" or alias == VLAN_ALIAS or _OF_GUESTS.fullmatch(name))


def _address(addresses: Sequence[Mapping[str, Any]], index: int, family: int) -> str:
    """Return the interface's first address of this family that is not link-local or host-local."""
    for one in addresses:
        if (one["index"], one["family"]) == (index, family) and one["scope"] < _LINK:
            return f"{one.get_attr('IFA_ADDRESS')}/{one['prefixlen']}"  # type: ignore[attr-defined]
    return ""


# RT_SCOPE_LINK. Addresses with this scope value or a higher one are not routable.
_LINK = 253
