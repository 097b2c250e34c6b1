"""Reads the state of a node's md arrays and BTRFS file systems from sysfs. The functions block."""

from dataclasses import dataclass
from pathlib import Path

SYSFS = Path("/sys")


@dataclass(frozen=True, slots=True)
class Member:
    path: str
    # The disk that holds this partition, or `path`.
    disk: str
    # The kernel's flags, such as `in_sync`, `faulty` and `spare`.
    flags: frozenset[str]


@dataclass(frozen=True, slots=True)
class MdArray:
    path: str
    level: str
    # The number of members that are absent, faulty or still being rebuilt.
    missing: int
    members: tuple[Member, ...]
    # The finished fraction of a rebuild that is running or waits for another one.
    rebuilt: float | None = None

    @property
    def working_disks(self) -> set[str]:
        return {one.disk for one in self.members if "in_sync" in one.flags and "faulty" not in one.flags}

    @property
    def faulty_disks(self) -> set[str]:
        return {one.disk for one in self.members if "faulty" in one.flags}


@dataclass(frozen=True, slots=True)
class Btrfs:
    uuid: str
    label: str
    disks: tuple[str, ...]
    missing: int
    # Read, write and checksum errors since the counters were last reset.
    errors: int


def md_arrays() -> list[MdArray]:
    """Return the running arrays that have redundancy."""
    arrays = []
    for degraded in sorted(SYSFS.glob("block/md*/md/degraded")):
        md = degraded.parent
        members = tuple(
            Member(
                f"/dev/{one.name.removeprefix('dev-')}",
                _disk_of(one / "block"),
                frozenset(_text(one / "state").split(",")),
            )
            for one in sorted(md.glob("dev-*"))
        )
        done, _, total = _text(md / "sync_completed").partition(" / ")
        rebuilt = int(done) / (int(total) or 1) if total else 0.0
        # The kernel also reports `recover` while it only looks for a spare.
        is_rebuilding = _text(md / "sync_action") == "recover" and any("spare" in one.flags for one in members)
        path = f"/dev/{md.parent.name}"
        arrays.append(
            MdArray(path, _text(md / "level"), int(_text(degraded) or 0), members, rebuilt if is_rebuilding else None)
        )
    return arrays


def btrfs_file_systems() -> list[Btrfs]:
    """Return the mounted BTRFS file systems."""
    found = []
    for devices in sorted(SYSFS.glob("fs/btrfs/*/devinfo")):
        root = devices.parent
        counters = (line for path in devices.glob("*/error_stats") for line in _text(path).splitlines())
        found.append(
            Btrfs(
                root.name,
                _text(root / "label"),
                tuple(sorted(map(_disk_of, root.glob("devices/*")))),
                missing=sum(_text(path) == "1" for path in devices.glob("*/missing")),
                errors=sum(int(line.split()[1]) for line in counters if line[-1:].isdigit()),
            )
        )
    return found


def disk_sequence(path: str) -> str:
    """Return the number that the kernel gave a disk when it was attached, or an empty string if it is gone."""
    return _text(SYSFS / "block" / Path(path).name / "diskseq")


def _disk_of(link: Path) -> str:
    device = link.resolve()
    return f"/dev/{device.parent.name if (device / 'partition').exists() else device.name}"


def _text(path: Path) -> str:
    """Return an attribute, or an empty string if its device has just gone."""
    try:
        return path.read_text(errors="replace").strip()
    except OSError:
        return ""
