"""Start and stop of an HA-managed guest: request the state, then wait until the guest has reached it."""

import asyncio
import time

from agent.guests.context import OperationContext
from agent.guests.inventory import GuestFile
from agent.hypervisors.driver import RunState
from agent.store import ha_resources
from agent.store.ha_status import manager_status, require_readable_status
from agent.tasks import TaskHandle
from ha.status import State
from kvorum.errors import Refused, Timeout

from .commands import stop_text, submit_command

# Allows for a manager election, start delays and a move to another node.
WAIT_S = 600.0
POLL_S = 0.2


async def start_through_ha(context: OperationContext, handle: TaskHandle, file: GuestFile) -> None:
    await require_readable_status(context.store)
    await request_state(context, handle, file, ha_resources.STARTED)
    await _wait(context, handle, file, ha_resources.STARTED, WAIT_S)


async def stop_through_ha(context: OperationContext, handle: TaskHandle, file: GuestFile, *, timeout_s: int) -> None:
    """Shut the guest down. HA forces the stop after `timeout_s`, or immediately for 0."""
    if timeout_s:
        handle.log(f"HA forces the stop if {file.sid} has not shut down after {timeout_s} s")
    service = (await manager_status(context.store)).service_status.get(file.sid)
    if service is not None and service.state is not State.stopped:
        # Only a command carries a timeout. If the manager refuses it, the requested state still stops the guest.
        try:
            await submit_command(context.store, stop_text(file.sid, timeout_s))
        except Refused as error:
            handle.log(f"HA uses its default shutdown timeout: {error.message}")
    await request_state(context, handle, file, ha_resources.STOPPED)
    await _wait(context, handle, file, ha_resources.STOPPED, timeout_s + WAIT_S)


async def request_state(context: OperationContext, handle: TaskHandle, file: GuestFile, state: str) -> None:
    await ha_resources.change(
        context.store, ha_resources.updated(file.sid, state=state), reason=f"request state {state}"
    )
    handle.log(f"set the requested HA state of {file.sid} to {state}")


async def _wait(context: OperationContext, handle: TaskHandle, file: GuestFile, state: str, timeout_s: float) -> None:
    deadline, remedy = time.monotonic() + timeout_s, f"run 'kvorum ha explain {file.sid}'"
    while True:
        file, status = await context.inventory.find(file.vmid), await manager_status(context.store)
        service = status.service_status.get(file.sid)
        if file.node != context.node():
            is_reached = (
                service is not None and service.state == state and service.running == (state == ha_resources.STARTED)
            )
        else:
            is_stopped = (await context.observe(file)).state is RunState.stopped
            is_reached = is_stopped == (state == ha_resources.STOPPED) and context.queue.holder(file.vmid) is None
            if is_stopped and service is not None and not status.is_disarmed:
                # An earlier start order could still be carried out.
                is_reached &= service.state in (State.stopped, State.error, State.freeze)
        if is_reached:
            handle.log(f"{file.sid} is {state} on {file.node}")
            return
        if service is not None and service.state is State.error:
            raise Refused(f"{file.sid} is in the HA error state: {service.cause}", remedy=remedy)
        if status.is_disarmed:
            raise Refused(f"HA is disarmed; {file.sid} will be {state} when it is armed", remedy="run 'kvorum ha arm'")
        if (await context.ha_resources()).states.get(file.sid) != state:
            raise Refused(f"the requested HA state of {file.sid} was changed before it was {state}", remedy=remedy)
        if time.monotonic() > deadline:
            raise Timeout(f"{file.sid} is not {state} after {timeout_s:g} s; HA keeps trying", remedy=remedy)
        handle.progress(-1.0, f"waiting for HA: {service.cause}" if service and service.cause else "waiting for HA")
        await asyncio.sleep(POLL_S)
