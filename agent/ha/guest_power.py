"""Start and stop of an HA-managed guest: request the state, then wait until the guest has reached it."""

from agent.guests.context import OperationContext
from agent.guests.ha_wait import WAIT_S, wait_for_state
from agent.guests.inventory import GuestFile
from agent.store import ha_resources
from agent.store.ha_status import manager_status, require_readable_status
from agent.tasks import TaskHandle
from ha.status import State
from kvorum.errors import Refused

from .commands import stop_text, submit_command


async def start_through_ha(context: OperationContext, handle: TaskHandle, file: GuestFile) -> None:
    await require_readable_status(context.store)
    await request_state(context, handle, file, ha_resources.STARTED)
    await wait_for_state(context, handle, file, ha_resources.STARTED)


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
    await wait_for_state(context, handle, file, ha_resources.STOPPED, timeout_s + WAIT_S)


async def request_state(context: OperationContext, handle: TaskHandle, file: GuestFile, state: str) -> None:
    await ha_resources.change(
        context.store, ha_resources.updated(file.sid, state=state), reason=f"request state {state}"
    )
    handle.log(f"set the requested HA state of {file.sid} to {state}")
