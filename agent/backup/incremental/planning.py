"""Decides what an incremental backup of a VM reads. When in doubt, that is everything. Pure.

Each backup adds a dirty bitmap to every disk before it captures them, and tags its snapshot with the bitmap's token. A
bitmap never stops recording. So if a disk has the bitmap of a snapshot, that bitmap covers all differences between the
two, whatever has failed in between. No other state is kept.
"""

from array import array
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from agent.guests.disk_config import Disk, is_owned
from kvorum.config.options import is_enabled
from kvorum.ids import Vmid

from . import layout, segments

_DAY_S = 86_400


def bitmap_name(storage: str, token: str = "") -> str:
    """Return the name of a backup's bitmap, or without `token` the prefix of all bitmaps for the storage."""
    return f"backup/{storage}/{token}"


def why_untracked(disk: Disk, vmid: Vmid) -> str:
    """Return why a bitmap could miss writes to a disk, or an empty string."""
    if disk.key in ("efidisk0", "tpmstate0"):
        return "it holds firmware state"
    if not disk.volid or not is_owned(disk.volid, vmid) or is_enabled(disk.properties, "shared"):
        return "something other than this VM may write to it"
    return ""


def choose_parent(tokens: Sequence[str], tracked: Collection[str]) -> int | None:
    """Return the index of the newest snapshot whose bitmap a disk still has, or else of the newest. Oldest come first."""
    usable = [index for index, token in enumerate(tokens) if token in tracked]
    return max(usable or range(len(tokens)), default=None)


def is_full_read_due(full_time: int, now_s: int, days: int) -> bool:
    # An hour's tolerance keeps a nightly job from slipping by a day. A time in the future means a clock change.
    return not -_DAY_S < now_s - full_time < days * _DAY_S - 3600 or not days


@dataclass(frozen=True, slots=True)
class DiskState:
    size: int
    volume: str
    # Why no bitmap can be used, whatever the parent is.
    obstacle: str
    # The tokens of its bitmaps for the target storage.
    tokens: Collection[str]


def why_full(disk: DiskState, before: layout.Disk | None, token: str | None, *, now_s: int, days: int) -> str:
    """Return why a disk must be read in full, or an empty string.

    `before` is its record in the parent snapshot, and `token` that snapshot's, or None if there is no parent.
    """
    if disk.obstacle:
        return disk.obstacle
    if token not in disk.tokens and disk.tokens:
        return "the backup since which its writes are tracked is not in this repository, or was not completed, or is damaged"
    if token is None:
        return "this repository has no earlier incremental backup of the VM"
    if before is None:
        return "it is not in the previous backup"
    if before.size != disk.size:
        return "it was resized"
    if token not in disk.tokens:
        if before.volume != disk.volume:
            return "it was moved or replaced"
        return "its writes were not tracked since the previous backup, as after a restart, rollback or failover"
    return f"'full-read-days' is {days}" if is_full_read_due(before.full_time, now_s, days) else ""


def next_map(previous: bytes | None, dirty: bytes, size: int, time: int) -> "array[int]":
    """Return the map in which the dirty segments, or all without a previous map, have the new time."""
    if previous is None:
        return array("I", [time]) * segments.segment_count(size)
    return array("I", (time if flag else old for old, flag in zip(segments.decode_map(previous), dirty, strict=True)))


def unchanged_segments(maps: Mapping[str, "array[int]"], time: int) -> list[tuple[str, int]]:
    """Return the segments with data that a backup takes over from its parent."""
    return [
        (device, number)
        for device, times in maps.items()
        for number, one in enumerate(times)
        if one not in (time, segments.HOLE)
    ]
