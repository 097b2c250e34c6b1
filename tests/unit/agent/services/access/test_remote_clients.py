"""Remote clients on port 8005: plain gRPC with the cluster CA and a ticket or token, and our sync and async clients."""

import asyncio
import socket
import ssl
import time
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc
import msgspec
import pytest
import pytest_asyncio
from click.testing import CliRunner
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc

import kvorum
from agent.pki.certificates import fingerprint
from agent.rpc import sni_proxy
from kvorum import errors
from kvorum.cli.main import root
from kvorum.client import trust
from kvorum.client.contexts import Contexts, load_contexts
from kvorum.node import ANY_NODE, ANY_NODE_FOR_PEOPLE
from kvorum.v1 import access_pb2, cluster_pb2, store_pb2
from kvorum.v1.access_pb2_grpc import AccessServiceStub
from kvorum.v1.cluster_pb2_grpc import ClusterServiceStub
from kvorum.v1.store_pb2_grpc import StoreServiceStub

from support.ports import free_port
from unit.agent.services.access.test_access import PASSWORD, SECRET, TOKEN, Site, site  # noqa: F401 - a fixture

MINE = f"alice@pve!ci={SECRET}"


@pytest_asyncio.fixture
async def plain(site: Site) -> AsyncIterator[grpc.aio.Channel]:  # noqa: F811
    """Yield a channel that trusts the CA, verifies the address and has no client certificate."""
    secure = grpc.ssl_channel_credentials(site.node.paths.pki.ca.read_bytes())
    async with grpc.aio.secure_channel(site.node.target, secure) as channel:
        yield channel


def ca_of(one: Site) -> str:
    return str(one.node.paths.pki.ca.read_text())


async def test_a_token_or_a_ticket_is_all_that_a_plain_client_needs(site: Site, plain: Any, raises: Any) -> None:  # noqa: F811
    nodes, request = ClusterServiceStub(plain).ListNodes, cluster_pb2.ListNodesRequest()
    with raises(errors.Unauthenticated, "No ticket"):
        await nodes(request, timeout=5)
    assert (await nodes(request, timeout=5, metadata=(("authorization", TOKEN),))).nodes[0].name == "nodes/n1"
    login = access_pb2.LoginRequest(user="alice@pve", password=PASSWORD)
    ticket = (await AccessServiceStub(plain).Login(login, timeout=10)).ticket
    shown = (("authorization", f"PVEAuthCookie={ticket}"),)
    assert (
        await AccessServiceStub(plain).Verify(access_pb2.VerifyRequest(), timeout=5, metadata=shown)
    ).user == "alice@pve"
    with raises(errors.PermissionDenied):
        await StoreServiceStub(plain).GetEntry(store_pb2.GetEntryRequest(path="user.cfg"), timeout=5, metadata=shown)
    for claim in (("kvorum-caller", "ha"), ("kvorum-on-behalf-of", "root@pam")):
        with raises(errors.PermissionDenied, "only"):
            await nodes(request, timeout=5, metadata=(claim, ("authorization", TOKEN)))


async def test_health_and_reflection_need_no_login(plain: Any) -> None:
    answer = await health_pb2_grpc.HealthStub(plain).Check(health_pb2.HealthCheckRequest(), timeout=5)
    assert answer.status == health_pb2.HealthCheckResponse.SERVING
    call = reflection_pb2_grpc.ServerReflectionStub(plain).ServerReflectionInfo(
        iter([reflection_pb2.ServerReflectionRequest(list_services="")])
    )
    names = {service.name for service in (await call.read()).list_services_response.service}
    assert "kvorum.v1.GuestService" in names or "kvorum.v1.ClusterService" in names


async def test_failed_logins_are_counted_by_address_over_all_connections(site: Site, raises: Any) -> None:  # noqa: F811
    secure = grpc.ssl_channel_credentials(site.node.paths.pki.ca.read_bytes())
    wrong = access_pb2.LoginRequest(user="alice@pve", password="wrong")
    for number in range(7):
        # A claimed client address is trusted only on the gateway socket.
        output = (("kvorum-client", f"192.0.2.{number}"),)
        options = [("grpc.use_local_subchannel_pool", 1)]
        async with grpc.aio.secure_channel(site.node.target, secure, options=options) as channel:
            words = "too many failed logins" if number == 6 else "authentication failure"
            with raises(errors.Unauthenticated, words):
                await AccessServiceStub(channel).Login(wrong, timeout=10, metadata=output)


async def test_client_verifies_cluster_fingerprint(site: Site) -> None:  # noqa: F811
    known = fingerprint(ca_of(site).encode())

    def ask(**how: str) -> str:
        with kvorum.connect(site.node.target, token=MINE, **how) as client:
            return client.access.verify().user

    assert await asyncio.to_thread(ask, fingerprint=known) == "alice@pve!ci"
    colons = ":".join(known[at : at + 2] for at in range(0, 64, 2)).upper()
    assert await asyncio.to_thread(ask, fingerprint=colons) == "alice@pve!ci"
    assert await asyncio.to_thread(ask, ca=ca_of(site)) == "alice@pve!ci"
    with pytest.raises(errors.PermissionDenied, match="has the fingerprint"):
        await asyncio.to_thread(ask, fingerprint="00" * 32)
    assert trust.fingerprint_of(ca_of(site)) == known


async def test_dead_node_is_skipped(site: Site) -> None:  # noqa: F811
    dead = f"127.0.0.1:{free_port()}"

    def ask() -> str:
        with kvorum.connect(f"{dead},{site.node.target}", token=MINE, ca=ca_of(site)) as client:
            return client.cluster.status().cluster_name

    assert await asyncio.to_thread(ask) == "test"


async def test_client_fails_over_to_next_node(site: Site) -> None:  # noqa: F811
    """The first node is a relay that later drops all its connections."""
    writers: list[asyncio.StreamWriter] = []

    async def pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        there, back = await asyncio.open_connection(site.node.address, site.node.world.port)
        writers.extend((writer, back))

        async def copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
            with suppress(ConnectionError):
                while data := await source.read(65536):
                    sink.write(data)

        await asyncio.gather(copy(reader, back), copy(there, writer))

    relay = await asyncio.start_server(pass_on, "127.0.0.1", 0)
    first = f"127.0.0.1:{relay.sockets[0].getsockname()[1]}"
    async with kvorum.connect_aio(f"{first},{site.node.target}", token=MINE, ca=ca_of(site)) as client:
        assert (await client.cluster.status()).cluster_name == "test"
        assert writers
        relay.close()
        for writer in writers:
            writer.transport.abort()
        assert (await client.cluster.status()).cluster_name == "test"


async def test_asyncio_client_works_in_one_thread(site: Site) -> None:  # noqa: F811
    async with kvorum.connect_aio(site.node.target, token=MINE, ca=ca_of(site)) as client:
        names, status = await asyncio.gather(client.cluster.nodes(), client.cluster.status())
        assert ([one.name for one in names], status.cluster_name) == (["nodes/n1"], "test")
        with pytest.raises(errors.PermissionDenied):
            await client.store.get("user.cfg")
        with pytest.raises(errors.PermissionDenied):
            async for _ in client.store.list():
                pass
        waiting = asyncio.create_task(client.cluster.status())
        await asyncio.sleep(0)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
        assert (await client.access.user("alice@pve")).user == "alice@pve"


async def test_login_is_saved_and_renewed(site: Site, tmp_path: Path, monkeypatch: Any) -> None:  # noqa: F811
    monkeypatch.setenv("KVORUM_CONTEXTS", str(tmp_path / "contexts.json"))
    known = fingerprint(ca_of(site).encode())
    words = ["login", site.node.target, "--user", "alice@pve", "--password-file", "-", "--fingerprint", known]
    done = await asyncio.to_thread(CliRunner().invoke, root, words, input=PASSWORD)
    assert done.exit_code == 0, done.output + repr(done.exception)
    kept = load_contexts().get("test")
    assert (kept.user, kept.token, kept.addresses[0]) == ("alice@pve", "", site.node.target)
    assert PASSWORD not in (tmp_path / "contexts.json").read_text()

    nearly_over = msgspec.structs.replace(kept, ticket_ends=int(time.time()) + 60)
    Contexts().with_context("test", nearly_over, is_current=True).save()
    listed = await asyncio.to_thread(CliRunner().invoke, root, ["node", "list", "-o", "name"])
    assert listed.output == "n1\n"
    assert load_contexts().get("test").ticket_ends > time.time() + 3600


async def test_anonymous_connection_limit_per_address(site: Site, plain: Any, monkeypatch: Any) -> None:  # noqa: F811
    monkeypatch.setattr(sni_proxy, "ANONYMOUS_BY_ADDRESS_MAX", 1)
    request, shown = cluster_pb2.ListNodesRequest(), (("authorization", TOKEN),)
    assert (await ClusterServiceStub(plain).ListNodes(request, timeout=5, metadata=shown)).nodes
    secure = grpc.ssl_channel_credentials(site.node.paths.pki.ca.read_bytes())
    options = [("grpc.use_local_subchannel_pool", 1)]
    async with grpc.aio.secure_channel(site.node.target, secure, options=options) as second:
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await ClusterServiceStub(second).ListNodes(request, timeout=5, metadata=shown)
        assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
    assert (await site.status(TOKEN)).cluster_name == "test"


async def test_idle_connections_are_evicted(site: Site, monkeypatch: Any) -> None:  # noqa: F811
    monkeypatch.setattr(sni_proxy, "PENDING_MAX", 3)
    silent = [await asyncio.open_connection(site.node.address, site.node.world.port) for _ in range(5)]
    async with asyncio.timeout(5):
        for reader, _ in silent[:2]:
            assert await reader.read() == b""
    status = await site.status(TOKEN)
    assert status.cluster_name == "test"
    for _, writer in silent:
        writer.transport.abort()


async def test_pending_limit_holds_for_connection_burst(site: Site, monkeypatch: Any) -> None:  # noqa: F811
    monkeypatch.setattr(sni_proxy, "PENDING_MAX", 3)
    # The loop accepts them in one batch.
    silent = [socket.create_connection((site.node.address, site.node.world.port)) for _ in range(20)]
    try:
        await asyncio.sleep(0.2)
        for one in silent[:-3]:
            one.setblocking(False)
            with suppress(ConnectionResetError):
                assert one.recv(1) == b""
    finally:
        for one in silent:
            one.close()


async def test_mtls_connection_limit_per_address(site: Site, monkeypatch: Any) -> None:  # noqa: F811
    monkeypatch.setattr(sni_proxy, "MTLS_BY_ADDRESS_MAX", 3)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    greeting = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), greeting, server_hostname=ANY_NODE).do_handshake()
    hello, came = greeting.read(), []
    for _ in range(5):
        reader, writer = await asyncio.open_connection(site.node.address, site.node.world.port)
        writer.write(hello)
        came.append((reader, writer))
        async with asyncio.timeout(5):
            with suppress(ConnectionResetError):
                # Only the first three get a reply.
                assert bool(await reader.read(1)) is (len(came) <= 3)
    for _, writer in came:
        writer.transport.abort()


async def test_rejected_connection_frees_its_slot(site: Site, monkeypatch: Any) -> None:  # noqa: F811
    """Even if the client never closes its end."""
    monkeypatch.setattr(sni_proxy, "FLUSH_S", 0.1)
    monkeypatch.setattr(sni_proxy, "ANONYMOUS_BY_ADDRESS_MAX", 1)
    greeting = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(
            ssl.MemoryBIO(), greeting, server_hostname=ANY_NODE_FOR_PEOPLE
        ).do_handshake()
    reader, writer = await asyncio.open_connection(site.node.address, site.node.world.port)
    writer.write(greeting.read() + b"\x17\x03\x03\x00\x01x")
    async with asyncio.timeout(5):
        with suppress(ConnectionResetError):
            await reader.read()
    await asyncio.sleep(0.3)
    secure = grpc.ssl_channel_credentials(site.node.paths.pki.ca.read_bytes())
    async with grpc.aio.secure_channel(site.node.target, secure) as second:
        request, shown = cluster_pb2.ListNodesRequest(), (("authorization", TOKEN),)
        assert (await ClusterServiceStub(second).ListNodes(request, timeout=5, metadata=shown)).nodes
    writer.transport.abort()
