"""Background work on snapshots: recovery of interrupted operations, and schedules."""

import asyncio
import logging
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import partial

from agent.guests.context import OperationContext
from agent.guests.inventory import GuestFile
from agent.tasks import TaskHandle
from agent.tasks.queue import TASK_QUEUE_TIMEOUT_S
from agent.tasks.runner import TaskRunner
from clusterfs import cluster_time
from kvorum.config import options, snapshots
from kvorum.errors import InvalidInput, KvorumError
from kvorum.ids import Vmid
from kvorum.upid import worker_type

from .create import SnapshotSpec, create_snapshot
from .delete import delete_snapshot, remove_snapshot
from .rollback import finish_rollback
from .schedule import Schedule, scheduled_name

log = logging.getLogger(__name__)

INTERVAL_S = 5.0
RETRY_S = 900.0
# Scheduled snapshots all fall due on the hour.
MAX_SCHEDULED_TASKS = 2


async def recover(context: OperationContext, handle: TaskHandle, vmid: Vmid) -> None:
    """Remove a guest's incomplete snapshots, and complete an interrupted rollback."""
    async with context.queue.queue_slot(vmid, "recover snapshots", timeout_s=TASK_QUEUE_TIMEOUT_S):
        handle.commit()
        file = await context.own(vmid)
        if file.config.get("lock") not in (None, *snapshots.LOCKS.values()):
            return
        file.require_valid()
        for name, state in sorted(snapshots.unfinished(file.config).items(), key=lambda one: one[1] != "rollback"):
            handle.log(f"recovering snapshot {name} from an interrupted {state}")
            if state == "rollback":
                await finish_rollback(context, handle, await context.own(vmid), name)
            else:
                await remove_snapshot(context, handle, await context.own(vmid), name)


async def run_schedule(context: OperationContext, handle: TaskHandle, vmid: Vmid) -> None:
    """Take a scheduled snapshot. Expired ones are deleted only after it has succeeded."""
    file = await context.own(vmid)
    schedule = Schedule.of(file.config)
    spec = SnapshotSpec(scheduled_name(int(time.time())), "Scheduled snapshot", schedule.with_ram, is_scheduled=True)
    await create_snapshot(context, handle, vmid, spec)
    for name in schedule.expired((await context.own(vmid)).config):
        await delete_snapshot(context, handle, vmid, name)


class Maintenance:
    def __init__(self, context: OperationContext, tasks: TaskRunner) -> None:
        self._host = context
        self._tasks = tasks
        # The latest task by guest and verb, to delay the retry of a failure.
        self._started: dict[tuple[Vmid, str], str] = {}

    async def run(self) -> None:
        while True:
            await asyncio.sleep(INTERVAL_S)
            try:
                await self.check(int(time.time()))
            except (KvorumError, OSError) as error:
                log.debug("cannot check snapshots: %s", error)

    async def check(self, now_s: int) -> None:
        """Start a task for each idle guest that needs one."""
        for file in await self._host.inventory.of_node(self._host.node()):
            for verb in _needed(file, now_s):
                if self._may_start(file.vmid, verb, now_s):
                    await self._host.own(file.vmid)  # without quorum the task would fail and delay its retry
                    work = partial(run_schedule if verb == "snapshot" else recover, self._host, vmid=file.vmid)
                    task_type = worker_type(file.kind.task_prefix, verb)
                    self._started[file.vmid, verb] = self._tasks.start(task_type, str(file.vmid), "root@pam", work)

    def _may_start(self, vmid: Vmid, verb: str, now_s: int) -> bool:
        unsettled = self._tasks.unsettled()
        own = [task for task in unsettled if task.upid in self._started.values()]
        # An interrupted task must first resume and thaw its guest.
        waiting = [*own, *(task for task in unsettled if not task.is_running)]
        if self._host.queue.holder(vmid) or any(task.id.subject == str(vmid) for task in waiting):
            return False
        if self._tasks.knows(upid := self._started.get((vmid, verb), "")):
            last = self._tasks.get(upid)
            if last.error and now_s - last.end_time_s < RETRY_S:
                return False
        return verb != "snapshot" or len(own) < MAX_SCHEDULED_TASKS


def _needed(file: GuestFile, now_s: int) -> Iterator[str]:
    """Yield the verbs of the tasks that the guest needs."""
    if "snapstate" not in file.text and "autosnapshot" not in file.text:
        return
    config = file.config
    if (states := snapshots.unfinished(config).values()) and config.get("lock") in (None, *snapshots.LOCKS.values()):
        yield "rollback" if "rollback" in states else "delsnapshot"
    # An invalid schedule is shown as a warning in the guest's status.
    with suppress(InvalidInput):
        if (
            "lock" not in config
            and cluster_time.is_clock_trusted()
            and not options.is_enabled(config, "template")
            and Schedule.of(config).is_due(config, now_s)
        ):
            yield "snapshot"
