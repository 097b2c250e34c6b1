"""OverviewService: lists cluster resources from the local store and gossiped status, without calling other nodes."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any

import msgspec

from agent.guests.inventory import Inventory
from agent.membership.core import MembershipContext
from agent.membership.status import ClusterStatus
from agent.metrics import overview
from agent.metrics.overview import ListedGuest, ListedStorage, float_column, int_column, split_record
from agent.services.guest_messages import KINDS
from agent.services.registry import Registry
from agent.storage.manager import PATH as STORAGE_CFG
from agent.storage.monitor import HEALTH_PREFIX, Health
from agent.store.connection import READ_TIMEOUT_S
from agent.store.edit import load
from agent.store.ha_resources import IGNORED, HaResources
from agent.store.reader import GuestStore
from clusterfs.change_counter import NO_COUNTER, ChangeCounterReader
from ha.config.resources import RESOURCES_CFG
from ha.status import MANAGER_STATUS, parse_manager_status
from kvorum.config import SectionConfig
from kvorum.config.user_cfg import USER_CFG, UserConfig
from kvorum.errors import ConfigError
from kvorum.ids import Vmid, node_resource, parse_node_resource
from kvorum.v1 import cluster_pb2, guest_pb2, overview_pb2_grpc, status_pb2
from kvorum.v1 import overview_pb2 as pb

# Nodes publish every ten seconds. Status older than this is stale.
FRESH_S = 60.0
LOAD_CACHE_S = 1.0
_STATES = {
    "stopped": guest_pb2.GUEST_STATE_STOPPED,
    "running": guest_pb2.GUEST_STATE_RUNNING,
    "paused": guest_pb2.GUEST_STATE_PAUSED,
}

# Maps a status key to the columns of its record.
Records = Mapping[str, list[str]]


@dataclass(frozen=True, slots=True)
class StoreSnapshot:
    """A snapshot of the store data for the overview. `ha_states` is keyed by sid or `nodes/NAME`, and `pools` by guest ID."""

    guests: Sequence[ListedGuest] = ()
    storages: Sequence[ListedStorage] = ()
    ha_states: Mapping[str, str] = field(default_factory=dict)
    pools: Mapping[int, str] = field(default_factory=dict)
    pool_ids: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class GuestMessageCache:
    """Cached guest messages and their inputs, to avoid rebuilding every message on each request."""

    stored: StoreSnapshot
    loads: Records
    online: frozenset[str]
    guests: Sequence[pb.GuestOverview]


class OverviewService(overview_pb2_grpc.OverviewServiceServicer):
    def __init__(self, core: MembershipContext, inventory: Inventory, store: GuestStore) -> None:
        self._core = core
        self._store = store
        self._status = ClusterStatus(core)
        self._inventory = inventory
        self._mark = ChangeCounterReader(core.paths.clusterfs_mark)
        self._stored: tuple[int, StoreSnapshot] = (NO_COUNTER, StoreSnapshot())
        self._loads: tuple[float, Records] = (float("-inf"), {})
        self._made = GuestMessageCache(StoreSnapshot(), {}, frozenset(), ())

    async def ListResources(self, request: pb.ListResourcesRequest, context: Any) -> pb.ListResourcesResponse:
        identity = self._core.require_identity()
        if request.vmid:
            return pb.ListResourcesResponse(guests=[await self._one_guest(Vmid(request.vmid))])
        wanted = request.node and node_resource(parse_node_resource(request.node))
        view, stored, loads = await asyncio.gather(
            self._core.membership.fresh(), self._read_store(), self._cached_loads()
        )
        nodes = [self._status.node(view, member.name) for member in view.members]
        online = frozenset(node.name for node in nodes if node.state == cluster_pb2.NODE_STATE_ONLINE)
        guests = self._guest_messages(stored, loads, online)
        nodes = [node for node in nodes if wanted in ("", node.name)]
        return pb.ListResourcesResponse(
            cluster_name=identity.cluster_name,
            quorate=view.is_quorate,
            nodes=[node_message(node, loads, stored.ha_states.get(node.name, "")) for node in nodes],
            guests=[guest for guest in guests if guest.node == wanted] if wanted else guests,
            pools=stored.pool_ids,
            storages=[
                storage_message(storage, node.name.removeprefix("nodes/"), loads if node.name in online else {})
                for storage in stored.storages
                for node in nodes
                if not node.witness and (not storage.nodes or node.name.removeprefix("nodes/") in storage.nodes)
            ],
        )

    async def _one_guest(self, vmid: Vmid) -> pb.GuestOverview:
        file = await self._inventory.find(vmid)
        online = {self._core.require_identity().name}
        if file.node not in online:
            view = await self._core.membership.fresh()
            online = {member.name for member in view.members if view.is_online(member)}
        published = await self._read_status(f"{overview.GUEST_PREFIX}{vmid}")
        loads = {key: split_record(value) for key, value in published.items()}
        pools, _ = await self._pools()
        return guest_message(overview.listed_guest(file), loads, online, await self._ha_states(), pools)

    def _guest_messages(
        self, stored: StoreSnapshot, loads: Records, online: frozenset[str]
    ) -> Sequence[pb.GuestOverview]:
        made = self._made
        if made.stored is not stored or made.loads is not loads or made.online != online:
            names = {name.removeprefix("nodes/") for name in online}
            guests = [guest_message(one, loads, names, stored.ha_states, stored.pools) for one in stored.guests]
            made = self._made = GuestMessageCache(stored, loads, online, guests)
        return made.guests

    async def _read_store(self) -> StoreSnapshot:
        """Return the store snapshot, reloading it only if the store has changed."""
        mark = self._mark.value() if self._core.clusterfs.is_connected else NO_COUNTER
        if mark == NO_COUNTER or mark != self._stored[0]:
            files, storages, ha_states, pools = await asyncio.gather(
                self._inventory.all(), self._read(STORAGE_CFG), self._ha_states(), self._pools()
            )
            guests = [overview.listed_guest(file) for file in files]
            self._stored = (mark, StoreSnapshot(guests, overview.read_storages(storages), ha_states, *pools))
        return self._stored[1]

    async def _cached_loads(self) -> Records:
        """Return the published load records, cached for one second. Nodes publish every ten seconds."""
        now = time.monotonic()
        if now - self._loads[0] > LOAD_CACHE_S:
            loads, before = await self._read_loads(), self._loads[1]
            # Keep the same object while unchanged, because the message cache compares by identity.
            self._loads = (now, before if loads == before else loads)
        return self._loads[1]

    async def _read_loads(self) -> Records:
        """Return the columns of each load record, and each storage's health as a single column."""
        loads, health = await asyncio.gather(self._read_status("rrd/"), self._read_status(HEALTH_PREFIX))
        records = {key: split_record(value) for key, value in loads.items()}
        return records | {key: [value.decode(errors="replace")] for key, value in health.items()}

    async def _read_status(self, prefix: str) -> dict[str, bytes]:
        clusterfs = self._core.clusterfs
        answer: status_pb2.ListStatusResponse = await clusterfs.ask(
            clusterfs.status.ListStatus,
            status_pb2.ListStatusRequest(prefix=prefix, with_values=True),
            timeout_s=READ_TIMEOUT_S,
        )
        return latest_values(answer.nodes)

    async def _ha_states(self) -> Mapping[str, str]:
        return _parse_ha_states(await self._read(MANAGER_STATUS), await self._read(RESOURCES_CFG))

    async def _pools(self) -> tuple[Mapping[int, str], Sequence[str]]:
        """Return each guest's pool, and the IDs of all pools."""
        return _parse_pools(await self._read(USER_CFG))

    async def _read(self, path: str) -> bytes:
        return (await load(self._store, path))[0]


def latest_values(nodes: Sequence[status_pb2.NodeStatus]) -> dict[str, bytes]:
    """Return each key's value from the node heard from last. A failed node still lists the guests that HA recovered."""
    oldest_first = sorted(nodes, key=lambda node: -node.age_seconds)
    return {value.key: value.value for node in oldest_first if node.age_seconds < FRESH_S for value in node.values}


@lru_cache(maxsize=1)
def _parse_ha_states(manager_status: bytes, resources: bytes) -> Mapping[str, str]:
    try:
        status = parse_manager_status(manager_status)
    except ConfigError:
        return {}
    nodes = {node_resource(name): str(state) for name, state in status.node_status.items()}
    services = {sid: str(service.state) for sid, service in status.service_status.items()}
    # The manager's status leaves out the ignored resources.
    has_ignored = IGNORED.encode() in resources
    requested = HaResources(SectionConfig.load(resources, RESOURCES_CFG), version=0).states if has_ignored else {}
    return nodes | {sid: state for sid, state in requested.items() if state == IGNORED} | services


@lru_cache(maxsize=1)
def _parse_pools(user_cfg: bytes) -> tuple[Mapping[int, str], Sequence[str]]:
    try:
        pools = UserConfig.parse(user_cfg).pools
    except ConfigError:
        return {}, ()
    return {vmid: pool.id for pool in pools.values() for vmid in pool.guests}, sorted(pools)


def node_message(node: cluster_pb2.Node, loads: Records, ha_state: str = "") -> pb.NodeOverview:
    message = pb.NodeOverview(node=node, ha_state=ha_state)
    columns = loads.get(f"{overview.NODE_PREFIX}{node.name.removeprefix('nodes/')}")
    if columns is not None and node.state == cluster_pb2.NODE_STATE_ONLINE:
        message.load.CopyFrom(
            pb.NodeLoad(
                uptime_seconds=int_column(columns, 0),
                load_average=float_column(columns, 3) or 0.0,
                cpus=int_column(columns, 4),
                cpu=float_column(columns, 5),
                io_wait=float_column(columns, 6),
                memory_bytes=int_column(columns, 7),
                memory_used_bytes=int_column(columns, 8),
                swap_bytes=int_column(columns, 9),
                swap_used_bytes=int_column(columns, 10),
                root_bytes=int_column(columns, 11),
                root_used_bytes=int_column(columns, 12),
                received_bytes=int_column(columns, 13),
                sent_bytes=int_column(columns, 14),
            )
        )
    return message


def guest_message(
    guest: ListedGuest, loads: Records, online: set[str], ha_states: Mapping[str, str], pools: Mapping[int, str]
) -> pb.GuestOverview:
    facts = guest.facts
    columns = loads.get(f"{overview.GUEST_PREFIX}{guest.vmid}", []) if guest.node in online else []
    state = _STATES.get(columns[2] if len(columns) > 2 else "", guest_pb2.GUEST_STATE_UNKNOWN)
    return pb.GuestOverview(
        vmid=guest.vmid,
        kind=KINDS[guest.kind],
        node=node_resource(guest.node),
        state=state,
        display_name=facts.name,
        template=facts.is_template,
        lock=facts.lock,
        tags=facts.tags,
        ha_state=ha_states.get(guest.sid, ""),
        pool=pools.get(guest.vmid, ""),
        cpus=facts.cpus,
        memory_bytes=facts.memory_bytes,
        disk_bytes=facts.disk_bytes,
        uptime_seconds=int_column(columns, 0),
        cpu=float_column(columns, 6),
        memory_used_bytes=int_column(columns, 8),
        memory_host_bytes=int_column(columns, 15),
        root_bytes=int_column(columns, 9),
        root_used_bytes=int_column(columns, 10),
        received_bytes=int_column(columns, 11),
        sent_bytes=int_column(columns, 12),
        read_bytes=int_column(columns, 13),
        written_bytes=int_column(columns, 14),
    )


def storage_message(storage: ListedStorage, node: str, loads: Records) -> pb.StorageOverview:
    columns = loads.get(f"{overview.STORAGE_PREFIX}{node}/{storage.id}", [])
    try:
        health = msgspec.json.decode(loads[f"{HEALTH_PREFIX}{node}/{storage.id}"][0], type=Health)
    except (KeyError, msgspec.DecodeError):
        # Older nodes publish only the record.
        health = Health(free_bytes=max(0, int_column(columns, 1) - int_column(columns, 2)))
    return pb.StorageOverview(
        storage=storage.id,
        node=node_resource(node),
        type=storage.type,
        content=storage.content,
        shared=storage.is_shared,
        enabled=storage.is_enabled,
        active=bool(columns),
        total_bytes=int_column(columns, 1),
        used_bytes=int_column(columns, 2),
        available_bytes=health.free_bytes,
        error=next((str(one) for one in storage.problems if not one.is_warning), health.error),
        warnings=filter(None, [health.warning, *(str(one) for one in storage.problems if one.is_warning)]),
    )


def register(registry: Registry) -> None:
    service = OverviewService(registry.core, registry.guests.host.inventory, registry.guests.host.store)
    overview_pb2_grpc.add_OverviewServiceServicer_to_server(service, registry.server)
