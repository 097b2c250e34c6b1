"""Pure lookup of the volumes and host paths that guests' configs name.

All references count: disks, CDs, unused volumes, snapshots and scripts. An unparsable config is assumed to reference
every volume ID that appears in its text.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from agent.storage.users import Reference, format_names
from kvorum.config import parse_properties
from kvorum.config.guest import default_key
from kvorum.errors import ConfigError
from kvorum.ids import Vmid, Volid

from .disk_config import is_disk_key, is_owned
from .inventory import GuestFile, GuestKind, per_version

# Non-disk keys that reference volumes: snapshot memory state, hook scripts and cloud-init snippets.
_OTHER_KEYS = frozenset({"vmstate", "hookscript", "cicustom"})
# Keys whose value is passed on to QEMU or LXC and may contain host paths.
_RAW_KEYS = frozenset({"args", "lxc.mount.entry"})
_HOST_PATH = re.compile(r"(?<=[\s=:])/[^\s,]+")
# The lookahead also finds the ID in `scsi0:local:NAME`.
_VOLID = re.compile(r"(?<![\w.-])(?=([\w.-]+:[^\s,]+))")


@dataclass(frozen=True, slots=True)
class VolumeUse:
    """A guest's reference to a volume. `key` is the config key, or empty if the config cannot be parsed."""

    vmid: Vmid
    key: str
    volid: Volid
    file: GuestFile

    def __str__(self) -> str:
        return f"{self.vmid} ({self.key or 'unreadable config'})"


def uses_of_storage(files: Iterable[GuestFile], storage: str) -> list[VolumeUse]:
    return [use for file in files for use in _uses(file, f"{storage}:") if use.volid.startswith(f"{storage}:")]


def uses_by_others(files: Iterable[GuestFile], owner: Vmid) -> list[VolumeUse]:
    """Return other guests' references, by volume ID, to the volumes that are named after a guest ID."""
    # Parsing is slow, and a bare number such as 2048 is in most configs.
    directory = f"{owner}/"
    infix = f"-{owner}-"
    others = (file for file in files if file.vmid != owner and (directory in file.text or infix in file.text))
    uses = (use for file in others for use in _uses(file, str(owner)))
    return [use for use in uses if is_owned(use.volid, owner)]


def format_uses(uses: Iterable[VolumeUse]) -> str:
    return format_names(uses)


def references(files: Iterable[GuestFile], name: str) -> list[Reference]:
    """Return the guests' entries that contain `name`, and those that are host paths, which may be links to it."""
    found: list[Reference] = []
    for file in files:
        if name in file.text:
            found += (one for one in _entries(file) if name in one.volume or one.volume.startswith("/"))
        else:
            found += _host_paths(file)
    return found


@per_version
def _host_paths(file: GuestFile) -> tuple[Reference, ...]:
    return tuple(one for one in _entries(file) if one.volume.startswith("/")) if _HOST_PATH.search(file.text) else ()


def _uses(file: GuestFile, wanted: str) -> Iterator[VolumeUse]:
    if wanted in file.text:
        yield from (VolumeUse(file.vmid, one.key, Volid(one.volume), file) for one in _entries(file))


@per_version
def _entries(file: GuestFile) -> list[Reference]:
    try:
        file.require_valid()
        blocks: list[tuple[str, Mapping[str, str]]] = [("", file.config)]
        blocks += [(section.name, section) for section in file.config.sections]
        return [
            Reference(file.vmid, file.node, key, volume, section)
            for section, block in blocks
            for key, value in block.items()
            for volume in _volumes(key, value)
        ]
    except ConfigError:
        found = (*_VOLID.findall(file.text), *_HOST_PATH.findall(file.text))
        return [Reference(file.vmid, file.node, "", volume) for volume in found]


def _volumes(key: str, value: str) -> list[str]:
    if any(is_disk_key(key, kind) for kind in GuestKind):
        name = default_key(key)
        return [parse_properties(value, default_key=name, field=key).get(name, "")]
    if key in _OTHER_KEYS:
        return list(parse_properties(value, default_key="volume", field=key).values())
    return _HOST_PATH.findall(f" {value}") if key in _RAW_KEYS else []
