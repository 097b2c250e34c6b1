"""Guests that run well on nodes that are well: nearly all, also in the round after a node has died. Pure.

`states.settle` asks some forty things of each, most of them about its node, to find that its entry stays as it is. Here they are
asked once for each node. This decides nothing: whoever is not found here goes the long way, and a test holds every round
of simulated clusters against the same round without it.
"""

from collections.abc import Mapping

from ha.leases import is_fresh
from ha.resources import Request, Resource
from ha.status import Mode, Service, State
from ha.view import Node, View
from kvorum.ids import Sid

from .moving import runs_it
from .placing import Placing


def steady(view: View, resources: Mapping[Sid, Resource], placing: Placing, held: Mapping[str, Service]) -> set[str]:
    """Those whose entries nothing but a rule can change in this round."""
    found: set[str] = set()
    if view.status.disarm is not None:
        return found
    for node in view.nodes.values():
        if _is_well(node) and placing.mode(node.name) is Mode.active:
            found.update(_running_on(node, view, resources, held))
    return found


def _is_well(node: Node) -> bool:
    lease = node.lease
    return lease is not None and is_fresh(lease) and not lease.is_unproven and node.lrm.incarnation == lease.incarnation


def _running_on(node: Node, view: View, resources: Mapping[Sid, Resource], held: Mapping[str, Service]) -> list[str]:
    found: list[str] = []
    cause, wanted, started = runs_it(node.name), Request.started, State.started
    for uid, result in node.lrm.results.items():
        sid = Sid(result.sid)
        entry, resource, config = held.get(sid), resources.get(sid), view.configs.get(sid)
        if result.exit_code or entry is None or resource is None or config is None:
            continue
        # Compared whole, so that anything else in an entry, also a field that is added one day, sends it the long way.
        plain = Service(
            state=started,
            node=node.name,
            uid=uid,
            incarnation=node.lrm.incarnation,
            node_uid=node.uid,
            cause=cause,
            running=1,
            running_since=entry.running_since,
            batch=entry.batch,
        )
        if entry == plain and resource.request is wanted and config.node == node.name:
            found.append(sid)
    return found
