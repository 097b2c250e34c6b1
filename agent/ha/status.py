"""A read-only snapshot of HA state: config files, leases and the status published by each node's keeper.

It is built by the same code as the manager's view, so predictions match what the manager would do. State is reread for
every request; only parsed files are cached.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

import msgspec

from ha.config.settings import SETTINGS_CFG, Settings, parse_settings
from ha.configuration import FILES, check, load_configuration
from ha.fencing import self_tests
from ha.fencing.config import FENCE_CFG, FenceConfig, parse_fence_config
from ha.lease_state import boottime
from ha.leases import may_fence
from ha.placement.balance import BalanceHistory
from ha.placement.choice import summary
from ha.runtime.incident_publisher import STATUS_KEY, KeeperReport
from ha.runtime.inputs import (
    ParseCache,
    RemovedNodes,
    StoreSnapshot,
    manager_view,
    read_store,
    with_storage_fenced,
)
from ha.runtime.load_reports import LoadReports
from ha.runtime.obstacle_cache import ObstacleCache
from ha.runtime.store_cache import StoreCache
from ha.slot import gossip
from ha.status import State
from ha.view import View
from kvorum.errors import ConfigError, KvorumError, NoQuorum, NotFound, Refused
from kvorum.ids import NodeName, Sid, parse_node_name
from kvorum.node import Identity

if TYPE_CHECKING:
    from clusterfs.client import StoreClient
    from kvorum.v1 import replica_pb2

# Timeout and poll interval while waiting for the local replica to catch up.
CATCH_UP_S = 3.0
CATCH_UP_POLL_S = 0.1
# The manager reacts to an expired lease within a second, so this delay means that it is not working.
STALL_S = 30.0


@dataclass(frozen=True, slots=True)
class HaSnapshot:
    view: View
    reading: StoreSnapshot
    # Keeper status by node, for nodes that have published one.
    keepers: Mapping[str, KeeperReport]
    # Fence method self-test results, by reporting node.
    fence_proofs: Mapping[str, tuple[self_tests.SelfTestResult, ...]] = field(default_factory=dict)
    # Why a node cannot renew its lease through its configured slot on shared storage, by node.
    slot_errors: Mapping[str, str] = field(default_factory=dict)
    # The nodes' reports for `ha.obstacles`.
    requirements: Mapping[str, Mapping[str, bool]] = field(default_factory=dict)

    @property
    def is_quorate(self) -> bool:
        return self.reading.leases.quorate

    def settings(self) -> Settings:
        """Parse the HA settings. Raises ConfigError."""
        return parse_settings(self.reading.content(SETTINGS_CFG))

    def fence_config(self) -> FenceConfig:
        """Parse the fencing configuration. Raises ConfigError."""
        return parse_fence_config(self.reading.content(FENCE_CFG))

    def fence_methods(self) -> Mapping[str, tuple[self_tests.SelfTestResult, ...]]:
        """Return each node's fence methods with their latest self-test. Empty if the fencing config is invalid."""
        with suppress(ConfigError):
            return self_tests.latest(self.fence_config(), self.fence_proofs, self.view.status.master_node)
        return {}

    def node(self, text: str, *, field: str = "node") -> NodeName:
        """Resolve a node name or `nodes/{node}` to a cluster member. Raises NotFound or InvalidInput."""
        name = parse_node_name(text.removeprefix("nodes/"), field=field)
        if name not in self.view.nodes:
            raise NotFound(
                f"node {name} does not exist or cannot run guests",
                remedy=f"available nodes: {', '.join(sorted(self.view.nodes))}",
            )
        return name

    def keeps_quorum_without(self, nodes: frozenset[NodeName]) -> bool:
        return keeps_quorum(self.reading.replica, nodes)


class HaSnapshotReader:
    """The agent's reader of HA state. It caches parsed files so that an invalid file is logged only once."""

    def __init__(self, store: "StoreClient") -> None:
        self._store = store
        self._life = ("", 0)
        self._round = 0
        self._loads = LoadReports(store)
        self._begin()

    async def paint(self, identity: Identity, *, needs_majority: bool = True) -> HaSnapshot:
        """Read a snapshot of the HA state.

        If `needs_majority` is false and quorum is lost, return the last known state with `is_quorate` false. Raises
        ConfigError for a corrupt manager status, Refused while the replica is catching up, and NoQuorum.
        """
        mirror = StoreCache(self._store, _noop)
        reading = await self._read(mirror, needs_majority=needs_majority)
        uid, index = self._life
        if identity.uid != uid or mirror.index < index:
            self._begin()
        self._life = (identity.uid, mirror.index)
        await self._loads.refresh(boottime())
        view = manager_view(reading, identity, self._parsed, self._absences, now=boottime())
        view = self._loads.added_to(view, BalanceHistory())
        view = self._obstacles.added_to(view, reading, self._loads.requirements)
        snapshot = HaSnapshot(
            view,
            reading,
            await self._keepers(),
            await self._fence_proofs(),
            await self._slot_errors(),
            self._loads.requirements,
        )
        reported = (proof for methods in snapshot.fence_methods().values() for proof in methods)
        return replace(snapshot, view=with_storage_fenced(view, self_tests.storage_fenced_nodes(reported)))

    async def _read(self, mirror: StoreCache, *, needs_majority: bool) -> StoreSnapshot:
        """Read the store once the local replica has caught up, since it lags briefly after every change.

        Does not wait without quorum. Raises Refused or NoQuorum.
        """
        deadline = boottime() + CATCH_UP_S
        while True:
            # The parse cache is keyed by revision, so each read needs a unique one.
            self._round += 1
            mirror.revision = 2 * self._round
            await mirror.load()
            reading = await read_store(self._store, mirror)
            if reading.replica.ready or not (reading.replica.quorate or needs_majority):
                return reading
            if not reading.replica.quorate:
                raise NoQuorum(
                    "no quorum: HA cannot start, move or fence anything until quorum is restored",
                    remedy="bring nodes back online; 'kvorum ha status' shows the last known state",
                )
            if boottime() > deadline:
                raise Refused("this node's replica has not caught up yet", remedy="try again in a moment")
            await asyncio.sleep(CATCH_UP_POLL_S)

    def _begin(self) -> None:
        """Reset the caches. Store versions can repeat after joining another cluster or recovering an earlier state."""
        self._parsed = ParseCache()
        self._obstacles = ObstacleCache()
        self._absences = RemovedNodes()

    async def _keepers(self) -> Mapping[str, KeeperReport]:
        try:
            answer = await self._store.list_status(prefix=STATUS_KEY, with_values=True)
        except KvorumError:
            return {}  # keeper status is optional; the leases are authoritative
        found: dict[str, KeeperReport] = {}
        for node in answer.nodes:
            for value in node.values:
                if value.key == STATUS_KEY and (shown := _decode_keeper_status(value.value)) is not None:
                    found[node.node] = shown
        return found

    async def _fence_proofs(self) -> Mapping[str, tuple[self_tests.SelfTestResult, ...]]:
        try:
            answer = await self._store.list_status(prefix=self_tests.STATUS_KEY, with_values=True)
        except KvorumError:
            return {}
        return {
            node.node: self_tests.parse_self_tests(value.value)
            for node in answer.nodes
            for value in node.values
            if value.key == self_tests.STATUS_KEY
        }

    async def _slot_errors(self) -> Mapping[str, str]:
        try:
            return {node: one.cause for node, one in (await gossip.read_reports(self._store)).items() if one.cause}
        except KvorumError:
            return {}


def keeps_quorum(replica: "replica_pb2.GetReplicaStatusResponse", dead: frozenset[NodeName]) -> bool:
    """Return whether a majority of voters stays connected without the `dead` nodes."""
    voters = [member for member in replica.members if member.voter]
    alive = [member for member in voters if member.connected and member.name not in dead]
    return len(alive) > len(voters) // 2


def failover_problem(view: View, sid: Sid) -> str:
    """Return why no other node could recover the guest, or an empty string."""
    found = view.obstacles.get(sid)
    if found is None or len(found.to_recover) < len(view.nodes) - 1:
        return ""
    return f"{sid} cannot fail over: {summary(found.to_recover)}"


def ignored_failures(view: View) -> list[NodeName]:
    """Return the nodes whose lease expired long ago although the manager still lists guests as started there."""
    if not view.is_quorate or view.status.disarm is not None:
        return []
    owners = {service.node for service in view.status.service_status.values() if service.state is State.started}
    leases = {name: node.lease for name, node in view.nodes.items() if name in owners and node.lease is not None}
    return sorted(name for name, lease in leases.items() if may_fence(replace(lease, age_s=lease.age_s - STALL_S)))


def problems_of(snapshot: HaSnapshot) -> list[str]:
    """Return a message for each problem of HA or its configuration."""
    found = [
        f"the HA manager has not reacted to the failure of {node}: check kvorum-ha on the cluster's leader"
        for node in ignored_failures(snapshot.view)
    ]
    found += [
        f"kvorum-ha is stopped on {name}: run 'systemctl start kvorum-ha' there"
        for name, node in sorted(snapshot.view.nodes.items())
        if node.lrm.is_stopped
    ]
    found += map(str, snapshot.view.rules.conflicts)
    content = snapshot.reading.content
    loaded = load_configuration({path: content(path) for path in FILES})
    found += map(str, (*loaded.problems, *check(content(SETTINGS_CFG), SETTINGS_CFG)))
    if kept := sorted((snapshot.view.resources or {}).keys() - loaded.resources.resources.keys()):
        found.append(f"{', '.join(kept)}: the last requested state applies until ha/resources.cfg is fixed")
    found += filter(None, (failover_problem(snapshot.view, sid) for sid in sorted(snapshot.view.obstacles)))
    found += snapshot.view.options.problems
    found += [f"power fencing is unavailable for all nodes: {one}" for one in check(content(FENCE_CFG), FENCE_CFG)]
    for node, methods in snapshot.fence_methods().items():
        found += [f"{node} cannot be switched off by {one.method}: {one.cause}" for one in methods if one.cause]
    found += [f"{node} has no slot on shared storage: {cause}" for node, cause in sorted(snapshot.slot_errors.items())]
    return found


def _decode_keeper_status(value: bytes) -> KeeperReport | None:
    """Decode a keeper status. Return None if it is unreadable, as it may be from another version."""
    try:
        return msgspec.json.decode(value, type=KeeperReport)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return None


def _noop() -> None:
    """Ignore store change notifications, which a snapshot does not need."""
