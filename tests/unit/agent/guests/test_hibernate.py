"""Cancelling a hibernation."""

import asyncio

import pytest

from agent.guests.hibernate import hibernate
from agent.hypervisors.driver import RunState

from support.guest_node import GuestNode


@pytest.mark.parametrize(
    ("owner", "call", "is_too_late"),
    [("driver", "save_memory", False), ("host", "change", True), ("driver", "stop", True)],
)
async def test_the_result_matches_the_state_of_the_vm(tmp_path, owner, call, is_too_late):
    node = GuestNode(tmp_path)
    node.driver.states[100] = RunState.running
    original = getattr(getattr(node, owner), call)

    async def cancel_after(*given, **named):
        result = await original(*given, **named)
        task.cancel()
        await asyncio.sleep(0)
        return result

    setattr(getattr(node, owner), call, cancel_after)
    task = asyncio.create_task(node.run(hibernate, 100))
    await asyncio.wait([task])
    await node.handle.roll_back()
    assert task.cancelled() != is_too_late
    assert ("vmstate" in node.config()) == is_too_late
    assert any("state-suspend" in name for name in node.files()) == is_too_late
    assert (await node.driver.observe(100)).state is (RunState.stopped if is_too_late else RunState.running)
