"""Change detection that skips manager rounds whose inputs are unchanged. Pure.

Lease ages change constantly, but decisions depend only on derived states such as fresh, expired and fenced. All other
inputs are files, and timers are stored in the status.
"""

from dataclasses import dataclass

from ha.leases import Lease, is_fresh, may_fence, slot_verdict
from ha.status import ManagerStatus
from ha.view import View

from .nodes import GONE_S

# Run a full round periodically in case a change is missed.
LONGEST_S = 30.0
# Load metrics are not files, so recheck at their publishing interval.
BALANCE_S = 10.0


@dataclass(slots=True)
class ChangeDetector:
    """The inputs of the last round that changed nothing. Times are Unix time, as in `decide`."""

    _inputs: object = None
    _since: float = 0.0
    _until: float = 0.0

    def is_same(self, view: View, revision: int, now: float) -> bool:
        return self._inputs is not None and self._since <= now < self._until and self._inputs == inputs(view, revision)

    def valid_s(self, now: float) -> float:
        """Return how much longer unchanged inputs need no decision."""
        return self._until - now

    def keep(self, view: View, revision: int, now: float) -> None:
        self._inputs = inputs(view, revision)
        longest_s = BALANCE_S if view.options.budget.is_enabled else LONGEST_S
        self._since, self._until = now, min(now + longest_s, next_deadline(view.status, now))


def inputs(view: View, revision: int) -> object:
    """Return a comparable key for all decision inputs except time. `revision` covers all files."""
    nodes = tuple(
        (name, node.uid, node.unregistered_by, node.lease is not None and _lease_key(node.lease))
        for name, node in sorted(view.nodes.items())
    )
    leaving = tuple((name, seconds >= 0, seconds > -GONE_S) for name, seconds in sorted(view.leaving_s.items()))
    departed = tuple((uid, _lease_key(lease)) for uid, lease in sorted(view.departed.items()))
    return (view.is_leader, view.is_quorate, view.self_node, revision, nodes, leaving, departed)


def _lease_key(lease: Lease) -> tuple[object, ...]:
    return (
        lease.incarnation,
        lease.is_fenced,
        lease.is_released,
        is_fresh(lease),
        lease.is_unproven,
        slot_verdict(lease),
        lease.renewal if may_fence(lease) else None,
    )


def next_deadline(status: ManagerStatus, now: float) -> float:
    """Return when the next timer in the status expires, or infinity."""
    moments = [
        float(time) for service in status.service_status.values() for time in (service.retry_at, service.move_after)
    ]
    moments += [answer.at + 3600.0 for answer in status.answers.values()]
    if status.disarm is not None:
        moments.append(float(status.disarm.since + status.disarm.for_s))
    return min((moment for moment in moments if moment > now), default=float("inf"))
