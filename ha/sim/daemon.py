"""Model of kvorum-ha on one node: it reads its replica, calls the production logic and executes the actions.

Rounds run at short random intervals, unless the production idle check skips them.
At most one status write and one chain of manager actions are in flight. Each is
abandoned at a deadline, after which its outcome is unknown. A restart discards all in-memory state and cancels the
starts and stops in progress in the agent.
"""

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial

import msgspec

from ha import lrm
from ha.config.resources import RESOURCES_CFG, Request
from ha.lease_state import LeaseState
from ha.leases import Lease, LeaseTimeouts, Profile
from ha.manager import Action, ChangeDetector, Decision, DeleteCommand, FenceLease, MoveConfig, RequestStopped, decide
from ha.placement.balance import BalanceHistory
from ha.placement.scoring import ZERO_USAGE, Usage
from ha.quorum_grace import QuorumGrace
from ha.runtime.idle import IdleCheck, manager_idle_s
from ha.runtime.inputs import RemovedNodes
from ha.slot.eligibility import SlotConfig, SlotReport, chosen
from ha.slot.observations import SlotObservations, SlotRead
from ha.status import MANAGER_STATUS, ManagerStatus, lrm_status_path
from ha.view import Node, View
from kvorum.ids import NodeName, NodeUid, Sid

from .host import SimHost
from .reading import ParsedStore, ParsedStoreCache
from .store import Answer, Command, Done, Fence, Move, Remove, Store, Write
from .store import Done as StoreDone
from .time_skip import TrackedTime, lasting

ROUND_S = (0.1, 0.5)
# Shorter than the real timeout, because a real write without quorum fails early.
WRITE_S = 3.0
SLOT_POLL_S = (0.8, 1.2)


@dataclass(eq=False)
class Daemon:
    host: SimHost
    store: Store
    names: tuple[str, ...]
    # Mutations: the manager uses these terms, or those in the settings, instead of each lease's own.
    own_terms: LeaseTimeouts | None = None
    goes_by_settings: bool = False
    # Mutation: a status is exposed before it is committed.
    shows_uncommitted: bool = False
    foreseen: ManagerStatus | None = None
    # Parse cache shared by all daemons, and node capacities.
    readings: ParsedStoreCache = field(default_factory=lambda: ParsedStoreCache(()))
    sizes: Mapping[str, Usage] = field(default_factory=dict)
    # Wall clock minus virtual time. The `jump` fault changes it.
    epoch: float = 1e9
    life: int = 0
    is_up: bool = False
    memory: lrm.LrmState = field(default_factory=lambda: lrm.LrmState(session=""))
    is_writing: bool = False
    is_managing: bool = False
    # The agent's migration call, taking source, sid, target and a completion callback.
    on_migrate: Callable[[str, str, str, Callable[[str], None]], None] = lambda _source, _sid, _target, _done: None
    shutdown: lrm.Shutdown | None = None
    on_rest: Callable[[], None] = lambda: None
    # In-memory state for balancing, quorum loss and change detection; lost on restart.
    history: BalanceHistory = field(default_factory=BalanceHistory)
    outage: QuorumGrace = field(default_factory=QuorumGrace)
    quiet: ChangeDetector = field(default_factory=ChangeDetector)
    absences: RemovedNodes = field(default_factory=RemovedNodes)
    # The local resource manager's last inputs, whether they were a no-op, and until when that result is valid.
    _asked: object = None
    _is_idle: bool = False
    _idle_until: float = 0.0
    # The check for timer rounds, what wakes the loop, and for how long the last round's manager step holds.
    _idle: IdleCheck | None = None
    _woken_by: object = None
    _manager_idle_s: float = 0.0
    # Slot state: own observations, gossip sent and gossip received. `wants_slot` mirrors the setting.
    observations: SlotObservations = field(default_factory=SlotObservations)
    slot_report: SlotReport = field(default_factory=SlotReport)
    hears: Callable[[str], Mapping[str, SlotReport]] = lambda _name: {}
    wants_slot: bool = False
    # Whether the fence agents report that a node has lost disk access.
    is_cut_off: Callable[[str], bool] = lambda _name: False

    def start(self) -> None:
        if self.is_up or not self.host.is_up:
            return
        self.life += 1
        self.is_up = True
        self.is_writing = self.is_managing = False
        self.shutdown = self.foreseen = None
        self.history = BalanceHistory()
        self.outage = QuorumGrace()
        self.quiet = ChangeDetector()
        self.absences = RemovedNodes()
        self.observations = SlotObservations()
        self.memory = lrm.LrmState(session=f"{self.host.name}-{self.life}")
        self._idle = IdleCheck(
            self._status_counter, lambda: self.host.published, processes=lambda: frozenset(self.host.processes)
        )
        self._again(self.life)
        if self.host.storage is not None:
            self._look(self.life)

    def stop(self) -> None:
        """Stop the daemon. This closes its agent connection and cancels the starts in progress."""
        self.is_up = False
        for sid in [sid for sid, process in self.host.processes.items() if process.is_starting]:
            del self.host.processes[sid]

    def _again(self, life: int) -> None:
        if not self.is_up or self.life != life:
            return
        assert self._idle is not None
        now = self.host.clock()
        woken_by = (self.store.replicas[self.host.name].state.revision, self.memory, self.shutdown)
        if not self._idle.may_skip(now) or woken_by != self._woken_by:
            self._woken_by = woken_by
            self._idle.begin_round(now)
            self.round()
            is_busy = self.is_managing or self.is_writing or self.wants_slot or self.memory != woken_by[1]
            if not is_busy and lrm.is_idle(self.memory, self.local_view()):
                self._idle.allow(self._manager_idle_s)
        self.host.after(self.host.random.uniform(*ROUND_S), partial(self._again, life))

    def _status_counter(self) -> int:
        replica = self.store.replicas[self.host.name]
        return hash((self.store.is_leader(self.host.name), replica.is_quorate, replica.term)) or 1

    def _look(self, life: int) -> None:
        """Poll all slots, with one read in flight at a time."""
        if not self.is_up or self.life != life or self.host.storage is None:
            return
        begin = self.host.clock()
        storage = self.host.storage
        boot = self.host.boot

        def seen(blocks: Mapping[str, str]) -> None:
            if self.is_up and self.life == life:
                numbered = {self.names.index(name) + 1: text for name, text in blocks.items()}
                self.observations.take(SlotRead(begin=begin, end=self.host.clock(), name=storage.name, blocks=numbered))
                changing = self.observations.changing(storage.name, self.host.clock())
                names = tuple(name for number, name in enumerate(self.names, start=1) if number in changing)
                self.slot_report = SlotReport(name=storage.name, seen=names)
                self.host.after(self.host.random.uniform(*SLOT_POLL_S), partial(self._look, life))

        storage.read(
            self.host.name, lambda: self.host.boot == boot, lambda blocks: self.host.after(0.0, partial(seen, blocks))
        )

    def _slot(self) -> SlotConfig | None:
        if not self.wants_slot:
            return None
        name = self.host.name
        if not self.slot_report.name:
            return self.host.slot_file
        return chosen(
            self.host.slot_file,
            path="",
            name=self.slot_report.name,
            own=name,
            number=self.names.index(name) + 1,
            watchers=self.names,
            reported=self.hears(name),
        )

    def round(self) -> None:
        self._serve()
        replica = self.store.replicas[self.host.name]
        if self.outage.needs_update(is_quorate=replica.is_quorate):
            leases = [node.lease for node in self._nodes(self.reading()).values() if node.lease is not None]
            self.outage.look(leases, is_quorate=replica.is_quorate, now=self.host.clock())
        self._manager_idle_s = math.inf if replica.is_quorate and not replica.believes_to_lead else 0.0
        if not self.is_managing and replica.believes_to_lead:
            self._manage()

    def _propose(self, command: Command, then: "partial[None]") -> None:
        life = self.life

        def answered(answer: Answer) -> None:
            def run() -> None:
                if self.is_up and self.life == life:
                    then(answer)

            self.host.after(0.0, run)

        self.store.propose(self.host.name, command, answered, deadline_s=WRITE_S + 2 * self.store.sync_s)

    # The local resource manager

    def reading(self) -> ParsedStore:
        reading = self.readings.of(self.store.replicas[self.host.name].state)
        return replace(reading, status=self.foreseen) if self.foreseen is not None else reading

    def local_view(self) -> lrm.LocalView:
        host = self.host
        reading = self.reading()
        _, registered, is_lease_wanted = host.guests_file
        own = reading.configs_on(host.name)
        running = frozenset(sid for sid in host.processes if sid in registered)
        return lrm.LocalView(
            node=NodeName(host.name),
            lease=host.published,
            status=reading.status,
            resources=reading.resources or {},
            configs=own,
            running=running,
            written=reading.lrm[host.name],
            registered=registered,
            is_lease_wanted=is_lease_wanted,
            options=reading.options,
            shutdown=self.shutdown,
            orders=reading.rules.orders,
            startups={sid: reading.configs[Sid(sid)].startup for sid in own} if self.shutdown is not None else {},
            uid=host.name,
            strays=frozenset(
                sid for sid, config in reading.configs.items() if sid in running - own and not config.is_migrating
            ),
        )

    def _serve(self) -> None:
        reading = self.reading()
        slot = self._slot()
        self.host.watcher.status_shown(self.host, reading.status)
        if self._rests(reading, slot):
            return
        view = self.local_view()
        self.memory, steps = lrm.step(self.memory, view, self.host.clock())
        wanted = (self.host.guests_file[0], steps.register, steps.is_lease_wanted)
        profile = self.profile()
        if (wanted, profile, slot) != self._keeper_input():
            self.host.guests_file = (wanted[0] + 1, *wanted[1:])
            self.host.profile_file = profile
            self.host.slot_file = slot
        for action in steps.actions:
            self._act(action)
        if self.shutdown is not None and steps.is_at_rest:
            self.on_rest()
        if not self.is_writing and lrm.must_write(self.memory, steps.status, view.written):
            self.is_writing = True
            self.memory = lrm.begin_write(self.memory, steps.status)
            path = lrm_status_path(self.host.name)
            version = self.reading().versions.get(path, 0)
            self._propose(Write(path, steps.status, version), partial(self._written))

    def _keeper_input(self) -> tuple[tuple[int, tuple[str, ...], bool], Profile, SlotConfig | None]:
        return self.host.guests_file, self.host.profile_file, self.host.slot_file

    def _rests(self, reading: ParsedStore, slot: SlotConfig | None) -> bool:
        """Return whether a step would be a no-op and can be skipped.

        A renewal changes only the lease expiry, so the cache key omits it. A step that reads the expiry is never
        skipped.
        """
        host = self.host
        now = self.host.clock()
        lease = _with_expiry(host.published, 0.0)
        sids = tuple(host.processes)
        asked = (self.memory, reading, lease, sids, self.shutdown, self._keeper_input(), slot)
        if asked != self._asked or now >= self._idle_until:
            self._asked = asked
            self._is_idle, self._idle_until = lasting(partial(self._changes_nothing, slot), now)
        return self._is_idle and now < self._idle_until

    def _changes_nothing(self, slot: SlotConfig | None, now: float) -> bool:
        view = self.local_view()
        memory, steps = lrm.step(self.memory, replace(view, lease=_with_expiry(view.lease, TrackedTime())), now)
        wanted = (self.host.guests_file[0], steps.register, steps.is_lease_wanted)
        is_same = memory == self.memory and (wanted, self.profile(), slot) == self._keeper_input()
        has_changed = steps.actions or self.shutdown is not None or lrm.must_write(memory, steps.status, view.written)
        return is_same and not has_changed

    def _written(self, answer: Answer) -> None:
        self.is_writing = False
        if isinstance(answer, StoreDone):
            self.memory = lrm.confirm_write(self.memory)

    def _act(self, action: lrm.Action) -> None:
        life = self.life
        self.host.watcher.order_taken(self.host, action)
        is_start = isinstance(action, lrm.START_ACTIONS)

        def ended(cause: str) -> None:
            if self.is_up and self.life == life:
                done = lrm.ActionResult(action.sid, action.uid, is_start, cause)
                self.memory = lrm.finish(self.memory, done, self.host.clock())

        match action:
            case lrm.Start():
                self.host.start(action.sid, action.incarnation, ended)
            case lrm.Stop() | lrm.KillLeftover():
                self.host.stop(action.sid, ended)
            case lrm.Migrate():
                self.on_migrate(self.host.name, action.sid, action.target, ended)
            case lrm.CheckIdle():
                is_here = action.sid in self.host.processes
                self.host.after(
                    self.host.random.uniform(0.0, 0.5),
                    partial(ended, "the guest is running on that node" if is_here else ""),
                )

    # The manager

    def view(self) -> View:
        name = self.host.name
        replica = self.store.replicas[name]
        reading = self.reading()
        nodes = self._nodes(reading)
        dismissed = replica.state.dismissed
        holders = [service.node for service in reading.status.service_status.values()]
        return View(
            is_leader=self.store.is_leader(name),
            is_quorate=replica.is_quorate,
            self_node=NodeName(name),
            nodes={known: node for known, node in nodes.items() if known not in dismissed},
            leaving_s=self._leaving_s(nodes, holders) if dismissed else {},
            departed={
                node.uid: node.lease
                for node in nodes.values()
                if node.name in dismissed and node.lease is not None and not node.lease.is_fenced
            },
            resources=reading.resources,
            configs=reading.configs,
            status=reading.status,
            status_version=reading.versions.get(MANAGER_STATUS, 0),
            commands=reading.commands,
            rules=reading.rules,
            options=reading.options,
            history=self.history,
        )

    def _leaving_s(self, nodes: Mapping[NodeName, Node], holders: list[str]) -> Mapping[NodeName, float]:
        dismissed = self.store.replicas[self.host.name].state.dismissed
        members = {name: node for name, node in nodes.items() if name not in dismissed}
        return self.absences.look(holders, members, self.profile().takeover_after_s, self.host.clock())

    def _nodes(self, reading: ParsedStore) -> dict[NodeName, Node]:
        replica = self.store.replicas[self.host.name]
        now = self.host.clock()
        nodes: dict[NodeName, Node] = {}
        for other in self.names:
            held = replica.state.leases.get(other)
            lease = None
            if held is not None:
                age_s = now - replica.renewed_at.get(other, now)
                terms = self.own_terms or (reading.profile.terms if self.goes_by_settings else held.terms)
                number = self.names.index(other) + 1
                slot = self.observations.of(held.slot, number, renewed_at=now - age_s, now=now) if held.slot else None
                lease = Lease(held.incarnation, held.renewal, held.is_fenced, age_s, terms, held.is_released, slot=slot)
            known = NodeName(other)
            nodes[known] = Node(
                known,
                NodeUid(other),
                lease,
                reading.lrm[other],
                self.sizes.get(other, ZERO_USAGE),
                unregistered_by="san" if self.is_cut_off(other) else "",
            )
        return nodes

    def _manage(self) -> None:
        view = self.view()
        if view.is_leader:
            term = self.store.replicas[self.host.name].term
            view = self.outage.excuse(view, self.host.clock(), term=term)
        revision = self.reading().revision
        now = self.epoch + self.host.timeline.now
        if self.quiet.is_same(view, revision, now):
            self._manager_idle_s = min(manager_idle_s(view), self.quiet.valid_s(now))
            return
        decision = decide(view, now)
        if decision.status is None:
            self.history = decision.history
            if decision.actions:
                self._perform(decision.actions)
            else:
                self.quiet.keep(view, revision, now)
            return
        self.is_managing = True
        self.host.watcher.deciding(decision.status, view)
        self.foreseen = decision.status if self.shows_uncommitted else None
        command = Write(MANAGER_STATUS, decision.status, view.status_version)
        self._propose(command, partial(self._decided, decision))

    def _decided(self, decision: Decision, answer: Answer) -> None:
        self.is_managing = False
        self.foreseen = None
        if isinstance(answer, StoreDone):
            self.history = decision.history
            for line in decision.journal:
                self.host.watcher.log(f"manager on {self.host.name}: {line}")
            self._perform(decision.actions)

    def _perform(self, actions: tuple[Action, ...]) -> None:
        for action in actions:
            self.is_managing = True
            if isinstance(action, MoveConfig) and action.unlock:
                # Like the real daemon, remove the lock first and then move the resulting version of the file.
                unlock = Write(action.path, "", action.expected_version, self.host.name)
                self._propose(unlock, partial(self._unlocked, action))
                continue
            if (command := self._command(action)) is None:
                self.is_managing = False
                continue
            self._propose(command, partial(self._performed, action))

    def _unlocked(self, action: MoveConfig, answer: Answer) -> None:
        self.is_managing = False
        if isinstance(answer, StoreDone):
            self._perform((replace(action, expected_version=answer.number, unlock=""),))

    def _command(self, action: Action) -> Command | None:
        match action:
            case FenceLease():
                return Fence(action.uid, action.incarnation, action.renewal, by=self.host.name)
            case MoveConfig():
                return Move(action.path, action.new_path, action.expected_version, self.host.name)
            case DeleteCommand():
                return Remove(action.path, action.expected_version)
            case RequestStopped():
                reading = self.reading()
                held = reading.resources
                if held is None or action.sid not in held or not held[action.sid].wants_running:
                    return None
                stopped = replace(held[action.sid], request=Request.stopped)
                return Write(RESOURCES_CFG, {**held, action.sid: stopped}, reading.versions[RESOURCES_CFG])

    def _performed(self, action: Action, answer: Answer) -> None:
        self.is_managing = False
        if isinstance(answer, Done):
            match action:
                case FenceLease():
                    line = f"fenced {action.node} ({action.cause})"
                case MoveConfig():
                    line = f"{action.path} => {action.new_path}"
                case DeleteCommand():
                    line = f"removed command {action.id}"
                case RequestStopped():
                    line = f"set {action.sid} to stopped in resources.cfg"
            self.host.watcher.log(f"manager on {self.host.name}: {line}")

    def profile(self) -> Profile:
        return self.reading().profile


def _with_expiry(lease: LeaseState, end: float) -> LeaseState:
    return msgspec.structs.replace(lease, valid_until_boottime=end, runs_until_boottime=end)
