"""Pure decisions about the host's network: which NICs, and which addresses a DHCP server or router offered."""

import ipaddress
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from kvorum.errors import InvalidInput

from .answers import Addresses, Filter


@dataclass(frozen=True)
class Nic:
    name: str
    mac: str
    has_link: bool = False
    # False if the driver made the address up.
    has_own_mac: bool = True
    # From udev.
    properties: Mapping[str, str] = field(default_factory=dict, repr=False)

    @property
    def summary(self) -> str:
        link = "link up" if self.has_link else "no link"
        return f"{self.name}  {self.mac}  {link}  {self.properties.get('ID_NET_DRIVER', '')}".strip()


@dataclass(frozen=True)
class Network:
    # More than one form a bond.
    ports: tuple[Nic, ...]
    addresses: Addresses
    bond_mode: str = ""
    vlan: int = 0
    # The pinned names and the permanent MAC addresses of all NICs, by their name in the installer.
    names: Mapping[str, str] = field(default_factory=dict)
    macs: Mapping[str, str] = field(default_factory=dict)

    @property
    def port_names(self) -> list[str]:
        return [self.names.get(port.name, port.name) for port in self.ports]

    @property
    def interface(self) -> str:
        """The interface that has the host's address."""
        return f"vmbr0.{self.vlan}" if self.vlan else "vmbr0"

    @property
    def summary(self) -> str:
        ports = " and ".join(port.name for port in self.ports)
        return f"{self.addresses.cidr} on {self.interface}, {'bond of' if self.bond_mode else 'port'} {ports}"

    @property
    def url(self) -> str:
        address = self.addresses.cidr.ip
        return f"https://[{address}]:8006/" if address.version == 6 else f"https://{address}:8006/"


def select_nics(nics: Sequence[Nic], wanted: Filter | None, *, is_bond: bool) -> tuple[Nic, ...]:
    """Return the NICs that the answer file selects: one, or several for a bond."""
    found = tuple(nic for nic in nics if wanted is None or wanted.matches(nic.properties))
    linked = tuple(nic for nic in found if nic.has_link)
    # Files for Proxmox VE often have the pattern "*".
    if wanted and not is_bond and len(linked) == 1:
        return linked
    if not found or (len(found) > 1) != is_bond:
        choices = (f"{nic.name} (ID_NET_NAME_MAC {nic.properties.get('ID_NET_NAME_MAC', 'unknown')})" for nic in nics)
        raise InvalidInput(
            f"network.filter selects {len(found) or 'no'} NICs, but must select {'two or more' if is_bond else 'one'}",
            remedy=f"set filter.ID_NET_NAME to match among: {', '.join(choices) or 'none found'}",
        )
    return found


def first_with_link(nics: Sequence[Nic]) -> Nic:
    if not nics:
        raise InvalidInput("this machine has no NIC that Linux supports", remedy="add one")
    return next((nic for nic in nics if nic.has_link), nics[0])


def read_lease(text: str) -> Addresses | None:
    """Return the last lease in a file of dhclient."""
    values = dict(re.findall(r"(?m)^ +(?:option )?(\S+) (.*);$", text.rpartition("lease {")[2]))
    try:
        cidr = ipaddress.ip_interface(f"{values['fixed-address']}/{values['subnet-mask']}")
        routers, dns = (
            tuple(map(ipaddress.ip_address, filter(None, values.get(key, "").split(","))))
            for key in ("routers", "domain-name-servers")
        )
    except (KeyError, ValueError):
        return None
    return Addresses(cidr, routers[0] if routers else None, dns)


def read_advertised(addresses: Sequence[Mapping[str, Any]], routes: Sequence[Mapping[str, Any]]) -> Addresses | None:
    """Return what an IPv6 router advertised, from a NIC's addresses and default routes in `ip -6 -json`."""
    gateway = next((ipaddress.ip_address(route["gateway"]) for route in routes if "gateway" in route), None)
    for address in addresses:
        if address.get("scope") == "global" and not address.get("temporary"):
            return Addresses(ipaddress.ip_interface(f"{address['local']}/{address['prefixlen']}"), gateway)
    return None
