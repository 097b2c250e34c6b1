"""HA admission control: whether the cluster tolerates node failures with a new resource, and whether one may migrate.

`ha.failover_capacity` and `ha.manager` perform the analysis. This module changes no state.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import msgspec

from ha.config.resources import Resource
from ha.configuration import FILES, load_configuration
from ha.failover_capacity import CapacityReport, FailureScenario, check_capacity, regressions
from ha.leases import is_fresh
from ha.manager import moves
from ha.manager.placing import RoundPlacement
from ha.manager.resource_context import ResourceContext
from ha.rules import compile_rules
from ha.runtime.obstacle_cache import ObstacleCache
from ha.status import Mode, Service, State
from ha.view import View
from kvorum.errors import InvalidInput, Refused
from kvorum.ids import NodeName, Sid

from .status import HaSnapshot, failover_problem

# Maximum number of simultaneous node failures to analyse. Beyond this there are too many combinations.
MAX_NODES = 3
# Maximum number of guests named in one message.
_LISTED_MAX = 5


@dataclass(frozen=True, slots=True)
class Admission:
    """Warnings about node failures that the cluster would no longer tolerate with the new resource."""

    warnings: tuple[str, ...] = ()


def reserve_of(snapshot: HaSnapshot, size: int = 0) -> CapacityReport:
    """Analyse failover capacity for `size` simultaneous node failures.

    A size of 0 uses the policy's reserve, clamped to between 1 and MAX_NODES. Raises InvalidInput.
    """
    wanted = size or max(1, snapshot.view.options.policy.reserve_nodes)
    if not 1 <= wanted <= MAX_NODES and size:
        raise InvalidInput(
            f"cannot analyse {size} simultaneous node failures", field="any_nodes", remedy=f"specify 1 to {MAX_NODES}"
        )
    return check_capacity(snapshot.view, min(wanted, MAX_NODES), snapshot.keeps_quorum_without)


def admit(snapshot: HaSnapshot, sid: Sid, *, is_forced: bool) -> Admission:
    """Check failover capacity before adding a guest to HA.

    Raises Refused if the guest would violate the configured reserve, unless `is_forced`.
    """
    if snapshot.view.resources is None or sid not in snapshot.view.configs or sid in snapshot.view.resources:
        return Admission()
    before = reserve_of(snapshot)
    view = with_resource(snapshot, sid)
    after = check_capacity(view, before.size, snapshot.keeps_quorum_without, new=(sid,))
    found = tuple(format_loss(loss) for loss in regressions(before, after))
    # Reported separately because nodes hold no leases before the first resource, so no failure is analysed.
    if problem := failover_problem(view, sid):
        found = (problem,)
    reserved = snapshot.view.options.policy.reserve_nodes
    if found and reserved and not is_forced:
        many = "node" if before.size == 1 else "nodes"
        capped = f"={reserved}, capped at {MAX_NODES}" if reserved > MAX_NODES else ""
        raise Refused(
            f"adding {sid} would violate the reserve for the loss of {before.size} {many} (crs: "
            f"reserve-nodes{capped}): {found[0]}",
            remedy="add capacity or relax a rule, or add it anyway with --force",
        )
    return Admission(
        found
        + watchdog_warnings(
            {node: snapshot.keepers[node].watchdog for node in snapshot.view.nodes if node in snapshot.keepers}
        )
    )


def admit_migration(view: View, sid: Sid, target: NodeName, *, is_restart: bool, now: float) -> None:
    """Raise Refused if HA would undo a running guest's migration, or could not run it on `target`."""
    services = view.status.service_status
    resource = (view.resources or {}).get(sid)
    if resource is None or sid not in services:
        return
    case = ResourceContext(view, resource, now, RoundPlacement(view))
    why = moves.rule_conflict(view, services, sid, target) or moves.restart_obstacle(case, services[sid])
    if why := why or _unready(case, target) or (_unfit_for_start(case, target) if is_restart else ""):
        raise Refused(f"{sid} cannot migrate: {why}", remedy=f"see 'kvorum ha explain {sid}'")


def _unready(case: ResourceContext, target: NodeName) -> str:
    node = case.node(target)
    if node is None or node.lease is None or not is_fresh(node.lease):
        return f"{target} has no live lease"
    if node.lrm.is_stopped or case.mode(target) in (Mode.restart, Mode.shutdown):
        return f"{target} {case.placing.unready(target)}"
    return "" if case.placing.guards(target, case.sid) else f"{target} does not guard it yet"


def _unfit_for_start(case: ResourceContext, target: NodeName) -> str:
    if not case.placing.is_allowed(case.sid, target):
        return "a rule keeps it with other guests, which only 'kvorum ha migrate' moves too"
    why = case.placing.lacks_capacity(case.sid, target)
    return why and f"{target} {why}"


def watchdog_warnings(watchdogs: Mapping[NodeName, str]) -> tuple[str, ...]:
    """Warn about nodes whose keeper reports no usable watchdog."""
    nodes = sorted(node for node, text in watchdogs.items() if text.startswith("none") or "NOT ARMED" in text)
    if not nodes:
        return ()
    return (
        f"no usable watchdog on {', '.join(nodes)}: a guest may run twice if such a node hangs; run 'kvorum doctor' there",
    )


def with_resource(snapshot: HaSnapshot, sid: Sid) -> View:
    """Return the view as if the guest were already running under HA on its current node."""
    view = snapshot.view
    entry = Service(state=State.started, node=view.configs[sid].node, uid="", incarnation=0, running=1)
    status = msgspec.structs.replace(view.status, service_status={**view.status.service_status, sid: entry})
    resources = {**(view.resources or {}), sid: Resource(sid)}
    loaded = load_configuration({path: snapshot.reading.content(path) for path in FILES})
    rules = compile_rules(loaded.rules, resources, view.nodes)
    added = ObstacleCache().added_to(
        replace(view, resources={sid: resources[sid]}), snapshot.reading, snapshot.requirements
    )
    return replace(
        view, status=status, resources=resources, rules=rules, obstacles={**view.obstacles, **added.obstacles}
    )


def format_loss(loss: FailureScenario) -> str:
    names = _listed(loss.nodes, " and ")
    if not loss.keeps_quorum:
        return f"without {names} there is no quorum: nothing starts elsewhere"
    who = _listed([one.sid for one in loss.homeless[:_LISTED_MAX]])
    more = f" and {len(loss.homeless) - _LISTED_MAX} more" if len(loss.homeless) > _LISTED_MAX else ""
    return f"without {names}, {who}{more} could not start on any node: {loss.homeless[0].why}"


def _listed(names: Sequence[NodeName] | Sequence[Sid], last: str = ", ") -> str:
    return last.join(names) if len(names) < 3 else ", ".join(names)
