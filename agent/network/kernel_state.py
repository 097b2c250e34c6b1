"""Records the kernel's interfaces, addresses and routes, and restores them without ifupdown2."""

from collections.abc import Collection, Iterator
from typing import Any

import msgspec

from kvorum.errors import KvorumError

from . import links

Row = dict[str, Any]


class KernelState(msgspec.Struct):
    # Rows of `ip -json -details address` by interface name, and of `ip -json -details route`.
    interfaces: dict[str, Row] = {}
    routes: list[Row] = []


async def record(names: Collection[str]) -> KernelState:
    """Return the state of the named interfaces."""
    rows = {row["ifname"]: row for row in await links.query("address", "show") if row["ifname"] in names}
    for name, row in rows.items():
        row["disable_ipv6"] = links.ipv6_option(name, "disable_ipv6")
    routes = [
        row | {"dst": row["dst"].replace("default", everything)}
        for family, everything in (("-4", "0.0.0.0/0"), ("-6", "::/0"))
        for row in await links.query(family, "route", "show")
        if row.get("dev") in names
    ]
    return KernelState(rows, routes)


def link_commands(saved: KernelState, now: KernelState) -> Iterator[str]:
    """Yield the `ip` commands that bring back missing interfaces, and the ports, MTU and state of all."""
    for name, row in sorted(saved.interfaces.items(), key=lambda item: "link" in item[1]):
        if name not in now.interfaces and (kind := _kind(row)):
            yield f"link add name {name} address {row['address']} {kind}"
    for name, row in saved.interfaces.items():
        current = now.interfaces.get(name, {})
        is_moved = row.get("master") != current.get("master")
        if is_moved:
            # A bond accepts only ports that are down.
            if row.get("linkinfo", {}).get("info_slave_kind") == "bond":
                yield f"link set dev {name} down"
            yield f"link set dev {name} " + (f"master {row['master']}" if "master" in row else "nomaster")
        if row["mtu"] != current.get("mtu"):
            yield f"link set dev {name} mtu {row['mtu']}"
    for name, row in sorted(saved.interfaces.items(), key=lambda item: "link" in item[1]):
        current = now.interfaces.get(name, {})
        if "UP" in row["flags"] and (
            "UP" not in current.get("flags", ()) or row.get("master") != current.get("master")
        ):
            yield f"link set dev {name} up"


def _kind(row: Row) -> str:
    data = row.get("linkinfo", {}).get("info_data", {})
    match row.get("linkinfo", {}).get("info_kind"):
        case "bridge":
            return "type bridge" + (" vlan_filtering 1" if data.get("vlan_filtering") else "")
        case "bond":
            return f"type bond mode {data['mode']} miimon {data['miimon']}"
        case "vlan":
            return f"link {row['link']} type vlan id {data['id']}"
    return ""


def address_commands(saved: KernelState, now: KernelState) -> Iterator[str]:
    """Yield the `ip` commands that move the saved addresses back to their interfaces."""
    wanted, present = _addresses(saved), _addresses(now)
    for (name, cidr), info in wanted.items():
        if (name, cidr) not in present:
            yield from (
                f"address del {cidr} dev {at}" for at, one in present if one == cidr and (at, one) not in wanted
            )
            # An IPv4 lease gets no lifetime: without a client to renew it, the host would drop off the network later.
            expires = info["family"] == "inet6" and info.get("dynamic")
            lifetime = f" valid_lft {info['valid_life_time']} preferred_lft {info['preferred_life_time']}"
            yield f"address add {cidr} dev {name}{lifetime if expires else ''}"


def lost_by_new_ports(saved: KernelState, now: KernelState) -> Iterator[tuple[str, str]]:
    """Yield the name and each permanent address of interfaces that became ports, unless the address has moved."""
    present = {cidr for _, cidr in _addresses(now)}
    for (name, cidr), info in _addresses(saved).items():
        is_new_port = "master" in now.interfaces.get(name, {}) and "master" not in saved.interfaces[name]
        if is_new_port and not info.get("dynamic") and cidr not in present:
            yield name, cidr


def _addresses(state: KernelState) -> dict[tuple[str, str], Row]:
    return {
        (name, f"{info['local']}{' peer ' + info['address'] if 'address' in info else ''}/{info['prefixlen']}"): info
        for name, row in state.interfaces.items()
        for info in row.get("addr_info", ())
        if info.get("scope") == "global" and not info.get("temporary") and not _is_kernel_slaac(info)
    }


def _is_kernel_slaac(info: Row) -> bool:
    """True for an address that the kernel configures again by itself. Those of dhcpcd have `noprefixroute`."""
    return bool(info.get("mngtmpaddr")) and not info.get("noprefixroute")


def route_commands(saved: KernelState, now: KernelState) -> Iterator[str]:
    """Yield the `ip` commands that add the missing routes. Those without a gateway come first, as others need them."""
    present = {(row["dst"], row.get("gateway"), row["dev"]) for row in now.routes}
    for row in sorted(saved.routes, key=lambda row: "gateway" in row):
        is_automatic = row.get("protocol") in ("kernel", "ra")
        if not is_automatic and (row["dst"], row.get("gateway"), row["dev"]) not in present:
            words = {"via": row.get("gateway"), "dev": row["dev"], "metric": row.get("metric")}
            options = " ".join(f"{key} {value}" for key, value in words.items() if value)
            yield f"route replace {row['dst']} {options}{' onlink' if 'onlink' in row.get('flags', ()) else ''}"


async def restore(saved: KernelState, others: Collection[str]) -> list[str]:
    """Restore whatever is missing of `saved`, continuing after failures. Returns a message for each step.

    `others` are further interfaces that may have taken the addresses.
    """
    messages = []
    for plan in (link_commands, address_commands, route_commands):
        for command in plan(saved, await record({*saved.interfaces, *others})):
            try:
                await links.batch("ip", [command])
                messages.append(f"restored with 'ip {command}'")
            except KvorumError as error:
                messages.append(str(error))
        # ifupdown2 disables IPv6 on bridge ports.
        for name, row in saved.interfaces.items():
            links.set_ipv6_option(name, "disable_ipv6", row["disable_ipv6"])
    return messages
