"""The CPU time of a lab node, and the CPU time and memory of its five daemons."""

import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from bench.nodes import cpu_s
from lab import boot, cgroups
from lab.node import Node


def daemon_cpu_s(node: Node) -> dict[str, float]:
    """Return the CPU seconds of each running daemon, without the programs that it runs."""
    proc = node.path("/proc")
    return {name: sum(cpu_s(pid, proc=proc) for pid in pids) for name, pids in _daemon_pids(node).items()}


def daemon_memory_mb(node: Node) -> float:
    """Return the daemons' proportional set size."""
    return memory_mb(node, [pid for pids in _daemon_pids(node).values() for pid in pids])


def memory_mb(node: Node, pids: Sequence[int]) -> float:
    summaries = (node.path(f"/proc/{pid}/smaps_rollup") for pid in pids)
    return sum(int(path.read_text().partition("\nPss:")[2].split()[0]) for path in summaries) * 1024 / 1e6


def _daemon_pids(node: Node) -> dict[str, list[int]]:
    pids = {
        unit["unit"].removeprefix("kvorum-"): [unit["pid"]]
        for unit in node.units()
        if unit["unit"] in boot.DAEMONS and unit["pid"]
    }
    # The keeper consists of several processes. The list grows while it is read.
    parents = dict(_parents(node.path("/proc")))
    for pid in (keeper := pids.get("keeper", [])):
        keeper += [child for child, parent in parents.items() if parent == pid]
    return pids


def _parents(proc: Path) -> Iterator[tuple[int, int]]:
    for process in proc.glob("[0-9]*"):
        with suppress(FileNotFoundError, ProcessLookupError):
            yield int(process.name), int((process / "stat").read_bytes().rpartition(b")")[2].split()[1])


def node_cpu_s(node: Node) -> float:
    """Return the CPU seconds of everything that has run on the node, including libvirt and guests."""
    unified = cgroups.unified()
    counters = dict(line.split() for line in (unified / node.layout.cgroup / "cpu.stat").read_text().splitlines())
    return int(counters["usage_usec"]) / 1e6


def idle_cpu(nodes: Sequence[Node], seconds: float) -> list[dict[str, float]]:
    """Wait, and return for each node the CPU milliseconds that each daemon used per second."""
    starts = [(daemon_cpu_s(node), time.monotonic()) for node in nodes]
    time.sleep(seconds)
    ends = [(daemon_cpu_s(node), time.monotonic()) for node in nodes]
    return [
        {unit: (after[unit] - before[unit]) * 1e3 / (end - begin) for unit in before}
        for (before, begin), (after, end) in zip(starts, ends, strict=True)
    ]


def format_shares(cost_ms: Mapping[str, float]) -> str:
    return f"{sum(cost_ms.values()):.1f} ms ({', '.join(f'{unit} {ms:.1f}' for unit, ms in cost_ms.items())})"
