"""The resource state machine. Each state has a handler that maps an entry to the next one. Pure.

No state is terminal. A blocked entry gives the reason in `cause` and operator actions in `remedies`, and is
re-evaluated every round. The handlers for migration and relocation are in `moves`.
"""

import math
from collections.abc import Callable, Mapping

import msgspec

from ha.config.resources import Request
from ha.placement import Preference
from ha.status import Mode, Remedy, Result, Service, State

from . import moves, start_order
from .resource_context import BACKOFF_MAX_S, ResourceContext, backoff_s, in_batch, is_stopping

# Maximum transitions per resource and round. The longest chain is fence, recovery, request_start, started.
_MAX_STEPS = 8
# States that change to `freeze` while the node reboots.
_FREEZABLE = frozenset({State.request_start, State.started, State.request_stop, State.stopped})


def settle(case: ResourceContext, entry: Service | None) -> Service | None:
    """Apply transitions until the entry is stable. Return None for a new resource while HA is disarmed."""
    if case.view.status.is_disarmed:
        return rest(case, entry) if entry is not None else None
    service = entry if entry is not None else _new(case)
    if not service.node_uid and case.matches_incarnation(service) and (member := case.node(service.node)) is not None:
        # Older orders lack the member UUID. A matching name and incarnation identify the member.
        service = msgspec.structs.replace(service, node_uid=member.uid)
    if service.request != case.resource.request:
        service = msgspec.structs.replace(service, request=str(case.resource.request))
    for _ in range(_MAX_STEPS):
        following = _next(case, service)
        if following == service:
            return service
        service = following
    return service


def leave(case: ResourceContext, service: Service) -> Service | None:
    """Handle a resource that was removed from HA. Return None once its entry can be dropped.

    The entry stays while the guest could run on a node that lacks its config. Otherwise re-adding it could start a
    second copy.
    """
    place = case.place()
    if place and case.released(service) and service.carried_to not in ("", place):
        return case.order_target_release(service, place)
    # Wait for a migration in progress, because the owner is unknown until it finishes.
    is_asked = service.state in (State.migrate, State.request_stop) and case.matches_incarnation(service)
    is_carried = bool(service.carried_to) and is_asked
    if is_carried and place and case.result(service) is None and not case.is_lost(service):
        return rest(case, service) if case.view.status.is_disarmed else service
    if not place or place == service.node or case.released(service):
        return None
    if case.view.status.is_disarmed:
        return rest(case, service)
    if case.is_lost(service):
        return case.transition(service, State.fence, case.silence(service), remedies=(Remedy.wait,))
    if service.state is State.migrate and not service.cmd:
        return service
    return case.order_release(service, place)


def rest(case: ResourceContext, service: Service) -> Service:
    """Freeze an entry while HA is disarmed, keeping its order as the record of ownership."""
    if service.state in (State.freeze, State.stopped, State.error, State.fence, State.recovery):
        return service
    return case.transition(service, State.freeze, "HA is disarmed")


def _new(case: ResourceContext) -> Service:
    empty = Service(state=State.request_start, node="", uid="", incarnation=0)
    if not case.place():
        cause = f"guest {case.sid} does not exist"
        return case.transition(empty, State.error, cause, remedies=(Remedy.disable,))
    entry = case.order_as_requested(empty, "new resource", node=case.place())
    if entry.state is State.request_start and case.placing.rebalances_on_start:
        return msgspec.structs.replace(entry, is_new=True, retry_at=int(case.now) + moves.INITIAL_PLACEMENT_S)
    return entry


def _next(case: ResourceContext, service: Service) -> Service:
    if is_stopping(service) and not case.resource.wants_running:
        # The stop is now recorded in resources.cfg, so the command is no longer needed.
        service = msgspec.structs.replace(service, cmd=())
    if service.state in _FREEZABLE and case.mode(service.node) is Mode.restart and case.place() == service.node:
        return case.transition(service, State.freeze, f"frozen while {service.node} reboots")
    return _STATES[service.state](case, service)


def request_start(case: ResourceContext, service: Service) -> Service:
    if not case.wants_running(service):
        return case.order_stop(service)
    if gone := case.elsewhere_or_lost(service):
        return gone
    lease = case.lease(service.node)
    if case.is_ready(service.node) and lease is not None:
        # A running VM returns to `started` first, because only that state migrates live.
        is_running = bool(service.running_since) and case.matches_incarnation(service)
        if not case.is_open(service.node) and not (is_running and moves.must_leave_live(case, service)):
            return moves.drain(case, service)
        if service.is_new:
            service = moves.initial_placement(case, service)
            if service.is_new or service.state is not State.request_start:
                return service
        waits = _held(case, service) or start_order.displaced(case, service)
        return waits or case.order(service, State.started, _start_cause(case, service))
    if lease is None or lease.is_released:
        return case.explain_no_lease(service)
    return case.explain(
        service, f"{service.node} is not ready: it has no live lease, or does not guard it yet", Remedy.wait
    )


def _held(case: ResourceContext, service: Service) -> Service | None:
    """Return a waiting entry if start dependencies are unmet, reissuing an order from an older lease so the node can
    answer.
    """
    held = start_order.held_start(case, service)
    if held is None or case.matches_incarnation(service):
        return held
    again = msgspec.structs.replace(case.order_start(service, held.cause), wait_since=held.wait_since)
    # The guests that it waits for restart in the batch of the lost lease.
    return start_order.held_start(case, in_batch(service, again) if service.batch else again)


def _start_cause(case: ResourceContext, service: Service) -> str:
    """Return the cause for a start order, naming any dependencies whose wait timed out."""
    late = [
        sid for sid in service.waits_for if not start_order.is_up(case.view, case.view.status.service_status.get(sid))
    ]
    if not late or not 0 < service.wait_until <= case.now:
        return f"starting on {service.node}"
    return f"starting on {service.node}; timed out waiting for {', '.join(late)}"


def started(case: ResourceContext, service: Service) -> Service:
    if not case.wants_running(service):
        is_asked_for = case.resource.request is not Request.disabled and not is_stopping(service)
        held = start_order.held_stop(case, service) if is_asked_for else None
        return (case.elsewhere_or_lost(service) or held) if held else case.order_stop(service)
    if gone := case.elsewhere_or_lost(service):
        return gone
    lease = case.lease(service.node)
    if lease is not None and lease.incarnation != service.incarnation:
        if case.is_ready(service.node):
            cause = f"restarting on {service.node}, which has a new lease"
            again = in_batch(service, case.order_start(service, cause))
            if case.is_unregistered(service.node):
                return again
            return start_order.held_start(case, again) or in_batch(service, case.order(service, State.started, cause))
        return case.explain(service, f"{service.node} has a new lease but is not ready yet", Remedy.wait)
    if lease is not None and lease.is_released:
        return case.explain_no_lease(service)
    result = case.result(service)
    if result is None:
        return service
    if result.exit_code != 0:
        return start_failed(case, service, result)
    entry = msgspec.structs.replace(
        service,
        running=1,
        # Round up so that start delays are never cut short.
        running_since=service.running_since or (0 if service.running else math.ceil(case.now)),
        failed_nodes=(),
        failures=0,
        retry_at=0,
        remedies=(),
    )
    if case.mode(service.node) is not Mode.shutdown:
        # During node shutdown, keep the wait fields so that the stop-order timeout does not restart.
        entry = msgspec.structs.replace(entry, waits_for=(), wait_since=0, wait_until=0)
    return moves.while_running(case, entry)


def start_failed(case: ResourceContext, service: Service, result: Result) -> Service:
    """Handle a failed start: try up to `max_relocate` other nodes, then start over with exponential backoff."""
    failed = (*service.failed_nodes, service.node)
    why = f"failed to start on {service.node}: {result.cause or 'no reason given'}"
    if len(failed) <= case.resource.max_relocate:
        choice = case.choose(Preference.try_next, current=service.node, failed=failed, avoid=failed)
        if choice.node:
            entry = msgspec.structs.replace(service, failed_nodes=failed)
            return case.transition(entry, State.recovery, f"{why}; {choice.why}", target=choice.node)
    delay_s = backoff_s(service.failures)
    remedies = (Remedy.wait, Remedy.mend, Remedy.disable)
    entry = case.transition(service, State.error, f"{why}; retrying in {delay_s} s", remedies=remedies)
    return msgspec.structs.replace(
        entry, failed_nodes=(), failures=service.failures + 1, retry_at=int(case.now) + delay_s
    )


def request_stop(case: ResourceContext, service: Service) -> Service:
    # A new start request must wait until the stop is confirmed.
    if how := case.released(service):
        if (place := case.place()) and service.carried_to not in ("", place):
            return case.order_target_release(service, place)
        return case.transition(service, State.stopped, f"stop requested; {how}")
    if gone := case.elsewhere_or_lost(service):
        return gone
    lease = case.lease(service.node)
    if case.is_ready(service.node) and lease is not None and lease.incarnation != service.incarnation:
        return case.order_stop(service)
    return case.explain_no_lease(service) if case.is_released(service.node) else service


def stopped(case: ResourceContext, service: Service) -> Service:
    place = case.place()
    if case.wants_running(service):
        if not place:
            return case.explain(service, "config file is missing", Remedy.disable)
        if place in case.placing.exclusions(case.sid):
            # The resource was just added. Placing it now would move it away from a healthy node.
            return case.explain(service, f"waiting to start: {place} does not guard it yet", Remedy.wait)
        choice = moves.choose_start_node(case, service, place)
        if choice.node == place:
            return case.order_start(service, "start requested", node=place)
        if not choice.node:
            return case.explain(service, f"waiting to start: {choice.why}", Remedy.make_room, Remedy.wait)
        if place == service.node:
            return moves.begin(case, service, moves.RELOCATE, choice.node, f"start requested; {choice.why}")
    if place and place != service.node:
        # The guest stays stopped; only the node shown in the status follows the config.
        return case.order_stop(service, f"config file moved to {place}", node=place)
    if place and not case.is_given_up and case.is_lost(service) and not case.placing.is_drained(service.node):
        return case.transition(service, State.fence, case.silence(service), remedies=(Remedy.wait,))
    return service


def fence(case: ResourceContext, service: Service) -> Service:
    lease = case.lease(service.node)
    if how := case.released(service):
        # Only fencing guarantees that a task holding the guest's lock, such as a backup, is gone too.
        after_fence = int(lease is not None and lease.is_fenced)
        entry = in_batch(service, case.transition(service, State.recovery, how))
        return msgspec.structs.replace(entry, after_fence=after_fence)
    if not case.is_lost(service) and lease is not None:
        # The node renewed in time or has a new lease. The order goes to the same node, so the guest cannot run twice.
        return case.order_as_requested(service, f"{service.node} is responding again")
    if lease is not None and lease.is_fenced:
        return case.explain(
            service,
            f"{service.node} is fenced, but it never confirmed that it guards {case.sid}, so it may still run there; "
            f"make sure that {service.node} is off and remove it from the cluster, or bring it back",
            Remedy.revive_node,
            Remedy.remove_node,
        )
    return service


def recovery(case: ResourceContext, service: Service) -> Service:
    """Choose a live node for a released guest. Guests that should stay stopped are moved too."""
    place = case.place()
    if not place:
        return case.explain(service, "config file is missing", Remedy.disable)
    if place != service.node:
        if place == service.target:
            # This or the previous manager moved it, so its capacity there is already reserved.
            return case.order_as_requested(service, f"config file is on {place}", node=place)
        return moves.order_on_config_node(case, service, place)
    if lock := case.held_by(service):
        if case.is_given_up:
            return moves.give_up(case, service, lock)
        return case.transition(service, State.recovery, moves.locked_cause(lock), remedies=(Remedy.wait, Remedy.mend))
    if service.target and case.is_open(service.target):
        return service
    # The original node is eligible if it has returned with a new lease.
    choice = case.planned_recovery() or case.choose(
        Preference.none, current=place, failed=service.failed_nodes, is_idle=True
    )
    if not choice.node and service.failed_nodes:
        choice = case.choose(Preference.none, current=place, is_idle=True)
    if not choice.node:
        if case.is_given_up:
            return case.transition(service, State.stopped, f"disabled; {choice.why}")
        return case.transition(
            service, State.recovery, choice.why, remedies=(Remedy.wait, Remedy.make_room, Remedy.disable)
        )
    if choice.node == place:
        return case.order_as_requested(service, choice.why, node=place)
    return case.transition(
        service, State.recovery, f"recovering on another node; {choice.why}", target=choice.node,
        remedies=(Remedy.wait,),
    )  # fmt: skip


def error(case: ResourceContext, service: Service) -> Service:
    place = case.place()
    if not service.node:
        return case.order_as_requested(service, "config file now exists", node=place) if place else service
    if case.is_given_up:
        entry = msgspec.structs.replace(service, failed_nodes=(), failures=0)
        return case.order_stop(entry, "disabled, which clears the error")
    if gone := case.elsewhere_or_lost(service):
        return gone
    if not case.wants_running(service):
        # As in Proxmox VE, only `disabled` clears the error.
        return service
    if not case.is_waiting(service.retry_at, BACKOFF_MAX_S):
        if case.released(service):
            return case.transition(service, State.recovery, "retrying after a failure")
        return case.order_start(service, "retrying after a failure")
    return service


def freeze(case: ResourceContext, service: Service) -> Service:
    """Resume a frozen guest on the same node once the node has rebooted or HA is rearmed."""
    node, lease = case.node(service.node), case.lease(service.node)
    if case.mode(service.node) is Mode.restart and node is not None and case.place() == service.node:
        return case.explain(
            service, f"frozen while {service.node} reboots; it will resume there", Remedy.wait, Remedy.revive_node
        )
    if gone := case.elsewhere_or_lost(service):
        return gone
    if lease is not None and case.is_ready(service.node):
        entry = case.order_as_requested(service, f"resuming on {service.node}")
        return in_batch(service, entry) if entry.state is State.request_start else entry
    if lease is None or lease.is_released:
        return case.explain_no_lease(service)
    return case.explain(service, f"{service.node} is not ready to resume it", Remedy.wait)


def request_of(service: Service) -> Request:
    """Return the last known requested state, for use while resources.cfg is invalid."""
    return Request(service.request) if service.request in set(Request) else Request.stopped


_STATES: Mapping[State, Callable[[ResourceContext, Service], Service]] = {
    State.request_start: request_start,
    State.started: started,
    State.request_stop: request_stop,
    State.stopped: stopped,
    State.migrate: moves.migrate,
    State.relocate: moves.relocate,
    State.freeze: freeze,
    State.fence: fence,
    State.recovery: recovery,
    State.error: error,
}
