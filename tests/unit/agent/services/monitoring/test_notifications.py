"""Notification targets and matchers through a real agent: editing, test messages and delivery."""

import asyncio
import base64
from collections.abc import AsyncIterator
from typing import Any

import pytest_asyncio
from aiohttp import web

from agent.events.detector import ClusterEvent, Kind
from kvorum import errors
from kvorum.v1 import cluster_pb2
from kvorum.v1 import notification_pb2 as pb
from kvorum.v1.notification_pb2_grpc import NotificationServiceStub

UPID = "UPID:n1:0000ABCD:00112233:65A0B1C2:qmstart:100:root@pam:"


def packed(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def options(**values: str) -> list[pb.NotificationOption]:
    return [pb.NotificationOption(key=key.replace("_", "-"), values=[value]) for key, value in values.items()]


class Site:
    def __init__(self, node: Any, url: str, heard: asyncio.Queue[str]) -> None:
        self.node = node
        self.url = url
        self.heard = heard
        self.stub = NotificationServiceStub(node.channel)

    async def create(self, kind: str, name: str, secret: str = "", **values: str) -> None:
        entry = pb.NotificationEntry(kind=kind, name=name, options=options(**values))
        secrets = options(secret=f"name=key,value={packed(secret)}") if secret else []
        await self.stub.CreateNotificationEntry(pb.CreateNotificationEntryRequest(entry=entry, secrets=secrets))

    def content(self, path: str) -> str:
        return str(self.node.store.entries[path].content.decode())


@pytest_asyncio.fixture
async def site(world: Any) -> AsyncIterator[Site]:
    heard: asyncio.Queue[str] = asyncio.Queue()

    async def handle(request: web.BaseRequest) -> web.Response:
        heard.put_nowait(await request.text())
        return web.Response()

    server = web.Server(handle, access_log=None)
    listener = await asyncio.get_running_loop().create_server(server, "127.0.0.1", 0)
    node = await world.node()
    await node.cluster.BootstrapCluster(cluster_pb2.BootstrapClusterRequest(cluster_name="test", address=node.address))
    yield Site(node, f"http://127.0.0.1:{listener.sockets[0].getsockname()[1]}", heard)
    listener.close()
    await server.shutdown(1.0)


async def test_failed_task_notifies_matched_target(site: Site, raises: Any) -> None:
    body = packed("{{ severity }} {{ title }} {{ secrets.key }}")
    await site.create("webhook", "chat", secret="hush", url=site.url, method="post", body=body)
    await site.stub.TestNotificationTarget(pb.TestNotificationTargetRequest(name="chat"))
    assert await site.heard.get() == "info Test notification from n1 hush"
    assert packed("hush") in site.content("priv/notifications.cfg")
    assert packed("hush") not in site.content("notifications.cfg")
    recorded = "".join(path.read_text() for path in site.node.paths.audit.rglob("*") if path.is_file())
    assert "CreateNotificationEntry" in recorded and packed("hush") not in recorded
    with raises(errors.InvalidInput, "there is no target 'phone'"):
        await site.create("matcher", "all", target="phone")
    await site.create("matcher", "all", target="chat", match_severity="error")
    details = {"type": "qmstart", "id": "100", "user": "root@pam", "state": "failed", "status": "no disk"}
    site.node.agent.events.publish([ClusterEvent(Kind.task, "ended", UPID, "n1", details)], now_s=1.0)
    async with asyncio.timeout(20):
        assert await site.heard.get() == "error Task qmstart 100 failed on n1 hush"


async def test_a_checked_target_is_saved_only_if_it_accepts_a_notification(site: Site, raises: Any) -> None:
    entry = pb.NotificationEntry(kind="webhook", name="chat", options=options(url="http://127.0.0.1:1", method="post"))
    with raises(errors.Unreachable, "cannot reach the target: connection refused"):
        await site.stub.CreateNotificationEntry(pb.CreateNotificationEntryRequest(entry=entry, check_connection=True))
    await site.create("webhook", "chat", url=site.url, method="post", body=packed("old"))
    with raises(errors.Unreachable):
        await site.stub.UpdateNotificationEntry(pb.UpdateNotificationEntryRequest(entry=entry, check_connection=True))
    assert site.url in site.content("notifications.cfg")
    entry = pb.NotificationEntry(kind="webhook", name="chat", options=options(body=packed("new")))
    await site.stub.UpdateNotificationEntry(pb.UpdateNotificationEntryRequest(entry=entry, check_connection=True))
    assert site.heard.get_nowait() == "new" and packed("new") in site.content("notifications.cfg")


async def test_entries_that_send_nothing_have_a_warning(site: Site) -> None:
    for name in ("chat", "spare"):
        await site.create("webhook", name, url=site.url, method="post")
    await site.create("matcher", "good", target="chat", match_field="exact:type=vzdump,health")
    await site.create("matcher", "typo", target="chat", match_field="exact:type=backup")
    await site.create("matcher", "vague", target="chat", match_field="regex:host=n1")
    await site.create("matcher", "empty")
    await site.create("matcher", "off", target="spare", disable="1")
    entries = (await site.stub.ListNotificationEntries(pb.ListNotificationEntriesRequest())).entries
    assert {one.name: one.warnings[0].partition(";")[0] for one in entries if one.warnings} == {
        "empty": "this matcher has no enabled target",
        "spare": "no enabled matcher sends to this target",
        "typo": "no notification has type=backup",
        "vague": "no notification has the field 'host'",
    }


async def test_update_and_delete_entries(site: Site, raises: Any) -> None:
    await site.create("webhook", "chat", secret="hush", url=site.url, method="post")
    await site.create("matcher", "all", target="chat", comment="x")
    with raises(errors.AlreadyExists):
        await site.create("matcher", "chat")
    changed = pb.NotificationEntry(kind="matcher", name="all", options=options(match_severity="error"))
    request = pb.UpdateNotificationEntryRequest(entry=changed, delete_keys=["comment"])
    await site.stub.UpdateNotificationEntry(request)
    answer = await site.stub.ListNotificationEntries(pb.ListNotificationEntriesRequest())
    matcher, target = answer.entries
    assert {one.key: list(one.values) for one in matcher.options} == {"match-severity": ["error"], "target": ["chat"]}
    assert [list(one.values) for one in target.options if one.key == "secret"] == [["name=key"]]
    brief = await site.stub.ListNotificationEntries(pb.ListNotificationEntriesRequest(brief=True))
    assert [list(entry.options) for entry in brief.entries] == [list(matcher.options), []]
    with raises(errors.StaleVersion):
        request.expected_version = answer.version + 1
        await site.stub.UpdateNotificationEntry(request)
    with raises(errors.InvalidInput, "matcher 'all' sends to 'chat'"):
        await site.stub.DeleteNotificationEntry(pb.DeleteNotificationEntryRequest(name="chat"))
    for name in ("all", "chat"):
        await site.stub.DeleteNotificationEntry(pb.DeleteNotificationEntryRequest(name=name))
    assert site.content("notifications.cfg").strip() == site.content("priv/notifications.cfg").strip() == ""
    with raises(errors.NotFound):
        await site.stub.TestNotificationTarget(pb.TestNotificationTargetRequest(name="chat"))
