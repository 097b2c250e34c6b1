"""Sets up this node's part of the fabrics. FRR keeps its configuration, so it routes at boot without the agent."""

import asyncio
import shutil
from collections.abc import Collection
from ipaddress import ip_address
from pathlib import Path

from agent.host.commands import run
from agent.network import links
from agent.network.host_files import read
from agent.system import systemd
from kvorum.errors import Refused
from kvorum.node import write_atomically

from . import fabric_plan, routing
from .fabric_plan import Member

CONFIG = Path("/etc/frr/frr.conf")
_INIT_SCRIPT = Path("/usr/lib/frr/frrinit.sh")
_PID_FILES = Path("/run/frr")


def _text(path: Path) -> str:
    return read(path).decode(errors="surrogateescape")


def _write(path: Path, text: str) -> None:
    write_atomically(path, text.encode(errors="surrogateescape"), mode=0o640)
    shutil.chown(path, "frr", "frr")


def _is_installed() -> bool:
    return _INIT_SCRIPT.exists()


def _is_running(daemon: str) -> bool:
    pid = _text(_PID_FILES / f"{daemon}.pid").strip()
    return pid.isdecimal() and daemon in _text(Path("/proc", pid, "cmdline"))


async def _present() -> set[tuple[str, str]]:
    rows = await links.query("address", "show")
    return {(row["ifname"], f"{one['local']}/{one['prefixlen']}") for row in rows for one in row["addr_info"]}


def _link_problem(name: str) -> str:
    if not links.exists(name):
        return f"this node has no interface {name}; see 'kvorum network list'"
    return f"{name} is a port of {links.master(name)}; remove it from there" if links.master(name) else ""


def _check_host() -> None:
    """Raise Refused unless Kvorum can configure FRR on this node."""
    if not _is_installed():
        raise Refused("fabrics need FRR; run 'apt install frr' on this node")
    if not fabric_plan.is_replaceable(_text(CONFIG)):
        raise Refused(f"{CONFIG} has settings of its own; rename it to {CONFIG}.local, which is then included")


async def apply(wanted: Collection[Member], applied: Path, cluster_addresses: Collection[str]) -> dict[str, str]:
    """Configure FRR and the interfaces, and return the problems by fabric.

    `applied` is a copy of the configuration that FRR was last started with.
    """
    if not wanted and not _text(applied):
        return {}
    before = fabric_plan.addresses(_text(applied)) | fabric_plan.addresses(_text(CONFIG))
    present = await _present()
    # One of the fabric's own addresses is no clash, also on an interface that has been renamed.
    own = before | fabric_plan.addresses(fabric_plan.frr_config(wanted))
    # A node that is cut off from the cluster could not receive the correction.
    others = ({cidr for _, cidr in present} - {cidr for _, cidr in own}) | set(cluster_addresses)
    problems = {one.name.parent: clash for one in wanted if (clash := fabric_plan.clash(one, others))}
    # A fabric that already runs may carry storage, so a later clash is only reported.
    active = [one for one in wanted if one.name.parent not in problems or fabric_plan.is_in(one, _text(applied))]
    config = fabric_plan.frr_config(active, _text(CONFIG.with_suffix(".conf.local")))
    if active:
        _check_host()
    await restore_links(active)
    daemons = ["zebra", *(fabric_plan.DAEMONS[one.settings["protocol"]] for one in active)]
    is_current = _text(applied) == config == _text(CONFIG) and all(map(_is_running, daemons))
    if not is_current and (active or _text(CONFIG).startswith(fabric_plan.HEADER)):
        await _restart(active, config, (before & present) - fabric_plan.addresses(config))
    if active:
        write_atomically(applied, config.encode(errors="surrogateescape"), mode=0o600)
    else:
        await asyncio.to_thread(applied.unlink, missing_ok=True)
    for one in active:
        if found := "; ".join(filter(None, (_link_problem(link["name"]) for link in one.interfaces))):
            problems[one.name.parent] = found
    return problems


async def _restart(active: Collection[Member], config: str, stale: Collection[tuple[str, str]]) -> None:
    await links.batch("ip", [f"address del {cidr} dev {name}" for name, cidr in sorted(stale)])
    _write(CONFIG, config)
    if not _is_installed():
        return
    daemons = CONFIG.with_name("daemons")
    _write(daemons, fabric_plan.with_daemons(_text(daemons), active))
    if systemd.is_booted():
        # Otherwise systemd would refuse the fourth change within three minutes.
        await run(["systemctl", "reset-failed", "frr.service"], timeout_s=systemd.QUERY_TIMEOUT_S, ok_codes=range(256))
        await run(["systemctl", "enable", "frr.service"], timeout_s=systemd.JOB_TIMEOUT_S)
        await systemd.control("frr", "restart")
    else:
        await run([_INIT_SCRIPT, "restart"], timeout_s=systemd.JOB_TIMEOUT_S, leaves_daemons=True)


async def restore_links(active: Collection[Member]) -> None:
    """Bring up the interfaces, with their addresses and forwarding. A reload of the network can undo all three."""
    names = {link["name"] for one in active for link in one.interfaces if not _link_problem(link["name"])}
    missing = sorted(fabric_plan.addresses(fabric_plan.frr_config(active)) - await _present())
    commands = [f"address replace {cidr} dev {name}" for name, cidr in missing if name in (*names, "lo")]
    commands += [f"link set dev {name} up" for name in names if not int(links.attribute(name, "flags") or "1", 16) & 1]
    await links.batch("ip", commands)
    for name in names:
        links.enable_ipv4_forwarding(name)
    if any("ip6" in one.own for one in active):
        routing.enable_ipv6_forwarding(names)


async def unreachable(member: Member) -> list[str]:
    """Return the names of the fabric's nodes to which the kernel has no route through it."""
    found = set()
    for version in {ip_address(address).version for address in member.peers}:
        routes = await links.query(f"-{version}", "route", "show")
        found |= {route["dst"] for route in routes if "linkdown" not in route.get("flags", ())}
    return sorted({node for address, node in member.peers.items() if address not in found})
