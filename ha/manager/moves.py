"""Planned guest moves, for operator commands, maintenance, rules, failback and balancing. Pure.

`migrate` orders the owner to live-migrate the guest; the agents move the config at switchover. `relocate` orders it to
stop the guest, after which the manager moves the config and starts it. In both cases the target gets an order only
after the source has released the guest. Fencing either node at any point leaves one owner: the node with the config.
"""

import math
from collections.abc import Collection, Mapping

import msgspec

from ha.placement import Choice, Preference
from ha.status import CONFIG_RETURNED, IF_IDLE, Mode, Remedy, Service, State
from ha.view import View
from kvorum.ids import NodeName, Sid

from . import start_order
from .resource_context import ResourceContext, backoff_s, in_batch

MOVE_RETRY_FIRST_S = 30
MOVE_RETRY_MAX_S = 600

# How long initial placement waits for all ready nodes to guard a new resource.
INITIAL_PLACEMENT_S = 5

MIGRATE, RELOCATE = "migrate", "relocate"


def begin(case: ResourceContext, service: Service, verb: str, target: str, cause: str, *, command: str = "") -> Service:
    """Start moving a guest that is stopped or on a ready node. Containers are relocated instead of live-migrated."""
    live = verb == MIGRATE and case.can_migrate and service.state is State.started
    if service.state is State.stopped:
        entry = case.transition(service, State.relocate, cause, target=target)
        return msgspec.structs.replace(entry, cmd=(RELOCATE, target), command=command)
    entry = case.order(
        service,
        State.migrate if live else State.relocate,
        cause,
        target=target,
        cmd=(MIGRATE if live else RELOCATE, target),
        command=command,
    )
    if not live:
        return entry
    member = case.node(target)
    return msgspec.structs.replace(entry, carried_to=target, carried_uid=member.uid if member is not None else "")


def restart_obstacle(case: ResourceContext, service: Service, verb: str = MIGRATE) -> str:
    """Return why a move would leave the guest off, or one on its node that must follow it. Empty if it would not."""
    for sid in case.placing.group(case.sid):
        member = service if sid == case.sid else case.view.status.service_status.get(sid)
        is_live = verb == MIGRATE and sid.startswith("vm:")
        if is_live or member is None or (member.state, member.node) != (State.started, service.node):
            continue
        if why := start_order.endless_wait(case, sid):
            return f"after its shutdown, {sid} would wait for {why}"
    return ""


def rule_conflict(
    view: View, services: Mapping[str, Service], sid: str, target: str, together: Collection[str] = ()
) -> str:
    """Return why a strict rule keeps the guest off `target`, or an empty string. The guests in `together` move too."""
    terms = view.rules.terms(Sid(sid))
    if terms.allowed is not None and NodeName(target) not in terms.allowed:
        return f"{sid} may not run on {target}: {', '.join(terms.allowed_by)}"
    for other, rule in terms.apart.items():
        held = services.get(other)
        is_there = held is not None and held.state is not State.stopped and target in (held.node, held.target)
        if is_there and other not in together:
            return f"{other} is on {target}, and rule {rule} keeps them apart"
    return ""


def running_cause(node: str) -> str:
    return f"running on {node}"


def locked_cause(lock: str) -> str:
    return f"the guest is locked ({lock}); HA continues when the task finishes or the stale lock is removed"


def give_up(case: ResourceContext, service: Service, lock: str) -> Service:
    """Mark a disabled, released guest as stopped without waiting to move its locked config."""
    return case.transition(
        service, State.stopped, f"disabled; it stays on {service.node} because it is locked ({lock})"
    )


def while_running(case: ResourceContext, service: Service) -> Service:
    """Return the next entry for a healthy guest, moving it if draining, rules or failback require that."""
    here = service.node
    if not case.is_ready(here):
        # The node's renewal is late and the guest's state unknown. This may be brief, so change nothing.
        return service
    if case.mode(here) is not Mode.active:
        return drain(case, service)
    if service.maintenance_node and (service.maintenance_node == here or case.node(service.maintenance_node) is None):
        # The guest has returned, or its former node was removed. A new node with that name is a different machine.
        service = msgspec.structs.replace(service, maintenance_node="")
    if case.view.status.disarm is not None:
        return case.explain(service, f"running on {here}; moves are suspended while HA is being disarmed", Remedy.wait)
    if case.placing.is_free(case.sid) and not service.maintenance_node:
        return case.explain(service, running_cause(here))
    choice = case.choose(Preference.none, current=here, maintenance_node=_failback_node(case, service), is_live=True)
    if not choice.node:
        return case.explain(
            service, f"running on {here} in violation of the rules: {choice.why}", Remedy.make_room, Remedy.wait
        )
    if choice.node == here:
        return case.explain(service, running_cause(here))
    if waits := _waits(case, service, f"{choice.node} is preferred"):
        return waits
    return begin(case, service, MIGRATE, choice.node, f"{choice.node} is preferred: {choice.why}")


def _failback_node(case: ResourceContext, service: Service) -> str:
    """Return the node to return to after maintenance, or an empty string.

    An affinity group returns only if all members can. Otherwise the rule would pull the moved ones back.
    """
    former, resources = service.maintenance_node, case.view.resources or {}
    for sid in case.placing.group(case.sid) if former else ():
        one, resource = case.view.status.service_status.get(sid), resources.get(sid)
        if one is None or resource is None or one.state in (State.stopped, State.error):
            continue
        is_held = sid != case.sid and bool(case.view.configs[sid].lock if sid in case.view.configs else "")
        if is_held or not resource.failback or former not in (one.maintenance_node, one.node, one.target):
            return ""
    return former


def drain(case: ResourceContext, service: Service) -> Service:
    """Move a guest off a node that is being drained.

    If it cannot move, it stays with an explanation until it can or shuts down.
    """
    here = service.node
    is_going_down = case.mode(here) is Mode.shutdown
    is_live = service.state is State.started and not is_going_down
    choice = case.choose(current=here, avoid=(here,), is_live=is_live)
    if is_going_down:
        if stays := start_order.held_leave(case, service):
            return stays
        return in_batch(service, begin(case, service, RELOCATE, choice.node, f"{here} is shutting down; {choice.why}"))
    if not choice.node:
        return case.explain(
            service,
            f"{_describe_state(service)}; it must leave {here} but cannot move: {choice.why}",
            Remedy.make_room,
            Remedy.wait,
        )
    is_maintenance = case.mode(here) is not Mode.active
    why = f"leaving {here}{' for maintenance' if is_maintenance else ', which was fenced from its storage'}"
    if waits := _waits(case, service, why):
        return waits
    # Guests do not return after storage fencing, because nothing signals that access is permanently restored.
    former = service.maintenance_node or (here if is_maintenance else "")
    entry = msgspec.structs.replace(service, maintenance_node=former)
    cause = f"{why}; {choice.why}"
    if not is_live and must_leave_live(case, service):
        # Only its node knows whether it is already running, for example if it was just added to HA.
        return case.order(entry, State.relocate, cause, target=choice.node, cmd=(RELOCATE, choice.node, IF_IDLE))
    return begin(case, entry, MIGRATE, choice.node, cause)


def must_leave_live(case: ResourceContext, service: Service) -> bool:
    """Return whether the guest is a VM on a node in maintenance, which must not be stopped to move it."""
    return case.can_migrate and case.mode(service.node) is Mode.maintenance and not case.is_unregistered(service.node)


def choose_start_node(case: ResourceContext, service: Service, place: str) -> Choice:
    """Choose the node for starting a stopped guest: `place`, unless rules, capacity or the start policy say otherwise."""
    if case.placing.rebalances_on_start:
        choice = case.choose(is_new=True)
    else:
        choice = case.choose(Preference.none, current=place, is_new=True, is_idle=True)
    if choice.node:
        return choice
    # No node is available. Wait for the node that has the config, if rules and capacity allow it.
    is_full = bool(case.placing.lacks_capacity(case.sid, place, is_new=True))
    return Choice(place, choice.why) if case.placing.is_allowed(case.sid, place) and not is_full else choice


def initial_placement(case: ResourceContext, service: Service) -> Service:
    """Place a new HA resource under `ha-rebalance-on-start`: start it in place, relocate it, or wait for nodes to guard
    it.

    Only its own node knows whether it is running or starting, so the config moves only after that node reports it idle.
    A running guest is never stopped here; it is left to the balancer.
    """
    # Until its entry is committed, the scheduler counts it as an unmanaged guest.
    is_unknown = case.sid not in case.view.status.service_status
    if is_unknown or (case.placing.exclusions(case.sid) and case.is_waiting(service.retry_at, INITIAL_PLACEMENT_S)):
        return case.explain(service, "waiting for all nodes to guard it before placement", Remedy.wait)
    stays = msgspec.structs.replace(service, is_new=False, retry_at=0)
    if case.held_by(service):
        return stays
    choice = case.choose(current=service.node, is_new=True, is_idle=True)
    if choice.node in ("", service.node):
        return stays
    cause = f"starting on {choice.node} unless already running on {service.node}; {choice.why}"
    return case.order(service, State.relocate, cause, target=choice.node, cmd=(RELOCATE, choice.node, IF_IDLE))


def migrate(case: ResourceContext, service: Service) -> Service:
    place = case.place()
    if not place:
        return case.explain(service, "config file is missing", Remedy.disable)
    if how := case.released(service):
        if not service.cmd:
            # Keep the backoff after a release-only order, which may follow a failed move.
            return order_on_config_node(case, service, place, how)
        entry = msgspec.structs.replace(service, moves_failed=0, move_after=0, move_error="")
        return case.order_as_requested(entry, f"moved to {place}; {how}", node=place)
    if place == service.node:
        if service.cmd:
            return _migration_pending(case, service)
        return case.order_as_requested(service, f"config file is back on {place}")
    if service.cmd and place == service.target:
        service = case.explain(
            service, f"moved to {place}; waiting for {service.node} to release the guest", Remedy.wait
        )
    elif place != service.target:
        return case.order_release(service, place)
    if case.is_lost(service):
        return case.transition(service, State.fence, case.silence(service), remedies=(Remedy.wait,))
    return case.explain_no_lease(service) if case.is_released(service.node) else service


def _migration_pending(case: ResourceContext, service: Service) -> Service:
    """Handle a migration whose config is still on the source, because it is in progress or has failed."""
    if gone := case.elsewhere_or_lost(service):
        return gone
    if not case.matches_incarnation(service):
        return case.order_as_requested(service, f"migration was interrupted: {service.node} has a new lease")
    result = case.result(service)
    if result is not None and result.exit_code == CONFIG_RETURNED:
        return case.order_target_release(_with_migration_target(service), service.node)
    if result is not None and result.exit_code != 0:
        entry = msgspec.structs.replace(failed(case, service), move_error=result.cause)
        if _is_of_old_version(case, service):
            # Older LRMs also report failure if the guest migrated and only its config was moved back.
            return case.order_target_release(_with_migration_target(entry), service.node)
        # A failed migration leaves no copy on the target.
        since = entry.running_since or math.ceil(case.now)
        entry = msgspec.structs.replace(entry, carried_to="", carried_uid="", running_since=since)
        return case.order_as_requested(entry, f"it stays on {service.node}: {result.cause or 'the migration failed'}")
    return case.explain_no_lease(service) if case.is_released(service.node) else service


def _with_migration_target(service: Service) -> Service:
    """Fill in `carried_to` from `target` for orders that predate the field."""
    return msgspec.structs.replace(service, carried_to=service.carried_to or service.target)


def _is_of_old_version(case: ResourceContext, service: Service) -> bool:
    """Return whether the node runs an older LRM, recognised by the missing member UUID in its status."""
    node = case.node(service.node)
    return node is None or not node.lrm.uid


def failed(case: ResourceContext, service: Service) -> Service:
    """Record a failed move and delay the next automatic attempt."""
    delay_s = backoff_s(service.moves_failed, first_s=MOVE_RETRY_FIRST_S, longest_s=MOVE_RETRY_MAX_S)
    return msgspec.structs.replace(service, moves_failed=service.moves_failed + 1, move_after=int(case.now) + delay_s)


def relocate(case: ResourceContext, service: Service) -> Service:
    place = case.place()
    if not place:
        return case.explain(service, "config file is missing", Remedy.disable)
    if how := case.released(service):
        if place != service.node:
            entry = msgspec.structs.replace(service, moves_failed=0, move_after=0, move_error="")
            return order_on_config_node(case, entry, place, how)
        if lock := case.held_by(service):
            if case.is_given_up:
                return give_up(case, service, lock)
            return case.explain(service, locked_cause(lock), Remedy.wait, Remedy.mend)
        if case.is_open(service.target):
            return case.explain(service, f"stopped on {service.node}; moving to {service.target}", Remedy.wait)
        where = f"; {service.target} is no longer available" if service.target else ""
        return case.transition(service, State.recovery, f"stopped on {service.node}{where}")
    if gone := case.elsewhere_or_lost(service):
        return gone
    if (result := case.result(service)) is not None and result.state == State.relocate and result.exit_code != 0:
        # An `if-idle` relocation found the guest running.
        entry = case.order_as_requested(service, f"it stays on {service.node}: {result.cause}")
        if entry.state is State.request_start and must_leave_live(case, service) and case.matches_incarnation(service):
            return msgspec.structs.replace(entry, running_since=math.ceil(case.now))
        return entry
    if case.is_ready(service.node) and not case.matches_incarnation(service):
        if not service.target:
            return order_on_config_node(case, service, place)
        return case.order_as_requested(service, f"relocation was interrupted: {service.node} has a new lease")
    return case.explain_no_lease(service) if case.is_released(service.node) else service


def order_on_config_node(case: ResourceContext, service: Service, place: str, how: str = "") -> Service:
    """Assign a released guest to the node that now has its config.

    A manual move bypasses rule and capacity checks. If they fail, the guest is placed again, unless it already runs
    there, for example after a live migration outside HA. Only that node knows, so it gets an `if-idle` order.
    """
    if case.wants_running(service) and (why := case.unfit(place)):
        cause = f"config file is on {place}, which {why}"
        return case.order(service, State.relocate, cause, node=place, cmd=(RELOCATE, "", IF_IDLE))
    reason = f"config file is on {place}" + (f"; {how}" if how else "")
    return case.order_as_requested(service, reason, node=place)


def _describe_state(service: Service) -> str:
    return running_cause(service.node) if service.state is State.started else "waiting to start"


def _waits(case: ResourceContext, service: Service, what: str) -> Service | None:
    if lock := case.held_by(service):
        return case.explain(
            service, f"{_describe_state(service)}; {what}, but {locked_cause(lock)}", Remedy.wait, Remedy.mend
        )
    if why := restart_obstacle(case, service):
        cause = f"{_describe_state(service)}; {what}, but it cannot move: {why}"
        return case.explain(service, cause, Remedy.make_room, Remedy.wait)
    if not case.is_waiting(service.move_after, MOVE_RETRY_MAX_S):
        return None
    return case.explain(
        service,
        f"{_describe_state(service)}; {what}, but the last move failed ({service.moves_failed} so far)"
        + (f": {service.move_error}" if service.move_error else ""),
        Remedy.wait,
        Remedy.mend,
    )
