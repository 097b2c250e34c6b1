"""Dependencies shared by the agent's services: the store, peers, node identity and file paths.

`agent.app` creates the context. Packages keep any additional state themselves.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from kvorum.errors import NotFound
from kvorum.node import (
    AGENT_PORT,
    Identity,
)

from .background import Background
from .host.paths import Paths
from .hypervisors.kvm.accel import Accelerator

if TYPE_CHECKING:
    from agent.membership.peers import Peers
    from agent.tasks import TaskRunner
    from clusterfs.client import StoreClient


@dataclass(kw_only=True)
class AgentContext:
    store: "StoreClient"
    # `peers.reach(node_name)` gives a mutual TLS channel to that node's agent.
    peers: "Peers"
    # Returns the node's current identity, or None if it is not in a cluster.
    identity: Callable[[], Identity | None]
    tasks: "TaskRunner"
    background: Background
    paths: Paths = field(default_factory=Paths)
    port: int = AGENT_PORT
    accelerator: Accelerator = field(default_factory=lambda: Accelerator("tcg"))

    def require_identity(self) -> Identity:
        """Return the node's identity, or raise NotFound if it is not in a cluster."""
        identity = self.identity()
        if identity is None:
            raise NotFound(
                "this node is not in a cluster",
                remedy="run 'kvorum cluster init' or 'kvorum cluster join ADDRESS TOKEN'",
            )
        return identity

    def transfer_address(self, source: str) -> str:
        """Return the address on which to receive a guest's data from a node: the main one, unless its link is down."""
        return self.peers.fallback_address(source) or self.require_identity().address
