"""Publishes node, guest and storage metrics every ten seconds as in-memory node status.

Values come from /proc, the guest drivers and the storages, and are formatted by `agent.metrics.rrd_records`.
Unresponsive sources are omitted, because a missing value is better than a stale one. The record of a stopped guest
is renewed once a minute for its graphs, but published only every third time or when the guest changes.
"""

import asyncio
import logging
import os
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Protocol

import msgspec

from agent.guests.inventory import GuestFile, GuestKind, Inventory
from agent.hypervisors.counters import UNKNOWN, CounterSource, UsageCounters
from agent.hypervisors.driver import STOPPED, GuestDriver, ObservedState, RunState
from agent.hypervisors.lxc import cgroups
from agent.storage.manager import Storages
from agent.storage.monitor import HEALTH_PREFIX, Health, StorageMonitor
from kvorum.config import GuestConfig, parse_properties
from kvorum.errors import ConfigError, KvorumError
from kvorum.ids import NodeName, Vmid

from . import rrd_records
from .overview import GUEST_PREFIX, NODE_PREFIX, STORAGE_PREFIX
from .rrd_records import CpuTimes, GuestLoad, NodeLoad, Pressure

log = logging.getLogger(__name__)

INTERVAL_S = 10.0
ANSWER_TIMEOUT_S = 5.0
PREFIX = "rrd/"
STOPPED_SAMPLE_S = 60
# Less than the five minutes for which `.rrd` shows a record.
STOPPED_PUBLISH_S = 3 * STOPPED_SAMPLE_S
_MIB = 1 << 20
_TICKS = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


class StatusStore(Protocol):
    """The store operations that the publisher needs."""

    async def set_status(self, values: Mapping[str, bytes]) -> None: ...
    async def status_keys(self, prefix: str) -> Sequence[str]: ...


@dataclass(frozen=True, slots=True)
class CpuSample:
    """A sample of a guest's CPU time. `share` is the fraction of its CPUs used since the previous sample."""

    pid: int
    ticks: int
    at_s: float
    share: float | None = None


@dataclass(frozen=True, slots=True)
class _GuestRecord:
    """A guest's record and what it was made from. `text` is empty if the config is invalid."""

    file: GuestFile
    seen: ObservedState
    traffic: UsageCounters
    time_s: int
    text: str

    def describes(self, file: GuestFile, seen: ObservedState) -> bool:
        return self.file.version == file.version and self.seen.state is seen.state and self.seen.pid == seen.pid

    def is_due(self, now_s: int, interval_s: int) -> bool:
        """Return whether the guest runs or a new interval has begun. Guests' intervals begin in different minutes."""
        shift_s = self.file.vmid * STOPPED_SAMPLE_S
        is_new_interval = (self.time_s + shift_s) // interval_s != (now_s + shift_s) // interval_s
        return is_new_interval or self.seen.state is not RunState.stopped


class Publisher:
    def __init__(
        self,
        *,
        inventory: Inventory,
        drivers: Mapping[GuestKind, GuestDriver],
        cluster: StatusStore,
        meter: "Meter",
        storages: Callable[[], Awaitable[Storages]],
    ) -> None:
        self._inventory = inventory
        self._drivers = drivers
        self._cluster = cluster
        self._meter = meter
        self._storages = storages
        self._monitor = StorageMonitor()
        self._guests: dict[Vmid, _GuestRecord] = {}

    async def publish(self, node: NodeName, *, now_s: int) -> Mapping[str, str]:
        """Collect and publish the metrics once, and return the records by key. Raises KvorumError on a store failure."""
        load = await asyncio.to_thread(self._meter.node)
        records = {f"{NODE_PREFIX}{node}": rrd_records.node_record(load, now_s=now_s)}
        observed, guests, unchanged = await self._observe(node), {}, set()
        traffic = {kind: await self._traffic(kind) for kind in {file.kind for file, _ in observed}}
        for file, seen in observed:
            key, guest = f"{GUEST_PREFIX}{file.vmid}", self._guests.get(file.vmid)
            if guest is not None and guest.describes(file, seen) and not guest.is_due(now_s, STOPPED_PUBLISH_S):
                unchanged.add(key)
            if guest is None or key not in unchanged or guest.is_due(now_s, STOPPED_SAMPLE_S):
                guest = self._record(file, seen, traffic[file.kind].get(file.vmid, UNKNOWN), now_s)
            guests[file.vmid] = guest
            if guest.text:
                records[key] = guest.text
        health = await self._monitor.poll(await self._storages())
        records |= _storage_records(node, health, now_s)
        values = {key: record.encode() for key, record in records.items()} | _health_values(node, health)
        # Asked each time, because the store loses its status when it restarts.
        stored = {key for key in await self._cluster.status_keys("") if key.startswith((PREFIX, HEALTH_PREFIX))}
        gone, kept = dict.fromkeys(stored - values.keys(), b""), unchanged & stored
        await self._cluster.set_status({key: value for key, value in values.items() if key not in kept} | gone)
        self._guests = guests
        return records

    async def publish_changes(self, node: NodeName, *, now_s: int) -> None:
        """Update only the guests whose state or config has changed. Their I/O counters wait for the next `publish`."""
        guests, values = {}, {}
        for file, seen in await self._observe(node):
            guest = self._guests.get(file.vmid)
            if guest is None or not guest.describes(file, seen):
                traffic = guest.traffic if guest is not None and guest.seen.pid == seen.pid else UNKNOWN
                guest = self._record(file, seen, traffic, now_s)
                values[f"{GUEST_PREFIX}{file.vmid}"] = guest.text.encode()
            guests[file.vmid] = guest
        values |= {f"{GUEST_PREFIX}{vmid}": b"" for vmid in self._guests.keys() - guests.keys()}
        if values:
            await self._cluster.set_status(values)
        self._guests = guests

    async def publish_storages(self, node: NodeName, *, now_s: int) -> None:
        """Update only the storages, after a change of their configuration."""
        health = await self._monitor.poll(await self._storages())
        values = {f"{STORAGE_PREFIX}{node}/{name}": b"" for name in health} | _health_values(node, health)
        values |= {key: record.encode() for key, record in _storage_records(node, health, now_s).items()}
        if values:
            await self._cluster.set_status(values)

    def _record(self, file: GuestFile, seen: ObservedState, traffic: UsageCounters, now_s: int) -> _GuestRecord:
        load = self._meter.guest(file, seen, traffic)
        return _GuestRecord(file, seen, traffic, now_s, rrd_records.guest_record(load, now_s=now_s) if load else "")

    async def _observe(self, node: NodeName) -> list[tuple[GuestFile, ObservedState]]:
        """Return the node's guests and their states, without those whose driver does not respond."""
        found: list[tuple[GuestFile, ObservedState]] = []
        files = await self._inventory.of_node(node)
        for kind in sorted({file.kind for file in files}):
            try:
                async with asyncio.timeout(ANSWER_TIMEOUT_S):
                    running = await self._drivers[kind].observe_all()
            except (KvorumError, TimeoutError) as error:
                log.debug("cannot query guests of kind %s: %s", kind, error)
                continue
            found += ((file, running.get(file.vmid, STOPPED)) for file in files if file.kind is kind)
        return found

    async def _traffic(self, kind: GuestKind) -> Mapping[Vmid, UsageCounters]:
        """Return the driver's I/O counters, or none if it has none or fails, so that other metrics are still published."""
        driver = self._drivers[kind]
        if not isinstance(driver, CounterSource):
            return {}
        try:
            async with asyncio.timeout(ANSWER_TIMEOUT_S):
                return await driver.traffic()
        except (KvorumError, TimeoutError, OSError) as error:
            log.debug("cannot read the I/O counters of guests of kind %s: %s", kind, error)
            return {}


def _storage_records(node: NodeName, health: Mapping[str, Health], now_s: int) -> dict[str, str]:
    return {
        f"{STORAGE_PREFIX}{node}/{name}": rrd_records.storage_record(one.total_bytes, one.used_bytes, now_s=now_s)
        for name, one in health.items()
        if not one.error
    }


def _health_values(node: NodeName, health: Mapping[str, Health]) -> dict[str, bytes]:
    return {f"{HEALTH_PREFIX}{node}/{name}": msgspec.json.encode(one) for name, one in health.items()}


class Meter:
    """Samples kernel counters and computes usage from consecutive samples.

    `apart_s` is the minimum CPU sampling interval. More frequent calls get the previous usage.
    """

    def __init__(self, *, proc: Path = Path("/proc"), net: Path = Path("/sys/class/net"), apart_s: float = 0.0) -> None:
        self._apart_s = apart_s
        self._shares: tuple[float, float] | None = None
        self._shares_at_s = float("-inf")
        self._proc = proc
        self._net = net
        self._cpu: CpuTimes | None = None
        self._work: dict[int, CpuSample] = {}
        try:
            self._layout = cgroups.read_layout(proc)
        except OSError:
            self._layout = cgroups.CgroupLayout()

    def node(self) -> NodeLoad:
        if time.monotonic() - self._shares_at_s >= self._apart_s:
            before, self._cpu = self._cpu, rrd_records.parse_cpu(self._read("stat"))
            self._shares = rrd_records.shares(before, self._cpu) if before is not None else None
            self._shares_at_s = time.monotonic()
        used, waited = self._shares or (None, None)
        memory = rrd_records.parse_memory(self._read("meminfo"))
        received, sent = rrd_records.parse_network(self._read("net/dev"), self._interfaces())
        root = os.statvfs("/")
        return NodeLoad(
            uptime_s=int(float(self._read("uptime").split()[0])),
            load_average=float(self._read("loadavg").split()[0]),
            cpus=os.cpu_count() or 1,
            cpu=used,
            iowait=waited,
            memory_bytes=memory.get("MemTotal", 0),
            memory_available_bytes=memory.get("MemAvailable", 0),
            swap_bytes=memory.get("SwapTotal", 0),
            swap_free_bytes=memory.get("SwapFree", 0),
            root_bytes=root.f_blocks * root.f_frsize,
            # Used space is total minus free blocks, where free includes blocks reserved for root.
            root_used_bytes=(root.f_blocks - root.f_bfree) * root.f_frsize,
            received_bytes=received,
            sent_bytes=sent,
            cpu_pressure=self._pressure("cpu"),
            io_pressure=self._pressure("io"),
            memory_pressure=self._pressure("memory"),
        )

    def guest(self, file: GuestFile, seen: ObservedState, traffic: UsageCounters = UNKNOWN) -> GuestLoad | None:
        """Return a guest's resource usage, or None if its config is invalid."""
        try:
            config = file.config
            cpus, memory = _size(config, file.kind)
        except (ConfigError, ValueError):
            return None
        # A container's PID is only its init process, so use the cgroup totals instead.
        pid = seen.pid if file.kind is GuestKind.vm else None
        if file.kind is GuestKind.vm:
            share = self._share(file.vmid, pid, cpus)
        else:
            share = self._counted_share(file.vmid, seen.pid, traffic.cpu_s, cpus)
        pressures = cgroups.pressures(self._layout, seen.pid, self._proc) if seen.pid else {}
        return GuestLoad(
            name=config.get("name") or config.get("hostname") or f"{file.kind.upper()}{file.vmid}",
            status=str(seen.state),
            is_template=config.get("template") == "1",
            cpus=cpus,
            memory_bytes=memory,
            uptime_s=int(seen.uptime_s),
            cpu=share,
            memory_host_bytes=self._resident(pid) if pid else traffic.memory_bytes,
            memory_used_bytes=traffic.memory_bytes,
            received_bytes=traffic.received_bytes,
            sent_bytes=traffic.sent_bytes,
            read_bytes=traffic.read_bytes,
            written_bytes=traffic.written_bytes,
            root_bytes=traffic.root_bytes,
            root_used_bytes=traffic.root_used_bytes,
            cpu_pressure=rrd_records.parse_pressure(pressures.get("cpu", "")),
            io_pressure=rrd_records.parse_pressure(pressures.get("io", "")),
            memory_pressure=rrd_records.parse_pressure(pressures.get("memory", "")),
        )

    def _counted_share(self, vmid: int, pid: int | None, cpu_s: float | None, cpus: int) -> float | None:
        """Return CPU usage from a cumulative CPU time that the driver reports."""
        before = self._work.pop(vmid, None)
        if pid is None or cpu_s is None:
            return None
        return self._shared(vmid, before, CpuSample(pid, int(cpu_s * _TICKS), time.monotonic()), cpus)

    def _share(self, vmid: int, pid: int | None, cpus: int) -> float | None:
        before = self._work.pop(vmid, None)
        try:
            # Fields 14 and 15 of /proc/PID/stat, counted after the parenthesized command, which may contain spaces.
            words = self._read(f"{pid}/stat").rpartition(")")[2].split() if pid else []
        except OSError:
            return None
        if pid is None or len(words) < 13:
            return None
        return self._shared(vmid, before, CpuSample(pid, int(words[11]) + int(words[12]), time.monotonic()), cpus)

    def _shared(self, vmid: int, before: CpuSample | None, now: CpuSample, cpus: int) -> float | None:
        """Store a sample and return the fraction of the guest's CPUs in use, or None for the first sample."""
        if before is not None and before.pid == now.pid:
            passed_s = now.at_s - before.at_s
            if passed_s <= 0 or passed_s < self._apart_s:
                now = before
            else:
                now = replace(now, share=max(0.0, (now.ticks - before.ticks) / _TICKS / passed_s / cpus))
        self._work[vmid] = now
        return now.share

    def _resident(self, pid: int | None) -> int | None:
        try:
            return int(self._read(f"{pid}/statm").split()[1]) * _PAGE_BYTES if pid else None
        except (OSError, IndexError):
            return None

    def _pressure(self, name: str) -> Pressure:
        try:
            return rrd_records.parse_pressure(self._read(f"pressure/{name}"))
        except OSError:
            # PSI is disabled or not built into the kernel.
            return Pressure()

    def _interfaces(self) -> list[str]:
        """List the physical interfaces. Including bridges and guest interfaces would count traffic twice."""
        return (
            [entry.name for entry in self._net.iterdir() if (entry / "device").exists()] if self._net.exists() else []
        )

    def _read(self, name: str) -> str:
        return (self._proc / name).read_text()


def _size(config: GuestConfig, kind: GuestKind) -> tuple[int, int]:
    """Return the guest's CPU count and memory in bytes. Raises ConfigError or ValueError."""
    cores = int(config.get("cores", "0"))
    if kind is GuestKind.container:
        return cores or os.cpu_count() or 1, int(config.get("memory", "512")) * _MIB
    memory = parse_properties(config.get("memory", "512"), default_key="current").get("current", "512")
    return max(1, cores) * max(1, int(config.get("sockets", "1"))), int(memory) * _MIB
