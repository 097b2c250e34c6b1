"""Power operations on local guests: start, shutdown, stop, reboot, reset, suspend and resume.

A guest starts only on the node that a quorum confirms as its owner. An HA guest also needs a valid lease and the
keeper's supervision, so that a partitioned node stops it before another node may start it.

Any stage of a start can be slow, so both conditions are checked three times: at the beginning, just before the
hypervisor call, and after it. The driver checks the lease again after creating the process and before running guest
code.
"""

import asyncio
import contextlib
import logging
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Protocol

from agent.hypervisors.driver import ObservedState, Permit, RunState
from agent.store import ha_resources
from agent.store.ha_status import require_restart
from agent.tasks import TaskHandle, UndoStep, report_problem
from agent.tasks.outage import retrying
from agent.tasks.queue import TASK_QUEUE_TIMEOUT_S
from agent.tasks.queue_state import AccessMode
from ha import lease_state
from kvorum.config.options import config_problems, is_enabled
from kvorum.errors import Fenced, KvorumError, NotFound, Refused, Timeout, Unreachable
from kvorum.ids import Vmid, Volid
from kvorum.preflight import require_none

from . import vm_start
from .context import OperationContext, Storages
from .disk_config import UNFINISHED_KEY
from .ha_wait import wait_for_restart
from .hardware_check import hardware_obstacles
from .hooks import run_hook
from .inventory import GuestFile, GuestKind
from .pending import apply_pending
from .preflight import local_obstacles
from .volume_activation import activate_guest, deactivate_guest
from .volume_writers import sole_writer

log = logging.getLogger(__name__)

SHUTDOWN_TIMEOUT_S = 60.0
# A start that hangs in the hypervisor cannot be cancelled or reported as failed. After this long, log a remedy.
HANG_S = 120.0
# A storage error that takes at least this long is treated as a timeout and retried.
STORAGE_HANG_S = 5.0
# Undo step kind: run `end_late_start` after the agent crashed during a start.
END_LATE_START = "end-late-start"
# Continuation step kind: run `finish_reboot` after the agent stopped or crashed during a reboot.
FINISH_REBOOT = "finish-reboot"


async def start_guest(
    context: OperationContext,
    handle: TaskHandle,
    vmid: Vmid,
    *,
    by_ha: bool = False,
    lease: int | None = None,
    queue_s: float = TASK_QUEUE_TIMEOUT_S,
) -> None:
    """Start a guest. For HA, which may repeat requests, an already running guest counts as success.

    `lease` is the incarnation under which HA issued the request. A request from an earlier incarnation is rejected,
    because the guest may have been recovered elsewhere without this node having seen the config move. Raises Refused,
    Locked, Fenced or NoQuorum.
    """
    async with context.queue.queue_slot(vmid, "start", timeout_s=queue_s):
        file = await context.own_unlocked(vmid, handle, allow=vm_start.SUSPENDED)
        observed = await context.observe(file)
        # A container without an init process is shutting down.
        if observed.state is RunState.running and observed.pid is not None and by_ha:
            handle.log("already running")
            return
        # HA may act on its previous round after the operator has removed the resource and stopped the guest.
        if lease is not None and not await context.is_ha_managed(file):
            raise Refused(f"{file.sid} is no longer managed by HA")
        await start_now(context, handle, file, by_ha=by_ha, lease=lease)


async def start_now(
    context: OperationContext,
    handle: TaskHandle,
    file: GuestFile,
    *,
    by_ha: bool = False,
    lease: int | None = None,
    is_paused: bool = False,
    overlays: Mapping[str, Path] | None = None,
) -> None:
    """Start a guest. The caller must hold its queue slot and have just read `file` with quorum.

    `overlays` has, by key, the qcow2 files that a VM uses in place of its volumes.

    A guest that became HA-managed after the request is left for HA to start, since HA may already consider it stopped
    and move it.
    """
    if not by_ha and await context.is_ha_managed(file):
        handle.log(f"{file.sid} is now managed by HA, which starts it according to its requested state")
        return
    observed = await context.observe(file)
    if observed.state is not RunState.stopped:
        raise Refused(f"guest {file.vmid} is already {observed.state}")
    if (other := context.stray_node(file.vmid)) not in ("", context.node()):
        raise Refused(
            f"guest {file.vmid} is still running on {other}, which does not have its config",
            remedy="shut it down there first; see 'kvorum health'",
        )
    if UNFINISHED_KEY in file.config and not overlays:
        raise Refused(
            f"the disks of guest {file.vmid} are incomplete, because its live restore was interrupted",
            remedy="restore it again with 'kvorum backup restore --force'",
        )
    # Booting from disk makes any paused migration copy stale.
    file = await context.without_mark(file)
    storages = await context.storages()
    # The hook may provide what the guest needs, such as a bridge or a mount.
    await run_hook(context, handle, file, "post-stop")
    if "hookscript" in file.config and not is_enabled(file.config, "template"):
        await check_lease(context, file, incarnation=lease)
        await run_hook(context, handle, file, "pre-start")
    obstacles = await local_obstacles(context, file, partial(_wait_for_storage, storages, handle))
    require_none(obstacles, f"start guest {file.vmid}")
    file = await vm_start.prepare(context, handle, await apply_pending(context, handle, file))
    for problem in config_problems(file.kind, file.config, file.path):
        report_problem(problem, handle)
    permit = _permit(context, file, await check_lease(context, file, incarnation=lease))
    # libvirt or lxc-start continues if the agent crashes. In all other cases the driver cleans up itself.
    handle.undo(_noop, UndoStep(kind=END_LATE_START, arguments={"vmid": str(file.vmid), "kind": file.kind}))
    handle.progress(-1.0, "start")
    hangs = (
        f"the start has been blocked in the hypervisor for {HANG_S:g} s; restore access to the guest's storage, "
        "or switch this node off"
    )
    notice = asyncio.get_running_loop().call_later(HANG_S, handle.progress, -1.0, hangs)
    try:
        async with sole_writer(context, file):
            guest = replace(await activate_guest(file, storages, permit), starts_paused=is_paused)
            await vm_start.launch(context, handle, file, vm_start.on_overlays(guest, overlays or {}), permit)
    except KvorumError:
        await deactivate_guest(file, storages)
        raise
    finally:
        notice.cancel()
    await _confirm(context, file, permit)
    handle.log(f"guest {file.vmid} runs (generation {file.generation})")
    await run_hook(context, handle, file, "post-start")


async def _wait_for_storage(storages: Storages, handle: TaskHandle, volid: Volid) -> None:
    """Wait until the storage responds for a volume, retrying for as long as it hangs.

    The probe uses the storage's own thread pool so that it cannot block the driver's shared threads. Raises NotFound or
    Unreachable.
    """
    loop = asyncio.get_running_loop()
    while True:
        asked_at = loop.time()
        try:
            await storages.describe(volid)
            return
        except Unreachable as error:
            if loop.time() - asked_at < STORAGE_HANG_S:
                raise  # an immediate error, such as a missing mount
            handle.progress(-1.0, error.message)


async def _noop() -> None:
    pass


async def check_lease(context: OperationContext, file: GuestFile, *, incarnation: int | None = None) -> int | None:
    """Check the HA lease and return its incarnation, or None if the guest is not HA-managed.

    Raises Fenced if this node may not run the guest.
    """
    if not await context.is_ha_managed(file):
        return None
    lease = context.lease()
    lease_state.may_start(lease, context.boottime(), file.sid, incarnation=incarnation)
    return lease.incarnation


def _permit(context: OperationContext, file: GuestFile, incarnation: int | None) -> Permit:
    """Build the checks that ownership has not changed during a start.

    An HA guest must also keep the same lease incarnation, and any other guest must not become HA-managed.
    """

    async def ask() -> None:
        await context.still_own(file)
        if incarnation is None and await context.is_ha_managed(file):
            raise Refused(
                f"{file.sid} was added to HA during the start",
                remedy="no action is needed: HA starts it according to its requested state",
            )

    def check() -> None:
        if incarnation is not None:
            lease_state.may_start(context.lease(), context.boottime(), file.sid, incarnation=incarnation)

    return Permit(ask, check)


async def _confirm(context: OperationContext, file: GuestFile, permit: Permit) -> None:
    """Recheck the permit after a start, and stop the guest if it may have been recovered elsewhere.

    The guest is also stopped if the check is cancelled, since the caller may then start it on another node.
    """
    try:
        permit.check()
        await permit.ask()
    except (Fenced, Refused, NotFound, asyncio.CancelledError):
        ending = asyncio.ensure_future(context.drivers[file.kind].stop(file.vmid))
        while not ending.done():
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.wait([ending])
        ending.result()
        raise
    except KvorumError as error:
        # Ownership was confirmed before the start, and the keeper stops an HA guest if the lease expires.
        log.info("guest %s: cannot confirm ownership after the start: %s", file.vmid, error.message)


async def shutdown_guest(
    context: OperationContext,
    handle: TaskHandle,
    vmid: Vmid,
    *,
    timeout_s: float = SHUTDOWN_TIMEOUT_S,
    force_stop: bool = False,
    queue_s: float = TASK_QUEUE_TIMEOUT_S,
) -> None:
    """Shut a guest down cleanly. After `timeout_s`, kill it if `force_stop` is set, or else raise Timeout."""
    async with context.queue.queue_slot(vmid, "shutdown", use=AccessMode.shut_down, timeout_s=queue_s):
        file = await context.own_unlocked(vmid, handle)
        driver = context.drivers[file.kind]
        await run_hook(context, handle, file, "pre-stop")
        handle.progress(-1.0, "shutdown")
        try:
            await driver.shutdown(vmid, timeout_s=timeout_s)
        except (Timeout, Refused) as error:  # Refused: a paused guest cannot shut down
            if not force_stop:
                raise
            handle.log(error.message)
            handle.progress(-1.0, "stop")
            await driver.stop(vmid)
        await deactivate_guest(file, await context.storages())
        handle.log(f"guest {vmid} is stopped")
        await run_hook(context, handle, file, "post-stop")


async def stop_guest(
    context: OperationContext, handle: TaskHandle, vmid: Vmid, *, queue_s: float = TASK_QUEUE_TIMEOUT_S
) -> None:
    """Force-stop a guest. Works without quorum, because stopping a local guest is always safe."""
    async with context.queue.queue_slot(vmid, "stop", timeout_s=queue_s):
        file = await context.inventory.find(vmid)
        if file.node != context.node():
            raise Refused(f"guest {vmid} has moved to {file.node}", remedy="try again")
        await stop_now(context, handle, file)


async def stop_now(context: OperationContext, handle: TaskHandle, file: GuestFile) -> None:
    """Force-stop a guest. The caller must hold its queue slot."""
    await run_hook(context, handle, file, "pre-stop")
    handle.progress(-1.0, "stop")
    await context.drivers[file.kind].stop(file.vmid)
    await deactivate_guest(file, await context.storages())
    handle.log(f"guest {file.vmid} is stopped")
    await run_hook(context, handle, file, "post-stop")


async def reboot_guest(
    context: OperationContext,
    handle: TaskHandle,
    vmid: Vmid,
    *,
    timeout_s: float = SHUTDOWN_TIMEOUT_S,
    queue_s: float = TASK_QUEUE_TIMEOUT_S,
) -> None:
    """Shut a guest down and start it with its latest config. Queued operations run between the two steps.

    For an HA guest, the task shuts it down and waits for HA to start it. If the agent started it, HA could
    treat it as stopped and move it while it boots.
    """
    file = await context.own(vmid)
    observed = await context.observe(file)
    if (state := observed.state) is not RunState.running:
        remedy = "start it" if state is RunState.stopped else "resume it first, or reset it"
        raise Refused(f"guest {vmid} is {state} and cannot reboot", remedy=remedy)
    obstacles = await local_obstacles(context, file) or await hardware_obstacles(context, file)
    require_none(obstacles, f"reboot guest {vmid}, because it would not start again")
    if await context.is_ha_managed(file):
        await _shutdown_for_ha_restart(context, handle, file, timeout_s=timeout_s, queue_s=queue_s)
        if await wait_for_restart(context, handle, file):
            return
        context.rebooting.discard(vmid)
    else:
        handle.leave(reboot_continuation(file, observed, timeout_s=timeout_s))
        await shutdown_guest(context, handle, vmid, timeout_s=timeout_s, queue_s=queue_s)
    await _start_after_shutdown(context, handle, vmid, queue_s=queue_s)


def reboot_continuation(file: GuestFile, observed: ObservedState, *, timeout_s: float) -> UndoStep:
    """Build the step that resumes an interrupted reboot.

    It stores the PID from before the shutdown (`observed`) to detect whether the guest has already restarted.
    """
    arguments = {"vmid": str(file.vmid), "kind": file.kind, "pid": str(observed.pid), "timeout_s": str(timeout_s)}
    return UndoStep(kind=FINISH_REBOOT, arguments=arguments)


async def finish_reboot(context: OperationContext, handle: TaskHandle, arguments: Mapping[str, str]) -> None:
    """Resume a reboot after an agent restart, repeating the shutdown if needed. Raises as `reboot_guest` does."""
    handle.leave(UndoStep(kind=FINISH_REBOOT, arguments=dict(arguments)))
    vmid = Vmid(int(arguments["vmid"]))
    file = await retrying(handle.log, partial(context.own, vmid))
    if await context.is_ha_managed(file):
        handle.log(f"{file.sid} is now managed by HA, which starts it according to its requested state")
        return
    observed = await context.observe(file)
    if observed.state is not RunState.stopped:
        # A container without an init process is shutting down.
        if str(observed.pid) not in (arguments["pid"], str(None)):
            handle.log(f"guest {vmid} has already restarted")
            return
        await shutdown_guest(context, handle, vmid, timeout_s=float(arguments["timeout_s"]))
    await _start_after_shutdown(context, handle, vmid, queue_s=TASK_QUEUE_TIMEOUT_S)


async def _start_after_shutdown(context: OperationContext, handle: TaskHandle, vmid: Vmid, *, queue_s: float) -> None:
    """Start a guest after the shutdown phase of a reboot."""
    await retrying(handle.log, context.inventory.catch_up)
    async with context.queue.queue_slot(vmid, "start", timeout_s=queue_s):
        file = await context.own_unlocked(vmid, handle)
        # An operation earlier in the queue may have started it.
        if (await context.observe(file)).state is RunState.stopped:
            await start_now(context, handle, file)


async def _shutdown_for_ha_restart(
    context: OperationContext, handle: TaskHandle, file: GuestFile, *, timeout_s: float, queue_s: float
) -> None:
    """Shut a guest down so that HA restarts it. Raises Refused beforehand if HA would leave it stopped."""
    wanted = (await context.ha_resources()).states.get(file.sid)
    if wanted != ha_resources.STARTED:
        raise Refused(
            f"the requested HA state of {file.sid} is {wanted}, so HA would not start it again", remedy="start it"
        )
    await require_restart(context.store, file.sid)
    await check_lease(context, file)
    context.rebooting.add(file.vmid)
    try:
        await shutdown_guest(context, handle, file.vmid, timeout_s=timeout_s, queue_s=queue_s)
    except BaseException:
        context.rebooting.discard(file.vmid)
        raise


class Resettable(Protocol):
    """A driver that supports a hard reset."""

    async def reset(self, vmid: Vmid) -> None: ...


async def reset_guest(
    machine: Resettable,
    context: OperationContext,
    handle: TaskHandle,
    vmid: Vmid,
    *,
    queue_s: float = TASK_QUEUE_TIMEOUT_S,
) -> None:
    async with context.queue.queue_slot(vmid, "reset", timeout_s=queue_s):
        file = await context.own_unlocked(vmid, handle)
        if (await context.observe(file)).state is RunState.stopped:
            raise Refused(f"guest {vmid} is stopped", remedy="start it")
        await machine.reset(vmid)
        handle.log(f"guest {vmid} was reset")


async def suspend_guest(
    context: OperationContext, handle: TaskHandle, vmid: Vmid, *, queue_s: float = TASK_QUEUE_TIMEOUT_S
) -> None:
    async with context.queue.queue_slot(vmid, "suspend", timeout_s=queue_s):
        file = await context.own_unlocked(vmid, handle)
        if (await context.observe(file)).state is RunState.stopped:
            raise Refused(f"guest {vmid} is stopped", remedy="start it")
        if file.kind is GuestKind.container and await context.is_ha_managed(file):
            # The keeper stops guests with signals, which a frozen container does not receive on cgroup v1.
            raise Refused(
                f"container {vmid} cannot be suspended: HA must be able to stop it at any time",
                remedy="remove it from HA first",
            )
        await context.drivers[file.kind].pause(vmid)
        handle.log(f"guest {vmid} is paused")


async def resume_guest(
    context: OperationContext, handle: TaskHandle, vmid: Vmid, *, queue_s: float = TASK_QUEUE_TIMEOUT_S
) -> None:
    """Resume a paused guest after confirming ownership with quorum. Does nothing if it is running."""
    async with context.queue.queue_slot(vmid, "resume", timeout_s=queue_s):
        file = await context.own_unlocked(vmid, handle, allow=vm_start.SUSPENDED)
        if "vmstate" in file.config:
            # Any paused process is left from an interrupted save or restore, and holds the same state.
            if (await context.observe(file)).state is RunState.paused:
                await context.drivers[file.kind].stop(vmid)
            await start_now(context, handle, file)
            return
        if context.is_migrating(vmid):
            # A record without a lock means an aborted migration. The paused process may be a stale copy.
            raise Refused(f"a migration of guest {vmid} is still being cleaned up", remedy="try again in a moment")
        if (await context.observe(file)).state is RunState.stopped:
            raise Refused(f"guest {vmid} is stopped", remedy="start it")
        await check_lease(context, file)
        await context.drivers[file.kind].resume(vmid)
        handle.log(f"guest {vmid} is running")


async def resume_ha_containers(context: OperationContext, handle: TaskHandle) -> None:
    """Resume suspended containers whose requested HA state is now `started`.

    HA treats any container with processes as running, and the keeper may be unable to kill a frozen one. Failures are
    retried on the next call.
    """
    wanted = {sid for sid, state in (await context.ha_resources()).states.items() if state == ha_resources.STARTED}
    if not any(sid.startswith(f"{GuestKind.container}:") for sid in wanted):
        return
    for vmid, seen in (await context.drivers[GuestKind.container].observe_all()).items():
        if seen.state is not RunState.paused or f"{GuestKind.container}:{vmid}" not in wanted:
            continue
        try:
            await resume_guest(context, handle, vmid, queue_s=1.0)
        except KvorumError as error:
            log.info("cannot resume frozen HA container %s yet: %s", vmid, error)
