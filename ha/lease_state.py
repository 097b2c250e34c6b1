"""Read-only access to the keeper's published lease state, and the check that permits an HA guest to start.

Only the keeper writes the file. The agent and the LRM read it before each start. Times use CLOCK_BOOTTIME, which
includes suspend and never jumps, so a file from another boot is ignored.
"""

import time
from pathlib import Path

import msgspec

from ha.leases import DEFAULT, Profile
from kvorum.errors import Fenced, InvalidInput
from kvorum.node import KEEPER_DIR

STATE_FILE = KEEPER_DIR / "state.json"
GUESTS_FILE = KEEPER_DIR / "guests.json"

# gRPC metadata key for HA start requests. It carries the lease incarnation of the order.
ORDER_KEY = "kvorum-ha-lease"
# Start of the phase of a task that only waits for HA. HA must not wait for such a task in turn.
WAITING_FOR_HA = "waiting for HA"

LIVE = "live"
PAUSED = "paused"
KILLED = "killed"
NONE = "none"


class LeaseState(msgspec.Struct, frozen=True, kw_only=True):
    """The keeper's last published state. `phase` is `live`, `paused`, `killed` or `none`."""

    phase: str = NONE
    incarnation: int = 0
    # Local lease expiry: when the last acknowledged renewal was *sent*, plus `pause_after_s`.
    valid_until_boottime: float = 0.0
    # Later deadline for guests that are already running, granted by slot writes; 0 if there is none.
    runs_until_boottime: float = 0.0
    # The loaded revision of guests.json and the resources that it lists.
    guests_revision: int = 0
    sids: tuple[str, ...] = ()
    boot_id: str = ""
    # UUID of the lease holder. It changes when a host rejoins.
    uid: str = ""
    # The profile currently in effect.
    profile: Profile = DEFAULT
    # Human-readable description of the watchdog.
    watchdog: str = ""
    # Human-readable reason for the current phase.
    cause: str = ""

    @property
    def runs_until(self) -> float:
        return max(self.valid_until_boottime, self.runs_until_boottime)


def boottime() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def boot_id() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


def read(path: Path = STATE_FILE, *, boot: str | None = None) -> LeaseState:
    """Read the keeper's state. An unreadable file, or one from another boot, means no lease. Never raises."""
    try:
        state = msgspec.json.decode(path.read_bytes(), type=LeaseState)
    except (OSError, msgspec.DecodeError, UnicodeDecodeError, InvalidInput):
        return LeaseState(cause="the keeper has not published its state yet")
    if state.boot_id != (boot_id() if boot is None else boot):
        return LeaseState(cause="the keeper's state is from another boot")
    return state


def may_start(state: LeaseState, now_boottime: float, sid: str, *, incarnation: int | None = None) -> None:
    """Raise Fenced unless the lease is live and the keeper guards `sid`. Pure.

    If given, `incarnation` must match the current lease, because a guest ordered under an older one may have been
    recovered elsewhere. Slow starts must check again with their original incarnation after creating the process and
    before the guest executes.
    """
    remedy = "check that kvorum-keeper is active and that the node has quorum"
    if state.phase != LIVE:
        why = f": {state.cause}" if state.cause else ""
        raise Fenced(f"this node holds no live lease (phase {state.phase}{why})", remedy=remedy)
    if now_boottime >= state.valid_until_boottime:
        late = now_boottime - state.valid_until_boottime
        raise Fenced(f"this node's lease expired {late:.1f} s ago", remedy=remedy)
    if incarnation is not None and incarnation != state.incarnation:
        raise Fenced(
            f"the HA order is for lease {incarnation}, but this node now holds lease {state.incarnation}", remedy=remedy
        )
    if sid not in state.sids:
        raise Fenced(f"the keeper does not guard {sid} yet", remedy="wait until kvorum-ha has registered it")
