"""Lookups in the mount table. They never access a mounted file system, so a hung server cannot block them."""

import re
from dataclasses import dataclass
from pathlib import Path

FSTAB = Path("/etc/fstab")
NETWORK_TYPES = ("nfs", "nfs4", "cifs", "smb3", "ceph", "fuse.ceph-fuse", "fuse.glusterfs", "gfs2", "ocfs2")


@dataclass(frozen=True, slots=True)
class Mount:
    source: str
    target: Path
    type: str
    options: str = ""


@dataclass(frozen=True, slots=True)
class Origin:
    target: Path
    type: str
    # The file system and the directory in it that is mounted. Equal for all mounts of the same directory.
    origin: str


def by_target() -> dict[Path, Origin]:
    found = {}
    for line in Path("/proc/self/mountinfo").read_text(errors="surrogateescape").split("\n")[:-1]:
        device, root, target = map(_unescaped, line.split(" ")[2:5])
        type_, source = line.partition(" - ")[2].split(" ")[:2]
        # Each mount of an export can have a device number of its own.
        system = _unescaped(source) if type_ in ("nfs", "nfs4", "cifs", "smb3") else device
        found[Path(target)] = Origin(Path(target), type_, f"{system}/{root}")
    return found


def parse_table(text: str) -> list[Mount]:
    """Parse the fstab(5) format, which /proc/self/mounts also has."""
    rows = (line.split() for line in text.split("\n") if not line.lstrip().startswith("#"))
    return [Mount(_unescaped(row[0]), Path(_unescaped(row[1])), *row[2:4]) for row in rows if len(row) >= 3]


def current() -> list[Mount]:
    return parse_table(Path("/proc/self/mounts").read_text(errors="surrogateescape"))


def containing(path: Path) -> Mount:
    """Return the mount that holds `path`, which must not contain symlinks."""
    targets = {mount.target: mount for mount in current()}
    return next((targets[one] for one in (path, *path.parents) if one in targets), Mount("", Path("/"), ""))


def is_mounted(path: Path) -> bool:
    return containing(path).target == path


def missing_from_fstab(path: Path) -> Path | None:
    """Return a mount point at or above `path` that /etc/fstab lists but that is not mounted."""
    try:
        listed = parse_table(FSTAB.read_text(errors="surrogateescape"))
    except FileNotFoundError:
        return None
    return next((one.target for one in listed if path.is_relative_to(one.target) and not is_mounted(one.target)), None)


def _unescaped(text: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), text)
