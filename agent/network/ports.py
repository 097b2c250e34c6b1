"""Puts the host side of a guest NIC on its bridge and VLAN."""

import asyncio
import contextlib
import fcntl
import json
import re
import secrets
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from pathlib import Path

from agent.host.facts import VNET_ALIAS
from kvorum.config.properties import parse_bool, parse_int
from kvorum.config.vlans import VLAN_MAX, parse_ranges
from kvorum.errors import KvorumError, NotFound, Refused
from kvorum.node import AGENT_SOCKET, write_atomically

from . import links, ovs, vlans

# The options of each configured port, from which `reattach` works without the cluster store.
RECORDS = AGENT_SOCKET.with_name("ports")
_BURST_BYTES = 1 << 20
# The master of every port of Open vSwitch.
_OVS_DATAPATH = "ovs-system"
# The `addr_assign_type` of an interface whose MAC address was set explicitly.
_ADDRESS_IS_SET = "3"


@contextlib.asynccontextmanager
async def _locked() -> AsyncIterator[None]:
    """Serialise the agent, container hooks and network reloads, which share the per-VLAN bridges."""
    RECORDS.mkdir(parents=True, exist_ok=True)
    with (RECORDS / ".lock").open("w") as file:
        while True:
            with contextlib.suppress(BlockingIOError):
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            await asyncio.sleep(0.02)
        yield


async def attach(port: str, options: Mapping[str, str]) -> None:
    """Apply a NIC's options to its host interface, which is down while its VLANs change."""
    async with _locked():
        await _attach(port, options)


async def release(port: str) -> None:
    """Stop repairing a VM's interface, and take it off the bridges that libvirt cannot move it from."""
    async with _locked():
        is_on_ovs = "ovs" in _record(port)
        (RECORDS / port).unlink(missing_ok=True)
        if is_on_ovs:
            await ovs.disconnect(port)
        elif links.attribute(port, "master/ifalias") == vlans.ALIAS:
            await links.batch("ip", [f"link set dev {port} nomaster"])


async def check(name: str, options: Mapping[str, str]) -> None:
    """Raise the error for which `attach` would refuse these options. Changes nothing."""
    bridge = options["bridge"]
    tag, _, is_ovs = await _checked(name, options)
    if tag and not is_ovs and not links.is_vlan_aware(bridge):
        await _uplink_commands(bridge, tag)


async def _checked(port: str, options: Mapping[str, str]) -> tuple[int, Sequence[str], bool]:
    """Return a NIC's tag and trunks, and whether its bridge is one of Open vSwitch."""
    bridge = options["bridge"]
    tag = parse_int(options.get("tag", "0"), field="tag", minimum=0, maximum=VLAN_MAX)
    trunks = parse_ranges(options.get("trunks", ""), "trunks")
    is_ovs = await _is_open_vswitch(port, bridge)
    if trunks and not is_ovs and not links.is_vlan_aware(bridge):
        raise Refused(f"{port}: trunks need a VLAN-aware bridge", remedy=f"make {bridge} VLAN-aware")
    # The bridge of that VLAN would be outside the vnet's firewall. A guest that is already on it stays connected.
    is_plain_vnet = links.attribute(bridge, "ifalias").startswith(VNET_ALIAS) and not links.is_vlan_aware(bridge)
    if tag and is_plain_vnet and links.master(port) != vlans.derived_name(bridge, f"v{tag}"):
        raise Refused(
            f"{port}: a tag needs a VLAN-aware vnet", remedy=f"remove the tag, or set vlanaware=1 on {bridge}"
        )
    return tag, trunks, is_ovs


async def _attach(port: str, options: Mapping[str, str]) -> None:
    bridge, previous = options["bridge"], _record(port)
    tag, trunks, is_ovs = await _checked(port, options)
    # Otherwise the node would send and accept IPv6 and ARP packets on the port itself.
    links.set_ipv6_option(port, "disable_ipv6", "1")
    links.ignore_foreign_arp(port)
    if is_ovs or "ovs" in previous or links.master(port) == _OVS_DATAPATH:
        await links.batch("ip", [f"link set dev {port} down"])
        await ovs.disconnect(port)
    # A guest that an older release started has put its own MTU on the port, and thereby on the bridge.
    is_distorting = "mtu" in options and links.attribute(port, "mtu") == options["mtu"] and not previous
    if links.master(port) and (is_ovs or is_distorting):
        await links.batch("ip", [f"link set dev {port} down nomaster"])
    state = {}
    if is_ovs:
        is_filtered = parse_bool(options.get("firewall", "0"), field="firewall")
        await links.batch("ip", _mtu_commands(port, bridge))
        await ovs.connect(port, bridge, ovs.vlan_columns(tag, trunks), is_filtered=is_filtered)
        state["ovs"] = ovs.filter_names(port)[1] if is_filtered else port
    else:
        await _join_linux_bridge(port, bridge, tag, trunks)
        if _isolates(bridge) or previous.get("attachment", "").endswith(vlans.ISOLATED_SUFFIX):
            await links.batch("bridge", [f"link set dev {port} isolated {'on' if _isolates(bridge) else 'off'}"])
    # libvirt applies `rate` and `link_down` for VMs, but Open vSwitch resets the rate of a port that it takes over.
    is_container = port.startswith("veth")
    if (is_container or state.get("ovs") == port) and ("rate" in options or "rate" in previous):
        rate = float(options.get("rate", 0))
        await links.batch("tc", rate_limit(port, rate))
        if rate and state.get("ovs") == port:
            await ovs.limit_ingress(port, _bytes_per_s(rate), _BURST_BYTES)
    is_down = is_container and parse_bool(options.get("link_down", "0"), field="link_down")
    await links.batch("ip", [f"link set dev {port} {'down' if is_down else 'up'}"])
    state |= {"ifindex": links.attribute(port, "ifindex"), "attachment": _attachment(port, bridge)}
    kept = {key: value for key, value in options.items() if key != "ovs"}
    write_atomically(RECORDS / port, json.dumps(kept | state).encode())


async def _is_open_vswitch(port: str, bridge: str) -> bool:
    """Tell an Open vSwitch bridge from a Linux bridge. Raises for any other interface, such as a bond."""
    if not links.exists(bridge):
        raise NotFound(f"{port}: this node has no bridge {bridge}", remedy="see 'kvorum network list'")
    if re.fullmatch(ovs.FILTER_BRIDGE, bridge):
        raise Refused(f"{port}: {bridge} belongs to another guest", remedy="see 'kvorum network list'")
    if not links.is_bridge(bridge) and not await ovs.is_bridge(bridge):
        raise Refused(f"{port}: {bridge} is not a bridge", remedy="see 'kvorum network list'")
    return not links.is_bridge(bridge)


def _mtu_commands(port: str, bridge: str) -> list[str]:
    """Give a port its bridge's MTU, because a bridge adopts the smallest one of its ports."""
    mtu = links.attribute(bridge, "mtu")
    return [f"link set dev {port} mtu {mtu}"] if mtu != links.attribute(port, "mtu") else []


def _address_commands(port: str, bridge: str) -> list[str]:
    """Pin a bridge's MAC address if guests would change it, because a bridge adopts the lowest one of its ports.

    `hwaddress` is not enough: ifupdown2 does not set an address that the bridge has already adopted.
    """
    address = links.attribute(bridge, "address")
    is_pinned = links.attribute(bridge, "addr_assign_type") == _ADDRESS_IS_SET
    if is_pinned or (_uplinks(bridge) and address < links.attribute(port, "address")):
        return []
    address = address if address.strip("0:") else f"02:{secrets.token_bytes(5).hex(':')}"
    return [f"link set dev {bridge} address {address}"]


async def _join_linux_bridge(port: str, bridge: str, tag: int, trunks: Sequence[str]) -> None:
    is_aware = links.is_vlan_aware(bridge)
    target = await _vlan_bridge(bridge, tag) if tag and not is_aware else bridge
    is_moving = is_aware or links.master(port) != target
    commands = [f"link set dev {port} {change}" for change in ("down", "nomaster") if is_moving]
    if target == bridge:
        commands[:0] = _address_commands(port, bridge)
    commands += _mtu_commands(port, bridge)
    await links.batch("ip", commands + [f"link set dev {port} master {target}"] * is_moving)
    if is_aware:
        default = int(links.attribute(bridge, "bridge/default_pvid"))
        await links.batch("bridge", vlans.membership(port, tag, trunks, default))


def _uplinks(bridge: str) -> list[str]:
    return [port for port in links.ports(bridge) if not re.match(links.GUEST_PORT, port)]


def _bytes_per_s(megabytes_per_s: float) -> int:
    return max(1024, round(megabytes_per_s * (1 << 20)))


def rate_limit(port: str, megabytes_per_s: float) -> list[str]:
    """Return the `tc` commands that limit both directions, or remove the limit if it is 0."""
    # Deleting a missing qdisc is an error, so each one is created first.
    commands = [f"qdisc replace dev {port} root pfifo", f"qdisc del dev {port} root"]
    commands += [f"qdisc replace dev {port} ingress", f"qdisc del dev {port} ingress"]
    if megabytes_per_s:
        limit = f"rate {_bytes_per_s(megabytes_per_s)}bps burst {_BURST_BYTES}"
        commands += [
            f"qdisc add dev {port} root tbf {limit} latency 25ms",
            f"qdisc add dev {port} ingress",
            f"filter add dev {port} parent ffff: protocol all u32 match u32 0 0 police {limit} mtu 128kb drop",
        ]
    return commands


async def _uplink_commands(bridge: str, tag: int) -> list[str]:
    existing = [row for row in await links.query("address", "show", "type", "vlan") if "linkinfo" in row]
    return vlans.tagged_uplinks(bridge, tag, _uplinks(bridge), existing)


async def _vlan_bridge(bridge: str, tag: int) -> str:
    """Create the bridge that carries one VLAN of a plain bridge, and return its name."""
    name = vlans.derived_name(bridge, f"v{tag}")
    commands = await _uplink_commands(bridge, tag)
    if not links.exists(name):
        await links.add_transit_bridge(name, links.attribute(bridge, "mtu"), vlans.ALIAS)
    await links.batch("ip", [*commands, f"link set dev {name} up"])
    return name


def _record(port: str) -> dict[str, str]:
    try:
        record: dict[str, str] = json.loads(Path(RECORDS, port).read_bytes())
    except FileNotFoundError:
        return {}
    return record if record["ifindex"] == links.attribute(port, "ifindex") else {}


def _attachment(port: str, bridge: str) -> str:
    return f"{links.master(port)} {links.is_vlan_aware(bridge)}" + vlans.ISOLATED_SUFFIX * _isolates(bridge)


def _isolates(bridge: str) -> bool:
    alias = links.attribute(bridge, "ifalias")
    return alias.startswith(VNET_ALIAS) and alias.endswith(vlans.ISOLATED_SUFFIX)


def guest_ports() -> dict[str, dict[str, str]]:
    """Return the options of each running guest's interface that belongs on a bridge."""
    names = [path.name for path in links.SYSFS.iterdir() if re.match(links.GUEST_PORT, path.name)]
    found = {name: _record(name) or {"bridge": links.master(name)} for name in names if not links.is_bridge(name)}
    return {name: options for name, options in found.items() if options["bridge"] not in ("", _OVS_DATAPATH)}


def is_attached(port: str) -> bool:
    return bool(links.master(port)) or "ovs" in _record(port)


def _has_smaller_mtu(port: str, bridge: str) -> bool:
    """True after the bridge's MTU was raised. Ports do not follow it down, or they would hold it there."""
    return int(links.attribute(port, "mtu") or 0) < int(links.attribute(bridge, "mtu") or 0)


def _is_misplaced(port: str, options: Mapping[str, str], on_ovs: Collection[str]) -> bool:
    """True if a port or its bridge has changed since it was attached. `on_ovs` is from `ovs.owners`."""
    bridge = options["bridge"]
    if not links.is_bridge(bridge) and (options.get("ovs") not in on_ovs or _has_smaller_mtu(port, bridge)):
        return True
    return options.get("attachment", _attachment(port, bridge)) != _attachment(port, bridge)


async def _restore(port: str, options: Mapping[str, str], *, is_misplaced: bool) -> str:
    """Attach a port again, or only let it follow its bridge's MTU. Returns the error, if any."""
    try:
        if is_misplaced:
            await _attach(port, options)
        elif _has_smaller_mtu(port, options["bridge"]):
            await links.batch("ip", _mtu_commands(port, options["bridge"]))
    except KvorumError as error:
        # The port may now be in the wrong VLAN, and without a bridge it would reach the node unfiltered.
        with contextlib.suppress(KvorumError):
            await links.batch("ip", [f"link set dev {port} down", f"link set dev {port} nomaster"])
        return str(error)
    return ""


async def _ovs_owners() -> dict[str, str] | None:
    """Return `ovs.owners`, or None while Open vSwitch is stopped. Its failure must not affect Linux bridges."""
    with contextlib.suppress(KvorumError):
        return await ovs.owners() if ovs.is_running() else None
    return None


async def reattach(before: Mapping[str, Mapping[str, str]]) -> list[str]:
    """Restore guest ports after bridges have changed, and return the failures. `before` is from `guest_ports`."""
    problems = []
    async with _locked():
        on_ovs = await _ovs_owners()
        for port, options in {**before, **guest_ports()}.items():
            if links.exists(port) and not ("ovs" in options and on_ovs is None):
                # The bridge of one VLAN also follows the uplinks of its plain bridge.
                is_elsewhere = links.is_bridge(options["bridge"]) and links.master(port) != options["bridge"]
                is_misplaced = is_elsewhere or _is_misplaced(port, options, on_ovs or ())
                problems.append(await _restore(port, options, is_misplaced=is_misplaced))
        await _remove_unused_vlan_bridges()
    return list(filter(None, problems))


async def repair() -> dict[str, str]:
    """Put back the ports that another program has moved, and remove the Open vSwitch ports of stopped guests.

    Returns the ports that were misplaced, each with the error that keeps it detached or an empty string.
    """
    results = {}
    async with _locked():
        on_ovs = await _ovs_owners()
        records, changed = await asyncio.to_thread(_survey, on_ovs)
        for name, owner in (on_ovs or {}).items():
            if not links.exists(owner) or (owner in records and records[owner].get("ovs") != name):
                await ovs.disconnect(owner)
        for port, is_misplaced in changed.items():
            error = await _restore(port, records[port], is_misplaced=is_misplaced)
            if is_misplaced and links.exists(port):
                results[port] = error
        if results:
            await _remove_unused_vlan_bridges()
    return results


def _survey(on_ovs: Collection[str] | None) -> tuple[dict[str, dict[str, str]], dict[str, bool]]:
    """Return the records of running guests' ports, and for each that needs `_restore` whether it is misplaced."""
    records = {port: options for port, options in guest_ports().items() if "ifindex" in options}
    changed = {}
    for port, options in records.items():
        # A vnet has the bare alias while it is rebuilt, after which its ports are attached anyway.
        if links.attribute(options["bridge"], "ifalias") == VNET_ALIAS or ("ovs" in options and on_ovs is None):
            continue
        if (is_misplaced := _is_misplaced(port, options, on_ovs or ())) or _has_smaller_mtu(port, options["bridge"]):
            changed[port] = is_misplaced
    return records, changed


async def _remove_unused_vlan_bridges() -> None:
    """Remove per-VLAN bridges without guests. Their uplinks would divert the VLAN from a VLAN-aware bridge."""
    ours = {path.name for path in links.SYSFS.iterdir() if links.attribute(path.name, "ifalias") == vlans.ALIAS}
    for name in sorted(ours):
        members = links.ports(name)
        if links.is_bridge(name) and ours.issuperset(members):
            await links.batch("ip", [f"link del dev {link}" for link in (*members, name)])
