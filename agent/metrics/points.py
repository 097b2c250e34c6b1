"""A node's sample as named values, and its InfluxDB, Graphite and export formats. Pure.

The names are Proxmox VE's, so that existing dashboards work.
"""

import math
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from .overview import ListedGuest, ListedStorage, split_record
from .series import COLUMNS, Sample

Fields = Mapping[str, float | str]


@dataclass(frozen=True, slots=True)
class Point:
    """Values of one object. `kind` is nodes, qemu, lxc or storages, and `instance` a device of the object."""

    kind: str
    id: str
    fields: Fields
    measurement: str = "system"
    instance: str = ""


def named(sample: Sample) -> dict[str, float]:
    """Return the values that a sample has measured, by column."""
    return {
        name: value for name, value in zip(COLUMNS[sample.subject], sample.values, strict=True) if math.isfinite(value)
    }


def guest_point(guest: ListedGuest, record: str, sample: Sample) -> Point:
    uptime, _, status = split_record(record.encode())[:3]
    kind, facts, values = "qemu" if guest.kind == "vm" else "lxc", guest.facts, named(sample)
    fields: dict[str, float | str] = dict.fromkeys(
        ("cpu", "mem", "disk", "netin", "netout", "diskread", "diskwrite"), 0
    )
    if status != "stopped":
        # A counter that was not measured must not seem to have been reset.
        fields = {"disk": 0} if kind == "qemu" else {}
    fields |= {"maxdisk": facts.disk_bytes, "cpus": values.pop("maxcpu", facts.cpus), **values}
    fields |= {
        "name": facts.name or f"{'VM ' if kind == 'qemu' else 'CT'}{guest.vmid}",
        "status": "running" if status == "paused" else status,
        "uptime": float(uptime),
        "tags": facts.tags,
        "lock": facts.lock,
    }
    fields |= {"qmpstatus": status} if kind == "qemu" else {"type": "lxc"}
    return Point(kind, str(guest.vmid), fields | ({"template": 1} if facts.is_template else {}))


def storage_point(storage: ListedStorage, sample: Sample | None, available_bytes: float | None = None) -> Point:
    """Return a storage's point. Without a sample it is inactive."""
    space = {"total": 0.0, "used": 0.0} | (named(sample) if sample else {})
    fields: Fields = {
        **space,
        "avail": space["total"] - space["used"] if available_bytes is None else available_bytes,
        "active": int(sample is not None),
        "enabled": int(storage.is_enabled),
        "shared": int(storage.is_shared),
        "type": storage.type,
        "content": ",".join(storage.content),
    }
    return Point("storages", storage.id, fields)


def influx_lines(node: str, points: Iterable[Point], time_s: int) -> Iterator[str]:
    """Yield InfluxDB line protocol. Every number is a float, since a field cannot change its type in a database."""
    for point in points:
        if point.kind == "nodes":
            tags: Fields = {"host": node}
        elif point.kind == "storages":
            tags = {"nodename": node, "host": point.id, "type": point.fields["type"]}
        else:
            tags = {"vmid": point.id, "nodename": node, "host": point.fields["name"]}
        tags = {"object": point.kind, **tags, "instance": point.instance}
        series = ",".join(f"{key}={_tag(str(value))}" for key, value in tags.items() if value)
        fields = ",".join(f"{key}={_field(value)}" for key, value in sorted(point.fields.items()) if value != "")
        if fields:
            yield f"{point.measurement},{series} {fields} {time_s}000000000\n"


def graphite_lines(root: str, node: str, points: Iterable[Point], time_s: int) -> Iterator[str]:
    for point in points:
        parts = [point.kind, *([node] if point.kind == "storages" else []), point.id]
        parts += [point.measurement] if point.measurement != "system" else []
        parts += [re.sub(r"[^A-Za-z0-9_@-]", "-", point.instance)] if point.instance else []
        for key, value in sorted(point.fields.items()):
            if not isinstance(value, str) and key != "template":
                yield f"{root}.{'.'.join(parts)}.{key} {_number(value)} {time_s}\n"


_GUEST_EXPORT = {"uptime": "uptime", "cpus": "cpu_max", "maxmem": "mem_total", "maxdisk": "disk_total"}
_RUNNING_EXPORT = {
    "cpu": "cpu_current",
    "mem": "mem_used",
    "diskread": "disk_read",
    "diskwrite": "disk_write",
    "netin": "net_in",
    "netout": "net_out",
}
_NODE_EXPORT = {
    "system": {"uptime": "uptime"},
    "cpustat": {
        "avg1": "cpu_avg1",
        "avg5": "cpu_avg5",
        "avg15": "cpu_avg15",
        "cpus": "cpu_max",
        "cpu": "cpu_current",
        "wait": "cpu_iowait",
    },
    "memory": {"memtotal": "mem_total", "memused": "mem_used", "swaptotal": "swap_total", "swapused": "swap_used"},
    "blockstat": {"blocks": "disk_total", "used": "disk_used"},
}
COUNTERS = frozenset(("disk_read", "disk_write", "net_in", "net_out"))


def export_values(node: str, points: Iterable[Point]) -> Iterator[tuple[str, str, float]]:
    """Yield the object ID, metric name and value of each exported value."""
    traffic = {"receive": 0.0, "transmit": 0.0}
    for point in points:
        if point.kind == "nodes":
            id_, names = f"node/{node}", _NODE_EXPORT.get(point.measurement, {})
            if point.fields.get("type") == "physical":
                traffic = {key: total + float(point.fields[key]) for key, total in traffic.items()}
        elif point.kind == "storages":
            id_ = f"storage/{node}/{point.id}"
            names = {"total": "disk_total", "used": "disk_used"} if point.fields["active"] else {}
        else:
            id_, names = f"{point.kind}/{point.id}", _GUEST_EXPORT
            if point.fields["status"] == "running":
                names = names | _RUNNING_EXPORT | ({"disk": "disk_used"} if point.kind == "lxc" else {})
        yield from ((id_, name, float(point.fields[key])) for key, name in names.items() if key in point.fields)
    yield f"node/{node}", "net_in", traffic["receive"]
    yield f"node/{node}", "net_out", traffic["transmit"]


def batches(lines: Iterable[str], max_bytes: int) -> Iterator[bytes]:
    """Join whole lines up to a size. A longer line is a batch of its own."""
    batch = bytearray()
    for line in lines:
        data = line.encode(errors="replace")
        if batch and len(batch) + len(data) > max_bytes:
            yield bytes(batch)
            batch.clear()
        batch += data
    if batch:
        yield bytes(batch)


def _number(value: float) -> str:
    return f"{value:.9f}".rstrip("0").removesuffix(".")


def _tag(text: str) -> str:
    # InfluxDB's versions disagree on how to escape a backslash in a tag.
    return re.sub(r"([,= ])", r"\\\1", re.sub(r"[\\\x00-\x1f]", "_", text))


def _field(value: float | str) -> str:
    if not isinstance(value, str):
        return _number(value)
    return '"' + re.sub(r'(["\\])', r"\\\1", re.sub(r"[\x00-\x1f]", " ", value)) + '"'
