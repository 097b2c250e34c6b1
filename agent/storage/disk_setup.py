"""Pure planning of the commands that turn empty disks into a storage, and of those that remove one."""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from kvorum.config import Section
from kvorum.config.options import Option
from kvorum.config.options.values import stored_value
from kvorum.errors import InvalidInput
from kvorum.ids import parse_storage_id

from .host_pools import HostPool
from .mounts import Mount

_MINIMUM_DISKS = {"single": 1, "mirror": 2, "raid10": 4, "raidz": 3, "raidz2": 4, "raidz3": 5}
# See "Valid names" in lvm(8).
_RESERVED_VOLUME = re.compile(r"^(snapshot|pvmove)|_([ct](data|meta)|[mr]image|mlog|pmspare|rmeta|vorigin|vdata)")
# By type: the choices of each option.
_OPTIONS: Mapping[str, Mapping[str, tuple[str, ...]]] = {
    "lvm": {},
    "lvmthin": {},
    "directory": {"filesystem": ("ext4", "xfs")},
    "zfs": {
        "raidlevel": tuple(_MINIMUM_DISKS),
        "ashift": tuple(map(str, range(9, 17))),
        "compression": ("on", "off", "gzip", "lz4", "lzjb", "zle", "zstd"),
    },
}


@dataclass(frozen=True, slots=True)
class SetupPlan:
    commands: Sequence[Sequence[str]]
    # The resulting section of storage.cfg.
    type: str
    options: Mapping[str, str]
    # The path and content of a systemd mount unit, to enable after the commands.
    unit: tuple[Path, str] | None = None


def plan_setup(kind: str, name: str, devices: Sequence[str], options: Mapping[str, str], uuid: str) -> SetupPlan:
    """Validate a request and plan it. `uuid` identifies a new file system. Raises InvalidInput."""
    known = _OPTIONS[stored_value(Option("type", "string", "", choices=tuple(_OPTIONS)), kind)]
    parse_storage_id(name)
    for key, value in options.items():
        if key not in known:
            raise InvalidInput(f"option {key[:40]!r} does not apply to type {kind}", field="options")
        stored_value(Option(key, "string", "", choices=known[key]), value)
    level, count = options.get("raidlevel", "single"), len(set(devices))
    fits = {"single": count == 1, "raid10": count % 2 == 0}.get(level, True)
    if count != len(devices) or count < _MINIMUM_DISKS[level] or not fits:
        raise InvalidInput(
            f"wrong number of disks for a {level} layout",
            field="devices",
            remedy=f"name {_MINIMUM_DISKS[level]} different disk(s)",
        )
    if kind == "directory":
        return _directory(name, devices[0], options.get("filesystem", "ext4"), uuid)
    if kind == "zfs":
        layout = list(devices) if level == "single" else [level, *devices]
        if level == "raid10":
            layout = [word for first in range(0, count, 2) for word in ("mirror", *devices[first : first + 2])]
        settings = [
            "-o",
            f"ashift={options.get('ashift', '12')}",
            "-O",
            f"compression={options.get('compression', 'on')}",
        ]
        return SetupPlan([["zpool", "create", *settings, name, *layout]], "zfspool", {"pool": name})
    group = ["vgcreate", name, *devices]
    if kind == "lvm":
        return SetupPlan([group], kind, {"vgname": name})
    if reserved := _RESERVED_VOLUME.search(name):
        raise InvalidInput(f"LVM reserves {reserved[0]!r} in a pool's name", field="name", remedy="choose another name")
    # The remaining space allows repairing or extending the pool's metadata.
    pool = ["lvcreate", "--type", "thin-pool", "--extents", "98%FREE", "--name", name, name]
    return SetupPlan([group, pool], kind, {"vgname": name, "thinpool": name})


def _directory(name: str, device: str, filesystem: str, uuid: str) -> SetupPlan:
    path, escaped = f"/mnt/pve/{name}", name.replace("-", r"\x2d")
    identity = ["-U", uuid] if filesystem == "ext4" else ["-m", f"uuid={uuid}"]
    unit = (
        f"[Mount]\nWhat=/dev/disk/by-uuid/{uuid}\nWhere={path}\nType={filesystem}\n\n"
        "[Install]\nWantedBy=multi-user.target\n"
    )
    return SetupPlan(
        [[f"mkfs.{filesystem}", "-q", *identity, device], ["udevadm", "trigger", "--settle", device]],
        "dir",
        {"path": path, "is_mountpoint": "1"},
        (Path(f"/etc/systemd/system/mnt-pve-{escaped}.mount"), unit),
    )


def plan_removal(pool: HostPool, *, with_group: bool) -> list[list[str]]:
    """Return the commands that destroy a pool. `with_group` includes a thin pool's volume group."""
    if pool.type == "zfs":
        return [["zpool", "destroy", pool.name]]
    if pool.type == "directory":
        unit = Path(pool.unit_file).name
        # Unlike `disable --now`, `stop` fails while the directory is in use.
        return [["systemctl", "stop", unit], ["systemctl", "disable", unit], ["rm", "--", pool.unit_file]]
    if pool.type == "lvm" or with_group:
        return [["vgremove", "--yes", pool.volume_group or pool.name]]
    return [["lvremove", "--yes", f"{pool.volume_group}/{pool.name}"]]


def pool_paths(pool: HostPool, mounted: Iterable[Mount]) -> list[str]:
    """Return the directories through which a pool's data is reached."""
    if pool.type == "zfs":
        own = (one for one in mounted if one.type == "zfs" and one.source.partition("/")[0] == pool.name)
        return [f"/dev/zvol/{pool.name}", *(str(one.target) for one in own)]
    return {"directory": [pool.name], "lvm": [f"/dev/{pool.name}"]}.get(pool.type, [])


def storages_on(pool: HostPool, sections: Iterable[Section], node: str, mounted: Iterable[Mount]) -> list[Section]:
    """Return the storages of `node` whose data is in one of its pools."""
    paths = pool_paths(pool, mounted)

    def is_on_pool(section: Section) -> bool:
        if section.type in ("lvm", "lvmthin"):
            names = section.get("vgname"), section.get("thinpool")
            return (pool.type, pool.name) == ("lvm", names[0]) or (pool.volume_group, pool.name) == names
        if section.type == "zfspool":
            return pool.type == "zfs" and (section.get("pool") or "").partition("/")[0] == pool.name
        return any(Path(section.get("path") or "").is_relative_to(path) for path in paths)

    return [one for one in sections if node in (one.get_list("nodes") or [node]) and is_on_pool(one)]
