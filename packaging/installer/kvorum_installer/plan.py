"""Pure decisions of an installation: which disks, and how large each volume."""

import itertools
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from kvorum.errors import InvalidInput

from .answers import Cluster, Filter
from .network import Network

MIB, GIB = 2**20, 2**30
MIN_DISK_GIB = 14
MIN_ROOT_GIB = 6
# Sizes in MiB. The overhead covers the partition table, the BIOS boot partition and LVM's header.
ESP, BOOT, OVERHEAD = 512, 1024, 16
# A mirror leaves some space unused, because a replacement of the same nominal size may be smaller. mdadm has a header too.
MIRROR_SLACK, MIRROR_HEADER = 128, 136
MIN_POOL = 1024
ANSWER_LABEL = "KVORUM-AIS"
# grub.cfg recognizes an installed system by this label.
BOOT_LABEL = "kvorum-boot"
POOL = "data"
# The owner in the mirror's metadata. It is not the host's name, so that a later installation leaves old arrays alone.
HOMEHOST = "kvorum-installer"


@dataclass(frozen=True)
class Disk:
    name: str
    size: int
    model: str = ""
    serial: str = ""
    partitions: tuple[str, ...] = ()
    # File system types, in the order of the partitions.
    contents: tuple[str, ...] = ()
    volume_groups: tuple[str, ...] = ()
    has_kvorum: bool = False
    sector_size: int = 512
    # Why the disk cannot be installed on.
    obstacle: str = ""

    @property
    def path(self) -> str:
        return f"/dev/{self.name}"

    @property
    def summary(self) -> str:
        return f"{self.name}, {self.size / GIB:.0f} GiB{self.model and ', '}{self.model}"

    @property
    def usage(self) -> str:
        found = [f"LVM {name}" for name in self.volume_groups]
        found += [kind for kind in dict.fromkeys(self.contents) if not (kind == "LVM2_member" and self.volume_groups)]
        return ", ".join(found) or ("partitions" if self.partitions else "no known data")


@dataclass(frozen=True)
class Layout:
    """Sizes in MiB. `partition` is the one for LVM. A volume of size 0 is not created."""

    partition: int
    root: int
    swap: int
    pool: int
    pool_metadata: int

    @property
    def summary(self) -> str:
        return f"{self.root / 1024:.0f} GiB for the system and local, {self.pool / 1024:.0f} GiB for local-lvm"


@dataclass(frozen=True, kw_only=True)
class Plan:
    # Two form a mirror.
    disks: tuple[Disk, ...]
    layout: Layout
    volume_group: str
    fqdn: str
    network: Network
    timezone: str
    password: str = field(repr=False)
    is_hashed: bool = False
    # The content of /etc/default/keyboard, or empty for the default.
    keyboard: str = ""
    ssh_keys: tuple[str, ...] = ()
    cluster: Cluster | None = None
    kernel_options: tuple[str, ...] = ()


def parts_of(device: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
    """Yield a device of `lsblk --json` and everything on it."""
    yield device
    for child in device.get("children", ()):
        yield from parts_of(child)


def holds_answers(part: Mapping[str, Any]) -> bool:
    return bool((part["label"] or "").upper() == ANSWER_LABEL)


def list_disks(devices: Sequence[Mapping[str, Any]], volume_groups: Mapping[str, str]) -> list[Disk]:
    """Describe the disks in the output of lsblk. `volume_groups` has the group of each physical volume's path."""
    disks = []
    for device in devices:
        if device["type"] != "disk":
            continue
        parts = list(parts_of(device))
        obstacles = {
            "holds the installer": any(part["mountpoint"] for part in parts),
            "holds the answer file": any(map(holds_answers, parts)),
            "is read-only": device["ro"],
            f"is smaller than {MIN_DISK_GIB} GiB": device["size"] < MIN_DISK_GIB * GIB,
        }
        disk = Disk(
            name=device["name"],
            size=device["size"],
            model=(device["model"] or "").strip(),
            serial=(device["serial"] or "").strip(),
            partitions=tuple(part["path"] for part in parts if part["type"] == "part"),
            contents=tuple(part["fstype"] for part in parts if part["fstype"]),
            volume_groups=tuple(sorted({volume_groups.get(part["path"], "") for part in parts} - {""})),
            has_kvorum=any(part["label"] in (BOOT_LABEL, f"{HOMEHOST}:{BOOT_LABEL}") for part in parts),
            sector_size=device["log-sec"],
            obstacle=next((text for text, applies in obstacles.items() if applies), ""),
        )
        disks.append(disk)
    return disks


def describe_disks(disks: Sequence[Disk]) -> str:
    notes = ((disk, disk.obstacle or disk.serial) for disk in disks)
    return "; ".join(f"{disk.summary} ({note})" if note else disk.summary for disk, note in notes) or "none"


def select_disks(
    disks: Sequence[Disk], wanted: Filter | tuple[str, ...], properties: Mapping[str, Mapping[str, str]], count: int
) -> tuple[Disk, ...]:
    """Return the `count` usable disks that the answer file selects. `properties` has udev's, by disk name."""
    found = tuple(
        disk
        for disk in disks
        if not disk.obstacle
        and (wanted.matches(properties[disk.name]) if isinstance(wanted, Filter) else disk.name in wanted)
    )
    if len(found) != count:
        raise InvalidInput(
            f"disk-setup selects {len(found) or 'no'} usable disks, but must select {'one' if count == 1 else 'two'}",
            remedy=f"choose among: {describe_disks(found if len(found) > count else disks)}",
        )
    if not can_mirror(found[0], found[-1]):
        raise InvalidInput(
            f"{found[0].name} and {found[-1].name} have sectors of different sizes",
            remedy="mirror two disks of one kind",
        )
    return found


def can_mirror(first: Disk, second: Disk) -> bool:
    """Return whether the firmware can read the same EFI partition from either disk."""
    return first.sector_size == second.sector_size


def name_volume_group(disks: Collection[Disk], chosen: Collection[Disk]) -> str:
    """Return a name that no other disk uses, because a host cannot boot from an ambiguous one."""
    taken = {name for disk in disks if disk not in chosen for name in disk.volume_groups}
    names = itertools.chain(["kvorum"], (f"kvorum{number}" for number in itertools.count(1)))
    return next(name for name in names if name not in taken)


def lay_out(disk_bytes: int, memory_bytes: int, sizes: Mapping[str, float], *, is_mirrored: bool = False) -> Layout:
    """Divide a disk. `sizes` has the answer file's limits in GiB. Raises InvalidInput if they leave too little."""
    given = {name: int(size * 1024) for name, size in sizes.items()}
    total = min(disk_bytes // MIB, given.get("hdsize", disk_bytes))
    if total < MIN_DISK_GIB * 1024:
        raise InvalidInput(f"disk-setup.lvm.hdsize must be at least {MIN_DISK_GIB}")
    partition = total - ESP - BOOT - OVERHEAD - MIRROR_SLACK * is_mirrored
    swap = _extents(given.get("swapsize", min(memory_bytes // MIB, 8192, total // 16)))
    # Free space lets an administrator grow the root file system, or repair the pool's metadata.
    usable = partition - OVERHEAD - swap - given.get("minfree", min(16384, total // 32))
    usable -= MIRROR_HEADER * is_mirrored
    share = usable if given.get("maxvz") == 0 else min(max(8192, usable // 4), 96 * 1024)
    root = _extents(min(share, usable, given.get("maxroot", share)))
    if root < MIN_ROOT_GIB * 1024:
        raise InvalidInput(
            f"disk-setup.lvm leaves less than {MIN_ROOT_GIB} GiB for the system",
            remedy="raise maxroot, or lower swapsize or minfree",
        )
    # LVM keeps a spare of the same size as the metadata, whose limit is just under 16 GiB.
    metadata = _extents(min(max((usable - root) // 100, 64), 15 * 1024))
    pool = _extents(min(usable - root - 2 * metadata, given.get("maxvz", usable)))
    if given.get("maxvz") == 0:
        return Layout(partition, root, swap, 0, 0)
    if pool < MIN_POOL:
        raise InvalidInput(
            "disk-setup.lvm leaves less than 1 GiB for local-lvm",
            remedy="change the sizes, or set maxvz = 0 to install without it",
        )
    return Layout(partition, root, swap, pool, metadata)


def _extents(size: int) -> int:
    """Round MiB down to LVM's extent size."""
    return size // 4 * 4


def kept_kernel_options(command_line: str) -> tuple[str, ...]:
    """Return the options after `---`, which by Debian's convention also apply to the installed system."""
    words = command_line.partition(" ---")[2].split()
    return tuple(word for word in words if not set(word) & set("\"'`$\\"))
