"""The existing member's side of a join: issues tokens and admits the nodes that present one.

The order of the steps matters. The request is validated first, and the name is reserved against concurrent joins. The
token is then redeemed with a conditional delete, which succeeds only once cluster-wide. Only then is the certificate
returned. The node is added to Raft in the background, and removed again if it does not come up.
"""

import asyncio
import logging
import os

import msgspec
from grpc_health.v1 import health_pb2, health_pb2_grpc

from agent.pki import join_token, trust_store
from agent.pki.certificates import fingerprint, parse_address, sign_node
from agent.pki.join_token import StoredToken
from kvorum.config.quotas import QUOTAS_CFG
from kvorum.errors import AlreadyExists, KvorumError, Locked, NotFound, Refused, StaleVersion
from kvorum.ids import parse_node_name, parse_node_uid
from kvorum.v1 import replica_pb2, store_pb2

from .core import CA_CERTIFICATE, MembershipContext, authority
from .view import MembershipView, require_quorum

log = logging.getLogger(__name__)

COME_UP_TIMEOUT_S = 60.0
HEALTH_TIMEOUT_S = 3.0
# The first release does not announce its format.
_UNANNOUNCED_LOG_FORMAT = 4
ADMISSIONS_DIRECTORY = "priv/admissions"


class Admission(msgspec.Struct, frozen=True, kw_only=True):
    """A joining node's name reservation, stored at `priv/admissions/<name>.json` and valid until `expires`."""

    uid: str
    expires: int


class _Expiring(msgspec.Struct):
    """The expiry field shared by tokens and name reservations."""

    expires: int = 0


async def make_token(core: MembershipContext, *, ttl_s: int, author: str) -> join_token.JoinToken:
    """Create and store a join token that every member accepts. Raises NoQuorum, InvalidInput or Refused."""
    core.require_identity()
    ca = await core.clusterfs.read(CA_CERTIFICATE)
    if ca is None:
        raise NotFound("the cluster's CA is not in the store", remedy=f"restore {CA_CERTIFICATE}")
    token = join_token.make_token(
        ca_hash=fingerprint(ca.content),
        ttl_s=ttl_s or join_token.DEFAULT_TTL_S,
        now=core.now(),
        random=os.urandom(join_token.ID_BYTES + join_token.SECRET_BYTES),
    )
    await _forget_expired(core)
    unused = len(await core.clusterfs.entries(join_token.TOKENS_DIRECTORY))
    if unused >= trust_store.MAX_TOKENS:
        raise Refused(
            f"the cluster has {unused} unused join tokens, and the limit is {trust_store.MAX_TOKENS}",
            remedy=f"use one, or delete some from {join_token.TOKENS_DIRECTORY} in the config store",
        )
    kept = join_token.stored(token, author=author)
    await _create(
        core, join_token.entry_path(token.id), msgspec.json.encode(kept), author=author, reason="join token made"
    )
    if core.presence.trust is not None:
        core.presence.trust.add(kept)
    return token


async def admit(
    core: MembershipContext,
    *,
    token_id: str,
    name: str,
    address: str,
    uid: str,
    request: bytes,
    witness: bool = False,
    supported_log_format: int = 0,
    enforces_quotas: bool = False,
) -> tuple[bytes, bytes, MembershipView]:
    """Admit a node and return its certificate, the CA certificate and the current membership view.

    The node is added to Raft in the background. The token stays valid after InvalidInput, NoQuorum, AlreadyExists
    (name, address or UID) or Locked (name reserved). Raises PermissionDenied or Refused for an invalid or expired
    token.
    """
    core.require_identity()
    name, uid = parse_node_name(name, field="node_name"), parse_node_uid(uid)
    address = str(parse_address(address))
    view = await core.membership.refresh()
    require_quorum(view)
    require_compatible(view, name, supported_log_format)
    if not (enforces_quotas or witness):
        await _require_no_quotas(core, name)
    _require_new(view, name=name, address=address, uid=uid)
    entry = await core.clusterfs.read(join_token.entry_path(token_id), linearizable=True)
    if entry is None:
        raise join_token.unknown_token()
    token = join_token.parse_stored(entry.content)
    join_token.require_unexpired(token.expires, now=core.now())
    ca = await authority(core.clusterfs)
    certificate = sign_node(request, ca, uid=uid, name=name, address=address, now=core.now())
    author = f"token/{token_id}"
    await _reserve(core, name, uid, author=author)
    try:
        await _redeem(core, token, entry.version, author=author)
    except BaseException:
        await _release(core, name)
        raise
    member = replica_pb2.Member(uid=uid, name=name, address=address, witness=witness)
    core.background.start(f"admission of {name}", _complete_admission(core, member))
    log.info("node %s (%s, %s): admitted by join token %s", name, address, uid, token_id)
    return certificate, ca.certificate, view


def require_compatible(view: MembershipView, name: str, supported_log_format: int) -> None:
    """Raise Refused if the joining node could not read the cluster's log."""
    supported = supported_log_format or _UNANNOUNCED_LOG_FORMAT
    if supported < view.log_format:
        raise Refused(
            f"node {name} reads log format {supported}, but the cluster writes format {view.log_format}",
            remedy=f"upgrade Kvorum on {name}, then join again with the same token",
        )


async def _require_no_quotas(core: MembershipContext, name: str) -> None:
    entry = await core.clusterfs.read(QUOTAS_CFG, linearizable=True)
    if entry is not None and entry.content.strip():
        raise Refused(
            f"node {name} runs an older release that does not enforce this cluster's pool quotas",
            remedy=f"upgrade Kvorum on {name}, then join again with the same token",
        )


def _require_new(view: MembershipView, *, name: str, address: str, uid: str) -> None:
    other = "choose another name with 'kvorum cluster join --name NAME', or remove the existing node"
    if view.by_name(name) is not None:
        raise AlreadyExists(
            f"a node named {name} is in the cluster already", remedy=other, details={"field": "node_name"}
        )
    if view.by_uid(uid) is not None:
        raise AlreadyExists(f"node {uid} is in the cluster already")
    same = next((member.name for member in view.members if address in (member.address, *member.extra_addresses)), "")
    if same:
        raise AlreadyExists(
            f"address {address} is already used by node {same}",
            remedy="choose another one with '--address'",
            details={"field": "local_address"},
        )


async def _reserve(core: MembershipContext, name: str, uid: str, *, author: str) -> None:
    path = _admission_path(name)
    now_s = int(core.now().timestamp())
    content = msgspec.json.encode(Admission(uid=uid, expires=now_s + 2 * int(COME_UP_TIMEOUT_S)))
    try:
        await _create(core, path, content, author=author, reason="a node joins")
    except AlreadyExists:
        entry = await core.clusterfs.read(path)
        if entry is not None and _expiry_of(entry.content) > now_s:
            raise Locked(
                f"another node is currently joining as {name}", remedy="wait, or join under another name"
            ) from None
        if entry is not None:  # left by a crashed agent
            await _delete(core, path, version=entry.version, author=author, reason="left over")
        await _create(core, path, content, author=author, reason="a node joins")


async def _redeem(core: MembershipContext, token: StoredToken, version: int, *, author: str) -> None:
    """Redeem the token with a conditional delete, which succeeds only once cluster-wide."""
    try:
        await _delete(
            core, join_token.entry_path(token.id), version=version, author=author, reason="join token redeemed"
        )
    except (NotFound, StaleVersion):
        raise join_token.unknown_token() from None
    if core.presence.trust is not None:
        core.presence.trust.remove(token.id)


async def _complete_admission(core: MembershipContext, member: replica_pb2.Member) -> None:
    """Add the node to Raft, and remove it again if it does not come up in time."""
    is_member = False
    try:
        async with asyncio.timeout(COME_UP_TIMEOUT_S):
            request = replica_pb2.AddMemberRequest(member=member)
            is_member = True  # the call may take effect even if it fails
            await core.clusterfs.ask(core.clusterfs.replica.AddMember, request, timeout_s=COME_UP_TIMEOUT_S)
            await _wait_for_agent(core, member)
        log.info("node %s: joined", member.name)
    except (KvorumError, TimeoutError) as error:
        log.warning(
            "node %s: did not come up, removing it from the cluster: %s", member.name, str(error) or "timed out"
        )
        if is_member:
            await remove_member(core, member.uid)
    finally:
        await asyncio.shield(_release(core, member.name))


async def remove_member(core: MembershipContext, uid: str) -> None:
    """Remove a member if it exists. Errors are logged, not raised."""
    try:
        request = replica_pb2.RemoveMemberRequest(uid=uid)
        await core.clusterfs.ask(core.clusterfs.replica.RemoveMember, request)
        await core.membership.refresh()
    except NotFound:
        return
    except KvorumError as error:
        log.error("member %s: not removed: %s", uid, error)


async def _wait_for_agent(core: MembershipContext, member: replica_pb2.Member) -> None:
    """Wait until the new node's agent passes a health check over mutual TLS. Raises NotFound if it withdraws."""
    while True:
        try:
            if (await core.membership.refresh()).by_uid(member.uid) is None:
                break
            stub = health_pb2_grpc.HealthStub(core.peers.agent(member.name))
            await stub.Check(health_pb2.HealthCheckRequest(), timeout=HEALTH_TIMEOUT_S)
            return
        except Exception as error:
            log.debug("node %s: no answer yet: %s", member.name, error)
        await asyncio.sleep(0.5)
    raise NotFound("it has cancelled its join")


async def is_pending(core: MembershipContext, name: str) -> bool:
    """Return whether the admitting member is still waiting for a new node's agent to answer."""
    return await core.clusterfs.read(_admission_path(name)) is not None


async def _release(core: MembershipContext, name: str) -> None:
    try:
        await _delete(core, _admission_path(name), version=0, author="agent", reason="joined")
    except NotFound:
        return
    except KvorumError as error:
        log.warning("node %s: cannot release the name reservation before it expires: %s", name, error)


async def _forget_expired(core: MembershipContext) -> None:
    """Delete expired join tokens from the store."""
    for entry in await core.clusterfs.entries(join_token.TOKENS_DIRECTORY, with_content=True):
        if _expiry_of(entry.content) > core.now().timestamp():
            continue
        try:
            await _delete(core, entry.path, version=entry.version, author="agent", reason="join token expired")
        except (NotFound, StaleVersion):
            continue


def _expiry_of(content: bytes) -> int:
    """Return an entry's expiry time, or 0 if it cannot be parsed."""
    try:
        return msgspec.json.decode(content, type=_Expiring).expires
    except (msgspec.DecodeError, UnicodeDecodeError):
        return 0


def _admission_path(name: str) -> str:
    return f"{ADMISSIONS_DIRECTORY}/{name.lower()}.json"


async def _create(core: MembershipContext, path: str, content: bytes, *, author: str, reason: str) -> None:
    request = store_pb2.WriteEntryRequest(
        path=path,
        content=content,
        precondition=store_pb2.Precondition(absent=True),
        parents=True,
        reason=reason,
    )
    await core.clusterfs.ask(core.clusterfs.store.WriteEntry, request, author=author)


async def _delete(core: MembershipContext, path: str, *, version: int, author: str, reason: str) -> None:
    request = store_pb2.DeleteEntryRequest(path=path, expected_version=version, reason=reason)
    await core.clusterfs.ask(core.clusterfs.store.DeleteEntry, request, author=author)
