"""The failover drill's guards and verdict."""

import asyncio
import sys
from types import SimpleNamespace

import psutil
import pytest

from agent.guests.inventory import GuestFile, GuestKind
from agent.selftest import drill
from agent.selftest.resources import VMIDS
from agent.tasks import undoing
from agent.tasks.inline import InlineHandle
from kvorum.errors import Refused, TaskFailed, Unreachable
from kvorum.v1 import guest_pb2, ha_pb2, task_pb2

KEEPER = (
    "import fcntl, sys; lock = open(sys.argv[1], 'w'); fcntl.flock(lock, fcntl.LOCK_EX); print(flush=True); input()"
)


@pytest.fixture(autouse=True)
def no_waiting(monkeypatch):
    monkeypatch.setattr(drill, "_POLL_S", 0.01)
    monkeypatch.setattr(drill.os, "sync", lambda: None)


async def test_the_keeper_resumes_when_another_guest_arrives(tmp_path):
    pipes = {"stdin": asyncio.subprocess.PIPE, "stdout": asyncio.subprocess.PIPE}
    keeper = await asyncio.create_subprocess_exec(sys.executable, "-c", KEEPER, tmp_path / "lock", **pipes)
    own = GuestFile(VMIDS[0], GuestKind.vm, "n3", "tags: kvorum-selftest\n", 0, 0)

    async def of_node(node):
        is_stopped = psutil.Process(keeper.pid).status() == psutil.STATUS_STOPPED
        return [own, GuestFile(100, GuestKind.vm, node, "", 0, 0)] if is_stopped else [own]

    try:
        await keeper.stdout.readline()
        with pytest.raises(Refused, match="has guest 100"):
            async with undoing() as handle:
                await drill.suspend_keeper(handle, tmp_path, SimpleNamespace(of_node=of_node), "n3")
        await asyncio.wait_for(keeper.communicate(b"\n"), 60)
        assert keeper.returncode == 0
    finally:
        if keeper.returncode is None:
            keeper.kill()


async def test_the_drill_needs_a_running_keeper(tmp_path):
    (tmp_path / "lock").touch()
    with pytest.raises(Refused, match="not running"):
        await drill.suspend_keeper(InlineHandle(), tmp_path, None, "n3")


def answering(value):
    async def method(*_arguments):
        if isinstance(value, Exception):
            raise value
        return value

    return method


async def drill_with(task_log):
    client = SimpleNamespace(
        ha=SimpleNamespace(status=answering(ha_pb2.GetHaStatusResponse()), add=answering(None)),
        selftest=SimpleNamespace(suspend_keeper=answering("UPID")),
        guests=SimpleNamespace(get=answering(guest_pb2.Guest(node="nodes/n1", state=guest_pb2.GUEST_STATE_RUNNING))),
        tasks=SimpleNamespace(get=answering(task_pb2.Task(state=task_pb2.TASK_STATE_RUNNING)), log=answering(task_log)),
    )
    guest = SimpleNamespace(vmid=VMIDS[0], booted_as=lambda vmid: SimpleNamespace(verify=answering("checksum")))
    return await drill.run_drill(client, guest, "n3")


async def test_a_takeover_passes_only_if_the_node_is_down():
    assert "the VM ran on n1" in await drill_with(Unreachable("n3 does not answer"))
    with pytest.raises(TaskFailed, match="had not reset the node"):
        await drill_with(["suspending kvorum-keeper"])
