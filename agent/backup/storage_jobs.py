"""One node's part in a due run of a verification or copy job."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial

from agent.background import uninterrupted
from agent.guests.context import OperationContext
from agent.storage.driver import StorageOptions
from agent.tasks import TaskHandle, TaskRunner, UndoStep
from kvorum.config.backup import COPY_JOB
from kvorum.config.problems import Problem
from kvorum.errors import KvorumError, NotFound, TaskFailed

from . import lost_runs, results
from .copies import copy_backups
from .job_runs import reporter
from .jobs import DueRun, still_active
from .report import REPORT_INTERRUPTED
from .results import JOBS, Run, Status, path_of
from .verifications import verify_all


def runners(storages: list[StorageOptions], node: str, online: Mapping[str, bool]) -> list[str]:
    """Return the nodes that run a job: one for a shared storage, otherwise each that has all its storages."""
    able = [
        name
        for name, is_online in sorted(online.items())
        if is_online and node in ("", name) and all(not one.nodes or name in one.nodes for one in storages)
    ]
    return able[:1] if storages[0].is_shared else able


class StorageJobRunner:
    """Starts the tasks of due jobs. `online` returns whether each node that can run guests is online."""

    def __init__(
        self, context: OperationContext, tasks: TaskRunner, online: Callable[[], Awaitable[Mapping[str, bool]]]
    ) -> None:
        self._context, self._tasks, self._online = context, tasks, online
        self._latest: dict[str, str] = {}

    async def start(self, due: DueRun) -> str | None:
        """Start and return this node's task, if it has one. A run that cannot take place becomes a failed task."""
        online, status, problem = await self._online(), Status.failed, str(due.options)
        nodes = []
        if not isinstance(due.options, Problem):
            problem = "no node that has the job's storages is online"
            try:
                storages, keys = await self._context.storages(), ("storage", "target")
                found = [storages.options(due.options[key]) for key in keys if key in due.options]
                nodes = runners(found, due.options["node"], online)
            except NotFound as error:
                problem = error.message
        if self._context.node() not in (nodes or [reporter(online)]):
            return None
        if nodes and due.is_missed:
            status, problem = Status.skipped, "the run was missed: the node was down or had no quorum"
        elif nodes and self._is_running(due.job):
            if due.user:
                raise still_active(due)
            status, problem = Status.skipped, "the run was skipped: the previous one is still active"
        elif nodes:
            problem = ""
        task_type = "copybackups" if due.type == COPY_JOB else "verifybackups"
        upid = self._tasks.start(task_type, "", due.user or "root@pam", partial(self._run, due, problem, status))
        if not problem:
            self._latest[due.job] = upid
        return upid

    def _is_running(self, job: str) -> bool:
        return self._tasks.is_running(self._latest.get(job, ""))

    async def _run(self, due: DueRun, problem: str, failure: Status, handle: TaskHandle) -> None:
        handle.log(f"{due.type} job {due.job}")
        run = Run(due.time_s, Status.ok, task=handle.upid)
        try:
            if problem or isinstance(options := due.options, Problem):
                raise TaskFailed(problem)
            arguments = {"task": handle.upid, "job": due.job, "time": str(due.time_s)}
            handle.leave(UndoStep(kind=REPORT_INTERRUPTED, arguments=arguments))
            await lost_runs.announce(self._context, handle.upid, arguments)
            if due.type == COPY_JOB:
                await copy_backups(self._context, handle, options)
            else:
                days = options.number("outdated-after")
                await verify_all(self._context, handle, storage=options["storage"], archive="", outdated_days=days)
        except (Exception, asyncio.CancelledError) as error:
            cancelled = "the agent stopped during the run" if self._tasks.is_closing else "the task was cancelled"
            message = error.message if isinstance(error, KvorumError) else str(error) or cancelled
            run = Run(due.time_s, failure, message, handle.upid)
            raise
        finally:
            await uninterrupted(partial(self._finish, due.job, run))

    async def _finish(self, job: str, run: Run) -> None:
        if await results.record(self._context, path_of(JOBS, job), run):
            await lost_runs.withdraw(self._context, run.task)
