"""Parses /proc data and formats node, guest and storage metrics as Proxmox VE 9.0 `.rrd` records. Pure.

Unknown values are `U`. The column order is fixed: live-only columns (two for a node, four for a guest), then the
timestamp, then the graphed values.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field

UNKNOWN = "U"
_PRESSURE = re.compile(r"^(some|full) avg10=([0-9.]+)", re.MULTILINE)
_KIB = 1024


@dataclass(frozen=True, slots=True)
class CpuTimes:
    """CPU ticks since boot, summed over all processors."""

    total: int
    idle: int
    iowait: int


@dataclass(frozen=True, slots=True)
class Pressure:
    """Percentage of the last ten seconds in which some or all tasks were stalled (PSI). None if unavailable."""

    some: float | None = None
    full: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeLoad:
    uptime_s: int
    load_average: float
    cpus: int
    # Fractions from 0 to 1 since the previous sample, or None for the first sample.
    cpu: float | None = None
    iowait: float | None = None
    memory_bytes: int
    memory_available_bytes: int
    swap_bytes: int
    swap_free_bytes: int
    root_bytes: int
    root_used_bytes: int
    received_bytes: int
    sent_bytes: int
    arc_bytes: int | None = None
    cpu_pressure: Pressure = field(default_factory=Pressure)
    io_pressure: Pressure = field(default_factory=Pressure)
    memory_pressure: Pressure = field(default_factory=Pressure)


@dataclass(frozen=True, slots=True, kw_only=True)
class GuestLoad:
    """A guest's resource usage. `memory_host_bytes` is the host memory used by its process."""

    name: str
    status: str
    is_template: bool
    cpus: int
    memory_bytes: int
    uptime_s: int = 0
    cpu: float | None = None
    memory_host_bytes: int | None = None
    # What a VM's balloon driver reports.
    memory_used_bytes: int | None = None
    received_bytes: int | None = None
    sent_bytes: int | None = None
    read_bytes: int | None = None
    written_bytes: int | None = None
    root_bytes: int | None = None
    root_used_bytes: int | None = None
    cpu_pressure: Pressure = field(default_factory=Pressure)
    io_pressure: Pressure = field(default_factory=Pressure)
    memory_pressure: Pressure = field(default_factory=Pressure)


def node_record(load: NodeLoad, *, now_s: int) -> str:
    # The second column is the subscription level, which is always empty.
    live = (load.uptime_s, "")
    archived = (
        load.load_average,
        load.cpus,
        load.cpu,
        load.iowait,
        load.memory_bytes,
        load.memory_bytes - load.memory_available_bytes,
        load.swap_bytes,
        load.swap_bytes - load.swap_free_bytes,
        load.root_bytes,
        load.root_used_bytes,
        load.received_bytes,
        load.sent_bytes,
        load.memory_available_bytes,
        load.arc_bytes,
        load.cpu_pressure.some,
        load.io_pressure.some,
        load.io_pressure.full,
        load.memory_pressure.some,
        load.memory_pressure.full,
    )
    return _record((*live, now_s, *archived))


def guest_record(load: GuestLoad, *, now_s: int) -> str:
    live = (load.uptime_s, re.sub(r"[:\s]", "_", load.name), load.status, int(load.is_template))
    archived = (
        load.cpus,
        load.cpu,
        load.memory_bytes,
        load.memory_host_bytes if load.memory_used_bytes is None else load.memory_used_bytes,
        load.root_bytes,
        load.root_used_bytes,
        load.received_bytes,
        load.sent_bytes,
        load.read_bytes,
        load.written_bytes,
        load.memory_host_bytes,
        load.cpu_pressure.some,
        load.cpu_pressure.full,
        load.io_pressure.some,
        load.io_pressure.full,
        load.memory_pressure.some,
        load.memory_pressure.full,
    )
    return _record((*live, now_s, *archived))


def storage_record(total_bytes: int, used_bytes: int, *, now_s: int) -> str:
    return _record((now_s, total_bytes, used_bytes))


def parse_cpu(stat: str) -> CpuTimes:
    """Parse /proc/stat. The guest columns are skipped because user time includes them."""
    numbers = [int(word) for word in stat.partition("\n")[0].split()[1:9]]
    return CpuTimes(sum(numbers), numbers[3], numbers[4])


def shares(before: CpuTimes, now: CpuTimes) -> tuple[float, float] | None:
    """Return the busy and I/O wait fractions between two samples, or None if no time has passed."""
    passed = now.total - before.total
    if passed <= 0:
        return None
    waited = max(0, now.iowait - before.iowait)
    used = passed - (now.idle - before.idle) - waited
    return min(1.0, max(0.0, used / passed)), min(1.0, waited / passed)


def parse_memory(meminfo: str) -> dict[str, int]:
    """Parse /proc/meminfo into byte counts by name."""
    found = {}
    for line in meminfo.splitlines():
        name, _, rest = line.partition(":")
        words = rest.split()
        if words and words[0].isdigit():
            found[name] = int(words[0]) * (_KIB if words[-1] == "kB" else 1)
    return found


def parse_network(dev: str, interfaces: Sequence[str]) -> tuple[int, int]:
    """Return the total bytes received and sent by the given interfaces, from /proc/net/dev."""
    received = sent = 0
    for line in dev.splitlines():
        name, _, rest = line.partition(":")
        if name.strip() in interfaces:
            words = rest.split()
            received += int(words[0])
            sent += int(words[8])
    return received, sent


def parse_pressure(text: str) -> Pressure:
    """Parse a file from /proc/pressure."""
    found = {match[1]: float(match[2]) for match in _PRESSURE.finditer(text)}
    return Pressure(found.get("some"), found.get("full"))


def _record(columns: Sequence[float | str | None]) -> str:
    return ":".join(_column(column) for column in columns)


def _column(value: float | str | None) -> str:
    if value is None:
        return UNKNOWN
    return f"{value:.6g}" if isinstance(value, float) else str(value)
