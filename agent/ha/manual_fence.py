"""Manual fencing: an operator confirms that an unresponsive node is powered off.

A timeout cannot prove this for a node that may still be renewing its slot on shared storage. Like a timeout fence, a
manual fence is rejected if the node has renewed its lease since it was read. An unconditional fence, as used after a
fence agent succeeds, could restart guests elsewhere while a node that has just returned is still running them.
"""

from collections.abc import Collection
from contextlib import suppress
from typing import TYPE_CHECKING

from ha.runtime.incident_publisher import WARNING
from kvorum.errors import InvalidInput, KvorumError, NotFound, Refused, StaleVersion

if TYPE_CHECKING:
    from clusterfs.client import StoreClient
    from kvorum.v1 import replica_pb2


def find(leases: "Collection[replica_pb2.Lease]", node: str, living: Collection[str]) -> "replica_pb2.Lease":
    """Return the lease that manually fencing `node` would revoke.

    `living` holds the UUIDs of nodes that are still writing their slots. Raises NotFound, Refused or InvalidInput.
    """
    text = node.removeprefix("nodes/")
    named = [one for one in leases if text in (one.name, one.uid)]
    if not named:
        raise NotFound(
            f"no node {text} holds a lease", remedy="run 'kvorum ha status' to list the nodes that hold a lease"
        )
    found = [one for one in named if one.slot and not one.fenced and not one.resting and not _is_fresh(one)]
    if len(found) > 1:
        uids = " or ".join(one.uid for one in found)
        raise InvalidInput(f"{text} matches more than one node", field="node", remedy=f"specify its UUID: {uids}")
    if not found:
        raise Refused(
            f"{text} does not need manual fencing: its lease is fresh, has ended or will time out",
            remedy="'kvorum ha status' shows what its guests are waiting for",
        )
    if found[0].uid in living:
        raise Refused(
            f"{text} is alive: it is still writing its slot on shared storage",
            remedy="power it off first, or repair its network",
        )
    return found[0]


async def confirm(store: "StoreClient", lease: "replica_pb2.Lease", incarnation: int) -> None:
    """Fence the lease and record that in the cluster log.

    Raises Refused if the node has since renewed it or started a new incarnation.
    """
    try:
        await store.fence_lease(lease.uid, incarnation, lease.renewal)
    except StaleVersion as error:
        raise Refused(
            f"{lease.name or lease.uid} is back: it has renewed its lease or acquired a new one",
            remedy="check its state: kvorum ha status",
        ) from error
    line = f"root confirmed that {lease.name or lease.uid} is off: lease {incarnation} revoked"
    with suppress(KvorumError):
        await store.log_message(line, priority=WARNING, tag="kvorum-ha")


def _is_fresh(lease: "replica_pb2.Lease") -> bool:
    return lease.age_seconds * 1000 < lease.terms.pause_after_ms
