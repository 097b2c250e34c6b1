"""The guard loop: feeds events to the keeper's state machine and executes its actions.

It waits only on the worker sockets, for at most one tick, and never on disk, DNS, logging or gRPC. Its files are in
`/run`, and threads write the logs and incident records. That leaves /proc, signals and the watchdog. If a /proc read
hangs, the watchdog is not fed, as intended.
"""

import logging
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Protocol

import msgspec

from ha.lease_state import GUESTS_FILE, LIVE, NONE, STATE_FILE, LeaseState, boot_id, boottime, read
from ha.leases import Profile, strictest
from ha.slot.eligibility import SlotConfig
from kvorum.errors import InvalidInput

from . import core
from .incidents import Incident, Renewal
from .link import Call, SlotConnection, SupervisorLost
from .processes import GuardedGuest, GuestProcesses
from .watchdog import Watchdog

log = logging.getLogger("kvorum-keeper")

# Record the reason this long before a host reset, so that the reset need not wait for the disk.
RESET_RECORD_LEAD_S = 1.0
# Minimum loop delay to record, and how long to keep it.
LATE_S = 0.05
LATE_KEPT_S = 60.0
RENEWALS_KEPT = 8


class GuestEntry(msgspec.Struct, frozen=True):
    sid: str
    uuid: str = ""


class GuestList(msgspec.Struct, frozen=True):
    """guests.json, written by the local resource manager."""

    revision: int = 0
    guests: tuple[GuestEntry, ...] = ()
    lease_wanted: bool = False
    profile: Profile | None = None
    # Starts stuck in the hypervisor during host shutdown. They may complete after the keeper exits.
    left_behind: tuple[str, ...] = ()
    slot: SlotConfig | None = None


class WorkerConnection(Protocol):
    """The connection to the store worker and the optional slot writer (`link.Link`)."""

    @property
    def slots(self) -> SlotConnection | None: ...
    def ask(self, call: Call) -> None: ...
    def wait(self, timeout_s: float) -> core.Event | None: ...


class IncidentSink(Protocol):
    """Sink for incident records, implemented by `ha.keeper.incidents`."""

    def put(self, record: Incident) -> None: ...


class LoopDelays:
    """Tracker for the guard loop's worst delay in the last minute."""

    def __init__(self) -> None:
        self._found: deque[tuple[float, float]] = deque(maxlen=64)

    def note(self, now: float, late_s: float) -> None:
        if late_s > LATE_S:
            self._found.append((now, late_s))

    def worst(self, now: float) -> tuple[float, float]:
        """Return the worst recent delay and how long ago it occurred, both in seconds."""
        recent = [(late_s, now - at) for at, late_s in self._found if now - at <= LATE_KEPT_S]
        return max(recent, default=(0.0, 0.0))


class Guard:
    def __init__(
        self, uid: str, *, line: WorkerConnection, watchdog: Watchdog, guests: GuestProcesses, box: IncidentSink
    ) -> None:
        self._boot = boot_id()
        self._watchdog = watchdog
        self._guests = guests
        self._line = line
        self._box = box
        self._uid = uid
        previous = read(STATE_FILE)
        self._state = core.initial(previous, boottime(), uid=uid)
        # The previous keeper's state, used while no guest list is readable.
        self._inherited = previous if previous.uid == uid else LeaseState()
        self._published: LeaseState | None = None
        self._loaded: tuple[int, int] = (0, 0)
        self._left_behind: tuple[str, ...] = ()
        self._slot: SlotConfig | None = None
        # None until this process first arms or disarms the watchdog.
        self._is_armed: bool | None = None
        self.is_stopping = False
        # A slot is configured but there is no writer. Writers are forked at startup, so this needs a restart.
        self._needs_writer = False
        self.needs_restart = False
        self._last_failure = ""
        # Last read or write error by file.
        self._troubles: dict[Path, str] = {}
        self._last_slot_failure = ""
        self._has_recorded_reset = False
        self._renewals: deque[tuple[float, float, str]] = deque(maxlen=RENEWALS_KEPT)
        self._asked_at = 0.0
        self.lateness = LoopDelays()

    def stop(self) -> None:
        """Ask the loop to exit. Safe to call from a signal handler."""
        self.is_stopping = True

    def run(self) -> None:
        """Run until stopped, the node leaves the cluster or a slot writer is needed.

        Guests keep running. The watchdog resets the host unless the next keeper takes over in time.
        """
        self._load_first()
        while not self.is_stopping:
            self._tick()
            event = self._wait(core.tick_s(self._state, boottime()))
            if isinstance(event, core.Left):
                return
            if isinstance(event, core.Acquired):
                # Scan first: a guest that started during the call is not covered by any lease.
                self._tick()
            if event is not None:
                self._step(event)
            is_renewed = isinstance(event, core.Renewed) and self._state.phase == LIVE
            if self._needs_writer and is_renewed and not self.is_stopping:
                # Right after a renewal is the safest time to restart.
                self.needs_restart = True
                return
        self._disarm_if_idle()

    def end(self) -> None:
        """Kill all HA guests after the node has left the cluster, then disarm the watchdog.

        Other nodes may start them now, and no other local daemon would stop them. The host resets if they cannot be
        killed. If the keeper is stopped first, the guest list remains for the next keeper.
        """
        self._load_guests()
        self._step(core.Left())
        while self._state.phase != NONE and not self.is_stopping:
            self._tick()
            self._wait(core.TICK_ENDING_S)
        if self._state.phase == NONE:
            self._disarm("this node has left its cluster, and no HA guest is left")
            GUESTS_FILE.unlink(missing_ok=True)
            STATE_FILE.unlink(missing_ok=True)

    def _disarm_if_idle(self) -> None:
        """Disarm the watchdog on exit, unless a guarded guest is running or a start is stuck in the hypervisor.

        New starts are blocked before the final scan. If the watchdog stays armed, the keeper must be restarted before
        it fires.
        """
        if self._is_armed is False:
            return
        self._load_guests()
        if self._left_behind:
            log.warning("exiting with stuck guest starts (%s): the watchdog stays armed", ", ".join(self._left_behind))
            return
        # Scan before revoking the published state, because it cannot be restored if /run is full.
        if self._state.phase in (LIVE, NONE) and not self._guests.is_any_left():
            state = core.published(self._state, boot_id=self._boot, uid=self._uid)
            closed = msgspec.structs.replace(
                state, phase=NONE, valid_until_boottime=0.0, cause="the keeper was stopped"
            )
            self._write(closed)
            if not self._guests.is_any_left():
                self._disarm("the keeper was stopped with no HA guests running")
                return
            self._write(state)
        log.warning("exiting with HA guests running: the watchdog stays armed")

    def _wait(self, timeout_s: float) -> core.Event | None:
        began = boottime()
        try:
            event = self._line.wait(timeout_s)
        except SupervisorLost:
            # Stopping the whole service also terminates the workers.
            if not self.is_stopping:
                raise
            return None
        now = boottime()
        if event is None:
            self.lateness.note(now, now - began - timeout_s)
        elif isinstance(event, core.Failed | core.Delayed | core.Renewed | core.Acquired):
            failure = event.cause if isinstance(event, core.Failed | core.Delayed) else ""
            self._renewals.append((self._asked_at, now - self._asked_at, failure))
        return event

    def _tick(self) -> None:
        self._load_guests()
        is_looking = self._state.phase != LIVE
        self._step(core.Tick(self._guests.is_any_left() if is_looking else None))

    def _step(self, event: core.Event) -> None:
        before = self._state
        self._state, actions = core.step(before, event, boottime())
        if before.phase != self._state.phase:
            self._log_change(before.phase)
        if isinstance(event, core.Failed) and event.cause != self._last_failure:
            log.warning("the lease was not renewed: %s", event.cause)
        if isinstance(event, core.Failed | core.Renewed | core.Acquired):
            self._last_failure = event.cause if isinstance(event, core.Failed) else ""
        if isinstance(event, core.Written | core.NotWritten):
            self._log_slot_failure(event.cause if isinstance(event, core.NotWritten) else "")
        if before.profile.watchdog_s != self._state.profile.watchdog_s and self._is_armed:
            self._watchdog.arm(self._state.profile.watchdog_s)
        # Send signals first, then publish the state; the next step catches a start that races with them. Make lease
        # calls last, so that a restarted keeper finds a state that already reflects what they announce.
        for call in self._perform(actions):
            self._asked_at = boottime()
            self._line.ask(call)

    def _perform(self, actions: tuple[core.Action, ...]) -> Iterator[Call]:
        """Execute local actions, publish the state, then yield the lease calls."""
        calls: list[Call] = []
        for action in actions:
            match action:
                case core.Renew() | core.Acquire() | core.Release():
                    calls.append(action)
                case core.WriteSlot():
                    if self._slot is not None and self._line.slots is not None:
                        self._line.slots.write(self._slot, action.incarnation)
                case core.Pause():
                    if count := self._guests.pause():
                        log.warning("paused %d processes of HA guests", count)
                case core.Resume():
                    self._guests.resume()
                case core.Kill():
                    if count := self._guests.kill():
                        log.warning("killed %d processes of HA guests", count)
                    self._record_reset()
                case core.PetWatchdog():
                    self._feed()
                case core.ResetHost():
                    log.critical("RESETTING THIS HOST: %s: %s", action.cause, ", ".join(self._guests.left()))
                    self._watchdog.reset()
        self._publish()
        yield from calls

    # The watchdog

    def _feed(self) -> None:
        """Feed the watchdog, keeping it armed only while there are guests to guard."""
        if self._state.sids and not self._is_armed:
            self._watchdog.arm(self._state.profile.watchdog_s)
            self._is_armed = True
            self._note("armed", "there are HA guests to guard")
        elif not self._state.sids and self._is_armed is not False:
            self._disarm("there is no HA guest to guard")
        self._watchdog.pet()

    def _disarm(self, cause: str) -> None:
        if self._is_armed:
            self._note("disarmed", cause)
        self._watchdog.disarm()
        self._is_armed = False

    # Logging and incident records

    def _log_change(self, before: str) -> None:
        after = self._state.phase
        log.log(logging.INFO if after == LIVE else logging.WARNING, "%s => %s (%s)", before, after, self._state.cause)
        # Phase changes without guests, such as at startup, are not incidents.
        if not self._state.sids:
            return
        match before, after:
            case _, "paused" | "killed":
                self._has_recorded_reset = False
                self._note(after, self._state.cause)
            case "paused", "live":
                self._note("resumed", self._state.cause)
            case "killed", "none":
                self._note("gone", self._state.cause)

    def _log_slot_failure(self, cause: str) -> None:
        if cause and cause != self._last_slot_failure:
            log.warning("the slot was not written: %s", cause)
        self._last_slot_failure = cause

    def _record_reset(self) -> None:
        state = self._state
        if self._has_recorded_reset or state.ending_since is None:
            return
        if boottime() - state.ending_since > state.profile.watchdog_s - RESET_RECORD_LEAD_S:
            self._has_recorded_reset = True
            self._note("reset", f"HA guests cannot be killed: {state.cause}", left=tuple(self._guests.left()))

    def _note(self, kind: str, cause: str, *, left: tuple[str, ...] = ()) -> None:
        now, state = boottime(), self._state
        late_s, ago_s = self.lateness.worst(now)
        self._box.put(
            Incident(
                kind=kind,
                cause=cause,
                boottime=now,
                boot_id=self._boot,
                uid=self._uid,
                incarnation=state.incarnation,
                profile=state.profile.name,
                age_s=_ages_s(state, now),
                renewals=tuple(
                    Renewal(round(now - sent_at, 3), round(took_s, 3), failure)
                    for sent_at, took_s, failure in self._renewals
                ),
                late_s=round(late_s, 3),
                late_ago_s=round(ago_s, 1),
                guests=state.sids,
                left=left,
                watchdog=self._watchdog.describe(),
            )
        )

    # Files in /run

    def _load_first(self) -> None:
        """Load the guest list, falling back to the previous keeper's if the file is missing or corrupt.

        With an empty list the keeper would disarm the watchdog and leave those guests running after the lease expires.
        """
        self._load_guests()
        if self._loaded == (0, 0) and self._inherited.sids:
            self._guests.guard(GuardedGuest(sid) for sid in self._inherited.sids)
            self._step(core.GuestsLoaded(self._inherited.guests_revision, self._inherited.sids))

    def _load_guests(self) -> None:
        """Reload guests.json if it has changed. A corrupt file leaves the current list in effect."""
        if self._loaded != (0, 0) and not core.may_load(self._state):
            return
        try:
            stat = GUESTS_FILE.stat()
            if (stat.st_ino, stat.st_mtime_ns) == self._loaded:
                return
            content = msgspec.json.decode(GUESTS_FILE.read_bytes(), type=GuestList)
        except FileNotFoundError:
            return
        except (OSError, msgspec.DecodeError, UnicodeDecodeError, InvalidInput) as error:
            self._log_error_once(GUESTS_FILE, f"cannot be read: {error}")
            return
        self._log_error_once(GUESTS_FILE, "")
        self._loaded = (stat.st_ino, stat.st_mtime_ns)
        self._left_behind = content.left_behind
        self._guests.guard(GuardedGuest(entry.sid, entry.uuid) for entry in content.guests)
        sids = tuple(entry.sid for entry in content.guests)
        # Ignore a slot from a previous membership: other nodes do not read that block for this node.
        self._slot = content.slot if content.slot is not None and content.slot.member == self._uid else None
        self._needs_writer = self._slot is not None and self._line.slots is None
        slot = self._slot if self._line.slots is not None else None
        self._step(
            core.GuestsLoaded(
                content.revision,
                sids,
                content.lease_wanted,
                content.profile,
                slot.name if slot is not None else "",
                slot is not None and slot.may_report,
            )
        )

    def _publish(self) -> None:
        state = core.published(self._state, boot_id=self._boot, uid=self._uid)
        state = msgspec.structs.replace(state, watchdog=self._watchdog.describe())
        if state != self._published:
            self._write(state)

    def _write(self, state: LeaseState) -> None:
        # No fsync: the file matters to processes of this boot only.
        temporary: Path = STATE_FILE.with_suffix(".new")
        try:
            temporary.write_bytes(msgspec.json.encode(state))
            temporary.replace(STATE_FILE)
            self._published = state
            self._log_error_once(STATE_FILE, "")
        except OSError as error:
            self._log_error_once(
                STATE_FILE, f"cannot be written, so HA guests will soon be unable to start here: {error.strerror}"
            )
            self._take_back(state)

    def _take_back(self, state: LeaseState) -> None:
        """Delete the old state file after a failed write if keeping it would be unsafe.

        Normally it stays, since it expires by itself and lets the next keeper resume the lease. It must go if starts
        are no longer allowed or shorter timeouts are about to be announced. Deleting needs no free space.
        """
        held = read(STATE_FILE)
        is_shorter = strictest(held.profile, state.profile) != held.profile
        if (state.phase != LIVE or is_shorter) and held.runs_until > boottime():
            with suppress(OSError):
                STATE_FILE.unlink(missing_ok=True)
            self._published = None

    def _log_error_once(self, path: Path, text: str) -> None:
        """Log a file's error or recovery, only when it changes."""
        if text != self._troubles.get(path, ""):
            log.log(logging.ERROR if text else logging.INFO, "%s %s", path, text or "is usable again")
        self._troubles[path] = text


def _ages_s(state: core.State, now: float) -> dict[str, float]:
    """Return the lease age for each renewal path in use."""
    sent_at = {"store": state.anchor, "slot": state.slot_anchor}
    return {way: round(now - at, 3) for way, at in sent_at.items() if at}


def read_slot() -> SlotConfig | None:
    """Read the slot configuration from guests.json, for use before the guard is created."""
    try:
        return msgspec.json.decode(GUESTS_FILE.read_bytes(), type=GuestList).slot
    except (OSError, msgspec.DecodeError, UnicodeDecodeError, InvalidInput):
        return None
