"""Pure planning of the replacement of a disk in the system mirror: the md RAID 1 arrays on the disks that hold /boot."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from kvorum.errors import Refused

from .arrays import MdArray

# The second copy of a GPT is at the end of the disk.
_GPT_BYTES = 33 * 512 + 4096


@dataclass(frozen=True, slots=True)
class Replacement:
    arrays: Sequence[MdArray]
    # A disk with all data, whose partitions the new disk gets.
    source: str
    new: str
    # The disk to remove, or empty if it is gone.
    old: str
    # True if an earlier attempt has already partitioned the new disk and added it to an array.
    is_resumed: bool


def system_arrays(arrays: Sequence[MdArray], boot_device: str) -> list[MdArray]:
    """Return the arrays of the system mirror, or none. `boot_device` holds /boot."""
    disks = {one.disk for array in arrays if array.path == boot_device for one in array.members}
    return [array for array in arrays if array.level == "raid1" and disks & {one.disk for one in array.members}]


def disk_states(arrays: Sequence[MdArray]) -> dict[str, str]:
    """Return the state of each disk of the system mirror, as node_storage.proto describes it."""

    def state(disk: str) -> str:
        if all(disk in array.working_disks for array in arrays):
            return "degraded" if any(array.missing for array in arrays) else "complete"
        is_faulty = any(disk in array.faulty_disks for array in arrays)
        return "rebuilding" if not is_faulty and any(array.rebuilt is not None for array in arrays) else "failed"

    return {one.disk: state(one.disk) for array in arrays for one in array.members}


def plan_replacement(arrays: Sequence[MdArray], new: str, old: str) -> Replacement:
    """Check that `new` can take the place of `old`, or of the disk that has failed. Raises Refused."""
    if not arrays:
        raise Refused(
            "this node's system disk is not mirrored", remedy="to replace a disk of a ZFS pool, name the pool"
        )
    members = {one.disk for array in arrays for one in array.members}
    complete = set.intersection(*(array.working_disks for array in arrays))
    if old and old not in members:
        raise Refused(f"{old} is not in the system mirror", remedy="do not name an old disk that has been removed")
    spares = {one.disk for array in arrays for one in array.members if "spare" in one.flags} - {new}
    if spares and any(array.rebuilt is not None for array in arrays):
        raise Refused(f"{min(spares)} is being rebuilt in the system mirror", remedy="wait until that has ended")
    if not old and (new in members or any(array.missing for array in arrays)):
        # A disk that has failed in one array is taken out of the others too.
        failed = members - complete - spares - {new}
        old = min(failed) if len(failed) == 1 else ""
    # The kernel finishes the copy of an interrupted replacement, but leaves the old disk in the arrays.
    is_copied = old and len(complete) > 1 and not any(old in array.working_disks for array in arrays)
    if new in complete and not is_copied:
        raise Refused(f"{new} is already in the system mirror", remedy="name the new disk")
    if any(new in array.faulty_disks for array in arrays):
        raise Refused(f"{new} has failed in the system mirror", remedy="use another disk")
    if not complete:
        raise Refused(
            "no disk holds all of the system mirror", remedy="see 'cat /proc/mdstat', and repair it with mdadm"
        )
    if not complete - {old}:
        raise Refused(f"{old} is the only working disk of the system mirror", remedy="first replace the other disk")
    if not old and new not in members and not any(array.missing for array in arrays):
        raise Refused("no disk of the system mirror has failed", remedy="name the disk to replace")
    return Replacement(arrays, min(complete - {old, new}), new, old, is_resumed=new in members)


def partition_script(table: Mapping[str, Any], new: str, size_bytes: int, sector_bytes: int) -> str:
    """Return the sfdisk script that copies `table`, from `sfdisk --json`, with new UUIDs. Raises Refused."""
    if table["label"] != "gpt":
        raise Refused("the system disk has no GPT", remedy="replace the disk with sfdisk and mdadm")
    if table["sectorsize"] != sector_bytes:
        raise Refused(
            f"{new} has sectors of {sector_bytes} bytes, but the system mirror needs {table['sectorsize']}",
            remedy="use another disk",
        )
    rows = table["partitions"]
    needed = max(row["start"] + row["size"] for row in rows) * sector_bytes + _GPT_BYTES
    if size_bytes < needed:
        raise Refused(f"{new} has {size_bytes} bytes, but the system mirror needs {needed}", remedy="use a larger disk")
    return "label: gpt\n" + "".join(f"start={row['start']}, size={row['size']}, type={row['type']}\n" for row in rows)
