"""A wrong clock or a bad disk for one node, through a library that all its processes preload (`faults.c`).

Only a lab that was started with `faults` has it. The faults take effect at once, and survive a power cut.
"""

import shutil
import struct
from collections.abc import Sequence
from pathlib import Path

from kvorum.errors import Refused
from lab import programs
from lab.layout import NodeLayout

_SETTINGS = "kvorum-lab-faults"
_LIBRARY = "kvorum-lab-faults.so"
_FIELDS = ("clock_s", "sync_ms", "is_hung", "is_full")
_FIELD = struct.Struct("=q")


def install(nodes: Sequence[NodeLayout]) -> None:
    """Build the library and put it on nodes that have not booted yet."""
    library = nodes[0].lab.directory / _LIBRARY
    programs.run(["gcc", "-O2", "-shared", "-fPIC", "-o", str(library), str(Path(__file__).with_suffix(".c"))])
    for node in nodes:
        shutil.copy(library, node.etc / _LIBRARY)
        (node.etc / _SETTINGS).write_bytes(bytes(_FIELD.size * len(_FIELDS)))
        (node.etc / "ld.so.preload").write_text(f"/etc/{_LIBRARY}\n")


class Faults:
    """The faults of one node. Its disk is what lies below /var/lib."""

    def __init__(self, node: NodeLayout) -> None:
        self._path = node.etc / _SETTINGS

    def shift_clock(self, seconds: int) -> None:
        """Set the wall clock's distance from the right time. The kernel still dates files correctly."""
        self._set("clock_s", seconds)

    def delay_syncs(self, seconds: float) -> None:
        self._set("sync_ms", round(seconds * 1000))

    def hang_disk(self) -> None:
        """Block syncs and positioned writes."""
        self._set("is_hung", 1)

    def fill_disk(self) -> None:
        """Refuse writes that make a file larger."""
        self._set("is_full", 1)

    def clear(self) -> None:
        for name in _FIELDS:
            self._set(name, 0)

    def _set(self, name: str, value: int) -> None:
        if not self._path.exists():
            raise Refused("this lab cannot inject clock and disk faults", remedy="start it with Lab.up(faults=True)")
        with self._path.open("r+b") as settings:
            settings.seek(_FIELD.size * _FIELDS.index(name))
            settings.write(_FIELD.pack(value))
