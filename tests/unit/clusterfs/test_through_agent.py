"""Calls to clusterfs through the agent keep caller identity and error details, and do not leak secrets."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any, TypeVar

import grpc
import pytest
from argon2 import PasswordHasher

from agent.access import user_edits
from agent.access.authn import passwords
from agent.access.authn.login import Authenticator
from agent.access.cache import AccessCache
from agent.access.caller import GATEWAY_CALLER, LOCAL_ROOT, Caller, CallerKind, serve_as
from agent.access.user_edits import TokenSpec, UserSpec
from agent.access.user_store import UserStore
from agent.rpc.server import Services, listen_locally
from agent.services.configuration import history, lock, settings, store
from agent.store.connection import LocalClusterfs
from clusterfs.replica.proposer import Proposer
from clusterfs.replica.state_machine import StoreMachine
from clusterfs.services.history import HistoryService
from clusterfs.services.lock import LockService
from clusterfs.services.settings import SettingsService
from clusterfs.services.store import StoreService
from clusterfs.state.commands import Move, Write
from kvorum.client import Client, connect
from kvorum.errors import Fenced, HistoryGone, Locked, PermissionDenied, Unauthenticated
from kvorum.v1 import history_pb2, history_pb2_grpc, lock_pb2_grpc, settings_pb2_grpc, store_pb2, store_pb2_grpc

Answer = TypeVar("Answer")
Ask = Callable[[Callable[[Client], Answer]], Any]


@pytest.fixture
def clusterfs_socket(machine: StoreMachine, proposer: Proposer, tmp_path: Path) -> Iterator[Path]:
    daemon: Any = SimpleNamespace(running=SimpleNamespace(machine=machine, proposer=proposer))
    server = grpc.server(ThreadPoolExecutor(8))
    history_pb2_grpc.add_HistoryServiceServicer_to_server(HistoryService(daemon), server)
    lock_pb2_grpc.add_LockServiceServicer_to_server(LockService(daemon), server)
    settings_pb2_grpc.add_SettingsServiceServicer_to_server(SettingsService(daemon), server)
    store_pb2_grpc.add_StoreServiceServicer_to_server(StoreService(daemon), server)
    server.add_insecure_port(f"unix:{tmp_path}/clusterfs.sock")
    server.start()
    yield tmp_path / "clusterfs.sock"
    server.stop(0).wait(5)


@pytest.fixture
async def ask(clusterfs_socket: Path, tmp_path: Path) -> AsyncIterator[Ask[Any]]:
    core: Any = SimpleNamespace(clusterfs=LocalClusterfs(clusterfs_socket))
    services = Services()
    for module in (store, history, lock, settings):
        module.register(SimpleNamespace(server=services, core=core))

    async def identify(_context: Any) -> Caller:
        return LOCAL_ROOT

    listener = await listen_locally(tmp_path / "agent.sock", services, identify=identify, explain=lambda error: error)

    def call(question: Callable[[Client], Answer]) -> Any:
        def in_thread() -> Answer:
            with connect(f"unix:{tmp_path}/agent.sock") as client:
                return question(client)

        return asyncio.to_thread(in_thread)

    yield call
    await listener.close(0)
    await core.clusterfs.close()


async def test_history_and_limits_via_agent(ask: Ask[Any], machine: StoreMachine) -> None:
    await ask(lambda client: client.store.write("a", b"1", reason="first"))
    await ask(lambda client: client.store.write("a", b"2"))
    (second, first) = await ask(lambda client: list(client.history.changes("a")))
    assert (first.author, first.source, first.reason, second.reason) == ("root@pam", "local", "first", "")
    assert (await ask(lambda client: client.history.version("a", first.index))).content == b"1"
    assert [line.text for line in await ask(lambda client: client.history.blame("a"))] == [b"2"]
    await ask(lambda client: client.history.restore("a", first.index))
    assert (await ask(lambda client: client.store.get("a"))).content == b"1"
    assert (await ask(lambda client: client.settings.update(history_changes=1))).history_changes == 1
    with pytest.raises(HistoryGone) as caught:
        await ask(lambda client: client.history.version("a", first.index))
    assert caught.value.oldest_index > first.index
    machine.restore(machine.view.index, machine.snapshot()())
    with pytest.raises(HistoryGone) as watched:
        await ask(lambda client: list(client.store.watch(from_index=1)))
    assert watched.value.oldest_index == caught.value.oldest_index


async def test_locks_via_agent(ask: Ask[Any]) -> None:
    def story(client: Client) -> None:
        with client.locks.hold("x", reason="one") as held:
            assert client.locks.list()[0].holder.author == "root@pam"
            client.store.write("f", b"1", fencing=held)
            with pytest.raises(Locked), client.locks.hold("x", timeout_s=0):
                pass
            client.locks.break_("x")
            with pytest.raises(Fenced):
                client.store.write("f", b"2", fencing=held)

    await ask(story)


async def test_formerly_private_content_stays_restricted(clusterfs_socket: Path, proposer: Proposer) -> None:
    secret = proposer.execute(Write("priv/key", b"secret", parents=True)).index
    proposer.execute(Move("priv/key", "key"))
    clusterfs = LocalClusterfs(clusterfs_socket)
    service = history.HistoryService(clusterfs)
    context: Any = SimpleNamespace(time_remaining=lambda: 5.0, peer=lambda: "ipv4:10.0.0.9:1")
    serve_as(Caller(CallerKind.user, "alice@pve"))
    assert not (await service.ListChanges(history_pb2.ListChangesRequest(path="key"), context)).changes
    with pytest.raises(PermissionDenied):
        await service.GetVersion(history_pb2.GetVersionRequest(path="key", index=secret), context)
    with pytest.raises(PermissionDenied):
        await service.BlameEntry(history_pb2.BlameEntryRequest(path="priv/key"), context)
    serve_as(LOCAL_ROOT)
    assert len((await service.ListChanges(history_pb2.ListChangesRequest(path="key"), context)).changes) == 2
    await clusterfs.close()


async def test_credentials_and_revocations_apply_on_all_nodes(clusterfs_socket: Path, monkeypatch: Any) -> None:
    quick = PasswordHasher(time_cost=1, memory_cost=8, parallelism=1)
    monkeypatch.setattr(passwords, "_hasher", lambda: quick)
    async with asyncio.TaskGroup() as group:
        here, there = [
            Authenticator(AccessCache(LocalClusterfs(clusterfs_socket), is_member=lambda: True)) for _ in range(2)
        ]
        following = [group.create_task(access.register.run()) for access in (here, there)]
        keeping = UserStore(here.register)
        spec = UserSpec(groups=())
        await keeping.create_user("alice@pve", spec, "correct horse", ["pam", "pve"])
        await keeping.change(user_edits.grant("/", ["alice@pve"], ["PVEAuditor"], is_propagated=True), reason="test")
        secret = await keeping.create_token("alice@pve!ci", TokenSpec(is_separated=False))
        # A ticket issued by one node works on the other, which uses the same keys.
        ticket = (await here.login("alice@pve", "correct horse", client="")).ticket
        again = (await there.login("alice@pve", ticket, client="")).ticket
        shown = {f"PVEAuthCookie={again}": "alice@pve", f"PVEAPIToken=alice@pve!ci={secret}": "alice@pve!ci"}
        for authorization, name in shown.items():
            for access in (here, there):
                caller = await access.authenticate(authorization, GATEWAY_CALLER)
                assert caller.name == name
                assert (await access.principal(caller)).may("/vms/100", "VM.Audit")
        # From here on, only the watch updates the other node.
        await until_followed(there)
        await keeping.revoke_tickets("alice@pve")
        await keeping.delete_token("alice@pve!ci")
        for authorization in shown:
            await until_refused(there, authorization)
        for task in following:
            task.cancel()


class CountingClusterfs(LocalClusterfs):
    looks = 0

    async def read(self, path: str, *, linearizable: bool = False) -> store_pb2.Entry | None:
        self.looks += linearizable
        return await super().read(path, linearizable=linearizable)


async def test_new_credentials_work_on_node_with_stale_cache(clusterfs_socket: Path, monkeypatch: Any) -> None:
    quick = PasswordHasher(time_cost=1, memory_cost=8, parallelism=1)
    monkeypatch.setattr(passwords, "_hasher", lambda: quick)
    here = Authenticator(AccessCache(LocalClusterfs(clusterfs_socket), is_member=lambda: True))
    store_of_there = CountingClusterfs(clusterfs_socket)

    async def there() -> Authenticator:
        """Return a node whose cache is loaded but gets no further watch events."""
        access = Authenticator(AccessCache(store_of_there, is_member=lambda: True))
        await access.register.reload()
        access.register.is_followed = True
        return access

    keeping, before = UserStore(here.register), await there()
    await keeping.create_user("alice@pve", UserSpec(groups=()), "correct horse", ["pam", "pve"])
    assert (await before.login("alice@pve", "correct horse", client="")).user == "alice@pve"
    before = await there()
    await keeping.set_password("alice@pve", "battery staple")
    assert (await before.login("alice@pve", "battery staple", client="")).user == "alice@pve"
    before = await there()
    secret = await keeping.create_token("alice@pve!ci", TokenSpec())
    assert (await before.authenticate(f"PVEAPIToken=alice@pve!ci={secret}", GATEWAY_CALLER)).name == "alice@pve!ci"
    # A ticket signed with a key that the other node lacks.
    await here.register.files.write("priv/ticket-keys.json", b"")
    await here.register.reload()
    before = await there()
    ticket = (await here.login("alice@pve", "battery staple", client="")).ticket
    assert (await before.authenticate(f"PVEAuthCookie={ticket}", GATEWAY_CALLER)).name == "alice@pve"
    # Concurrent forged tickets cost one or two store reads; expired or malformed ones cost none.
    before, looks = await there(), store_of_there.looks
    forged = [f"PVEAuthCookie={ticket[:-9]}{number:08d}=" for number in range(100)]
    answers = await asyncio.gather(
        *(before.authenticate(one, GATEWAY_CALLER) for one in forged), return_exceptions=True
    )
    assert all(isinstance(answer, Unauthenticated) for answer in answers)
    assert 1 <= store_of_there.looks - looks <= 2
    looks = store_of_there.looks
    for text in ("PVE:alice@pve:00000001::AAAA", "nonsense"):
        with pytest.raises(Unauthenticated):
            await before.authenticate(f"PVEAuthCookie={text}", GATEWAY_CALLER)
    assert store_of_there.looks == looks


async def until_followed(access: Authenticator) -> None:
    async with asyncio.timeout(5):
        while not access.register.is_followed:
            await asyncio.sleep(0.01)


async def until_refused(access: Authenticator, authorization: str) -> None:
    async with asyncio.timeout(5):
        while True:
            try:
                await access.authenticate(authorization, GATEWAY_CALLER)
            except Unauthenticated:
                return
            await asyncio.sleep(0.01)
