"""Releasing a guest that a task has paused or frozen."""

from contextlib import nullcontext

import pytest

from agent.guests.quiesce import frozen, paused
from agent.hypervisors.driver import RunState
from ha.lease_state import LIVE, LeaseState
from kvorum.errors import Fenced, Unreachable

from support.guest_fakes import FakeDriver, FakeHandle, FakeStore, fake_host


@pytest.mark.parametrize(
    ("lease", "state"),
    [
        pytest.param(LeaseState(), RunState.running, id="without HA"),
        pytest.param(LeaseState(phase=LIVE, valid_until_boottime=101, sids=("vm:100",)), RunState.running, id="live"),
        pytest.param(LeaseState(phase=LIVE, valid_until_boottime=99, sids=("vm:100",)), RunState.paused, id="expired"),
    ],
)
async def test_only_the_lease_decides_while_the_store_is_down(lease, state):
    store = FakeStore({"nodes/n1/qemu-server/100.conf": "memory: 64\n"})
    driver = FakeDriver()
    driver.states[100] = RunState.running
    host = fake_host(store, driver=driver, lease=lease)
    handle = FakeHandle()

    async def fail(*_, **__):
        raise Unreachable("the config store of this node is starting")

    with pytest.raises(Fenced) if state is RunState.paused else nullcontext():
        async with paused(host, handle, await host.own(100), None):
            assert driver.states[100] is RunState.paused
            store.get = fail
    assert driver.states[100] is state
    assert bool(handle.undos) == (state is RunState.paused)


@pytest.mark.parametrize("is_thawed", [True, False])
async def test_recovery_thaws_only_a_guest_that_the_task_left_frozen(is_thawed):
    class Driver(FakeDriver):
        async def freeze_filesystems(self, guest):
            return True

        async def thaw_filesystems(self, vmid):
            if not is_thawed:
                raise Unreachable("the guest agent does not answer")

    driver = Driver()
    driver.states[100] = RunState.running
    host = fake_host(FakeStore({"nodes/n1/qemu-server/100.conf": "memory: 64\n"}), driver=driver)
    handle = FakeHandle()
    async with frozen(host, handle, await host.own(100), None):
        assert len(handle.undos) == 1
    assert [step.arguments["action"] for _, step in handle.undos] == ([] if is_thawed else ["thaw"])
