"""Per-resource context for one manager round: queries for the state handlers and builders for status entries. Pure.

`order` issues a new order with a new UID. `turn` changes state under the existing order, whose UID and incarnation
still determine the owner. Nothing else changes ownership.
"""

from collections.abc import Collection

import msgspec

from ha.config.resources import Request, Resource
from ha.leases import LONGEST_TAKEOVER_S, Lease, SlotVerdict, is_fresh, may_fence, slot_verdict
from ha.placement import Choice, Preference
from ha.status import Mode, Remedy, Result, Service, State
from ha.view import Node, View
from kvorum.ids import NodeName, Sid, parse_sid

from . import release, removed_nodes
from .placing import RoundPlacement

BACKOFF_FIRST_S = 10
BACKOFF_MAX_S = 300
_STARTS = (State.request_start, State.started)
# States in which the guest may be running on the order's node.
_HOLDING = (*_STARTS, State.request_stop)
# Locks that are safe to remove once their holder is fenced. Any other lock needs an operator.
STALE_LOCKS = frozenset(
    {"backup", "clone", "migrate", "mounted", "rollback", "snapshot", "snapshot-delete", "suspended", "suspending"}
)


class ResourceContext(msgspec.Struct, frozen=True):
    view: View
    resource: Resource
    now: float
    placing: RoundPlacement

    # Queries

    @property
    def sid(self) -> Sid:
        return self.resource.sid

    def wants_running(self, service: Service) -> bool:
        """Return whether the guest should run. An accepted stop command counts even before resources.cfg is updated."""
        return self.resource.wants_running and not is_stopping(service)

    @property
    def is_given_up(self) -> bool:
        return self.resource.request is Request.disabled

    @property
    def can_migrate(self) -> bool:
        """True if the guest supports live migration, or is a container whose replica a migration must update."""
        found = self.view.obstacles.get(self.sid)
        return parse_sid(self.sid)[0] == "vm" or bool(found and found.replicas)

    def node(self, name: str) -> Node | None:
        return self.view.nodes.get(NodeName(name))

    def lease(self, name: str) -> Lease | None:
        node = self.node(name)
        return node.lease if node is not None else None

    def place(self) -> str:
        """Return the node whose directory holds the guest's config, or an empty string."""
        config = self.view.configs.get(self.sid)
        return config.node if config is not None else ""

    def lock(self) -> str:
        config = self.view.configs.get(self.sid)
        return config.lock if config is not None else ""

    def stale_lock(self, service: Service) -> str:
        """Return the guest's lock if it is stale, meaning that its node is fenced and has not acquired a new lease."""
        lease = self.lease(service.node)
        is_over = bool(service.after_fence) and lease is not None and lease.is_fenced
        return self.lock() if is_over and self.lock() in STALE_LOCKS else ""

    def held_by(self, service: Service) -> str:
        """Return the lock of a task that may still be active, such as a backup, or an empty string.

        A migration lock is ignored, because config moves are protected by a version check.
        """
        return "" if self.lock() == "migrate" or self.stale_lock(service) else self.lock()

    def is_ready(self, name: str) -> bool:
        """Return whether the node has a fresh lease and its LRM tracks this resource under that lease."""
        node = self.node(name)
        if node is None or node.lease is None or not is_fresh(node.lease):
            return False
        return node.lrm.incarnation == node.lease.incarnation and self.placing.guards(node.name, self.sid)

    def is_open(self, name: str) -> bool:
        """Return whether the node is ready and accepts guests."""
        return self.is_ready(name) and self.mode(name) is Mode.active and not self.is_unregistered(name)

    def is_unregistered(self, name: str) -> bool:
        """Return whether the node is storage-fenced, so guests could not write to their disks there."""
        node = self.node(name)
        return node is not None and bool(node.unregistered_by)

    def matches_incarnation(self, service: Service) -> bool:
        lease = self.lease(service.node)
        return lease is not None and lease.incarnation == service.incarnation

    def mode(self, name: str) -> Mode:
        return self.placing.mode(name)

    def is_released(self, name: str) -> bool:
        """Return whether the node has released its lease or never had one, so no renewals are expected."""
        lease = self.lease(name)
        return self.node(name) is not None and (lease is None or lease.is_released)

    def is_overdue(self, name: str) -> bool:
        """Return whether the node's latest lease is fenced or eligible for fencing."""
        lease = self.lease(name)
        return lease is not None and (lease.is_fenced or may_fence(lease))

    def is_lost(self, service: Service) -> bool:
        """Return whether the order's node needs fencing because its lease, in that or a later incarnation, has expired."""
        return bool(service.node) and self.node(service.node) is not None and self.is_overdue(service.node)

    def result(self, service: Service) -> Result | None:
        node = self.node(service.node)
        result = node.lrm.results.get(service.uid) if node is not None else None
        return result if result is not None and result.sid == self.sid else None

    def released(self, service: Service) -> str:
        if self.is_leaving(service):
            return ""
        return release.has_released(self.node(service.node), self.sid, service)

    def is_leaving(self, service: Service) -> bool:
        """Return whether the order's node was removed from the cluster but may still be running guests.

        This holds for one takeover period after removal or, if the node uses a slot, until its lease is fenced.
        """
        if not service.node or self.node(service.node) is not None:
            return False
        left_s = self.view.leaving_s.get(NodeName(service.node), LONGEST_TAKEOVER_S)
        return left_s >= 0 or bool(removed_nodes.leases(self.view, service))

    def unfit(self, place: str) -> str:
        """Return why the stopped guest cannot start on `place`, as a phrase to follow the node name. Empty if it can."""
        if why := self.placing.lacks_capacity(self.sid, place):
            return why
        return "" if self.placing.is_allowed(self.sid, place) else "is no longer allowed by the rules"

    def choose(
        self,
        preference: Preference = Preference.best_score,
        *,
        current: str = "",
        failed: tuple[str, ...] = (),
        avoid: Collection[str] = (),
        maintenance_node: str = "",
        is_new: bool = False,
        is_idle: bool = False,
        is_live: bool = False,
    ) -> Choice:
        excluded_nodes = self.placing.excluded(self.sid, is_live=is_live)
        if avoid:
            excluded_nodes = {**excluded_nodes, **{NodeName(name): "is excluded for this move" for name in avoid}}
        return self.placing.choose(
            self.resource,
            preference,
            current=current,
            failed=failed,
            maintenance_node=maintenance_node,
            is_new=is_new,
            is_idle=is_idle,
            excluded_nodes=excluded_nodes,
        )

    def planned_recovery(self) -> Choice | None:
        """Return the choice that this round's recovery plan makes for the guest, if it has a valid one."""
        node = self.placing.recovery_plan.get(self.sid)
        if node is None:
            return None
        if not node:
            return Choice("", "recovering it would prevent the recovery of several other guests")
        if not self.choose(avoid=self.view.nodes.keys() - {node}, is_idle=True).node:
            return None
        return Choice(node, f"placing it on {node} lets more guests recover")

    # Entry builders

    def order(
        self,
        service: Service,
        state: State,
        cause: str,
        *,
        node: str | None = None,
        target: str = "",
        cmd: tuple[str, ...] = (),
        command: str = "",
    ) -> Service:
        """Issue an order with a new UID under the node's current lease incarnation.

        The caller may change `node` only after the previous node has released the guest. If a migration may have left a
        copy on its target, that node is ordered to release it first.
        """
        where = service.node if node is None else node
        carried_to = service.carried_to if service.carried_to != where else ""
        # Includes the case where the config returned to a migration source that has already released the guest.
        has_left = where != service.node or bool(self.released(service))
        if carried_to and has_left:
            return self.order_target_release(service, where)
        if carried_to and state in _STARTS:
            # The target's copy may have become the real guest. The source must release first, because it is no longer
            # tracked once the order goes to the target.
            cause = f"may be running on migration target {carried_to}; waiting for {where} to release it first"
            return self.order(service, State.request_stop, cause)
        member, lease = self.node(where), self.lease(where)
        kept = service.node_uid if where == service.node else ""
        return msgspec.structs.replace(
            service,
            state=state,
            node=where,
            target=target,
            uid=f"{self.view.status_version}-{int(self.now)}-{self.sid}",
            incarnation=lease.incarnation if lease is not None else 0,
            node_uid=member.uid if member is not None else kept,
            cause=cause,
            cmd=cmd,
            command=command,
            carried_to=carried_to,
            carried_uid=service.carried_uid if carried_to else "",
            timeout=None,
            after_fence=0,
            running=0,
            running_since=service.running_since if _keeps_running(service, state, where, lease) else 0,
            retry_at=0,
            remedies=(),
            waits_for=(),
            wait_since=0,
            wait_until=0,
            is_stuck=service.is_stuck and state is State.relocate,
            is_new=False,
            batch=service.batch if state in _STARTS else "",
        )

    def transition(
        self,
        service: Service,
        state: State,
        cause: str,
        *,
        target: str = "",
        remedies: tuple[Remedy, ...] = (),
    ) -> Service:
        """Change the state while keeping the order's UID and incarnation, and therefore the owner.

        A pending stop command is preserved, since the node may fail before resources.cfg is updated.
        """
        return msgspec.structs.replace(
            service,
            state=state,
            cause=cause,
            target=target,
            cmd=service.cmd if is_stopping(service) else (),
            command="",
            retry_at=0,
            remedies=remedies,
            running_since=0,
            waits_for=(),
            wait_since=0,
            wait_until=0,
            is_stuck=False,
        )

    def explain(self, service: Service, cause: str, *remedies: Remedy) -> Service:
        is_stuck = service.is_stuck and service.state is State.relocate
        return msgspec.structs.replace(service, cause=cause, remedies=remedies, is_stuck=is_stuck)

    # Transitions shared by several states

    def order_start(self, service: Service, cause: str, *, node: str | None = None) -> Service:
        return self.order(service, State.request_start, cause, node=node)

    def order_stop(self, service: Service, cause: str = "stop requested", *, node: str | None = None) -> Service:
        """Order the guest to stop, preserving the timeout and ID of a pending stop command."""
        entry = self.order(service, State.request_stop, cause, node=node)
        if is_stopping(service) and entry.state is State.request_stop:
            entry = msgspec.structs.replace(entry, cmd=service.cmd, command=service.command, timeout=service.timeout)
        return entry

    def order_as_requested(self, service: Service, cause: str, *, node: str | None = None) -> Service:
        if self.wants_running(service):
            return self.order_start(service, cause, node=node)
        return self.order_stop(service, cause, node=node)

    def order_release(self, service: Service, place: str) -> Service:
        """Order the node to confirm that it no longer runs the guest, keeping the original order's incarnation."""
        entry = self.order(
            service,
            State.migrate,
            f"config file moved to {place}; waiting for {service.node} to release the guest",
            target=place,
        )
        return msgspec.structs.replace(entry, incarnation=service.incarnation)

    def order_target_release(self, service: Service, place: str) -> Service:
        """Order the target of an earlier migration to release the guest.

        The order uses the target's current incarnation, since its keeper has killed anything from earlier ones.
        """
        there = service.carried_to
        cause = f"config file is on {place}; waiting for migration target {there} to release the guest"
        asked = msgspec.structs.replace(
            service, node=there, node_uid=service.carried_uid, carried_to="", carried_uid=""
        )
        return self.order(asked, State.migrate, cause, target=place)

    def elsewhere_or_lost(self, service: Service) -> Service | None:
        """Return the next entry if the config is missing or moved, or the node is unresponsive or removed. Otherwise None."""
        place = self.place()
        if not place:
            return self.explain(service, "config file is missing", Remedy.disable)
        # A stop command already releases the guest, and replacing its order would lose it before resources.cfg is
        # updated.
        if place != service.node and not is_stopping(service):
            return self.order_release(service, place)
        if self.is_lost(service):
            return self.transition(service, State.fence, self.silence(service), remedies=(Remedy.wait,))
        if why := self.kept_by_slot(service):
            return self.explain(service, why, Remedy.wait)
        if self.is_leaving(service):
            cause = f"{service.node} was removed from the cluster; waiting for its guests to stop"
            return self.explain(service, cause, Remedy.wait)
        if self.node(service.node) is None:
            return self.transition(service, State.recovery, f"{service.node} was removed from the cluster")
        return None

    def kept_by_slot(self, service: Service) -> str:
        """Return an explanation if only the node's slot on shared storage prevents fencing, otherwise an empty string."""
        lease = self.lease(service.node) or next(iter(removed_nodes.leases(self.view, service).values()), None)
        if lease is None or service.state not in _HOLDING:
            return ""
        silence = f"{service.node} has not renewed its lease for {lease.terms.takeover_after_s:.1f} s"
        match slot_verdict(lease):
            case SlotVerdict.written:
                return f"{silence}, but writes its slot on shared storage: it is alive and its guests keep running"
            case SlotVerdict.unread:
                return (
                    f"{silence}, and its slot on shared storage cannot be read, so it may be alive; restore the "
                    f"storage, or verify that {service.node} is off and run: kvorum ha confirm-off "
                    f"{service.node}"
                )
        return ""

    def explain_no_lease(self, service: Service) -> Service:
        """Explain that the guest is waiting for a node without a lease.

        Fencing cannot help, because the guest is unguarded.
        """
        lease = self.lease(service.node)
        why = "released its lease while idle and" if lease is not None else "has never had a lease and"
        return self.explain(
            service,
            f"{service.node} {why} has not taken a new one; if this persists, make sure that {service.node} is "
            "off and remove it from the cluster",
            Remedy.wait,
            Remedy.remove_node,
        )

    def silence(self, service: Service) -> str:
        lease = self.lease(service.node)
        silent_s = lease.terms.takeover_after_s if lease is not None else LONGEST_TAKEOVER_S
        return f"{service.node} has not renewed its lease for {silent_s:.1f} s"

    def is_waiting(self, until: int, longest_s: int) -> bool:
        """Return whether `until` is in the future.

        Values over `longest_s` away are ignored in case the clock was set back.
        """
        return self.now < until <= self.now + longest_s


def _keeps_running(service: Service, state: State, where: str, lease: Lease | None) -> bool:
    """Return whether a guest keeps running across the new order, on the same node and lease or by live migration."""
    if where == service.node:
        is_same_life = lease is not None and lease.incarnation == service.incarnation
        return is_same_life and state in (*_STARTS, State.migrate)
    return state in _STARTS and service.state is State.migrate and bool(service.cmd)


def in_batch(service: Service, entry: Service) -> Service:
    """Assign `entry` to the start batch of the guests that shared `service`'s node and lease incarnation."""
    return msgspec.structs.replace(entry, batch=f"{service.node}/{service.incarnation}")


def is_stopping(service: Service) -> bool:
    return service.cmd[:1] == ("stop",)


def backoff_s(failures: int, *, first_s: int = BACKOFF_FIRST_S, longest_s: int = BACKOFF_MAX_S) -> int:
    return min(longest_s, first_s << min(failures, 10))
