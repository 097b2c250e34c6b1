"""Node and guest capacity and usage, from the metrics that nodes publish every ten seconds (`agent.metrics.publisher`).

Without metrics, placement falls back to counting guests. Stale values affect only placement quality.
"""

import logging
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

import msgspec

from ha.obstacles import STATUS_KEY
from ha.placement.balance import BalanceHistory
from ha.placement.scoring import Usage
from ha.view import Config, View
from kvorum.errors import KvorumError
from kvorum.ids import Sid

if TYPE_CHECKING:
    from clusterfs.client import StoreClient

log = logging.getLogger(__name__)

REFRESH_S = 10.0
NODE_PREFIX = "rrd/pve-node-9.0/"
GUEST_PREFIX = "rrd/pve-vm-9.0/"
# Columns of the records, see agent.metrics.rrd_records.
_NODE_CPUS, _NODE_CPU, _NODE_MEMORY, _NODE_USED = 4, 5, 7, 8
_GUEST_STATUS, _GUEST_CPUS, _GUEST_CPU, _GUEST_USED = 2, 5, 6, 15


@dataclass(frozen=True, slots=True)
class NodeLoad:
    capacity: Usage
    measured: Usage | None


@dataclass(frozen=True, slots=True)
class GuestLoad:
    """A guest's state and usage as reported by `node`."""

    node: str
    is_running: bool
    measured: Usage | None


@dataclass(slots=True)
class LoadReports:
    store: "StoreClient"
    nodes: dict[str, NodeLoad] = field(default_factory=dict)
    # By vmid.
    guests: dict[str, GuestLoad] = field(default_factory=dict)
    # By node: which of the resources that guests need it has (`ha.obstacles`).
    requirements: dict[str, dict[str, bool]] = field(default_factory=dict)
    _looked_at: float = float("-inf")
    # The last configs and guest metrics, and their merge.
    _merged: tuple[Mapping[Sid, Config], Mapping[str, GuestLoad], Mapping[Sid, Config]] = ({}, {}, {})

    async def refresh(self, now: float) -> None:
        """Reload the metrics, at most every ten seconds. `now` is CLOCK_BOOTTIME."""
        if now - self._looked_at < REFRESH_S:
            return
        self._looked_at = now
        try:
            found = await self.store.list_status(prefix=NODE_PREFIX, with_values=True)
            guests = await self.store.list_status(prefix=GUEST_PREFIX, with_values=True)
            reports = await self.store.list_status(prefix=STATUS_KEY, with_values=True)
        except KvorumError as error:
            log.debug("cannot read load metrics: %s", error)
            return
        self.requirements = {}
        for name, report in ((node.node, value.value) for node in reports.nodes for value in node.values):
            with suppress(msgspec.DecodeError, UnicodeDecodeError):
                self.requirements[name] = msgspec.json.decode(report, type=dict[str, bool])
        records = ((value.key.removeprefix(NODE_PREFIX), value.value) for node in found.nodes for value in node.values)
        self.nodes = parse_nodes(records)
        self.guests = parse_guests(
            (node.node, value.key.removeprefix(GUEST_PREFIX), value.value)
            for node in guests.nodes
            for value in node.values
        )

    def added_to(self, view: View, history: BalanceHistory) -> View:
        nodes = {
            name: replace(node, capacity=self.nodes[name].capacity, measured=self.nodes[name].measured)
            if name in self.nodes
            else node
            for name, node in view.nodes.items()
        }
        return replace(view, nodes=nodes, configs=self._with_guests(view.configs), history=history)

    def _with_guests(self, configs: Mapping[Sid, Config]) -> Mapping[Sid, Config]:
        """Add to each guest config the metrics reported by the node that owns it."""
        old_configs, old_guests, old_merged = self._merged
        if old_configs is configs and old_guests is self.guests:
            return old_merged
        merged = dict(old_merged)
        for sid in old_configs.keys() - configs.keys():
            del merged[sid]
        changed = {sid for sid, config in configs.items() if old_configs.get(sid) is not config}
        if old_guests is not self.guests:
            vmids = {vmid for vmid, load in self.guests.items() if old_guests.get(vmid) != load}
            vmids |= old_guests.keys() - self.guests.keys()
            changed |= {sid for vmid in vmids for kind in ("vm", "ct") if (sid := Sid(f"{kind}:{vmid}")) in configs}
        for sid in sorted(changed):
            config, load = configs[sid], self.guests.get(sid.partition(":")[2])
            if load is not None and load.node == config.node:
                demand = replace(config.demand, measured=load.measured)
                config = replace(config, demand=demand, is_running=load.is_running)
            merged[sid] = config
        self._merged = (configs, self.guests, merged)
        return merged


def parse_nodes(records: Iterable[tuple[str, bytes]]) -> dict[str, NodeLoad]:
    """Parse node metrics into loads by node name, skipping invalid records. Pure."""
    found: dict[str, NodeLoad] = {}
    for name, record in records:
        columns = record.decode(errors="replace").split(":")
        cores, memory = _number(columns, _NODE_CPUS), _number(columns, _NODE_MEMORY)
        if cores is None or memory is None or cores <= 0 or memory <= 0:
            continue
        share, used = _number(columns, _NODE_CPU), _number(columns, _NODE_USED)
        measured = Usage(share * cores, used) if share is not None and used is not None else None
        found[name] = NodeLoad(Usage(cores, memory), measured)
    return found


def parse_guests(records: Iterable[tuple[str, str, bytes]]) -> dict[str, GuestLoad]:
    """Parse (node, VMID, record) tuples into loads by VMID, skipping invalid records. Pure."""
    found: dict[str, GuestLoad] = {}
    for node, vmid, record in records:
        columns = record.decode(errors="replace").split(":")
        if len(columns) <= _GUEST_USED or (vmid in found and found[vmid].is_running):
            continue
        is_running, measured = columns[_GUEST_STATUS] not in ("stopped", ""), None
        if is_running:
            cpus, share, used = (_number(columns, index) for index in (_GUEST_CPUS, _GUEST_CPU, _GUEST_USED))
            if cpus is not None and share is not None and used is not None:
                measured = Usage(share * cpus, used)
        found[vmid] = GuestLoad(node, is_running, measured)
    return found


def _number(columns: list[str], index: int) -> float | None:
    try:
        return float(columns[index])
    except (IndexError, ValueError):
        return None
