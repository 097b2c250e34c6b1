"""Checks that the configured ports exist, that their names are stable, and that no subnets overlap."""

import asyncio
import ipaddress
import itertools
from collections.abc import Iterator, Sequence

from agent.doctor.checks import Check
from agent.doctor.facts import Facts
from agent.host import facts as host_facts
from agent.host.paths import Paths
from agent.network.host_config import HostConfig, lower_interfaces
from agent.network.host_files import ETC, HostFiles
from agent.network.pin import unstable_names


async def check(facts: Facts, paths: Paths) -> list[Check]:
    files = HostFiles.of(paths)
    if files.etc != ETC:
        return []
    config = await asyncio.to_thread(files.load, staged=False)
    return [*of_ports(config), *of_subnets(await asyncio.to_thread(host_facts.interfaces))]


def of_ports(config: HostConfig) -> Iterator[Check]:
    known = config.settings()
    for name, settings in known.items():
        has_address = {settings.get("method"), settings.get("method6")} - {None, "manual"}
        if settings["type"] == "eth" and has_address and name in config.auto() and name not in config.present:
            fix = "find the NIC's new name with 'ip link', and correct it in /etc/network/interfaces"
            yield Check("bridge-ports", "warning", f"{name} is configured with an address, but does not exist", fix)
        ports = lower_interfaces(settings) if name in config.auto() or name in config.present else {}
        # A pattern names no particular port.
        if {"all", "regex", "glob"} & ports.keys():
            continue
        if missing := ", ".join(port for port in ports if port not in config.present):
            fix = "find the NIC's new name with 'ip link', and correct it with 'kvorum network set'"
            yield Check("bridge-ports", "warning", f"{name} is configured with {missing}, which does not exist", fix)
    if unstable := ", ".join(unstable_names(config)):
        message = f"adding or removing a PCIe card can rename {unstable}, which disconnects this host"
        yield Check("nic-names", "warning", message, "run 'kvorum network pin-names' on the node, and reboot it")


def of_subnets(interfaces: Sequence[host_facts.Interface]) -> Iterator[Check]:
    # A bridge without ports is down, but its address still counts as local.
    addresses = [
        (one.name, ipaddress.ip_interface(text)) for one in interfaces for text in (one.ipv4, one.ipv6) if text
    ]
    # Routed set-ups repeat the host's address without a subnet.
    subnets = [(name, address.network) for name, address in addresses if address.network.num_addresses > 1]
    for (first, one), (second, other) in itertools.combinations(subnets, 2):
        if one.version == other.version and one.overlaps(other):
            fix = "move one of them to another subnet"
            if "lxcbr0" in (first, second):
                fix = "set USE_LXC_BRIDGE=\"false\" in /etc/default/lxc-net, and run 'systemctl stop lxc-net'"
            yield Check("subnets", "warning", f"{one} on {first} overlaps {other} on {second}", fix)
