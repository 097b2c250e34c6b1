"""Source and target over one fake store: after any failure at most one copy runs, on the config's owner."""

import asyncio
from pathlib import Path

import pytest

from agent.access.caller import Caller, CallerKind, calling_as
from agent.guests.inventory import GuestKind
from agent.guests.power import start_guest
from agent.hypervisors.driver import RunState
from agent.migration.preflight import MigrationSpec
from agent.migration.records import MigrationRecords
from agent.migration.source_recovery import recover_outgoing
from agent.migration.state_machine import CopyState, Owner
from agent.migration.target_recovery import RecoveryAction, decide, recover_incoming, recover_orphans
from agent.migration.task import migrate_guest
from agent.services.guests.migration import MigrationService
from agent.tasks import TaskRunner, TaskState
from ha.lease_state import LeaseState
from kvorum.errors import CommandFailed, NoQuorum, NotFound, OutcomeUnknown, Refused
from kvorum.ids import NodeName
from kvorum.v1 import migration_pb2

from .two_nodes import HERE, LOCAL, SHARED, SPEC, THERE, VMID, World, run
from support.guest_fakes import FakeDriver, FakeEntry, FakeHandle, fake_host


@pytest.fixture(autouse=True)
def images_are_there(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Path, "exists", lambda path: True)


async def test_shared_storage_migration_succeeds_and_cleans_up(tmp_path: Path) -> None:
    world = World(tmp_path)
    assert await run(world, tmp_path) == (TaskState.ok, "")
    assert world.is_at_target() and world.is_clean()
    assert world.store.text(THERE) == SHARED
    assert "forget 100" in world.source.calls


async def test_local_disks_are_copied_and_freed_on_source(tmp_path: Path) -> None:
    world = World(tmp_path, LOCAL)
    world.source_disks.volumes["local:100/vm-100-disk-0.qcow2"] = 4096
    assert await run(world, tmp_path) == (TaskState.ok, "")
    assert world.is_at_target() and world.is_clean()
    assert not world.source_disks.volumes
    assert world.target_disks.volumes == {"local:100/vm-100-disk-0.qcow2": 4096}
    assert world.steps == ["serve 60000 60001", "copied ['scsi0'] shared [] paths []", "close"]


async def test_renamed_volume_is_updated_in_config(tmp_path: Path) -> None:
    world = World(tmp_path, LOCAL)
    world.source_disks.volumes["local:100/vm-100-disk-0.qcow2"] = 4096
    world.target_disks.volumes["local:100/vm-100-disk-0.qcow2"] = 1
    assert (await run(world, tmp_path))[0] is TaskState.ok
    assert world.store.text(THERE) == "scsi0: local:100/vm-100-disk-1.qcow2\n"
    assert world.target_disks.volumes["local:100/vm-100-disk-0.qcow2"] == 1


async def test_hung_target_storage_fails_without_blocking_a_thread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    touched: list[str] = []
    monkeypatch.setattr(Path, "exists", lambda path: not touched.append(str(path)))
    world = World(tmp_path)
    world.target_disks.silent = "shared"
    state, error = await run(world, tmp_path)
    assert (state, "no answer" in error) == (TaskState.failed, True)
    assert world.is_at_source() and world.is_clean()
    assert not [path for path in touched if "vm-100-disk" in path]


async def test_tunnel_teardown_failure_preserves_guest_memory(tmp_path: Path) -> None:
    world = World(tmp_path)

    def fail() -> None:
        raise OSError("the socket cannot be removed")

    world.on_disconnect = fail
    assert (await run(world, tmp_path))[0] is TaskState.failed
    await recover_outgoing(world.outgoing)
    await recover_incoming(world.arrivals)
    assert world.is_at_target() and world.is_clean() and not world.target.started


async def test_source_volumes_are_freed_once_quorum_is_back(tmp_path: Path) -> None:
    world = World(tmp_path, LOCAL)
    world.source_disks.volumes["local:100/vm-100-disk-0.qcow2"] = 4096

    async def fail(volid):
        raise NoQuorum("no leader")

    world.source_disks.free = fail
    assert await run(world, tmp_path) == (TaskState.ok, "")
    await recover_outgoing(world.outgoing)
    assert world.is_at_target() and world.source_disks.volumes
    del world.source_disks.free
    await recover_outgoing(world.outgoing)
    assert world.is_at_target() and world.is_clean() and not world.source_disks.volumes


async def test_a_failed_copy_leaves_the_guest_running_and_the_target_clean(tmp_path: Path) -> None:
    world = World(tmp_path, LOCAL)
    world.source_disks.volumes["local:100/vm-100-disk-0.qcow2"] = 4096

    def fail() -> None:
        raise CommandFailed("the connection broke")

    world.carry = fail
    state, error = await run(world, tmp_path)
    assert (state, error) == (TaskState.failed, "the connection broke")
    assert world.is_at_source() and world.is_clean()
    assert world.store.text(HERE) == LOCAL
    assert not world.target_disks.volumes and world.source_disks.volumes


async def test_target_crash_leaves_guest_running_on_source(tmp_path: Path) -> None:
    world = World(tmp_path)

    def die() -> None:
        world.is_reachable = False
        raise CommandFailed("connection reset")

    world.carry = die
    assert (await run(world, tmp_path))[0] is TaskState.failed
    assert world.is_at_source()
    assert world.store.text(HERE) == SHARED
    # On recovery, the target sees that the source aborted.
    await recover_incoming(world.arrivals)
    assert world.is_clean()


async def test_cancel_before_the_arrival_undoes_everything(tmp_path: Path) -> None:
    world = World(tmp_path)
    copying = asyncio.Event()

    async def hang() -> None:
        copying.set()
        await asyncio.Event().wait()

    world.carry = hang  # type: ignore[assignment]
    runner = TaskRunner("n1", tmp_path / "tasks")
    upid = runner.start("qmigrate", "100", "root@pam", lambda handle: migrate_guest(world.outgoing, handle, SPEC))
    await asyncio.wait_for(copying.wait(), 5)
    assert "lock: migrate\nmigration: pending-" in world.store.text(HERE)
    runner.cancel(upid)
    assert (await runner.wait(upid, timeout_s=5)).state is TaskState.cancelled
    assert world.is_at_source() and world.is_clean()
    assert world.store.text(HERE) == SHARED


async def test_a_queued_task_waits_for_the_rollback(tmp_path, monkeypatch):
    world = World(tmp_path)
    runner = TaskRunner("n1", tmp_path / "tasks")
    abort = world.abort

    async def cancel_first():
        monkeypatch.setattr(world, "carry", carry)
        runner.cancel(first)
        await asyncio.Event().wait()

    async def slow_abort(migration_id):
        await asyncio.sleep(0.05)
        await abort(migration_id)

    def migrate():
        return runner.start("qmigrate", "100", "root@pam", lambda handle: migrate_guest(world.outgoing, handle, SPEC))

    carry = world.carry
    monkeypatch.setattr(world, "carry", cancel_first)
    monkeypatch.setattr(world, "abort", slow_abort)
    first = migrate()
    second = migrate()
    assert (await runner.wait(first, timeout_s=5)).state is TaskState.cancelled
    assert (await runner.wait(second, timeout_s=5)).error == ""
    assert world.is_at_target() and world.is_clean()


async def test_after_the_arrival_cancel_is_refused(tmp_path: Path) -> None:
    world = World(tmp_path)
    runner = TaskRunner("n1", tmp_path / "tasks")
    moving, gate, move = asyncio.Event(), asyncio.Event(), world.store.move

    async def slow_move(path: str, new_path: str, **options: object) -> FakeEntry:
        moving.set()
        await gate.wait()
        return await move(path, new_path, **options)  # type: ignore[arg-type]

    world.store.move = slow_move  # type: ignore[method-assign,assignment]
    upid = runner.start("qmigrate", "100", "root@pam", lambda handle: migrate_guest(world.outgoing, handle, SPEC))
    await asyncio.wait_for(moving.wait(), 5)
    with pytest.raises(Refused):
        runner.cancel(upid)
    gate.set()
    assert (await runner.wait(upid, timeout_s=5)).state is TaskState.ok
    assert world.is_at_target()


@pytest.mark.parametrize("happened", [True, False])
async def test_lost_move_reply_is_resolved_by_reading_store(tmp_path: Path, happened: bool) -> None:
    world, move, lost = World(tmp_path), None, []
    move = world.store.move

    async def lossy(path: str, new_path: str, **options: object) -> FakeEntry:
        if not lost:
            lost.append(1)
            if happened:
                await move(path, new_path, **options)  # type: ignore[arg-type]
            raise OutcomeUnknown("no answer in time")
        return await move(path, new_path, **options)  # type: ignore[arg-type]

    world.store.move = lossy  # type: ignore[method-assign,assignment]
    assert (await run(world, tmp_path))[0] is TaskState.ok
    assert world.is_at_target() and world.is_clean()


async def test_config_edit_during_migration_is_kept(tmp_path: Path) -> None:
    world = World(tmp_path)

    def arrive_and_edit() -> None:
        world.arrive()
        world.store._put(HERE, world.store.text(HERE).encode() + b"cores: 2\n", placed=False)

    world.carry = arrive_and_edit
    assert (await run(world, tmp_path))[0] is TaskState.ok
    assert world.is_at_target()
    assert world.store.text(THERE) == SHARED + "cores: 2\n"


async def test_guest_taken_over_by_third_node_runs_on_neither_side(tmp_path: Path) -> None:
    world = World(tmp_path)

    def arrive_and_recover() -> None:
        world.arrive()
        entry = world.store.entries.pop(HERE)
        world.store._put("nodes/n3/qemu-server/100.conf", entry.content, placed=True)

    world.carry = arrive_and_recover
    state, error = await run(world, tmp_path)
    assert state is TaskState.failed and "n3" in error
    assert not world.source.states and not world.target.states
    assert world.is_clean()


async def test_guest_stays_paused_until_quorum_returns(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.migration.source.MOVE_LIMIT_S", 0.02)
    monkeypatch.setattr("agent.migration.source.move_config.__kwdefaults__", {"limit_s": 0.02})
    world = World(tmp_path, LOCAL)
    world.source_disks.volumes["local:100/vm-100-disk-0.qcow2"] = 4096

    def arrive_and_lose_quorum() -> None:
        world.arrive()
        world.store.is_quorate = False

    world.carry = arrive_and_lose_quorum
    assert (await run(world, tmp_path))[0] is TaskState.failed
    for _ in range(2):
        await recover_outgoing(world.outgoing)
        await recover_incoming(world.arrivals)
        assert not world.source.states and world.target.states[VMID] is RunState.paused
    world.store.is_quorate = True
    await recover_outgoing(world.outgoing)
    assert world.is_at_target() and world.is_clean()
    assert not world.source_disks.volumes and world.target_disks.volumes
    assert "lock" not in world.store.text(THERE)


async def test_target_resumes_if_source_crashes_after_config_move(tmp_path: Path) -> None:
    world = World(tmp_path)
    prepared = await world.prepare(VMID, SHARED, [], "<domain/>", kind=GuestKind.vm)
    world.arrive()
    world.mark(prepared.migration_id)
    await world.store.move(HERE, THERE)
    await recover_incoming(world.arrivals)
    assert world.is_at_target()
    assert world.store.text(THERE) == SHARED
    await world.finish(prepared.migration_id)
    with pytest.raises(Refused):
        await world.abort(prepared.migration_id)


async def test_restarted_source_rolls_back_unfinished_migration(tmp_path: Path) -> None:
    world = World(tmp_path)
    gate = asyncio.Event()

    async def hang() -> None:
        await gate.wait()

    world.carry = hang  # type: ignore[assignment]
    task = asyncio.ensure_future(migrate_guest(world.outgoing, FakeHandle(), SPEC))
    await asyncio.sleep(0.01)
    task.cancel()  # a fake handle does not roll back, simulating an agent crash
    await asyncio.gather(task, return_exceptions=True)
    assert "lock: migrate" in world.store.text(HERE)
    again = MigrationRecords(tmp_path / "out")
    again.load()
    assert [departure.target for departure in again.departures()] == ["n2"]
    assert again.is_moving(VMID)
    await recover_outgoing(world.outgoing)
    assert world.is_at_source() and world.is_clean()
    assert world.store.text(HERE) == SHARED


async def test_partial_copy_is_not_resumed(tmp_path: Path) -> None:
    world = World(tmp_path)
    world.is_whole = False
    prepared = await world.prepare(VMID, SHARED, [], "<domain/>", kind=GuestKind.vm)
    world.arrive()
    world.mark(prepared.migration_id)
    await world.store.move(HERE, THERE)
    with pytest.raises(NotFound):
        await world.finish(prepared.migration_id)
    assert world.target.states[VMID] is RunState.paused


async def test_stale_copy_is_not_resumed_after_guest_ran_elsewhere(tmp_path: Path) -> None:
    """While the target agent was down, the guest ran on n3 and then moved here: its disks are newer than this memory."""
    world = World(tmp_path)
    prepared = await world.prepare(VMID, SHARED, [], "<domain/>", kind=GuestKind.vm)
    world.arrive()
    world.mark(prepared.migration_id)
    elsewhere, there = FakeDriver(), "nodes/n3/qemu-server/100.conf"
    await world.store.move(HERE, there)
    await start_guest(fake_host(world.store, node="n3", driver=elsewhere), FakeHandle(), VMID)
    elsewhere.states.clear()
    await world.store.move(there, THERE)
    with pytest.raises(NotFound):
        await world.finish(prepared.migration_id)
    await recover_incoming(world.arrivals)
    assert not world.target.states and "resume 100" not in world.target.calls
    assert world.store.text(THERE) == SHARED and world.is_clean()


@pytest.mark.parametrize("side", ["n1", "n2"])
async def test_live_migration_needs_marker_support_on_both_agents(tmp_path: Path, side: str) -> None:
    world = World(tmp_path, LOCAL)
    world.source_disks.volumes["local:100/vm-100-disk-0.qcow2"] = 4096
    world.has_source_marks, world.has_target_marks = side != "n1", side != "n2"
    state, error = await run(world, tmp_path)
    assert state is TaskState.failed
    assert f"agent of {side} is too old" in error and f"upgrade Kvorum on {side} first" in error
    assert world.is_at_source() and world.is_clean()
    assert world.store.text(HERE) == LOCAL and not world.target_disks.volumes
    assert not any(step.startswith("copied") for step in world.steps), "refused before anything was sent"


async def test_older_source_is_rejected_before_any_allocation(tmp_path: Path) -> None:
    world = World(tmp_path, LOCAL)
    service = MigrationService(world.arrivals)
    disk = migration_pb2.DiskCopy(key="scsi0", volid="local:100/vm-100-disk-0.qcow2", format="qcow2", size_bytes=4096)
    older = migration_pb2.PrepareMigrationRequest(vmid=100, config=LOCAL, disks=[disk], domain_xml="<domain/>")
    with calling_as(Caller(CallerKind.node, "n1")):
        with pytest.raises(Refused, match="n1 is too old"):
            await service.PrepareMigration(older, None)
        assert not world.target_disks.volumes and world.is_clean()
        only_checked = migration_pb2.PrepareMigrationRequest(vmid=100, config=SHARED)
        assert not (await service.PrepareMigration(only_checked, None)).migration_id
        older.marks = True
        assert (await service.PrepareMigration(older, None)).marks


@pytest.mark.parametrize("side", ["n1", "n2"])
async def test_offline_migration_needs_no_marker_support(tmp_path: Path, side: str) -> None:
    world = World(tmp_path)
    world.source.states.clear()
    world.has_source_marks, world.has_target_marks = side != "n1", side != "n2"
    assert await run(world, tmp_path) == (TaskState.ok, "")
    assert world.store.text(THERE) == SHARED and not world.target.states


async def test_copy_is_stale_after_older_agent_starts_guest(tmp_path: Path) -> None:
    """An older agent removes the migration lock but leaves the marker, which it does not recognize."""
    world = World(tmp_path)
    prepared = await world.prepare(VMID, SHARED, [], "<domain/>", kind=GuestKind.vm)
    world.arrive()
    world.mark(prepared.migration_id)
    there = "nodes/n3/qemu-server/100.conf"
    await world.store.move(HERE, there)
    world.store._put(there, world.store.text(there).replace("lock: migrate\n", "").encode(), placed=False)
    await world.store.move(there, THERE)
    await recover_incoming(world.arrivals)
    assert not world.target.states and "resume 100" not in world.target.calls
    assert world.store.text(THERE) == SHARED and world.is_clean()


async def test_unmarked_copy_is_not_resumed_when_config_arrives(tmp_path: Path) -> None:
    """The completion reply was lost, so libvirt resumed the source copy; then the source crashed and was recovered."""
    world = World(tmp_path)
    await world.prepare(VMID, SHARED, [], "<domain/>", kind=GuestKind.vm)
    world.arrive()
    world.store._put(HERE, f"{SHARED}lock: migrate\n".encode(), placed=False)
    await world.store.move(HERE, THERE)
    await recover_incoming(world.arrivals)
    assert not world.target.states and "resume 100" not in world.target.calls
    assert world.store.text(THERE) == SHARED and world.is_clean()


def losing_the_lease(tmp_path):
    """Return a world whose target loses its HA lease during the transfer."""
    world = World(tmp_path, **{"ha/resources.cfg": "vm: 100\n\tstate started\n"})
    lease = LeaseState(phase="live", valid_until_boottime=101.0, sids=("vm:100",))
    world.arrivals.host.lease = lambda: LeaseState() if world.target.states else lease
    return world


async def test_a_target_without_a_lease_refuses_an_ha_guest_before_the_transfer(tmp_path, monkeypatch):
    monkeypatch.setattr("agent.migration.target.LEASE_WAIT_S", 0.0)
    world = World(tmp_path, **{"ha/resources.cfg": "vm: 100\n\tstate started\n"})
    state, error = await run(world, tmp_path)
    assert world.source.states[VMID] is RunState.running and not world.target.states
    assert state is TaskState.failed and "n2 cannot run vm:100" in error
    assert world.store.text(HERE) == SHARED and world.is_clean()


async def test_adopted_copy_survives_agent_crash_before_resume(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.migration.target.LEASE_WAIT_S", 0.0)
    world = losing_the_lease(tmp_path)
    assert (await run(world, tmp_path))[0] is TaskState.failed
    await recover_incoming(world.arrivals)
    assert world.store.text(THERE) == SHARED, "marker removed"
    again = MigrationRecords(tmp_path / "in")
    again.load()
    world.arrivals.records = again
    world.arrivals.host.lease = lambda: LeaseState(phase="live", valid_until_boottime=101.0, sids=("vm:100",))
    await recover_incoming(world.arrivals)
    assert world.target.states[VMID] is RunState.running
    assert "stop 100" not in world.target.calls


async def test_ownership_change_during_migration_discards_copy(tmp_path: Path) -> None:
    world = World(tmp_path)

    def arrive_and_go_round() -> None:
        world.arrive()
        entry = world.store.entries.pop(HERE)
        world.store._put(HERE, entry.content, placed=True)

    world.carry = arrive_and_go_round
    state, error = await run(world, tmp_path)
    assert state is TaskState.failed and "another node and back" in error
    assert not world.source.states and not world.target.states


async def test_unobserved_source_exit_discards_possibly_stale_copy(tmp_path: Path) -> None:
    """The agent crashed, libvirt resumed the guest here, and it powered off before the agent restarted."""
    world = World(tmp_path)

    def die() -> None:
        world.arrive()
        raise asyncio.CancelledError

    world.carry = die
    await asyncio.gather(migrate_guest(world.outgoing, FakeHandle(), SPEC), return_exceptions=True)
    assert world.target.states[VMID] is RunState.paused
    await recover_outgoing(world.outgoing)
    assert not world.target.states and not world.source.states
    assert world.store.text(HERE) == SHARED and world.is_clean()


async def test_fresh_start_clears_migration_marker(tmp_path: Path) -> None:
    world = World(tmp_path)
    world.source.states.clear()
    world.mark("an-old-one")
    await start_guest(world.outgoing.host, FakeHandle(), VMID)
    assert world.store.text(HERE) == SHARED


async def test_ha_guest_resumes_only_under_covering_lease(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.migration.target.LEASE_WAIT_S", 0.0)
    world = losing_the_lease(tmp_path)
    state, error = await run(world, tmp_path)
    assert state is TaskState.failed and "lease" in error
    assert THERE in world.store.entries and world.target.states[VMID] is RunState.paused
    world.arrivals.host.lease = lambda: LeaseState(phase="live", valid_until_boottime=101.0, sids=("vm:100",))
    await recover_incoming(world.arrivals)
    assert world.is_at_target()


async def test_a_container_moves_by_restart_on_shared_storage(tmp_path: Path) -> None:
    world = World(tmp_path)
    world.store.entries.clear()
    here, there = "nodes/n1/lxc/100.conf", "nodes/n2/lxc/100.conf"
    world.store._put(here, b"rootfs: shared:100/subvol-100-disk-0.subvol\n", placed=True)
    spec = MigrationSpec(VMID, NodeName("n2"), restart=True)
    assert await run(world, tmp_path, spec) == (TaskState.ok, "")
    assert world.source.calls[0] == "shutdown 100 60"
    assert world.store.text(there) == "rootfs: shared:100/subvol-100-disk-0.subvol\n"
    assert world.steps == ["start"] and not world.source.states


async def test_a_container_whose_move_fails_is_started_again_here(tmp_path: Path) -> None:
    world = World(tmp_path)
    world.store.entries.clear()
    world.store._put("nodes/n1/lxc/100.conf", b"rootfs: shared:100/subvol-100-disk-0.subvol\n", placed=True)

    async def refuse(path: str, new_path: str, **options: object) -> FakeEntry:
        raise Refused("no")

    world.store.move = refuse  # type: ignore[method-assign,assignment]
    assert (await run(world, tmp_path, MigrationSpec(VMID, NodeName("n2"), restart=True)))[0] is TaskState.failed
    assert world.source.states == {VMID: RunState.running}
    assert "lock" not in world.store.text("nodes/n1/lxc/100.conf")


async def test_paused_orphans_are_stopped_unless_owned(tmp_path: Path) -> None:
    world = World(tmp_path)
    world.target.states[VMID] = RunState.paused
    world.store.is_quorate = False
    with pytest.raises(NoQuorum):
        await recover_orphans(world.arrivals)
    assert VMID in world.target.states
    world.store.is_quorate = True
    await recover_orphans(world.arrivals)
    assert VMID not in world.target.states
    world.source.states.clear()
    await world.store.move(HERE, THERE)
    world.store._put(THERE, b"lock: migrate\n", placed=False)
    world.target.states[VMID] = RunState.paused
    await recover_orphans(world.arrivals)
    assert world.target.states[VMID] is RunState.running
    assert world.store.text(THERE) == ""


@pytest.mark.parametrize("look", list(CopyState))
@pytest.mark.parametrize("is_locked", [True, False])
@pytest.mark.parametrize("is_guest", [True, False])
def test_only_owner_resumes_incoming_copy_and_never_discards_it(
    look: CopyState, is_locked: bool, is_guest: bool
) -> None:
    for owner in Owner:
        for age_s in (0.0, 1e6):
            verdict = decide(owner, look, is_guest=is_guest, is_locked=is_locked, has_tunnel=False, age_s=age_s)
            if owner is not Owner.target:
                assert verdict not in (RecoveryAction.finish, RecoveryAction.keep, RecoveryAction.drop)
            else:
                assert verdict is not RecoveryAction.discard
                assert is_guest or verdict is not RecoveryAction.finish
                assert (verdict is RecoveryAction.drop) == (look is CopyState.paused and not is_guest)
            if owner is Owner.unknown:
                assert verdict is RecoveryAction.wait
    kept = decide(Owner.source, CopyState.paused, is_guest=is_guest, is_locked=True, has_tunnel=False, age_s=1e6)
    assert kept is RecoveryAction.wait, "may be the only complete copy"
