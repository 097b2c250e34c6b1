"""Sessions on two nodes: cluster-wide listing, individual revocation and agent restarts."""

import asyncio
from typing import Any

import grpc
import pytest
import pytest_asyncio
from argon2 import PasswordHasher
from click.testing import CliRunner

from agent.access.authn import passwords, session_gossip
from agent.access.authn.sessions import USES_MAX, Sessions, parse
from agent.access.caller import GATEWAY_CALLER
from kvorum import errors
from kvorum.cli.main import root
from kvorum.v1 import access_pb2 as pb
from kvorum.v1 import cluster_pb2, store_pb2
from kvorum.v1.access_pb2_grpc import AccessServiceStub

PASSWORD = "correct horse"


class As:
    """An access service client that calls from address `client`."""

    def __init__(self, node: Any, who: str = "", client: str = "192.0.2.1") -> None:
        self._stub = AccessServiceStub(node.channel)
        self._metadata = (("kvorum-client", client), *((("authorization", who),) if who else ()))

    def __getattr__(self, method: str) -> Any:
        async def call(**fields: Any) -> Any:
            request = getattr(pb, f"{method}Request")(**fields)
            return await getattr(self._stub, method)(request, metadata=self._metadata, timeout=10)

        return call


@pytest_asyncio.fixture
async def nodes(world: Any, monkeypatch: Any) -> list[Any]:
    quick = PasswordHasher(time_cost=1, memory_cost=8, parallelism=1)
    monkeypatch.setattr(passwords, "_hasher", lambda: quick)
    monkeypatch.setattr(session_gossip, "POLL_S", 0.05)
    first, second = [await world.node() for _ in range(2)]
    await first.cluster.BootstrapCluster(
        cluster_pb2.BootstrapClusterRequest(cluster_name="test", address=first.address)
    )
    token = (await first.cluster.CreateJoinToken(cluster_pb2.CreateJoinTokenRequest())).token
    request = cluster_pb2.JoinClusterRequest(address=first.target, token=token, local_address=second.address)
    await second.cluster.JoinCluster(request)
    for name in ("alice@pve", "bob@pve"):
        await As(first).CreateUser(user=name, password=PASSWORD)
    return [first, second]


async def login(node: Any, user: str = "alice@pve", password: str = PASSWORD) -> str:
    return f"PVEAuthCookie={(await As(node).Login(user=user, password=password)).ticket}"


async def listed(who: As, count: int) -> list[Any]:
    """Wait for `count` sessions."""
    async with asyncio.timeout(10):
        while len(found := list((await who.ListUserSessions()).sessions)) != count:
            await asyncio.sleep(0.05)
    return found


async def test_sessions_are_cluster_wide_and_revoked_individually(nodes: list[Any], raises: Any) -> None:
    first, second = nodes
    phone, laptop, bobs = [await login(node, user) for node, user in
                           ((first, "alice@pve"), (first, "alice@pve"), (second, "bob@pve"))]  # fmt: skip
    assert phone != laptop
    secret = (await As(first).CreateToken(token="alice@pve!ci", privilege_separation=False)).secret
    ci = f"PVEAPIToken=alice@pve!ci={secret}"
    await As(second, phone, "192.0.2.7").Verify()
    for node, who in ((first, laptop), (second, bobs), (second, ci)):
        await As(node, who).Verify()
    seen = await listed(As(first), 4)
    assert [(one.user, one.client, one.node) for one in seen if one.client == "192.0.2.7"] == [
        ("alice@pve", "192.0.2.7", second.name)
    ]
    # A user sees only their own sessions, with the current one marked.
    own = await listed(As(second, phone), 3)
    assert {one.user for one in own} == {"alice@pve", "alice@pve!ci"}
    (current,) = [one for one in own if one.current]
    (other,) = [one for one in own if one.id and not one.current]
    assert current.login_time.seconds

    renewed = await login(second, password=laptop.removeprefix("PVEAuthCookie="))
    with raises(errors.PermissionDenied):
        await As(second, bobs).EndUserSession(user="alice@pve", session=other.id)
    with raises(errors.InvalidInput):
        await As(second, phone).EndUserSession(user="alice@pve", session="../x")
    await As(second, phone).EndUserSession(user="alice@pve", session=other.id)
    async with asyncio.timeout(5):
        for ended in (laptop, renewed):
            for node in nodes:
                while True:
                    try:
                        await As(node, ended).Verify()
                    except grpc.aio.AioRpcError as error:
                        assert error.code() is grpc.StatusCode.UNAUTHENTICATED
                        break
    with raises(errors.Unauthenticated):
        await login(first, password=renewed.removeprefix("PVEAuthCookie="))
    for node in nodes:
        await As(node, phone).Verify()
        await As(node, ci).Verify()
    assert other.id not in {one.id for one in await listed(As(first), 3)}


async def test_root_logout_closes_stream(nodes: list[Any], raises: Any) -> None:
    first, _ = nodes
    access = first.agent.access
    cookie = f"PVEAuthCookie={(await access.let_in('root@pam')).ticket}"
    session = (await access.authenticate(cookie, GATEWAY_CALLER)).session
    watch = first.files.WatchEntries(store_pb2.WatchEntriesRequest(), metadata=(("authorization", cookie),), timeout=10)
    updates = aiter(watch)
    await anext(updates)
    await As(first).EndUserSession(user="root@pam", session=session)
    await As(first).CreateGroup(group="news")
    with raises(errors.Unauthenticated):
        async for _ in updates:
            pass


async def test_password_changed_during_verification_is_rejected(
    nodes: list[Any], monkeypatch: Any, raises: Any
) -> None:
    first, _ = nodes
    look = passwords.is_password

    async def slowly(hashed: str, password: str) -> bool:
        found = await look(hashed, password)
        monkeypatch.setattr(passwords, "is_password", look)
        await As(first).SetPassword(user="alice@pve", password="another horse")
        return found

    monkeypatch.setattr(passwords, "is_password", slowly)
    with raises(errors.Unauthenticated):
        await login(first)
    await login(first, password="another horse")


async def test_cli_revokes_one_session_and_others_survive_restart(nodes: list[Any]) -> None:
    first, _ = nodes
    for _ in range(2):
        await As(first, await login(first)).Verify()
    one, other = await listed(As(first), 2)
    index = first.store.index

    async def do(*words: str) -> Any:
        given = ("--connect", f"unix:{first.paths.socket}", "session", *words)
        return await asyncio.to_thread(lambda: CliRunner().invoke(root, given))

    assert one.id in (await do("list", "alice@pve")).output
    assert isinstance((await do("end", "ffff")).exception, errors.NotFound)
    assert first.store.index == index, "session use writes nothing"
    assert "logged out" in (await do("end", one.id)).output
    async with asyncio.timeout(5):  # wait until published
        while not any(
            other.id.encode() in value for reported in first.store.status.values() for value in reported.values()
        ):
            await asyncio.sleep(0.02)
    await first.restart_agent()
    assert [left.id for left in await listed(As(first), 1)] == [other.id]


def test_session_table_is_bounded_and_fits_in_status() -> None:
    sessions = Sessions()
    for number in range(USES_MAX + 50):
        sessions.saw(f"{'x' * 60}{number}@pve", f"{number:026x}", "2001:db8:ffff:ffff:ffff:ffff:ffff:ffff", now=number)
    values = sessions.render()
    assert max(len(value) for value in values.values()) < 32 * 1024
    reported = [use for value in values.values() for use in parse(value)]
    assert len(reported) == USES_MAX
    assert min(use.last for use in reported) == 50
    again = Sessions()
    again.saw("alice@pve", "", "", now=5000)
    again.remember(reported)
    assert len(again.uses) == USES_MAX
    assert again.uses[-1].user == "alice@pve"
    assert parse(b"nonsense") == []


@pytest.mark.parametrize("values", [{}, {"sessions/0": b"[]"}])
def test_empty_table_renders_nothing(values: dict[str, bytes]) -> None:
    sessions = Sessions()
    sessions.remember(use for value in values.values() for use in parse(value))
    assert sessions.render() == {}
