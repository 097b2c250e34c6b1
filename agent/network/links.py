"""Reads and changes the kernel's network interfaces, through sysfs and iproute2."""

import asyncio
import contextlib
import json
import socket
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any

from agent.host.commands import run
from kvorum.errors import CommandFailed

SYSFS = Path("/sys/class/net")
# libvirt chose the vnetN names of VMs that older releases started. pr_VNET connects a vnet of a VLAN zone.
GUEST_PORT = r"^((tap|veth)[0-9]+i[0-9]+|vnet[0-9]+|pr_.+)$"
NAME_MAX = 15
_IPV6_CONF = Path("/proc/sys/net/ipv6/conf")
_IPV4_CONF = Path("/proc/sys/net/ipv4/conf")
_TIMEOUT_S = 120.0
# Multicast groups of rtnetlink(7): interfaces, and their IPv4 addresses and sysctls.
LINK_EVENTS = 1 << 0
IPV4_ADDRESS_EVENTS = 1 << 4
IPV4_OPTION_EVENTS = 1 << 23
# Events come in bursts.
_GATHER_S = 0.1


def exists(name: str) -> bool:
    return (SYSFS / name / "ifindex").exists()


def attribute(name: str, path: str) -> str:
    """Return a sysfs attribute, or an empty string if the interface lacks it."""
    try:
        return (SYSFS / name / path).read_text().strip()
    except OSError:
        return ""


def ipv6_option(name: str, key: str) -> str:
    """Return an IPv6 sysctl of an interface, or an empty string without IPv6."""
    try:
        return (_IPV6_CONF / name / key).read_text().strip()
    except OSError:
        return ""


def set_ipv6_option(name: str, key: str, value: str) -> None:
    """Set an IPv6 sysctl, if the interface has it."""
    if value and ipv6_option(name, key) != value:
        with contextlib.suppress(OSError):
            (_IPV6_CONF / name / key).write_text(value)


def enable_ipv4_forwarding(name: str) -> None:
    """Route the packets that arrive on an interface, if it exists."""
    with contextlib.suppress(FileNotFoundError):
        if (path := _IPV4_CONF / name / "forwarding").read_text().strip() == "0":
            path.write_text("1")


async def changes(groups: int) -> AsyncIterator[None]:
    """Yield immediately, and again whenever the kernel has reported events since the last time."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE) as events:
        events.bind((0, groups))
        while True:
            yield
            # An overflow of the queue is reported as an error.
            with contextlib.suppress(OSError):
                await asyncio.get_running_loop().sock_recv(events, 1)
            await asyncio.sleep(_GATHER_S)
            with contextlib.suppress(OSError):
                while events.recv(1):
                    pass


def is_bridge(name: str) -> bool:
    """True for a Linux bridge."""
    return bool(attribute(name, "bridge/bridge_id"))


def master(name: str) -> str:
    link = SYSFS / name / "master"
    return link.resolve().name if link.exists() else ""


def ports(bridge: str) -> list[str]:
    return sorted(path.name for path in (SYSFS / bridge / "brif").glob("*"))


def is_vlan_aware(bridge: str) -> bool:
    return attribute(bridge, "bridge/vlan_filtering") == "1"


async def query(*words: str) -> list[dict[str, Any]]:
    """Return the rows that `ip WORDS` prints."""
    output = await run(["ip", "-json", "-details", *words], timeout_s=_TIMEOUT_S)
    return [row for row in json.loads(output.stdout or b"[]") if row]


async def batch(program: str, commands: Sequence[str]) -> None:
    """Run commands of `ip`, `bridge` or `tc` up to the first failure. Callers validate the names in them."""
    if commands:
        script = "".join(f"{command}\n" for command in commands).encode()
        done = await run([program, "-batch", "-"], input=script, timeout_s=_TIMEOUT_S, ok_codes=range(256))
        if done.returncode:
            cause, _, number = done.stderr.decode(errors="replace").strip().partition("\nCommand failed -:")
            failed = commands[int(number) - 1] if number.isdecimal() else "-batch"
            raise CommandFailed(f"'{program} {failed}' failed: {cause}")


async def add_transit_bridge(name: str, mtu: str, alias: str) -> None:
    """Create a bridge, still down, on which guests do not find the node and cannot become its router."""
    create = f"link add name {name} mtu {mtu} type bridge forward_delay 0"
    await batch("ip", [create, f"link set dev {name} alias {alias} {without_link_local()}"])
    set_ipv6_option(name, "accept_ra", "0")
    ignore_foreign_arp(name)


def ignore_foreign_arp(name: str) -> None:
    """Stop an interface from answering for the addresses of the node's other interfaces, as Linux does by default."""
    with contextlib.suppress(FileNotFoundError):
        (_IPV4_CONF / name / "arp_ignore").write_text("1")


def without_link_local() -> str:
    """Return the `ip link set` option that prevents an IPv6 link-local address. It is an error without IPv6."""
    return "addrgenmode none" if Path("/proc/sys/net/ipv6").exists() else ""
