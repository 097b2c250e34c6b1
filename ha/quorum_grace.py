"""Fencing grace period after a loss of quorum or disarming. No I/O, but keeps state between rounds.

No lease can be renewed without quorum, so the first leader afterwards would fence healthy nodes that are about to
renew. An outage is detected when the local replica lacked quorum and no lease was fresh. Fencing is then suspended for
the longest `pause_after_s` of any holder; delaying a fence is always safe. An ordinary leader failure causes no delay,
since the other leases are still fresh.

Arming HA starts the same grace period. A node that was reset could not release its lease, and takes no new one while HA
is disarmed.

A replica also cannot know the age of a lease that it loads at startup, from a snapshot or while catching up. After a
power failure or a store restart, such leases look fresh even if their holders are down. A lease is therefore
*unproven*, and its guests may be down, until the manager sees it renewed in its current term.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field, replace

from .leases import Lease, is_fresh
from .view import Node, View


@dataclass(slots=True)
class QuorumGrace:
    """One node's record of quorum loss and the resulting grace period. Times are CLOCK_BOOTTIME."""

    _is_cut: bool = True
    _was_silent: bool = False
    _was_disarmed: bool = False
    _until: float = 0.0
    # The current term, and each member's incarnation and renewal count when first seen in it.
    _term: int = -1
    _found: dict[str, tuple[int, int]] = field(default_factory=dict)

    def look(self, leases: Iterable[Lease], *, is_quorate: bool, now: float) -> None:
        """Update outage detection. Call in every round on every node, since any of them may become leader."""
        if not self.needs_update(is_quorate=is_quorate):
            return
        held = [lease for lease in leases if _is_in_force(lease)]
        is_silent = bool(held) and not any(is_fresh(lease) for lease in held)
        # Remember this: renewals may arrive before the local replica notices that quorum is back.
        self._was_silent = self._was_silent or is_silent
        if is_quorate and self._was_silent:
            self._until = now + _longest_s(held)
        self._is_cut, self._was_silent = not is_quorate, self._was_silent and not is_quorate

    def needs_update(self, *, is_quorate: bool) -> bool:
        """Return whether calling `look` could change the state."""
        return self._is_cut or not is_quorate

    def is_excusing(self, now: float) -> bool:
        return now < self._until

    def excuse(self, view: View, now: float, *, term: int) -> View:
        """Return the view with stale leases exempted during the grace period, and those not renewed in `term` marked
        unproven.
        """
        if term != self._term:
            self._term, self._found = term, {}
        elif self._was_disarmed and not view.status.is_disarmed:
            self._until = now + _longest_s([node.lease for node in view.nodes.values() if node.lease is not None])
        self._was_disarmed = view.status.is_disarmed
        nodes = {name: self._proven(node) for name, node in view.nodes.items()}
        if self.is_excusing(now):
            nodes = {name: _excused(node) for name, node in nodes.items()}
        return replace(view, nodes=nodes) if nodes != view.nodes else view

    def _proven(self, node: Node) -> Node:
        if node.lease is None:
            return node
        seen = node.lease.incarnation, node.lease.renewal
        if self._found.setdefault(node.uid, seen) != seen:
            return node
        return replace(node, lease=replace(node.lease, is_unproven=True))


def _longest_s(held: Collection[Lease]) -> float:
    """Return the time within which every live holder will have renewed."""
    return max((lease.terms.pause_after_s for lease in held), default=0.0)


def _excused(node: Node) -> Node:
    lease = node.lease
    if lease is None or not _is_in_force(lease) or is_fresh(lease):
        return node
    return replace(node, lease=replace(lease, is_excused=True))


def _is_in_force(lease: Lease) -> bool:
    return not lease.is_fenced and not lease.is_released
