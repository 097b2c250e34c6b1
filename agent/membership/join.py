"""The new node's side of a join: verifies the cluster, authenticates with the token and starts as a member.

The server is not trusted until its CA matches the hash in the token:

1. Fetch the server certificate and pin it for the next connection.
2. Connect with the token's key, fetch the CA, and check its hash and its signature on that certificate.
3. Reconnect trusting only that CA, and submit a signing request. The private key never leaves this node.

The token secret is never sent. The TLS handshake proves possession of the key derived from it.
"""

import asyncio
import contextlib
import datetime
import logging
import socket
import ssl
import uuid
from dataclasses import dataclass

import grpc

from agent.pki import key_files
from agent.pki.certificates import (
    authority_named_in,
    fingerprint,
    is_issued_by,
    key_to_pem,
    make_request,
    new_key,
    valid_from,
)
from agent.pki.join_token import (
    JoinToken,
    parse_token,
    require_unexpired,
    token_credentials,
    unknown_token,
    wrong_authority,
)
from kvorum.errors import InvalidInput, PermissionDenied, Refused, Timeout, Unreachable
from kvorum.node import ANY_NODE, GATEWAY_PORT, Identity
from kvorum.rpc import from_rpc_error
from kvorum.v1 import cluster_pb2, replica_pb2
from kvorum.v1.cluster_pb2_grpc import ClusterServiceStub

from . import admission, storages
from .core import POLL_S, MembershipContext, listed, require_own_address, running_guests
from .peers import host_port, secure_channel
from .undo import Rollback

log = logging.getLogger(__name__)

CONNECT_TIMEOUT_S = 5.0
CALL_TIMEOUT_S = 10.0
ADMIT_TIMEOUT_S = 30.0
READY_TIMEOUT_S = 60.0
CONFIRM_TIMEOUT_S = 30.0
VOTE_TIMEOUT_S = 5.0
# A token just created on another member may not have replicated yet.
TOKEN_TRIES = 4
TOKEN_RETRY_S = 0.5
_ADDRESS_FIELD = {"field": "address"}


@dataclass(frozen=True, slots=True)
class JoinEndpoint:
    """The member being contacted, with its unverified PEM certificate. `source` is the local address that reaches it."""

    target: str
    certificate: bytes
    source: str


async def join_cluster(
    core: MembershipContext,
    *,
    address: str,
    token_text: str,
    local_address: str,
    node_name: str,
    witness: bool = False,
    force: bool = False,
) -> None:
    """Join a cluster, rolling back on any error.

    Errors include InvalidInput, Refused, PermissionDenied, AlreadyExists and Unreachable.
    """
    core.require_no_cluster()
    core.require_idle()
    async with core.changing, Rollback("joining a cluster") as undo:
        token = parse_token(token_text)
        require_unexpired(token.expires, now=core.now())
        host, port = parse_target(address, core.port)
        name = core.node_name(node_name)
        if not force:
            await _require_no_guests()
        if local_address:
            local_address = require_own_address(local_address, field_name="local_address")
        endpoint = await asyncio.to_thread(probe_endpoint, host, port)
        ca = await _verified_authority(endpoint, token, now=core.now())
        local_address = local_address or require_own_address(endpoint.source, field_name="local_address")

        key, uid = new_key(), str(uuid.uuid4())
        request = cluster_pb2.AdmitNodeRequest(
            node_name=name,
            address=local_address,
            certificate_signing_request=make_request(key, name).decode(),
            uid=uid,
            witness=witness,
            supported_log_format=(await core.membership.refresh()).supported_log_format,
            enforces_quotas=True,
        )
        answer = await _admitted(endpoint, token, ca, request)
        certificate = answer.certificate.encode()
        if not is_issued_by(certificate, ca):
            raise wrong_authority(address)
        identity = Identity(
            uid=uid, name=name, address=local_address, cluster_name=answer.cluster_name, witness=witness
        )
        undo.add("identity, keys and replica", core.retire)
        undo.add("membership", lambda: _withdraw(endpoint, name, ca, certificate, key_to_pem(key)))
        key_files.install(core.paths.pki, ca=ca, certificate=certificate, key=key_to_pem(key))
        await core.activate(identity, [_member_of(node) for node in answer.nodes], epoch=answer.epoch)
        # The admitting member confirms the join with a health check, so start listening first.
        await core.presence.open(identity)
        undo.add("the TLS listener", core.presence.close)
        await core.wait_until(
            lambda view: view.is_ready and view.is_quorate and view.by_uid(uid) is not None,
            timeout_s=READY_TIMEOUT_S,
            what="this node did not join and catch up with the cluster",
        )
        await _wait_for_confirmation(core, identity, endpoint)
        # Wait for promotion to voter, so that fault tolerance is in place on return. The join succeeds either way.
        with contextlib.suppress(Timeout):
            await core.wait_until(
                lambda view: view.is_settled(uid), timeout_s=VOTE_TIMEOUT_S, what="this node did not become a voter"
            )
    await storages.add_local(core)
    log.info("joined cluster %s as node %s (%s)", identity.cluster_name, name, uid)


async def _require_no_guests() -> None:
    if running := await running_guests():
        raise Refused(
            f"this host still runs guests whose IDs or disks the cluster may also use: {listed(running)}",
            remedy="shut them down, or add --force",
        )


async def _wait_for_confirmation(core: MembershipContext, identity: Identity, endpoint: JoinEndpoint) -> None:
    """Wait until the admitting member has reached this agent. Otherwise it would remove this node a minute later."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(CONFIRM_TIMEOUT_S):
            while await admission.is_pending(core, identity.name):  # noqa: ASYNC110 - set by another node
                await asyncio.sleep(POLL_S)
            if (await core.membership.refresh()).by_uid(identity.uid) is not None:
                return
    raise Unreachable(
        f"the member at {endpoint.target} cannot connect to this node at {host_port(identity.address, core.port)}",
        remedy=f"allow incoming TCP port {core.port} on this node, then join with a new token",
        details={"field": "local_address"},
    )


def parse_target(text: str, default_port: int) -> tuple[str, int]:
    """Parse `host`, `host:port`, `[v6]` or `[v6]:port`. Raises InvalidInput."""
    host, colon, port = text.strip().rpartition(":")
    if not colon or port.endswith("]") or (":" in host and not host.startswith("[")):
        host, port = text.strip(), str(default_port)
    host = host.removeprefix("[").removesuffix("]")
    if port == str(GATEWAY_PORT):
        raise InvalidInput(
            f"{port} is the port of the web UI", field="address", remedy="give the address without a port"
        )
    if not host or not port.isdigit() or not 0 < int(port) < 65536 or "/" in host:
        raise InvalidInput(f"invalid address {text!r}", field="address", remedy="write HOST or HOST:PORT")
    return host, int(port)


def probe_endpoint(host: str, port: int) -> JoinEndpoint:
    """Fetch the server's certificate without verifying it. Blocking. Raises Unreachable."""
    target = host_port(host, port)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE  # the certificate is pinned now and verified later
    context.set_alpn_protocols(["h2"])
    try:
        with socket.create_connection((host, port), timeout=CONNECT_TIMEOUT_S) as plain:
            source = str(plain.getsockname()[0])
            with context.wrap_socket(plain) as wrapped:
                der = wrapped.getpeercert(binary_form=True)
    except ssl.SSLError as error:
        raise Unreachable(
            f"{target} did not respond as a Kvorum agent: {error.reason or error}",
            remedy="check the address and port",
            details=_ADDRESS_FIELD,
        ) from error
    except UnicodeError as error:
        raise InvalidInput(f"invalid address {host!r}", field="address", remedy="write HOST or HOST:PORT") from error
    except OSError as error:
        raise Unreachable(
            f"cannot reach {target}: {error.strerror or error}",
            remedy="check the address, and that kvorum-agent runs there and is in a cluster",
            details=_ADDRESS_FIELD,
        ) from error
    if der is None:
        raise Unreachable(
            f"{target} presented no certificate", remedy="check the address and port", details=_ADDRESS_FIELD
        )
    return JoinEndpoint(target, ssl.DER_cert_to_PEM_cert(der).encode(), source)


async def _verified_authority(endpoint: JoinEndpoint, token: JoinToken, *, now: datetime.datetime) -> bytes:
    """Fetch the CA certificate, and verify that it matches the token and signed the server certificate."""
    named = authority_named_in(endpoint.certificate)
    if not named:
        raise Refused(
            f"{endpoint.target} is not a member of a Kvorum cluster",
            remedy="check the address and port",
            details=_ADDRESS_FIELD,
        )
    if named != token.ca_hash:
        raise wrong_authority(endpoint.target)
    # The handshake would fail in the same way as with an unknown token.
    if now < valid_from(endpoint.certificate):
        raise Refused(
            f"this node's clock is behind the cluster's: it shows {now:%Y-%m-%d %H:%M} UTC",
            remedy="correct the clock, then join again with the same token",
        )
    ca = await _ask_for_authority(endpoint, token)
    try:
        is_right = fingerprint(ca) == token.ca_hash and is_issued_by(endpoint.certificate, ca)
    except ValueError as error:
        raise wrong_authority(endpoint.target) from error
    if not is_right:
        raise wrong_authority(endpoint.target)
    return ca


async def _ask_for_authority(endpoint: JoinEndpoint, token: JoinToken) -> bytes:
    key, certificate = token_credentials(token)
    for attempt in range(TOKEN_TRIES):
        if attempt:
            await asyncio.sleep(TOKEN_RETRY_S)
        channel = secure_channel(
            endpoint.target, name=ANY_NODE, ca=endpoint.certificate, certificate=certificate, key=key
        )
        async with channel:
            try:
                response = await ClusterServiceStub(channel).GetClusterCertificate(
                    cluster_pb2.GetClusterCertificateRequest(), timeout=CALL_TIMEOUT_S
                )
                return response.ca_certificate.encode()
            except grpc.aio.AioRpcError as error:
                answer = from_rpc_error(error)
                # The server was just reachable, so a failed handshake means that it does not know the token.
                if not isinstance(answer, Unreachable | PermissionDenied) or answer.remedy:
                    raise answer from error
    raise unknown_token()


async def _admitted(
    endpoint: JoinEndpoint, token: JoinToken, ca: bytes, request: cluster_pb2.AdmitNodeRequest
) -> cluster_pb2.AdmitNodeResponse:
    key, certificate = token_credentials(token)
    async with secure_channel(endpoint.target, name=ANY_NODE, ca=ca, certificate=certificate, key=key) as channel:
        try:
            return await ClusterServiceStub(channel).AdmitNode(request, timeout=ADMIT_TIMEOUT_S)
        except grpc.aio.AioRpcError as error:
            raise from_rpc_error(error) from error


async def _withdraw(endpoint: JoinEndpoint, name: str, ca: bytes, certificate: bytes, key: bytes) -> None:
    """Ask the cluster to remove this node after a failed join. Best effort: the admission also times out."""
    async with secure_channel(endpoint.target, name=ANY_NODE, ca=ca, certificate=certificate, key=key) as channel:
        try:
            request = cluster_pb2.RemoveNodeRequest(name=f"nodes/{name}", force=True)
            await ClusterServiceStub(channel).RemoveNode(request, timeout=CALL_TIMEOUT_S)
        except grpc.aio.AioRpcError as error:
            log.info("cannot cancel the join, leaving it to time out: %s", from_rpc_error(error))


def _member_of(node: cluster_pb2.Node) -> replica_pb2.Member:
    name = node.name.removeprefix("nodes/")
    return replica_pb2.Member(uid=node.uid, name=name, address=node.address, witness=node.witness)
