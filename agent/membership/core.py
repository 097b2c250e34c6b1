"""Shared state and helper functions for membership operations."""

import asyncio
import datetime
import logging
import re
import socket
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from agent.background import Background
from agent.host.paths import Paths
from agent.membership.peers import Peers
from agent.pki import key_files
from agent.pki.certificates import CertificateAuthority, parse_address
from agent.pki.trust_store import TrustStore
from agent.store.connection import LocalClusterfs
from clusterfs import cluster_time
from ha.keeper import processes
from kvorum.errors import InvalidInput, KvorumError, NotFound, Refused, Timeout
from kvorum.ids import NodeName, parse_node_name
from kvorum.node import AGENT_PORT, Identity, save_identity
from kvorum.v1 import replica_pb2

from .view import Membership, MembershipView

log = logging.getLogger(__name__)

CA_CERTIFICATE = "kvorum-root-ca.pem"
CA_KEY = "priv/kvorum-root-ca.key"

ACTIVATE_TIMEOUT_S = 30.0
POLL_S = 0.2

_CLUSTER_NAME = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9-]{0,13}[a-zA-Z0-9])?")


def utc_now() -> datetime.datetime:
    return datetime.datetime.fromtimestamp(cluster_time.now(), datetime.UTC)


def host_name() -> str:
    return socket.gethostname().partition(".")[0]


class Listener(Protocol):
    """The TLS listener that is open while the node is in a cluster (`agent.rpc.cluster_listener`)."""

    identity: Identity | None
    trust: TrustStore | None

    async def open(self, identity: Identity) -> None: ...
    def open_soon(self, identity: Identity) -> None: ...
    async def listen_on_links(self, addresses: Sequence[str]) -> None: ...
    async def close(self) -> None: ...
    def explain(self, error: KvorumError) -> KvorumError: ...


@dataclass(kw_only=True)
class MembershipContext:
    clusterfs: LocalClusterfs
    membership: Membership
    presence: Listener
    peers: Peers
    background: Background
    paths: Paths
    port: int = AGENT_PORT
    acceleration: Callable[[], str] = lambda: ""
    host_name: Callable[[], str] = host_name
    now: Callable[[], datetime.datetime] = utc_now
    # Creating, joining and leaving a cluster are mutually exclusive.
    changing: asyncio.Lock = field(default_factory=asyncio.Lock)
    # Held while a thread writes keys, which `retire` must not leave behind.
    writing_keys: asyncio.Lock = field(default_factory=asyncio.Lock)
    # True while a cluster is created or joined. The identity is set part-way, and a failure clears it again.
    is_setting_up: bool = False

    @property
    def identity(self) -> Identity | None:
        return self.presence.identity

    @property
    def needs_setup(self) -> bool:
        return self.identity is None or self.is_setting_up

    def require_identity(self) -> Identity:
        """Return the node's identity, or raise NotFound if it is not in a cluster."""
        if self.presence.identity is None:
            raise NotFound(
                "this node is not in a cluster",
                remedy="run 'kvorum cluster init' or 'kvorum cluster join ADDRESS TOKEN'",
            )
        return self.presence.identity

    def require_no_cluster(self) -> None:
        """Raise Refused if the node is already in a cluster."""
        if self.presence.identity is not None:
            raise Refused(
                f"this node is already in cluster {self.presence.identity.cluster_name}",
                remedy="run 'kvorum cluster leave' first",
            )

    def require_idle(self) -> None:
        """Raise Refused if a membership operation is in progress."""
        if self.changing.locked():
            raise Refused(
                "this node is currently creating, joining or leaving a cluster",
                remedy="wait for the operation to finish",
            )

    def node_name(self, wanted: str) -> NodeName:
        return parse_node_name(wanted or self.host_name(), field="node_name")

    async def activate(self, identity: Identity, members: list[replica_pb2.Member], *, epoch: int = 0) -> None:
        """Save the identity to disk and start the clusterfs replica."""
        await self._put_aside()  # old replica data remains if clusterfs was down when the node last left
        save_identity(identity, self.paths.identity)
        request = replica_pb2.ActivateReplicaRequest(members=members, cluster_name=identity.cluster_name, epoch=epoch)
        await self.clusterfs.ask(self.clusterfs.replica.ActivateReplica, request, timeout_s=ACTIVATE_TIMEOUT_S)

    async def retire(self) -> str:
        """Stop the replica, delete the identity and keys, and return the path of the archived data, if any.

        Safe to call after a partial setup.
        """
        self.presence.identity = None
        try:
            async with self.writing_keys:
                return await self._put_aside()
        finally:
            self.paths.identity.unlink(missing_ok=True)
            self.paths.clusterfs_socket.with_name(cluster_time.NAME).unlink(missing_ok=True)
            key_files.remove(self.paths.pki)
            self.paths.gateway_pem.unlink(missing_ok=True)
            await self.peers.close()

    async def _put_aside(self) -> str:
        try:
            response: replica_pb2.RetireReplicaResponse = await self.clusterfs.ask(
                self.clusterfs.replica.RetireReplica, replica_pb2.RetireReplicaRequest()
            )
        except (NotFound, Refused) as error:
            log.debug("no replica to retire: %s", error)
            return ""
        log.info("the replica's data is kept in %s", response.archive_path)
        return response.archive_path

    async def wait_until(
        self, condition: Callable[[MembershipView], bool], *, timeout_s: float, what: str
    ) -> MembershipView:
        """Poll until a view meets the condition and return it, retrying on clusterfs errors. Raises Timeout."""
        last: KvorumError | None = None
        try:
            async with asyncio.timeout(timeout_s):
                while True:
                    try:
                        view = await self.membership.refresh()
                        if condition(view):
                            return view
                    except KvorumError as error:
                        last = error
                    await asyncio.sleep(POLL_S)
        except TimeoutError:
            raise Timeout(f"{what} within {timeout_s:.0f} s" + (f": {last}" if last else "")) from last

    async def guests_of(self, node: str) -> list[str]:
        """Return the guests that the node owns, as IDs such as `vm:100` and `ct:101`."""
        guests: list[str] = []
        for kind, directory in (("vm", "qemu-server"), ("ct", "lxc")):
            names = await self.clusterfs.names(f"nodes/{node}/{directory}")
            guests += [f"{kind}:{name.removesuffix('.conf')}" for name in names if name.endswith(".conf")]
        return guests


async def running_guests() -> list[str]:
    """Return the guests that run on this host, with or without a config, as IDs such as `vm:100`."""
    return await asyncio.to_thread(processes.running_guests)


def listed(guests: Sequence[str]) -> str:
    return ", ".join(guests[:5]) + (", ..." if len(guests) > 5 else "")


async def authority(clusterfs: LocalClusterfs) -> CertificateAuthority:
    """Read the cluster CA from the store, or raise NotFound."""
    certificate, key = await clusterfs.read(CA_CERTIFICATE), await clusterfs.read(CA_KEY)
    if certificate is None or key is None:
        raise NotFound("the cluster's CA is not in the store", remedy=f"restore {CA_CERTIFICATE} and {CA_KEY}")
    return CertificateAuthority(certificate=certificate.content, key=key.content)


def parse_cluster_name(text: str) -> str:
    if not _CLUSTER_NAME.fullmatch(text):
        raise InvalidInput(
            f"invalid cluster name {text!r}",
            field="cluster_name",
            remedy="use letters, digits and inner hyphens, at most 15",
        )
    return text


def require_own_address(text: str, *, field_name: str) -> str:
    """Return the normalized address. Raises InvalidInput if it is not assigned to a local interface."""
    address = parse_address(text, field=field_name)
    family = socket.AF_INET6 if address.version == 6 else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        try:
            probe.bind((str(address), 0))
        except OSError as error:
            raise InvalidInput(
                f"{address} is not an address of this node: {error.strerror}",
                field=field_name,
                remedy="use one listed by 'ip address' on this node",
            ) from error
    return str(address)
