"""Cache of libvirt's QEMU capability probes, reused for new nodes.

A new libvirtd probes each QEMU binary, which delays a node's first guest by seconds. libvirt validates the cached files
itself, so a stale cache only costs time.
"""

import platform
import shutil
from pathlib import Path

from agent.host import qemu_user
from lab.images import cache
from lab.layout import NodeLayout
from lab.node import Node

_CACHED = Path("var/cache/libvirt/qemu/capabilities")
_PROGRAMS = ("/usr/sbin/libvirtd", "/usr/bin/qemu-system-x86_64")
_PROBE_TIMEOUT_S = 120.0


def place() -> Path:
    """Return the cache directory for the current libvirtd, QEMU, its user and the kernel. It may not exist yet."""
    facts = [f"{path} {Path(path).stat().st_ctime_ns}" for path in _PROGRAMS]
    return cache.place("capabilities", cache.key([], platform.release(), qemu_user.NAME, *facts))


def install(node: NodeLayout) -> None:
    """Copy the cached capabilities, if any, to a node's disk before it boots."""
    if place().is_dir():
        shutil.copytree(place(), node.disk / _CACHED, dirs_exist_ok=True)


def probe(nodes: list[Node]) -> bool:
    """Probe capabilities on the first node and copy them to the others. Return False if they were already cached."""
    if place().is_dir():
        return False

    def ask(directory: Path) -> None:
        nodes[0].run(["virsh", "capabilities"], timeout_s=_PROBE_TIMEOUT_S)
        shutil.copytree(nodes[0].layout.disk / _CACHED, directory, dirs_exist_ok=True)

    cache.built(place(), ask)
    for node in nodes[1:]:
        install(node.layout)
    return True
