"""Waiting for HA to bring a guest to its requested state."""

import asyncio
import time
from functools import partial

from agent.hypervisors.driver import RunState
from agent.store.ha_resources import STARTED, STOPPED
from agent.store.ha_status import manager_status
from agent.tasks import TaskHandle
from agent.tasks.outage import SHORT_OUTAGE_S, retrying
from ha.lease_state import WAITING_FOR_HA
from ha.status import ManagerStatus, State
from kvorum.errors import Refused, Timeout
from kvorum.ids import NodeName, Vmid

from .context import OperationContext
from .inventory import GuestFile

# Allows for a manager election, start delays and a move to another node.
WAIT_S = 600.0
POLL_S = 0.2


async def wait_for_restart(context: OperationContext, handle: TaskHandle, file: GuestFile) -> NodeName | None:
    """Return the node on which HA starts a guest again, or None if it has left HA and the caller must start it."""
    try:
        return await wait_for_state(context, handle, file, STARTED)
    except Refused:
        if await context.is_ha_managed(file):
            raise
    # HA ignores a task while it is in the waiting phase.
    handle.progress(-1.0, f"{file.sid} has left HA")
    return None


async def wait_for_state(
    context: OperationContext, handle: TaskHandle, file: GuestFile, state: str, timeout_s: float = WAIT_S
) -> NodeName:
    """Return the guest's node once it is in `state`. Raises Refused if HA will not get there soon, or Timeout."""
    deadline = time.monotonic() + timeout_s
    poll = partial(_poll, context, handle, file.vmid, state)
    while not (node := await retrying(handle.log, poll, limit_s=SHORT_OUTAGE_S)):
        if time.monotonic() > deadline:
            raise Timeout(f"{file.sid} is not {state} after {timeout_s:g} s; HA keeps trying", remedy=_remedy(file))
        await asyncio.sleep(POLL_S)
    handle.log(f"{file.sid} is {state} on {node}")
    return node


async def _poll(context: OperationContext, handle: TaskHandle, vmid: Vmid, state: str) -> NodeName | None:
    file = await context.inventory.find(vmid)
    status = await manager_status(context.store)
    if await _is_reached(context, file, status, state):
        return file.node
    service = status.service_status.get(file.sid)
    if service is not None and service.state is State.error:
        raise Refused(f"{file.sid} is in the HA error state: {service.cause}", remedy=_remedy(file))
    if status.is_disarmed:
        raise Refused(f"HA is disarmed; {file.sid} will be {state} when it is armed", remedy="run 'kvorum ha arm'")
    if (await context.ha_resources()).states.get(file.sid) != state:
        raise Refused(f"the requested HA state of {file.sid} was changed before it was {state}", remedy=_remedy(file))
    # The cause of a running resource describes the time before this task.
    cause = service.cause if service and not (service.running and state == STARTED) else ""
    handle.progress(-1.0, f"{WAITING_FOR_HA}: {cause}" if cause else WAITING_FOR_HA)
    return None


async def _is_reached(context: OperationContext, file: GuestFile, status: ManagerStatus, state: str) -> bool:
    service = status.service_status.get(file.sid)
    if file.node != context.node():
        expected = (file.node, state, state == STARTED)
        return service is not None and (service.node, service.state, bool(service.running)) == expected
    is_stopped = (await context.observe(file)).state is RunState.stopped
    is_reached = is_stopped == (state == STOPPED) and context.queue.holder(file.vmid) is None
    if is_stopped and service is not None and not status.is_disarmed:
        # An earlier start order could still be carried out.
        is_reached &= service.state in (State.stopped, State.error, State.freeze)
    return is_reached


def _remedy(file: GuestFile) -> str:
    return f"run 'kvorum ha explain {file.sid}'"
