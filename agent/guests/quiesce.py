"""Temporary pausing of a guest and freezing of its file systems, undone even after an agent crash."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

from agent.hypervisors.capabilities import BlockJobs, Quiesce
from agent.hypervisors.driver import Guest, RunState
from agent.storage import filesystem
from agent.tasks import TaskHandle, UndoStep
from ha.lease_state import may_start
from kvorum.errors import PASSING, KvorumError, Refused
from kvorum.ids import Vmid

from .context import OperationContext
from .inventory import GuestFile, GuestKind
from .power import check_lease

RELEASE_GUEST = "release-guest"
_HAS_CGROUP_V2 = Path("/sys/fs/cgroup/cgroup.controllers").exists()


@asynccontextmanager
async def frozen(context: OperationContext, handle: TaskHandle, file: GuestFile, guest: Guest) -> AsyncIterator[None]:
    """Freeze a running guest's file systems if it has a guest agent. A failure is only a warning."""
    driver = context.drivers[file.kind]
    if not isinstance(driver, Quiesce) or (await context.observe(file)).state is not RunState.running:
        yield
        return
    step = await release_after_crash(context, handle, file, "thaw")
    may_be_frozen = True
    try:
        try:
            if may_be_frozen := await driver.freeze_filesystems(guest):
                handle.log("froze the guest's file systems")
        except KvorumError as error:
            handle.warn(f"cannot freeze the file systems, so the data is only crash-consistent: {error.message}")
        yield
    finally:
        try:
            if may_be_frozen:
                await _despite_cancellation(lambda: driver.thaw_filesystems(file.vmid))
            handle.withdraw(step)
        except KvorumError as error:
            handle.warn(f"cannot thaw the file systems: {error.message}")


@asynccontextmanager
async def paused(context: OperationContext, handle: TaskHandle, file: GuestFile, guest: Guest) -> AsyncIterator[None]:
    """Pause a running guest, so that its volumes do not change. A guest that was paused stays paused."""
    state, is_container = (await context.observe(file)).state, file.kind is GuestKind.container
    if state is RunState.running and is_container and not _HAS_CGROUP_V2 and await context.is_ha_managed(file):
        raise Refused(
            f"container {file.vmid} cannot be paused: HA cannot stop a frozen container on cgroup v1",
            remedy="stop it first",
        )
    step = await release_after_crash(context, handle, file, "resume") if state is RunState.running else None
    try:
        if step is not None:
            await context.drivers[file.kind].pause(file.vmid)
        if is_container and state is not RunState.stopped:
            for volume in guest.volumes:
                if volume.volid is not None and not volume.read_only:
                    await filesystem.flush(await context.storages(), volume.volid)
        yield
    finally:
        if step is not None:
            await _despite_cancellation(lambda: _resume(context, file))
            handle.withdraw(step)


async def release_after_crash(context: OperationContext, handle: TaskHandle, file: GuestFile, action: str) -> UndoStep:
    """Record that `release_guest` must resume, thaw or abort-jobs if the agent crashes."""
    pid = (await context.observe(file)).pid
    step = UndoStep(kind=RELEASE_GUEST, arguments={"vmid": str(file.vmid), "pid": str(pid), "action": action})
    # After an ordinary failure the caller has already released the guest, so only the stored step has work to do.
    handle.undo(lambda: asyncio.sleep(0), step)
    return step


async def release_guest(context: OperationContext, arguments: Mapping[str, str]) -> None:
    """Undo a pause, freeze or disk copy, unless the guest has restarted since."""
    vmid = Vmid(int(arguments["vmid"]))
    async with context.queue.queue_slot(vmid, "recover"):
        file = await context.own(vmid)
        driver, action = context.drivers[file.kind], arguments["action"]
        if str((await context.observe(file)).pid) != arguments["pid"]:
            return
        if action == "resume":
            await _resume(context, file)
        elif action == "thaw" and isinstance(driver, Quiesce):
            await driver.thaw_filesystems(vmid)
        elif action == "abort-jobs" and isinstance(driver, BlockJobs):
            await driver.abort_block_jobs(vmid)


async def _resume(context: OperationContext, file: GuestFile) -> None:
    if (await context.observe(file)).state is RunState.paused:
        try:
            await check_lease(context, file)
        except PASSING:
            # The store is down. HA recovers only guests that the keeper guards, so the others can safely run.
            if file.sid in (lease := context.lease()).sids:
                may_start(lease, context.boottime(), file.sid)
        await context.drivers[file.kind].resume(file.vmid)


async def _despite_cancellation(step: Callable[[], Awaitable[None]]) -> None:
    """Run an idempotent step, and repeat it if it is cancelled. A task is cancelled at most once."""
    try:
        await step()
    except asyncio.CancelledError:
        await step()
        raise
