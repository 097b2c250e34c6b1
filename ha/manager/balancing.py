"""Conversion of the balancer's plan (`ha.placement.balance`) into migration orders. Pure.

Only running guests without pending operations are moved, and none while HA is disarming or disarmed.
"""

from collections.abc import Mapping

from ha.config.resources import Resource
from ha.placement.balance import BalanceHistory, balance
from ha.status import Mode, Service, State
from ha.view import View
from kvorum.ids import Sid

from . import moves
from .placing import RoundPlacement
from .resource_context import ResourceContext


def rebalance(
    view: View, now: float, resources: Mapping[Sid, Resource], placing: RoundPlacement, services: Mapping[str, Service]
) -> tuple[dict[str, Service], BalanceHistory]:
    """Return the service entries with balancing moves applied, and the updated balancer state."""
    after = dict(services)
    if not view.options.budget.is_enabled or view.status.disarm is not None:
        return after, BalanceHistory()
    held = {sid for sid, config in view.configs.items() if config.lock}
    for sid in resources.keys() & services.keys() & view.rules.orders.waits.keys():
        if moves.restart_obstacle(ResourceContext(view, resources[sid], now, placing), services[sid]):
            held.add(sid)
    movable = [Sid(sid) for sid, one in services.items() if sid not in held and _is_movable(one, placing, now)]
    plan = balance(placing.situation_now(), view.options.budget, now, view.history, movable)
    for move in plan.moves:
        for sid in move.group:
            case = ResourceContext(view, resources[sid], now, placing)
            if not case.is_ready(move.source) or not case.is_open(move.target):
                break
        else:
            for sid in move.group:
                case = ResourceContext(view, resources[sid], now, placing)
                after[sid] = moves.begin(case, after[sid], moves.MIGRATE, move.target, f"rebalancing: {move.why}")
                placing.put(sid, after[sid])
    return after, plan.history


def _is_movable(service: Service, placing: RoundPlacement, now: float) -> bool:
    return (
        service.state is State.started
        and bool(service.running)
        and not service.cmd
        and placing.mode(service.node) is Mode.active
        and service.move_after <= now
    )
