"""The switch-over: what happens while the guest is paused, and recovery from a crash at each point of it."""

import asyncio
import contextlib
import contextvars

import pytest

from agent.guests.power import start_guest
from agent.hypervisors.driver import RunState
from agent.migration import domain_log
from agent.migration.records import MigrationRecords
from agent.migration.source_recovery import recover_outgoing
from agent.migration.target_recovery import recover_incoming
from agent.migration.task import migrate_guest
from agent.tasks import TaskState
from kvorum.errors import KvorumError, NoQuorum, Refused, Unreachable

from .two_nodes import HERE, LOCAL, SHARED, SPEC, THERE, VMID, World, run
from support.guest_fakes import FakeDriver, FakeHandle, fake_host

VOLUME = "local:100/vm-100-disk-0.qcow2"
STARTED = b"2030-01-02 03:04:05.678+0000: starting up libvirt version: 9.0.0\n"
MIGRATED = b"2030-01-02 03:04:06.789+0000: shutting down, reason=migrated\n"
POWERED_OFF = b"2030-01-02 03:04:06.789+0000: shutting down, reason=shutdown\n"


class Crash(BaseException):
    """The agents die: no undo step runs."""


def local_world(tmp_path):
    world = World(tmp_path, LOCAL)
    world.source_disks.volumes[VOLUME] = 4096
    return world


def trace(owner, name, calls):
    original = getattr(owner, name)

    async def traced(*given, **named):
        calls.append("quorum read" if named.get("linearizable") else name)
        return await original(*given, **named)

    setattr(owner, name, traced)


async def crash_at(world, tmp_path, owner, name, *, after=False):
    """Run a migration until a call, then restart both agents from their records."""
    original = getattr(owner, name)

    async def crash(*given, **named):
        if after:
            await original(*given, **named)
        raise Crash

    setattr(owner, name, crash)
    with pytest.raises(Crash):
        await migrate_guest(world.outgoing, FakeHandle(), SPEC)
    setattr(owner, name, original)
    world.source_records = world.outgoing.records = MigrationRecords(tmp_path / "out")
    world.target_records = world.arrivals.records = MigrationRecords(tmp_path / "in")
    world.source_records.load()
    world.target_records.load()


@pytest.mark.parametrize("make", [World, local_world])
async def test_the_pause_contains_one_commit_and_no_nic_setup(tmp_path, make):
    world, calls = make(tmp_path), []
    for name in ("get", "write", "move"):
        trace(world.store, name, calls)
    for name in ("resume", "connect_nics"):
        trace(world.arrivals, name, calls)

    async def carry():
        await asyncio.sleep(0)
        calls.append("paused")
        world.arrive()

    world.carry = carry
    assert await run(world, tmp_path) == (TaskState.ok, "")
    pause = calls[calls.index("paused") + 1 : calls.index("resume")]
    assert [call for call in pause if call != "get"] == ["move"]
    assert calls.count("connect_nics") == 1


async def test_nics_that_fail_during_the_transfer_are_connected_before_the_resume(tmp_path):
    world, states = World(tmp_path), []

    async def connect(file):
        states.append(world.target.states.get(VMID))
        if len(states) == 1:
            raise NoQuorum(missing=["n3"])

    async def carry():
        await asyncio.sleep(0)
        world.arrive()

    world.arrivals.connect_nics, world.carry = connect, carry
    assert await run(world, tmp_path) == (TaskState.ok, "")
    assert states == [None, RunState.paused]


async def test_the_reported_pause_ends_at_the_resume(tmp_path, monkeypatch):
    world, handle, now = World(tmp_path), FakeHandle(), [0.0]
    write = world.store.write

    def carry():
        world.arrive()
        now[0] = 0.04

    async def slow_write(*given, **named):
        now[0] += 5 if VMID in world.target.states else 0
        return await write(*given, **named)

    monkeypatch.setattr("agent.migration.source.time", type("Clock", (), {"monotonic": lambda: now[0]}))
    world.carry, world.store.write, world.arrivals.wall = carry, slow_write, lambda: 1000 + now[0]
    await migrate_guest(world.outgoing, handle, SPEC)
    assert "the guest was paused for 40 ms" in handle.lines


async def test_the_source_moves_the_config_for_an_older_target(tmp_path):
    world = local_world(tmp_path)
    world.has_target_move = False
    assert await run(world, tmp_path) == (TaskState.ok, "")
    assert world.is_at_target() and world.is_clean() and world.store.text(THERE) == LOCAL


@pytest.mark.parametrize("is_exiting", [False, True])
async def test_memory_survives_a_source_agent_that_dies_before_its_request(tmp_path, is_exiting):
    world = local_world(tmp_path)
    await crash_at(world, tmp_path, world, "finish")
    world.is_logged = True
    if is_exiting:
        world.source.states[VMID] = RunState.running
    await recover_incoming(world.arrivals)
    assert world.target.states[VMID] is RunState.paused, "the target cannot know that the source has ended"
    await recover_outgoing(world.outgoing)
    assert world.is_at_target() and world.is_clean() and not world.source_disks.volumes


async def test_recovery_waits_for_libvirt_to_finish_its_job(tmp_path):
    world = World(tmp_path)
    await crash_at(world, tmp_path, world, "finish")
    world.source.states[VMID], world.is_job_active = RunState.paused, True
    await recover_outgoing(world.outgoing)
    assert world.source.states == world.target.states == {VMID: RunState.paused}


async def test_recovery_unlocks_a_guest_whose_rollback_had_no_store(tmp_path, monkeypatch):
    monkeypatch.setattr("agent.tasks.live.SHORT_OUTAGE_S", 0)
    world = World(tmp_path)

    async def no_store(*_, **__):
        raise Unreachable("the config store of this node is starting")

    with monkeypatch.context() as patch:

        async def carry():
            patch.setattr(world.store, "get", no_store)
            raise Refused("the copy failed")

        world.carry = carry
        assert (await run(world, tmp_path))[0] is TaskState.failed
    assert "lock: migrate" in world.store.text(HERE)
    await recover_outgoing(world.outgoing)
    assert world.store.text(HERE) == SHARED
    assert world.is_at_source() and world.is_clean()


async def test_recovery_stops_a_copy_that_a_third_node_owns_without_an_abort(tmp_path):
    world = World(tmp_path)
    await crash_at(world, tmp_path, world, "finish")
    world.source.states[VMID] = RunState.paused
    world.is_job_active = True
    await world.store.move(HERE, HERE.replace("n1", "n3"))
    await recover_outgoing(world.outgoing)
    assert (await world.source.observe(VMID)).state is RunState.stopped
    assert world.is_job_active, "an abort could have resumed the copy"


async def test_recovery_ignores_a_record_that_was_removed_while_it_waited(tmp_path):
    world = World(tmp_path)
    await crash_at(world, tmp_path, world, "finish")
    world.is_job_active = True
    async with world.outgoing.host.queue.queue_slot(VMID, "rollback", timeout_s=1):
        recovery = asyncio.create_task(recover_outgoing(world.outgoing), context=contextvars.Context())
        await asyncio.sleep(0)
        world.source_records.remove(*world.source_records.departures())
    await recovery
    assert world.is_job_active


async def test_recovery_aborts_a_job_without_a_task(tmp_path):
    world = World(tmp_path)
    await crash_at(world, tmp_path, world, "finish")
    world.is_job_active = True
    await recover_outgoing(world.outgoing)
    assert not world.is_job_active


@pytest.mark.parametrize("after", [False, True])
@pytest.mark.parametrize("call", ["move", "resume"])
async def test_the_target_finishes_alone_after_both_agents_die(tmp_path, call, after):
    world = local_world(tmp_path)
    await crash_at(world, tmp_path, world.store if call == "move" else world.arrivals, call, after=after)
    with pytest.raises(Refused):
        await world.abort(world.target_records.arrivals()[0].migration_id)
    await recover_incoming(world.arrivals)
    assert world.is_at_target() and world.store.text(THERE) == LOCAL
    await recover_outgoing(world.outgoing)
    assert world.is_clean() and world.target_disks.volumes and not world.source_disks.volumes


async def test_abort_without_quorum_keeps_a_copy_whose_config_may_have_moved(tmp_path):
    world = local_world(tmp_path)
    await crash_at(world, tmp_path, world.store, "move", after=True)
    world.store.is_quorate = False
    with pytest.raises(NoQuorum):
        await world.abort(world.target_records.arrivals()[0].migration_id)
    assert world.target.states and world.target_disks.volumes


async def test_a_pending_mark_alone_does_not_resume_a_copy(tmp_path):
    """libvirt resumed the source, which later lost power, and an operator moved the config."""
    world = World(tmp_path)
    await crash_at(world, tmp_path, world, "finish")
    await world.store.move(HERE, THERE)
    await recover_incoming(world.arrivals)
    assert not world.target.states and world.store.text(THERE) == SHARED


@pytest.mark.parametrize("last", [HERE, THERE])
async def test_a_delayed_request_does_not_resume_a_copy_after_another_start(tmp_path, last):
    world, elsewhere = World(tmp_path), HERE.replace("n1", "n3")
    await crash_at(world, tmp_path, world, "finish")
    version = world.store.entries[HERE].version
    await world.store.move(HERE, elsewhere)
    await start_guest(fake_host(world.store, node="n3", driver=FakeDriver()), FakeHandle(), VMID)
    await world.store.move(elsewhere, last)
    with pytest.raises(KvorumError):
        await world.finish(world.target_records.arrivals()[0].migration_id, config_version=version)
    await recover_incoming(world.arrivals)
    assert not world.target.states and "resume 100" not in world.target.calls


async def test_the_source_frees_its_volumes_after_the_target_lost_power(tmp_path):
    world = local_world(tmp_path)
    world.target_disks.volumes[VOLUME] = 1
    await crash_at(world, tmp_path, world.store, "move", after=True)
    world.target.states.clear()
    await recover_incoming(world.arrivals)
    await recover_outgoing(world.outgoing)
    assert world.store.text(THERE) == LOCAL.replace("disk-0", "disk-1")
    assert world.is_clean() and not world.source_disks.volumes and len(world.target_disks.volumes) == 2


async def test_a_power_cut_that_takes_the_unsynced_record_leaves_the_guest_stopped_on_the_target(tmp_path):
    world = World(tmp_path)
    finish = world.finish

    async def cut_power(vmid):
        raise Crash

    async def finish_across_power_cut(migration_id, **options):
        with contextlib.suppress(Crash):
            return await finish(migration_id, **options)
        world.target.states.clear()
        (tmp_path / f"in/in-{migration_id}.ended").unlink()
        world.target_records.load()
        await recover_incoming(world.arrivals)
        raise Unreachable("n2 does not answer")

    world.arrivals.resume = cut_power
    world.finish = finish_across_power_cut
    state, error = await run(world, tmp_path, SPEC)
    assert state is TaskState.failed and error.startswith("guest 100 moved to n2 but stopped there")
    await recover_outgoing(world.outgoing)
    assert world.is_clean() and world.store.text(THERE) == SHARED
    assert "forget 100" in world.source.calls


async def test_the_task_fails_if_the_guest_stops_on_the_target(tmp_path):
    world = World(tmp_path)

    async def crash(vmid):
        world.target.states.clear()

    world.arrivals.resume = crash
    assert await run(world, tmp_path, SPEC) == (TaskState.failed, "guest 100 moved to n2 but stopped there; start it")
    assert world.is_clean() and world.store.text(THERE) == SHARED


@pytest.mark.parametrize(
    ("added", "expected"),
    [
        (b"", False),
        (b"a warning from QEMU\n" + MIGRATED, True),
        (POWERED_OFF, False),
        (POWERED_OFF + STARTED + MIGRATED, False),
        (MIGRATED + STARTED, False),
        (b"qemu: " + MIGRATED, False),
        (MIGRATED[:-3], False),
    ],
)
def test_only_the_end_of_this_process_counts_in_the_domain_log(tmp_path, added, expected):
    path = tmp_path / "log"
    path.write_bytes(STARTED + MIGRATED + STARTED)
    position = domain_log.end_position(path)
    path.write_bytes(path.read_bytes() + added)
    assert domain_log.has_migrated(path, position) is expected
    assert not domain_log.has_migrated(path, domain_log.end_position(tmp_path / "missing"))


async def test_the_domain_log_is_watched_also_after_it_is_truncated(tmp_path):
    path = tmp_path / "log"
    path.write_bytes(STARTED * 3)
    waiting = asyncio.ensure_future(domain_log.wait_migrated(path, domain_log.end_position(path)))
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(asyncio.shield(waiting), 0.01)
    assert not waiting.done()
    path.write_bytes(MIGRATED)
    await asyncio.wait_for(waiting, 20)
