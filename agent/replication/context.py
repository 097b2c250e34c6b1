"""The dependencies of replication."""

from collections.abc import AsyncGenerator, Awaitable, Callable
from dataclasses import dataclass

from agent.guests.context import OperationContext
from agent.notifications.matching import Notification
from kvorum.ids import NodeName, Vmid
from kvorum.node import Pki

from .protocol import Offer, Response
from .state import JobState, ReplicaState, StateFiles


@dataclass(frozen=True, kw_only=True)
class ReplicationContext:
    host: OperationContext
    pki: Pki
    jobs: StateFiles[JobState]
    replicas: StateFiles[ReplicaState]
    # Returns the address at which the given node reaches this one.
    address: Callable[[NodeName], str]
    # Returns the UUID of a node. Raises unless it is online and can hold guests.
    peer_uid: Callable[[NodeName], Awaitable[str]]
    # Calls the target's agent. The stream ends without an error once the replica is complete.
    offer: Callable[[NodeName, Offer], AsyncGenerator[Response, None]]
    notify: Callable[[Notification], Awaitable[None]]
    # Raises unless this live migration of the guest is waiting here for its replicated volumes.
    require_arrival: Callable[[str, Vmid], None]
    # Records that they have arrived.
    complete_arrival: Callable[[str], None]
