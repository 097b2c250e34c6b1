"""The `wait=SECONDS` parameter, which delays the response until the operation's task finishes or the time runs out.

This is a Kvorum extension. Without it, operations return immediately, as Proxmox VE clients expect. `data` is always
the UPID; with `wait`, `task` holds the task's status.
"""

import asyncio
import logging
import math
from dataclasses import replace

from gateway.call import Call
from gateway.envelope import TaskWaitResult
from gateway.handlers.monitoring.tasks import task_status
from gateway.operation import Operation
from gateway.schema import Schema, Value, integer
from kvorum.errors import KvorumError, Timeout, Unreachable
from kvorum.v1 import task_pb2

from .handlers.shared_parameters import OPTIONAL_TASK, TASK, TASK_OR_OK

log = logging.getLogger(__name__)

NAME = "wait"
WAIT_MAX_S = 3600
# Interval for checking that the client is still connected. Handlers are not notified of a disconnect.
POLL_INTERVAL_S = 10.0
RETRY_S = 1.0
# Allows for the round trip to the task's node.
_MARGIN_S = 5.0
PARAMETER: Schema = integer(
    "Seconds to wait for the task to finish; adds `task` (status and exitstatus) to the response",
    optional=True,
    minimum=0,
    maximum=WAIT_MAX_S,
)


def with_task_wait(row: Operation) -> Operation:
    """Add the `wait` parameter if the operation starts a task; otherwise return the operation unchanged."""
    if row.result not in (TASK, OPTIONAL_TASK, TASK_OR_OK):
        return row
    assert NAME not in row.parameters, f"{row.path} already has a {NAME} parameter"

    async def handle(call: Call) -> Value:
        # An `is_open` operation would treat `wait` as a guest config option.
        rest = {name: value for name, value in call.parameters.items() if name != NAME}
        upid = await row.handler(replace(call, parameters=rest))
        return await wait_for_task(call, str(upid)) if upid and upid != "OK" and call.integer(NAME) else upid

    return replace(row, handler=handle, parameters={**row.parameters, NAME: PARAMETER})


async def wait_for_task(call: Call, upid: str) -> TaskWaitResult:
    """Wait for a task and return its UPID and status.

    RPC errors are suppressed: the task has already started, and a client that got an error would start it again.
    """
    loop = asyncio.get_running_loop()
    until = loop.time() + call.integer(NAME)
    while (left_s := until - loop.time()) > 0 and not call.is_gone():
        asked_at, seconds = loop.time(), math.ceil(min(left_s, POLL_INTERVAL_S))
        try:
            answer = await call.agent.ask(
                task_pb2.WaitTaskRequest(upid=upid, timeout_seconds=seconds),
                timeout_s=seconds + _MARGIN_S,
            )
            return TaskWaitResult(upid, task_status(answer.task))
        except (Timeout, Unreachable):
            # Also covers an agent restart.
            await asyncio.sleep(min(asked_at + RETRY_S, until) - loop.time())
        except KvorumError as error:
            log.info("stopped waiting for task %s: %s", upid, error.message)
            break
    return TaskWaitResult(upid, {"status": "running"})
