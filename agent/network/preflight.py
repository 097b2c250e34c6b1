"""Checks that a network change can be applied and undone, before anything changes."""

import re
import shutil
import tempfile

from agent.host.commands import run
from kvorum.errors import Refused

from . import dhcp, ports
from .host_config import HostConfig, lower_interfaces
from .host_files import HostFiles

_SOURCE_REMEDY = (
    "replace 'source-directory' lines and relative paths with a line such as 'source /etc/network/interfaces.d/*', "
    "before the next reboot"
)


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
    require_supported(old, new)
    await _check_syntax(files, new)


def require_supported(old: HostConfig, new: HostConfig) -> None:
    """Raise Refused if `new` has a form that ifupdown2 accepts but does not apply. Pure."""
    if mixed := ", ".join(sorted(_mixed_methods(new) - _mixed_methods(old))):
        raise Refused(
            f"ifupdown2 cannot combine DHCP with static addresses on {mixed}",
            remedy="use only static addresses, or DHCP with method6=auto; a post-up command can add further addresses",
        )
    files, known = (new.main, *new.included), new.settings()
    masters = {name: bond for file in files for name in file.stanzas for _, _, bond in file.find(name, "bond-master")}
    for bond in filter(known.__contains__, masters.values()):
        slaves = known[bond].get("slaves", "").split()
        if missing := [name for name, master in masters.items() if master == bond and name not in slaves]:
            raise Refused(
                f"ifupdown2 ignores 'bond-master', so {bond} would lose {', '.join(missing)}",
                remedy=f"run 'kvorum network set {bond} slaves={','.join([*slaves, *missing])}', or remove the option",
            )


def _mixed_methods(config: HostConfig) -> set[str]:
    """Return the interfaces with both DHCP and static addresses. ifupdown2 has one method for all their stanzas."""
    dynamic, static = set(), set()
    for file in (config.main, *config.included):
        for name, stanzas in file.stanzas.items():
            if any(stanza.words[3:4] == ["dhcp"] for stanza in stanzas):
                dynamic.add(name.partition(":")[0])
            if file.find(name, "address"):
                static.add(name.partition(":")[0])
    return dynamic & static


async def _check_syntax(files: HostFiles, config: HostConfig) -> None:
    with tempfile.NamedTemporaryFile(dir=files.current.parent, prefix=".check") as copy:
        copy.write(config.main.to_bytes())
        copy.flush()
        done = await run(["ifquery", "--list", "--all", "-i", copy.name], timeout_s=120, ok_codes=range(256))
    lines = done.stderr.decode(errors="replace").replace(copy.name, str(files.current)).splitlines()
    if errors := [line.removeprefix("error: ") for line in lines if line.startswith("error:")]:
        remedy = "correct the file"
        if "method 'auto'" in errors[0]:
            remedy = f"move the stanza to {files.current} if necessary, and run 'kvorum network set NAME method6=auto'"
        elif "source-directory" in errors[0]:
            remedy = _SOURCE_REMEDY
        raise Refused(f"ifupdown2 cannot read the configuration: {'; '.join(errors[:5])}", remedy=remedy)
    # Names with other characters are aliases, ranges or templates, which ifupdown2 lists differently.
    unread = {name for name in config.auto() if re.fullmatch(r"[\w.-]+", name)} - set(done.text.split())
    for file in config.included:
        if names := ", ".join(sorted(unread & file.stanzas.keys())):
            raise Refused(f"ifupdown2 would not start {names} from {file.path}", remedy=_SOURCE_REMEDY)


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
                found.append(f"{name}: its {key} command names {port}; check whether it should name {name}")
    return found
