"""Reports the backup tasks of a node that has gone offline, and may never return to report them itself.

Each running task has a record in `backup-results/running`.
"""

import asyncio
import hashlib
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

import msgspec

from agent.guests.context import OperationContext
from agent.store.edit import load
from agent.tasks import TaskRunner
from kvorum.errors import KvorumError, NotFound

from .report import Notify, Report, report_interrupted
from .results import path_of

log = logging.getLogger(__name__)

RUNNING = "backup-results/running"
# A node must be offline at two checks in a row, because a backup outlasts a restart of the store.
POLL_S = 30


class Record(msgspec.Struct, frozen=True, kw_only=True):
    version: int = 1
    node: str
    task: str
    # For `report_interrupted`.
    arguments: dict[str, str]


def _path(report: Report) -> str:
    # A UPID can be too long for a file name.
    return path_of(RUNNING, hashlib.sha256(report.upid.encode()).hexdigest()[:16])


async def announce(report: Report) -> None:
    """Record that a task is running. The backup does not depend on this."""
    record = Record(node=report.host.node(), task=report.upid, arguments=dict(report.recovery_step().arguments))
    try:
        await report.host.store.write(_path(report), msgspec.json.encode(record), parents=True, reason="start a backup")
    except KvorumError as error:
        log.warning("cannot record the start of %s: %s", report.upid, error)


async def withdraw(report: Report) -> None:
    """Delete a task's record. If that fails, the node's `Watcher` deletes it later."""
    with suppress(KvorumError):
        await report.host.store.delete(_path(report), reason="end a backup")


class Watcher:
    """Deletes this node's stale records, and reports the tasks of the nodes that `is_offline` finds."""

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
            if record.node == self._host.node():
                if not self._tasks.is_running(record.task):
                    await store.delete(path, reason="end a backup")
            # The read needs quorum. Without it, this node is the one that is offline.
            elif await self._is_offline(record.node) and (await load(store, path, linearizable=True))[1]:
                self._suspects.add(path)
                if path in earlier:
                    await self._report(path, record)

    async def _records(self) -> dict[str, Record]:
        records = {}
        with suppress(NotFound):
            for entry in await self._host.store.list(RUNNING, with_content=True):
                with suppress(msgspec.DecodeError):
                    records[entry.path] = msgspec.json.decode(entry.content, type=Record)
        return records

    async def _report(self, path: str, record: Record) -> None:
        try:
            await self._host.store.delete(path, reason="report a lost backup")
        except NotFound:
            return
        await report_interrupted(self._host, self._notify, record.arguments, offline_node=record.node)
