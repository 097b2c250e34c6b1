"""The nbdkit plugin of `image_server`. It reads only the requested segments.

nbdkit runs it in the system's Python, so it can import only the standard library and `segments`.
"""

import errno
import os
from array import array
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import nbdkit

from agent.backup.incremental.segments import HOLE, SEGMENT_BYTES, decode_map, map_name, segment_path

API_VERSION = 2

_settings: dict[str, str] = {}


class Image(NamedTuple):
    device: str
    size: int
    times: "array[int]"


def _report(line: str) -> None:
    os.write(2, f"{line}\n".encode())


def _parts(offset: int, length: int) -> Iterator[tuple[int, int, int]]:
    """Split a range into segment number, offset in the segment and length."""
    end = offset + length
    while offset < end:
        number, start = divmod(offset, SEGMENT_BYTES)
        count = min(end - offset, SEGMENT_BYTES - start)
        yield number, start, count
        offset += count


def _read_segment(path: str, start: int, into: memoryview) -> None:
    descriptor = os.open(f"{_settings['snapshot']}/{path}", os.O_RDONLY | os.O_NOFOLLOW)
    try:
        if os.preadv(descriptor, [into], start) != len(into):
            raise OSError(errno.EIO, "the segment is truncated")
    finally:
        os.close(descriptor)


# nbdkit calls the rest by name.


def config(key: str, value: str) -> None:
    _settings[key] = value


def thread_model() -> int:
    return int(nbdkit.THREAD_MODEL_PARALLEL)


def after_fork() -> None:
    Path(_settings["socket"]).chmod(0o600)
    os.chown(_settings["socket"], int(_settings["owner"]), -1, follow_symlinks=False)
    _report(f"ready: {os.getpid()}")


def open(_is_readonly: bool) -> Image:  # noqa: A001
    device = nbdkit.export_name()
    size = int(_settings[f"size-{device}"])
    return Image(device, size, decode_map(Path(_settings["config"], map_name(device)).read_bytes()))


def get_size(image: Image) -> int:
    return image.size


def pread(image: Image, buffer: memoryview, offset: int, _flags: int) -> None:
    for number, start, count in _parts(offset, len(buffer)):
        try:
            if image.times[number] == HOLE:
                buffer[:count] = bytes(count)
            else:
                _read_segment(segment_path(image.device, number), start, buffer[:count])
        except OSError as error:
            _report(f"failed: cannot read {image.device} at byte {offset}: {error.strerror}")
            raise
        buffer = buffer[count:]


def can_extents(_image: Image) -> bool:
    return True


def extents(image: Image, length: int, offset: int, _flags: int) -> list[tuple[int, int, int]]:
    hole = nbdkit.EXTENT_HOLE | nbdkit.EXTENT_ZERO
    return [
        (number * SEGMENT_BYTES + start, count, hole if image.times[number] == HOLE else 0)
        for number, start, count in _parts(offset, length)
    ]
