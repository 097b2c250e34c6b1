"""Checks that a network change can be applied and undone, before anything changes."""

import re
import shutil
import tempfile

from agent.host.commands import run
from kvorum.errors import Refused

from . import dhcp, ports
from .host_config import HostConfig, lower_interfaces
from .host_files import HostFiles


async def check(files: HostFiles, old: HostConfig, new: HostConfig) -> None:
    """Raise Refused if `new` cannot be loaded, or `old` could not be loaded again."""
    files.require_host()
    if not shutil.which("ifreload"):
        raise Refused("ifupdown2 is not installed", remedy=dhcp.INSTALL)
    dhcp.require_client(old, new)
    files.require_unchanged()
    removed = old.settings().keys() - new.settings().keys()
    for port, options in ports.guest_ports().items():
        if options["bridge"] in removed:
            raise Refused(f"{options['bridge']} is in use by {port}", remedy="stop or move its guests and vnets")
    if mixed := ", ".join(sorted(_mixed_methods(new) - _mixed_methods(old))):
        raise Refused(
            f"ifupdown2 cannot combine DHCP with static addresses on {mixed}",
            remedy="use static addresses for both IPv4 and IPv6, or DHCP with method6=auto",
        )
    await _check_syntax(files, new)


def _mixed_methods(config: HostConfig) -> set[str]:
    """Return the interfaces of which ifupdown2 would configure only one family, as it has one method for both."""
    return {name for name, one in config.settings().items() if {one["method"], one["method6"]} == {"dhcp", "static"}}


async def _check_syntax(files: HostFiles, config: HostConfig) -> None:
    # `source` lines are relative to the file.
    with tempfile.NamedTemporaryFile(dir=files.current.parent, prefix=".check") as copy:
        copy.write(config.main.to_bytes())
        copy.flush()
        done = await run(["ifquery", "--list", "--all", "-i", copy.name], timeout_s=120, ok_codes=range(256))
    lines = done.stderr.decode(errors="replace").replace(copy.name, str(files.current)).splitlines()
    if errors := [line.removeprefix("error: ") for line in lines if line.startswith("error:")]:
        remedy = "correct the file"
        if "method 'auto'" in errors[0]:
            remedy = f"move the stanza to {files.current} if necessary, and run 'kvorum network set NAME method6=auto'"
        raise Refused(f"ifupdown2 cannot read the configuration: {'; '.join(errors[:5])}", remedy=remedy)


async def warnings(old: HostConfig, new: HostConfig) -> list[str]:
    """Report firewall rules and commands that name a NIC whose addresses move to a bridge."""
    before = old.settings()
    moved = {
        port: name
        for name, found in new.settings().items()
        for port in lower_interfaces(found, ports_only=True)
        if before.get(port, {}).get("method", "manual") != "manual"
    }
    if not moved:
        return []
    rules = (await run(["nft", "list", "ruleset"], timeout_s=120, ok_codes=range(256))).text
    found = []
    for port, name in moved.items():
        if f'"{port}"' in rules:
            found.append(f"loaded firewall rules name {port}, but its traffic now uses {name}; update them")
        for key in ("up", "post-up", "down", "pre-down", "post-down"):
            if any(re.search(rf"\b{re.escape(port)}\b", value) for _, _, value in new.main.find(name, key)):
                found.append(f"a {key} command of {name} names {port}; check whether it should name {name}")
    return found
