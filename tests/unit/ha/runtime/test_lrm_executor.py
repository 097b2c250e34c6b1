"""How the LRM executor handles the agent's responses."""

import asyncio
import errno
import logging
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from ha import lrm
from ha.keeper.processes import IncompleteScan
from ha.lease_state import WAITING_FOR_HA
from ha.runtime import lrm_executor
from ha.runtime.lrm_executor import LrmExecutor
from kvorum._internal.ceph import NOT_RESPONDING
from kvorum.ids import Sid
from kvorum.v1 import guest_pb2, task_pb2


def task(kind: str, subject: str) -> task_pb2.Task:
    return task_pb2.Task(type=kind, subject=subject, state=task_pb2.TASK_STATE_RUNNING)


class Agent:
    """Return `answers` in turn, then repeat the last. None means that the agent is unavailable."""

    def __init__(self, *answers: Sequence[task_pb2.Task] | None) -> None:
        self.answers = list(answers)
        self.asked: list[task_pb2.ListTasksRequest] = []

    async def ListTasks(self, request: task_pb2.ListTasksRequest, **_: Any) -> task_pb2.ListTasksResponse:
        self.asked.append(request)
        tasks = self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]
        if tasks is None:
            raise grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, grpc.aio.Metadata(), grpc.aio.Metadata())
        return task_pb2.ListTasksResponse(tasks=tasks)


def executor_of(agent: Agent, monkeypatch: pytest.MonkeyPatch) -> LrmExecutor:
    monkeypatch.setattr(lrm_executor, "SETTLE_POLL_S", 0.001)
    monkeypatch.setattr(lrm_executor.grpc.aio, "insecure_channel", lambda *_, **__: SimpleNamespace())
    for stub in ("GuestServiceStub", "TaskServiceStub"):
        monkeypatch.setattr(lrm_executor, stub, lambda _: agent)
    return LrmExecutor("n1")


async def test_pending_starts_are_listed_once_agent_responds(monkeypatch: pytest.MonkeyPatch) -> None:
    agent = Agent(None, [task("qmstart", "100"), task("vzstart", "101"), task("qmigrate", "102")])
    assert await executor_of(agent, monkeypatch).starting() == {"vm:100", "ct:101"}
    assert agent.asked[-1].running_only and agent.asked[-1].page_size == 1000, "the list must be complete"


async def test_a_reboot_that_waits_for_ha_is_not_a_pending_start(monkeypatch):
    waiting = task("qmreboot", "100")
    waiting.phase = f"{WAITING_FOR_HA}: starting on n1"
    assert await executor_of(Agent([waiting, task("vzreboot", "101")]), monkeypatch).starting() == {"ct:101"}


async def test_settle_waits_only_for_its_own_guest(monkeypatch: pytest.MonkeyPatch) -> None:
    other = task("qmstart", "200")
    agent = Agent([task("qmstart", "100"), other], None, [task("qmstart", "100")], [other])
    async with asyncio.timeout(5):
        await executor_of(agent, monkeypatch).settle("vm:100")
    assert len(agent.asked) == 4


async def test_failed_scan_reports_guest_may_run(monkeypatch: pytest.MonkeyPatch) -> None:
    """For example, on EMFILE. Raising would stop the daemon."""

    def blind(_: object) -> None:
        raise IncompleteScan(OSError(errno.EMFILE, "Too many open files"), [])

    monkeypatch.setattr(lrm_executor, "scan", blind)
    done = await executor_of(Agent([]), monkeypatch).perform(lrm.CheckIdle(Sid("vm:100"), "o1"))
    assert done.cause.startswith("guest may be running") and "Too many" in done.cause


async def test_hung_start_is_logged_once_with_remedy(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(lrm_executor, "HANG_S", 0.0)
    agent = Agent(*[[task("qmstart", "100")]] * 3, [])
    with caplog.at_level(logging.ERROR):
        await executor_of(agent, monkeypatch).settle("vm:100")
    (line,) = [record.getMessage() for record in caplog.records]
    assert line.startswith("vm:100: start has been pending") and "power off this node" in line


async def test_interrupted_start_waits_for_restarted_agent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The hypervisor could still complete it after the guest has started elsewhere."""
    agent: Any = Agent([task("qmstart", "100")], [])

    async def start(*_: Any, **__: Any) -> guest_pb2.StartGuestResponse:
        return guest_pb2.StartGuestResponse(task="a task")

    async def wait(*_: Any, **__: Any) -> task_pb2.WaitTaskResponse:
        return task_pb2.WaitTaskResponse(
            task=task_pb2.Task(state=task_pb2.TASK_STATE_INTERRUPTED, error="the agent died")
        )

    agent.StartGuest, agent.WaitTask = start, wait
    done = await executor_of(agent, monkeypatch).perform(lrm.Start(Sid("vm:100"), "o1", 3))
    assert (done.cause, len(agent.asked)) == ("the agent died", 2)


async def test_a_migration_whose_response_timed_out_is_followed(monkeypatch):
    class SlowAgent(Agent):
        async def MigrateGuest(self, request, **_):
            raise grpc.aio.AioRpcError(grpc.StatusCode.DEADLINE_EXCEEDED, grpc.aio.Metadata(), grpc.aio.Metadata())

        async def WaitTask(self, request, **_):
            return task_pb2.WaitTaskResponse(task=task_pb2.Task(error=f"result of {request.upid}"))

    executor = executor_of(SlowAgent([], [task_pb2.Task(type="qmigrate", upid="queued")]), monkeypatch)
    assert (await executor.perform(lrm.Migrate(sid=Sid("vm:100"), uid="o1", target="n2"))).cause == "result of queued"


async def test_a_migration_from_before_a_restart_is_followed(monkeypatch):
    class BusyAgent(Agent):
        async def MigrateGuest(self, request, **_):
            raise grpc.aio.AioRpcError(
                grpc.StatusCode.FAILED_PRECONDITION, grpc.aio.Metadata(), grpc.aio.Metadata(), "guest is locked"
            )

        async def WaitTask(self, request, **_):
            return task_pb2.WaitTaskResponse(task=task_pb2.Task(error=f"result of {request.upid}"))

    executor = executor_of(BusyAgent([task_pb2.Task(type="qmigrate", upid="earlier")]), monkeypatch)
    assert (await executor.perform(lrm.Migrate(sid=Sid("vm:100"), uid="o1", target="n2"))).cause == "result of earlier"


@pytest.mark.parametrize(("memory", "waits", "is_cancelled"), [("512", [120], True), ("262144", [120, 256], False)])
async def test_a_slow_start_gets_extra_time_for_its_memory(monkeypatch, memory, waits, is_cancelled):
    waited, cancelled = [], []

    class SlowAgent(Agent):
        async def StartGuest(self, request, **_):
            return guest_pb2.StartGuestResponse(task="a task")

        async def GetGuest(self, request, **_):
            return guest_pb2.GetGuestResponse(guest=guest_pb2.Guest(config={"memory": memory}))

        async def GetTask(self, request, **_):
            return task_pb2.GetTaskResponse()

        async def CancelTask(self, request, **_):
            cancelled.append(request.upid)

        async def WaitTask(self, request, **_):
            waited.append(request.timeout_seconds)
            if len(waited) == 1:
                raise grpc.aio.AioRpcError(grpc.StatusCode.DEADLINE_EXCEEDED, grpc.aio.Metadata(), grpc.aio.Metadata())
            return task_pb2.WaitTaskResponse(task=task_pb2.Task(state=task_pb2.TASK_STATE_OK))

    await executor_of(SlowAgent([]), monkeypatch).perform(lrm.Start(Sid("vm:100"), "o1", 3))
    assert (waited, bool(cancelled)) == (waits, is_cancelled)


@pytest.mark.parametrize(("rounds", "waits"), [(0, 1), (3, 5), (99, 16)])
async def test_the_time_in_which_a_start_waits_for_ceph_does_not_count(monkeypatch, rounds, waits):
    waited = []

    class HungAgent(Agent):
        async def GetTask(self, request, **_):
            return task_pb2.GetTaskResponse(task={"phase": NOT_RESPONDING if len(waited) <= rounds else "start"})

        async def GetGuest(self, request, **_):
            return guest_pb2.GetGuestResponse()

        async def WaitTask(self, request, **_):
            waited.append(request)
            raise grpc.aio.AioRpcError(grpc.StatusCode.DEADLINE_EXCEEDED, grpc.aio.Metadata(), grpc.aio.Metadata())

    with pytest.raises(grpc.aio.AioRpcError):
        await executor_of(HungAgent([]), monkeypatch)._wait_for_start("a task", "guests/100")
    assert len(waited) == waits
