"""Guest and storage queues, as reported by waiting tasks."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from agent.services.monitoring.task_messages import to_message
from agent.tasks import TaskHandle, TaskRunner, TaskState
from agent.tasks.queue import Queues
from agent.tasks.queue_state import AccessMode
from agent.tasks.runner import Body
from kvorum.errors import Locked
from kvorum.ids import Vmid

VMID = Vmid(100)


class World:
    def __init__(self, tmp_path: Path) -> None:
        self.tasks = TaskRunner("n1", tmp_path)
        self.queues = Queues()
        self.gate = asyncio.Event()
        self.order: list[str] = []

    def body(self, name: str, *, use: AccessMode = AccessMode.alter, timeout_s: float = 600.0) -> Body:
        async def work(handle: TaskHandle) -> None:
            async with self.queues.queue_slot(VMID, name, use=use, timeout_s=timeout_s):
                self.order.append(name)
                await self.gate.wait()

        return work

    async def begin(self, name: str, *, use: AccessMode = AccessMode.alter, timeout_s: float = 600.0) -> str:
        upid = self.tasks.start("qmstart", str(VMID), "root@pam", self.body(name, use=use, timeout_s=timeout_s))
        await asyncio.sleep(0.01)
        return upid

    async def log(self, upid: str) -> list[str]:
        return [text for _, text in (await self.tasks.log_page(upid, limit=100)).lines]

    def places(self, *upids: str) -> list[int | None]:
        found = [self.tasks.get(upid).waiting for upid in upids]
        return [waiting.place if waiting else None for waiting in found]


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[World]:
    world = World(tmp_path)
    yield world
    world.gate.set()
    await world.tasks.close()


async def test_waiting_task_shows_position_holder_and_deadline(world: World) -> None:
    first, second, third = [await world.begin(name) for name in ("migrate", "start", "stop")]
    assert world.places(first, second, third) == [None, 1, 2]
    shown = to_message(world.tasks.get(third))
    assert (shown.waiting.subject, shown.waiting.place, shown.waiting.busy_with) == ("guest 100", 2, "migrate for 0 s")
    assert shown.waiting.deadline.seconds - shown.start_time.seconds in (599, 600, 601)
    assert (await world.log(third))[0].startswith(
        "waiting for guest 100 (busy with migrate for 0 s): queue position 2, timeout in"
    )

    world.tasks.cancel(first)
    await world.tasks.wait(first, timeout_s=5)
    await asyncio.sleep(0.01)
    world.gate.set()
    for upid in (second, third):
        assert (await world.tasks.wait(upid, timeout_s=5)).state is TaskState.ok
    assert world.order == ["migrate", "start", "stop"]
    lines = await world.log(third)
    assert any("(busy with start for 0 s): queue position 1" in line for line in lines)
    assert lines[-2:] == ["finished waiting for guest 100 after 0 s", "TASK OK"]
    assert to_message(world.tasks.get(third)).HasField("turn_time")
    assert not to_message(world.tasks.get(first)).HasField("turn_time")
    assert world.queues.holder(VMID) is None


async def test_cancelled_waiter_leaves_queue(world: World) -> None:
    first, second, third = [await world.begin(name) for name in ("migrate", "start", "stop")]
    world.tasks.cancel(second)
    assert (await world.tasks.wait(second, timeout_s=5)).state is TaskState.cancelled
    assert world.places(second, third) == [None, 1]
    world.tasks.cancel(first)
    await world.tasks.wait(first, timeout_s=5)
    await asyncio.sleep(0.01)
    assert world.order == ["migrate", "stop"] and world.places(third) == [None]


async def test_queue_timeout_names_holder(world: World) -> None:
    await world.begin("migrate")
    late = await world.begin("start", timeout_s=0.05)
    record = await world.tasks.wait(late, timeout_s=5)
    assert record.state is TaskState.failed and record.waiting is None
    assert "guest 100 is busy with migrate" in record.error and "kvorum task list" in record.error
    with pytest.raises(Locked):
        async with world.queues.queue_slot(VMID, "update", timeout_s=0.01):
            pass


async def test_only_config_updates_run_during_shutdown(world: World) -> None:
    await world.begin("shutdown", use=AccessMode.shut_down)
    async with asyncio.timeout(5), world.queues.queue_slot(VMID, "update", use=AccessMode.configure):
        pass
    start = await world.begin("start")
    assert world.places(start) == [1]
    behind = await world.begin("update", use=AccessMode.configure)
    assert world.places(behind) == [2], "FIFO order"


async def test_storage_limits_concurrent_copies_and_serializes_allocations() -> None:
    queues, gate, working = Queues(), asyncio.Event(), list[str]()

    async def work(name: str, storage: str, use: AccessMode) -> None:
        async with queues.at_storage(storage, name, use=use):
            working.append(name)
            await gate.wait()

    async with asyncio.timeout(5), asyncio.TaskGroup() as group:
        for name in ("one", "two", "three"):
            group.create_task(work(name, "local", AccessMode.copy))
        for name in ("volume", "next volume"):
            group.create_task(work(name, "local", AccessMode.allocate))
        group.create_task(work("elsewhere", "shared", AccessMode.copy))
        await asyncio.sleep(0.01)
        assert working == ["one", "two", "volume", "elsewhere"]
        gate.set()
    assert working[4:] == ["three", "next volume"]
