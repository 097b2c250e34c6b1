"""Pins the names of this host's NICs from the next boot on. `kvorum network pin-names` runs this module."""

import re
import sys
from collections.abc import Mapping
from pathlib import Path

from agent.host.paths import Paths
from kvorum.errors import KvorumError, Refused
from kvorum.node import write_atomically

from . import links, pinned_names
from .host_config import HostConfig
from .host_files import HostFiles

# These names contain the number of a PCI bus, which another card can shift. Bus 0 is built in.
_UNSTABLE = re.compile(r"en(P[0-9]+)?p[1-9][0-9]*s\w+")


def unstable_names(config: HostConfig) -> list[str]:
    """Return the NICs in the configuration whose names depend on the other cards."""
    text = b"".join(file.to_bytes() for file in (config.main, *config.included)).decode(errors="replace")
    return sorted(filter(_UNSTABLE.fullmatch, set(re.findall(r"\w+", text)) & config.present.keys()))


def pin(files: HostFiles, config: HostConfig, macs: Mapping[str, str]) -> dict[str, str]:
    """Write the link files, rename the NICs in the interfaces files, and return the new names by old name."""
    if files.staged.exists() or files.rollback.exists():
        raise Refused("a network change is pending", remedy="apply and confirm it, or run 'kvorum network revert'")
    root = files.etc.parent
    linked = [
        re.findall(r"(?m)^Name=(\S+)", path.read_text()) for path in (root / pinned_names.LINK_FILES).glob("*.link")
    ]
    taken = {*config.present, *config.settings(), *(name for names in linked for name in names)}
    names = pinned_names.assign(macs, {}, taken)
    for name, content in pinned_names.link_files(macs, names).items():
        write_atomically(root / name, content.encode(), mode=0o644)
    for file in (config.main, *config.included):
        before = file.to_bytes()
        after = pinned_names.renamed(before.decode(errors="surrogateescape"), names).encode(errors="surrogateescape")
        if after != before:
            path = Path(file.path)
            write_atomically(files.state / f"before-pinning/{path.name}", before, mode=0o600)
            files.write(path, after)
    return names


def _permanent_mac(name: str) -> str:
    # A bond replaces the addresses of its ports.
    own = links.attribute(name, "address") if links.attribute(name, "addr_assign_type") == "0" else ""
    return links.attribute(name, "bonding_slave/perm_hwaddr") or own


def main() -> int:
    files = HostFiles.of(Paths())
    try:
        files.require_host()
        config = files.load(staged=False)
        unstable = unstable_names(config)
        names = pin(files, config, {name: _permanent_mac(name) for name in unstable})
    except KvorumError as error:
        print(f"error: {error.message}{error.remedy and '; '}{error.remedy}", file=sys.stderr)
        return 1
    for name in unstable:
        print(f"{name} becomes {names[name]}" if name in names else f"{name} stays: its own MAC address is unknown")
    if names:
        print(f"The previous files are in {files.state}/before-pinning.")
        print("Change these names in your firewall rules and scripts, and reboot before any other network change.")
    elif not unstable:
        print("No configured NIC has a name that depends on the other cards.")
    return int(len(names) < len(unstable))


if __name__ == "__main__":
    sys.exit(main())
