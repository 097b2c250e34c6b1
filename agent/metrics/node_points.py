"""Reads the host values that metric servers get in addition to the node's published record."""

import os
from collections.abc import Mapping
from pathlib import Path

from agent.host.hardware import ksm_shared_bytes

from .points import Point
from .rrd_records import parse_memory

_CPU_TIMES = ("user", "nice", "system", "idle", "iowait", "irq", "softirq", "steal", "guest", "guest_nice")
_ARC = {"size": "arcsize", "c_min": "arcmin", "c_max": "arcmax"}
_PROC, _NET = Path("/proc"), Path("/sys/class/net")


def read_node(node: str, published: Mapping[str, float]) -> list[Point]:
    """Return the node's points. `published` has the columns of its record, for the CPU shares. Raises OSError."""
    groups = {
        "system": {"uptime": int(float((_PROC / "uptime").read_text().split()[0]))},
        "cpustat": _cpu(published),
        "memory": _memory(),
        "blockstat": _root(),
    }
    points = [Point("nodes", node, fields, name) for name, fields in groups.items()]
    for line in (_PROC / "net/dev").read_text(errors="replace").splitlines()[2:]:
        name, _, counters = line.strip().rpartition(":")
        words, kind = counters.split(), "physical" if (_NET / name / "device").exists() else "virtual"
        fields: dict[str, float | str] = {"receive": int(words[0]), "transmit": int(words[8]), "type": kind}
        points.append(Point("nodes", node, fields, "nics", name))
    return points


def _cpu(published: Mapping[str, float]) -> Mapping[str, float]:
    words = (_PROC / "stat").read_text().partition("\n")[0].split()[1:]
    times: dict[str, float] = dict(zip(_CPU_TIMES, map(int, words), strict=False))
    # The kernel counts guest time as user time too.
    times["user"] -= times.get("guest", 0)
    times["nice"] -= times.get("guest_nice", 0)
    total = sum(times.values())
    shares = {"cpu": "cpu", "wait": "iowait", "cpus": "maxcpu"}
    return {
        **times,
        "total": total,
        "used": total - times["idle"] - times["iowait"],
        **dict(zip(("avg1", "avg5", "avg15"), (round(one, 2) for one in os.getloadavg()), strict=True)),
        **{name: published[column] for name, column in shares.items() if column in published},
    }


def _memory() -> Mapping[str, float]:
    found = parse_memory((_PROC / "meminfo").read_text())
    memory = {
        name.lower(): found.get(name, 0) for name in ("MemTotal", "MemFree", "MemAvailable", "SwapTotal", "SwapFree")
    }
    arc = dict.fromkeys(_ARC.values(), 0)
    if (path := _PROC / "spl/kstat/zfs/arcstats").exists():
        rows = (line.split() for line in path.read_text().splitlines())
        arc |= {_ARC[row[0]]: int(row[2]) for row in rows if len(row) == 3 and row[0] in _ARC}
    return {
        **memory,
        **arc,
        "memused": memory["memtotal"] - memory["memavailable"],
        "swapused": memory["swaptotal"] - memory["swapfree"],
        "memshared": ksm_shared_bytes(),
    }


def _root() -> Mapping[str, float]:
    root = os.statvfs("/")
    used, files_used = root.f_blocks - root.f_bfree, root.f_files - root.f_ffree
    blocks = {"blocks": root.f_blocks, "bfree": root.f_bfree, "bavail": root.f_bavail, "used": used}
    return {
        **{name: count * root.f_frsize for name, count in blocks.items()},
        "per": round(100 * used / ((used + root.f_bavail) or 1)),
        "files": root.f_files,
        "ffree": root.f_ffree,
        "favail": root.f_favail,
        "fused": files_used,
        "fper": round(100 * files_used / (root.f_files or 1)),
    }
