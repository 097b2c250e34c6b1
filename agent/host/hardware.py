"""Reads the host's processors, boot mode and page merging from /proc and /sys."""

import os
from dataclasses import dataclass
from pathlib import Path

CPUINFO = Path("/proc/cpuinfo")
EFI = Path("/sys/firmware/efi")
_SECURE_BOOT = EFI / "efivars/SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c"
_KSM_SHARING = Path("/sys/kernel/mm/ksm/pages_sharing")


@dataclass(frozen=True, slots=True)
class Cpu:
    """The host's processors. `cores` and `threads` are totals over all sockets."""

    model: str
    vendor: str
    family: str
    mhz: str
    flags: tuple[str, ...]
    sockets: int
    cores: int
    threads: int


def parse_cpuinfo(text: str) -> Cpu:
    """Parse /proc/cpuinfo. Without topology fields, each processor counts as a core of one socket."""
    blocks = (
        {key.strip(): value.strip() for key, _, value in (line.partition(":") for line in block.splitlines())}
        for block in text.split("\n\n")
    )
    threads = [block for block in blocks if "processor" in block] or [{"processor": "0"}]
    first = threads[0]
    return Cpu(
        model=first.get("model name", "unknown"),
        vendor=first.get("vendor_id", "unknown"),
        family=first.get("cpu family", "0"),
        mhz=first.get("cpu MHz", "0"),
        flags=tuple(first.get("flags", "").split()),
        sockets=len({one.get("physical id") for one in threads}),
        cores=len({(one.get("physical id"), one.get("core id", one["processor"])) for one in threads}),
        threads=len(threads),
    )


def has_secure_boot() -> bool:
    # Four bytes of attributes precede the variable's value.
    return _read(_SECURE_BOOT)[4:] == b"\x01"


def ksm_shared_bytes() -> int:
    return int(_read(_KSM_SHARING) or 0) * os.sysconf("SC_PAGE_SIZE")


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError:
        return b""
