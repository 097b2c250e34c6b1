"""Health monitors of several nodes in virtual time, over a shared status table and store."""

import asyncio
import selectors
from types import SimpleNamespace

from agent.events.detector import ClusterEvent, Kind
from agent.events.hub import EventHub
from agent.health.check import Check, Result
from agent.health.monitor import HealthMonitor
from agent.membership.view import Member, MembershipView
from agent.metrics.overview import NODE_PREFIX
from kvorum.errors import NotFound
from kvorum.node import Identity
from kvorum.v1 import status_pb2, store_pb2

EPOCH_S = 1_800_000_000


class _SkippingSelector(selectors.DefaultSelector):
    now_s = 0.0

    def select(self, timeout=None):
        self.now_s += timeout or 0
        return super().select(0)


def run_in_virtual_time(monkeypatch, work):
    selector = _SkippingSelector()
    loop = asyncio.SelectorEventLoop(selector)
    loop.time = lambda: selector.now_s

    async def inline(function, *arguments, **options):
        return function(*arguments, **options)

    clock = SimpleNamespace(monotonic=loop.time, time=lambda: EPOCH_S + loop.time(), process_time=lambda: 0)
    for module in ("monitor", "check"):
        monkeypatch.setattr(f"agent.health.{module}.time", clock)
    monkeypatch.setattr("clusterfs.cluster_time.now", clock.time)
    monkeypatch.setattr("asyncio.to_thread", inline)
    monkeypatch.setattr("os.fsync", lambda _: None)
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(work)


class Scripted(Check):
    def __init__(self, name, findings):
        super().__init__()
        self.name, self.findings, self.runs = name, findings, 0

    async def run(self, previous):
        self.runs += 1
        return Result([*self.findings])


class Node:
    """Stands in for the node's store client and membership."""

    def __init__(self, cluster, name):
        self.cluster, self.name = cluster, name
        self.status, self.findings, self.watchers = {}, [], []
        self.task, self.side, self.is_old, self.writes = None, 0, False, 0
        self.unseen_changes = 0

    def start(self):
        self.side, self.hub = self.side or 1, EventHub()
        identity = Identity(uid=self.name, name=self.name, address="", cluster_name="test")
        paths = SimpleNamespace(tasks=self.cluster.directory / self.name / "tasks")
        self.context = SimpleNamespace(
            store=self, paths=paths, identity=lambda: identity, require_identity=lambda: identity
        )
        self.monitor = HealthMonitor(self.context, self, self.hub)
        self.monitor.node_checks.append(Scripted("own", self.findings))
        self.monitor.cluster_checks.append(Scripted("shared", self.cluster.findings))
        self.task = asyncio.create_task(asyncio.Event().wait() if self.is_old else self.monitor.run(self._notify))
        self.cluster.gossip()

    def stop_agent(self):
        self.task.cancel()
        self.task = None

    def kill(self):
        self.stop_agent()
        self.side, self.status = 0, {}

    async def _notify(self, notification):
        self.cluster.sent.append(notification)

    @property
    def reachable(self):
        return [node for node in self.cluster.nodes.values() if node.side == self.side]

    @property
    def view(self):
        members = tuple(Member(name, name, "", one.side == self.side) for name, one in self.cluster.nodes.items())
        is_quorate = 2 * len(self.reachable) > len(members)
        return MembershipView(self_uid=self.name, is_active=True, is_quorate=is_quorate, members=members)

    @property
    def changes(self):
        return self.unseen_changes, self.view.members

    async def fresh(self):
        return self.view

    async def set_status(self, values):
        assert all(len(value) <= 32 << 10 for value in values.values())
        self.status |= values
        self.writes += 1
        self.cluster.gossip()

    async def list_status(self, *, prefix):
        assert prefix == NODE_PREFIX
        beat = int(asyncio.get_running_loop().time() / 10) + 1
        return status_pb2.ListStatusResponse(
            nodes=[{"node": node.name, "values": [{"version": beat if node.task else 0}]} for node in self.reachable]
        )

    async def watch_status(self, *, prefix):
        seen, is_first = {}, True
        self.watchers.append(changed := asyncio.Event())
        while True:
            changed.clear()
            for node in self.reachable:
                for key, value in [*node.status.items()]:
                    if seen.get((node.name, key), b"") != value:
                        seen[node.name, key] = value
                        change = {"set": {"node": node.name, "value": {"key": key, "value": value}}}
                        yield status_pb2.WatchStatusResponse(
                            **(change if value else {"deleted": {"node": node.name, "key": key}})
                        )
            if is_first:
                yield status_pb2.WatchStatusResponse(current=True)
            is_first = False
            await changed.wait()

    async def watch(self):
        yield store_pb2.WatchEntriesResponse(bookmark=True)
        await asyncio.Event().wait()

    async def get(self, path, **_):
        if path not in self.cluster.files:
            raise NotFound(path)
        return self.cluster.files[path]

    async def write(self, path, content, **_):
        self.cluster.files[path] = entry = store_pb2.Entry(path=path, content=content, version=1)
        for node in self.reachable:
            node.hub.publish([ClusterEvent(Kind.config, "changed", path)], now_s=0)
        return entry


class Cluster:
    def __init__(self, directory, count=3):
        self.directory, self.findings, self.sent, self.files = directory, [], [], {}
        self.nodes = {f"n{number}": Node(self, f"n{number}") for number in range(1, count + 1)}

    async def start(self):
        for node in self.nodes.values():
            node.start()
        await asyncio.sleep(10)

    def gossip(self):
        for node in self.nodes.values():
            for changed in node.watchers:
                changed.set()

    async def set(self, findings, *found, wait_s=3):
        """Replace the list of a node or of the cluster, and let the checks see it."""
        findings[:] = found
        for node in self.nodes.values():
            for check in (*node.monitor.node_checks, *node.monitor.cluster_checks):
                check.wake.set()
        await asyncio.sleep(wait_s)

    def titles(self):
        """Return the titles of the notifications since the last call."""
        sent, self.sent = self.sent, []
        return [one.title for one in sent]
