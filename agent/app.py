"""Builds the agent's components, and starts and stops them in order.

Arguments, signals and logging setup are in `agent.main`.
"""

import logging
import pkgutil
from collections.abc import Callable, Sequence
from importlib import import_module
from types import ModuleType

from agent.membership import qemu_certificate
from clusterfs.change_counter import ChangeCounterReader
from clusterfs.client import StoreClient
from kvorum.errors import KvorumError, NotFound
from kvorum.node import AGENT_PORT, Identity, load_identity
from kvorum.v1 import replica_pb2

from . import services
from .access.audit_log import AuditLog
from .access.authn import session_gossip
from .access.authn.login import Authenticator
from .access.cache import AccessCache
from .background import Background
from .context import AgentContext
from .events.hub import EventHub
from .events.watcher import EventWatcher
from .host.paths import Paths
from .hypervisors.kvm.accel import Accelerator
from .membership import address
from .membership.core import MembershipContext, host_name
from .membership.peers import Peers
from .membership.view import Membership
from .rpc import gateway_socket
from .rpc.cluster_listener import ClusterListener, identify_local
from .rpc.server import Listener, Services, listen_locally
from .services.registry import Registry
from .store.connection import LocalClusterfs
from .tasks import TaskRunner

log = logging.getLogger(__name__)

# Short, so that auditing does not delay the request.
INDEX_TIMEOUT_S = 1.0


def service_modules() -> list[ModuleType]:
    """Return the modules below `agent.services` that have a `register` function, by name and regardless of area."""
    names = (found.name for found in pkgutil.walk_packages(services.__path__, "agent.services."))
    modules = map(import_module, sorted(names, key=lambda name: name.rpartition(".")[2]))
    return [module for module in modules if hasattr(module, "register")]


class Agent:
    """The agent application. `accelerator` is probed in the background, because that takes seconds."""

    def __init__(
        self,
        *,
        paths: Paths,
        port: int = AGENT_PORT,
        listen: Sequence[str] = (),
        name: Callable[[], str] = host_name,
        accelerator: Accelerator | None = None,
        modules: Sequence[ModuleType] | None = None,
    ) -> None:
        self._accelerator = accelerator or Accelerator("tcg")
        self._local: Listener | None = None
        self._front: Listener | None = None
        self._changes = ChangeCounterReader(paths.clusterfs_mark)
        self.services = Services()
        self.background = Background()
        clusterfs = LocalClusterfs(paths.clusterfs_socket)
        membership = Membership(clusterfs, ChangeCounterReader(paths.clusterfs_status_mark).value)
        self.core = MembershipContext(
            clusterfs=clusterfs,
            membership=membership,
            presence=ClusterListener(
                clusterfs=clusterfs,
                membership=membership,
                services=self.services,
                background=self.background,
                pki=paths.pki,
                sockets=paths.socket.parent,
                port=port,
                listen=listen,
            ),
            peers=Peers(membership, self.background, pki=paths.pki, port=port),
            background=self.background,
            paths=paths,
            port=port,
            acceleration=lambda: self._accelerator.current,
            host_name=name,
        )
        self.access = Authenticator(
            AccessCache(clusterfs, is_member=lambda: self.identity is not None),
            audit=AuditLog(paths.audit, node=self.node_name, index=self._store_index),
            needs_setup=lambda: self.core.needs_setup,
        )
        self.services.access = self.access
        self.events = EventHub()
        self.context = AgentContext(
            store=StoreClient(paths.clusterfs_socket),
            peers=self.core.peers,
            identity=lambda: self.identity,
            tasks=TaskRunner(self.node_name, paths.tasks),
            background=self.background,
            paths=paths,
            port=port,
            accelerator=self._accelerator,
        )
        self.registry = Registry(
            server=self.services, context=self.context, core=self.core, access=self.access, events=self.events
        )
        for module in service_modules() if modules is None else modules:
            module.register(self.registry)

    @property
    def identity(self) -> Identity | None:
        return self.core.identity

    def node_name(self) -> str:
        """Return the node name, or the host name if the node is not in a cluster."""
        return self.identity.name if self.identity is not None else self.core.host_name()

    async def _store_index(self) -> int:
        """Return the log index of the store's last change or a later one, or 0 if it is not available promptly."""
        if self.identity is None:
            return 0
        if index := self._changes.index():
            return index
        clusterfs = self.core.clusterfs
        try:
            status = await clusterfs.ask(
                clusterfs.replica.GetReplicaStatus,
                replica_pb2.GetReplicaStatusRequest(),
                timeout_s=INDEX_TIMEOUT_S,
                max_wait_s=0.0,
            )
        except KvorumError:
            return 0
        return int(status.applied_index)

    @property
    def acceleration(self) -> str:
        return self._accelerator.current

    async def start(self) -> None:
        """Start the listeners and background tasks.

        Raises ConfigError for a corrupt identity, Refused if another agent is running, or Unreachable if the local
        socket cannot be opened.
        """
        identity = _identity_or_none(self.core.paths)
        self.services.add_standard()
        await self.services.set_serving()
        self.core.presence.identity = identity
        # Recovery steps must take their guests' queue slots before the first request can.
        for name, loop in self.registry.loops:
            self.background.start(name, loop())
        self._local = await listen_locally(
            self.core.paths.socket, self.services, identify=identify_local, explain=self.core.presence.explain
        )
        self._front = await gateway_socket.listen_for_gateway(self.core, self.services)
        self.background.start("QEMU certificate", qemu_certificate.maintain(self.core))
        self.background.start("gateway", gateway_socket.maintain_certificate(self.core))
        self.background.start("users and rights", self.access.register.run())
        self.background.start("sessions", session_gossip.publish(self.core.clusterfs, self.access.sessions))
        self.background.start("members", self.core.membership.run())
        self.background.start("name and address", address.follow(self.core))
        self.background.start("events", EventWatcher(self.core, self.events).run())
        self.background.start("acceleration", self._accelerator.run())
        if identity is None:
            log.info("this node is not in a cluster yet")
        else:
            log.info("node %s (%s) of cluster %s", identity.name, identity.uid, identity.cluster_name)
            self.core.presence.open_soon(identity)

    async def stop(self) -> None:
        """Finish in-flight calls and shut down. Guests keep running."""
        for listener in (self._front, self._local):
            if listener is not None:
                await listener.close()
        await self.core.presence.close()
        await self.background.stop()
        await self.core.peers.close()
        await self.core.clusterfs.close()
        await self.context.store.close()


def _identity_or_none(paths: Paths) -> Identity | None:
    try:
        return load_identity(paths.identity)
    except NotFound:
        return None
