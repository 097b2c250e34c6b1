"""The self-test's VM disk and container template, and the checksums that the VM must print."""

import hashlib
import io
import re
import shutil
import struct
import tarfile
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from agent.host.commands import run
from kvorum.config.sizes import MIB
from kvorum.errors import NotFound

# Assembled from boot_sector.S, because hosts have no assembler. A test compares the two.
_CODE = bytes.fromhex(
    "faea067c000031c08ed88ed0bc007cfcfb88163c7dbb0010bf0042e84900bdb77ce87c00bf0043e83d00bb0050bf0042e83400be1e7de8cb"
    "0066ff063d7d66a13d7de89e00bb0010e88f00bb0050e88900b00ae8b9008b0e6c04f4a16c0429c883f80472f5ebc360c706497d0800891e"
    "477db90800c706437d400089f8be417d8a163c7dcd13720f8306497d408106477d0008e2e061c3be277de86700f4ebfd89dab9040031f68e"
    "c2ffd583c60475f981c20010e2f1c3266669040d66190066055ff36e3c26668904c366c1c005266633046669c093010001c36631c0bdca7c"
    "e8bdff6689c7b020e82400b9080066c1c70489f8240f3c0a720204270430e80e00e2ebc3ac84c07405e80300ebf6c350bafd03eca82074fb"
    "58baf803eec353454c46544553540053454c4654455354204449534b204552524f520a00000000000010"
)
BOOT_SECTOR = _CODE.ljust(510, b"\0") + b"\x55\xaa"
DATA_OFFSET, DATA_BYTES = 4096, 256 << 10
DISK_ERROR = b"SELFTEST DISK ERROR"
_WORD = 0xFFFFFFFF
_LINE = re.compile(rb"SELFTEST ([0-9a-f]{8}) ([0-9a-f]{8}) ([0-9a-f]{8})")

_PROGRAMS = ("sh", "cat", "sleep")
_DIRECTORIES = ("bin", "dev", "etc", "proc", "root", "run", "sbin", "sys", "tmp")
_INIT = b"#!/bin/sh\ntrap 'exit 0' PWR TERM INT\nwhile :; do /bin/sleep 3600 & wait $!; done\n"


@dataclass(frozen=True, slots=True)
class Heartbeat:
    """One line of the VM's output. `memory` and `disk` are checksums."""

    count: int
    memory: int
    disk: int


def last_heartbeat(console: bytes) -> Heartbeat | None:
    lines = _LINE.findall(console)
    return Heartbeat(*(int(field, 16) for field in lines[-1])) if lines else None


def _data(seed: bytes) -> bytes:
    return hashlib.shake_128(seed).digest(DATA_BYTES)


def vm_disk(seed: bytes) -> bytes:
    """Return the raw disk. Its data depends on `seed`, so that blocks left by an earlier run do not match."""
    return (BOOT_SECTOR.ljust(DATA_OFFSET, b"\0") + _data(seed)).ljust(MIB, b"\0")


def vm_checksum(seed: bytes, boots: int) -> int:
    """Return the checksum that the VM prints once its disk has been booted `boots` times."""
    checksum = 0
    for (first,) in struct.iter_unpack("<I", _data(seed)):
        word = first
        for _ in range(boots):
            word = (word * 1664525 + 1013904223) & _WORD
        checksum = (((checksum << 5 | checksum >> 27) ^ word) * 16777619) & _WORD
    return checksum


async def container_files() -> dict[str, Path]:
    """Return the host's shell, two tools and their libraries, by their path in the container."""
    files = {}
    for name in _PROGRAMS:
        if not (program := shutil.which(name)):
            raise NotFound(f"cannot build the test container: this node has no '{name}'")
        files[f"bin/{name}"] = Path(program)
        # ldd exits with 1 for a static program.
        listing = (await run(["ldd", program], timeout_s=60, ok_codes=(0, 1))).stdout.decode()
        files |= {path[1:]: Path(path) for path in re.findall(r"(/\S+) \(0x", listing)}
    return files


def container_template(files: dict[str, Path]) -> bytes:
    """Return a .tar.gz root file system with these files and an init that only waits."""
    contents = {"sbin/init": _INIT, **{name: path.read_bytes() for name, path in files.items()}}
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz", compresslevel=1) as archive:
        for name in sorted({*_DIRECTORIES, *_parents(contents)}):
            entry = tarfile.TarInfo(name)
            entry.type, entry.mode = tarfile.DIRTYPE, 0o755
            archive.addfile(entry)
        for name, content in contents.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o755
            archive.addfile(entry, io.BytesIO(content))
    return packed.getvalue()


def _parents(names: Iterable[str]) -> set[str]:
    return {str(parent) for name in names for parent in Path(name).parents[:-1]}
