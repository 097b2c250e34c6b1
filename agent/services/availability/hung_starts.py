"""Detection of guest starts that hang in the hypervisor, based on each agent's task list.

HA takes no action on such a guest and its status does not show the hang, because the start command is still pending.
"""

import logging
import time
from collections.abc import Mapping

from agent.context import AgentContext
from agent.guests.power import HANG_S
from agent.services.monitoring.task import TaskService
from kvorum.errors import KvorumError
from kvorum.ids import Vmid, node_resource
from kvorum.v1 import task_pb2

log = logging.getLogger(__name__)

START_TASKS = ("qmstart", "vzstart")
# Well above the number of concurrent starts on a node.
PAGE_SIZE = 500


class HungStarts:
    def __init__(self, context: AgentContext) -> None:
        self._tasks = TaskService(context)

    async def on(self, node: str) -> Mapping[Vmid, float]:
        """Return the Unix start time of each hung start on a node. Empty if the node does not respond promptly."""
        request = task_pb2.ListTasksRequest(
            node=node_resource(node), types=START_TASKS, running_only=True, page_size=PAGE_SIZE
        )
        try:
            tasks = (await self._tasks.ListTasks(request, None)).tasks
        except KvorumError as error:
            log.debug("cannot list start tasks on %s: %s", node, error.message)
            return {}
        found: dict[Vmid, float] = {}
        for task in tasks:
            # Time spent in the queue does not count as time in the hypervisor.
            began = max(task.start_time.ToMicroseconds(), task.turn_time.ToMicroseconds()) / 1e6
            if task.subject.isdigit() and not task.HasField("waiting") and time.time() - began >= HANG_S:
                vmid = Vmid(int(task.subject))
                found[vmid] = min(began, found.get(vmid, began))
        return found


async def no_hung_starts(_node: str) -> Mapping[Vmid, float]:
    return {}


def hang_cause(node: str, for_s: float) -> str:
    return f"the start has been pending in the hypervisor on {node} for {for_s:.0f} s; the guest may still start there"


def hang_remedy(node: str) -> str:
    return f"restore access to its storage, or force {node} to power off so that the guest starts elsewhere"
