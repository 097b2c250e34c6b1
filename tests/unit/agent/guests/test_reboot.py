"""Reboot and suspend, with and without HA, which starts its guests itself."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from agent.access.caller import LOCAL_ROOT, calling_as
from agent.guests.power import (
    FINISH_REBOOT,
    finish_reboot,
    reboot_guest,
    reset_guest,
    resume_guest,
    resume_ha_containers,
    shutdown_guest,
    suspend_guest,
)
from agent.guests.update import update_guest
from agent.hypervisors.driver import ObservedState, RunState
from agent.services.guest_runtime import GuestRuntime
from agent.tasks import TaskRunner, TaskState
from ha.lease_state import LeaseState
from kvorum.errors import Fenced, Refused, Timeout
from kvorum.ids import Vmid
from kvorum.v1 import guest_pb2

from support.guest_fakes import FakeDriver, FakeHandle, FakeStore, fake_host
from unit.agent.guests.test_services import BY_HA, World

PATH = "nodes/n1/qemu-server/100.conf"
CONTAINER = "nodes/n1/lxc/100.conf"
VMID = Vmid(100)
HA = {"ha/resources.cfg": "vm: 100\n\tstate started\n\nct: 100\n\tstate started\n"}
LIVE = LeaseState(phase="live", valid_until_boottime=101.0, sids=("vm:100", "ct:100"))


@pytest.fixture
def driver() -> FakeDriver:
    found = FakeDriver()
    found.states[VMID] = RunState.running
    return found


async def test_reboot_starts_guest_with_latest_config(driver: FakeDriver) -> None:
    host, gate = fake_host(FakeStore({PATH: "memory: 64\n"}), driver=driver), asyncio.Event()
    shutdown = driver.shutdown

    async def slow(vmid: Vmid, *, timeout_s: float) -> None:
        await gate.wait()
        await shutdown(vmid, timeout_s=timeout_s)

    driver.shutdown = slow  # type: ignore[method-assign]
    async with asyncio.timeout(5), asyncio.TaskGroup() as group:
        group.create_task(reboot_guest(host, FakeHandle(), VMID, timeout_s=7))
        await asyncio.sleep(0)
        await update_guest(host, FakeHandle(), VMID, {"memory": "128"}, [])
        gate.set()
    assert driver.calls == ["shutdown 100 7"]
    assert [guest.config["memory"] for guest in driver.started] == ["128"]
    assert driver.states == {VMID: RunState.running}


async def test_guest_added_to_ha_during_reboot_is_left_to_ha(driver: FakeDriver) -> None:
    """HA may already have moved the stopped guest."""
    store = FakeStore({PATH: ""})
    host, shutdown = fake_host(store, driver=driver, lease=LIVE), driver.shutdown

    async def slow(vmid: Vmid, *, timeout_s: float) -> None:
        await shutdown(vmid, timeout_s=timeout_s)
        store._put("ha/resources.cfg", HA["ha/resources.cfg"].encode(), placed=True)

    driver.shutdown = slow  # type: ignore[method-assign]
    await reboot_guest(host, FakeHandle(), VMID)
    assert driver.states == {} and not driver.started


@pytest.mark.parametrize("is_stopped_in_order", [False, True])
@pytest.mark.parametrize("is_down", [False, True])
async def test_interrupted_reboot_resumes_after_agent_restart(
    tmp_path: Path, is_stopped_in_order: bool, is_down: bool
) -> None:
    world = World(tmp_path, {PATH: ""})
    world.driver.states[VMID] = RunState.running
    shutdown, pressed = world.driver.shutdown, asyncio.Event()

    async def never(vmid: Vmid, *, timeout_s: float) -> None:
        pressed.set()
        await asyncio.Event().wait()

    world.driver.shutdown = never  # type: ignore[method-assign]
    begun = (await world.ask("RebootGuest", guest_pb2.RebootGuestRequest(name="guests/100", timeout_seconds=7))).task
    await pressed.wait()
    if is_stopped_in_order:
        await world.tasks.close(timeout_s=1)
    tasks, world.driver.shutdown = TaskRunner("n1", tmp_path), shutdown  # type: ignore[method-assign]
    if is_down:
        del world.driver.states[VMID]
    # A real restart changes the PID in task IDs; here only the timestamp distinguishes them.
    await asyncio.sleep(0.02)
    late: list[str] = []

    async def end_late_start(arguments: Mapping[str, str]) -> None:
        late.append(arguments["vmid"])

    async def until_done(what: str, work: Callable[[], Awaitable[None]]) -> None:
        await work()

    room: Any = SimpleNamespace(
        host=fake_host(world.store, driver=world.driver),
        _context=SimpleNamespace(tasks=tasks),
        _end_late_start=end_late_start,
        _until_done=until_done,
    )
    async with room.host.queue.queue_slot(VMID, "something else"):
        await tasks.outlast(FINISH_REBOOT, lambda arguments: GuestRuntime._finish_reboot(room, arguments))
        assert tasks.get(begun).is_over and late == ["100"]
        (upid,) = [record.upid for record in tasks.unsettled()]
        assert "qmreboot" in upid and tasks.get(upid).undo, "must survive another agent restart"
    assert (await tasks.wait(upid, timeout_s=5)).state is TaskState.ok
    assert world.driver.calls == ([] if is_down else ["shutdown 100 7"])
    assert len(world.driver.started) == 1 and not tasks.unsettled()


async def test_resumed_reboot_skips_already_restarted_guest(driver: FakeDriver) -> None:
    host, handle = fake_host(FakeStore({PATH: ""}), driver=driver), FakeHandle()
    driver.ignores_power_button = True
    with pytest.raises(Timeout):
        await reboot_guest(host, handle, VMID)
    driver.calls.clear()

    async def observe(vmid: Vmid) -> ObservedState:
        return ObservedState(RunState.running, pid=2)

    driver.observe = observe  # type: ignore[method-assign]
    await finish_reboot(host, FakeHandle(), handle.left[0].arguments)
    assert driver.calls == [] and not driver.started


async def test_cancelled_reboot_is_not_resumed(tmp_path: Path) -> None:
    world = World(tmp_path, {PATH: ""})
    world.driver.states[VMID] = RunState.running
    upid = (await world.ask("RebootGuest", guest_pb2.RebootGuestRequest(name="guests/100"))).task
    world.tasks.cancel(upid)
    assert await world.ended(upid) is TaskState.cancelled
    assert not TaskRunner("n1", tmp_path).unsettled()


async def test_reboot_times_out_if_guest_ignores_power_button(driver: FakeDriver) -> None:
    driver.ignores_power_button = True
    with pytest.raises(Timeout):
        await reboot_guest(fake_host(FakeStore({PATH: ""}), driver=driver), FakeHandle(), VMID)
    assert driver.states == {VMID: RunState.running} and not driver.started


@pytest.mark.parametrize("state", [None, RunState.paused])
async def test_reboot_needs_running_guest(driver: FakeDriver, state: RunState | None) -> None:
    driver.states = {VMID: state} if state else {}
    with pytest.raises(Refused, match="cannot reboot"):
        await reboot_guest(fake_host(FakeStore({PATH: ""}), driver=driver), FakeHandle(), VMID)
    assert driver.calls == []


async def test_ha_restarts_rebooting_guest_without_counting_a_crash(tmp_path: Path) -> None:
    world = World(tmp_path, {PATH: "", **HA})
    world.host.lease = lambda: LIVE
    world.driver.states[VMID] = RunState.running
    upid = (await world.ask("RebootGuest", guest_pb2.RebootGuestRequest(name="guests/100"))).task
    async with asyncio.timeout(10):
        while world.driver.states:
            await asyncio.sleep(0.01)
    assert "qmreboot" in upid
    for reboots in (True, False):
        with calling_as(BY_HA):
            order = SimpleNamespace(invocation_metadata=lambda: ())
            answer = await world.guests.StartGuest(guest_pb2.StartGuestRequest(name="guests/100"), order)
        assert (answer.reboots, await world.ended(answer.task)) == (reboots, TaskState.ok)
    assert await world.ended(upid) is TaskState.ok
    assert len(world.driver.started) == 1


@pytest.mark.parametrize(("lease", "state", "error"), [(LeaseState(), "started", Fenced), (LIVE, "stopped", Refused)])
async def test_reboot_is_refused_if_ha_would_not_restart(
    driver: FakeDriver, lease: LeaseState, state: str, error: type[Exception]
) -> None:
    files = {PATH: "", "ha/resources.cfg": f"vm: 100\n\tstate {state}\n"}
    host = fake_host(FakeStore(files), driver=driver, lease=lease)
    with pytest.raises(error):
        await reboot_guest(host, FakeHandle(), VMID)
    assert driver.calls == [] and not host.rebooting


async def test_suspend_resume_and_reset(driver: FakeDriver) -> None:
    host = fake_host(FakeStore({PATH: ""}), driver=driver)
    await suspend_guest(host, FakeHandle(), VMID)
    assert driver.states == {VMID: RunState.paused}
    await resume_guest(host, FakeHandle(), VMID)
    await reset_guest(driver, host, FakeHandle(), VMID)
    assert driver.calls == ["pause 100", "resume 100", "reset 100"]
    driver.states.clear()
    for operation in (suspend_guest, resume_guest):
        with pytest.raises(Refused, match="is stopped"):
            await operation(host, FakeHandle(), VMID)


async def test_aborted_migration_copy_cannot_be_resumed(driver: FakeDriver) -> None:
    """The guest kept running elsewhere, so this copy's memory is older than its disks."""
    driver.states[VMID] = RunState.paused
    host = fake_host(FakeStore({PATH: ""}), driver=driver)
    host.is_migrating = lambda vmid: True
    with pytest.raises(Refused, match="still being cleaned up"):
        await resume_guest(host, FakeHandle(), VMID)
    assert driver.calls == []


async def test_forced_shutdown_stops_paused_guest(driver: FakeDriver) -> None:
    """HA forces its stops: a node shutdown must not wait for a user to resume the guest."""
    driver.states[VMID] = RunState.paused
    host = fake_host(FakeStore({PATH: ""}), driver=driver)
    with pytest.raises(Refused, match="paused"):
        await shutdown_guest(host, FakeHandle(), VMID)
    await shutdown_guest(host, FakeHandle(), VMID, force_stop=True)
    assert driver.states == {}


async def test_a_container_under_ha_is_never_frozen(driver: FakeDriver) -> None:
    host = fake_host(FakeStore({CONTAINER: "", **HA}), driver=driver, lease=LIVE)
    with pytest.raises(Refused, match="HA must be able to stop"):
        await suspend_guest(host, FakeHandle(), VMID)
    assert driver.calls == []


async def test_frozen_container_resumes_when_added_to_ha(driver: FakeDriver) -> None:
    """HA considers it running and would leave it frozen forever."""
    store = FakeStore({CONTAINER: "", "nodes/n1/lxc/101.conf": ""})
    host = fake_host(store, driver=driver, lease=LIVE)
    driver.states[Vmid(101)] = RunState.running
    for vmid in (VMID, Vmid(101)):
        await suspend_guest(host, FakeHandle(), vmid)
    await resume_ha_containers(host, FakeHandle())
    assert set(driver.states.values()) == {RunState.paused}, "stays paused while not under HA"
    store._put("ha/resources.cfg", HA["ha/resources.cfg"].encode(), placed=True)
    host.lease = LeaseState
    await resume_ha_containers(host, FakeHandle())
    assert driver.states[VMID] is RunState.paused, "not before the lease covers it"
    host.lease = lambda: LIVE
    await resume_ha_containers(host, FakeHandle())
    assert driver.states == {VMID: RunState.running, Vmid(101): RunState.paused}


async def test_stop_cancels_reboot(tmp_path: Path) -> None:
    world = World(tmp_path, {PATH: ""})
    world.driver.states[VMID] = RunState.running

    async def never(vmid: Vmid, *, timeout_s: float) -> None:
        await asyncio.Event().wait()

    world.driver.shutdown = never  # type: ignore[method-assign]
    reboot = (await world.ask("RebootGuest", guest_pb2.RebootGuestRequest(name="guests/100"))).task
    await asyncio.sleep(0)
    stop = (await world.ask("StopGuest", guest_pb2.StopGuestRequest(name="guests/100"))).task
    assert (await world.ended(stop), await world.ended(reboot)) == (TaskState.ok, TaskState.cancelled)
    assert world.driver.states == {}


@pytest.mark.parametrize("is_managed", [False, True])
async def test_shutdown_cancels_reboot_and_guest_stays_stopped(tmp_path: Path, is_managed: bool) -> None:
    """HA requests this too, e.g. on node shutdown."""
    world = World(tmp_path, {PATH: "", **(HA if is_managed else {})})
    world.host.lease = lambda: LIVE
    world.driver.states[VMID] = RunState.running
    shutdown = world.driver.shutdown

    async def slow(vmid: Vmid, *, timeout_s: float) -> None:
        if timeout_s == 3600:
            await asyncio.Event().wait()
        await shutdown(vmid, timeout_s=timeout_s)

    world.driver.shutdown = slow  # type: ignore[method-assign]
    request = guest_pb2.RebootGuestRequest(name="guests/100", timeout_seconds=3600)
    reboot = (await world.ask("RebootGuest", request)).task
    await asyncio.sleep(0)
    caller = BY_HA if is_managed else LOCAL_ROOT
    down = (await world.ask("ShutdownGuest", guest_pb2.ShutdownGuestRequest(name="guests/100"), caller)).task
    assert (await world.ended(down), await world.ended(reboot)) == (TaskState.ok, TaskState.cancelled)
    assert world.driver.states == {} and not world.host.rebooting


async def test_reboot_waits_for_quorum_after_the_shutdown(driver: FakeDriver) -> None:
    store = FakeStore({PATH: ""})
    shutdown = driver.shutdown

    async def lose_quorum(vmid: Vmid, *, timeout_s: float) -> None:
        await shutdown(vmid, timeout_s=timeout_s)
        store.is_quorate = False
        asyncio.get_running_loop().call_later(0.2, setattr, store, "is_quorate", True)

    driver.shutdown = lose_quorum
    await reboot_guest(fake_host(store, driver=driver), FakeHandle(), VMID)
    assert len(driver.started) == 1
