"""Start and stop ordering, from start-order rules and the `startup` options of guests that lost the same node. Pure.

A dependency counts as running only once its node's report is committed, which may be a round late but is never early.
Waits for non-strict rules and `startup` options always time out. A guest that others depend on by rule ignores
`startup`, so the two mechanisms cannot deadlock.

A waiting guest already has a node and reserved capacity. Only its dependencies may displace it (`placing`); otherwise
each could wait for the other.
"""

from collections.abc import Iterator, Sequence

import msgspec

from ha.config.resources import Request
from ha.leases import is_fresh
from ha.rules import StartDependency
from ha.status import Remedy, Service, State
from ha.view import View
from kvorum.config.startup import Startup, longest_stop_s, stop_before
from kvorum.ids import NodeName, Sid

from . import release
from .resource_context import ResourceContext, is_stopping

# Maximum wait for `startup` ordering, regardless of the configured delays.
STARTUP_S = 120
# Maximum wait for dependents to stop, on a normal stop and during node shutdown.
STOP_S = 180
LEAVE_S = 40

_NEVER = 1 << 60


class WaitReason(msgspec.Struct, frozen=True):
    """A reason to wait for the resource `sid`.

    `look_at` is when to recheck and `until` when the wait times out, both as Unix time or `_NEVER`.
    """

    sid: str
    why: str
    look_at: int = _NEVER
    until: int = _NEVER
    is_on_its_way: bool = True


def held_start(case: ResourceContext, service: Service) -> Service | None:
    """Return a waiting entry if the guest's start dependencies are unmet, or None if it may start."""
    if not _may_wait(case, service):
        return None
    since = _since(case, service)
    # Nothing starts once HA is disarmed, so skip all non-strict waits while disarming.
    is_last_call = case.view.status.disarm is not None
    waits = [wait for wait in case.view.rules.orders.waits.get(case.sid, ()) if wait.is_strict or not is_last_call]
    holds = [hold for wait in waits if (hold := _by_rule(case, wait, since)) is not None]
    if service.batch and not is_last_call and case.sid not in case.view.rules.orders.followers:
        holds += _by_startup(case, service, since)
    return _waiting(case, service, since, holds, " for")


def endless_wait(case: ResourceContext, sid: Sid) -> str:
    """Return what a start of `sid` would wait for until an operator acts, or an empty string."""
    for wait in case.view.rules.orders.waits.get(sid, ()):
        hold = _by_rule(case, wait, int(case.now))
        first = case.view.status.service_status.get(wait.first)
        if hold is not None and hold.until == _NEVER and (not hold.is_on_its_way or (first and first.is_stuck)):
            return hold.why
    return ""


def held_stop(case: ResourceContext, service: Service) -> Service | None:
    """Return a waiting entry while dependents that are also being stopped are still running, otherwise None."""
    since = _since(case, service)
    holds = [
        WaitReason(wait.then, f"{wait.then} stops first (rule {wait.rule})", until=since + STOP_S)
        for wait, follower in _followers(case)
        if not _wants_running(case.view, wait.then, follower) and follower.state in (State.started, State.request_stop)
    ]
    return _waiting(case, service, since, holds, " before stopping:")


def held_leave(case: ResourceContext, service: Service) -> Service | None:
    """Return a waiting entry if rules or `startup` options require other guests to stop first during node shutdown."""
    since = _since(case, service)
    holds = [
        WaitReason(wait.then, f"{wait.then} stops first (rule {wait.rule})", until=since + LEAVE_S)
        for wait, follower in _followers(case)
        if follower.node == service.node and _is_still_there(case, wait.then, follower)
    ]
    # A guest with start-order dependencies ignores `startup` here, so the two mechanisms cannot deadlock.
    if case.sid not in case.view.rules.orders.waits:
        holds += _by_startup_leaving(case, service, since)
    return _waiting(case, service, since, holds, " before stopping:")


def is_up(view: View, service: Service | None) -> bool:
    """Return whether the guest is confirmed running, or live-migrating, under its node's current and fresh lease."""
    node = view.nodes.get(NodeName(service.node)) if service is not None else None
    if service is None or node is None or node.lease is None:
        return False
    if node.lease.incarnation != service.incarnation or not is_fresh(node.lease) or node.lease.is_unproven:
        return False
    if service.state is State.migrate:
        return service.cmd[:1] == ("migrate",)
    return service.state is State.started and bool(service.running)


def displaced(case: ResourceContext, service: Service) -> Service | None:
    """Return a stop order, which leads to a new placement, if the guest was displaced while waiting. Otherwise None."""
    if not service.waits_for or _runs_already(case, service):
        return None
    if not (why := case.unfit(service.node)):
        return None
    entry = case.order_stop(service, f"displaced while waiting to start: {service.node} {why}")
    # Keep `waits_for` so that it does not block its dependencies until the node confirms the stop.
    return msgspec.structs.replace(entry, waits_for=service.waits_for)


def _may_wait(case: ResourceContext, service: Service) -> bool:
    if not service.batch and case.sid not in case.view.rules.orders.waits:
        return False
    return not _runs_already(case, service)


def _runs_already(case: ResourceContext, service: Service) -> bool:
    """Return whether the node reports the guest as already running, for example after live migration or rearming."""
    result = case.result(service)
    return result is not None and result.state == State.request_start and result.exit_code == 0


def _since(case: ResourceContext, service: Service) -> int:
    """Return when the wait began, restarting it if the clock was set back."""
    return service.wait_since if 0 < service.wait_since <= case.now else int(case.now)


def _by_rule(case: ResourceContext, wait: StartDependency, since: int) -> WaitReason | None:
    until = since + wait.max_wait_s if wait.max_wait_s else _NEVER
    first = case.view.status.service_status.get(wait.first)
    if case.now >= until:
        return None
    if first is None and not _is_resource(case.view, wait.first):
        return None  # HA does not know whether an unmanaged guest is running
    if not _wants_running(case.view, wait.first, first) or (first is not None and first.state is State.error):
        if not wait.is_strict:
            return None
        why = f"{wait.first}, which {_describe_inactive(first)} (rule {wait.rule})"
        return WaitReason(wait.first, why, until=until, is_on_its_way=False)
    if first is None or not is_up(case.view, first):
        why = f"{wait.first}, which is {_describe_state(first)} (rule {wait.rule})"
        is_on_its_way = first is None or Remedy.make_room not in first.remedies
        return WaitReason(wait.first, why, until=until, is_on_its_way=is_on_its_way)
    ready_at = first.running_since + wait.delay_s
    if case.now < ready_at <= case.now + wait.delay_s + 1:
        why = f"{wait.first} to have run for {wait.delay_s} s (rule {wait.rule})"
        return WaitReason(wait.first, why, ready_at, until)
    return None


def _by_startup(case: ResourceContext, service: Service, since: int) -> Iterator[WaitReason]:
    """Yield a wait for each earlier guest in the batch that is not running or is still within its `up` delay."""
    until = since + STARTUP_S
    own = case.view.configs[case.sid].startup if case.sid in case.view.configs else Startup()
    for sid, startup in case.placing.batch(service.batch) if case.now < until else ():
        if startup.place >= own.place:
            return
        first = case.view.status.service_status[sid]
        if not _wants_running(case.view, sid, first) or first.state is State.error:
            continue
        if not is_up(case.view, first):
            yield WaitReason(
                sid, f"{sid}, which is {_describe_state(first)} (startup order {startup.order})", until=until
            )
        elif case.now < (ready_at := first.running_since + startup.up_s) <= case.now + startup.up_s + 1:
            yield WaitReason(sid, f"{sid} to have run for {startup.up_s} s (startup option)", ready_at, until)


def _by_startup_leaving(case: ResourceContext, service: Service, since: int) -> list[WaitReason]:
    """Return a wait for each guest on the node with a later `startup` order that has not stopped yet."""
    there: dict[str, Startup] = dict(case.placing.batch(f"{service.node}/{service.incarnation}"))
    first = stop_before(there.get(case.sid, Startup()), there)
    until = since + longest_stop_s(there[sid] for sid in first) + LEAVE_S
    if service.wait_since == since:
        # Do not shorten the deadline as guests leave: they have already used their share of the time.
        until = max(until, service.wait_until)
    services = case.view.status.service_status
    still = [sid for sid in first if services[sid].node == service.node and _is_still_there(case, sid, services[sid])]
    return [WaitReason(sid, f"{sid} stops first (startup option)", until=until) for sid in still]


def _is_still_there(case: ResourceContext, sid: str, service: Service) -> bool:
    still_there = (State.started, State.request_stop, State.relocate, State.migrate)
    return service.state in still_there and not release.has_released(case.node(service.node), sid, service)


def _followers(case: ResourceContext) -> Iterator[tuple[StartDependency, Service]]:
    for wait in case.view.rules.orders.followers.get(case.sid, ()):
        follower = case.view.status.service_status.get(wait.then)
        if follower is not None:
            yield wait, follower


def _waiting(
    case: ResourceContext, service: Service, since: int, holds: Sequence[WaitReason], what: str
) -> Service | None:
    holds = [hold for hold in holds if case.now < hold.until]
    if not holds:
        return None
    # Wait until the latest deadline, but recheck at the earliest.
    until = max(hold.until for hold in holds)
    look_at = min(min(hold.look_at, hold.until) for hold in holds)
    reason = ", ".join(hold.why for hold in holds[:3]) + (f" and {len(holds) - 3} more" if len(holds) > 3 else "")
    most = f" up to {until - since} s" if until < _NEVER else ""
    stuck = any(not hold.is_on_its_way for hold in holds)
    return msgspec.structs.replace(
        service,
        cause=f"waiting{most}{what} {reason}",
        remedies=(Remedy.wait,),
        is_stuck=stuck,
        waits_for=tuple(dict.fromkeys(hold.sid for hold in holds)),
        wait_since=since,
        wait_until=until if until < _NEVER else 0,
        retry_at=look_at if look_at < _NEVER else 0,
    )


def _wants_running(view: View, sid: Sid, service: Service | None) -> bool:
    if service is not None and is_stopping(service):
        return False
    if view.resources is None:
        return service is not None and service.request == Request.started
    resource = view.resources.get(Sid(sid))
    return resource is not None and resource.wants_running


def _is_resource(view: View, sid: Sid) -> bool:
    resource = (view.resources or {}).get(sid)
    return resource is not None and resource.request is not Request.ignored


def _describe_inactive(service: Service | None) -> str:
    if service is None:
        return "is new and not requested to start"
    return "is in state error" if service.state is State.error else f"has requested state {service.request}"


def _describe_state(service: Service | None) -> str:
    if service is None:
        return "new"
    if service.state is State.started:
        return f"not running yet on {service.node}"
    return f"in state {service.state}" + (f" on {service.node}" if service.node else "")
