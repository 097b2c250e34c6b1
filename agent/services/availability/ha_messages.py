"""Pure conversion between HA types and HaService messages."""

from collections.abc import Iterable, Mapping, Sequence

from agent.ha.admission import format_loss as told_loss
from agent.ha.commands import CommandStatus
from agent.ha.explain import fence_in, format_remedy, remedies, stuck_remedies
from agent.ha.status import HaSnapshot
from agent.store import ha_resources
from ha.config.resources import sid_of
from ha.failover_capacity import CapacityReport
from ha.fencing.self_tests import SelfTestResult
from ha.keeper.incidents import format_incident
from ha.leases import Profile
from ha.rules import Affinity, Conflict, NodeAffinity, ResourceAffinity, Rule, StartOrder
from ha.rules.parser import DEFAULT_WEIGHT
from ha.status import NodeState, Service, State
from ha.view import Node
from ha.what_if import GuestPrediction
from kvorum.config import Section
from kvorum.errors import ConfigError, InvalidInput
from kvorum.ids import Sid, node_resource, parse_node_name, parse_sid
from kvorum.v1 import ha_pb2 as pb

_REQUESTS = {
    "started": pb.HA_REQUEST_STATE_STARTED,
    "stopped": pb.HA_REQUEST_STATE_STOPPED,
    "disabled": pb.HA_REQUEST_STATE_DISABLED,
    "ignored": pb.HA_REQUEST_STATE_IGNORED,
}
_NODE_AFFINITY, _RESOURCE_AFFINITY, _START_ORDER = "node-affinity", "resource-affinity", "start-order"

_DEFAULTED = ("max_restart", "max_relocate", "failback")

MAX_LOSSES = 20

# Resources


def resource_message(section: Section, service: Service | None, place: str, now: float) -> pb.HaResource:
    """Build the API message for an HA resource.

    `place` is the node that owns the guest's config, or empty if the guest does not exist. `now` is a Unix time.
    """
    sid = sid_of(section)
    resource = pb.HaResource(
        sid=sid,
        request_state=_REQUESTS.get(ha_resources.request_state(section), pb.HA_REQUEST_STATE_UNSPECIFIED),
        comment=section.get("comment", ""),
        group=section.get("group"),
        node=_node(place),
        failback=_flag(section, "failback"),
        max_restart=_number(section, "max_restart"),
        max_relocate=_number(section, "max_relocate"),
        priority=_number(section, "priority", 0),
        defaults=[key for key in _DEFAULTED if key not in section],
        retry_in_seconds=-1.0,
        waits_at_most_seconds=-1.0,
    )
    if service is not None:
        resource.state = service.state
        resource.cause = service.cause
        resource.move_blocked = service.is_move_blocked
        resource.target = _node(service.target)
        resource.remedies.extend(remedies(service, sid))
        until = max(service.retry_at, service.move_after)
        resource.retry_in_seconds = until - now if until > now else -1.0
        resource.waits_for.extend(service.waits_for)
        resource.waits_at_most_seconds = service.wait_until - now if service.wait_until > now else -1.0
    elif not place:
        resource.cause = "there is no such guest"
    return resource


def request_of(resource: pb.HaResource) -> str | None:
    """Return the requested state as written in the config file, or None if unspecified."""
    return next((state for state, number in _REQUESTS.items() if number == resource.request_state), None)


def entries_of(resource: pb.HaResource) -> dict[str, str]:
    """Return the resource's limits, priority, failback flag and group as config file entries."""
    entries: dict[str, str] = {}
    for key in ("max_restart", "max_relocate", "priority"):
        if resource.HasField(key):
            entries[key] = str(getattr(resource, key))
    if resource.HasField("failback"):
        entries["failback"] = "1" if resource.failback else "0"
    if resource.group:
        entries["group"] = resource.group
    return entries


def resource_edit(resource: pb.HaResource) -> ha_resources.Edit:
    """Return an edit that updates only the fields set in the message."""
    reset = tuple(key for key in _DEFAULTED if key in resource.defaults and _is_default(resource, key))
    return ha_resources.updated(
        resource.sid,
        state=request_of(resource),
        comment=resource.comment if resource.HasField("comment") else None,
        more={key: value for key, value in entries_of(resource).items() if key not in reset},
        delete=(*reset, "group") if resource.HasField("group") and not resource.group else reset,
    )


def _is_default(resource: pb.HaResource, key: str) -> bool:
    # A client that reads, changes and writes a resource sends the old `defaults` with its new value.
    return not resource.HasField(key) or int(getattr(resource, key)) == 1  # type: ignore[arg-type]


# Status


def node_message(
    snapshot: HaSnapshot, node: Node, fence_methods: Sequence[SelfTestResult] = (), now: float = 0.0
) -> pb.HaNode:
    name, lease = node.name, node.lease
    keeper = snapshot.keepers.get(name)
    is_held = lease is not None and not lease.is_released
    state = str(snapshot.view.status.node_status.get(name, NodeState.unknown))
    if lease is not None and (lease.is_fenced or lease.is_released) and state != NodeState.maintenance:
        state = "fence" if lease.is_fenced else "idle"
    return pb.HaNode(
        name=node_resource(name),
        state=state,
        lease_age_seconds=lease.age_s if lease is not None and is_held else -1.0,
        fence_in_seconds=fence_in(snapshot, name),
        takeover_after_seconds=lease.terms.takeover_after_s if lease is not None and is_held else -1.0,
        maintenance=snapshot.view.status.is_drained(name),
        mode=node.lrm.mode,
        watchdog=keeper.watchdog if keeper is not None else "",
        profile=keeper.profile if keeper is not None else "",
        fence_methods=[fence_method_message(proof, now) for proof in fence_methods],
        slot=is_held and lease is not None and lease.slot is not None,
    )


def fence_method_message(proof: SelfTestResult, now: float) -> pb.HaFenceMethod:
    ago_s = max(0.0, now - proof.proven_at) if proof.proven_at else -1.0
    return pb.HaFenceMethod(name=proof.method, proven_seconds_ago=ago_s, cause=proof.cause)


def disarm_message(snapshot: HaSnapshot, now: float) -> pb.HaDisarm | None:
    disarm = snapshot.view.status.disarm
    if disarm is None:
        return None
    return pb.HaDisarm(
        mode=disarm.mode,
        state=disarm.state,
        cause=disarm.cause,
        arms_in_seconds=max(0.0, disarm.since + disarm.for_s - now),
    )


def profile_message(profile: Profile, *, is_chosen: bool) -> pb.HaProfile:
    return pb.HaProfile(
        name=profile.name,
        tolerates_seconds=profile.tolerates_s,
        pause_after_seconds=profile.pause_after_s,
        kill_after_seconds=profile.kill_after_s,
        reset_after_seconds=profile.reset_after_s,
        takeover_after_seconds=profile.takeover_after_s,
        chosen=is_chosen,
    )


def command_message(asked: CommandStatus) -> pb.HaCommand:
    return pb.HaCommand(id=asked.id, text=asked.text, state=asked.state, cause=asked.cause)


def outcome_message(outcome: GuestPrediction) -> pb.HaOutcome:
    return pb.HaOutcome(
        sid=outcome.sid,
        node=_node(outcome.node),
        target_node=_node(outcome.target),
        state=outcome.state,
        cause=outcome.cause,
        remedies=[
            *stuck_remedies(outcome.sid, is_stuck=outcome.is_stuck),
            *(format_remedy(remedy, outcome.sid, outcome.node, outcome.state) for remedy in outcome.remedies),
        ],
        waits_for=outcome.waits_for,
        later_seconds=outcome.later_s,
    )


def reserve_message(survey: CapacityReport) -> pb.HaReserve:
    return pb.HaReserve(
        nodes=survey.size,
        survived=survey.is_survived,
        looked_at=survey.looked_at,
        every=survey.every,
        loss_count=len(survey.losses),
        losses=[
            pb.HaLoss(
                nodes=[node_resource(name) for name in loss.nodes],
                keeps_quorum=loss.keeps_quorum,
                homeless=[
                    pb.HaOutcome(sid=one.sid, node=node_resource(one.node), state=State.recovery, cause=one.why)
                    for one in loss.homeless
                ],
                message=told_loss(loss),
            )
            for loss in survey.losses[:MAX_LOSSES]
        ],
    )


def record_messages(snapshot: HaSnapshot, names: Iterable[str]) -> Sequence[pb.HaRecord]:
    found = [
        pb.HaRecord(node=node_resource(name), kind=record.kind, text=format_incident(record), time=record.time)
        for name in names
        if name in snapshot.keepers
        for record in snapshot.keepers[name].records
    ]
    return sorted(found, key=lambda record: record.time)


# Rules


def rule_message(rule: Rule) -> pb.HaRule:
    message = pb.HaRule(
        id=rule.id,
        resources=sorted(rule.resources),
        strict=rule.is_strict,
        enabled=rule.is_enabled,
        comment=rule.comment,
    )
    match rule:
        case NodeAffinity():
            message.kind = _NODE_AFFINITY
            message.weight = rule.weight
            message.nodes.update({str(name): priority for name, priority in rule.nodes.items()})
        case ResourceAffinity():
            message.kind = _RESOURCE_AFFINITY
            message.affinity = rule.affinity
            message.weight = rule.weight
        case StartOrder():
            message.kind = _START_ORDER
            message.after.extend(sorted(rule.after))
            message.delay_seconds = rule.delay_s
            if rule.deadline_s is not None:
                message.deadline_seconds = rule.deadline_s
    return message


def rule_of(message: pb.HaRule) -> Rule:
    """Convert a message to a rule. Raises InvalidInput. `Rules.with_rule` checks that it can be serialized."""
    if not message.id:
        raise InvalidInput("a rule needs a name", field="id")
    for sid in message.resources:
        parse_sid(sid, field="resources")
    resources = frozenset(Sid(sid) for sid in message.resources)
    if not resources:
        raise InvalidInput("a rule needs resources", field="resources", remedy="list resources, such as vm:100,ct:101")
    weight = message.weight or DEFAULT_WEIGHT
    match message.kind:
        case "node-affinity":
            nodes = {parse_node_name(name, field="nodes"): priority for name, priority in message.nodes.items()}
            if not nodes:
                raise InvalidInput(
                    "a node-affinity rule needs nodes", field="nodes", remedy="list nodes, such as n1:2,n2"
                )
            return NodeAffinity(message.id, resources, nodes, message.strict, message.enabled, weight, message.comment)
        case "resource-affinity":
            if message.affinity not in Affinity.__members__:
                raise InvalidInput(
                    f"invalid affinity {message.affinity!r}", field="affinity", remedy="use positive or negative"
                )
            if len(resources) < 2:
                raise InvalidInput("a resource-affinity rule needs at least two resources", field="resources")
            affinity = Affinity(message.affinity)
            return ResourceAffinity(
                message.id, resources, affinity, message.strict, message.enabled, weight, message.comment
            )
        case "start-order":
            return _start_order_of(message, resources)
    raise InvalidInput(
        f"unknown rule type {message.kind!r}",
        field="kind",
        remedy=f"use {_NODE_AFFINITY}, {_RESOURCE_AFFINITY} or {_START_ORDER}",
    )


def _start_order_of(message: pb.HaRule, resources: frozenset[Sid]) -> StartOrder:
    for sid in message.after:
        parse_sid(sid, field="after")
    after = frozenset(Sid(sid) for sid in message.after)
    if not after:
        raise InvalidInput(
            "a start-order rule needs resources to start after", field="after", remedy="list resources, such as vm:100"
        )
    deadline_s = message.deadline_seconds if message.HasField("deadline_seconds") else None
    return StartOrder(
        message.id,
        resources,
        after,
        message.delay_seconds,
        deadline_s,
        message.strict,
        message.enabled,
        message.comment,
    )


def conflict_message(conflict: Conflict) -> pb.HaConflict:
    return pb.HaConflict(rules=conflict.rules, message=str(conflict))


def _node(name: str) -> str:
    return node_resource(name) if name else ""


def _number(section: Section, key: str, default: int = 1) -> int:
    try:
        return section.get_int(key, default)
    except ConfigError:
        return default


def _flag(section: Section, key: str) -> bool:
    try:
        return section.get_bool(key, True)
    except ConfigError:
        return True


def owner_nodes(snapshot: HaSnapshot) -> Mapping[str, str]:
    return {sid: config.node for sid, config in snapshot.view.configs.items()}
