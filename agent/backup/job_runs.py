"""One node's part in a due run of a backup job."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial

from agent.tasks import TaskHandle, TaskRunner
from kvorum.config.backup import SELECTORS, BackupOptions
from kvorum.config.problems import Problem
from kvorum.errors import KvorumError, NotFound, TaskFailed
from kvorum.ids import Vmid

from .defaults import load_defaults
from .jobs import DueRun, still_active
from .report import Report
from .results import Status
from .vzdump import BackupContext, BackupRun, selected_guests


@dataclass
class RunPlan:
    vmids: list[Vmid] = field(default_factory=list)
    has_config: bool = False
    errors: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    # Selected guests that no node will back up, with the reason.
    stranded: dict[Vmid, str] = field(default_factory=dict)

    @property
    def has_work(self) -> bool:
        return bool(self.vmids or self.has_config)


def reporter(online: Mapping[str, bool], node: str = "") -> str:
    """Return the one node that reports what no node can do: the job's own if possible, else the first that is online."""
    return node if online.get(node) else min((name for name, is_online in online.items() if is_online), default="")


def plan_run(options: BackupOptions, owners: Mapping[Vmid, str], online: Mapping[str, bool], here: str) -> RunPlan:
    """Decide what the node `here` backs up and reports. `owners` has the selected guests, and `online` all nodes."""
    node, plan = options["node"], RunPlan()
    covered = {vmid: owner for vmid, owner in owners.items() if node in ("", owner)}
    plan.vmids = [vmid for vmid, owner in covered.items() if owner == here]
    plan.has_config = options.flag("cluster-config") and node in ("", here)
    if here != reporter(online, node):
        return plan
    for vmid in map(Vmid, options.guests()):
        if vmid not in owners:
            plan.warnings.append(f"guest {vmid} does not exist")
        elif vmid not in covered:
            plan.warnings.append(f"guest {vmid} is on {owners[vmid]}, but the job runs only on {node}")
    plan.stranded = {vmid: f"node {owner} is offline" for vmid, owner in covered.items() if not online.get(owner)}
    if node and not online.get(node):
        plan.errors.append(f"node '{node}' {'is offline' if node in online else 'does not exist'}")
    elif not covered and any(options[key] not in ("", "0") for key in (*SELECTORS, "exclude")):
        (plan.warnings if plan.has_config else plan.errors).append("the job selects no guests")
    return plan


class JobRunner:
    """Starts the tasks of due jobs. `online` returns whether each node that can run guests is online."""

    def __init__(
        self, context: BackupContext, tasks: TaskRunner, online: Callable[[], Awaitable[Mapping[str, bool]]]
    ) -> None:
        self._context, self._tasks, self._online = context, tasks, online
        self._latest: dict[str, str] = {}

    async def start(self, due: DueRun) -> str | None:
        """Start and return this node's task, if it has anything to do or report. A skipped run becomes a failed task."""
        plan = await self._plan(due)
        if due.is_missed:
            when = f"{datetime.fromtimestamp(due.time_s).astimezone():%F %R}"
            if plan.has_work:
                self._skip(due, plan.vmids, f"the run of {when} was missed: the node was down or had no quorum")
        elif plan.has_work and self._is_running(due.job):
            if due.user:
                raise still_active(due)
            # The guests keep their results, because the previous run is still backing them up.
            guests = f" for {', '.join(map(str, plan.vmids))}" if plan.vmids else ""
            self._skip(due, [], f"the run was skipped{guests}: the previous one is still active")
        elif plan != RunPlan():
            work = partial(self._run, due, plan)
            upid = self._tasks.start("vzdump", "", due.user or "root@pam", work, vmids=[*plan.vmids, *plan.stranded])
            if plan.has_work:
                self._latest[due.job] = upid
            return upid
        return None

    async def _plan(self, due: DueRun) -> RunPlan:
        host, online = self._context.host, await self._online()
        error = str(due.options)
        if not isinstance(due.options, Problem):
            try:
                owners = {file.vmid: str(file.node) for file in await selected_guests(host, due.options)}
                return plan_run(due.options, owners, online, host.node())
            except NotFound as unknown_pool:
                error = unknown_pool.message
        return RunPlan(errors=[error] if reporter(online) == host.node() else [])

    def _is_running(self, job: str) -> bool:
        return self._tasks.is_running(self._latest.get(job, ""))

    def _report(self, due: DueRun, handle: TaskHandle, vmids: list[Vmid]) -> Report:
        handle.log(f"backup job {due.job}")
        storage = "" if isinstance(due.options, Problem) else due.options.get("storage", "")
        mailto = "" if isinstance(due.options, Problem) else due.options.mailto()
        context = self._context
        return Report(
            context.host, context.notify, handle.upid, [*vmids], due.job, due.time_s, storage=storage, mailto=mailto
        )

    def _skip(self, due: DueRun, vmids: list[Vmid], reason: str) -> None:
        async def work(handle: TaskHandle) -> None:
            (report := self._report(due, handle, vmids)).errors.append(reason)
            await report.finish(failure=Status.skipped)
            raise TaskFailed("; ".join(report.errors))

        self._tasks.start("vzdump", "", "root@pam", work, vmids=vmids)

    async def _run(self, due: DueRun, plan: RunPlan, handle: TaskHandle) -> None:
        report = self._report(due, handle, plan.vmids)
        report.errors += plan.errors
        for warning in plan.warnings:
            handle.warn(warning)
            report.warnings.append(warning)
        for vmid, reason in plan.stranded.items():
            report.errors.append(f"guest {vmid}: {reason}")
            await report.record_guest(vmid, Status.failed, reason)
        defaults = None
        try:
            defaults = await load_defaults(self._context.host) if plan.has_work else None
        except KvorumError as error:
            report.errors.append(error.message)
        if defaults and not isinstance(due.options, Problem):
            await BackupRun(self._context, handle, due.options, defaults, report).run()
            return
        await report.finish()
        if report.errors:
            raise TaskFailed("; ".join(report.errors))
