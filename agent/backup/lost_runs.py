"""Reports the backups and job runs of a node that has gone offline, and may never return to report them itself.

Each running task has a record in `backup-results/running`.
"""

import asyncio
import hashlib
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress

import msgspec

from agent.guests.context import OperationContext
from agent.store.edit import load
from agent.tasks import TaskRunner
from kvorum.errors import KvorumError, NotFound

from . import results
from .report import Notify, report_interrupted
from .results import JOBS, Run, Status, path_of

log = logging.getLogger(__name__)

RUNNING = "backup-results/running"
# A node must be offline at two checks in a row, because a backup outlasts a restart of the store.
POLL_S = 30


class Record(msgspec.Struct, frozen=True, kw_only=True):
    version: int = 1
    node: str
    # The name can change while the task runs.
    node_uid: str
    task: str
    # For `report_interrupted`.
    arguments: dict[str, str]


def _path(upid: str) -> str:
    # A UPID can be too long for a file name.
    return path_of(RUNNING, hashlib.sha256(upid.encode()).hexdigest()[:16])


async def announce(context: OperationContext, upid: str, arguments: Mapping[str, str]) -> None:
    """Record that a task is running. The task does not depend on this."""
    record = Record(node=context.node(), node_uid=context.node_uid(), task=upid, arguments=dict(arguments))
    try:
        await context.store.write(_path(upid), msgspec.json.encode(record), parents=True, reason="start a backup task")
    except KvorumError as error:
        log.warning("cannot record the start of %s: %s", upid, error)


async def withdraw(context: OperationContext, upid: str) -> None:
    """Delete a task's record. If that fails, a later check of a `Watcher` deletes it."""
    with suppress(KvorumError):
        await context.store.delete(_path(upid), reason="end a backup task")


class Watcher:
    """Settles this node's stale records, and reports the tasks of the nodes whose UID `is_offline` accepts."""

    def __init__(
        self,
        context: OperationContext,
        notify: Notify,
        tasks: TaskRunner,
        is_offline: Callable[[str], Awaitable[bool]],
    ) -> None:
        self._host = context
        self._notify = notify
        self._tasks = tasks
        self._is_offline = is_offline
        # The paths of the records whose node was offline at the last check.
        self._suspects: set[str] = set()

    async def run(self) -> None:
        while True:
            await asyncio.sleep(POLL_S)
            try:
                await self.check()
            except KvorumError as error:
                log.debug("cannot check the running backups: %s", error)

    async def check(self) -> None:
        store = self._host.store
        earlier = self._suspects
        self._suspects = set()
        for path, record in (await self._records()).items():
            if record.node_uid == self._host.node_uid():
                if not self._tasks.is_running(record.task) and await self._record_failure(record):
                    await withdraw(self._host, record.task)
            # The read needs quorum. Without it, this node is the one that is offline.
            elif await self._is_offline(record.node_uid) and (await load(store, path, linearizable=True))[1]:
                self._suspects.add(path)
                if path in earlier:
                    # The record goes last, so that the next leader reports the task if this one crashes.
                    await report_interrupted(self._host, self._notify, record.arguments, offline_node=record.node)
                    await withdraw(self._host, record.task)

    async def _record_failure(self, record: Record) -> bool:
        """Store a job's failure that its task could not store. Return False if that is still impossible."""
        job = record.arguments["job"]
        if not (job and self._tasks.knows(record.task) and (error := self._tasks.get(record.task).error)):
            return True
        run = Run(float(record.arguments["time"]), Status.failed, error, record.task)
        return await results.record(self._host, path_of(JOBS, job), run)

    async def _records(self) -> dict[str, Record]:
        records = {}
        with suppress(NotFound):
            for entry in await self._host.store.list(RUNNING, with_content=True):
                with suppress(msgspec.DecodeError):
                    records[entry.path] = msgspec.json.decode(entry.content, type=Record)
        return records
