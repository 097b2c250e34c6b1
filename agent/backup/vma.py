"""Streaming reader and writer for VMA, the archive format of Proxmox VE's VM backups.

An archive is a header with config files and a device table, followed by extents. An extent describes up to 59 clusters
of 64 KiB and holds their non-zero 4 KiB blocks. There is no end marker: an archive is complete when it has listed every
cluster of every device. Checksums cover only the headers.
"""

import hashlib
import re
import struct
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from io import BufferedIOBase
from itertools import groupby

from kvorum.errors import InvalidInput

BLOCK, CLUSTER, SLOTS = 4096, 65536, 59
EXTENT_BYTES = SLOTS * CLUSTER
BLOB_MAX = 0xFFFF
# A larger file is stored as NAME.part1, NAME.part2 and so on, so that other readers cannot take a part for the whole.
_PART = re.compile(r"(.+)\.part[0-9]+")
HEADER_MAX = 8 << 20
DEVICE_MAX = CLUSTER << 32

_START = struct.Struct(">4sI16sq16sIII")
_NAMES_AT, _CONTENTS_AT, _DEVICES_AT, _BLOBS_AT = 2044, 3068, 4096, 12288
_DEVICE = struct.Struct(">I4xQ16x")
_EXTENT = struct.Struct(">4s2xH16s16s")
_SLOT = struct.Struct(">HxBI")
_ZERO_BLOCK, _ZERO_CLUSTER = bytes(BLOCK), bytes(CLUSTER)
_FULL = 0xFFFF


@dataclass(frozen=True, slots=True)
class Device:
    name: str
    size: int


@dataclass(frozen=True, slots=True)
class Header:
    uuid: bytes
    time_s: int
    files: Mapping[str, bytes]
    # By device ID, from 1 to 255.
    devices: Mapping[int, Device]


def damaged(cause: str) -> InvalidInput:
    return InvalidInput(f"the archive is damaged: {cause}", field="archive", remedy="use another copy or backup")


def encode_header(header: Header) -> bytes:
    # Blob offset 0 means "unused", so the first blob starts at 1.
    data = bytearray(_BLOBS_AT + 1)

    def add(blob: bytes) -> int:
        offset = len(data) - _BLOBS_AT
        # Unlike all other numbers, blob lengths are little-endian.
        data.extend(len(blob).to_bytes(2, "little") + blob)
        return offset

    for index, (name, content) in enumerate(_parts(header.files)):
        struct.pack_into(">I", data, _NAMES_AT + 4 * index, add(name.encode() + b"\0"))
        struct.pack_into(">I", data, _CONTENTS_AT + 4 * index, add(content))
    for number, device in header.devices.items():
        _DEVICE.pack_into(data, _DEVICES_AT + _DEVICE.size * number, add(device.name.encode() + b"\0"), device.size)
    data.extend(bytes(-len(data) % 512))
    _START.pack_into(data, 0, b"VMA\0", 1, header.uuid, header.time_s, b"", _BLOBS_AT, len(data) - _BLOBS_AT, len(data))
    data[32:48] = _checksum(bytes(data), 32)
    return bytes(data)


def _parts(files: Mapping[str, bytes]) -> Iterator[tuple[str, bytes]]:
    for name, content in files.items():
        if len(content) <= BLOB_MAX:
            yield name, content
            continue
        for number, start in enumerate(range(0, len(content), BLOB_MAX), start=1):
            yield f"{name}.part{number}", content[start : start + BLOB_MAX]


def encode_extent(uuid: bytes, device: int, offset: int, length: int, data: bytearray | None) -> list[memoryview]:
    """Encode up to EXTENT_BYTES of a device. `data` is padded with zeros to whole clusters, or None for a hole."""
    slots, runs = bytearray(), list[list[int]]()
    for start in range(0, length, CLUSTER):
        mask = 0
        if data is not None and not data.startswith(_ZERO_CLUSTER, start):
            mask = _FULL
            # Sampling one byte of each block settles most clusters without a loop.
            if 0 in data[start : start + CLUSTER : BLOCK]:
                mask = sum(1 << bit for bit in range(16) if not data.startswith(_ZERO_BLOCK, start + bit * BLOCK))
            _add_runs(runs, device, start, mask)
        slots += _SLOT.pack(mask, device, (offset + start) // CLUSTER)
    view = memoryview(data or b"")
    parts = [view[start:end] for _, start, end in runs]
    head = (_EXTENT.pack(b"VMAE", sum(map(len, parts)) // BLOCK, uuid, b"") + slots).ljust(512, b"\0")
    return [memoryview(head[:24] + _checksum(head, 24) + head[40:]), *parts]


def read_header(stream: BufferedIOBase) -> Header:
    """Read and validate the header. Raises InvalidInput."""
    data = stream.read(_START.size)
    if len(data) < _START.size or not data.startswith(b"VMA\0"):
        raise damaged("it does not start with a VMA header")
    _, version, uuid, time_s, checksum, blobs_at, blobs_size, size = _START.unpack(data)
    if version != 1:
        raise damaged(f"unknown VMA version {version}")
    if not _BLOBS_AT <= blobs_at <= blobs_at + blobs_size <= size <= HEADER_MAX:
        raise damaged("invalid header size")
    data += stream.read(size - len(data))
    if len(data) < size:
        raise damaged("it is truncated in the header")
    if _checksum(data, 32) != checksum:
        raise damaged("wrong header checksum")
    blobs = data[blobs_at : blobs_at + blobs_size]

    def blob(offset: int) -> bytes:
        end = offset + 2 + int.from_bytes(blobs[offset : offset + 2], "little")
        if not offset or end > len(blobs):
            raise damaged("invalid offset in the header")
        return blobs[offset + 2 : end]

    def name(offset: int) -> str:
        return blob(offset).rstrip(b"\0")[:255].decode(errors="replace")

    names, contents = (struct.unpack_from(">256I", data, at) for at in (_NAMES_AT, _CONTENTS_AT))
    files: dict[str, bytes] = {}
    for key, content in {name(at): blob(content) for at, content in zip(names, contents, strict=True) if at}.items():
        whole = part[1] if (part := _PART.fullmatch(key)) else key
        files[whole] = files.get(whole, b"") + content
    table = enumerate(_DEVICE.iter_unpack(data[_DEVICES_AT:_BLOBS_AT]))
    devices = {number: Device(name(at), length) for number, (at, length) in table if number and at}
    if len({device.name for device in devices.values() if 0 < device.size <= DEVICE_MAX}) < len(devices):
        raise damaged("a disk has an invalid size or a duplicate name")
    return Header(uuid, time_s, files, devices)


def read_data(stream: BufferedIOBase, header: Header) -> Iterator[tuple[int, int, memoryview]]:
    """Yield the device ID, offset and bytes of all non-zero data. Each view is valid until the next is requested.

    Raises InvalidInput if data lies outside its device, or a cluster is repeated or missing.
    """
    buffer = memoryview(bytearray(EXTENT_BYTES))
    coverage = {number: _Coverage(device) for number, device in header.devices.items()}
    while head := stream.read(512):
        if len(head) < 512:
            raise damaged("it is truncated")
        magic, blocks, uuid, checksum = _EXTENT.unpack_from(head)
        if magic != b"VMAE" or uuid != header.uuid or checksum != _checksum(head, 24):
            raise damaged("invalid extent header")
        runs: list[list[int]] = []
        for mask, number, cluster in _SLOT.iter_unpack(head[_EXTENT.size :]):
            if number in coverage:
                coverage[number].add(cluster)
                _add_runs(runs, number, cluster * CLUSTER, mask)
            elif number:
                raise damaged(f"data for unknown disk {number}")
        if sum(end - start for _, start, end in runs) != blocks * BLOCK:
            raise damaged("wrong block count in an extent")
        rest = buffer[: blocks * BLOCK]
        if stream.readinto(rest) < len(rest):
            raise damaged("it is truncated")
        for number, start, end in runs:
            if (length := min(end, header.devices[number].size) - start) > 0:
                yield number, start, rest[:length]
            rest = rest[end - start :]
    for seen in coverage.values():
        if seen.missing:
            raise damaged(f"it is truncated: {seen.missing} clusters of {seen.name!r} are missing")


class _Coverage:
    """The clusters of one device that have been read. Memory grows with the data read, not with the declared size."""

    def __init__(self, device: Device) -> None:
        self.name = device.name
        self.missing = self._count = -(-device.size // CLUSTER)
        self._pages: dict[int, int] = {}

    def add(self, cluster: int) -> None:
        page, bit = divmod(cluster, 2048)
        bits = self._pages.get(page, 0)
        if cluster >= self._count or bits >> bit & 1:
            raise damaged(f"cluster {cluster} of {self.name!r} is repeated or outside the disk")
        self._pages[page] = bits | 1 << bit
        self.missing -= 1


def _add_runs(runs: list[list[int]], device: int, start: int, mask: int) -> None:
    """Append a cluster's stored blocks as [device, start, end], merging adjacent ones."""
    if mask in (0, _FULL):
        groups = [(mask, 16)]
    else:
        groups = [(bit, len(list(same))) for bit, same in groupby(mask >> index & 1 for index in range(16))]
    for is_stored, count in groups:
        end = start + count * BLOCK
        if is_stored and runs and runs[-1][0] == device and runs[-1][2] == start:
            runs[-1][2] = end
        elif is_stored:
            runs.append([device, start, end])
        start = end


def _checksum(data: bytes, field_at: int) -> bytes:
    return hashlib.md5(data[:field_at] + bytes(16) + data[field_at + 16 :], usedforsecurity=False).digest()
