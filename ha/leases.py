"""Lease timing, which guarantees that each guest has a single owner. Pure.

The holder measures lease age from *sending* a renewal and other nodes from *applying* it, each on its own
CLOCK_BOOTTIME. The holder's age is therefore never smaller, apart from drift, and clocks are never compared. The gap
between the pause (A) and takeover (T) thresholds lets the holder or its watchdog kill the guests.

The three profiles differ in how long a stall they tolerate. The holder announces its timeouts in every call, and other
nodes use those instead of their own settings. The holder obeys the shortest timeouts it may have announced
(`strictest`), so the profile can be changed safely at any time.
"""

from dataclasses import dataclass, field, replace
from enum import StrEnum

from kvorum.errors import InvalidInput

# Allowance for one renewal round trip, since a stall may begin just before a renewal is due.
MARGIN_S = 0.5
# Every sync on every node may take this share of `Profile.tolerates_s` without a guest being paused.
TOLERATED_SYNC_SHARE = 0.25
# Maximum watchdog timeout, which bounds the takeover time.
WATCHDOG_MAX_S = 60.0


@dataclass(frozen=True, slots=True)
class LeaseTimeouts:
    """The timeouts that a renewal announces to other nodes."""

    # A: below this lease age, the node may be given orders.
    pause_after_s: float
    # T: past this age, counted from applying the renewal, another node may fence the lease.
    takeover_after_s: float


@dataclass(frozen=True, slots=True)
class Profile:
    """Lease timing parameters, in seconds. The defaults are the `fast` profile."""

    name: str = "fast"
    # Longest process, disk or network stall that gets no guest killed.
    tolerates_s: float = 3.0
    # A renewal is sent this often.
    renew_period_s: float = 1.0
    # Renewal timeout, short enough that a hung call never delays the next.
    call_deadline_s: float = 0.8
    # A: at this age the holder pauses its guests.
    pause_after_s: float = 3.5
    # K: delay from pausing to killing guests. It can be generous because T depends on W + r, and after a stall the
    # store needs time to reconnect and elect a leader.
    kill_grace_s: float = 2.0
    # W: the host resets if guests have not exited this long after A. The last watchdog ping precedes A.
    watchdog_s: float = 5.0
    # r: time from the watchdog firing until the host has stopped.
    reset_s: float = 0.5
    # rho: relative drift of two boot-time clocks.
    drift: float = 1e-3
    # e: the guard loop's own delays.
    slack_s: float = 0.5
    # T: takeover age. Derived by default; an explicit value is validated.
    takeover_after_s: float = field(default=0.0)

    def __post_init__(self) -> None:
        if self.takeover_after_s == 0.0:
            object.__setattr__(self, "takeover_after_s", derive_takeover_s(self))
        validate(self)

    @property
    def kill_after_s(self) -> float:
        return self.pause_after_s + self.kill_grace_s

    @property
    def reset_after_s(self) -> float:
        return self.pause_after_s + self.watchdog_s

    @property
    def terms(self) -> LeaseTimeouts:
        return LeaseTimeouts(self.pause_after_s, self.takeover_after_s)


def derive_takeover_s(profile: Profile) -> float:
    """Compute the earliest safe takeover age: T = (A + max(K, W + r)) (1 + rho) + e."""
    ending = max(profile.kill_grace_s, profile.watchdog_s + profile.reset_s)
    return (profile.pause_after_s + ending) * (1 + profile.drift) + profile.slack_s


def validate(profile: Profile) -> None:
    """Raise InvalidInput if the profile could let a guest run twice or kill guests during a tolerated stall."""
    _validate_signs(profile)
    if profile.call_deadline_s >= profile.renew_period_s:
        raise InvalidInput("a renewal must time out before the next is due", field="call_deadline_s")
    if profile.pause_after_s < 2 * profile.renew_period_s + profile.call_deadline_s:
        raise InvalidInput(
            f"pausing at {profile.pause_after_s} s would not tolerate one lost renewal",
            field="pause_after_s",
            remedy=f"use at least {2 * profile.renew_period_s + profile.call_deadline_s:.1f} s",
        )
    if profile.kill_grace_s >= profile.watchdog_s:
        raise InvalidInput(
            "guests must be killed before the watchdog resets the host",
            field="watchdog_s",
            remedy=f"use a watchdog timeout above {profile.kill_grace_s:g} s",
        )
    max_wait_s = profile.tolerates_s + profile.renew_period_s + MARGIN_S
    if profile.kill_after_s < max_wait_s - 1e-9:
        raise InvalidInput(
            f"killing at {profile.kill_after_s:g} s would not tolerate a stall of {profile.tolerates_s:g} s",
            field="tolerates_s",
            remedy=f"kill after {max_wait_s:.1f} s at the earliest",
        )
    if profile.watchdog_s < profile.tolerates_s + MARGIN_S - 1e-9:
        raise InvalidInput(
            f"a watchdog timeout of {profile.watchdog_s:g} s would reset a host that stalls for "
            f"{profile.tolerates_s:g} s",
            field="watchdog_s",
            remedy=f"use at least {profile.tolerates_s + MARGIN_S:g} s, or choose a faster profile",
        )
    if profile.watchdog_s > WATCHDOG_MAX_S:
        raise InvalidInput(
            f"a watchdog timeout of {profile.watchdog_s:g} s delays recovery for too long",
            field="watchdog_s",
            remedy=f"use at most {WATCHDOG_MAX_S:g} s",
        )
    least = derive_takeover_s(profile)
    if profile.takeover_after_s < least:
        raise InvalidInput(
            f"taking over after {profile.takeover_after_s:.2f} s leaves the holder too little time to kill its guests",
            field="takeover_after_s",
            remedy=f"use at least {least:.2f} s",
        )


def _validate_signs(profile: Profile) -> None:
    times = {
        "renew_period_s": profile.renew_period_s,
        "call_deadline_s": profile.call_deadline_s,
        "pause_after_s": profile.pause_after_s,
        "kill_grace_s": profile.kill_grace_s,
        "watchdog_s": profile.watchdog_s,
        "reset_s": profile.reset_s,
        "slack_s": profile.slack_s,
    }
    for name, value in times.items():
        if not value > 0:
            raise InvalidInput(f"{name} is {value}; it must be more than 0", field=name)
    if not profile.tolerates_s >= 0:
        raise InvalidInput(f"tolerates_s is {profile.tolerates_s}; it must not be less than 0", field="tolerates_s")
    if not 0 <= profile.drift < 0.1:
        raise InvalidInput(f"invalid clock drift {profile.drift}: must be at least 0 and below 0.1", field="drift")


FAST = Profile()
NORMAL = Profile(
    name="normal",
    tolerates_s=8.0,
    renew_period_s=3.0,
    call_deadline_s=1.5,
    pause_after_s=8.0,
    kill_grace_s=3.5,
    watchdog_s=9.0,
)
PATIENT = Profile(
    name="patient",
    tolerates_s=25.0,
    renew_period_s=5.0,
    call_deadline_s=4.0,
    pause_after_s=26.0,
    kill_grace_s=5.0,
    watchdog_s=26.0,
)
PROFILES = {profile.name: profile for profile in (FAST, NORMAL, PATIENT)}
DEFAULT = NORMAL
# The longest takeover time that a holder can announce. Used when its timeouts are unknown.
LONGEST_TAKEOVER_S = replace(PATIENT, watchdog_s=WATCHDOG_MAX_S, takeover_after_s=0.0).takeover_after_s


def profile_by_name(name: str, watchdog_s: float = 0.0) -> Profile:
    """Return the named profile, overriding its watchdog timeout if `watchdog_s` is nonzero. Raises InvalidInput."""
    if name not in PROFILES:
        raise InvalidInput(
            f"unknown profile {name!r}", field="profile", remedy=f"use one of {', '.join(sorted(PROFILES))}"
        )
    if not watchdog_s:
        return PROFILES[name]
    return replace(PROFILES[name], watchdog_s=watchdog_s, takeover_after_s=0.0)


def strictest(one: Profile, other: Profile) -> Profile:
    """Combine two profiles using the shorter of each timeout, for a holder that may have announced either."""
    if one == other:
        return one
    period_s = min(one.renew_period_s, other.renew_period_s)
    pause_s = min(one.pause_after_s, other.pause_after_s)
    grace_s = min(one.kill_grace_s, other.kill_grace_s)
    watchdog_s = min(one.watchdog_s, other.watchdog_s)
    tolerates_s = min(one.tolerates_s, other.tolerates_s, pause_s + grace_s - period_s - MARGIN_S)
    return Profile(
        name=min(one, other, key=lambda profile: profile.takeover_after_s).name,
        tolerates_s=max(0.0, tolerates_s),
        renew_period_s=period_s,
        call_deadline_s=min(one.call_deadline_s, other.call_deadline_s),
        pause_after_s=pause_s,
        kill_grace_s=grace_s,
        watchdog_s=watchdog_s,
        reset_s=max(one.reset_s, other.reset_s),
        drift=max(one.drift, other.drift),
        slack_s=min(one.slack_s, other.slack_s),
    )


@dataclass(frozen=True, slots=True)
class SlotObservation:
    """This node's observations of a lease holder's slot on shared storage. The defaults mean not yet observed."""

    # How long both renewal paths have been continuously inactive, verified by local reads (`ha.slot.observations`).
    silent_s: float = 0.0
    # Time since the last observed change, or since observation began.
    unchanged_s: float = 0.0
    has_changed: bool = False
    # True if the slot is currently readable.
    is_read: bool = False


@dataclass(frozen=True, slots=True)
class Lease:
    """A node's lease as seen by one replica. `age_s` counts from when that replica applied the last renewal."""

    incarnation: int
    renewal: int
    is_fenced: bool
    age_s: float
    # The timeouts announced by the holder.
    terms: LeaseTimeouts
    # The lease was released. It covers no guests and is never renewed.
    is_released: bool = False
    # Exempt from fencing during the grace period after quorum loss (`ha.quorum_grace`).
    is_excused: bool = False
    # No renewal was seen in this manager's term, so the age may count from replica startup (`ha.quorum_grace`).
    is_unproven: bool = False
    # None if the lease is renewed only through the store. Otherwise both paths must expire.
    slot: SlotObservation | None = None


def may_fence(lease: Lease) -> bool:
    """Return whether the lease has expired on all renewal paths. An unreadable slot never expires.

    The store still rejects the fence if the holder has renewed in the meantime.
    """
    is_over = lease.is_fenced or lease.is_released or lease.is_excused
    silent_s = lease.age_s if lease.slot is None else min(lease.age_s, lease.slot.silent_s)
    return not is_over and silent_s > lease.terms.takeover_after_s


class SlotVerdict(StrEnum):
    """Why a slot prevents fencing a lease that has expired in the store."""

    none = ""
    # The slot was written recently, so the holder is alive.
    written = "written"
    # The slot is unreadable, so the holder's state is unknown.
    unread = "unread"
    # The slot is unchanged, but not for long enough yet.
    silent = "silent"


def slot_verdict(lease: Lease) -> SlotVerdict:
    """Return why the slot prevents fencing, or `none` if it does not."""
    slot = lease.slot
    if slot is None or may_fence(lease) or not may_fence(replace(lease, slot=None)):
        return SlotVerdict.none
    if slot.has_changed and slot.unchanged_s < lease.terms.pause_after_s:
        return SlotVerdict.written
    return SlotVerdict.silent if slot.is_read else SlotVerdict.unread


def is_fresh(lease: Lease) -> bool:
    """Return whether the lease was renewed recently enough to give its holder orders."""
    return not lease.is_fenced and not lease.is_released and lease.age_s < lease.terms.pause_after_s
