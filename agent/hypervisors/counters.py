"""Guest disk and network counters since start, plus container CPU and memory usage.

Values come from the hypervisor and kernel. All functions are pure except `read_interface_bytes`, which reads /sys. Directions
are from the guest's perspective: it receives what the host end of the interface sends.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol, runtime_checkable

from kvorum.ids import Vmid

NET = Path("/sys/class/net")
# QEMU keeps a balloon driver's last report, also after the driver has stopped.
BALLOON_FRESH_S = 60
_V1_LINE = re.compile(r"^[0-9]+:[0-9]+ (Read|Write) ([0-9]+)$", re.MULTILINE)
_V2_FIELD = re.compile(r"\b([rw])bytes=([0-9]+)\b")


@dataclass(frozen=True, slots=True)
class UsageCounters:
    """A guest's usage counters; None means unavailable. `cpu_s` and the root sizes are set for containers only."""

    received_bytes: int | None = None
    sent_bytes: int | None = None
    read_bytes: int | None = None
    written_bytes: int | None = None
    cpu_s: float | None = None
    memory_bytes: int | None = None
    root_bytes: int | None = None
    root_used_bytes: int | None = None


UNKNOWN = UsageCounters()


@runtime_checkable
class CounterSource(Protocol):
    """An optional driver interface for reading the usage counters of running guests."""

    async def traffic(self) -> Mapping[Vmid, UsageCounters]: ...


def balloon_report(stats: Mapping[str, object], *, now_s: float) -> tuple[int, int] | None:
    """Return the bytes that a guest's kernel manages and has free, or None without a recent report."""
    match [stats.get(f"balloon.{name}") for name in ("available", "unused", "last-update")]:
        case [int(managed_kib), int(free_kib), int(time_s)] if now_s - time_s < BALLOON_FRESH_S:
            # The figures come from the guest, and need not be consistent.
            return managed_kib << 10, min(free_kib, managed_kib) << 10
    return None


def from_domain_stats(stats: Mapping[str, object], *, now_s: float = 0.0) -> UsageCounters:
    """Sum the `block` and `net` counters in libvirt's domain statistics, and add the balloon driver's memory use."""
    report = balloon_report(stats, now_s=now_s)
    return UsageCounters(
        memory_bytes=report[0] - report[1] if report else None,
        received_bytes=_total(stats, "net", "rx.bytes"),
        sent_bytes=_total(stats, "net", "tx.bytes"),
        read_bytes=_total(stats, "block", "rd.bytes"),
        written_bytes=_total(stats, "block", "wr.bytes"),
    )


def parse_io_stat(text: str) -> tuple[int, int]:
    """Parse cgroup v2 `io.stat` into total bytes read and written."""
    found = [(kind, int(number)) for kind, number in _V2_FIELD.findall(text)]
    return sum(n for kind, n in found if kind == "r"), sum(n for kind, n in found if kind == "w")


def parse_blkio(text: str) -> tuple[int, int]:
    """Parse cgroup v1 `blkio.throttle.io_service_bytes` into total bytes read and written."""
    found = [(kind, int(number)) for kind, number in _V1_LINE.findall(text)]
    return sum(n for kind, n in found if kind == "Read"), sum(n for kind, n in found if kind == "Write")


def read_interface_bytes(prefix: str, net: Path = NET) -> tuple[int, int]:
    """Return the bytes that a guest received and sent, summed over host interfaces with this name prefix."""
    received = sent = 0
    for path in net.glob(f"{prefix}[0-9]*"):
        received += _number(path / "statistics/tx_bytes")
        sent += _number(path / "statistics/rx_bytes")
    return received, sent


def _total(stats: Mapping[str, object], group: str, name: str) -> int | None:
    count = stats.get(f"{group}.count")
    if not isinstance(count, int):
        return None
    values = [stats.get(f"{group}.{number}.{name}") for number in range(count)]
    return sum(value for value in values if isinstance(value, int))


def _number(path: Path) -> int:
    try:
        return int(path.read_text())
    except (OSError, ValueError):
        # The interface was removed after it was listed.
        return 0
