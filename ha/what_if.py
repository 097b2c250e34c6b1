"""What-if analysis: predicts how HA reacts if nodes fail or enter maintenance. Pure.

`play` runs `ha.manager.decide` repeatedly on the current view, assuming that every action and order succeeds
immediately. All placement decisions and explanations come from the real manager, so the prediction holds unless the
cluster changes first.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace

import msgspec

from kvorum.ids import NodeName, Sid

from .leases import is_fresh
from .manager import FenceLease, MoveConfig, decide
from .status import IF_IDLE, RELEASING_STATES, AnswerState, ManagerStatus, Remedy, Result, Service, State
from .view import Command, Node, View

# Enough for the longest sequence (fence, recovery, move, order), repeated for a guest that retries elsewhere.
MAX_ROUNDS = 16
# Maximum number of clock jumps to the next start-order delay or deadline.
MAX_WAITS = 100
# Estimated time from lease expiry to a running guest: four commits, one per manager round, plus the start.
RECOVERY_S = 2.0
PLAN_ID = "plan"


@dataclass(frozen=True, slots=True)
class GuestPrediction:
    """Prediction for one guest. `node` is its current node; `target` is empty if it would not move or could not start."""

    sid: Sid
    node: str
    target: str
    state: State
    cause: str
    remedies: tuple[Remedy, ...] = ()
    # The guests that must start first, and the extra time added by delays and deadlines.
    waits_for: tuple[str, ...] = ()
    later_s: float = 0.0
    # True if a guest in `waits_for` will not start without operator action.
    is_stuck: bool = False


@dataclass(frozen=True, slots=True)
class WhatIfResult:
    """Simulation result: the final view, the reason for each move, and each waiting guest's dependencies and delay."""

    end: View
    causes: Mapping[Sid, str]
    waited: Mapping[Sid, tuple[tuple[str, ...], float]]


@dataclass(frozen=True, slots=True)
class DrainRejection:
    """The reason why the manager would reject the request."""

    cause: str


def if_killed(view: View, killed: Collection[NodeName], now: float) -> tuple[GuestPrediction, ...]:
    """Predict what happens to the guests of the `killed` nodes. The remaining nodes must have quorum."""
    held = {Sid(sid): service for sid, service in view.status.service_status.items() if service.node in killed}
    nodes = {name: _dead(node) if name in killed else node for name, node in view.nodes.items()}
    played = simulate_rounds(_with_all_guarded(replace(view, nodes=nodes, commands=())), now)
    return tuple(_prediction(sid, held[sid], played, killed) for sid in sorted(held))


def if_drained(view: View, node: NodeName, now: float) -> tuple[GuestPrediction, ...] | DrainRejection:
    """Predict what happens to a node's guests if it enters maintenance now."""
    command = Command(PLAN_ID, 1, f"enable-node-maintenance {node}")
    played = simulate_rounds(_with_all_guarded(replace(view, commands=(command,))), now)
    answer = played.end.status.answers.get(PLAN_ID)
    if answer is not None and answer.state is AnswerState.refused:
        return DrainRejection(answer.cause)
    held = {Sid(sid): service for sid, service in view.status.service_status.items() if service.node == node}
    return tuple(_prediction(sid, held[sid], played, (node,)) for sid in sorted(held))


def simulate_rounds(view: View, now: float) -> WhatIfResult:
    """Simulate manager rounds until nothing changes. Time advances only to skip start-order waits."""
    view = replace(view, is_leader=True, is_quorate=True)
    causes: dict[Sid, str] = {}
    targets: dict[Sid, str] = {}
    waited: dict[Sid, tuple[tuple[str, ...], float]] = {}
    began, rounds = now, MAX_ROUNDS + 3 * _max_chain_length(view)
    for _ in range(MAX_WAITS):
        for _ in range(rounds):
            decision = decide(view, now)
            if decision.status is not None:
                status = decision.status
                view = replace(view, status=status, status_version=view.status_version + 1)
                _note(status, causes, targets, waited, now - began)
            after = _with_orders_completed(_with_actions_applied(view, decision.actions))
            if decision.status is None and after == view:
                break
            view = after
        moments = [
            float(service.retry_at)
            for service in view.status.service_status.values()
            if service.waits_for and service.retry_at > now
        ]
        if not moments:
            break
        now = min(moments)
    return WhatIfResult(view, causes, waited)


def _max_chain_length(view: View) -> int:
    """Return an upper bound on the length of a chain of start dependencies."""
    places = {config.startup.place for config in view.configs.values()}
    return max(view.rules.orders.depth.values(), default=0) + len(places) - 1 if places else 0


def _note(
    status: ManagerStatus,
    causes: dict[Sid, str],
    targets: dict[Sid, str],
    waited: dict[Sid, tuple[tuple[str, ...], float]],
    later_s: float,
) -> None:
    for name, service in status.service_status.items():
        sid = Sid(name)
        # Keep the first cause for each target. Later ones only report progress.
        if service.target and targets.get(sid) != service.target:
            targets[sid], causes[sid] = service.target, service.cause
        if service.waits_for:
            known = waited[sid][0] if sid in waited else ()
            waited[sid] = (tuple(dict.fromkeys((*known, *service.waits_for))), later_s)
        elif sid in waited and not service.running and service.state is State.started:
            waited[sid] = (waited[sid][0], later_s)


def starts_after_s(view: View, killed: Collection[NodeName]) -> float:
    """Estimate the seconds until these nodes' guests start elsewhere. Negative if none of the nodes holds a lease."""
    waits = [
        node.lease.terms.takeover_after_s
        for name, node in view.nodes.items()
        if name in killed and node.lease is not None and not node.lease.is_released
    ]
    return max(waits) + RECOVERY_S if waits else -1.0


def unmanaged(view: View, nodes: Collection[NodeName]) -> Sequence[Sid]:
    """Return the guests on these nodes that HA does not manage."""
    return sorted(
        sid for sid, config in view.configs.items() if config.node in nodes and sid not in view.status.service_status
    )


def _dead(node: Node) -> Node:
    """Return a copy of the node with an expired lease."""
    if node.lease is None or node.lease.is_released or node.lease.is_fenced:
        return node
    return replace(node, lease=replace(node.lease, age_s=node.lease.terms.takeover_after_s + 1.0, slot=None))


def _prediction(sid: Sid, before: Service, played: WhatIfResult, nodes: Collection[NodeName]) -> GuestPrediction:
    service = played.end.status.service_status.get(sid)
    if service is None:
        return GuestPrediction(sid, before.node, "", State.stopped, "no longer an HA resource")
    is_elsewhere = service.node not in nodes and service.state is not State.recovery
    waits_for, later_s = played.waited.get(sid, ((), 0.0))
    if service.state is State.request_start and service.waits_for:
        # The guest has a node but is blocked by a start dependency.
        return GuestPrediction(
            sid, before.node, "", service.state, service.cause, service.remedies, service.waits_for,
            is_stuck=service.is_stuck,
        )  # fmt: skip
    cause = played.causes.get(sid, service.cause) if is_elsewhere else service.cause
    target = service.node if is_elsewhere else ""
    return GuestPrediction(sid, before.node, target, service.state, cause, service.remedies, waits_for, later_s)


def _with_all_guarded(view: View) -> View:
    """Return the view after every live node has begun to guard the newest resources, which takes it one round."""
    every = tuple(sorted(view.status.service_status))
    nodes = dict(view.nodes)
    for name, node in view.nodes.items():
        if node.lease is not None and is_fresh(node.lease):
            nodes[name] = replace(node, lrm=msgspec.structs.replace(node.lrm, tracked=every))
    return replace(view, nodes=nodes)


def _with_actions_applied(view: View, actions: Collection[object]) -> View:
    nodes, configs = dict(view.nodes), dict(view.configs)
    for action in actions:
        match action:
            case FenceLease(node=name) if name in nodes:
                lease = nodes[name].lease
                assert lease is not None
                nodes[name] = replace(nodes[name], lease=replace(lease, is_fenced=True))
            case MoveConfig(sid=sid, new_path=path):
                configs[sid] = replace(
                    configs[sid], node=NodeName(path.split("/")[1]), version=configs[sid].version + 1, lock=""
                )
    return replace(view, nodes=nodes, configs=configs)


def _with_orders_completed(view: View) -> View:
    """Return the view after every live node has completed its orders."""
    nodes, configs = dict(view.nodes), dict(view.configs)
    for name, service in view.status.service_status.items():
        sid, node = Sid(name), nodes.get(NodeName(service.node))
        if node is None or node.lease is None or not is_fresh(node.lease) or not service.uid:
            continue
        if service.uid in node.lrm.results or service.incarnation != node.lrm.incarnation:
            continue
        # A VM that arrived live reports that it runs, and so skips its start order.
        has_arrived = service.state is State.request_start and service.waits_for and service.running_since
        if service.state is not State.started and service.state not in RELEASING_STATES and not has_arrived:
            continue
        if service.state is State.migrate and service.cmd and sid in configs and configs[sid].node == service.node:
            configs[sid] = replace(configs[sid], node=NodeName(service.target), version=configs[sid].version + 1)
        stays = service.cmd[2:] == (IF_IDLE,) and sid in configs and configs[sid].is_running is True
        result = Result(sid=sid, state=service.state, exit_code=int(stays))
        lrm = msgspec.structs.replace(node.lrm, results={**node.lrm.results, service.uid: result})
        nodes[node.name] = replace(node, lrm=lrm)
    return replace(view, nodes=nodes, configs=configs)
