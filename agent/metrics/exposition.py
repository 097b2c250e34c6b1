"""Renders the latest metrics in the Prometheus text format, using prometheus_client. Pure.

Names follow https://prometheus.io/docs/practices/naming/: base units, and `_total` for counters. Each node exports only
itself, its guests and its storages, so an outage loses only that node's metrics.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from prometheus_client import generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from agent.metrics.overview import GUEST_PREFIX, NODE_PREFIX, STORAGE_PREFIX, split_record

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

# Name, help text and record column. Names ending in `_total` are counters.
_NODE = (
    ("uptime_seconds", "Host uptime", 0),
    ("load1", "One-minute load average", 3),
    ("cpus", "Number of host CPUs", 4),
    ("cpu_usage_ratio", "Fraction of CPU time in use", 5),
    ("cpu_io_wait_ratio", "Fraction of CPU time spent in I/O wait", 6),
    ("memory_size_bytes", "Total host memory", 7),
    ("memory_used_bytes", "Host memory in use (total minus available)", 8),
    ("swap_size_bytes", "Swap space", 9),
    ("swap_used_bytes", "Swap space in use", 10),
    ("root_size_bytes", "Size of the root file system", 11),
    ("root_used_bytes", "Used space of the root file system", 12),
    ("network_receive_bytes_total", "Bytes received on physical interfaces", 13),
    ("network_transmit_bytes_total", "Bytes sent on physical interfaces", 14),
)
# The kernel reports these as percentages.
_PRESSURE = (
    ("cpu", "some", 17),
    ("io", "some", 18),
    ("io", "full", 19),
    ("memory", "some", 20),
    ("memory", "full", 21),
)
_GUEST = (
    ("uptime_seconds", "Time since the guest was started", 0),
    ("cpus", "Number of CPUs assigned to the guest", 5),
    ("cpu_usage_ratio", "Fraction of the guest's CPU capacity in use", 6),
    ("memory_size_bytes", "Memory assigned to the guest", 7),
    ("memory_used_bytes", "Host memory used by the guest", 15),
    ("network_receive_bytes_total", "Network bytes received by the guest", 11),
    ("network_transmit_bytes_total", "Network bytes sent by the guest", 12),
    ("disk_read_bytes_total", "Disk bytes read by the guest", 13),
    ("disk_written_bytes_total", "Disk bytes written by the guest", 14),
)
_STORAGE = (("size_bytes", "Size of the storage", 1), ("used_bytes", "Used space of the storage", 2))
_STATES = ("running", "paused", "stopped", "unknown")


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterMetrics:
    """Cluster state to export. `members` maps names to online state, and `tasks` maps states to counts."""

    node: str
    version: str
    is_quorate: bool
    is_leader: bool
    term: int
    applied_index: int
    members: Mapping[str, bool]
    tasks: Mapping[str, int]
    sync_s: float = 0.0
    lag_entries: int = 0
    is_disk_full: bool = False
    clock_offset_s: float = 0.0
    # Whether each cluster link works, by link number and member.
    links: Mapping[tuple[int, str], bool] = field(default_factory=dict)


def render(records: Mapping[str, str], facts: ClusterMetrics) -> str:
    return generate_latest(_Collector(records, facts)).decode()


@dataclass(frozen=True, slots=True)
class _Collector:
    """A collector that prometheus_client accepts in place of a registry."""

    records: Mapping[str, str]
    facts: ClusterMetrics

    def collect(self) -> Iterator[Metric]:
        yield from _of_cluster(self.facts)
        rows = [(key, split_record(record.encode())) for key, record in sorted(self.records.items())]
        nodes = [((self.facts.node,), row) for key, row in rows if key.startswith(NODE_PREFIX)]
        yield from _families("kvorum_node", _NODE, ("node",), nodes)
        yield from _pressure(nodes)
        guests = [((row[1], key.rpartition("/")[2]), row) for key, row in rows if key.startswith(GUEST_PREFIX)]
        yield from _families("kvorum_guest", _GUEST, ("name", "vmid"), guests)
        state = GaugeMetricFamily(
            "kvorum_guest_state", "1 for the state that the guest is in", labels=("vmid", "state")
        )
        for (_, vmid), row in guests:
            for word in _STATES:
                state.add_metric((vmid, word), float(word == row[2]))
        yield state
        storages = [((key.rpartition("/")[2],), row) for key, row in rows if key.startswith(STORAGE_PREFIX)]
        yield from _families("kvorum_storage", _STORAGE, ("storage",), storages)


def _of_cluster(facts: ClusterMetrics) -> Iterator[Metric]:
    info = GaugeMetricFamily("kvorum_node_info", "Always 1", labels=("node", "version"))
    info.add_metric((facts.node, facts.version), 1.0)
    yield info
    for name, text, value in (
        ("kvorum_store_quorate", "1 if this node has quorum", facts.is_quorate),
        ("kvorum_store_leader", "1 if this node is the Raft leader", facts.is_leader),
        ("kvorum_store_term", "Current Raft term", facts.term),
        ("kvorum_store_applied_index", "Index of the last change that this replica has applied", facts.applied_index),
        ("kvorum_store_sync_seconds", "Slowest write to the log in the last one to two minutes", facts.sync_s),
        ("kvorum_store_lag_entries", "Committed entries that this replica has not applied", facts.lag_entries),
        ("kvorum_store_disk_full", "1 if this node has no space for its log", facts.is_disk_full),
        ("kvorum_node_clock_offset_seconds", "How far the clock is ahead of the cluster's", facts.clock_offset_s),
    ):
        yield GaugeMetricFamily(name, text, value=float(value))
    online = GaugeMetricFamily(
        "kvorum_member_online", "1 if the member is reachable from this node", labels=("member",)
    )
    for member, is_online in sorted(facts.members.items()):
        online.add_metric((member,), float(is_online))
    yield online
    links = GaugeMetricFamily(
        "kvorum_link_up", "1 if the member is reachable from this node on this cluster link", labels=("link", "member")
    )
    for (number, member), is_up in sorted(facts.links.items()):
        links.add_metric((str(number), member), float(is_up))
    if facts.links:
        yield links
    tasks = GaugeMetricFamily("kvorum_tasks", "Number of tasks in this node's history, by state", labels=("state",))
    for state, count in sorted(facts.tasks.items()):
        tasks.add_metric((state,), float(count))
    yield tasks


def _families(
    prefix: str,
    described: Iterable[tuple[str, str, int]],
    labels: Sequence[str],
    rows: Sequence[tuple[Sequence[str], Sequence[str]]],
) -> Iterator[Metric]:
    for name, text, column in described:
        kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
        family = kind(f"{prefix}_{name}", text, labels=labels)
        for values, row in rows:
            if (number := _number(row, column)) is not None:
                family.add_metric(values, number)
        yield family


def _pressure(nodes: Sequence[tuple[Sequence[str], Sequence[str]]]) -> Iterator[Metric]:
    text = "Fraction of the last ten seconds in which some or all tasks were stalled on the resource"
    family = GaugeMetricFamily("kvorum_node_pressure_ratio", text, labels=("node", "resource", "who"))
    for (node,), row in nodes:
        for resource, who, column in _PRESSURE:
            if (percent := _number(row, column)) is not None:
                family.add_metric((node, resource, who), percent / 100)
    yield family


def _number(row: Sequence[str], column: int) -> float | None:
    """Return a column as a number, or None if it was not measured."""
    try:
        return float(row[column])
    except (IndexError, ValueError):
        return None
