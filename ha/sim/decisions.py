"""Invariants for manager decisions, checked at commit time: S6, S9, S11, S12, S14, S16 and L12.

The checks use only committed entries and avoid `ha.placement`, so that they do not share its bugs. They are pure
functions from the old and new status to violations.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass

from ha.config.resources import Resource
from ha.leases import may_fence
from ha.rules import Affinity, NodeAffinity, ResourceAffinity, Rules, StartOrder
from ha.status import AnswerState, DisarmState, ManagerStatus, NodeState, Service, State
from ha.view import View
from kvorum.ids import NodeName, Sid

# The longest retry backoff after an error. A longer remaining wait means that the clock was set back.
MAX_BACKOFF_S = 300
_NO_CAPACITY_STATES = frozenset({State.stopped, State.error})


@dataclass(frozen=True, slots=True)
class Facts:
    """Committed state other than the manager status. `places` maps each guest to the node that owns its config."""

    resources: Mapping[Sid, Resource]
    rules: Rules
    places: Mapping[str, str]
    # Memory in bytes; empty if the simulation does not model sizes.
    demands: Mapping[str, float]
    capacities: Mapping[str, float]


def broken(before: ManagerStatus, after: ManagerStatus, view: View | None, facts: Facts) -> str:
    """Return the first violation, or an empty string. `view` is the input of the decision, if known."""
    for found in _violations(before, after, view, facts):
        return found
    return ""


def _violations(before: ManagerStatus, after: ManagerStatus, view: View | None, facts: Facts) -> Iterator[str]:
    if view is not None and view.status is not before and view.status != before:
        yield f"S6: {after.master_node} based a decision on a stale status"
    yield from _answers(before, after)
    moves = list(_new_moves(before, after))
    fencing = {name for name, state in after.node_status.items() if state is NodeState.fence}
    for sid, service in moves:
        if service.state is not State.recovery and fencing & {service.node, service.target}:
            yield f"S9: {sid} moves from {service.node} to {service.target}, but {sorted(fencing)} are fenced"
        if is_disarmed(before):
            yield f"S16: {sid} is sent to {service.target} while HA is disarmed"
        yield from _rules(sid, service, after, facts)
    if view is not None:
        yield from _recovered(before, after, view)
        yield from _capacity_violations({sid for sid, _ in moves}, before, after, view, facts)
        yield from _priority_violations(moves, before, after, view, facts)
    for sid, held in before.service_status.items():
        if held.state is State.error:
            lease = view.nodes[NodeName(held.node)].lease if view is not None and held.node else None
            if lease is None or not (lease.is_fenced or may_fence(lease)):
                yield from _error(sid, held, after, facts)


def _recovered(before: ManagerStatus, after: ManagerStatus, view: View) -> Iterator[str]:
    """Check that a guest is recovered from a member only after that node was fenced or answered the command."""
    for sid, service in after.service_status.items():
        held = before.service_status.get(sid)
        node = view.nodes.get(NodeName(held.node)) if held is not None else None
        if held is None or node is None or held.state is State.recovery or service.state is not State.recovery:
            continue
        is_fenced = node.lease is not None and node.lease.is_fenced
        if not is_fenced and held.uid not in node.lrm.results:
            yield f"S3: {sid} is recovered from {held.node}, which is not fenced and has not answered"


def is_disarmed(status: ManagerStatus) -> bool:
    return status.disarm is not None and status.disarm.state is DisarmState.disarmed


def _new_moves(before: ManagerStatus, after: ManagerStatus) -> Iterator[tuple[str, Service]]:
    """Yield the guests that have a new target in this status."""
    for sid, service in after.service_status.items():
        held = before.service_status.get(sid)
        is_move = service.cmd[:1] in (("migrate",), ("relocate",)) or service.state is State.recovery
        if held is not service and is_move and service.target and (held is None or held.target != service.target):
            yield sid, service


def _answers(before: ManagerStatus, after: ManagerStatus) -> Iterator[str]:
    """Check that each command is processed once: final answers never change, and nothing is accepted twice."""
    for id_, answer in after.answers.items():
        known = before.answers.get(id_)
        if known is None or known.version != answer.version or known == answer:
            continue
        if known.state is not AnswerState.accepted or answer.state is AnswerState.accepted:
            yield f"S6: command {id_}, {answer.command!r}, was processed twice: {known.state}, then {answer.state}"


def _rules(sid: str, service: Service, after: ManagerStatus, facts: Facts) -> Iterator[str]:
    resource = facts.resources.get(Sid(sid))
    if resource is None or not resource.wants_running:
        return
    for rule in facts.rules:
        if not rule.is_strict or sid not in rule.resources:
            continue
        if isinstance(rule, NodeAffinity) and service.target not in rule.nodes:
            yield f"S11: {sid} is sent to {service.target}, violating rule {rule.id}"
        if isinstance(rule, ResourceAffinity) and rule.affinity is Affinity.negative:
            for other in sorted(rule.resources - {Sid(sid)} - _waiting_for({sid}, after)):
                held = after.service_status.get(other)
                if held is None or other not in facts.resources:
                    continue
                if service.target in occupied_nodes(held):
                    yield f"S11: {sid} is sent to {service.target}, which hosts {other}, violating rule {rule.id}"


def _waiting_for(sids: Collection[str], status: ManagerStatus) -> set[Sid]:
    """Return the guests that wait, directly or transitively, for one of `sids` to start.

    They are not running, so they do not block its placement.
    """
    found = set(sids)
    while more := {
        sid
        for sid, service in status.service_status.items()
        if service.state in (State.request_start, State.request_stop)
        and sid not in found and not found.isdisjoint(service.waits_for)
    }:  # fmt: skip
        found |= more
    return {Sid(sid) for sid in found - set(sids)}


def occupied_nodes(service: Service) -> frozenset[str]:
    """Return the nodes on which the guest uses capacity, including both ends of a move."""
    if service.state in _NO_CAPACITY_STATES:
        return frozenset()
    places = {service.target} if service.state is State.recovery else {service.node, service.target}
    return frozenset(places - {""})


def _capacity_violations(
    chosen: set[str], before: ManagerStatus, after: ManagerStatus, view: View, facts: Facts
) -> Iterator[str]:
    """Check that each newly placed guest fits next to the node's existing guests and other arrivals.

    Guests that stay in place are not checked. A guest that waited for dependencies is checked when it starts.
    """
    limit = view.options.policy.memory_limit
    if limit <= 0:
        return
    fresh: dict[str, list[str]] = {}
    for sid, service in after.service_status.items():
        held, resource = before.service_status.get(sid), facts.resources.get(Sid(sid))
        if resource is None or not resource.wants_running:
            continue  # it will not run, so it needs no memory
        if sid in chosen:
            fresh.setdefault(service.target, []).append(sid)
        elif held is not None and (_starts_in_place(held, service) or _has_waited(held, service, view)):
            fresh.setdefault(service.node, []).append(sid)
    for node, sids in fresh.items():
        if not (capacity := facts.capacities.get(node, 0.0)):
            continue
        there = [
            sid
            for sid, service in after.service_status.items()
            if node in occupied_nodes(service)
            and (sid in sids or (sid in before.service_status and node in occupied_nodes(before.service_status[sid])))
        ]
        if crowd := _overcommitted(sids, there, after, facts.demands, capacity * limit * (1 + 1e-9)):
            used = sum(facts.demands.get(sid, 0.0) for sid in crowd)
            yield (
                f"S12: {', '.join(sids)} placed on {node}, where {', '.join(crowd)} may use {used / capacity:.0%} "
                "of the memory"
            )


def _overcommitted(
    sids: Collection[str], there: Collection[str], after: ManagerStatus, demands: Mapping[str, float], most: float
) -> list[str]:
    """Return guests that together exceed `most`, or an empty list if all of `sids` fit among `there`.

    The guests were placed in an unknown order. Each had to fit next to all guests placed before it, except those that
    wait for it, which are not running and are checked again when they start (`_has_waited`). So all guests that may run
    fit together in any order, and a waiting guest keeps its reservation against all but its dependencies.

    The search runs backwards: any guest that fits next to all remaining ones may have been placed last, and removing it
    only frees memory for the others.
    """
    left = set(sids)
    while left:
        present = [sid for sid in there if sid in left or sid not in sids]
        beside = {sid: [one for one in present if one not in _waiting_for({sid}, after)] for sid in sorted(left)}
        last = {sid for sid, ones in beside.items() if sum(demands.get(one, 0.0) for one in ones) <= most}
        if not last:
            return next(iter(beside.values()))
        left -= last
    return []


def _priority_violations(
    moves: list[tuple[str, Service]], before: ManagerStatus, after: ManagerStatus, view: View, facts: Facts
) -> Iterator[str]:
    """Check L12: a recovery does not take capacity that a higher-priority guest is waiting for."""
    limit = view.options.policy.memory_limit
    if limit <= 0:
        return
    # Skip guests whose placement depends on more than capacity, and start orders, in which priority is inherited.
    ruled = {sid for rule in facts.rules if rule.is_strict for sid in rule.resources}
    ruled |= {sid for rule in facts.rules if isinstance(rule, StartOrder) for sid in (*rule.resources, *rule.after)}
    waiting = [
        (sid, service)
        for sid, service in after.service_status.items()
        if service.state is State.recovery and not service.target and not service.failed_nodes
        and sid not in ruled
        and facts.places.get(sid) == service.node and not view.configs[Sid(sid)].lock
    ]  # fmt: skip
    for sid, service in moves:
        own, node = facts.resources.get(Sid(sid)), view.nodes.get(NodeName(service.target))
        if service.state is not State.recovery or own is None or node is None or sid in ruled:
            continue
        used = sum(
            facts.demands.get(other, 0.0)
            for other, one in after.service_status.items()
            if service.target in occupied_nodes(one)
        )
        free = facts.capacities.get(service.target, float("inf")) * limit - used + facts.demands.get(sid, 0.0)
        for other, _ in waiting:
            rival = facts.resources.get(Sid(other))
            is_first = rival is not None and rival.wants_running and rival.priority > own.priority
            if is_first and facts.demands.get(other, 0.0) <= free and other in node.lrm.tracked:
                yield f"L12: {sid} took capacity on {service.target} that the higher-priority {other} is waiting for"


def _starts_in_place(held: Service, service: Service) -> bool:
    """Return whether a guest that was not running is being started on the node that owns its config."""
    if service.state not in (State.request_start, State.started) or held.uid == service.uid:
        return False
    if held.state is State.migrate:
        return not held.cmd and service.node != held.node  # the config was moved by hand
    return held.state is State.stopped or (held.state is State.recovery and not held.target)


def _has_waited(held: Service, service: Service, view: View) -> bool:
    """Return whether a guest is starting after waiting for dependencies, which may have taken its capacity.

    A guest that was already running does not count.
    """
    if held.state is not State.request_start or not held.waits_for or service.state is not State.started:
        return False
    node = view.nodes.get(NodeName(held.node))
    result = node.lrm.results.get(held.uid) if node is not None else None
    return result is None or result.state != State.request_start or result.exit_code != 0


def _error(sid: str, held: Service, after: ManagerStatus, facts: Facts) -> Iterator[str]:
    """Check that a guest leaves the error state only after its backoff, or when disabled, ignored, moved or fenced."""
    service = after.service_status.get(sid)
    resource = facts.resources.get(Sid(sid))
    if service is None or service.state in (State.error, State.fence) or resource is None:
        return
    is_over = after.timestamp >= held.retry_at or after.timestamp < held.retry_at - MAX_BACKOFF_S
    is_elsewhere = facts.places.get(sid, "") != held.node
    if not (str(resource.request) in ("disabled", "ignored") or is_elsewhere or (is_over and held.retry_at)):
        yield f"S14: {sid} went from error to {service.state} before its backoff expired, without being disabled"
