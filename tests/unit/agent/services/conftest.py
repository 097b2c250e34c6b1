"""An in-process cluster: real agents with TLS on loopback, over a dict-backed clusterfs."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import grpc
import pytest
import pytest_asyncio

from agent.app import Agent, service_modules
from agent.context import Paths
from agent.services.nodes import acme
from kvorum import errors
from kvorum.node import Pki
from kvorum.rpc import from_rpc_error, to_status
from kvorum.v1 import (
    replica_pb2,
    replica_pb2_grpc,
    settings_pb2,
    settings_pb2_grpc,
    status_pb2,
    status_pb2_grpc,
    store_pb2,
    store_pb2_grpc,
)
from kvorum.v1.cluster_pb2_grpc import ClusterServiceStub
from kvorum.v1.store_pb2_grpc import StoreServiceStub

from support.ports import free_port

# The services that work without hypervisors.
SERVICES = ("access", "certificate", "cluster", "event", "history", "lock", "notification", "options",
            "overview", "realm",
            "settings", "setup", "status", "store")  # fmt: skip


class FakeStore:
    """State shared by a cluster's replicas."""

    def __init__(self) -> None:
        self.index = 0
        self.entries: dict[str, store_pb2.Entry] = {}
        self.members: dict[str, replica_pb2.Member] = {}
        self.running: set[str] = set()
        self.quorate = True
        self.changed = asyncio.Condition()
        self.log: list[tuple[int, str]] = []
        self.authors: dict[str, str] = {}
        self.status: dict[str, dict[str, bytes]] = {}

    def require_quorum(self) -> None:
        if not self.quorate:
            raise errors.NoQuorum(missing=[uid for uid in self.members if uid not in self.running])

    async def note(self, path: str) -> None:
        async with self.changed:
            self.index += 1
            self.log.append((self.index, path))
            self.changed.notify_all()


class FakeClusterfs(store_pb2_grpc.StoreServiceServicer, replica_pb2_grpc.ReplicaServiceServicer):
    """One node's clusterfs. `fail` maps a method name to the error that its next call raises."""

    def __init__(self, world: "FakeWorld", path: Path) -> None:
        self.world = world
        self.path = path
        self.store: FakeStore | None = None
        self.uid = ""
        self.fail: dict[str, errors.KvorumError] = {}
        self.comes_up = True
        self.server: Any = None

    async def start(self) -> None:
        self.server = grpc.aio.server(interceptors=[_Errors(self)])
        store_pb2_grpc.add_StoreServiceServicer_to_server(self, self.server)
        replica_pb2_grpc.add_ReplicaServiceServicer_to_server(self, self.server)
        status_pb2_grpc.add_StatusServiceServicer_to_server(FakeStatus(self), self.server)
        settings_pb2_grpc.add_SettingsServiceServicer_to_server(FakeSettings(), self.server)
        self.server.add_insecure_port(f"unix:{self.path}")
        await self.server.start()

    async def stop(self) -> None:
        await self.server.stop(0)

    def need(self) -> FakeStore:
        if self.store is None:
            raise errors.Refused("no replica runs here")
        return self.store

    # Replica

    async def ActivateReplica(self, request: Any, context: Any) -> Any:
        own = {member.uid for member in request.members}
        self.uid = self.world.identity_of(self)
        assert self.uid in own
        if len(request.members) == 1:
            self.store = FakeStore()
            self.store.members[self.uid] = request.members[0]
            self.world.stores.append(self.store)
        else:
            self.store = next(store for store in self.world.stores if set(store.members) & own)
        if self.comes_up:
            self.store.running.add(self.uid)
        return replica_pb2.ActivateReplicaResponse()

    async def RetireReplica(self, request: Any, context: Any) -> Any:
        self.need().running.discard(self.uid)
        self.store, self.uid = None, ""
        return replica_pb2.RetireReplicaResponse(archive_path="/archive")

    async def GetReplicaStatus(self, request: Any, context: Any) -> Any:
        if self.store is None:
            return replica_pb2.GetReplicaStatusResponse()
        members = []
        for member in self.store.members.values():
            copy = replica_pb2.Member()
            copy.CopyFrom(member)
            copy.connected = member.uid in self.store.running
            copy.voter = True
            members.append(copy)
        return replica_pb2.GetReplicaStatusResponse(
            active=True,
            quorate=self.store.quorate,
            leader_uid=next(iter(self.store.members), ""),
            term=1,
            applied_index=self.store.index,
            members=members,
            self_uid=self.uid,
            ready=self.uid in self.store.members,
            mounted=True,
        )

    async def AddMember(self, request: Any, context: Any) -> Any:
        store = self.need()
        store.require_quorum()
        while request.member.uid not in store.running:
            if not self.world.waits_for_members:
                raise errors.Timeout(f"{request.member.name} did not catch up")
            await asyncio.sleep(0.02)
        store.members[request.member.uid] = request.member
        return replica_pb2.AddMemberResponse(member=request.member)

    async def RemoveMember(self, request: Any, context: Any) -> Any:
        store = self.need()
        store.require_quorum()
        if request.uid not in store.members:
            raise errors.NotFound("no such member")
        del store.members[request.uid]
        return replica_pb2.RemoveMemberResponse()

    # Store

    async def GetEntry(self, request: Any, context: Any) -> Any:
        store = self.need()
        if request.path not in store.entries:
            raise errors.NotFound(f"{request.path} is not there")
        return store_pb2.GetEntryResponse(entry=store.entries[request.path], applied_index=store.index)

    async def ListEntries(self, request: Any, context: Any) -> Any:
        store = self.need()
        below = {path: entry for path, entry in store.entries.items() if path.startswith(f"{request.path}/")}
        if request.path and not below:
            raise errors.NotFound(f"{request.path} is not there")
        return store_pb2.ListEntriesResponse(entries=[below[path] for path in sorted(below)])

    async def WriteEntry(self, request: Any, context: Any) -> Any:
        store = self.need()
        store.require_quorum()
        there = store.entries.get(request.path)
        if request.precondition.absent and there is not None:
            raise errors.AlreadyExists(f"{request.path} is there")
        await store.note(request.path)
        entry = store_pb2.Entry(path=request.path, content=request.content, version=store.index)
        store.entries[request.path] = entry
        store.authors[request.path] = dict(context.invocation_metadata()).get("kvorum-author", "")
        return store_pb2.WriteEntryResponse(entry=entry)

    async def WriteEntries(self, request: Any, context: Any) -> Any:
        for file in request.files:
            await self.WriteEntry(file, context)
        return store_pb2.WriteEntriesResponse(index=self.need().index)

    async def DeleteEntry(self, request: Any, context: Any) -> Any:
        store = self.need()
        store.require_quorum()
        doomed = [path for path in store.entries if path == request.path or path.startswith(f"{request.path}/")]
        if not doomed:
            raise errors.NotFound(f"{request.path} is not there")
        if request.expected_version and store.entries[request.path].version != request.expected_version:
            raise errors.StaleVersion(f"{request.path} has changed")
        for path in doomed:
            del store.entries[path]
        await store.note(request.path)
        return store_pb2.DeleteEntryResponse()

    async def WatchEntries(self, request: Any, context: Any) -> Any:
        store = self.need()
        seen = store.index
        yield store_pb2.WatchEntriesResponse(index=seen, bookmark=True)
        while True:
            async with store.changed:
                while store.index <= seen:
                    await store.changed.wait()
            for index, path in [item for item in store.log if item[0] > seen]:
                seen = index
                if path.startswith(request.path):
                    yield store_pb2.WatchEntriesResponse(index=index, deleted=path)


class FakeSettings(settings_pb2_grpc.SettingsServiceServicer):
    async def GetSettings(self, request: Any, context: Any) -> Any:
        return settings_pb2.GetSettingsResponse(settings=settings_pb2.Settings(max_file_bytes=1 << 20))


class FakeStatus(status_pb2_grpc.StatusServiceServicer):
    """Status that replicates instantly."""

    def __init__(self, clusterfs: FakeClusterfs) -> None:
        self._clusterfs = clusterfs

    async def SetStatus(self, request: Any, context: Any) -> Any:
        mine = self._clusterfs.need().status.setdefault(self._clusterfs.uid, {})
        for key, value in request.values.items():
            if value:
                mine[key] = value
            else:
                mine.pop(key, None)
        return status_pb2.SetStatusResponse()

    async def GetStatus(self, request: Any, context: Any) -> Any:
        store = self._clusterfs.need()
        uids = [uid for uid, member in store.members.items() if member.name == request.node] or [self._clusterfs.uid]
        value = store.status.get(uids[0], {}).get(request.key)
        if value is None:
            raise errors.NotFound(request.key)
        return status_pb2.GetStatusResponse(value=status_pb2.StatusValue(key=request.key, value=value))

    async def ListStatus(self, request: Any, context: Any) -> Any:
        store = self._clusterfs.need()
        return status_pb2.ListStatusResponse(
            nodes=[
                status_pb2.NodeStatus(
                    node=member.name,
                    values=[
                        status_pb2.StatusValue(key=key, value=value)
                        for key, value in sorted(store.status.get(uid, {}).items())
                        if key.startswith(request.prefix)
                    ],
                )
                for uid, member in store.members.items()
            ]
        )


class _Errors(grpc.aio.ServerInterceptor):
    def __init__(self, node: FakeClusterfs) -> None:
        self.node = node

    async def intercept_service(self, continuation: Any, details: Any) -> Any:
        handler = await continuation(details)
        if handler is None or handler.response_streaming:
            return handler
        name = details.method.rpartition("/")[2]

        async def answer(request: Any, context: Any) -> Any:
            try:
                if name in self.node.fail:
                    raise self.node.fail.pop(name)
                return await handler.unary_unary(request, context)
            except errors.KvorumError as error:
                await context.abort_with_status(to_status(error))

        return grpc.unary_unary_rpc_method_handler(
            answer,
            request_deserializer=handler.request_deserializer,
            response_serializer=handler.response_serializer,
        )


class FakeNode:
    """An agent with its clusterfs. Calls use the local socket, as root."""

    def __init__(self, world: "FakeWorld", number: int, extra: tuple[ModuleType, ...] = ()) -> None:
        self.world = world
        self.extra = extra
        self.name = f"n{number}"
        self.address = f"127.0.0.{10 + number}"
        self.directory = world.directory / self.name
        self.directory.mkdir()
        self.paths = Paths(
            identity=self.directory / "node.json",
            pki=Pki(self.directory / "pki"),
            socket=self.directory / "agent.sock",
            clusterfs_socket=self.directory / "clusterfs.sock",
            tasks=self.directory / "tasks",
            keeper=self.directory / "keeper",
            mount=self.directory / "mount",
            log=self.directory / "log",
        )
        self.clusterfs = FakeClusterfs(world, self.paths.clusterfs_socket)
        self.agent = self._make_agent()
        self.channel = grpc.aio.insecure_channel(f"unix:{self.paths.socket}")
        self.cluster = ClusterServiceStub(self.channel)
        self.files = StoreServiceStub(self.channel)

    def _make_agent(self) -> Agent:
        modules = [module for module in service_modules() if module.__name__.rpartition(".")[2] in SERVICES]
        modules += self.extra
        agent = Agent(paths=self.paths, port=self.world.port, name=lambda: self.name, modules=modules)
        self.tasks = agent.context.tasks
        acme.register(agent.registry, http_port=self.world.http_port)
        return agent

    async def start(self) -> None:
        await self.clusterfs.start()
        await self.agent.start()

    async def restart_agent(self) -> None:
        await self.agent.stop()
        self.agent = self._make_agent()
        await self.agent.start()

    async def stop(self) -> None:
        await self.channel.close()
        await self.agent.stop()
        await self.clusterfs.stop()

    @property
    def store(self) -> FakeStore:
        assert self.clusterfs.store is not None
        return self.clusterfs.store

    @property
    def target(self) -> str:
        return f"{self.address}:{self.world.port}"

    def is_untouched(self) -> bool:
        """True if the node has no cluster state."""
        return (
            self.agent.identity is None
            and self.clusterfs.store is None
            and not self.paths.identity.exists()
            and not [path for path in self.paths.pki.directory.rglob("*") if not path.is_dir()]
            and not self.is_listening()
        )

    def is_listening(self) -> bool:
        with contextlib.suppress(OSError), socket.create_connection((self.address, self.world.port), timeout=1):
            return True
        return False


class FakeWorld:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.stores: list[FakeStore] = []
        self.nodes: list[FakeNode] = []
        # If false, AddMember fails immediately when the new member is not running.
        self.waits_for_members = True
        self.port = free_port()
        # Port for ACME HTTP challenges.
        self.http_port = free_port()

    async def node(self, *extra: ModuleType) -> FakeNode:
        """Start a node with `SERVICES` and the given service modules."""
        node = FakeNode(self, len(self.nodes) + 1, extra)
        self.nodes.append(node)
        await node.start()
        return node

    def identity_of(self, clusterfs: FakeClusterfs) -> str:
        from kvorum.node import load_identity

        node = next(node for node in self.nodes if node.clusterfs is clusterfs)
        return load_identity(node.paths.identity).uid


@pytest_asyncio.fixture
async def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[FakeWorld]:
    # This machine's guests, such as those of a lab, do not belong to these nodes.
    monkeypatch.setattr("ha.keeper.processes.running_guests", list)
    made = FakeWorld(tmp_path)
    try:
        yield made
    finally:
        for node in made.nodes:
            await node.stop()


@pytest.fixture
def raises() -> Any:
    """`with raises(errors.Refused, "words"):` checks the error that a client gets from a stub call."""

    @contextlib.contextmanager
    def check(kind: type[errors.KvorumError], words: str = "") -> Iterator[None]:
        try:
            yield
        except grpc.aio.AioRpcError as error:
            seen = from_rpc_error(error)
            assert type(seen) is kind, f"{type(seen).__name__}: {seen}"
            assert words in str(seen), str(seen)
        else:
            raise AssertionError(f"no {kind.__name__}")

    return check
