"""The task runner, which gives background work a UPID, log, progress, stored result and rollback.

A task body is a coroutine function that takes a `TaskHandle` and succeeds by returning. If it raises or is cancelled,
its undo steps run in reverse order. Tasks run inside the agent process. At shutdown they are rolled back and marked as
interrupted; after a crash, the restarted agent does the same from their records (`recover`).
"""

import asyncio
import logging
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import msgspec

from clusterfs import cluster_time
from kvorum import logs
from kvorum._internal import dry_run
from kvorum.errors import KvorumError, NoQuorum, NotFound, OutcomeUnknown, Refused, Timeout
from kvorum.ids import NodeName
from kvorum.upid import WORKER_TYPES, Upid, subject_of

from .files import TaskFiles
from .handle import LiveHandle, TaskHandle, run_as
from .idempotency import IdempotencyKey
from .live import UNDO_TIMEOUT_S, LiveTask
from .record import AGENT_DIED, CANCELLED, RetentionLimits, TaskRecord, TaskState, UndoStep, last_line, tasks_to_prune

log = logging.getLogger(__name__)

_CLOSE_TIMEOUT_S = 10.0
_HUNG_TASK_WAIT_S = 3.0
_HOUSEKEEPING_S = 3600.0

Body = Callable[[TaskHandle], Awaitable[None]]
UndoHandler = Callable[[Mapping[str, str]], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class LogUpdate:
    """A task update: a log line numbered from 1, or a status change if `number` is 0."""

    number: int
    text: str
    task: TaskRecord


@dataclass(frozen=True, slots=True)
class LogPage:
    """A page of log lines, numbered from 1, and the log's total line count."""

    lines: tuple[tuple[int, str], ...]
    total: int


class TaskRunner:
    """The manager of this node's tasks. `node` may be a callable, since the name is set on joining a cluster."""

    def __init__(
        self, node: str | Callable[[], str], directory: Path, *, limits: RetentionLimits | None = None
    ) -> None:
        self._node = node if callable(node) else lambda: node
        self._files = TaskFiles(directory)
        self._limits = limits or RetentionLimits()
        self._live: dict[str, LiveTask] = {}
        self._last_tick = 0
        self._is_closing = False
        self._updated = asyncio.Event()
        # Incremented whenever a task starts or finishes.
        self.changes = 0
        self._records = {record.upid: record for record in self._files.load_all()}
        for record in [record for record in self._records.values() if record.is_running]:
            self._interrupt(record)
        self._prune()

    def start(
        self,
        task_type: str,
        subject: str,
        user: str,
        body: Body,
        *,
        idempotency_key: IdempotencyKey | None = None,
        vmids: Iterable[int] = (),
    ) -> str:
        """Start a task in the background and return its UPID. Raises Refused while the agent is shutting down.

        Characters in `subject` that are invalid in a UPID are replaced. `idempotency_key` is the request's idempotency key.
        """
        assert task_type in WORKER_TYPES, f"unknown task type {task_type}; see kvorum.upid"
        dry_run.stop_before()
        if self._is_closing:
            raise Refused("the agent is shutting down", remedy="try again in a few seconds")
        now_s = time.time()
        upid = str(
            Upid(
                node=NodeName(self._node()),
                pid=os.getpid(),
                pstart=self._tick(),
                start_time_s=int(now_s),
                type=task_type,
                subject=subject_of(subject),
                user=user,
            )
        )
        Upid.parse(upid)
        record = TaskRecord(upid=upid, start_time_s=now_s, request_id=logs.request_id(), vmids=tuple(vmids))
        if idempotency_key is not None:
            record = msgspec.structs.replace(record, key=idempotency_key.key, request=idempotency_key.request)
        self._files.save(record)
        self._changed(record)
        self._announce()
        task = self._live[upid] = LiveTask(record, self._files, self._changed)
        task.work = asyncio.create_task(self._run(task, body), name=upid)
        task.work.add_done_callback(lambda _: self._finish_unstarted(task))
        log.info("task %s started", upid)
        return upid

    @property
    def is_closing(self) -> bool:
        """True once the agent is shutting down, which cancels the running tasks."""
        return self._is_closing

    def get(self, upid: str) -> TaskRecord:
        """Return a task's record. Raises NotFound, or InvalidInput for a malformed UPID."""
        Upid.parse(upid)
        record = self._records.get(upid)
        if record is None:
            raise NotFound(
                f"there is no task {upid}", remedy="old tasks are removed from the history; see 'kvorum task list'"
            )
        return record

    def knows(self, upid: str) -> bool:
        """Return whether this node has the task's record, even if the UPID contains a former node name."""
        return upid in self._records

    def newest_first(self) -> list[TaskRecord]:
        """Return all retained task records, newest first."""
        return sorted(self._records.values(), key=lambda record: (record.start_time_s, record.upid), reverse=True)

    async def wait_for_change(self) -> None:
        """Wait until any task starts or finishes."""
        await self._updated.wait()

    def running(self, subject: str) -> list[TaskRecord]:
        """Return the running tasks for `subject`."""
        return [task.record for task in self._live.values() if task.record.id.subject == subject]

    def is_running(self, upid: str) -> bool:
        return upid in self._live and self._live[upid].record.is_running

    async def wait(self, upid: str, *, timeout_s: float) -> TaskRecord:
        """Wait for a task to finish and return its record. Raises Timeout after `timeout_s`."""
        record = self.get(upid)
        task = self._live.get(upid)
        if task is None or task.work is None:
            return record
        await asyncio.wait([task.work], timeout=timeout_s)
        record = self.get(upid)
        if record.is_running:
            raise Timeout(f"task {upid} is still running after {timeout_s:g} s", remedy="wait longer, or cancel it")
        return record

    def cancel(self, upid: str) -> None:
        """Request cancellation and rollback without waiting. Does nothing if the task has finished.

        Raises Refused if the task has already committed.
        """
        self.get(upid)
        task = self._live.get(upid)
        if task is None or task.work is None:
            return
        if task.is_committed:
            raise Refused(f"task {upid} can no longer be cancelled", remedy="wait for it to finish")
        log.info("task %s: cancellation requested", upid)
        task.cancel()

    async def follow(self, upid: str, *, from_line: int = 1, is_live: bool = True) -> AsyncIterator[LogUpdate]:
        """Yield log lines starting at `from_line`. With `is_live`, stream lines and progress until the task ends."""
        record = self.get(upid)
        number = max(from_line, 1)
        while True:
            task = self._live.get(upid)
            lines = task.lines if task is not None else await asyncio.to_thread(self._files.lines, upid)
            for text in lines[number - 1 :]:
                yield LogUpdate(number, text, self._records.get(upid, record))
                number += 1
            if task is None or not is_live:
                break
            if number > len(task.lines) and task.record.is_running:
                yield LogUpdate(0, "", task.record)
                if number > len(task.lines) and task.record.is_running:
                    await task.wait_for_change()
            elif not task.record.is_running and number > len(task.lines):
                break
        yield LogUpdate(0, "", self._records.get(upid, record))

    async def log_page(self, upid: str, *, start: int = 0, limit: int) -> LogPage:
        """Return up to `limit` log lines, skipping the first `start`. Raises NotFound."""
        self.get(upid)
        task = self._live.get(upid)
        lines = task.lines if task is not None else await asyncio.to_thread(self._files.lines, upid)
        page = enumerate(lines[start : start + limit], start=start + 1)
        return LogPage(tuple(page), len(lines))

    async def look_after(self) -> None:
        """Store pending records and prune the task history periodically until cancelled."""
        while True:
            await asyncio.sleep(_HOUSEKEEPING_S)
            self._files.save_pending()
            self._prune()

    async def recover(self, performers: Mapping[str, UndoHandler], *, apart: Collection[str] = ()) -> None:
        """Run the stored undo steps of interrupted tasks, and those that an outage has deferred.

        Call when the node is ready. Steps that fail for lack of quorum stay pending, and kinds in `apart` are left for
        `outlast`.
        """
        for record in self._left_behind():
            for step in reversed(record.undo):
                if step.kind not in apart:
                    with suppress(NoQuorum, OutcomeUnknown):
                        await self._perform(record, step, performers.get(step.kind))
                        self._undone(record.upid, step)

    def pending_kinds(self) -> set[str]:
        """Return the kinds of the undo steps that finished tasks still have."""
        return {step.kind for record in self._left_behind() for step in record.undo}

    async def outlast(self, kind: str, performer: UndoHandler) -> None:
        """Run all stored recovery steps of one kind concurrently and without a timeout.

        A task stays pending (`TaskRecord.is_over` is false) until its step completes, even across restarts. `performer`
        must not raise.
        """

        async def one(record: TaskRecord, step: UndoStep) -> None:
            await performer(step.arguments)
            self._files.append(record.upid, [f"done after the agent's restart: {step}"])
            self._undone(record.upid, step)

        async with asyncio.TaskGroup() as group:
            for record in self._left_behind():
                for step in record.undo:
                    if step.kind == kind:
                        group.create_task(one(record, step))

    async def close(self, *, timeout_s: float = _CLOSE_TIMEOUT_S, outlasting: str = "") -> None:
        """Cancel uncommitted tasks and wait up to `timeout_s` for all tasks to finish.

        Tasks with an undo step of kind `outlasting` may hang, so they get only a short wait and are recovered after the
        restart.
        """
        self._is_closing = True
        by_timeout: dict[float, list[asyncio.Task[None]]] = {}
        for task in list(self._live.values()):
            assert task.work is not None
            if task.record.awaits_restart:
                continue
            may_hang = any(step.kind == outlasting for step in task.record.undo)
            by_timeout.setdefault(min(_HUNG_TASK_WAIT_S, timeout_s) if may_hang else timeout_s, []).append(task.work)
            if not task.is_committed:
                task.cancel()
        await asyncio.gather(*(asyncio.wait(works, timeout=seconds) for seconds, works in by_timeout.items()))
        self._files.save_pending()

    def unsettled(self) -> list[TaskRecord]:
        """Return the tasks that would need recovery after a crash: running ones and those with pending steps."""
        return [record for record in self._records.values() if not (record.is_over or record.awaits_restart)]

    async def _run(self, task: LiveTask, body: Body) -> None:
        state, error = TaskState.ok, ""
        handle = LiveHandle(task)
        try:
            run_as(handle)
            await body(handle)
        except asyncio.CancelledError:
            state, error = self._cancelled()
        except KvorumError as problem:
            state, error = TaskState.failed, _format_error(problem)
        except Exception as problem:  # a bug in one task must not crash the agent
            log.exception("task %s: unexpected error", task.record.upid)
            state, error = TaskState.failed, f"unexpected error: {str(problem) or type(problem).__name__}"
        try:
            if state is not TaskState.ok:
                await handle.roll_back()
        finally:
            if task.failures and state in (TaskState.ok, TaskState.failed):
                state, error = TaskState.failed, "; ".join(filter(None, (*task.failures, error)))
            self._end(task, state, error)

    def _end(self, task: LiveTask, state: TaskState, error: str) -> None:
        if state is TaskState.interrupted and task.record.awaits_restart:
            return
        task.end(state, error)
        self._live.pop(task.record.upid, None)
        self._prune()
        self._announce()
        log.info("task %s ended: %s%s", task.record.upid, state, f" ({error})" if error else "")

    def _finish_unstarted(self, task: LiveTask) -> None:
        """Finish a task that was cancelled before `_run` started, which would otherwise stay `running`."""
        if task.record.is_running:
            self._end(task, *self._cancelled())

    def _cancelled(self) -> tuple[TaskState, str]:
        if self._is_closing:
            return TaskState.interrupted, "the agent was stopped"
        return TaskState.cancelled, CANCELLED

    def _left_behind(self) -> list[TaskRecord]:
        return [record for record in self._records.values() if not record.is_running and not record.is_over]

    def _undone(self, upid: str, step: UndoStep) -> None:
        record = self._records.get(upid)
        if record is not None:  # the record may have been pruned
            self._records[upid] = record.undone(step)
            self._files.save(self._records[upid])

    async def _perform(self, record: TaskRecord, step: UndoStep, performer: UndoHandler | None) -> None:
        if performer is None:
            self._files.append(record.upid, [f"cannot undo {step}: no handler for this step"])
            log.warning("task %s: no handler for undo step '%s'", record.upid, step)
            return
        try:
            async with asyncio.timeout(UNDO_TIMEOUT_S):
                await performer(step.arguments)
            event = "the agent's restart" if record.state is TaskState.interrupted else "the outage"
            self._files.append(record.upid, [f"undone after {event}: {step}"])
        except (NoQuorum, OutcomeUnknown):
            raise
        except Exception as error:  # the next step must still be tried
            log.warning("task %s: undo of '%s' failed: %s", record.upid, step, error)
            self._files.append(record.upid, [f"cannot undo {step}: {str(error) or type(error).__name__}"])

    def _interrupt(self, record: TaskRecord) -> None:
        """End a task that was running when the previous agent exited."""
        state, error = (TaskState.ok, "") if record.awaits_restart else (TaskState.interrupted, AGENT_DIED)
        ended = record.ended(state, now_s=time.time(), error=error)
        self._files.append(record.upid, [last_line(ended.state, ended.error)])
        ended = msgspec.structs.replace(ended, log_bytes=self._files.log_bytes(record.upid))
        self._files.save(ended)
        self._records[record.upid] = ended
        if error:
            log.warning("task %s: interrupted by an agent restart", record.upid)

    def _tick(self) -> int:
        """Return centiseconds since boot, strictly increasing so that tasks in the same second get unique UPIDs."""
        self._last_tick = max(self._last_tick + 1, int(time.clock_gettime(time.CLOCK_BOOTTIME) * 100))
        return self._last_tick

    def _changed(self, record: TaskRecord) -> None:
        self._records[record.upid] = record

    def _announce(self) -> None:
        """Wake all current waiters. Later ones wait for the next change."""
        self.changes += 1
        self._updated.set()
        self._updated = asyncio.Event()

    def _prune(self) -> None:
        now_s = time.time() if cluster_time.is_clock_trusted() else 0.0
        for record in tasks_to_prune(list(self._records.values()), self._limits, now_s=now_s):
            self._files.remove(record.upid)
            del self._records[record.upid]


def _format_error(error: KvorumError) -> str:
    return f"{error.message}; {error.remedy}" if error.remedy else error.message
