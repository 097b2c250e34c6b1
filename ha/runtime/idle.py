"""Detection of timer rounds that would change nothing, so that an idle daemon makes no store calls and scans no processes.

A round's inputs are the store's files, the replica's status, the keeper's state, the local processes and the leases.
Changed files wake the loop. The next three are compared here at each timer tick, which costs a few system calls. Only
the manager depends on leases, and `manager_idle_s` gives the time at which the first could expire.
"""

import math
import os
from collections.abc import Callable
from pathlib import Path

from msgspec.structs import replace

from ha.keeper.processes import PROC
from ha.lease_state import LeaseState
from ha.leases import is_fresh
from ha.view import View

# Run a round at least this often, in case a change is missed.
MAX_IDLE_S = 10.0
# A new process causes rounds for this long, because it looks like a guest only after it has executed QEMU or entered
# a container's cgroup.
NEW_PROCESS_S = 5.0


def list_processes(proc: Path = PROC) -> frozenset[str]:
    # Unlike reading a process's files, listing /proc cannot hang.
    return frozenset(os.listdir(proc))  # noqa: PTH208 (names are enough)


class IdleCheck:
    """`status_counter` returns the replica's status counter, or 0 if there is none. Times are CLOCK_BOOTTIME."""

    def __init__(
        self,
        status_counter: Callable[[], int],
        lease: Callable[[], LeaseState],
        *,
        processes: Callable[[], frozenset[str]] = list_processes,
    ) -> None:
        self._status_counter = status_counter
        self._lease = lease
        self._processes = processes
        self._inputs: tuple[int, LeaseState] | None = None
        self._began_at = self._until = -math.inf
        self._pids: frozenset[str] = frozenset()
        # When each recent process was first seen.
        self._new: dict[str, float] = {}

    def begin_round(self, now: float) -> None:
        """Record the inputs before a round reads them, so that a change during the round causes another."""
        self._inputs, self._began_at, self._until = self._read_inputs(), now, -math.inf

    def allow(self, idle_s: float) -> None:
        """Report that the round changed nothing, and that none will for `idle_s` from its start."""
        self._until = self._began_at + min(idle_s, MAX_IDLE_S)

    def may_skip(self, now: float) -> bool:
        """Return whether the timer round at `now` can be skipped. Call it at every timer tick."""
        counter, lease = inputs = self._read_inputs()
        # Only guarded guests are searched for.
        has_process_changes = bool(lease.sids) and self._have_processes_changed(now)
        return now < self._until and bool(counter) and inputs == self._inputs and not has_process_changes

    def _read_inputs(self) -> tuple[int, LeaseState]:
        # Each renewal moves the deadlines. They matter only to an order that is still open (`lrm.is_idle`).
        return self._status_counter(), replace(self._lease(), valid_until_boottime=0.0, runs_until_boottime=0.0)

    def _have_processes_changed(self, now: float) -> bool:
        try:
            pids = self._processes()
        except OSError:
            return True
        before, self._pids = self._pids, pids
        recent = {pid: at for pid, at in self._new.items() if pid in pids and now - at < NEW_PROCESS_S}
        self._new = recent | dict.fromkeys(pids - before, now)
        return pids != before or bool(self._new)


def manager_idle_s(view: View) -> float:
    """Return for how long no lease in the view can affect a decision, even if none is renewed."""
    if view.departed or view.leaving_s:
        return 0.0
    idle_s = math.inf
    for lease in (node.lease for node in view.nodes.values()):
        # A node reports a new lease in its LRM status, which wakes the manager.
        if lease is None or lease.is_fenced or lease.is_released:
            continue
        if lease.is_unproven or not is_fresh(lease):
            return 0.0
        idle_s = min(idle_s, lease.terms.pause_after_s - lease.age_s)
    return idle_s
