"""The keeper's state machine: `step(state, event, now) -> (state, actions)`. Pure.

    none ----acquired----> live <---renewed---- paused
     ^ ^                    | |  age > A          ^ |
     | +---nothing to guard-+ +-------------------+ |  age > A + K
     |   nothing runs                               v
     +------------------------------------------- killed <--- fenced, from any phase

`ha.leases` defines A, K and W. Lease age counts from *sending* the last acknowledged call, so it is never less than the
age other nodes see. An expired lease is never renewed: the keeper verifies that all guests have exited, then acquires a
new incarnation. Until that is verified the watchdog is not fed, and the host resets at A + W.

With no guests to guard, the lease is released (`Release`): renewals are log entries, and an idle cluster should not write
to disk. The guest list can request a lease before naming guests, so that running guests can be added without being
killed.

Each call carries the profile's timeouts, which other nodes use. A longer profile takes effect once a call with it is
acknowledged; a shorter one as soon as such a call is *sent*.

On slow disks, a renewal is committed only after its call has timed out. The response then names an earlier renewal that
is committed (`Delayed`), and the next is sent at once, so several are on their way to the disk.

A response may suggest a time for the next renewal, so that one disk write covers all nodes. The hint can only make it
earlier.

With a slot on shared storage (`slot_path`), the age counts from the latest renewal or slot write. A write also counts
from when it was sent, and only while the lease is live. It keeps guests from being paused; starting or resuming them
needs the store.
"""

import math
from dataclasses import dataclass

from msgspec import Struct
from msgspec.structs import replace

from ha.lease_state import KILLED, LIVE, NONE, PAUSED, LeaseState
from ha.leases import DEFAULT, MARGIN_S, Profile, strictest

from . import slot_path
from .slot_path import NO_SLOT, SlotPath

# Retry failed calls before the next renewal is due. A store without quorum fails fast, and after a stall the profile
# leaves only half a second for a response (`leases.MARGIN_S`).
RETRY_S = 0.2
# With nothing to do but feed the watchdog. It must stay below `leases.MARGIN_S`, or a tolerated stall resets the host.
TICK_IDLE_S = 0.25
TICK_LIVE_S = 0.1
TICK_ENDING_S = 0.03
# Minimum sleep, roughly the timer's resolution.
TICK_MIN_S = 0.001


class State(Struct, frozen=True):
    phase: str = NONE
    incarnation: int = 0
    # CLOCK_BOOTTIME at which the last acknowledged call was sent; 0 without a lease.
    anchor: float = 0.0
    # CLOCK_BOOTTIME at which the last valid slot write was sent.
    slot_anchor: float = 0.0
    # Start time of the call in flight, or None.
    calling_since: float | None = None
    next_call_at: float = 0.0
    # Start of the host reset countdown. None while guests may run or have all exited.
    ending_since: float | None = None
    guests_revision: int = 0
    sids: tuple[str, ...] = ()
    # A lease is requested; guests will be listed once it is held.
    is_wanted: bool = False
    # The incarnation being released, until the store acknowledges it; otherwise 0.
    resting: int = 0
    # The node has left the cluster: kill its guests and never acquire another lease.
    has_left: bool = False
    # The profile in effect, the one announced in calls, and the configured one.
    profile: Profile = DEFAULT
    spoken: Profile = DEFAULT
    wanted: Profile = DEFAULT
    # Every renewal that was sent after this time announced `spoken`.
    spoken_since: float = 0.0
    slot: SlotPath = NO_SLOT
    cause: str = "the keeper has just started"


# Events


@dataclass(frozen=True, slots=True)
class Tick:
    """Timer event. `is_running` says whether guarded processes exist; None (not scanned) counts as True."""

    is_running: bool | None = None


@dataclass(frozen=True, slots=True)
class Renewed:
    sent_at: float
    incarnation: int
    # The store's suggested delay before the next renewal (see `next_after_s`); 0 for no hint.
    next_in_s: float = 0.0
    # The slot file ID that the store recorded for this renewal.
    slot: str = ""


@dataclass(frozen=True, slots=True)
class Delayed:
    """This renewal is not committed yet, but the one that was sent at `sent_at` is committed."""

    sent_at: float
    incarnation: int
    cause: str = "the store is slow to commit"


@dataclass(frozen=True, slots=True)
class Acquired:
    sent_at: float
    incarnation: int


@dataclass(frozen=True, slots=True)
class Released:
    """The store acknowledged the release of this incarnation."""

    incarnation: int


@dataclass(frozen=True, slots=True)
class Refused:
    """The store rejected the call because this incarnation is fenced or no longer current."""

    sent_at: float
    incarnation: int


@dataclass(frozen=True, slots=True)
class Failed:
    """The call timed out or failed, leaving the lease's state unknown."""

    cause: str


@dataclass(frozen=True, slots=True)
class Written:
    """A write to slot file `slot`, sent at `sent_at`, has completed."""

    sent_at: float
    slot: str


@dataclass(frozen=True, slots=True)
class NotWritten:
    cause: str


@dataclass(frozen=True, slots=True)
class GuestsLoaded:
    """A new guest list was loaded.

    `is_lease_wanted` requests a lease even if the list is empty. `slot` identifies the slot file to write, and
    `may_report_slot` allows renewals to announce it.
    """

    revision: int
    sids: tuple[str, ...]
    is_lease_wanted: bool = False
    # None keeps the current profile.
    profile: Profile | None = None
    slot: str = ""
    may_report_slot: bool = False


@dataclass(frozen=True, slots=True)
class Left:
    """This node has left the cluster, so other nodes may start its guests at any time."""


Event = Tick | Renewed | Delayed | Acquired | Released | Refused | Failed | Written | NotWritten | GuestsLoaded | Left


# Actions


@dataclass(frozen=True, slots=True)
class Renew:
    incarnation: int
    profile: Profile
    # ID of the slot file used as a second renewal path, or empty.
    slot: str = ""


@dataclass(frozen=True, slots=True)
class WriteSlot:
    incarnation: int
    slot: str


@dataclass(frozen=True, slots=True)
class Acquire:
    profile: Profile


@dataclass(frozen=True, slots=True)
class Release:
    incarnation: int


@dataclass(frozen=True, slots=True)
class Pause:
    pass


@dataclass(frozen=True, slots=True)
class Resume:
    pass


@dataclass(frozen=True, slots=True)
class Kill:
    pass


@dataclass(frozen=True, slots=True)
class PetWatchdog:
    pass


@dataclass(frozen=True, slots=True)
class ResetHost:
    cause: str


Action = Renew | WriteSlot | Acquire | Release | Pause | Resume | Kill | PetWatchdog | ResetHost


def initial(previous: LeaseState, now: float, *, uid: str) -> State:
    """Return the state at keeper startup: resume the previous lease if it is still valid, otherwise kill its guests.

    The saved profile is safe because it is no longer than any that was announced. Earlier slot writes still count; new
    ones count only after the next acknowledged renewal.
    """
    profile = previous.profile
    # Do not restore `sids`: a guest is guarded only once it has been loaded from guests.json.
    if previous.uid == uid and previous.phase == LIVE and now < previous.runs_until:
        return State(
            phase=LIVE,
            incarnation=previous.incarnation,
            anchor=previous.valid_until_boottime - profile.pause_after_s,
            slot_anchor=previous.runs_until_boottime and previous.runs_until_boottime - profile.pause_after_s,
            next_call_at=now,
            profile=profile,
            spoken=profile,
            wanted=profile,
            spoken_since=now,
            cause="resumed the previous keeper's lease",
        )
    start = State(profile=profile, spoken=profile, wanted=profile)
    return replace(start, phase=KILLED, next_call_at=now, ending_since=now, cause="no lease has been acquired yet")


def needs_lease(state: State) -> bool:
    return bool(state.sids) or state.is_wanted


def age_s(state: State, now: float) -> float:
    """Return the lease age, counted from the latest store renewal or slot write."""
    return now - max(state.anchor, state.slot_anchor)


def valid_until(state: State) -> float:
    return state.anchor + state.profile.pause_after_s if state.phase == LIVE else 0.0


def published(state: State, *, boot_id: str, uid: str) -> LeaseState:
    """Return the contents to write to state.json."""
    is_by_slot = state.phase == LIVE and state.slot_anchor > state.anchor
    return LeaseState(
        phase=state.phase,
        incarnation=state.incarnation,
        valid_until_boottime=valid_until(state),
        runs_until_boottime=state.slot_anchor + state.profile.pause_after_s if is_by_slot else 0.0,
        guests_revision=state.guests_revision,
        sids=state.sids,
        boot_id=boot_id,
        uid=uid,
        profile=state.profile,
        cause=state.cause,
    )


def step(state: State, event: Event, now: float) -> tuple[State, tuple[Action, ...]]:
    """Apply an event and check timeouts. Return the next state and the actions in execution order."""
    state, resumed = _take(state, event, now)
    state, ended = _let_time_pass(state, now)
    if isinstance(event, Tick):
        state, proven = _verify_stopped(state, event, now)
    else:
        proven = ()
    state, called = _call(state, now)
    state, written = _write_slot(state, now)
    return state, (*resumed, *ended, *proven, *called, *written)


def _take(state: State, event: Event, now: float) -> tuple[State, tuple[Action, ...]]:
    match event:
        case Renewed() | Delayed():
            return _renewed(replace(state, calling_since=None), event, now)
        case Acquired():
            state = replace(state, calling_since=None)
            # Ignore a late response. The next attempt acquires a newer incarnation.
            if state.phase != NONE or state.has_left or now - event.sent_at >= state.spoken.pause_after_s:
                return state, ()
            state = replace(state, profile=state.spoken)
            if not needs_lease(state):
                return _release(replace(state, incarnation=event.incarnation)), ()
            cause = f"acquired lease {event.incarnation}"
            state = replace(state, phase=LIVE, incarnation=event.incarnation, anchor=event.sent_at, cause=cause)
            # The slot has not been announced for this incarnation yet.
            return replace(state, slot_anchor=0.0, slot=replace(state.slot, counting="")), ()
        case Released():
            resting = 0 if event.incarnation == state.resting else state.resting
            return replace(state, calling_since=None, resting=resting), ()
        case Refused():
            resting = 0 if event.incarnation == state.resting else state.resting
            state = replace(state, calling_since=None, next_call_at=now + RETRY_S, resting=resting)
            if event.incarnation != state.incarnation or state.phase not in (LIVE, PAUSED):
                return state, ()
            return replace(state, phase=KILLED, ending_since=now, cause="the lease has been fenced"), (Kill(),)
        case Failed():
            return replace(state, calling_since=None, next_call_at=now + RETRY_S), ()
        case Written():
            state = replace(state, slot=replace(state.slot, is_writing=False))
            # A late write cannot revive the lease; only a store renewal can.
            is_live = state.phase == LIVE and age_s(state, now) <= state.profile.pause_after_s
            if is_live and event.slot and event.slot == state.slot.counting:
                state = replace(state, slot_anchor=max(state.slot_anchor, event.sent_at))
            return state, ()
        case NotWritten():
            return replace(state, slot=replace(state.slot, is_writing=False)), ()
        case GuestsLoaded():
            state = replace(
                state,
                guests_revision=event.revision,
                sids=event.sids,
                is_wanted=event.is_lease_wanted,
                wanted=event.profile or state.wanted,
                slot=replace(state.slot, name=event.slot, may_report=event.may_report_slot),
            )
            return (_release(state) if state.phase == LIVE and not needs_lease(state) else state), ()
        case Left():
            cause = "this node has left its cluster"
            return replace(state, phase=KILLED, has_left=True, ending_since=now, cause=cause), ()
        case Tick():
            return state, ()


def _renewed(state: State, event: Renewed | Delayed, now: float) -> tuple[State, tuple[Action, ...]]:
    if event.incarnation != state.incarnation or state.phase not in (LIVE, PAUSED):
        return state, ()
    state = replace(state, anchor=max(state.anchor, event.sent_at))
    if isinstance(event, Delayed):
        # Not at once if the call has returned early, which would make this a busy loop.
        asked_at = state.next_call_at - state.spoken.renew_period_s
        state = replace(state, next_call_at=max(now, asked_at + RETRY_S))
    else:
        state = replace(state, slot=slot_path.renewal_acknowledged(state.slot, event.slot))
        if state.phase == LIVE:
            hinted = event.sent_at + next_after_s(event.next_in_s, state.spoken.renew_period_s)
            state = replace(state, next_call_at=min(state.next_call_at, hinted))
    # Calls are sequential, so a timely response belongs to the most recent one.
    if isinstance(event, Renewed) or event.sent_at > state.spoken_since:
        state = replace(state, profile=state.spoken)
        if state.wanted != state.spoken:
            state = replace(state, spoken=state.wanted, spoken_since=now, next_call_at=now)
    if state.phase == PAUSED and now - state.anchor < state.profile.pause_after_s:
        return replace(state, phase=LIVE, cause="lease renewal has recovered"), (Resume(),)
    return state, ()


def deadline_s(call: Renew | Acquire | Release) -> float:
    """Return a call's timeout. Repeating an acquisition would supersede it, so it may take as long as it is useful."""
    if isinstance(call, Release):
        return DEFAULT.call_deadline_s
    if isinstance(call, Acquire):
        return call.profile.pause_after_s - call.profile.renew_period_s
    return call.profile.call_deadline_s


def tick_s(state: State, now: float) -> float:
    """Return the time to sleep: one tick, or less if a renewal is due, to keep renewals aligned across nodes."""
    if state.phase == NONE and not state.sids:
        # There are no guests to guard or kill, and the store's response ends the sleep.
        return TICK_LIVE_S if state.is_wanted else TICK_IDLE_S
    if state.phase != LIVE:
        return TICK_ENDING_S
    return max(TICK_MIN_S, min(TICK_IDLE_S if is_idle(state, now) else TICK_LIVE_S, due_in_s(state, now)))


def next_after_s(hint_s: float, period_s: float) -> float:
    """Return the renewal interval: the store's hint, clamped to between half a period and one period.

    The upper limit keeps all timeouts derived from the period valid for any hint.
    """
    return min(max(hint_s, period_s / 2), period_s) if hint_s > 0 else period_s


def due_in_s(state: State, now: float) -> float:
    """Return the seconds until the next renewal, or infinity if one is in flight or the lease is not live."""
    is_idle = state.phase == LIVE and state.calling_since is None and not state.has_left
    return max(0.0, state.next_call_at - now) if is_idle else math.inf


def is_idle(state: State, now: float) -> bool:
    """Return whether the last renewal succeeded in time, so that no timeout can expire before the next is due.

    A watchdog that only just outlasts a tolerated stall has no room for less frequent pings.
    """
    if state.profile.watchdog_s - state.profile.tolerates_s < 2 * MARGIN_S:
        return False
    is_waiting = state.calling_since is not None or bool(state.slot.name)
    return state.phase == LIVE and not is_waiting and now - state.anchor < state.profile.renew_period_s


def _write_slot(state: State, now: float) -> tuple[State, tuple[Action, ...]]:
    """Request a slot write if one is due and none is in flight. Writes have no timeout.

    The lease must be live, or a changing slot would delay the recovery of guests that are being killed.
    """
    if state.phase != LIVE or state.has_left or not slot_path.is_due(state.slot, now):
        return state, ()
    slot = replace(state.slot, is_writing=True, next_at=now + state.spoken.renew_period_s)
    return replace(state, slot=slot), (WriteSlot(state.incarnation, slot.name),)


def may_load(state: State) -> bool:
    """Return whether the guest list may be replaced. It is frozen until paused guests have been resumed or killed."""
    return state.phase not in (PAUSED, KILLED) or not state.sids


def _let_time_pass(state: State, now: float) -> tuple[State, tuple[Action, ...]]:
    age, profile = age_s(state, now), state.profile
    if state.phase == LIVE and age > profile.pause_after_s:
        cause = f"no renewal was acknowledged for {profile.pause_after_s:.1f} s"
        state = replace(state, phase=PAUSED, cause=cause)
    if state.phase == PAUSED and age > profile.kill_after_s:
        cause = f"no renewal was acknowledged for {profile.kill_after_s:.1f} s"
        ended_at = max(state.anchor, state.slot_anchor) + profile.pause_after_s
        state = replace(state, phase=KILLED, ending_since=ended_at, cause=cause)
    # Repeat at every step, because a start in progress may spawn new processes.
    if state.phase == PAUSED:
        return state, (Pause(),)
    return state, (Kill(),) if state.phase == KILLED else ()


def _verify_stopped(state: State, tick: Tick, now: float) -> tuple[State, tuple[Action, ...]]:
    """Verify that no guest runs without a live lease, and feed the watchdog only in that case."""
    if state.phase in (LIVE, PAUSED):
        return state, (PetWatchdog(),) if state.phase == LIVE else ()
    if tick.is_running is False:
        if state.phase == NONE:
            return state, (PetWatchdog(),)
        cause = f"{state.cause}; no HA guest is left"
        return replace(state, phase=NONE, ending_since=None, anchor=0.0, slot_anchor=0.0, cause=cause), (PetWatchdog(),)
    if state.phase == NONE:
        # A guarded guest was started outside HA's control.
        ended = replace(state, phase=KILLED, ending_since=now, cause="a guarded guest runs without a lease")
        return ended, (Kill(),)
    within_s = state.profile.watchdog_s
    if state.ending_since is not None and now - state.ending_since > within_s:
        return state, (ResetHost(f"HA guests could not be killed within {within_s:.1f} s: {state.cause}"),)
    return state, ()


def _call(state: State, now: float) -> tuple[State, tuple[Action, ...]]:
    """Issue the next lease call if it is due. At most one is in flight."""
    if state.has_left or state.calling_since is not None or now < state.next_call_at:
        return state, ()
    if state.phase in (LIVE, PAUSED):
        # Other nodes may use the announced profile as soon as it is sent.
        state = replace(state, profile=strictest(state.profile, state.spoken), slot=slot_path.renewal_sent(state.slot))
        return _calling(state, now), (Renew(state.incarnation, state.spoken, state.slot.spoken),)
    if state.phase == NONE and needs_lease(state):
        return _calling(replace(state, resting=0, spoken=state.wanted), now), (Acquire(state.wanted),)
    if state.phase == NONE and state.resting:
        return _calling(state, now), (Release(state.resting),)
    return state, ()


def _release(state: State) -> State:
    """Release the lease. Starts are blocked immediately, without waiting for the store."""
    cause = "there is no HA guest to guard"
    return replace(
        state, phase=NONE, anchor=0.0, slot_anchor=0.0, resting=state.incarnation, next_call_at=0.0, cause=cause
    )


def _calling(state: State, now: float) -> State:
    return replace(state, calling_since=now, next_call_at=now + state.spoken.renew_period_s)
