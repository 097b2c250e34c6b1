"""The transport interface that the Raft node uses, adapted from pysyncobj's Transport.

It is implemented by `transport` (TCP with mutual TLS) and by the simulator. Messages are delivered only on the Raft
thread, and `send` never blocks.
"""

import functools
from abc import abstractmethod
from collections.abc import Callable, Mapping, Sequence

from pysyncobj.node import Node
from pysyncobj.transport import Transport

from .messages import Message
from .types import Address

Outgoing = Message | dict[str, object]


@functools.lru_cache(1024)
def node_named(uid: str) -> Node:
    """Return the interned `Node` for a uid, so that the 60 or so dict lookups per commit match by identity."""
    return Node(uid)


class RaftTransport(Transport):  # type: ignore[misc]
    def __init__(self) -> None:
        super().__init__(None, None, ())
        # Takes the dicts that pysyncobj builds, which must wait for the disk.
        self.on_request_vote: Callable[[Node, dict[str, object]], None] = lambda _node, _message: None
        # Called before the disconnect callback if the peer closed the connection, as it does when its process exits.
        self.on_closed: Callable[[Node], None] = lambda _node: None
        # Announced on connect. Peers with a different epoch are rejected.
        self.epoch = 0
        # The peer that reported a higher epoch, and that epoch.
        self.superseded_by: tuple[str, int] | None = None

    def send(self, node: Node, message: Outgoing) -> bool:
        """Send a message. False means that it was dropped; True does not guarantee delivery."""
        if isinstance(message, dict) and message["type"] == "request_vote":
            self.on_request_vote(node, message)
            return True
        return self.transmit(node.id, message)

    @abstractmethod
    def transmit(self, uid: str, message: Outgoing) -> bool: ...

    @abstractmethod
    def set_peers(self, peers: Mapping[str, Sequence[Address]]) -> None:
        """Set the allowed peers and their addresses, and disconnect all others."""

    @abstractmethod
    def heard_at(self, uid: str) -> float | None:
        """Return when data last arrived from a connected peer."""

    @abstractmethod
    def backlog_bytes(self, uid: str) -> int:
        """Return the number of bytes queued for a peer."""

    @abstractmethod
    def wake(self) -> None:
        """Wake the Raft thread for an immediate tick. Thread-safe."""
