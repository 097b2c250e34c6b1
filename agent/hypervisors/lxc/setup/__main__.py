"""LXC pre-start hook: `python -m agent.hypervisors.lxc.setup DIRECTORY ROOT UID GID`.

It runs as a hook because only then are the container's images mounted and its writes covered by the node's lease.
DIRECTORY is named after the VMID, holds the guest config and receives the warnings.
"""

import sys
from pathlib import Path

from agent.hypervisors.lxc.confinement import has_apparmor
from kvorum.config.guest import GuestConfig
from kvorum.ids import parse_vmid

from . import CONFIG_FILE, WARNINGS_FILE
from .system import configure, nesting_warnings
from .tree import RootTree


def main() -> None:
    directory, root = map(Path, sys.argv[1:3])
    config = GuestConfig.parse((directory / CONFIG_FILE).read_text(errors="replace"))
    tree = RootTree(root, *map(int, sys.argv[3:5]))
    warnings = configure(tree, parse_vmid(directory.name), config)
    if has_apparmor():
        warnings += nesting_warnings(tree, config)
    (directory / WARNINGS_FILE).write_text("\n".join(warnings), errors="replace")


if __name__ == "__main__":
    main()
