"""The failover drill: a node's keeper is suspended, its watchdog resets it, and HA restarts the test VM elsewhere."""

import asyncio
import os
import re
import signal
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from agent.guests.inventory import GuestFile, Inventory
from agent.tasks import TaskHandle, UndoStep
from ha import lease_state
from kvorum.client.aio import AioClient
from kvorum.errors import Fenced, KvorumError, Refused, TaskFailed
from kvorum.ids import NodeName
from kvorum.v1.guest_pb2 import GUEST_STATE_RUNNING
from kvorum.v1.task_pb2 import TASK_STATE_FAILED, TASK_STATE_RUNNING

from .guests import SampleGuest
from .resources import is_test_guest

RESUME_KEEPER = "selftest-resume-keeper"
# Longer than any watchdog timeout that a profile allows.
SUSPEND_MAX_S = 600.0
_POLL_S, _CALL_S = 0.5, 2.0


def require_no_other_guests(node: str, files: Sequence[GuestFile]) -> None:
    if others := [file.vmid for file in files if not is_test_guest(file.vmid, file.config.get("tags", ""))]:
        raise Refused(
            f"the failover drill would reset {node}, which has guest {min(others)}",
            remedy=f"move its guests away first: kvorum node drain {node} --no-maintenance",
        )


async def run_drill(client: AioClient, guest: SampleGuest, node: str) -> str:
    """Fail the node that runs `guest`, and describe the recovery."""
    if (await client.ha.status()).HasField("disarm"):
        raise Refused("HA is disarmed", remedy="run 'kvorum ha arm'")
    await client.ha.add(f"vm:{guest.vmid}")
    while True:
        with suppress(Fenced):  # until the keeper guards the VM
            upid = await client.selftest.suspend_keeper(node, guest.vmid)
            break
        await asyncio.sleep(_POLL_S)
    started, target = time.monotonic(), node
    while target == node:
        await asyncio.sleep(_POLL_S)
        # A call to the dead node would otherwise wait for its deadline and distort the measured time.
        with suppress(TimeoutError):
            if error := await asyncio.wait_for(_suspension_error(client, upid), _CALL_S):
                raise TaskFailed(error)
        with suppress(KvorumError, TimeoutError):  # the cluster may be electing a leader
            found = await asyncio.wait_for(client.guests.get(guest.vmid), _CALL_S)
            if found.state == GUEST_STATE_RUNNING:
                target = found.node.removeprefix("nodes/")
    seconds = time.monotonic() - started
    if error := await _suspension_error(client, upid, is_taken_over=True):
        raise TaskFailed(error)
    checksum = await guest.booted_as(guest.vmid).verify()
    return (
        f"{node} went down, and the VM ran on {target} about {seconds:.0f} s after its keeper was suspended; {checksum}"
    )


async def _suspension_error(client: AioClient, upid: str, *, is_taken_over: bool = False) -> str:
    """Return why the drill has failed, judging by the task on the node that must be reset."""
    with suppress(KvorumError):  # the node is down, as intended
        task = await client.tasks.get(upid)
        if task.state == TASK_STATE_FAILED:
            return task.error
        # A task's state can be the last one reported, but its log comes only from its node.
        if is_taken_over and task.state == TASK_STATE_RUNNING and await client.tasks.log(upid):
            return "the watchdog had not reset the node when its VM started elsewhere, so an HA guest could run twice"
    return ""


def require_guarded(keeper_dir: Path, vmid: int) -> None:
    """Raise Fenced unless this node's keeper guards the VM, which arms the watchdog."""
    state = lease_state.read(keeper_dir / lease_state.STATE_FILE.name)
    lease_state.may_start(state, lease_state.boottime(), f"vm:{vmid}")


async def suspend_keeper(handle: TaskHandle, keeper_dir: Path, inventory: Inventory, node: NodeName) -> None:
    """Keep the keeper suspended until the host is reset. It resumes on any error, or if another guest arrives."""
    handle.undo(lambda: resume_keeper(keeper_dir), UndoStep(kind=RESUME_KEEPER, arguments={}))
    handle.log("suspending kvorum-keeper; the watchdog must now reset this host")
    await asyncio.to_thread(os.sync)
    if not _signal_keeper(keeper_dir, signal.SIGSTOP):
        raise Refused(f"kvorum-keeper is not running on {node}")
    deadline = time.monotonic() + SUSPEND_MAX_S
    while time.monotonic() < deadline:
        require_no_other_guests(node, await inventory.of_node(node))
        await asyncio.sleep(_POLL_S)
    raise TaskFailed(f"the watchdog did not reset {node} within {SUSPEND_MAX_S:g} s")


async def resume_keeper(keeper_dir: Path) -> None:
    _signal_keeper(keeper_dir, signal.SIGCONT)


def _signal_keeper(keeper_dir: Path, number: int) -> bool:
    """Signal the process that holds the keeper's lock. Return False if there is none."""
    with suppress(FileNotFoundError, ProcessLookupError):
        lock = (keeper_dir / "lock").stat()
        file = f"{os.major(lock.st_dev):02x}:{os.minor(lock.st_dev):02x}:{lock.st_ino}"
        if holder := re.search(rf"(?m)^\d+: FLOCK +\w+ +WRITE ([1-9]\d*) {file} ", Path("/proc/locks").read_text()):
            os.kill(int(holder[1]), number)
            return True
    return False
