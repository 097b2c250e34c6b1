"""Model of one host: clock, keeper (using the production state machine), agent, guest processes and watchdog.

A process counts as running from when the guest can write to its disk until it has exited. Sending a signal does not
stop it immediately, and a process stuck in the kernel survives until the host is reset.

Some hosts have a watchdog device, whose timer keeps running while the host is frozen. On the others, the keeper runs
first after a freeze, which models its real-time priority. Guests killed at that point have been frozen long enough to
have no I/O in flight.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Protocol

import msgspec

from ha import lrm
from ha.keeper import core
from ha.lease_state import LIVE, LeaseState, may_start
from ha.leases import DEFAULT, Profile
from ha.slot.eligibility import SlotConfig
from ha.status import ManagerStatus
from ha.view import View, config_path
from kvorum.errors import Fenced

from .storage import Storage
from .store import Acquire, Answer, Command, Done, Refused, ReleaseLease, Renew, Store, Unknown, Write
from .time_skip import lasting
from .timeline import Timeline

LIVE_TICK = core.Tick()
FED = (core.PetWatchdog(),)
# Content of a guest's config file during a migration.
MIGRATE_LOCK = "lock: migrate"


class Watcher(Protocol):
    """Interface through which a host and its daemon report events to the invariant checks."""

    def guest_runs(self, sid: str) -> None: ...
    def deciding(self, after: ManagerStatus, view: View) -> None: ...
    def order_taken(self, host: "SimHost", action: lrm.Action) -> None: ...
    def status_shown(self, host: "SimHost", status: ManagerStatus) -> None: ...
    def lease_taken(self, host: "SimHost") -> None: ...
    def watchdog_closed(self, host: "SimHost") -> None: ...
    def guest_started(self, host: "SimHost", sid: str, incarnation: int) -> None: ...
    def guest_arrived(self, host: "SimHost", sid: str) -> None: ...
    def log(self, line: str) -> None: ...
    def count(self, what: str) -> None: ...


@dataclass(slots=True, eq=False)
class Process:
    # The process exists, but runs only after the second lease check.
    is_starting: bool = True
    is_paused: bool = False
    is_dying: bool = False
    hangs: bool = False
    # An incoming migration, in progress or complete and paused. The keeper's resume signal does not affect it.
    is_incoming: bool = False


@dataclass(frozen=True, slots=True)
class Faults:
    """Host fault settings for one seed. Failure rates are probabilities."""

    start_fails: float = 0.0
    kill_hangs: float = 0.0
    migration_fails: float = 0.0
    # Maximum delay of a reply from the store to the keeper. A freeze may occur during it.
    reply_s: float = 0.01
    # Mutations that the simulation must detect.
    counts_from_reply: bool = False
    counts_from_delayed_call: bool = False
    rejoins_uncleared: bool = False
    keeps_longer_profile: bool = False
    skips_generation: bool = False
    keeps_watchdog: bool = False


@dataclass(eq=False)
class SimHost:
    name: str
    timeline: Timeline
    random: Random
    watcher: Watcher
    has_watchdog: bool
    faults: Faults = Faults()
    offset: float = 0.0
    rate: float = 1.0
    is_up: bool = True
    is_frozen: bool = False
    # Fenced from the guests' disks until the next boot.
    is_cut_off: bool = False
    is_thawing: bool = False
    boot: int = 1
    # Set by `World`.
    store: Store = field(init=False)
    # None while the keeper's process is dead.
    keeper: core.State | None = None
    keeper_life: int = 0
    # The last keeper state checked for idleness, and until when its ticks can be skipped.
    calm: core.State | None = None
    calm_until: float = 0.0
    # The `keeper_life` that last loaded the guest list.
    loaded_by: int = 0
    # Contents of /run/kvorum/keeper; lost on reboot.
    published: LeaseState = field(default_factory=LeaseState)
    guests_file: tuple[int, tuple[str, ...], bool] = (0, (), False)
    # Stored in the same file as the guest list.
    profile_file: Profile = DEFAULT
    slot_file: SlotConfig | None = None
    # The slot storage, and the virtual send time of the last slot write that the keeper counted.
    storage: Storage | None = None
    slot_counted_at: float = float("-inf")
    processes: dict[str, Process] = field(default_factory=dict)
    # Callbacks that became due while the host was frozen.
    deferred: list[Callable[[], None]] = field(default_factory=list)
    # Virtual time at which the keeper last restarted or thawed.
    awake_since: float = 0.0
    fed_at: float | None = None
    armed_s: float = 0.0
    # Freeze for this long while the keeper's next reply is in flight, to test that lease age counts from sending.
    freeze_at_answer_s: float = 0.0
    # Freeze for this long between a start's first lease check and process creation.
    freeze_at_start_s: float = 0.0
    # Apply `freeze_at_start_s` only if no other guest runs here.
    freezes_alone: bool = False
    # Freeze for this long between process creation and the second lease check.
    freeze_at_fork_s: float = 0.0
    # Cut the power for this long as soon as a new lease is acquired.
    crash_after_acquire_s: float = 0.0
    bad_starts: set[str] = field(default_factory=set)
    # The callers that wait for each running migration.
    migrating: dict[str, list[Callable[[str], None]]] = field(default_factory=dict)
    # Generator for the store's renewal timing hints; None disables hints.
    hints: Random | None = None
    on_boot: Callable[[], None] = lambda: None
    on_off: Callable[[], None] = lambda: None
    # Called when power returns after a fault.
    on_power: Callable[[], None] = lambda: None

    def clock(self) -> float:
        """Return the host's simulated CLOCK_BOOTTIME. Each host has its own offset and drift."""
        return self.offset + self.timeline.now * self.rate

    def after(self, delay_s: float, thunk: Callable[[], None]) -> None:
        """Schedule a callback on this host. A freeze defers it and a power loss drops it."""
        boot = self.boot

        def run() -> None:
            if self.boot != boot or not self.is_up:
                return
            if self.is_frozen:
                self.deferred.append(run)
                return
            thunk()

        self.timeline.after(delay_s, run)

    # Power

    def power_off(self, why: str) -> None:
        if not self.is_up:
            return
        self.watcher.log(f"{self.name}: power off ({why})")
        self.boot += 1
        self.is_up = self.is_frozen = self.is_cut_off = False
        self.processes.clear()
        self.migrating.clear()
        self.deferred.clear()
        self.keeper = None
        self.fed_at = None
        self.published = LeaseState()
        self.guests_file = (0, (), False)
        self.profile_file = DEFAULT
        self.slot_file = None
        self.store.restart(self.name)
        self.on_off()

    def power_on(self) -> None:
        if self.is_up:
            return
        self.watcher.log(f"{self.name}: boots")
        self.is_up = True
        self.start_keeper()
        self.on_boot()

    def freeze(self) -> None:
        # A freeze with a dead keeper and no watchdog is a documented limitation, so it is not injected.
        is_guarded = self.has_watchdog or self.keeper is not None
        if self.is_up and not self.is_frozen and is_guarded:
            self.watcher.log(f"{self.name}: frozen")
            self.is_frozen = True

    def thaw(self) -> None:
        if not self.is_frozen:
            return
        self.watcher.log(f"{self.name}: thawed")
        self.is_frozen = False
        self.is_thawing = True
        self.awake_since = self.timeline.now
        waiting = self.deferred
        self.deferred = []
        # Threads wake in any order, so the keeper may handle a reply from before the freeze before its next tick.
        self.random.shuffle(waiting)
        if self.random.random() < 0.5:
            self.tick()
        for thunk in waiting:
            thunk()
        self.tick()
        self.is_thawing = False
        for sid in sorted(self.processes):
            self.watcher.guest_runs(sid)

    # The keeper

    def start_keeper(self) -> None:
        if self.keeper is not None:
            return
        self.keeper_life += 1
        self.awake_since = self.timeline.now
        self.keeper = core.initial(self.published, self.clock(), uid=self.name)
        if self.faults.rejoins_uncleared and self.keeper.phase != LIVE:
            self.keeper = core.State()
        self._tick_again(self.keeper_life)

    def kill_keeper(self) -> None:
        self.watcher.log(f"{self.name}: keeper killed")
        self.keeper = None

    def _tick_again(self, life: int) -> None:
        if self.keeper is not None and self.keeper_life == life:
            self.tick()
            # Ticks that are shorter than usual only make the real keeper more punctual.
            tick_s = max(core.TICK_LIVE_S, core.tick_s(self.keeper, self.clock())) if self.keeper else 0.0
            self.after(tick_s * self.random.uniform(0.9, 1.2), partial(self._tick_again, life))

    def tick(self) -> None:
        if self.keeper is None:
            return
        revision, sids, is_wanted = self.guests_file
        may_load = revision != self.keeper.guests_revision and (
            core.may_load(self.keeper) or self.loaded_by != self.keeper_life
        )
        if may_load:
            self.loaded_by = self.keeper_life
            slot = self.slot_file
            name, may_report = (slot.name, slot.may_report) if slot is not None else ("", False)
            self._step(core.GuestsLoaded(revision, sids, is_wanted, self.profile_file, name, may_report))
        if self.keeper.phase == LIVE:
            self._tick_live(self.keeper)
            return
        is_left = any(sid in self.keeper.sids for sid in self.processes)
        self._step(core.Tick(is_left and not self.faults.rejoins_uncleared))

    def _tick_live(self, keeper: core.State) -> None:
        """Run a tick under a live lease, skipping the state machine if it would only feed the watchdog."""
        if keeper is not self.calm:
            is_calm, until = lasting(partial(_is_idle_tick, keeper), self.clock())
            self.calm = keeper
            self.calm_until = until if is_calm else 0.0
        if self.clock() < self.calm_until:
            self._feed(bool(keeper.sids))
        else:
            self._step(LIVE_TICK)

    def _step(self, event: core.Event) -> None:
        if self.keeper is None:
            return
        before = self.keeper
        self.keeper, actions = core.step(before, event, self.clock())
        if self.faults.keeps_longer_profile and self.keeper.profile.takeover_after_s < before.profile.takeover_after_s:
            self.keeper = msgspec.structs.replace(self.keeper, profile=before.profile)
        if before.phase != self.keeper.phase:
            self.watcher.count(f"keepers: {self.keeper.phase}")
            self.watcher.log(f"{self.name}: keeper {before.phase} => {self.keeper.phase} ({self.keeper.cause})")
        for action in actions:
            self._perform(action)
        if self.keeper is before:
            return
        self.published = core.published(self.keeper, boot_id="", uid=self.name)

    def _perform(self, action: core.Action) -> None:
        assert self.keeper is not None
        match action:
            case core.PetWatchdog():
                self._feed(bool(self.keeper.sids))
            case core.Renew() | core.Acquire() | core.Release():
                self._call(action)
            case core.WriteSlot():
                self._write_slot(action)
            case core.Pause():
                for sid in self._guarded():
                    self.processes[sid].is_paused = True
            case core.Resume():
                for sid in self._guarded():
                    self.processes[sid].is_paused = False
                    self.watcher.guest_runs(sid)
            case core.Kill():
                for sid in self._guarded():
                    self.end(sid)
            case core.ResetHost():
                self._reset(action.cause)

    def _write_slot(self, action: core.WriteSlot) -> None:
        sent_at = self.clock()
        sent_truly_at = self.timeline.now
        life = self.keeper_life
        boot = self.boot

        def written() -> None:
            if self.keeper is None or self.keeper_life != life:
                return
            before = self.keeper.slot_anchor
            self._step(core.Written(sent_at, action.slot))
            if self.keeper.slot_anchor > before:
                self.slot_counted_at = sent_truly_at

        if self.storage is not None:
            self.storage.write(self.name, lambda: self.boot == boot, partial(self.after, 0.0, written))

    def _guarded(self) -> list[str]:
        assert self.keeper is not None
        return [sid for sid in self.keeper.sids if sid in self.processes]

    def _call(self, action: core.Renew | core.Acquire | core.Release) -> None:
        sent_at = self.clock()
        life = self.keeper_life

        def answered(answer: Answer) -> None:
            if isinstance(answer, Unknown) and isinstance(action, core.Renew):
                answer = self.store.earlier_renewal(self.name, action.incarnation)
            self.after(
                self.random.uniform(0, self.faults.reply_s), partial(self._answered, life, action, sent_at, answer)
            )
            if self.freeze_at_answer_s and not self.is_frozen and isinstance(answer, Done):
                self.freeze()
                self.timeline.after(self.freeze_at_answer_s, self.thaw)
                self.freeze_at_answer_s = 0.0

        command: Command
        match action:
            case core.Acquire():
                command = Acquire(self.name, action.profile.terms)
            case core.Renew():
                command = Renew(self.name, action.incarnation, sent_at, action.profile.terms, action.slot)
            case core.Release():
                command = ReleaseLease(self.name, action.incarnation)
        self.store.propose(self.name, command, answered, deadline_s=core.deadline_s(action))

    def _answered(
        self, life: int, action: core.Renew | core.Acquire | core.Release, sent_at: float, answer: Answer
    ) -> None:
        if life != self.keeper_life or self.keeper is None:
            return
        if self.faults.counts_from_reply:
            sent_at = self.clock()
        match answer, action:
            case Done(), core.Acquire():
                self.tick()
                is_held = self.keeper.phase == LIVE
                self._step(core.Acquired(sent_at, answer.number))
                if not is_held and self.keeper.phase == LIVE:
                    self.watcher.lease_taken(self)
                    self._crash_after_acquire()
            case Done(), core.Renew():
                self._step(core.Renewed(sent_at, action.incarnation, self._hint_s(), action.slot))
            case Unknown(earlier_sent_at), core.Renew() if earlier_sent_at:
                is_wrong = self.faults.counts_from_reply or self.faults.counts_from_delayed_call
                self._step(core.Delayed(sent_at if is_wrong else earlier_sent_at, action.incarnation))
            case Done(), core.Release():
                self._step(core.Released(action.incarnation))
            case Refused("fenced"), core.Renew() | core.Release():
                self._step(core.Refused(sent_at, action.incarnation))
            case _:
                self._step(core.Failed("no answer"))

    def _hint_s(self) -> float:
        """Return an arbitrary, possibly invalid renewal timing hint. No hint may affect safety."""
        if self.hints is None:
            return 0.0
        return self.hints.choice((0.0, -1.0, math.inf, math.nan, 1e-3, self.hints.uniform(0.0, 10.0)))

    def _crash_after_acquire(self) -> None:
        if not self.crash_after_acquire_s:
            return

        def off() -> None:
            off_s = self.crash_after_acquire_s
            self.crash_after_acquire_s = 0.0
            if not off_s:
                return  # the faults were healed in the meantime
            self.power_off("power cut, before the first renewal")
            self.timeline.after(off_s, self.on_power)

        self.after(self.random.uniform(0.0, 0.5), off)

    def _feed(self, is_guarding: bool) -> None:
        if not self.has_watchdog or (not is_guarding and not self.faults.keeps_watchdog):
            if self.fed_at is not None:
                self.watcher.watchdog_closed(self)
            self.fed_at = None
            return
        is_armed = self.fed_at is not None
        self.fed_at = self.clock()
        assert self.keeper is not None
        self.armed_s = self.keeper.profile.watchdog_s
        if not is_armed:
            self._watch(self.boot)

    def _watch(self, boot: int) -> None:
        """Run the watchdog timer, which continues while the host is frozen."""
        if self.boot != boot or self.fed_at is None:
            return
        if self.clock() - self.fed_at > self.armed_s:
            self._reset("watchdog")
        else:
            self.timeline.after(0.1, partial(self._watch, boot))

    def _reset(self, why: str) -> None:
        boot = self.boot
        self.watcher.count("keepers: reset by the watchdog" if why == "watchdog" else "keepers: reset the host")

        def off() -> None:
            if self.boot == boot:
                self.power_off(why)
                self.timeline.after(self.random.uniform(3, 8), self.power_on)

        self.timeline.after(self.random.uniform(0, DEFAULT.reset_s * 0.8), off)

    # Guests

    def may_write(self, sid: str) -> bool:
        """Return whether the guest can currently write to its disk from this host."""
        return not self.is_cut_off and self.is_running(sid)

    def is_running(self, sid: str) -> bool:
        process = self.processes.get(sid)
        if process is None or process.is_starting or process.is_incoming or not self.is_up or self.is_frozen:
            return False
        return process.hangs or not process.is_paused

    def end(self, sid: str) -> None:
        process = self.processes.get(sid)
        if process is None or process.is_dying:
            return
        process.is_dying = True
        if self.random.random() < self.faults.kill_hangs and self.has_watchdog:
            process.hangs = True
            self.watcher.log(f"{self.name}: {sid} is stuck and cannot be killed")
            self.watcher.guest_runs(sid)
            return
        if self.is_thawing:
            del self.processes[sid]
            return
        self.after(self.random.uniform(0, 0.2), partial(self._gone, sid, process))

    def release_hung(self) -> None:
        """Let killed processes that were stuck in the kernel exit."""
        for sid in [sid for sid, process in self.processes.items() if process.hangs]:
            del self.processes[sid]

    def crash_guest(self, sid: str) -> None:
        process = self.processes.get(sid)
        if process is not None and not process.is_dying:
            self.watcher.log(f"{self.name}: {sid} crashes")
            del self.processes[sid]

    def _gone(self, sid: str, process: Process) -> None:
        if self.processes.get(sid) is process:
            del self.processes[sid]

    def start(self, sid: str, incarnation: int | None, done: Callable[[str], None]) -> None:
        """Start a guest as the agent does, checking the lease before creating the process and again before running it.

        `incarnation` is None for a start outside HA.
        """
        if (why := self._refusal(sid, incarnation)) or sid in self.processes:
            self.after(0.01, partial(done, why or "the guest is already running"))
            return
        # Volumes and networks are prepared first, so the process may be created long after a freeze.
        ready_s = self.random.uniform(0.0, 1.0)
        if self.freeze_at_start_s and self.freezes_alone:
            ready_s += self.random.uniform(0.5, 2.5)  # long enough for the node to get a new lease
        fork = partial(self.after, ready_s, partial(self._fork, sid, incarnation, done))
        if incarnation is None:
            self.after(self.random.uniform(0.02, 0.3), fork)
        else:
            self._own(sid, fork, done)

    def _own(self, sid: str, then: Callable[[], None], done: Callable[[str], None]) -> None:
        """Confirm through the majority that this node owns the config, and clear a stale migration lock atomically."""
        path = config_path(sid, self.name)
        file = self.store.truth.files.get(path) if self.store.has_majority(self.name) else None
        if file is None or sid in self.migrating:
            self.after(0.05, partial(done, "the guest is not owned by this node or is migrating"))
        elif file.content not in ("", MIGRATE_LOCK):
            self.after(0.05, partial(done, f"the guest is locked ({file.content})"))
        elif file.content != MIGRATE_LOCK:
            self.after(self.random.uniform(0.02, 0.3), then)
            if self.freeze_at_start_s and not self.is_frozen and not (self.freezes_alone and self.processes):
                self.freeze()
                self.timeline.after(self.freeze_at_start_s, self.thaw)
                self.freeze_at_start_s = 0.0
        else:

            def answered(answer: Answer) -> None:
                self.after(0.0, then if isinstance(answer, Done) else partial(done, "the guest config has changed"))

            self.store.propose(self.name, Write(path, "", file.version), answered, deadline_s=3.0)

    def _refusal(self, sid: str, incarnation: int | None) -> str:
        if incarnation is None:
            return ""
        try:
            asked = None if self.faults.skips_generation else incarnation
            may_start(self.published, self.clock(), sid, incarnation=asked)
        except Fenced as error:
            return str(error)
        return ""

    def _fork(self, sid: str, incarnation: int | None, done: Callable[[str], None]) -> None:
        if sid in self.processes:
            done("the guest is already running")
            return
        process = self.processes[sid] = Process()
        self.after(self.random.uniform(0.05, 1.5), partial(self._let_run, sid, process, incarnation, done))
        if self.freeze_at_fork_s and incarnation is not None and not self.is_frozen:
            self.freeze()
            self.timeline.after(self.freeze_at_fork_s, self.thaw)
            self.freeze_at_fork_s = 0.0

    def _let_run(self, sid: str, process: Process, incarnation: int | None, done: Callable[[str], None]) -> None:
        if self.processes.get(sid) is not process or process.is_dying:
            done("the guest exited during startup")
            return
        fails = sid in self.bad_starts or self.random.random() < self.faults.start_fails or self.is_cut_off
        if why := "injected start failure" if fails else self._refusal(sid, incarnation):
            self._gone(sid, process)
            done(why)
            return
        process.is_starting = False
        if incarnation is not None:
            self.watcher.guest_started(self, sid, incarnation)
        self.watcher.log(f"{self.name}: {sid} runs")
        self.watcher.guest_runs(sid)
        done("")

    def stop(self, sid: str, done: Callable[[str], None]) -> None:
        process = self.processes.get(sid)

        def gone() -> None:
            if process is not None:
                self._gone(sid, process)
            done("")

        if process is not None and process.hangs:
            self.after(2.0, partial(done, "the guest cannot be killed"))
            return
        self.after(self.random.uniform(0.05, 1.5), gone)


def _is_idle_tick(keeper: core.State, now: float) -> bool:
    after, actions = core.step(keeper, LIVE_TICK, now)
    return after is keeper and actions == FED
