"""The manager's placement state for one round. Each decision is recorded so that later ones account for it. Pure.

It determines which nodes accept guests and delegates node selection to `ha.placement`. The scheduler is created lazily,
because most rounds place nothing.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cached_property

from ha.config.resources import Resource
from ha.leases import is_fresh, may_fence
from ha.placement import Choice, NodeFacts, Placed, PlacementInputs, Preference, Query, Scheduler
from ha.placement.scoring import ZERO_USAGE, Usage
from ha.status import Mode, Service, State
from ha.view import View
from kvorum.config.startup import Startup
from kvorum.ids import NodeName, Sid

# States in which a guest reserves no capacity.
_IDLE = frozenset({State.stopped, State.error})


class RoundPlacement:
    def __init__(self, view: View) -> None:
        self._view = view
        self.modes: Mapping[NodeName, Mode] = {name: node_mode(view, name) for name in view.nodes}
        # Exceptions to one-by-one placement (`ha.placement.recovery`).
        self.recovery_plan: Mapping[Sid, str] = {}
        self._put: dict[Sid, Placed] = {}
        self._tracked: dict[NodeName, frozenset[str]] = {}
        self._batches: dict[str, Sequence[tuple[Sid, Startup]]] = {}
        self._latest: tuple[tuple[str, ...], frozenset[str]] | None = None

    def mode(self, name: str) -> Mode:
        return self.modes.get(NodeName(name), Mode.active)

    def is_drained(self, name: str) -> bool:
        return self._view.status.is_drained(name)

    @property
    def rebalances_on_start(self) -> bool:
        return self._view.options.rebalances_on_start

    def is_free(self, sid: Sid) -> bool:
        """Return whether no placement rule applies to the resource."""
        terms = self._view.rules.by_sid.get(sid)
        return terms is None or terms.is_free

    def group(self, sid: Sid) -> Sequence[Sid]:
        """Return the resource and all that must run with it."""
        return self._view.rules.terms(sid).group

    def is_allowed(self, sid: Sid, node: str) -> bool:
        # Try the full scheduler first: removing waiting guests can only relax constraints.
        return self._board.is_allowed(sid, node) or self._scheduler_for(sid).is_allowed(sid, node)

    def guards(self, name: NodeName, sid: str) -> bool:
        """Return whether the node's LRM reports the resource as tracked."""
        return sid in self._guarded(name)

    def exclusions(self, sid: str) -> Mapping[NodeName, str]:
        """Return the otherwise eligible nodes that do not guard this resource yet, each with a reason."""
        return self._unguarded.get(sid, {})

    def obstacles(self, sid: Sid, *, is_live: bool = False, is_lost: bool = False) -> Mapping[NodeName, str]:
        """Return the nodes that lack something the guest needs.

        `is_live` asks about moving it while it runs, and `is_lost` assumes that its node has failed.
        """
        found, config = self._view.obstacles.get(sid), self._view.configs.get(sid)
        if found is None or config is None:
            return {}
        reasons = found.to_migrate if is_live and sid.startswith("vm:") else found.to_start
        if found.replicas and reasons is found.to_start and (is_live or is_lost or self._is_gone(sid, config.node)):
            # A migration updates the replica first. Otherwise it is used only if the current data is unreachable.
            reasons = found.to_recover
        return {name: why for name, why in reasons.items() if name != config.node}

    def _is_gone(self, sid: Sid, name: NodeName) -> bool:
        """Return whether the guest's node was removed, has lost its lease, or shut down before the recovery."""
        node, service = self._view.nodes.get(name), self._view.status.service_status.get(sid)
        if node is None or node.lease is None:
            return node is None
        # A lease that covers only stopped guests expires without being fenced.
        is_awaited = service is not None and service.state is State.recovery
        return node.lease.is_fenced or may_fence(node.lease) or (node.lease.is_released and is_awaited)

    def excluded(self, sid: Sid, *, is_live: bool = False, is_lost: bool = False) -> Mapping[NodeName, str]:
        """Return the nodes that cannot take the guest. A running guest moves only where its group can follow."""
        if not self._view.obstacles:
            return self.exclusions(sid)
        found = dict(self.exclusions(sid))
        config = self._view.configs.get(sid)
        for other in self.group(sid) if is_live else ():
            for name, why in self.obstacles(other, is_live=True).items():
                if config is None or name != config.node:
                    found[name] = f"{why} ({other}, which must run with it)"
        return {**found, **self.obstacles(sid, is_live=is_live, is_lost=is_lost)}

    def _guarded(self, name: NodeName) -> frozenset[str]:
        if name not in self._tracked:
            node = self._view.nodes.get(name)
            tracked = node.lrm.tracked if node is not None else ()
            # Most nodes track the same list, and comparing it is cheaper than building another large set.
            if self._latest is None or self._latest[0] != tracked:
                self._latest = (tracked, frozenset(tracked))
            self._tracked[name] = self._latest[1]
        return self._tracked[name]

    @cached_property
    def _unguarded(self) -> Mapping[str, Mapping[NodeName, str]]:
        """The ready nodes that do not guard each resource. Usually empty, and computed once per round."""
        every = {*(self._view.resources or ()), *map(Sid, self._view.status.service_status)}
        found: dict[str, dict[NodeName, str]] = {}
        complete: frozenset[str] | None = None
        for name in self._view.nodes:
            if self.unready(name) or (guarded := self._guarded(name)) is complete:
                continue
            missing = every - guarded
            complete = complete if missing else guarded
            for sid in missing:
                found.setdefault(sid, {})[name] = "does not guard it yet"
        return found

    def batch(self, name: str) -> Sequence[tuple[Sid, Startup]]:
        """Return the guests of a start batch, sorted by `startup` order."""
        if name not in self._batches:
            configs = self._view.configs
            members = [
                (sid, configs[sid].startup if sid in configs else Startup()) for sid in self._members.get(name, ())
            ]
            self._batches[name] = sorted(members, key=lambda one: (one[1].place, one[0]))
        return self._batches[name]

    @cached_property
    def _members(self) -> Mapping[str, Sequence[Sid]]:
        """The guests in each start batch."""
        found: dict[str, list[Sid]] = {}
        for sid, service in self._view.status.service_status.items():
            # Guests recovered in this round have no batch yet, so also index them by node and incarnation.
            for batch in {service.batch, f"{service.node}/{service.incarnation}"}:
                found.setdefault(batch, []).append(Sid(sid))
        return found

    def choose(
        self,
        resource: Resource,
        preference: Preference,
        *,
        current: str,
        failed: tuple[str, ...],
        maintenance_node: str,
        is_new: bool,
        is_idle: bool,
        excluded_nodes: Mapping[NodeName, str],
    ) -> Choice:
        query = Query(
            resource.sid,
            preference,
            current=current,
            failback=resource.failback,
            failed=failed,
            maintenance_node=maintenance_node,
            excluded_nodes=excluded_nodes,
            is_new=is_new,
            is_idle=is_idle,
        )
        return self._scheduler_for(resource.sid).choose(query)

    def lacks_capacity(self, sid: Sid, node: str, *, is_new: bool = False) -> str:
        """Return why the node lacks memory to add the guest, or an empty string if it fits."""
        query = Query(sid, is_new=is_new)
        if not self._board.lacks_capacity(NodeName(node), query):
            return ""
        return self._scheduler_for(sid).lacks_capacity(NodeName(node), query)

    def put(self, sid: Sid, service: Service) -> None:
        """Record this round's decision for a resource."""
        followers = self._followers
        for first in self._waits.pop(sid, ()):
            followers[first].discard(sid)
        if self._is_waiting(service):
            self._waits[sid] = service.waits_for
            for first in service.waits_for:
                followers.setdefault(first, set()).add(sid)
        if "_board" in self.__dict__:
            self._board.put(sid, self._placed(sid, service))
        else:
            self._put[sid] = self._placed(sid, service)

    def _placed(self, sid: Sid, service: Service) -> Placed:
        """Return a resource's placement.

        A manually moved config counts as a move to that node, even before the entry shows it.
        """
        found = placed(service)
        config = self._view.configs.get(sid)
        # The target of a release-only order is merely where the config was last seen.
        is_sent = bool(found.target) and (service.state is not State.migrate or bool(service.cmd))
        if not is_sent and config is not None and config.node != service.node and service.state not in _IDLE:
            return Placed(found.node, config.node)
        return found

    @cached_property
    def situation(self) -> PlacementInputs:
        view = self._view
        held = view.status.service_status.items()
        entries = {Sid(sid): self._placed(Sid(sid), service) for sid, service in held} | self._put
        others: dict[NodeName, int] = {}
        uses: dict[NodeName, Usage] = {}
        for sid, config in view.configs.items():
            if sid in entries or config.is_running is False:
                continue
            others[config.node] = others.get(config.node, 0) + 1
            if config.is_running:
                # Count only guests known to be running, since a guess could block recovery.
                uses[config.node] = uses.get(config.node, ZERO_USAGE) + config.demand.most
        nodes = {
            name: NodeFacts(
                unready=self.unready(name),
                capacity=node.capacity,
                other_guests=others.get(name, 0),
                other_use=uses.get(name, ZERO_USAGE),
                measured=node.measured,
            )
            for name, node in view.nodes.items()
        }
        demands = {sid: config.demand for sid, config in view.configs.items() if sid in entries}
        return PlacementInputs(nodes, entries, view.rules, demands, view.options.policy)

    def situation_now(self) -> PlacementInputs:
        """Return the placement inputs including this round's decisions."""
        immobile = {sid: self.obstacles(sid, is_live=True) for sid in self._view.obstacles}
        return replace(self.situation, placed=dict(self._board.placed), obstacles=immobile)

    @cached_property
    def _board(self) -> Scheduler:
        return Scheduler(self.situation)

    def _scheduler_for(self, sid: Sid) -> Scheduler:
        """Return a scheduler without the guests that are waiting for `sid`, so that they cannot block its placement."""
        others: set[Sid] = set()
        todo: list[str] = [sid]
        while todo:
            found = self._followers.get(todo.pop(), set()) - others - {sid}
            others |= found
            todo += found
        return self._board.without_guests(others) if others else self._board

    @cached_property
    def _waits(self) -> dict[Sid, tuple[str, ...]]:
        """The dependencies of each guest that is waiting to start."""
        held = self._view.status.service_status.items()
        return {Sid(sid): service.waits_for for sid, service in held if self._is_waiting(service)}

    @cached_property
    def _followers(self) -> dict[str, set[Sid]]:
        """The waiting guests, indexed by the resource they wait for."""
        found: dict[str, set[Sid]] = {}
        for sid, firsts in self._waits.items():
            for first in firsts:
                found.setdefault(first, set()).add(sid)
        return found

    def _is_waiting(self, service: Service) -> bool:
        if not service.waits_for or service.state not in (State.request_start, State.request_stop):
            return False
        node = self._view.nodes.get(NodeName(service.node))
        result = node.lrm.results.get(service.uid) if node is not None else None
        return result is None or result.state != State.request_start or result.exit_code != 0

    def unready(self, name: NodeName) -> str:
        """Return why the node accepts no guests, as a phrase to follow its name. Empty if it does."""
        node = self._view.nodes[name]
        if node.lease is None or not is_fresh(node.lease):
            return "has no live lease"
        if node.lrm.is_stopped:
            return "accepts no guests: its kvorum-ha is stopped"
        if node.lrm.incarnation != node.lease.incarnation:
            return "has not confirmed its new lease yet"
        if node.unregistered_by:
            return f"was fenced from guest storage ({node.unregistered_by}) and has not rebooted since"
        match self.modes[name]:
            case Mode.maintenance:
                return "is in maintenance"
            case Mode.restart | Mode.shutdown:
                return "is shutting down"
        return ""


def node_mode(view: View, name: NodeName) -> Mode:
    """Return a node's effective mode. Restart and shutdown take precedence over maintenance."""
    mode = view.nodes[name].lrm.mode
    if mode in (Mode.restart, Mode.shutdown):
        return mode
    if view.status.is_drained(name) or mode is Mode.maintenance:
        return Mode.maintenance
    return Mode.active


def placed(service: Service) -> Placed:
    if service.state is State.recovery:
        # A guest in recovery runs nowhere, so only its target counts.
        return Placed("", service.target, is_active=bool(service.target))
    return Placed(service.node, service.target, is_active=service.state not in _IDLE)
