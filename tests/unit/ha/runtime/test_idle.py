"""Timer rounds are skipped only while nothing that they read has changed."""

import asyncio
import math
from dataclasses import replace
from types import SimpleNamespace

import msgspec
import pytest

from ha import lease_state
from ha.lease_state import LIVE, PAUSED, LeaseState
from ha.leases import NORMAL, Lease
from ha.runtime import daemon
from ha.runtime.idle import MAX_IDLE_S, NEW_PROCESS_S, IdleCheck, list_processes, manager_idle_s
from ha.runtime.inputs import KeeperFiles
from ha.status import ManagerStatus
from ha.view import Node, View
from kvorum.node import Identity
from kvorum.v1 import replica_pb2, status_pb2

from support.served_store import served_store

FRESH = Lease(incarnation=1, renewal=5, is_fenced=False, age_s=1.0, terms=NORMAL.terms)


class Host:
    def __init__(self, proc):
        self.proc, self.counter, self.now = proc, 7, 0.0
        self.lease = LeaseState(phase=LIVE, incarnation=1, sids=("vm:100",))
        (proc / "1").mkdir()
        self.check = IdleCheck(lambda: self.counter, lambda: self.lease, processes=lambda: list_processes(proc))
        self.rounds(2 * NEW_PROCESS_S)
        self.check.begin_round(self.now)
        self.check.allow(math.inf)

    def rounds(self, seconds, idle_s=math.inf):
        """Let the timer tick, and return the number of rounds."""
        count = 0
        for _ in range(int(seconds / daemon.ROUND_S)):
            self.now += daemon.ROUND_S
            if not self.check.may_skip(self.now):
                self.check.begin_round(self.now)
                self.check.allow(idle_s)
                count += 1
        return count

    def publish(self, **changes):
        self.lease = msgspec.structs.replace(self.lease, **changes)


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path)


def test_renewals_and_time_cause_only_the_periodic_round(host):
    host.publish(valid_until_boottime=99.0)
    assert host.rounds(4 * MAX_IDLE_S) == 4
    assert host.rounds(MAX_IDLE_S + 4, idle_s=2.0) == 3


@pytest.mark.parametrize(
    "change",
    [
        lambda host: setattr(host, "counter", 8),
        lambda host: host.publish(phase=PAUSED),
        lambda host: host.publish(incarnation=2),
        lambda host: host.publish(sids=("vm:100", "vm:101")),
        lambda host: (host.proc / "1").rmdir(),
    ],
)
def test_a_change_causes_a_round_at_the_next_tick(host, change):
    change(host)
    assert (host.rounds(daemon.ROUND_S), host.rounds(2)) == (1, 0)


def test_a_new_process_is_scanned_until_it_has_had_time_to_become_a_guest(host):
    (host.proc / "2").mkdir()
    assert host.rounds(NEW_PROCESS_S + 2) == NEW_PROCESS_S / daemon.ROUND_S


def test_no_round_is_skipped_without_a_status_counter(host):
    host.counter = 0
    assert host.rounds(3) == 6


@pytest.mark.parametrize(
    ("lease", "idle_s"),
    [
        (None, 7.0),
        (replace(FRESH, age_s=6.0), 2.0),
        (replace(FRESH, age_s=9.0), 0.0),
        (replace(FRESH, is_unproven=True), 0.0),
        (replace(FRESH, age_s=99.0, is_fenced=True), 7.0),
        (replace(FRESH, age_s=99.0, is_released=True), 7.0),
    ],
)
def test_the_manager_rests_only_until_a_lease_could_expire(lease, idle_s):
    nodes = {"n1": Node("n1", "u1", FRESH), "n2": Node("n2", "u2", lease)}
    view = View(True, True, "n1", nodes, {}, {}, ManagerStatus(), 0)
    assert manager_idle_s(view) == idle_s
    assert manager_idle_s(replace(view, departed={"u3": FRESH})) == 0.0


@pytest.mark.parametrize("is_leader", [False, True])
async def test_an_idle_daemon_makes_no_store_calls_until_the_replica_changes(tmp_path, monkeypatch, is_leader):
    monkeypatch.setattr(daemon, "ROUND_S", 0.005)
    monkeypatch.setattr(daemon, "IncidentPublisher", lambda _store: SimpleNamespace(run=asyncio.Event().wait))
    monkeypatch.setattr("ha.runtime.idle.MAX_IDLE_S", math.inf)
    state = SimpleNamespace(counter=1, ticks=0, calls=0, is_quorate=True)

    def counter():
        state.ticks += 1
        return state.counter

    async def status():
        state.calls += 1
        return replica_pb2.GetReplicaStatusResponse(ready=True, members=[replica_pb2.Member(uid="u1", name="n1")])

    async def list_leases():
        return replica_pb2.ListLeasesResponse(leader=is_leader and state.is_quorate, quorate=state.is_quorate)

    async def list_status(**_):
        return status_pb2.ListStatusResponse()

    async def write(path, content, **_):
        store.write(path, content.decode())
        store.machine.settled()

    async def starting():
        return frozenset()

    async def calls_in(ticks):
        before, end = state.calls, state.ticks + ticks
        while state.ticks < end:
            await asyncio.sleep(0.005)
        return state.calls - before

    files = KeeperFiles(guests=tmp_path / "guests.json", state=tmp_path / lease_state.STATE_FILE.name)
    async with served_store(tmp_path) as store, asyncio.timeout(20):
        store.write("nodes/n1/qemu-server/101.conf")
        store.client.status, store.client.list_leases, store.client.list_status = status, list_leases, list_status
        store.client.write = write
        identity = Identity(name="n1", uid="u1", address="10.0.0.1", cluster_name="c")
        loop = daemon.HaLoop(store.client, identity, SimpleNamespace(starting=starting), files, counter)
        running = asyncio.create_task(loop.run())
        try:
            while not state.calls or await calls_in(20):
                await asyncio.sleep(0.005)
            assert await store.client.read("nodes/n1/lrm_status")
            await write("nodes/n1/qemu-server/100.conf", b"")
            while not loop._mirror.files.get("nodes/n1/qemu-server/100.conf"):
                assert not await calls_in(5), "HA does not manage this guest"
            await write("ha/resources.cfg", b"vm: 100\n")
            while not loop._is_urgent("nodes/n1/qemu-server/100.conf"):
                await asyncio.sleep(0.005)
            state.counter, state.is_quorate = 2, False
            assert await calls_in(20) >= 5, "without quorum, each tick is a round"
        finally:
            running.cancel()
            await asyncio.wait({running})
