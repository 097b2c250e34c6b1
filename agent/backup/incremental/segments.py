"""The names and maps of a disk's segments (see `layout`). Pure. `image_plugin` needs it without other packages."""

import sys
from array import array

# Equal to the granularity of dirty bitmaps.
SEGMENT_BYTES = 4 << 20
GROUP_SEGMENTS = 1024
DISKS = "disks"
# The map entry of a segment that is all zeros and has no file.
HOLE = 0


def map_name(device: str) -> str:
    return f"{device}.map"


def segment_count(size_bytes: int) -> int:
    return -(-size_bytes // SEGMENT_BYTES)


def segment_length(size_bytes: int, number: int) -> int:
    return min(SEGMENT_BYTES, size_bytes - number * SEGMENT_BYTES)


def group_name(group: int) -> str:
    return f"{group:05}"


def segment_name(number: int) -> str:
    return f"{number:08}"


def segment_path(device: str, number: int) -> str:
    return f"{DISKS}/{device}/{group_name(number // GROUP_SEGMENTS)}/{segment_name(number)}"


def decode_map(data: bytes) -> "array[int]":
    times = array("I", data)
    if sys.byteorder == "big":
        times.byteswap()
    return times


def encode_map(times: "array[int]") -> bytes:
    return decode_map(times.tobytes()).tobytes()
