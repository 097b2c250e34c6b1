"""Event streams through a real agent and gateway: filtering, termination and resumption."""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import grpc
import pytest
import pytest_asyncio

from agent.access.authn.secret_files import TOKEN_CFG, hash_token
from agent.events.detector import ClusterEvent, Kind
from gateway.agent import AgentChannel
from gateway.errors import ApiError
from gateway.events import QUEUE_MAX, EventHub, EventSubscriber
from gateway.routes import OPERATIONS, ROUTER
from gateway.server import Gateway
from kvorum.v1 import cluster_pb2, event_pb2, store_pb2
from kvorum.v1.event_pb2_grpc import EventServiceStub

SECRET = "11111111-2222-3333-4444-555555555555"
USERS = "user:alice@pve:1:0::::::\ntoken:alice@pve!ci:0:0::\nuser:bob@pve:1:0::::::\ntoken:bob@pve!ci:0:0::\n"
VIEWER = "acl:1:/vms/100:alice@pve:PVEAuditor:\n"
GUEST = ClusterEvent(Kind.guest, "state", "100", "n1", {"state": "running"})
OTHER = ClusterEvent(Kind.guest, "state", "101", "n1", {"state": "running"})
PRIVATE = ClusterEvent(Kind.config, "changed", "priv/notifications.cfg")


class Site:
    def __init__(self, node: Any, port: int, session: aiohttp.ClientSession) -> None:
        self.node = node
        self.hub = node.agent.events
        self._url = f"http://127.0.0.1:{port}/events"
        self._session = session

    async def put(self, path: str, content: str) -> None:
        store = self.node.store
        store.entries[path] = store_pb2.Entry(path=path, content=content.encode(), version=store.index + 1)
        await store.note(path)

    @asynccontextmanager
    async def stream(self, user: str = "alice", query: str = "", **headers: str) -> AsyncIterator["Stream"]:
        headers["Authorization"] = f"PVEAPIToken={user}@pve!ci={SECRET}"
        async with self._session.get(f"{self._url}{query}", headers=headers) as answer:
            yield Stream(answer)

    def tell(self, *events: ClusterEvent) -> None:
        self.hub.publish(events, now_s=1000.5)


class Stream:
    def __init__(self, answer: aiohttp.ClientResponse) -> None:
        self.answer = answer

    async def next(self) -> tuple[str, str, Any]:
        """Return the next event's name, ID and data, or raise EOFError."""
        fields: dict[str, str] = {}
        async with asyncio.timeout(20):
            while True:
                line = (await self.answer.content.readline()).decode()
                if not line:
                    raise EOFError
                if line == "\n" and "event" in fields:
                    return fields["event"], fields.get("id", ""), json.loads(fields["data"])
                name, _, value = line.rstrip("\n").partition(": ")
                fields[name] = value


@pytest_asyncio.fixture
async def site(world: Any) -> AsyncIterator[Site]:
    node = await world.node()
    await node.cluster.BootstrapCluster(cluster_pb2.BootstrapClusterRequest(cluster_name="test", address=node.address))
    link = AgentChannel(f"unix:{node.paths.front_socket}")
    gateway = Gateway(link, ROUTER, OPERATIONS, refusal_delay_s=0.0)
    server = gateway.server()
    listener = await asyncio.get_running_loop().create_server(server, "127.0.0.1", 0)
    async with aiohttp.ClientSession() as session:
        made = Site(node, listener.sockets[0].getsockname()[1], session)
        await made.put(TOKEN_CFG, f"alice@pve!ci {hash_token(SECRET)}\nbob@pve!ci {hash_token(SECRET)}\n")
        await made.put("user.cfg", USERS + VIEWER)
        async with asyncio.timeout(20):
            before = made.hub.place
            while made.hub.place == before:  # until the agent watches the store
                await made.put("datacenter.cfg", "")
                await asyncio.sleep(0.05)
        yield made
    gateway.events.end_all()
    listener.close()
    await server.shutdown(1.0)
    await link.close()


async def test_events_are_filtered_by_permission_and_resumable(site: Site) -> None:
    async with site.stream("alice", "?types=guest") as alice, site.stream("bob", "?types=guest") as bob:
        assert alice.answer.headers["Content-Type"] == "text/event-stream"
        name, place, _ = await alice.next()
        assert (name, (await bob.next())[0]) == ("started", "started")
        site.tell(OTHER, PRIVATE, GUEST)
        name, last, data = await alice.next()
        assert (name, data["subject"], data["details"], data["time"]) == ("guest", "100", {"state": "running"}, 1000.5)
        await site.put("user.cfg", USERS + VIEWER.replace("alice", "bob"))
        await told_of(site, "user.cfg")
        site.tell(GUEST)
        # The new grant applies to bob's open stream from now on.
        assert (await bob.next())[1] > last
    async with site.stream("bob", "?types=guest", **{"Last-Event-ID": place}) as again:
        assert (await again.next())[:2] == ("started", place)
        assert [(await again.next())[2]["subject"] for _ in range(2)] == ["100", "100"]
    async with site.stream("bob", f"?after={place[:-1]}999999") as lost:
        assert (await lost.next())[0] == "missed"


async def test_every_user_hears_of_the_datacenter_settings(site: Site) -> None:
    async with site.stream("bob", "?types=config") as bob:
        assert (await bob.next())[0] == "started"
        site.tell(*(ClusterEvent(Kind.config, "changed", path) for path in ("jobs.cfg", "datacenter.cfg")))
        assert (await bob.next())[2]["subject"] == "datacenter.cfg"


async def told_of(site: Site, path: str) -> None:
    """Wait until the agent's access cache matches the file."""
    async with asyncio.timeout(10):
        while (await site.node.agent.access.register.known()).config.render() != site.node.store.entries[
            path
        ].content.decode():
            await asyncio.sleep(0.01)


async def test_revoked_token_closes_stream(site: Site) -> None:
    async with site.stream() as stream:
        assert (await stream.next())[0] == "started"
        await site.put("user.cfg", "user:alice@pve:1:0::::::\n")
        names = []
        with contextlib.suppress(EOFError):
            while True:
                names.append(await stream.next())
        assert names[-1][0] == "end" and "token" in names[-1][2]["message"]
    async with site.stream() as refused:
        assert refused.answer.status == 401


async def test_backlog_larger_than_queue_is_fully_delivered(site: Site) -> None:
    place, found = site.hub.place, []
    site.tell(*(ClusterEvent(Kind.guest, "changed", "100", "n1", {"number": str(number)}) for number in range(1200)))
    while len(found) < 1200:
        async with site.stream("alice", "?types=guest", **{"Last-Event-ID": place}) as stream:
            with contextlib.suppress(EOFError):
                while len(found) < 1200:
                    name, id_, data = await stream.next()
                    if name == "guest":
                        place = id_
                        found.append(data["details"]["number"])
    assert found == [str(number) for number in range(1200)]


async def test_full_queue_is_drained_before_stream_closes() -> None:
    listener = EventSubscriber()
    for _ in range(QUEUE_MAX + 10):
        listener.put(b"x")
    assert await listener.take() == b"x" * QUEUE_MAX
    with pytest.raises(ApiError, match="reconnect to receive the rest"):
        await listener.take()


async def test_disconnect_frees_stream_slot(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gateway.events.STREAMS_MAX", 1)
    for _ in range(3):
        async with site.stream() as stream:
            assert stream.answer.status == 200
            async with site.stream("bob") as refused:
                assert refused.answer.status == 503


async def test_streams_are_limited_per_user(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gateway.events.USER_STREAMS_MAX", 2)
    async with site.stream(), site.stream(), site.stream() as refused, site.stream("bob") as other:
        assert (refused.answer.status, other.answer.status) == (503, 200)
    async with site.stream() as again:
        assert again.answer.status == 200


async def test_malformed_response_cancels_call_and_reports_error() -> None:
    class Call:
        is_cancelled = False

        async def __aiter__(self) -> AsyncIterator[object]:
            yield object()

        def cancel(self) -> None:
            self.is_cancelled = True

    events, call, listener = EventHub(AgentChannel("unix:/nowhere")), Call(), EventSubscriber()
    events._listeners[1], events._call = listener, call  # type: ignore[assignment]
    await events._read(call)  # type: ignore[arg-type]
    assert call.is_cancelled and events._call is None and listener.error is not None


async def test_agent_restart_closes_streams_and_reports_missed_events(site: Site) -> None:
    async with site.stream() as stream:
        _, place, _ = await stream.next()
        await site.node.restart_agent()
        names = []
        with contextlib.suppress(EOFError):
            while True:
                names.append((await stream.next())[0])
        assert names[-1] == "end"
    async with asyncio.timeout(20):
        while True:
            async with site.stream(**{"Last-Event-ID": place}) as again:
                if again.answer.status == 200:  # 595 until the agent is back
                    assert (await again.next())[0] == "missed"
                    break
            await asyncio.sleep(0.1)


async def test_authentication_precedes_parameter_validation(site: Site) -> None:
    async with site.stream("alice", "?types=weather") as stream:
        assert stream.answer.status == 400
        assert "weather" in (await stream.answer.json(content_type=None))["errors"]["types"]
    async with site.stream("carol", "?types=weather") as stream:
        assert stream.answer.status == 401


async def test_grpc_stream_has_same_events(site: Site) -> None:
    watch = EventServiceStub(site.node.channel).WatchEvents(
        event_pb2.WatchEventsRequest(types=[event_pb2.EVENT_TYPE_CONFIG])
    )
    answers = aiter(watch)
    assert (await anext(answers)).WhichOneof("content") == "started"
    site.tell(GUEST, PRIVATE)
    event = (await anext(answers)).event
    assert (event.subject, event.action) == ("priv/notifications.cfg", "changed")
    site.hub.invalidate_cursors()
    assert (await anext(answers)).WhichOneof("content") == "missed"
    watch.cancel()


async def test_gateway_stream_subscriber_needs_credential(site: Site) -> None:
    async with grpc.aio.insecure_channel(f"unix:{site.node.paths.front_socket}") as channel:
        call = EventServiceStub(channel).WatchEventsForMany()
        await call.write(event_pb2.WatchEventsForManyRequest(add={"number": 7}))
        answer = await anext(aiter(call))
        assert (list(answer.subscribers), answer.ended.reason) == ([7], "UNAUTHENTICATED")
        call.cancel()
