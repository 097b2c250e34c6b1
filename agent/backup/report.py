"""The outcome of a backup task: its stored results and its notification."""

import logging
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field

from agent.guests.context import OperationContext
from agent.notifications.config import Entry
from agent.notifications.matching import Notification
from agent.notifications.sources import of_failed_task
from agent.notifications.transports import Sender, send
from agent.store.edit import load
from agent.tasks import UndoStep
from clusterfs import cluster_time
from kvorum.config.properties import split_list
from kvorum.errors import KvorumError
from kvorum.ids import Vmid, Volid

from . import results
from .results import GUESTS, JOBS, Run, Status, path_of

log = logging.getLogger(__name__)

REPORT_INTERRUPTED = "backup-report-interrupted"
Notify = Callable[[Notification], Awaitable[None]]


@dataclass
class Report:
    host: OperationContext
    notify: Notify
    upid: str
    # The guests that have no result yet.
    pending: list[Vmid]
    # Empty for a backup on request.
    job: str = ""
    time_s: float = field(default_factory=cluster_time.now)
    errors: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    written: list[Volid] = field(default_factory=list)
    # Empty if it is not known.
    storage: str = ""
    # Recipients of the option `mailto`, separated by commas.
    mailto: str = ""
    # Why they did not get the notification.
    mail_error: str = ""
    # The task's node, if it is not this one.
    node: str = ""
    # False if the job's result could not be stored.
    is_recorded: bool = True

    def recovery_step(self) -> UndoStep:
        """Return the step that reports the task if the agent stops before it has finished."""
        vmids = ",".join(map(str, self.pending))
        arguments = {"task": self.upid, "job": self.job, "time": str(self.time_s), "vmids": vmids}
        return UndoStep(
            kind=REPORT_INTERRUPTED, arguments={**arguments, "storage": self.storage, "mailto": self.mailto}
        )

    async def record_guest(self, vmid: Vmid, status: Status, message: str = "") -> None:
        run = Run(cluster_time.now(), status, message, self.upid, self.job, self.storage)
        await results.record(self.host, path_of(GUESTS, vmid), run)
        if vmid in self.pending:
            self.pending.remove(vmid)

    async def finish(self, *, notify_success: bool = False, failure: Status = Status.failed) -> None:
        """Notify and record the results. The last error is the reason for all guests that are still pending."""
        cause = self.errors[-1] if self.errors else ""
        if self.pending:
            self.errors.append(f"not backed up: {', '.join(map(str, self.pending))}")
        status = failure if self.errors else Status.warning if self.warnings else Status.ok
        # Notifications also work without quorum, so they come first.
        if notify_success or status is not Status.ok:
            await self.notify(notification := self._notification(status))
            await self._mail(notification)
        if self.job:
            run = Run(self.time_s, status, "; ".join([*self.errors, *self.warnings]), self.upid, storage=self.storage)
            self.is_recorded = await results.record(self.host, path_of(JOBS, self.job), run)
        for vmid in [*self.pending]:
            await self.record_guest(vmid, failure, cause)

    async def _mail(self, notification: Notification) -> None:
        if recipients := split_list(self.mailto):
            try:
                await send(Entry("sendmail", "mailto", {"mailto": recipients}), notification, Sender(self.host.node()))
            except (KvorumError, TimeoutError) as error:
                self.mail_error = f"cannot send mail to {', '.join(recipients)}: {str(error) or 'timed out'}"
                log.warning("%s", self.mail_error)

    def _notification(self, status: Status) -> Notification:
        node = self.node or self.host.node()
        severity, outcome = {
            Status.ok: ("info", "succeeded"),
            Status.warning: ("warning", "has warnings"),
            Status.skipped: ("error", "was skipped"),
            Status.failed: ("error", "failed"),
        }[status]
        return Notification(
            severity=severity,
            title=f"Backup {outcome} on {node}",
            message="\n".join([*self.errors, *self.warnings, *self.written, "", f"kvorum task log {self.upid}\n"]),
            time_s=time.time(),
            fields={"type": "vzdump", "hostname": node, "job-id": self.job},
        )


async def report_interrupted(
    context: OperationContext, notify: Notify, arguments: Mapping[str, str], *, offline_node: str = ""
) -> None:
    """Report a task that this node's agent did not finish, or one of `offline_node`.

    The run of a verification or copy job has no argument `vmids`.
    """
    cause = f"node {offline_node} went offline" if offline_node else "the agent stopped"
    if "vmids" not in arguments:
        run = Run(float(arguments["time"]), Status.failed, f"{cause} during the run", arguments["task"])
        # A node's own interrupted task notifies like any other.
        if offline_node:
            await notify(of_failed_task(run.task, offline_node, f"job {arguments['job']}: {run.message}", time.time()))
        await results.record(context, path_of(JOBS, arguments["job"]), run)
        return
    report = Report(context, notify, arguments["task"], [], arguments["job"], float(arguments["time"]))
    report.node = offline_node
    report.storage = arguments.get("storage", "")
    report.mailto = arguments.get("mailto", "")
    report.errors.append(f"{cause} during the backup")
    for vmid in map(int, filter(None, arguments["vmids"].split(","))):
        if results.decode((await load(context.store, path_of(GUESTS, vmid)))[0]).success_time_s < int(report.time_s):
            report.pending.append(Vmid(vmid))
    await report.finish()
