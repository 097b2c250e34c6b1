"""Start, shut down, stop and reboot a guest of this node, and let it stand still.

A guest starts only where the majority says it belongs, and under HA only while the node's lease is live and the keeper
guards it: then a node that is cut off ends its guests before anybody else may start them. Both are looked at three times: when
the start begins, when nothing is left but the hypervisor's part, and when that is done, for each of these may take long.
The driver looks at the lease once more, between the guest's process and its first instruction.
"""

import asyncio
import contextlib
import logging
from collections.abc import Mapping
from typing import Protocol

from agent.guests.driver import Observed, Permit, RunState
from agent.inventory import GuestFile, GuestKind
from agent.tasks import TaskHandle, UndoStep
from ha import lease_state
from kvorum.errors import Fenced, KvorumError, NotFound, Refused, Timeout, Unreachable
from kvorum.ids import Vmid, Volid

from . import ha_resources
from .disks import used_disks
from .host import Host, Storages, resolve
from .queue import TASK_QUEUE_TIMEOUT_S
from .turns import Use

log = logging.getLogger(__name__)

SHUTDOWN_TIMEOUT_S = 60.0
# A start that hangs in the hypervisor can be neither ended nor called failed; after so long its task says what helps.
HANG_S = 120.0
# What a storage takes so long for is no answer, but the end of somebody's patience.
SILENCE_S = 5.0
# The step that an agent performs whose predecessor died in a start: `end_late_start`.
END_LATE_START = "end-late-start"
# The same of one that ended or died in a reboot: `finish_reboot`.
FINISH_REBOOT = "finish-reboot"


async def start_guest(
    host: Host,
    handle: TaskHandle,
    vmid: Vmid,
    *,
    by_ha: bool = False,
    lease: int | None = None,
    queue_s: float = TASK_QUEUE_TIMEOUT_S,
) -> None:
    """HA may ask twice: a guest that runs is what it wants. Raises Refused, Locked, Fenced, NoQuorum.

    `lease`: the incarnation under which HA gave the order. An order that arrives in a later life of the node may have been
    overtaken by a recovery elsewhere, whose move of the config file we may not have seen yet.
    """
    async with host.queue.turn(vmid, "start", timeout_s=queue_s):
        file = await host.own_unlocked(vmid, handle)
        observed = await host.observe(file)
        # Without a first process a container is on its way down.
        if observed.state is RunState.running and observed.pid is not None and by_ha:
            handle.log("runs already")
            return
        await start_now(host, handle, file, by_ha=by_ha, lease=lease)


async def start_now(
    host: Host, handle: TaskHandle, file: GuestFile, *, by_ha: bool = False, lease: int | None = None
) -> None:
    """For a caller that has the guest's turn and has just read `file` from the majority. One that has come under HA since the
    caller was asked is HA's to start: it may have said already that the guest does not run here, and move it."""
    if not by_ha and await host.is_ha_managed(file):
        handle.log(f"HA looks after {file.sid} by now, and starts it if it is to run")
        return
    observed = await host.observe(file)
    if observed.state is not RunState.stopped:
        raise Refused(f"guest {file.vmid} is {observed.state} already")
    # What runs from its disks from now on is newer than any copy that still waits somewhere.
    file = await host.without_mark(file)
    storages = await host.storages()
    guest = resolve(file, storages)
    for disk in used_disks(file.config, file.kind):
        if disk.volid is not None:
            await _answers(storages, handle, disk.volid)
    permit = _permit(host, file, await check_lease(host, file, incarnation=lease))
    # libvirt, or lxc-start, goes on with it when this agent dies. While it lives, the driver itself sees to the end of it.
    handle.undo(_nothing, UndoStep(kind=END_LATE_START, arguments={"vmid": str(file.vmid), "kind": file.kind}))
    handle.progress(-1.0, "start")
    hangs = (
        f"the hypervisor has not ended the start for {HANG_S:g} s; free the guest's storage, or switch this node off"
    )
    notice = asyncio.get_running_loop().call_later(HANG_S, handle.progress, -1.0, hangs)
    try:
        await host.drivers[file.kind].start(guest, permit)
    finally:
        notice.cancel()
    await _confirm(host, file, permit)
    handle.log(f"guest {file.vmid} runs (generation {file.generation})")


async def _answers(storages: Storages, handle: TaskHandle, volid: Volid) -> None:
    """Returns when the storage tells of the volume; one that hangs is waited for, as by the hypervisor. It is asked by threads
    of its own, since a dead one keeps whoever touches it, and the driver's are everybody's. Raises NotFound, Unreachable."""
    loop = asyncio.get_running_loop()
    while True:
        asked_at = loop.time()
        try:
            await storages.describe(volid)
            return
        except Unreachable as error:
            if loop.time() - asked_at < SILENCE_S:
                raise  # it is not mounted, say
            handle.progress(-1.0, error.message)


async def _nothing() -> None:
    pass


async def check_lease(host: Host, file: GuestFile, *, incarnation: int | None = None) -> int | None:
    """The lease's incarnation; None when HA does not manage the guest. Raises Fenced when this node may not run it now."""
    if not await host.is_ha_managed(file):
        return None
    lease = host.lease()
    lease_state.may_start(lease, host.boottime(), file.sid, incarnation=incarnation)
    return lease.incarnation


def _permit(host: Host, file: GuestFile, incarnation: int | None) -> Permit:
    """To start the guest as `file` has it; under HA in this life of the lease only, and else only while it is not under HA."""

    async def ask() -> None:
        await host.still_own(file)
        if incarnation is None and await host.is_ha_managed(file):
            raise Refused(f"{file.sid} has come under HA meanwhile", remedy="nothing: HA starts it if it is to run")

    def check() -> None:
        if incarnation is not None:
            lease_state.may_start(host.lease(), host.boottime(), file.sid, incarnation=incarnation)

    return Permit(ask, check)


async def _confirm(host: Host, file: GuestFile, permit: Permit) -> None:
    """The hypervisor may take so long that the guest was recovered elsewhere meanwhile: then it ends here. So it does when
    the start is cancelled before that is known: who is told that it did not come up may start it elsewhere."""
    try:
        permit.check()
        await permit.ask()
    except (Fenced, Refused, NotFound, asyncio.CancelledError):
        ending = asyncio.ensure_future(host.drivers[file.kind].stop(file.vmid))
        while not ending.done():
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.wait([ending])
        ending.result()
        raise
    except KvorumError as error:
        # It was ours, and a lease that runs out from here on ends it.
        log.info("guest %s: nobody can say whether it still belongs here: %s", file.vmid, error.message)


async def shutdown_guest(
    host: Host,
    handle: TaskHandle,
    vmid: Vmid,
    *,
    timeout_s: float = SHUTDOWN_TIMEOUT_S,
    force_stop: bool = False,
    queue_s: float = TASK_QUEUE_TIMEOUT_S,
) -> None:
    """Raises Timeout when the guest still runs after `timeout_s` and is not to be forced."""
    async with host.queue.turn(vmid, "shutdown", use=Use.shut_down, timeout_s=queue_s):
        file = await host.own_unlocked(vmid, handle)
        driver = host.drivers[file.kind]
        handle.progress(-1.0, "shutdown")
        try:
            await driver.shutdown(vmid, timeout_s=timeout_s)
        except (Timeout, Refused) as error:  # a paused guest does not hear its power button, and is refused
            if not force_stop:
                raise
            handle.log(error.message)
            handle.progress(-1.0, "stop")
            await driver.stop(vmid)
        handle.log(f"guest {vmid} is stopped")


async def stop_guest(host: Host, handle: TaskHandle, vmid: Vmid, *, queue_s: float = TASK_QUEUE_TIMEOUT_S) -> None:
    """Works without a quorum: what runs here may always be ended here."""
    async with host.queue.turn(vmid, "stop", timeout_s=queue_s):
        file = await host.inventory.find(vmid)
        if file.node != host.node():
            raise Refused(f"guest {vmid} has moved to {file.node} meanwhile", remedy="try again")
        handle.progress(-1.0, "stop")
        await host.drivers[file.kind].stop(vmid)
        handle.log(f"guest {vmid} is stopped")


async def reboot_guest(
    host: Host,
    handle: TaskHandle,
    vmid: Vmid,
    *,
    timeout_s: float = SHUTDOWN_TIMEOUT_S,
    queue_s: float = TASK_QUEUE_TIMEOUT_S,
) -> None:
    """Shut down, then start as the config is by then: what waits for the guest's turn in between goes first.

    Under HA only the first half is done here. HA starts at once what has ended, and every start of its guests is its own: else
    it could take the guest for a stopped one, and move it, while it comes up here.
    """
    file = await host.own(vmid)
    observed = await host.observe(file)
    if (state := observed.state) is not RunState.running:
        remedy = "start it" if state is RunState.stopped else "resume it first, or reset it"
        raise Refused(f"guest {vmid} is {state} and cannot reboot", remedy=remedy)
    if await host.is_ha_managed(file):
        await _end_for_ha(host, handle, file, timeout_s=timeout_s, queue_s=queue_s)
        return
    handle.leave(rest_of_reboot(file, observed, timeout_s=timeout_s))
    await shutdown_guest(host, handle, vmid, timeout_s=timeout_s, queue_s=queue_s)
    await _start_anew(host, handle, vmid, queue_s=queue_s)


def rest_of_reboot(file: GuestFile, observed: Observed, *, timeout_s: float) -> UndoStep:
    """`observed`: the guest before it goes down, by whose process one knows whether it is up anew."""
    arguments = {"vmid": str(file.vmid), "kind": file.kind, "pid": str(observed.pid), "timeout_s": str(timeout_s)}
    return UndoStep(kind=FINISH_REBOOT, arguments=arguments)


async def finish_reboot(host: Host, handle: TaskHandle, arguments: Mapping[str, str]) -> None:
    """What is left of a reboot whose agent is no more. A guest that has not gone down yet is asked again. Raises as a reboot."""
    handle.leave(UndoStep(kind=FINISH_REBOOT, arguments=dict(arguments)))
    vmid = Vmid(int(arguments["vmid"]))
    file = await host.own(vmid)
    if await host.is_ha_managed(file):
        handle.log(f"HA looks after {file.sid} by now, and starts it if it is to run")
        return
    observed = await host.observe(file)
    if observed.state is not RunState.stopped:
        # Without a first process a container is on its way down.
        if str(observed.pid) not in (arguments["pid"], str(None)):
            handle.log(f"guest {vmid} is up again")
            return
        await shutdown_guest(host, handle, vmid, timeout_s=float(arguments["timeout_s"]))
    await _start_anew(host, handle, vmid, queue_s=TASK_QUEUE_TIMEOUT_S)


async def _start_anew(host: Host, handle: TaskHandle, vmid: Vmid, *, queue_s: float) -> None:
    """After a guest has gone down to come up again."""
    async with host.queue.turn(vmid, "start", timeout_s=queue_s):
        file = await host.own_unlocked(vmid, handle)
        # Somebody else may have started it, who came first.
        if (await host.observe(file)).state is RunState.stopped:
            await start_now(host, handle, file)


async def _end_for_ha(host: Host, handle: TaskHandle, file: GuestFile, *, timeout_s: float, queue_s: float) -> None:
    """Raises Refused, before anything is done, when HA would leave it stopped."""
    wanted = (await host.ha_resources()).states.get(file.sid)
    if wanted != ha_resources.STARTED:
        raise Refused(f"HA is to keep {file.sid} {wanted}, and would not start it again", remedy="start it")
    await check_lease(host, file)
    host.rebooting.add(file.vmid)
    try:
        await shutdown_guest(host, handle, file.vmid, timeout_s=timeout_s, queue_s=queue_s)
    except BaseException:
        host.rebooting.discard(file.vmid)
        raise
    handle.log(f"HA starts {file.sid} again")


class Resettable(Protocol):
    """The driver of what has a reset button."""

    async def reset(self, vmid: Vmid) -> None: ...


async def reset_guest(
    machine: Resettable, host: Host, handle: TaskHandle, vmid: Vmid, *, queue_s: float = TASK_QUEUE_TIMEOUT_S
) -> None:
    async with host.queue.turn(vmid, "reset", timeout_s=queue_s):
        file = await host.own_unlocked(vmid, handle)
        if (await host.observe(file)).state is RunState.stopped:
            raise Refused(f"guest {vmid} is stopped", remedy="start it")
        await machine.reset(vmid)
        handle.log(f"guest {vmid} begins anew")


async def suspend_guest(host: Host, handle: TaskHandle, vmid: Vmid, *, queue_s: float = TASK_QUEUE_TIMEOUT_S) -> None:
    async with host.queue.turn(vmid, "suspend", timeout_s=queue_s):
        file = await host.own_unlocked(vmid, handle)
        if (await host.observe(file)).state is RunState.stopped:
            raise Refused(f"guest {vmid} is stopped", remedy="start it")
        if file.kind is GuestKind.container and await host.is_ha_managed(file):
            # The keeper ends by signals, and a frozen container hears none on hosts with version 1 of cgroups.
            raise Refused(f"HA must be able to end container {vmid} at any time", remedy="take it out of HA first")
        await host.drivers[file.kind].pause(vmid)
        handle.log(f"guest {vmid} stands still")


async def resume_guest(host: Host, handle: TaskHandle, vmid: Vmid, *, queue_s: float = TASK_QUEUE_TIMEOUT_S) -> None:
    """One that runs is left alone. Only where the majority says that the guest belongs."""
    async with host.queue.turn(vmid, "resume", timeout_s=queue_s):
        file = await host.own_unlocked(vmid, handle)
        if host.is_migrating(vmid):
            # Without a lock: it was given up. What stands still here may be its copy, from before the guest ran on elsewhere.
            raise Refused(f"a migration of guest {vmid} is not settled yet", remedy="try again in a moment")
        if (await host.observe(file)).state is RunState.stopped:
            raise Refused(f"guest {vmid} is stopped", remedy="start it")
        await check_lease(host, file)
        await host.drivers[file.kind].resume(vmid)
        handle.log(f"guest {vmid} runs")


async def wake_for_ha(host: Host, handle: TaskHandle) -> None:
    """Resume containers that were suspended before HA was to keep them running: it takes whatever has processes for a guest that
    runs, and its keeper may be unable to end what is frozen. Those that cannot go on now are tried the next time."""
    wanted = {sid for sid, state in (await host.ha_resources()).states.items() if state == ha_resources.STARTED}
    if not any(sid.startswith(f"{GuestKind.container}:") for sid in wanted):
        return
    for vmid, seen in (await host.drivers[GuestKind.container].observe_all()).items():
        if seen.state is not RunState.paused or f"{GuestKind.container}:{vmid}" not in wanted:
            continue
        try:
            await resume_guest(host, handle, vmid, queue_s=1.0)
        except KvorumError as error:
            log.info("container %s is frozen and HA is to keep it running: not resumed yet: %s", vmid, error)
