"""The VMA format: round trips, truncation and fuzzing."""

import hashlib
import io
import random

import pytest

from agent.backup import vma
from kvorum.errors import InvalidInput


def random_disk(rng, blocks):
    data = b"".join(
        rng.choice((bytes(4096), bytes(70000), bytes(4095) + b"x", rng.randbytes(9000))) for _ in range(blocks)
    )
    return data + b"end"


def pieces(disks):
    devices = {number: vma.Device(f"drive-scsi{number}", len(data)) for number, data in disks.items()}
    found = [vma.encode_header(vma.Header(b"u" * 16, 7, {"qemu-server.conf": b"memory: 64\n"}, devices))]
    for number, data in disks.items():
        for offset in range(0, len(data), vma.EXTENT_BYTES):
            part = data[offset : offset + vma.EXTENT_BYTES]
            padded = bytearray(part + bytes(vma.CLUSTER))
            found.append(b"".join(vma.encode_extent(b"u" * 16, number, offset, len(part), padded)))
    return found


def unpack(archive):
    stream = io.BytesIO(archive)
    header = vma.read_header(stream)
    disks = {number: bytearray(min(device.size, 1 << 24)) for number, device in header.devices.items()}
    for number, offset, data in vma.read_data(stream, header):
        assert offset + len(data) <= header.devices[number].size
        disks[number][offset : offset + len(data)] = data
    return disks


@pytest.mark.parametrize("seed", range(5))
def test_extents_round_trip_in_any_order(seed):
    rng = random.Random(seed)
    disks = {1: random_disk(rng, 300), 2: random_disk(rng, seed), 255: rng.randbytes(3 * vma.CLUSTER)}
    header, *extents = pieces(disks)
    rng.shuffle(extents)
    assert unpack(header + b"".join(extents)) == disks


def test_zero_blocks_are_not_stored():
    assert len(pieces({1: bytes(1 << 20) + b"x"})[1]) == 512 + 4096


def test_every_truncation_and_repetition_is_detected():
    parts = pieces({1: b"a" * 9000, 2: bytes(5000)})
    archive = b"".join(parts)
    for damaged in (*(archive[:end] for end in range(0, len(archive), 128)), archive + parts[1]):
        with pytest.raises(InvalidInput, match="damaged"):
            unpack(damaged)


def test_fuzzed_headers_with_valid_checksums_stay_inside_the_disks():
    rng, refused = random.Random(1), 0
    original = pieces({1: random_disk(rng, 6), 2: b"b" * 600})
    fields = [*range(60), *range(2044, 2052), *range(3068, 3076), *range(4096, 4200), *range(12288, 12350)]
    for _ in range(1000):
        parts = [bytearray(part) for part in original]
        index = rng.randrange(3)
        part, at = parts[index], 24 if index else 32
        for _ in range(rng.randint(1, 3)):
            part[rng.randrange(80) if index else rng.choice(fields)] = rng.choice((0, 1, 2, 255, rng.randrange(256)))
        part[at : at + 16] = bytes(16)
        part[at : at + 16] = hashlib.md5(part[:512] if index else part, usedforsecurity=False).digest()
        try:
            unpack(b"".join(parts))
        except InvalidInput:
            refused += 1
    assert 300 < refused < 1000


@pytest.mark.parametrize("size", [vma.BLOB_MAX, vma.BLOB_MAX + 1, 3 << 20])
def test_files_as_large_as_the_store_allows_fit(size):
    files = {name: random.Random(name).randbytes(size) for name in ("qemu-server.conf", "qemu-server.fw")}
    encoded = vma.encode_header(vma.Header(b"u" * 16, 7, files, {}))
    assert vma.read_header(io.BytesIO(encoded)).files == files
    assert (b"qemu-server.conf\0" in encoded) == (size == vma.BLOB_MAX)
