"""Temporary disarming and rearming of HA, for cluster-wide network maintenance. Pure.

While HA is disarmed there are no leases, fencing, recovery or watchdogs. Operations in progress finish first. Disarming
always expires, and ends immediately if the clock is set back before its start, since armed is the safe state. After
rearming, the manager waits for new leases: a released lease is neither fresh nor expired.
"""

from collections.abc import Mapping

import msgspec

from ha.leases import is_fresh
from ha.status import Disarm, DisarmState, Service, State
from ha.view import View
from kvorum.ids import Sid

MODES = ("freeze", "ignore")
DEFAULT_S = 1800
MAX_S = 24 * 3600


def follow(view: View, services: Mapping[str, Service], disarm: Disarm | None, now: float) -> Disarm | None:
    """Return the disarm record after this round, or None if HA is armed."""
    if disarm is None or not disarm.since <= now < disarm.since + disarm.for_s:
        return None
    if disarm.state is DisarmState.disarmed:
        holding = sorted(name for name, node in view.nodes.items() if node.lease is not None and is_fresh(node.lease))
        cause = f"waiting for lease release on {', '.join(holding)}" if holding else "no node holds a lease"
        return msgspec.structs.replace(disarm, cause=cause)
    busy = [sid for sid in sorted(services) if is_in_progress(view, services[sid]) or _is_migrating(view, sid)]
    if busy:
        more = f" and {len(busy) - 5} more" if len(busy) > 5 else ""
        cause = f"waiting for operations in progress: {', '.join(busy[:5])}{more}"
        return msgspec.structs.replace(disarm, cause=cause)
    return msgspec.structs.replace(disarm, state=DisarmState.disarmed, cause="nodes are releasing their leases")


def _is_migrating(view: View, sid: str) -> bool:
    """Return whether any migration has locked the guest. Its target needs a lease to resume it."""
    config = view.configs.get(Sid(sid))
    return config is not None and config.is_migrating


def is_in_progress(view: View, service: Service) -> bool:
    """Return whether the resource has an operation that must finish before disarming.

    Those needing an operator do not count.
    """
    match service.state:
        case State.migrate | State.relocate:
            return True
        case State.recovery:
            return bool(service.target)
        case State.started:
            # Wait for a recovered guest to start, because nothing would start it once HA is disarmed.
            return not service.running
        case State.fence:
            node = view.nodes.get(service.node)  # type: ignore[call-overload]
            return node is not None and node.lease is not None and not node.lease.is_fenced
    return False
