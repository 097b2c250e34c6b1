"""Decision logic of the local resource manager (LRM): `step(memory, view, now) -> (memory, steps)`. Pure.

The LRM executes the manager's orders for this node and reports each result under the order's UID. It starts a guest
only if the order matches the current lease, the keeper guards the guest, this node owns the config, and this session's
first status write is committed. That write invalidates any in flight from earlier sessions. An order reported as failed
or finished is never retried.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

import msgspec

from kvorum.config.startup import STOP_S, Startup, longest_stop_s, stop_before
from kvorum.errors import Fenced
from kvorum.ids import NodeName, Sid

from .config.options import Options, ShutdownPolicy
from .config.resources import Request, Resource
from .lease_state import KILLED, LIVE, PAUSED, LeaseState, may_start
from .rules import StartGraph
from .status import (
    CONFIG_RETURNED,
    IF_IDLE,
    RELEASING_STATES,
    LrmStatus,
    ManagerStatus,
    Mode,
    NodeState,
    Result,
    Service,
    State,
)

# Uptime after which a guest's failure count is reset.
STABLE_UPTIME_S = 30.0
RETRY_FIRST_S = 1.0
RETRY_MAX_S = 60.0
# Time for a migration to stop its source before the LRM kills the remaining processes.
RELEASE_GRACE_S = 10.0
# Time for the agents to finish or roll back a live migration whose task has failed.
MIGRATION_RECOVERY_S = 30.0
DEFAULT_STOP_S = STOP_S
# How long a node that is shutting down waits for the manager before stopping its guests itself.
FREEZE_GRACE_S = 10.0
FAILOVER_GRACE_S = 60.0
# Additional time that a start stuck in the hypervisor may delay shutdown.
START_GRACE_S = 30.0
# How long after shutdown begins a guest may wait for its dependents to stop.
DEPENDENTS_STOP_S = 40.0


@dataclass(frozen=True, slots=True)
class Start:
    sid: Sid
    uid: str
    incarnation: int


@dataclass(frozen=True, slots=True)
class Stop:
    """Shut a guest down, forcing a stop after `timeout_s`. 0 stops it immediately."""

    sid: Sid
    uid: str
    timeout_s: int = DEFAULT_STOP_S


@dataclass(frozen=True, slots=True)
class Migrate:
    """Live-migrate a guest through the agent. The config's location afterwards shows the result."""

    sid: Sid
    uid: str
    target: str


@dataclass(frozen=True, slots=True)
class KillLeftover:
    """Kill, with signals, the local processes of a guest that another node now owns."""

    sid: Sid
    uid: str


@dataclass(frozen=True, slots=True)
class CheckIdle:
    """Wait for all pending starts of a guest, then fail if it is running on this node."""

    sid: Sid
    uid: str


Action = Start | Stop | Migrate | KillLeftover | CheckIdle
# Actions that set `started_at` when they succeed.
START_ACTIONS = (Start, Migrate, CheckIdle)


@dataclass(frozen=True, slots=True)
class Attempt:
    """Retry state for one order. Times are CLOCK_BOOTTIME."""

    failures: int = 0
    started_at: float | None = None
    next_at: float = 0.0
    cause: str = ""
    # When the order was first seen.
    seen_at: float = 0.0


@dataclass(frozen=True, slots=True)
class LrmState:
    """The LRM's in-memory state for one daemon session."""

    session: str
    # Resources with an action in progress.
    busy: frozenset[str] = frozenset()
    # The busy resources that are being started, by this session or an earlier one.
    starting: frozenset[str] = frozenset()
    attempts: Mapping[str, Attempt] = field(default_factory=dict)
    results: Mapping[str, Result] = field(default_factory=dict)
    # Time budget for stopping all local guests in `startup` order during shutdown. It does not shrink as they stop.
    ordered_stop_s: float = 0.0
    # Resources listed as tracked in a status write whose outcome is still unknown.
    unanswered: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Shutdown:
    """An orderly host shutdown in progress. `since` is CLOCK_BOOTTIME."""

    is_reboot: bool
    since: float


@dataclass(frozen=True, slots=True)
class LocalView:
    """The LRM's input snapshot. Store data comes from the local replica and is never older than in the previous view."""

    node: NodeName
    lease: LeaseState
    status: ManagerStatus
    resources: Mapping[Sid, Resource]
    # Guests whose config is in this node's directory.
    configs: frozenset[str]
    # Guarded guests with local processes, including paused ones.
    running: frozenset[str]
    # The LRM status currently in the store.
    written: LrmStatus
    # The guests currently listed in guests.json.
    registered: tuple[str, ...]
    is_lease_wanted: bool
    options: Options = field(default_factory=Options)
    shutdown: Shutdown | None = None
    # Start-order dependencies, applied in reverse at shutdown.
    orders: StartGraph = field(default_factory=StartGraph)
    # The `startup` options of local guests. Set only during shutdown.
    startups: Mapping[str, Startup] = field(default_factory=dict)
    # This node's member UUID.
    uid: str = ""
    # Guests running here whose config is on another node and has no migration lock.
    strays: frozenset[str] = frozenset()
    # Local guests with a migration order whose config has a migration mark, so the target may have their memory.
    in_transfer: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class StepResult:
    actions: tuple[Action, ...]
    # Status to write if it differs from the stored one, ignoring the timestamp.
    status: LrmStatus
    # Guest list to write to guests.json if it has changed.
    register: tuple[str, ...]
    is_lease_wanted: bool
    # True once no HA guest runs here, so shutdown can proceed.
    is_at_rest: bool = False
    # Starts that shutdown no longer waits for. They may still complete.
    left_behind: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ActionResult:
    """The result of an action. An empty `cause` means success."""

    sid: str
    uid: str
    # True if the action is one of `START_ACTIONS`.
    is_start: bool
    cause: str = ""
    # The guest had exited for a requested reboot, which is not a failure.
    is_reboot: bool = False


def mark_starting(memory: LrmState, sids: frozenset[str]) -> LrmState:
    """Mark guests as busy while the agent is still starting them for a previous session.

    Reporting them as failed or stopped could start them elsewhere while the pending start also completes.
    """
    return replace(memory, busy=memory.busy | sids, starting=memory.starting | sids)


def clear_busy(memory: LrmState, sid: str) -> LrmState:
    """Clear a guest's busy state once its action has finished."""
    return replace(memory, busy=memory.busy - {sid}, starting=memory.starting - {sid})


def finish(memory: LrmState, done: ActionResult, now: float) -> LrmState:
    """Record an action's result and schedule a retry if it failed."""
    memory = clear_busy(memory, done.sid)
    attempt = memory.attempts.get(done.uid, Attempt(seen_at=now))
    if not done.cause:
        failures = 0 if done.is_reboot else attempt.failures
        attempt = replace(attempt, started_at=now if done.is_start else None, cause="", failures=failures)
    else:
        attempt = replace(attempt, failures=attempt.failures + 1, cause=done.cause, started_at=None)
        attempt = replace(attempt, next_at=now + _delay(attempt.failures))
    return replace(memory, attempts={**memory.attempts, done.uid: attempt})


def step(memory: LrmState, view: LocalView, now: float) -> tuple[LrmState, StepResult]:
    """Compute the next LRM state, actions and status. `now` is CLOCK_BOOTTIME."""
    mine = {sid: order for sid, order in sorted(view.status.service_status.items()) if _is_mine(view, order)}
    memory = replace(_forget(memory, mine), ordered_stop_s=max(memory.ordered_stop_s, _ordered_stop_s(view)))
    mode = _mode(view, now)
    actions: list[Action] = []
    # While HA is disarmed, guests are not tracked and an operator may be managing them manually.
    for sid, order in () if view.status.is_disarmed else mine.items():
        memory, action = _execute_order(memory, view, Sid(sid), order, now, mode=mode)
        if action is not None:
            memory = replace(memory, busy=memory.busy | {sid})
            actions.append(action)
    for stray in _strays(memory, view):
        memory = replace(memory, busy=memory.busy | {stray.sid})
        actions.append(stray)
    wanted = _wanted(view)
    status = _status(memory, view, mine, mode, wanted)
    memory = replace(memory, starting=memory.starting | {act.sid for act in actions if isinstance(act, Start)})
    left = _abandoned_starts(memory, view, now, mode)
    is_at_rest = not (view.running or memory.busy - left or actions)
    register = _register(memory, view, wanted)
    return memory, StepResult(tuple(actions), status, register, bool(wanted), is_at_rest, tuple(sorted(left)))


def is_idle(memory: LrmState, view: LocalView) -> bool:
    """Return whether every order is carried out and no timer runs, so that only a changed view needs another step."""
    if view.shutdown is not None or memory.busy or memory.unanswered or view.strays:
        return False
    for sid, order in view.status.service_status.items():
        if not _is_mine(view, order):
            continue
        if order.state is State.started:
            is_done = sid in view.running and not memory.attempts.get(order.uid, Attempt()).failures
        else:
            is_done = order.state in (State.stopped, State.error) and sid not in view.running
        if not is_done:
            return False
    return True


def _strays(memory: LrmState, view: LocalView) -> list[KillLeftover]:
    """Return kill actions for guests running here that belong to another node and are not migrating here.

    They result from abandoned starts that completed late. There is no grace period, since the owner may run them too.
    """
    if view.status.is_disarmed:
        return []
    orders = ((Sid(sid), view.status.service_status.get(sid)) for sid in sorted(view.strays - memory.busy))
    return [
        KillLeftover(sid, order.uid)
        for sid, order in orders
        if order is not None and view.node not in (order.node, order.target, order.carried_to)
    ]


def _mode(view: LocalView, now: float) -> Mode:
    """Derive the LRM mode from the shutdown policy and maintenance state. A draining node keeps draining during shutdown."""
    is_drained = view.status.is_drained(view.node)
    if view.status.is_disarmed:
        return Mode.disarm
    if view.shutdown is None:
        return Mode.maintenance if is_drained else Mode.active
    policy = view.options.shutdown_policy
    if policy is ShutdownPolicy.conditional:
        policy = ShutdownPolicy.freeze if view.shutdown.is_reboot else ShutdownPolicy.failover
    if is_drained or policy is ShutdownPolicy.migrate:
        is_over = now - view.shutdown.since >= view.options.shutdown_deadline_s
        return Mode.shutdown if is_over else Mode.maintenance
    return Mode.restart if policy is ShutdownPolicy.freeze else Mode.shutdown


def _ordered_stop_s(view: LocalView) -> float:
    startups = [one for sid, one in view.startups.items() if sid in view.running]
    is_ordered = len({one.place for one in startups}) > 1
    return longest_stop_s(startups) if view.shutdown is not None and is_ordered else 0.0


def _shutdown_grace_s(memory: LrmState, view: LocalView, mode: Mode) -> float:
    """Return how long after shutdown begins the LRM stops guests without waiting for the manager."""
    if mode is Mode.restart:
        return FREEZE_GRACE_S
    is_draining = view.status.is_drained(view.node) or view.options.shutdown_policy is ShutdownPolicy.migrate
    # The manager also relocates guests sequentially, in the same order.
    return (view.options.shutdown_deadline_s if is_draining else 0.0) + FAILOVER_GRACE_S + memory.ordered_stop_s


def _abandoned_starts(memory: LrmState, view: LocalView, now: float, mode: Mode) -> frozenset[str]:
    """Return the stuck starts that shutdown no longer waits for.

    They have no reported result, so they cannot start elsewhere until this host is fenced or returns.
    """
    if view.shutdown is None or now - view.shutdown.since < _shutdown_grace_s(memory, view, mode) + START_GRACE_S:
        return frozenset()
    return memory.starting - view.running


def _wanted(view: LocalView) -> set[str]:
    """Return the resources to guard: all in the cluster, since any may migrate here. Empty while disarmed."""
    if view.status.is_disarmed:
        return set()
    looked_after = {sid for sid, resource in view.resources.items() if resource.request is not Request.ignored}
    return {*looked_after, *view.status.service_status}


def _register(memory: LrmState, view: LocalView, wanted: set[str]) -> tuple[str, ...]:
    """Compute the keeper's guest list.

    A guest stays listed while the stored status, or a write still in flight from any session, reports it as tracked.
    New guests are added only under a live lease: they may already be running, and the keeper would kill them.
    """
    is_live = view.lease.phase == LIVE
    if view.lease.phase in (PAUSED, KILLED):
        # Keep paused guests listed so that the keeper can resume or kill them.
        return tuple(sorted({*view.registered, *view.written.tracked, *memory.unanswered}))
    listed = wanted if is_live else wanted & set(view.registered)
    if view.written.session != memory.session:
        listed = {*listed, *view.registered}
    return tuple(sorted({*listed, *view.written.tracked, *memory.unanswered}))


def _status(memory: LrmState, view: LocalView, mine: Mapping[str, Service], mode: Mode, wanted: set[str]) -> LrmStatus:
    is_live = view.lease.phase == LIVE
    acknowledged = wanted & set(view.lease.sids) & set(view.registered)
    if not is_live:
        # A guest added after the lease expired may still be running, even if the lease is fenced.
        acknowledged &= set(view.written.tracked)
    needs_lease = bool(wanted) or view.status.is_disarmed
    if needs_lease and not is_live and view.shutdown is None and view.written.mode is Mode.restart:
        # The lease from before the reboot has expired, so the manager would fence an active node, now or once armed.
        mode = Mode.restart
    uids = {order.uid for order in mine.values()}
    kept = {uid: result for uid, result in view.written.results.items() if uid in uids}
    return LrmStatus(
        # State names from pve-ha-lrm. A node with nothing to guard reports `wait_for_agent_lock`.
        state="active" if is_live else "lost_agent_lock" if view.registered else "wait_for_agent_lock",
        mode=mode,
        results={**kept, **memory.results},
        timestamp=view.written.timestamp,
        incarnation=view.lease.incarnation if is_live else view.written.incarnation,
        tracked=tuple(sorted(acknowledged)),
        session=memory.session,
        uid=view.uid,
    )


def _is_mine(view: LocalView, order: Service) -> bool:
    """Return whether the order is for this node, rather than for a removed node with the same name."""
    return order.node == view.node and order.node_uid in ("", view.uid)


def _forget(memory: LrmState, mine: Mapping[str, Service]) -> LrmState:
    uids = {order.uid for order in mine.values()}
    if memory.attempts.keys() <= uids and memory.results.keys() <= uids:
        return memory
    attempts = {uid: attempt for uid, attempt in memory.attempts.items() if uid in uids}
    results = {uid: result for uid, result in memory.results.items() if uid in uids}
    return replace(memory, attempts=attempts, results=results)


def _execute_order(
    memory: LrmState, view: LocalView, sid: Sid, order: Service, now: float, *, mode: Mode
) -> tuple[LrmState, Action | None]:
    if sid in memory.busy or view.written.session != memory.session:
        return memory, None
    if order.uid not in memory.attempts:
        memory = replace(memory, attempts={**memory.attempts, order.uid: Attempt(seen_at=now)})
    if view.shutdown is not None and now - view.shutdown.since >= _shutdown_grace_s(memory, view, mode):
        return _stop_for_shutdown(memory, view, sid, order, now)
    match order.state:
        case State.request_start if order.waits_for:
            return _answer_running(memory, view, sid, order), None
        case State.started:
            # Do not restart a guest that was stopped for the host shutdown.
            return _keep_running(memory, view, sid, order, now) if view.shutdown is None else (memory, None)
        case State.relocate if order.cmd[2:] == (IF_IDLE,):
            return _hand_over_idle(memory, view, sid, order, now)
        case State.request_stop | State.stopped | State.relocate:
            return _keep_stopped(memory, view, sid, order, now)
        case State.migrate:
            if order.cmd and sid in view.configs:
                return _migrate(memory, view, sid, order, now)
            return _release(memory, view, sid, order, now)
        case State.freeze if mode is Mode.restart:
            return _stop_for_shutdown(memory, view, sid, order, now)
        case _:
            return memory, None


def _answer_running(memory: LrmState, view: LocalView, sid: Sid, order: Service) -> LrmState:
    """Report that a guest waiting for start dependencies is already running, for example after a live migration.

    This lets the manager skip the wait. It does not release the guest.
    """
    is_here = sid in view.running and sid in view.configs and _matches_lease(view, order)
    return _answer(memory, sid, order, 0) if is_here else memory


def _stop_for_shutdown(
    memory: LrmState, view: LocalView, sid: Sid, order: Service, now: float
) -> tuple[LrmState, Action | None]:
    """Stop a guest for host shutdown. No result is reported unless the manager has ordered its release."""
    if order.state in RELEASING_STATES:
        return _keep_stopped(memory, view, sid, order, now)
    if sid not in view.running or now < memory.attempts[order.uid].next_at or _has_running_dependents(view, sid, now):
        return memory, None
    if not _is_next_to_stop(memory, view, sid, now):
        return memory, None
    return memory, Stop(sid, order.uid, _stop_s(view, sid)) if sid in view.configs else KillLeftover(sid, order.uid)


def _has_running_dependents(view: LocalView, sid: Sid, now: float) -> bool:
    """Return whether local dependents of the guest must stop first. Always False after `DEPENDENTS_STOP_S`."""
    if view.shutdown is None or now - view.shutdown.since >= DEPENDENTS_STOP_S:
        return False
    return any(wait.then in view.running for wait in view.orders.followers.get(sid, ()))


def _is_next_to_stop(memory: LrmState, view: LocalView, sid: Sid, now: float) -> bool:
    """Return whether all guests later in the `startup` order have stopped or timed out.

    A guest with start-order dependencies ignores `startup`, so the two mechanisms cannot deadlock.
    """
    if view.shutdown is None or sid in view.orders.waits:
        return True
    if now - view.shutdown.since >= _shutdown_grace_s(memory, view, Mode.shutdown) + memory.ordered_stop_s:
        return True  # another guest may be migrating or stuck stopping
    others = {name: one for name, one in view.startups.items() if name in view.running}
    return all(
        _is_stop_wait_over(memory, view, name) for name in stop_before(view.startups.get(sid, Startup()), others)
    )


def _is_stop_wait_over(memory: LrmState, view: LocalView, sid: str) -> bool:
    """Return whether to stop waiting for a guest because its forced stop failed or this node has no order for it."""
    order = view.status.service_status.get(sid)
    if order is None or not _is_mine(view, order):
        return True
    attempt = memory.attempts.get(order.uid)
    return attempt is not None and attempt.failures > 0 and sid not in memory.starting


def _stop_s(view: LocalView, sid: Sid) -> int:
    return view.startups[sid].stop_s if sid in view.startups else DEFAULT_STOP_S


def _migrate(memory: LrmState, view: LocalView, sid: Sid, order: Service, now: float) -> tuple[LrmState, Action | None]:
    """Attempt a live migration once. If the config is still here afterwards, report that the guest did not move."""
    attempt = memory.attempts[order.uid]
    if not _matches_lease(view, order) or _has_failed(memory, view, order):
        return memory, None
    if attempt.failures:
        return _report_failed_migration(memory, view, sid, order, now), None
    if attempt.started_at is not None:
        # The agent reported success. Either the config move has not replicated yet, or the file was moved back.
        if now - attempt.started_at >= RELEASE_GRACE_S:
            return _answer(memory, sid, order, CONFIG_RETURNED, "config file was moved back to the source node"), None
        return memory, None
    if view.status.node_status.get(order.target) is NodeState.fence:
        return _answer(memory, sid, order, 1, f"{order.target} is being fenced"), None
    if not _may_begin(view, sid, order, now):
        return memory, None
    return memory, Migrate(sid, order.uid, order.target)


def _report_failed_migration(memory: LrmState, view: LocalView, sid: Sid, order: Service, now: float) -> LrmState:
    """Report a failed migration, unless the agents' recovery may still complete it: a restart would lose the memory."""
    attempt = memory.attempts[order.uid]
    is_target_up = view.status.node_status.get(order.target) in (NodeState.online, NodeState.maintenance)
    if sid in view.in_transfer and is_target_up and now < attempt.next_at + MIGRATION_RECOVERY_S:
        return memory
    may_have_left = sid in view.in_transfer and sid not in view.running
    return _answer(memory, sid, order, CONFIG_RETURNED if may_have_left else 1, attempt.cause)


def _keep_running(
    memory: LrmState, view: LocalView, sid: Sid, order: Service, now: float
) -> tuple[LrmState, Action | None]:
    is_known = _is_guarded(view, sid) and sid in view.configs
    if not _matches_lease(view, order) or not is_known or _has_failed(memory, view, order):
        return memory, None
    attempt = memory.attempts[order.uid]
    if sid in view.running:
        if attempt.started_at is None:
            memory = _remember(memory, order, replace(attempt, started_at=now))
        elif attempt.failures and now - attempt.started_at >= STABLE_UPTIME_S:
            memory = _remember(memory, order, replace(attempt, failures=0))
        return _answer(memory, sid, order, 0), None
    if attempt.started_at is not None:
        # The guest has exited. Restart immediately the first time, then with exponential backoff.
        next_at = now if attempt.failures == 0 else now + _delay(attempt.failures)
        attempt = replace(
            attempt, started_at=None, failures=attempt.failures + 1, next_at=next_at, cause="guest exited"
        )
        memory = _remember(memory, order, attempt)
    resource = view.resources.get(sid)
    allowed = resource.max_restart if resource is not None else 1
    has_run = order.uid in memory.results or order.uid in view.written.results
    if attempt.failures > allowed and not has_run:
        return _answer(memory, sid, order, 1, attempt.cause), None
    if attempt.failures > allowed + 3 and attempt.cause != "guest exited":
        return _answer(memory, sid, order, 1, attempt.cause), None
    if not _may_begin(view, sid, order, now) or now < attempt.next_at:
        return memory, None
    return memory, Start(sid, order.uid, order.incarnation)


def _keep_stopped(
    memory: LrmState, view: LocalView, sid: Sid, order: Service, now: float
) -> tuple[LrmState, Action | None]:
    if sid not in view.running:
        return (_answer(memory, sid, order, 0) if _is_guarded(view, sid) else memory), None
    if now < memory.attempts[order.uid].next_at:
        return memory, None
    timeout_s = order.timeout if order.timeout is not None else _stop_s(view, sid)
    return memory, Stop(sid, order.uid, timeout_s) if sid in view.configs else KillLeftover(sid, order.uid)


def _hand_over_idle(
    memory: LrmState, view: LocalView, sid: Sid, order: Service, now: float
) -> tuple[LrmState, Action | None]:
    """Release the guest only if it is neither running nor starting here.

    Nothing is stopped before the release is reported.
    """
    result = memory.results.get(order.uid) or view.written.results.get(order.uid)
    if result is not None:
        return _keep_stopped(memory, view, sid, order, now) if result.exit_code == 0 else (memory, None)
    attempt = memory.attempts[order.uid]
    if sid in view.running or attempt.failures:
        return _answer(memory, sid, order, 1, attempt.cause or "guest is already running"), None
    if attempt.started_at is None:
        return memory, CheckIdle(sid, order.uid) if _is_guarded(view, sid) else None
    return (_answer(memory, sid, order, 0) if _is_guarded(view, sid) else memory), None


def _release(memory: LrmState, view: LocalView, sid: Sid, order: Service, now: float) -> tuple[LrmState, Action | None]:
    if sid in view.configs:
        return memory, None
    if sid not in view.running:
        return (_answer(memory, sid, order, 0) if _is_guarded(view, sid) else memory), None
    if now - memory.attempts[order.uid].seen_at < RELEASE_GRACE_S:
        return memory, None
    return memory, KillLeftover(sid, order.uid)


def _matches_lease(view: LocalView, order: Service) -> bool:
    return view.lease.phase == LIVE and order.incarnation == view.lease.incarnation


def _may_begin(view: LocalView, sid: Sid, order: Service, now: float) -> bool:
    """Return whether the lease permits a start now. Expiry is checked too, since a dead keeper cannot report it."""
    try:
        may_start(view.lease, now, sid, incarnation=order.incarnation)
    except Fenced:
        return False
    return True


def _is_guarded(view: LocalView, sid: Sid) -> bool:
    """Return whether the guest is registered with the keeper. Only those are included in process scans."""
    return sid in view.registered


def _has_failed(memory: LrmState, view: LocalView, order: Service) -> bool:
    result = memory.results.get(order.uid) or view.written.results.get(order.uid)
    return result is not None and result.exit_code != 0


def _answer(memory: LrmState, sid: Sid, order: Service, exit_code: int, cause: str = "") -> LrmState:
    result = Result(sid=sid, state=order.state, exit_code=exit_code, cause=cause)
    if memory.results.get(order.uid) == result:
        return memory
    return replace(memory, results={**memory.results, order.uid: result})


def _remember(memory: LrmState, order: Service, attempt: Attempt) -> LrmState:
    return replace(memory, attempts={**memory.attempts, order.uid: attempt})


def _delay(failures: int) -> float:
    return min(RETRY_MAX_S, RETRY_FIRST_S * float(2 ** min(max(failures - 1, 0), 10)))


def must_write(memory: LrmState, status: LrmStatus, written: LrmStatus) -> bool:
    """Return whether the status has changed or an earlier write has an unknown outcome.

    Writing again resolves the latter, because only one write can succeed at a given version.
    """
    return bool(memory.unanswered) or status_changed(status, written)


def begin_write(memory: LrmState, status: LrmStatus) -> LrmState:
    """Record a status write as in flight. Call before each write."""
    return replace(memory, unanswered=memory.unanswered | set(status.tracked))


def confirm_write(memory: LrmState) -> LrmState:
    """Record a successful status write. Earlier writes can no longer succeed, because their version is stale."""
    return replace(memory, unanswered=frozenset())


def status_changed(status: LrmStatus, written: LrmStatus) -> bool:
    """Return whether two statuses differ in anything but the timestamp."""
    return msgspec.structs.replace(status, timestamp=0) != msgspec.structs.replace(written, timestamp=0)
