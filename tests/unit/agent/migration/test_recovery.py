"""Recovery from interrupted migrations, including agent restarts and failing peers."""

import asyncio
import errno
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from agent.guests.inventory import GuestKind
from agent.guests.power import FINISH_REBOOT
from agent.hypervisors.driver import RunState
from agent.migration import offline, source, target_recovery
from agent.migration.preflight import MigrationSpec
from agent.migration.records import IncomingMigration, OutgoingMigration
from agent.migration.source import PreparedTarget
from agent.migration.source_recovery import recover_outgoing
from agent.migration.target_recovery import recover_incoming, recover_orphans
from agent.migration.task import migrate_guest
from agent.services import guest_runtime
from agent.tasks import TaskRunner, TaskState
from kvorum.errors import CommandFailed, Refused
from kvorum.ids import NodeName, Vmid

from .two_nodes import HERE, SHARED, THERE, VMID, World, run
from support.guest_fakes import FakeEntry, FakeStore


@pytest.fixture(autouse=True)
def images_are_there(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Path, "exists", lambda path: True)


def container_world(tmp_path: Path) -> World:
    world = World(tmp_path)
    world.store.entries.clear()
    world.store._put("nodes/n1/lxc/100.conf", b"rootfs: shared:100/subvol-100-disk-0.subvol\n", placed=True)
    return world


@pytest.mark.parametrize(("before", "starts"), [("_precopy", 0), ("move_config", 1)])
async def test_container_runs_after_a_long_outage(tmp_path: Path, monkeypatch, before, starts) -> None:
    world = container_world(tmp_path)
    step = offline._precopy if before == "_precopy" else partial(source.move_config, limit_s=0)

    async def lose_quorum(*given, **named):
        world.store.is_quorate = False
        asyncio.get_running_loop().call_later(0.5, setattr, world.store, "is_quorate", True)
        return await step(*given, **named)

    monkeypatch.setattr(offline, before, lose_quorum)
    monkeypatch.setattr(offline, "SHORT_OUTAGE_S", 0)
    monkeypatch.setattr("agent.tasks.live.SHORT_OUTAGE_S", 0)
    runner = TaskRunner("n1", tmp_path / "tasks")
    spec = MigrationSpec(VMID, NodeName("n2"), restart=True)
    upid = runner.start("vzmigrate", "100", "root@pam", lambda handle: migrate_guest(world.outgoing, handle, spec))
    assert (await runner.wait(upid, timeout_s=5)).state is TaskState.failed
    assert (len(world.source.started), world.source.states) == (starts, {VMID: RunState.running})


async def test_cancel_during_shutdown_restarts_container(tmp_path: Path) -> None:
    world, shutdown, reported = container_world(tmp_path), None, asyncio.Event()
    shutdown = world.source.shutdown

    async def slow(vmid: Vmid, *, timeout_s: float) -> None:
        if not reported.is_set():
            reported.set()
            await asyncio.Event().wait()
        await shutdown(vmid, timeout_s=timeout_s)

    world.source.shutdown = slow  # type: ignore[method-assign]
    runner, spec = TaskRunner("n1", tmp_path / "tasks"), MigrationSpec(VMID, NodeName("n2"), restart=True)
    upid = runner.start("vzmigrate", "100", "root@pam", lambda handle: migrate_guest(world.outgoing, handle, spec))
    await reported.wait()
    assert [step.kind for step in runner.get(upid).undo] == [FINISH_REBOOT], "must survive an agent restart"
    runner.cancel(upid)
    assert (await runner.wait(upid, timeout_s=5)).state is TaskState.cancelled
    assert len(world.source.started) == 1 and world.source.states == {VMID: RunState.running}
    assert "lock" not in world.store.text("nodes/n1/lxc/100.conf")


async def test_cancel_after_config_move_starts_container_on_target(tmp_path: Path) -> None:
    world, moved = container_world(tmp_path), asyncio.Event()
    move = world.store.move

    async def unanswered(path: str, new_path: str, **options: object) -> FakeEntry:
        await move(path, new_path, **options)  # type: ignore[arg-type]
        moved.set()
        await asyncio.Event().wait()
        raise AssertionError

    world.store.move = unanswered  # type: ignore[method-assign,assignment]
    runner, spec = TaskRunner("n1", tmp_path / "tasks"), MigrationSpec(VMID, NodeName("n2"), restart=True)
    upid = runner.start("vzmigrate", "100", "root@pam", lambda handle: migrate_guest(world.outgoing, handle, spec))
    await moved.wait()
    runner.cancel(upid)
    await runner.wait(upid, timeout_s=5)
    assert world.steps == ["start"] and not world.source.states


async def test_container_starts_even_if_source_cleanup_fails(tmp_path: Path) -> None:
    world = container_world(tmp_path)

    async def forget(vmid: Vmid) -> None:
        raise Refused("its monitor still runs")

    world.source.forget = forget  # type: ignore[method-assign]
    assert await run(world, tmp_path, MigrationSpec(VMID, NodeName("n2"), restart=True)) == (TaskState.ok, "")
    assert world.steps == ["start"]


async def test_hung_start_does_not_block_recovery_of_other_guests(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(target_recovery, "ORPHAN_QUEUE_S", 0.01)
    world, other = World(tmp_path), Vmid(101)
    world.target.states.update({VMID: RunState.paused, other: RunState.paused})
    async with world.arrivals.host.queue.queue_slot(VMID, "end a late start"), asyncio.timeout(5):
        await recover_orphans(world.arrivals)
    assert world.target.states == {VMID: RunState.paused}


async def test_startup_recovery_keeps_lock_of_new_migration(tmp_path: Path) -> None:
    """Otherwise the target would assume an abort and destroy its copy."""
    world, asked, gate = World(tmp_path), asyncio.Event(), asyncio.Event()
    prepare = world.prepare

    async def slow(*given: Any, **more: Any) -> PreparedTarget:
        asked.set()
        await gate.wait()
        return await prepare(*given, **more)

    world.prepare = slow  # type: ignore[method-assign]
    moving = asyncio.ensure_future(run(world, tmp_path))
    await asked.wait()
    await recover_orphans(replace(world.arrivals, host=world.outgoing.host))
    assert "lock: migrate" in world.store.text(HERE)
    gate.set()
    assert await moving == (TaskState.ok, "")
    assert world.is_at_target()


async def test_hung_target_does_not_block_incoming_recovery(monkeypatch: pytest.MonkeyPatch) -> None:
    came = asyncio.Semaphore(0)

    async def silent(_: object) -> None:
        await asyncio.Event().wait()

    async def settle(_: object) -> None:
        came.release()

    async def nothing(*_: object) -> None:
        pass

    monkeypatch.setattr(guest_runtime, "recover_outgoing", silent)
    monkeypatch.setattr(guest_runtime, "recover_incoming", settle)
    monkeypatch.setattr(guest_runtime, "RECOVERY_INTERVAL_S", 0.001)
    room: Any = SimpleNamespace(
        _until_done=nothing, _recover=nothing, _finish_rollbacks=nothing, source_context=None, arrivals=None
    )
    rounds = asyncio.ensure_future(guest_runtime.GuestRuntime._rounds(room))
    async with asyncio.timeout(5):
        for _ in range(3):
            await came.acquire()
    rounds.cancel()
    await asyncio.wait([rounds])


async def test_recovery_survives_full_disk(tmp_path: Path) -> None:
    world = World(tmp_path)
    prepared = await world.prepare(VMID, SHARED, [], "<domain/>", kind=GuestKind.vm)
    world.arrive()
    world.mark(prepared.migration_id)
    await world.store.move(HERE, THERE)
    save = world.target_records.save

    def full(record: IncomingMigration) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    world.target_records.save = full  # type: ignore[method-assign,assignment]
    await recover_incoming(world.arrivals)
    world.target_records.save = save  # type: ignore[method-assign]
    await recover_incoming(world.arrivals)
    assert world.is_at_target()


@pytest.mark.parametrize("state", [RunState.running, RunState.paused])
async def test_source_guest_is_unlocked_and_resumed_when_target_is_down(tmp_path: Path, state: RunState) -> None:
    """Also after a source agent crash, which loses the in-memory state."""
    world = World(tmp_path, f"{SHARED}lock: migrate\n")
    prepared = await world.prepare(VMID, SHARED, [], "<domain/>", kind=GuestKind.vm)
    world.source_records.save(
        OutgoingMigration(migration_id=prepared.migration_id, vmid=VMID, kind=GuestKind.vm, target="n2", copied=[])
    )
    world.source.states[VMID], world.is_reachable = state, False
    await recover_outgoing(world.outgoing)
    assert world.source.states[VMID] is RunState.running and not world.source_records.departures()
    assert world.store.text(HERE) == SHARED


async def test_rollback_limits_wait_for_hung_target(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source, "ABORT_LIMIT_S", 0.01)
    world = World(tmp_path)

    async def frozen(_: str) -> None:
        await asyncio.Event().wait()

    def fail() -> None:
        world.source.states[VMID] = RunState.paused
        raise CommandFailed("the connection broke")

    world.abort, world.carry = frozen, fail  # type: ignore[method-assign]
    async with asyncio.timeout(5):
        assert (await run(world, tmp_path))[0] is TaskState.failed
    assert world.source.states[VMID] is RunState.running


async def test_lagging_replica_does_not_make_recovery_destroy_guest(tmp_path: Path) -> None:
    world = World(tmp_path)
    prepared = await world.prepare(VMID, SHARED, [], "<domain/>", kind=GuestKind.vm)
    world.arrive()
    world.mark(prepared.migration_id)
    await world.store.move(HERE, THERE)
    behind, get = [True], world.store.get

    async def late_list(*given: Any, **more: Any) -> Any:
        return [] if behind else await FakeStore.list(world.store, *given, **more)

    async def catching_up(path: str, *, linearizable: bool = False) -> FakeEntry:
        if linearizable:
            behind.clear()
        return await get(path, linearizable=linearizable)

    world.store.list, world.store.get = late_list, catching_up  # type: ignore[method-assign]
    await recover_incoming(world.arrivals)
    assert world.is_at_target()
    world.target.states[VMID] = RunState.paused
    behind.append(True)
    await recover_orphans(world.arrivals)
    assert world.target.states == {VMID: RunState.paused}, "paused by a user"
