"""Logins, tickets and API tokens against a real agent: authentication and immediate revocation."""

import asyncio
import datetime
from collections.abc import Callable
from typing import Any

import grpc
import pytest_asyncio
from argon2 import PasswordHasher

from agent.access.authn import passwords
from agent.access.authn.secret_files import REVOKED_TICKETS, SHADOW_CFG, TICKET_KEYS, TOKEN_CFG, hash_token
from agent.membership import peers
from agent.membership.peers import secure_channel
from agent.pki import certificates, key_files
from agent.pki.certificates import CertificateAuthority, key_to_pem, make_request, new_key
from kvorum import errors
from kvorum.node import ANY_NODE
from kvorum.v1 import access_pb2, cluster_pb2, store_pb2
from kvorum.v1.access_pb2_grpc import AccessServiceStub
from kvorum.v1.cluster_pb2_grpc import ClusterServiceStub
from kvorum.v1.store_pb2_grpc import StoreServiceStub

PASSWORD = "correct horse"
SECRET = "11111111-2222-3333-4444-555555555555"
USER_CFG = """\
user:alice@pve:1:0::::::
user:gone@pve:0:0::::::
token:alice@pve!ci:0:1::
"""
AUDITOR = "acl:1:/:alice@pve,alice@pve!ci:PVEAuditor:\n"


class Site:
    """A node with users, and a local socket client that sends credentials."""

    def __init__(self, node: Any) -> None:
        self.node = node
        self.access = AccessServiceStub(node.channel)
        self.cluster = ClusterServiceStub(node.channel)

    async def put(self, path: str, content: str) -> None:
        store = self.node.store
        await store.note(path)
        store.entries[path] = store_pb2.Entry(path=path, content=content.encode(), version=store.index)

    async def login(self, password: str = PASSWORD, user: str = "alice@pve", client: str = "192.0.2.1") -> Any:
        request = access_pb2.LoginRequest(user=user, password=password)
        return await self.access.Login(request, metadata=(("kvorum-client", client),), timeout=10)

    async def verify(self, authorization: str, csrf_token: str = "") -> Any:
        request = access_pb2.VerifyRequest(csrf_token=csrf_token)
        return await self.access.Verify(request, metadata=(("authorization", authorization),), timeout=5)

    async def nodes(self, authorization: str) -> Any:
        pairs = (("authorization", authorization),)
        return await self.cluster.ListNodes(cluster_pb2.ListNodesRequest(), metadata=pairs, timeout=5)

    async def status(self, authorization: str) -> Any:
        pairs = (("authorization", authorization),)
        return await self.cluster.GetClusterStatus(cluster_pb2.GetClusterStatusRequest(), metadata=pairs, timeout=5)

    async def until_refused(self, authorization: str) -> grpc.StatusCode:
        """Wait until the revocation reaches the agent; return the status code."""
        async with asyncio.timeout(5):
            while True:
                try:
                    await self.status(authorization)
                except grpc.aio.AioRpcError as error:
                    return error.code()
                await asyncio.sleep(0.01)


@pytest_asyncio.fixture
async def site(world: Any, monkeypatch: Any) -> Site:
    # Use cheap hashes; the real parameters are tested elsewhere.
    quick = PasswordHasher(time_cost=1, memory_cost=8, parallelism=1)
    monkeypatch.setattr(passwords, "_hasher", lambda: quick)
    passwords._dummy_hash.cache_clear()
    node = await world.node()
    await node.cluster.BootstrapCluster(cluster_pb2.BootstrapClusterRequest(cluster_name="test", address=node.address))
    made = Site(node)
    hashed = quick.hash(PASSWORD)
    await made.put(SHADOW_CFG, f"alice:{hashed}:\nbob:{hashed}:\ngone:{hashed}:\n")
    await made.put(TOKEN_CFG, f"alice@pve!ci {hash_token(SECRET)}\n")
    await made.put("user.cfg", USER_CFG + AUDITOR)
    return made


def cookie(ticket: str) -> str:
    return f"PVEAuthCookie={ticket}"


TOKEN = f"PVEAPIToken=alice@pve!ci={SECRET}"


async def test_login_returns_ticket_identifying_user(site: Site, raises: Any) -> None:
    got = await site.login()
    assert got.user == "alice@pve"
    assert got.cluster_name == "test"
    assert set(got.capabilities.by_area) == {"access", "dc", "mapping", "nodes", "sdn", "storage", "vms"}
    assert set(got.capabilities.by_area["vms"].propagated) == {"VM.Audit", "VM.GuestAgent.Audit"}
    seen = await site.verify(cookie(got.ticket), got.csrf_token)
    assert (seen.user, seen.expire_time) == ("alice@pve", got.expire_time)
    assert (await site.verify(cookie(got.ticket.replace(":", "%3A")))).user == "alice@pve"
    with raises(errors.Unauthenticated, "csrf"):
        await site.verify(cookie(got.ticket), got.csrf_token.swapcase())
    again = await site.login(got.ticket)
    assert again.user == "alice@pve"
    assert b"secret" in site.node.store.entries[TICKET_KEYS].content


async def test_credential_on_local_socket_acts_as_its_user_not_root(site: Site, raises: Any) -> None:
    ticket = cookie((await site.login()).ticket)
    assert [one.name for one in (await site.nodes(ticket)).nodes] == ["nodes/n1"]
    assert (await site.status(ticket)).cluster_name == "test"
    await site.put("user.cfg", USER_CFG)
    assert await site.until_refused(ticket) is grpc.StatusCode.PERMISSION_DENIED
    with raises(errors.PermissionDenied, "Sys.Audit on /"):
        await site.status(ticket)
    with raises(errors.PermissionDenied, "CreateJoinToken"):
        pairs = (("authorization", ticket),)
        await site.cluster.CreateJoinToken(cluster_pb2.CreateJoinTokenRequest(), metadata=pairs, timeout=5)
    with raises(errors.PermissionDenied, "LeaveCluster"):
        pairs = (("authorization", ticket),)
        await site.cluster.LeaveCluster(cluster_pb2.LeaveClusterRequest(), metadata=pairs, timeout=5)


async def test_failed_login_does_not_reveal_reason(site: Site, raises: Any) -> None:
    await site.put("user.cfg", USER_CFG + "user:nohash@pve:1:0::::::\nuser:bob@pve:1:0:::::x:\n")
    ticket = (await site.login()).ticket
    wrong = [
        ("alice@pve", "correct horsf"),
        ("alice@pve", ""),
        ("nobody@pve", PASSWORD),
        ("gone@pve", PASSWORD),
        ("nohash@pve", ""),
        ("alice@ldap", PASSWORD),
        ("alice@pve@", PASSWORD),
        ("bob@pve", ticket),
        ("bob@pve", PASSWORD),  # has an unsupported second factor
    ]
    for number, (user, password) in enumerate(wrong):
        with raises(errors.Unauthenticated, "authentication failure"):
            await site.login(password, user, client=f"192.0.2.{number}")
    for password in (ticket[:-3] + "AA=", "PVE:alice@pve:FFFFFFFF::AAAA"):
        with raises(errors.Unauthenticated, "invalid PVE ticket"):
            await site.login(password)


async def test_five_failures_throttle_only_that_address(site: Site, raises: Any) -> None:
    tries = [site.login("wrong", client="192.0.2.9") for _ in range(12)]
    results = await asyncio.gather(*tries, return_exceptions=True)
    texts = [str(one.details()) for one in results if isinstance(one, grpc.aio.AioRpcError)]
    assert texts.count("authentication failure") == 6
    assert texts.count("too many failed logins") == 6
    with raises(errors.Unauthenticated, "too many failed logins"):
        await site.login(client="192.0.2.9")
    assert (await site.login(client="192.0.2.10")).user == "alice@pve"


async def test_api_token_authenticates(site: Site, raises: Any) -> None:
    assert (await site.verify(TOKEN)).user == "alice@pve!ci"
    assert (await site.status(TOKEN)).cluster_name == "test"
    for text in (TOKEN[:-1], TOKEN.replace("!ci", "!cj"), TOKEN.replace("alice", "root"), "PVEAPIToken=", "Basic x"):
        with raises(errors.Unauthenticated):
            await site.verify(text)
    await site.put("user.cfg", USER_CFG.replace("!ci", "!cj") + AUDITOR)
    assert await site.until_refused(TOKEN) is grpc.StatusCode.UNAUTHENTICATED


async def test_revocation_and_disabled_user_invalidate_tickets(site: Site) -> None:
    got = await site.login()
    issued = int(got.ticket.split(":")[2], 16)
    await site.put(REVOKED_TICKETS, f'{{"alice@pve":{issued}}}')
    assert await site.until_refused(cookie(got.ticket)) is grpc.StatusCode.UNAUTHENTICATED
    fresh = cookie((await site.login()).ticket)
    await site.status(fresh)
    await site.put("user.cfg", "user:alice@pve:0:0::::::\n" + AUDITOR)
    assert await site.until_refused(fresh) is grpc.StatusCode.UNAUTHENTICATED


async def test_corrupt_user_config_admits_only_local_root(site: Site, raises: Any) -> None:
    ticket = cookie((await site.login()).ticket)
    site.node.store.entries["user.cfg"] = store_pb2.Entry(path="user.cfg", content=b"\xff", version=99)
    await site.node.store.note("user.cfg")
    assert await site.until_refused(ticket) is grpc.StatusCode.UNAUTHENTICATED
    with raises(errors.Unauthenticated):
        await site.login()
    assert (await site.node.cluster.GetClusterStatus(cluster_pb2.GetClusterStatusRequest())).cluster_name == "test"


async def test_verify_computes_capabilities_only_if_asked(site: Site) -> None:
    pairs = (("authorization", cookie((await site.login()).ticket)),)
    seen = await site.access.Verify(access_pb2.VerifyRequest(skip_capabilities=True), metadata=pairs, timeout=5)
    assert seen.user == "alice@pve" and not seen.HasField("capabilities")


async def test_an_administrators_permissions_on_5000_guests_can_be_listed(site: Site) -> None:
    members = ",".join(map(str, range(1000, 6000)))
    await site.put("user.cfg", f"{USER_CFG}acl:1:/:alice@pve:Administrator:\npool:all::{members}::\n")
    await site.node.agent.access.register.reload()
    async with grpc.aio.insecure_channel(f"unix:{site.node.paths.socket}", options=peers.CHANNEL_OPTIONS) as channel:
        request = access_pb2.ListPermissionsRequest(user="alice@pve")
        response = await AccessServiceStub(channel).ListPermissions(request, timeout=60)
    assert response.ByteSize() > 4 << 20


async def test_forwarded_call_is_authorized_as_original_user(site: Site, raises: Any) -> None:
    ca, certificate, key = key_files.read(site.node.paths.pki)
    channel = secure_channel(site.node.target, name="node.kvorum.internal", ca=ca, certificate=certificate, key=key)
    call = ClusterServiceStub(channel).GetClusterStatus
    request = cluster_pb2.GetClusterStatusRequest()
    for user in ("alice@pve", "alice@pve!ci", "root@pam"):
        assert (await call(request, metadata=(("kvorum-on-behalf-of", user),), timeout=5)).cluster_name == "test"
    for user in ("gone@pve", "nobody@pve"):
        with raises(errors.PermissionDenied):
            await call(request, metadata=(("kvorum-on-behalf-of", user),), timeout=5)
    with raises(errors.PermissionDenied, "another user's credentials"):
        await call(request, metadata=(("authorization", TOKEN),), timeout=5)
    await channel.close()


async def test_a_users_certificate_has_the_rights_of_the_user(site: Site, raises: Any) -> None:
    entries = site.node.store.entries
    ca = CertificateAuthority(entries["kvorum-root-ca.pem"].content, entries["priv/kvorum-root-ca.key"].content)
    channels = []

    def dial(user: str) -> Callable[..., Any]:
        key, now = new_key(), datetime.datetime.now(datetime.UTC)
        ttl = datetime.timedelta(days=1)
        signed = certificates.sign_user(make_request(key, "x"), ca, user=user, ttl=ttl, now=now)
        pem = key_to_pem(key)
        name = ANY_NODE
        channels.append(secure_channel(site.node.target, name=name, ca=ca.certificate, certificate=signed, key=pem))
        call: Callable[..., Any] = AccessServiceStub(channels[-1]).ListPermissions
        return call

    request = access_pb2.ListPermissionsRequest()
    seen = await dial("alice@pve")(request, timeout=5)
    assert set(seen.permissions["/vms"].propagated) >= {"VM.Audit", "Sys.Audit"}
    with raises(errors.PermissionDenied):
        await dial("gone@pve")(request, timeout=5)
    # Raw files are root-only, even if the user may see their content elsewhere.
    with raises(errors.PermissionDenied):
        await StoreServiceStub(channels[0]).GetEntry(store_pb2.GetEntryRequest(path="user.cfg"), timeout=5)
    for channel in channels:
        await channel.close()
