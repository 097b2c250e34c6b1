"""One simulation run: build a cluster from a seed, inject faults, heal them and check that it converges.

`plan` generates the events. `faults` and `operators` implement them on top of `World`.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import pairwise
from random import Random
from typing import cast

from ha import lrm
from ha.config.resources import RESOURCES_CFG, Resource
from ha.config.settings import SETTINGS_CFG
from ha.leases import DEFAULT, LeaseTimeouts, Profile
from ha.placement.scoring import Demand, Usage
from ha.rules import RULES_CFG, Affinity, NodeAffinity, ResourceAffinity, Rule, Rules, StartOrder
from ha.slot.eligibility import SlotReport
from ha.view import config_path, parse_config_path
from kvorum.config.startup import Startup
from kvorum.ids import NodeName, Sid

from . import liveness, operators
from .checks import Checks, Violation
from .convergence import unbounded, unsettled
from .daemon import Daemon
from .faults import AGENTS, FAULTS, LINK_FAULTS, LINK_STALLS, STALLS
from .host import MIGRATE_LOCK, Faults, SimHost
from .migration import Migration
from .operators import OPERATORS
from .plan import PlannedEvent, link_plan, mild_plan, plan
from .progress import Progress
from .reading import ParsedStoreCache
from .slots import SLOT_FAULTS, slot_plan
from .storage import Storage
from .store import PROPOSAL_RETRY_S, Command, Guards, Store, Write
from .timeline import Timeline

CONVERGENCE_TIMEOUT_S = 500.0
FORGET_S = 15.0
# Fraction of seeds in which leases are also renewed through slots on shared storage.
SLOT_SEED_SHARE = 0.3
# Fraction of seeds that use fence agents.
FENCE_AGENT_SEED_SHARE = 0.08
# Every sixth seed from this one also loses cluster links. None of them is a recorded regression seed.
LINK_SEEDS = 2
# Fraction of seeds in which all stalls are within the profile's tolerance, so no guest may be lost.
MILD = 0.06
GIB = float(1 << 30)
# Keep the relative drift of any two clocks within the profile's limit.
DRIFT = DEFAULT.drift / 2 * 0.99
# A shutdown powers the host off after this long, even if guests still run.
SHUTDOWN_LIMIT_S = 150.0


@dataclass(frozen=True, slots=True)
class Mutation:
    """Deliberate bugs, each of which the simulation must detect."""

    counts_from_reply: bool = False
    counts_from_delayed_call: bool = False
    rejoins_uncleared: bool = False
    # The keeper announces a shorter profile but keeps using the longer one until that is acknowledged.
    keeps_longer_profile: bool = False
    # Managers use the current profile, or fixed terms, instead of the terms in each lease.
    goes_by_settings: bool = False
    terms: LeaseTimeouts | None = None
    # The agent starts and resumes guests without checking the lease incarnation.
    skips_generation: bool = False
    # The keeper keeps its watchdog armed with no guests to protect.
    keeps_watchdog: bool = False
    # The daemon acts on its manager's decision before it is committed.
    shows_uncommitted: bool = False
    # Safety checks of the log, which can be disabled individually.
    guards: Guards = field(default_factory=Guards)


@dataclass(frozen=True, slots=True)
class SimulationResult:
    seed: int
    violation: str
    story: tuple[str, ...]
    # Event counts.
    counts: dict[str, int]
    # Time to converge and total duration, in virtual seconds.
    rest_s: float
    virtual_s: float
    events: tuple[PlannedEvent, ...] = ()

    @property
    def starts(self) -> int:
        return self.counts.get("guests: started", 0)

    @property
    def fences(self) -> int:
        return sum(count for what, count in self.counts.items() if what.startswith("nodes: fenced"))


@dataclass(eq=False)
class World:
    seed: int
    mutation: Mutation = Mutation()
    random: Random = field(init=False)
    rules: Rules = field(init=False)
    timeline: Timeline = field(default_factory=Timeline)
    checks: Checks = field(init=False)
    hosts: dict[str, SimHost] = field(default_factory=dict)
    daemons: dict[str, Daemon] = field(default_factory=dict)
    cuts: set[frozenset[str]] = field(default_factory=set)
    sizes: dict[str, Usage] = field(default_factory=dict)
    is_healing: bool = False
    # None generates the plan from the seed.
    events: tuple[PlannedEvent, ...] | None = None
    commands: int = 0
    # If set, an operator moves the config of the next live-migrated guest within this time of its arrival.
    move_on_arrival_s: float = 0.0
    # The node that stays down after all other faults are healed.
    away: str = ""

    # The liveness trial to run after convergence; empty picks one at random.
    trial: str = ""
    # Whether leases are also renewed through slots; None lets the seed decide.
    has_slots: bool | None = None
    storage: Storage | None = None
    # Initial wall clock time of the hosts, in seconds since the epoch.
    epoch: float = 1e9

    def __post_init__(self) -> None:
        self.random = Random(self.seed)  # noqa: S311 (it has to be repeatable)
        self.checks = Checks(self.timeline)
        names = tuple(f"n{number + 1}" for number in range(self.random.choice((3, 3, 4, 5))))
        faults = self._faults()
        for name in names:
            self.hosts[name] = self._host(name, faults)
        self.store = Store(
            self.timeline,
            self.random,
            names,
            can_talk=self.can_talk,
            clock=lambda name: self.hosts[name].clock(),
            guards=self.mutation.guards,
        )
        self.store.on_commit = self.checks.committed
        self.store.loss = self.random.choice((0, 0, 0.03, 0.15))
        self.store.slowness = self.random.choice((0, 0, 0.05))
        self.checks.hosts = self.hosts
        self.checks.store = self.store
        self.checks.on_arrival = self._arrived
        self.checks.progress = Progress(self.checks, self.store, self.undisturbed_manager)
        readings = self.readings = ParsedStoreCache(names)
        slots = Random(f"slots {self.seed}")  # noqa: S311
        if self.has_slots is None:
            self.has_slots = self.events is None and self.mutation == Mutation() and slots.random() < SLOT_SEED_SHARE
        if self.has_slots:
            self.storage = Storage(self.timeline, slots)
        for name, host in self.hosts.items():
            host.store = self.store
            host.storage = self.storage
            self.daemons[name] = Daemon(
                host,
                self.store,
                names,
                self.mutation.terms,
                self.mutation.goes_by_settings,
                self.mutation.shows_uncommitted,
                readings=readings,
                sizes=self.sizes,
                epoch=self.epoch,
            )
            self.daemons[name].on_migrate = self._migrate
            self.daemons[name].hears = self._slot_reports
            self.daemons[name].wants_slot = self.has_slots
            self.daemons[name].is_cut_off = lambda other: self.hosts[other].is_cut_off
            host.on_power = partial(self.power_on, name)
            host.on_boot, host.on_off = partial(self._boot, name), partial(self._off, name)
            host.start_keeper()
            self.daemons[name].start()
        self.sids = [
            Sid(f"{'vm' if number % 2 else 'ct'}:{100 + number}") for number in range(self.random.randint(2, 5))
        ]
        self.rules = Rules((*self._rules().rules, *self._orders()))
        readings.startups.update(self._startups())
        self._choose_sizes()
        self.checks.watch()
        if self.events is None:
            self.events = self._plan(slots)
        if self.events and {event.kind for event in self.events} <= {*STALLS, *LINK_STALLS}:
            self.checks.is_mild = self.store.forgets_nothing = True
            self.store.loss = self.store.slowness = 0.0
            for host in self.hosts.values():
                host.faults = replace(host.faults, reply_s=0.01)

    def _plan(self, slots: Random) -> tuple[PlannedEvent, ...]:
        mildness, agents, links = (Random(f"{name} {self.seed}") for name in ("mild", "agents", "links"))  # noqa: S311
        is_mild = mildness.random() < MILD
        events = mild_plan(mildness) if is_mild else plan(Random(f"plan {self.seed}"))  # noqa: S311
        if self.mutation == Mutation() and not is_mild and agents.random() < FENCE_AGENT_SEED_SHARE:
            events = plan(agents, (*AGENTS, *agents.sample(sorted(FAULTS), 4)))
        if self.has_slots and not is_mild:
            events = slot_plan(slots, events)
        if self.mutation == Mutation() and self.seed % 6 == LINK_SEEDS:
            events = link_plan(links, events, is_mild=is_mild)
        return events

    def _faults(self) -> Faults:
        return Faults(
            start_fails=self.random.choice((0, 0, 0.1)),
            kill_hangs=self.random.choice((0, 0.2, 0.6)),
            migration_fails=self.random.choice((0, 0, 0.05)),
            reply_s=self.random.choice((0.01, 0.01, 0.6)),
            counts_from_reply=self.mutation.counts_from_reply,
            counts_from_delayed_call=self.mutation.counts_from_delayed_call,
            rejoins_uncleared=self.mutation.rejoins_uncleared,
            keeps_longer_profile=self.mutation.keeps_longer_profile,
            skips_generation=self.mutation.skips_generation,
            keeps_watchdog=self.mutation.keeps_watchdog,
        )

    def _choose_sizes(self) -> None:
        """Choose node and guest sizes. Half of the seeds have ample memory, and the others barely enough."""
        is_tight = self.random.random() < 0.5
        most = {sid: self.random.choice((1, 1, 2, 3)) * GIB for sid in self.sids}
        # Two surviving nodes can hold all guests if they are distributed well.
        needed = max(*most.values(), 0.5 * sum(most.values()))
        for name in self.hosts:
            bytes_ = needed * self.random.uniform(1.05, 1.4) if is_tight else 64 * GIB
            self.sizes[name] = Usage(self.random.choice((4.0, 8.0)), bytes_)
        self.readings.demands = {sid: Demand(Usage(1.0, bytes_)) for sid, bytes_ in most.items()}
        self.checks.demands = {str(sid): bytes_ for sid, bytes_ in most.items()}
        self.checks.capacities = {name: size.memory_bytes for name, size in self.sizes.items()}

    def _rules(self) -> Rules:
        """Choose up to two affinity rules that remain satisfiable with one node down."""
        names = sorted(self.hosts)
        sids = frozenset(self.sids[:2])
        allowed = dict.fromkeys(map(NodeName, self.random.sample(names, len(names) - 1)), 0)
        first = NodeName(self.random.choice(names))
        every: list[Rule] = [
            ResourceAffinity("apart", sids, Affinity.negative),
            ResourceAffinity("together", sids, Affinity.positive),
            ResourceAffinity("rather-apart", sids, Affinity.negative, is_strict=False),
            NodeAffinity("only-there", frozenset(self.sids[-1:]), allowed, is_strict=True),
            NodeAffinity("rather-there", frozenset(self.sids[-1:]), {first: 1}),
        ]
        if self.random.random() < 0.5:
            return Rules()
        chosen = self.random.sample(every, self.random.randint(1, 2))
        if {"apart", "together"} <= {rule.id for rule in chosen}:
            chosen = chosen[:1]
        return Rules(tuple(chosen))

    def _orders(self) -> tuple[StartOrder, ...]:
        """Choose up to two chained start-order rules. A separate generator keeps the seed's other choices unchanged."""
        random = Random(f"orders {self.seed}")  # noqa: S311
        if random.random() < 0.5:
            return ()
        links = list(pairwise(random.sample(self.sids, len(self.sids))))[: random.randint(1, 2)]
        found = []
        for number, (first, then) in enumerate(links):
            is_strict = random.random() < 0.5
            deadline_s = None if is_strict else random.choice((None, 20, 60))
            pair = frozenset({then}), frozenset({first})
            found.append(StartOrder(f"order-{number}", *pair, random.choice((0, 0, 5)), deadline_s, is_strict))
        return tuple(found)

    def _startups(self) -> Mapping[Sid, Startup]:
        """Choose the guests' startup options. Half of the seeds have none."""
        random = Random(f"startups {self.seed}")  # noqa: S311
        if random.random() < 0.5:
            return {}
        found = {sid: Startup(random.choice((None, 1, 2)), random.choice((0, 0, 3, 30))) for sid in self.sids}
        return {sid: replace(one, down_s=random.choice((None, 0, 5, 20))) for sid, one in found.items()}

    def _host(self, name: str, faults: Faults) -> SimHost:
        host = SimHost(
            name,
            self.timeline,
            self.random,
            self.checks,
            has_watchdog=self.random.random() < 0.5,
            faults=faults,
            offset=self.random.uniform(0, 1e5),
            rate=1 + self.random.uniform(-DRIFT, DRIFT),
        )
        # Mutation runs use no hints: the seeds that detect them depend on the timing without hints.
        if self.mutation == Mutation():
            host.hints = Random(host.offset)  # noqa: S311
        return host

    def _slot_reports(self, name: str) -> Mapping[str, SlotReport]:
        """Return the slot gossip that a daemon receives from the nodes it can reach."""
        return {other: daemon.slot_report for other, daemon in self.daemons.items() if self.can_talk(name, other)}

    def can_talk(self, one: str, other: str) -> bool:
        first = self.hosts[one]
        second = self.hosts[other]
        if not (first.is_up and second.is_up) or first.is_frozen or second.is_frozen:
            return False
        return not self.cuts or frozenset((one, other)) not in self.cuts

    def run(self) -> SimulationResult:
        violation = ""
        healed_at = rest_s = 0.0
        assert self.events is not None
        try:
            self._found()
            self._break(self.events)
            away = self._heal()
            healed_at = self.timeline.now
            self._rest(away)
            rest_s = self.timeline.now - healed_at
            self._forget()
            liveness.run(self)
        except Violation as error:
            violation = str(error)
        return SimulationResult(
            self.seed,
            violation,
            tuple(self.checks.story),
            dict(self.checks.counts),
            rest_s,
            self.timeline.now,
            self.events,
        )

    def _found(self) -> None:
        self.timeline.run_until(3.0)
        operators.choose_profile(self, self.random)
        if self.rules.rules:
            self.checks.log(f"rules: {', '.join(rule.id for rule in self.rules)}")
            while RULES_CFG not in self.store.truth.files:
                self.put(RULES_CFG, self.rules)
                self.timeline.run_until(self.timeline.now + 1.0)
            self.checks.rules = self.rules
        for sid in self.sids:
            place = self.random.choice(sorted(self.hosts))
            self.propose(Write(config_path(sid, place), "", 0))
            if self.random.random() < 0.3:
                # Running, but not yet managed by HA.
                self.hosts[place].start(sid, None, lambda _cause: None)
        self.timeline.run_until(self.timeline.now + 3.0)
        self.edit(lambda held: held | {sid: Resource(sid) for sid in self.sids if self.random.random() < 0.6})
        self.timeline.run_until(self.timeline.now + 2.0 + self.random.uniform(0, 8))

    def _break(self, events: tuple[PlannedEvent, ...]) -> None:
        every = {**FAULTS, **AGENTS, **STALLS, **OPERATORS, **SLOT_FAULTS, **LINK_FAULTS}
        began = self.timeline.now
        for event in events:
            self.timeline.run_until(began + event.at_s)
            self.checks.count(f"events: {event.kind.removesuffix('-again')}")
            every[event.kind](self, Random(event.seed))  # noqa: S311

    def _heal(self) -> str:
        """Heal all faults, and return the name of a node that stays down or an empty string."""
        self.checks.log("all faults are healed")
        self.is_healing = True
        self.checks.is_mild = False
        self.cuts.clear()
        if self.storage is not None:
            self.storage.cuts.clear()
            self.storage.slowness = self.storage.tearing = 0.0
        self.store.loss = self.store.slowness = self.store.sync_s = 0.0
        away = self.away = self.checks.away = (
            self.random.choice(sorted(self.hosts)) if self.random.random() < 0.3 else ""
        )
        for name, host in self.hosts.items():
            host.bad_starts.clear()
            host.faults = replace(host.faults, start_fails=0.0, kill_hangs=0.0, migration_fails=0.0, reply_s=0.01)
            host.thaw()
            host.release_hung()
            if host.is_cut_off:
                host.power_off("reboot to regain disk access")
            if name == away:
                host.power_off("permanently")
            else:
                host.power_on()
                host.start_keeper()
                self.daemons[name].start()
            host.freeze_at_answer_s = host.freeze_at_start_s = 0.0
            host.freeze_at_fork_s = host.crash_after_acquire_s = 0.0
        # Earlier operator commands may still be in flight.
        self.timeline.run_until(self.timeline.now + PROPOSAL_RETRY_S + 1.0)
        while not isinstance(self.content(RESOURCES_CFG), dict):
            self.edit(lambda held: held)
            self.timeline.run_until(self.timeline.now + 1.0)
        return away

    def _rest(self, away: str) -> None:
        end = self.timeline.now + CONVERGENCE_TIMEOUT_S
        self.timeline.run_until(self.timeline.now + 5.0)
        for name in sorted(self.checks.status.node_request):
            operators.submit_command(self, f"disable-node-maintenance {name}")
        self.timeline.run_until(self.timeline.now + 3.0)
        self.clear_stale_task_locks()
        while left := unsettled(self.checks, away):
            if self.timeline.now > end:
                self.checks.fail(f"liveness: {'; '.join(left)}")
            self.clear_stale_task_locks()
            # Unlike a disarm, maintenance does not expire. Repeat the command in case it was lost.
            for name in sorted(self.checks.status.node_request):
                operators.submit_command(self, f"disable-node-maintenance {name}")
            self.timeline.run_until(self.timeline.now + 3.0)

    def _forget(self) -> None:
        """Check that the results of finished commands are dropped within a few rounds (L10)."""
        end = self.timeline.now + FORGET_S
        while grown := unbounded(self.checks):
            if self.timeline.now > end:
                self.checks.fail(f"L10: {'; '.join(grown)}")
            self.timeline.run_until(self.timeline.now + 0.5)

    def clear_stale_task_locks(self) -> None:
        """Remove the locks of tasks that died with their hosts, as an operator would."""
        for sid in self.sids:
            path = config_path(sid, self.place(sid)) if self.place(sid) else ""
            if str(self.content(path) or "") not in ("", MIGRATE_LOCK):
                self.put(path, "")

    # Helpers for events

    def power_on(self, name: str) -> None:
        """Power on a host unless it must stay down. Also applies during healing, when an earlier shutdown may complete."""
        if name != self.away:
            self.hosts[name].power_on()

    def unless_healing(self, what: Callable[[], None]) -> None:
        if not self.is_healing:
            what()

    def cut_edges(self, edges: set[frozenset[str]], span_s: float) -> None:
        self.cuts |= edges
        self.checks.log(f"partition for {span_s:.0f} s: {sorted('-'.join(sorted(cut)) for cut in edges)}")

        def join() -> None:
            self.cuts -= edges

        self.timeline.after(span_s, join)

    def profile(self) -> Profile:
        return cast(Profile, self.content(SETTINGS_CFG) or DEFAULT)

    def undisturbed_manager(self) -> tuple[str, int, int] | None:
        """Return the manager's node, boot number and daemon start count, or None if it is unable to act promptly."""
        name = self.store.leader
        if name is None or self.store.loss or self.store.slowness or self.store.sync_s:
            return None
        host = self.hosts[name]
        daemon = self.daemons[name]
        is_well = host.is_up and not host.is_frozen and daemon.is_up
        if not is_well or not self.store.is_leader(name) or not self.store.has_majority(name):
            return None
        if daemon.outage.is_excusing(host.clock()):
            return None  # it waits deliberately during the grace period after a quorum loss
        return name, host.boot, daemon.life

    def place(self, sid: str) -> str:
        for path in self.store.truth.files:
            if (found := parse_config_path(path)) and found[0] == sid:
                return found[1]
        return ""

    def resources(self) -> dict[Sid, Resource]:
        content = self.content(RESOURCES_CFG)
        return dict(content) if isinstance(content, dict) else {}

    def content(self, path: str) -> object:
        held = self.store.truth.files.get(path)
        return held.content if held is not None else None

    def edit(self, change: Callable[[dict[Sid, Resource]], dict[Sid, Resource]]) -> None:
        after = change(self.resources())
        self.checks.log(f"resources: {[f'{sid} {resource.request}' for sid, resource in after.items()]}")
        self.put(RESOURCES_CFG, after)

    def repair(self, content: object) -> None:
        """Restore resources.cfg if it is still invalid."""
        held = self.store.truth.files.get(RESOURCES_CFG)
        if held is not None and held.content is None:
            self.put(RESOURCES_CFG, content)

    def put(self, path: str, content: object) -> None:
        held = self.store.truth.files.get(path)
        self.propose(Write(path, content, held.version if held is not None else 0))

    def propose(self, command: Command) -> None:
        # Operators use any node; during healing, one that is up.
        able = [name for name in sorted(self.hosts) if not self.is_healing or self.hosts[name].is_up]
        origin = self.random.choice(able)
        self.store.propose(origin, command, lambda _answer: None, deadline_s=5.0)

    def shut_down(self, name: str, *, is_reboot: bool, off_s: float) -> None:
        host = self.hosts[name]
        daemon = self.daemons[name]
        if not host.is_up or host.is_frozen or not daemon.is_up or daemon.shutdown is not None:
            return
        self.checks.log(f"{name}: {'rebooting' if is_reboot else 'shutting down'}")
        boot = host.boot

        def off(why: str) -> None:
            if host.boot == boot:
                host.power_off(why)
                self.timeline.after(off_s, lambda: None if name == self.away else host.power_on())

        daemon.shutdown = lrm.Shutdown(is_reboot, host.clock())
        daemon.on_rest = partial(host.after, 0.1, partial(off, "shut down"))
        self.timeline.after(SHUTDOWN_LIMIT_S, partial(off, "shut down, with guests on it"))

    def _migrate(self, source: str, sid: str, target: str, done: Callable[[str], None]) -> None:
        self.checks.log(f"{source}: migrating {sid} to {target}")
        Migration(
            self.timeline,
            self.random,
            sid,
            self.hosts[source],
            self.hosts[target],
            self.can_talk,
            done,
            fails=self.hosts[source].faults.migration_fails,
        ).begin()

    def _arrived(self, sid: str, name: str) -> None:
        """Handle a completed live migration by scheduling a manual config move, if one was requested."""
        if self.move_on_arrival_s and not self.is_healing:
            other = self.random.choice([other for other in sorted(self.hosts) if other != name])
            self.timeline.after(
                self.random.uniform(0.0, self.move_on_arrival_s), partial(operators.move_config, self, sid, other)
            )
            self.move_on_arrival_s = 0.0

    # Host power callbacks

    def _boot(self, name: str) -> None:
        self.hosts[name].after(self.random.uniform(0.1, 2.0), self.daemons[name].start)

    def _off(self, name: str) -> None:
        self.daemons[name].is_up = False


def simulate(
    seed: int,
    mutation: Mutation = Mutation(),
    events: tuple[PlannedEvent, ...] | None = None,
    *,
    trial: str = "",
    epoch: float = 1e9,
) -> SimulationResult:
    return World(seed, mutation, events=events, trial=trial, epoch=epoch).run()
