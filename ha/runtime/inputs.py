"""Input collection for the manager and LRM: cached store files, leases, the keeper's files and local processes.

One `StoreSnapshot` serves a whole round. Leases are queried after the files are captured, so a change in between can only
make a decision conservative or get it rejected. Each file version is parsed once.
"""

import logging
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import msgspec

from ha import lease_state, lrm
from ha.config.options import DATACENTER_CFG, Options, parse_options
from ha.config.resources import Resource
from ha.config.settings import SETTINGS_CFG, Settings, parse_settings
from ha.configuration import FILES, Configuration, load_configuration
from ha.detached_thread import run_detached
from ha.fencing.config import FENCE_CFG, FenceConfig, parse_fence_config
from ha.fencing.guarantees import written_storages
from ha.fencing.plan import FenceCandidate
from ha.keeper.processes import GuardedGuest, GuestProcess, IncompleteScan, exiting_processes, scan
from ha.leases import DEFAULT, LONGEST_TAKEOVER_S, Lease, LeaseTimeouts, Profile, SlotObservation
from ha.manager.release import has_released
from ha.placement.scoring import Demand, Usage
from ha.rules import RULES_CFG, CompiledRules, RuleCache, StartGraph
from ha.slot.eligibility import SlotConfig
from ha.slot.observations import SlotObservations
from ha.status import (
    MANAGER_STATUS,
    LrmStatus,
    ManagerStatus,
    Mode,
    State,
    lrm_status_path,
    parse_lrm_status,
    parse_manager_status,
)
from ha.view import MIGRATION_MARK, Command, Config, Node, View, config_path
from kvorum.config import GuestConfig, parse_properties
from kvorum.config.startup import Startup, parse_startup
from kvorum.errors import ConfigError, InvalidInput, KvorumError, Refused
from kvorum.ids import NodeName, NodeUid, Sid
from kvorum.node import Identity, write_atomically

from .path_index import PathIndex

if TYPE_CHECKING:
    from clusterfs.client import StoreClient
    from kvorum.v1 import replica_pb2, store_pb2

    from .store_cache import StoreCache

log = logging.getLogger(__name__)

T = TypeVar("T")
_MIB = 1 << 20
# Command files are truncated to this size.
_MAX_COMMAND_BYTES = 4096


@dataclass(frozen=True, slots=True)
class StoreSnapshot:
    """A snapshot of store files, replica status and leases. It may lag slightly behind the local replica."""

    files: Mapping[str, "store_pb2.Entry"]
    # The store cache's revision. Equal revisions mean identical files.
    revision: int
    replica: "replica_pb2.GetReplicaStatusResponse"
    leases: "replica_pb2.ListLeasesResponse"

    def content(self, path: str) -> bytes:
        entry = self.files.get(path)
        return entry.content if entry is not None else b""

    def version(self, path: str) -> int:
        entry = self.files.get(path)
        return entry.version if entry is not None else 0


class ParseCache:
    """Cache of parsed files by version. Each parse error is logged once."""

    def __init__(self) -> None:
        self._held: dict[str, tuple[int, object]] = {}
        self._cache = RuleCache()
        self._compiled = CompiledRules()
        self._paths = PathIndex()
        self._configs: Mapping[Sid, Config] = {}
        self._configuration: tuple[tuple[int, ...], Configuration | None] = ((), None)

    def get(self, reading: StoreSnapshot, path: str, parse: Callable[[bytes], T]) -> T:
        """Return the parsed file, reparsing it if its version changed.

        Raises ConfigError on every call while it is invalid.
        """
        version = reading.version(path)
        held = self._held.get(path)
        if held is None or held[0] != version:
            try:
                held = (version, parse(reading.content(path)))
            except ConfigError as error:
                log.error("%s: %s (%s)", path, error, error.remedy or "correct the file")
                held = (version, error)
            except UnicodeDecodeError:
                log.error("%s is not valid UTF-8", path)
                held = (version, ConfigError("file is not valid UTF-8", path=path))
            self._held[path] = held
        if isinstance(held[1], ConfigError):
            raise held[1]
        return held[1]  # type: ignore[return-value]

    def paths(self, reading: StoreSnapshot) -> PathIndex:
        """Return the snapshot's paths by purpose. The index is valid until the next call with another snapshot."""
        for path in self._paths.update(reading.files):
            self._held.pop(path, None)
        return self._paths

    def configs(self, reading: StoreSnapshot) -> Mapping[Sid, Config]:
        """Return all guest configs. A config is the same object until it changes, and so is the mapping."""
        if changed := self.paths(reading).take_changed_guests():
            configs = dict(self._configs)
            for sid, node in changed.items():
                if node is None:
                    configs.pop(sid, None)
                    continue
                path = config_path(sid, node)
                lock, demand, startup, storages = self.get(reading, path, _parse_guest)
                configs[sid] = Config(node, reading.version(path), lock, demand, startup, storages=storages)
            self._configs = configs
        return self._configs

    def rules(self, reading: StoreSnapshot, resources: Iterable[Sid], nodes: Iterable[NodeName]) -> CompiledRules:
        """Return the compiled rules, including those derived from groups."""
        compiled = self._cache.compile(self.configuration(reading).rules, frozenset(resources), frozenset(nodes))
        if compiled is not self._compiled:
            self._compiled = compiled
            for conflict in compiled.conflicts:
                log.warning("%s: %s", RULES_CFG, conflict)
        return compiled

    def configuration(self, reading: StoreSnapshot) -> Configuration:
        """Return the resources, groups and rules, logging each new problem once."""
        versions = tuple(reading.version(path) for path in FILES)
        known, previous = self._configuration
        if previous is not None and known == versions:
            return previous
        loaded = load_configuration({path: reading.content(path) for path in FILES}, previous)
        for problem in loaded.problems:
            if previous is None or problem not in previous.problems:
                log.warning("%s", problem)
        self._configuration = versions, loaded
        return loaded


async def read_store(store: "StoreClient", mirror: "StoreCache") -> StoreSnapshot:
    """Capture the cached files, replica status and leases. Raises Unreachable, or Refused if no replica is running."""
    files, revision = mirror.snapshot(), mirror.revision
    replica = await store.status()
    leases = await store.list_leases()
    return StoreSnapshot(files=files, revision=revision, replica=replica, leases=leases)


@dataclass(slots=True)
class RemovedNodes:
    """Tracker for how long removed nodes may still be running guests.

    Their leases are deleted with them, so the wait starts when this process first notices the removal, which is never
    too early. A node that it never saw gets the longest possible takeover time.
    """

    since: dict[str, float] = field(default_factory=dict)
    takeover_s: dict[str, float] = field(default_factory=dict)

    def look(
        self, holders: Iterable[str], members: Mapping[NodeName, Node], longest_s: float, now: float
    ) -> Mapping[NodeName, float]:
        """Return, for each removed node, the seconds until its guests are guaranteed to have stopped.

        `longest_s` is the configured profile's takeover time, which the node may have adopted in its last renewal.
        `now` is CLOCK_BOOTTIME.
        """
        absent = {name for name in holders if name} - set(members)
        self.since = {name: self.since.get(name, now) for name in absent}
        for member in members.values():
            if member.lease is not None:
                takeover_s = max(member.lease.terms.takeover_after_s, longest_s)
                # Also index by UUID in case another machine reuses the name (`ha.manager.node_identity`).
                self.takeover_s[member.name] = self.takeover_s[member.uid] = takeover_s
        left: dict[NodeName, float] = {}
        for name, began in self.since.items():
            self.takeover_s[name] = max(self.takeover_s.get(name, LONGEST_TAKEOVER_S), longest_s)
            left[NodeName(name)] = self.takeover_s[name] - (now - began)
        return left


def leases_of(
    reading: StoreSnapshot, observations: SlotObservations | None = None, *, now: float
) -> Mapping[str, Lease]:
    """Return the local replica's leases by member UUID, including removed members that use slots.

    `now` is CLOCK_BOOTTIME, taken after the reading. Without `observations`, all slots count as unobserved.
    """
    return {
        lease.uid: Lease(
            lease.incarnation,
            lease.renewal,
            lease.fenced,
            lease.age_seconds,
            LeaseTimeouts(lease.terms.pause_after_ms / 1000, lease.terms.takeover_after_ms / 1000),
            lease.resting,
            slot=_slot_of(lease, observations or SlotObservations(), now) if lease.slot else None,
        )
        for lease in reading.leases.leases
    }


def _slot_of(lease: "replica_pb2.Lease", observations: SlotObservations, now: float) -> SlotObservation:
    return observations.of(lease.slot, lease.number, renewed_at=now - lease.age_seconds, now=now)


def manager_view(
    reading: StoreSnapshot,
    identity: Identity,
    parsed: ParseCache,
    absences: RemovedNodes,
    *,
    now: float,
    observations: SlotObservations | None = None,
) -> View:
    """Build the manager's view. `now` is CLOCK_BOOTTIME. Raises ConfigError if the manager status is invalid."""
    leases = leases_of(reading, observations, now=now)
    members = {member.uid for member in reading.replica.members}
    departed = {NodeUid(uid): lease for uid, lease in leases.items() if uid not in members}
    nodes = {
        NodeName(member.name): Node(
            name=NodeName(member.name),
            uid=NodeUid(member.uid),
            lease=leases.get(member.uid),
            lrm=_lrm_status(reading, member.name, parsed, uid=member.uid),
        )
        for member in reading.replica.members
        if not member.witness  # witnesses run no guests
    }
    status = _manager_status(reading, parsed)
    holders = [*(service.node for service in status.service_status.values()), *status.node_status]
    resources = _resources(reading, parsed)
    profile = read_profile(reading, parsed) or DEFAULT
    return View(
        is_leader=reading.leases.leader,
        is_quorate=reading.leases.quorate,
        self_node=identity.node_name,
        nodes=nodes,
        resources=resources,
        configs=parsed.configs(reading),
        status=status,
        status_version=reading.version(MANAGER_STATUS),
        leaving_s=absences.look(holders, nodes, profile.takeover_after_s, now),
        departed=departed,
        commands=_commands(reading, parsed),
        rules=parsed.rules(reading, resources, nodes),
        options=_options(reading, parsed),
    )


def read_settings(reading: StoreSnapshot, parsed: ParseCache) -> Settings | None:
    """Return the HA settings, or None if they are invalid or unsafe and the current ones should be kept."""
    try:
        return parsed.get(reading, SETTINGS_CFG, parse_settings)
    except ConfigError:
        return None


def read_profile(reading: StoreSnapshot, parsed: ParseCache) -> Profile | None:
    """Return the configured profile, or None if the settings are invalid."""
    settings = read_settings(reading, parsed)
    return settings.profile if settings is not None else None


def read_fence_config(reading: StoreSnapshot, parsed: ParseCache) -> FenceConfig:
    """Return the fence configuration. An invalid file disables fence devices, leaving only lease expiry."""
    try:
        return parsed.get(reading, FENCE_CFG, parse_fence_config)
    except ConfigError:
        return FenceConfig()


def fence_candidates(view: View, living: Collection[str] = ()) -> Mapping[str, FenceCandidate]:
    """Return the nodes that own active guests and could be fenced. Empty while HA is disarmed.

    Members in `living` are excluded: other nodes see their slot writes, so this node's storage access may be at fault.
    So are nodes that reboot with frozen guests or have released them all, because nothing would switch them on again.
    """
    if view.status.disarm is not None:
        return {}
    holders: set[str] = set()
    for sid, service in view.status.service_status.items():
        if service.node in holders or service.state is State.stopped:
            continue
        node = view.nodes.get(NodeName(service.node))
        # A fence releases only the guests that the node guards.
        if node is not None and sid in node.lrm.tracked and not has_released(node, sid, service):
            holders.add(service.node)
    return {
        name: FenceCandidate(name, node.uid, node.lease)
        for name, node in view.nodes.items()
        if node.lease is not None and name in holders and node.lrm.mode is not Mode.restart and node.uid not in living
    }


def written_by_guests(view: View, node: str) -> frozenset[str] | None:
    """Return the storages written by guests on the node or moving to or from it, or None if they may also write elsewhere."""
    found: frozenset[str] = frozenset()
    for sid, service in view.status.service_status.items():
        if node in (service.node, service.target, service.carried_to):
            config = view.configs.get(Sid(sid))
            if config is None or config.storages is None:
                return None
            found |= config.storages
    return found


def with_storage_fenced(view: View, methods: Mapping[str, str]) -> View:
    """Mark storage-fenced nodes in the view. `methods` maps each one to its fence method."""
    found = {name: replace(view.nodes[name], unregistered_by=methods[name]) for name in view.nodes if name in methods}
    return replace(view, nodes={**view.nodes, **found}) if found else view


async def local_view(
    reading: StoreSnapshot,
    identity: Identity,
    files: "KeeperFiles",
    parsed: ParseCache,
    shutdown: lrm.Shutdown | None = None,
    *,
    before: Iterable[GuestProcess] = (),
) -> tuple[lrm.LocalView, tuple[GuestProcess, ...]]:
    """Build the LRM's view and return it with the scanned processes. `before` is the previous scan.

    Raises ConfigError if the manager status is invalid, since nothing can be started or stopped without its orders.
    """
    registered = files.registered()
    processes = await run_detached(_scan_processes, registered, tuple(before))
    configs = parsed.paths(reading).guests_on(identity.node_name)
    running = frozenset(found.sid for found in processes)
    status = _manager_status(reading, parsed)
    leaving = (sid for sid in configs if (order := status.service_status.get(sid)) and order.state is State.migrate)
    view = lrm.LocalView(
        node=identity.node_name,
        lease=files.lease(identity.uid),
        status=status,
        resources=_resources(reading, parsed),
        configs=configs,
        running=running,
        written=_lrm_status(reading, identity.name, parsed, uid=identity.uid),
        registered=registered,
        is_lease_wanted=files.is_lease_wanted(),
        options=_options(reading, parsed),
        shutdown=shutdown,
        orders=_orders(reading, parsed, shutdown),
        startups=_own_startups(reading, parsed, identity.node_name) if shutdown is not None else {},
        uid=identity.uid,
        strays=_strays(reading, parsed, running - configs),
        in_transfer=frozenset(sid for sid in leaving if _has_mark(reading, config_path(sid, identity.node_name))),
    )
    return view, processes


def _has_mark(reading: StoreSnapshot, path: str) -> bool:
    try:
        return MIGRATION_MARK in GuestConfig.parse(reading.files[path].content)
    except KvorumError:
        return False


def _strays(reading: StoreSnapshot, parsed: ParseCache, not_ours: frozenset[str]) -> frozenset[str]:
    """Return the guests whose config is on another node without a migration lock.

    Guests with no config are excluded, since it may be in transit or deleted.
    """
    if not not_ours:
        return frozenset()
    configs = parsed.configs(reading)
    return frozenset(sid for sid in map(Sid, not_ours) if sid in configs and not configs[sid].is_migrating)


def _orders(reading: StoreSnapshot, parsed: ParseCache, shutdown: lrm.Shutdown | None) -> StartGraph:
    """Return the start-order dependencies during shutdown, the only time the LRM needs them."""
    if shutdown is None:
        return StartGraph()
    nodes = [NodeName(member.name) for member in reading.replica.members if not member.witness]
    return parsed.rules(reading, _resources(reading, parsed), nodes).orders


def guest_processes(sids: Iterable[str]) -> tuple[GuestProcess, ...]:
    """Return the local processes of these guests, including paused ones."""
    return tuple(scan(GuardedGuest(sid) for sid in sids))


def _scan_processes(sids: Collection[str], before: Iterable[GuestProcess]) -> tuple[GuestProcess, ...]:
    try:
        found = guest_processes(sids)
    except IncompleteScan as error:
        raise Refused(f"{error.strerror}; check fs.file-nr and this host's free memory") from error
    return (*found, *exiting_processes((one for one in before if one.sid in sids), found))


def _manager_status(reading: StoreSnapshot, parsed: ParseCache) -> ManagerStatus:
    return parsed.get(reading, MANAGER_STATUS, parse_manager_status)


def _resources(reading: StoreSnapshot, parsed: ParseCache) -> Mapping[Sid, Resource]:
    file = parsed.configuration(reading).resources
    if not file.problems:
        return file.resources
    return file.effective({sid: one.request for sid, one in _manager_status(reading, parsed).service_status.items()})


def _options(reading: StoreSnapshot, parsed: ParseCache) -> Options:
    return parsed.get(reading, DATACENTER_CFG, _parse_options)


def _parse_options(content: bytes) -> Options:
    options = parse_options(content)
    for problem in options.problems:
        log.warning("%s", problem)
    return options


def _lrm_status(reading: StoreSnapshot, node: str, parsed: ParseCache, *, uid: str) -> LrmStatus:
    """Return a node's LRM status, or an empty one if it is corrupt or from a removed member with the same name.

    An empty status tracks no guests, so none is recovered from that node.
    """
    path = lrm_status_path(node)
    try:
        status = parsed.get(reading, path, lambda content: parse_lrm_status(content, path))
    except ConfigError:
        return LrmStatus()
    return status if status.uid in ("", uid) else LrmStatus()


def _own_startups(reading: StoreSnapshot, parsed: ParseCache, node: NodeName) -> Mapping[str, Startup]:
    guests = sorted(parsed.paths(reading).guests_on(node))
    return {sid: parsed.get(reading, config_path(sid, node), _parse_guest)[2] for sid in guests}


def _parse_guest(content: bytes) -> tuple[str, Demand, Startup, frozenset[str] | None]:
    """Parse a guest config into its lock, resource demand, `startup` option and written storages.

    An unparsable file yields defaults. If only the numbers are invalid, the lock and storages are kept.
    """
    lock, storages = "", None
    try:
        config = GuestConfig.parse(content)
        lock, storages = config.get("lock", ""), written_storages(config)
        cores = int(config.get("cores", "0")) * max(1, int(config.get("sockets", "1")))
        memory = parse_properties(config.get("memory", "512"), default_key="current").get("current", "512")
        # Negative values would add free capacity.
        demand = Demand(Usage(float(max(0, cores)), float(max(0, int(memory)) * _MIB)))
        return lock, demand, parse_startup(config.get("startup", "")), storages
    except (KvorumError, ValueError, OverflowError):
        return lock, Demand(), Startup(), storages


def _commands(reading: StoreSnapshot, parsed: ParseCache) -> tuple[Command, ...]:
    entries = ((path, reading.files[path]) for path in sorted(parsed.paths(reading).commands))
    return tuple(
        Command(path.rpartition("/")[2], entry.version, entry.content[:_MAX_COMMAND_BYTES].decode(errors="replace"))
        for path, entry in entries
    )


class GuestList(msgspec.Struct, frozen=True):
    """Contents of guests.json, the list of guests to guard. The keeper decodes the same format."""

    revision: int = 0
    guests: tuple[dict[str, str], ...] = ()
    lease_wanted: bool = False
    # None keeps the keeper's current profile.
    profile: Profile | None = None
    # Stuck starts that the host shutdown did not wait for.
    left_behind: tuple[str, ...] = ()
    # This node's slot on shared storage; None if the lease is renewed only through the store.
    slot: SlotConfig | None = None


class KeeperFiles:
    """Access to the files shared with the keeper: guests.json and state.json."""

    def __init__(self, *, guests: Path = lease_state.GUESTS_FILE, state: Path = lease_state.STATE_FILE) -> None:
        self._guests = guests
        self._state = state

    def lease(self, uid: str) -> lease_state.LeaseState:
        """Return the keeper's lease state, or an empty one if it belongs to a different node identity."""
        state = lease_state.read(self._state)
        return state if state.uid == uid else lease_state.LeaseState(cause="the keeper has not seen this cluster yet")

    def registered(self) -> tuple[str, ...]:
        return tuple(guest["sid"] for guest in self._load().guests)

    def is_lease_wanted(self) -> bool:
        return self._load().lease_wanted

    def profile(self) -> Profile | None:
        return self._load().profile

    def left_behind(self) -> tuple[str, ...]:
        return self._load().left_behind

    def slot(self) -> SlotConfig | None:
        return self._load().slot

    def register(
        self,
        sids: Iterable[str],
        *,
        is_lease_wanted: bool,
        profile: Profile | None,
        left_behind: tuple[str, ...] = (),
        slot: SlotConfig | None = None,
    ) -> None:
        """Write a new guest list. Raises Refused if that fails, in which case the keeper keeps the previous one."""
        revision = self._load().revision + 1
        guests = tuple({"sid": sid, "uuid": ""} for sid in sids)
        wanted = GuestList(revision, guests, is_lease_wanted, profile, left_behind, slot)
        try:
            write_atomically(self._guests, msgspec.json.encode(wanted), mode=0o600)
        except OSError as error:
            raise Refused(f"cannot write the keeper's guest list {self._guests}: {error.strerror}") from error

    def _load(self) -> GuestList:
        try:
            return msgspec.json.decode(self._guests.read_bytes(), type=GuestList)
        except (OSError, msgspec.DecodeError, UnicodeDecodeError, InvalidInput):
            return GuestList()
