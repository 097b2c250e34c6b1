"""Pure filters for task listings."""

from dataclasses import dataclass
from enum import StrEnum

from .record import TaskRecord, TaskState


class TaskOutcome(StrEnum):
    """A coarse task status for filtering. `unknown` means that it was running when its node became unreachable."""

    running = "running"
    ok = "ok"
    warnings = "warnings"
    error = "error"
    unknown = "unknown"


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskFilter:
    """Criteria for listing tasks. Empty or zero fields match everything.

    `since_s` and `until_s` are inclusive Unix time bounds on the start time. `user` matches a substring, as in Proxmox
    VE. `running_only` also includes tasks with pending recovery steps (see `TaskRecord.is_over`).
    """

    vmid: int = 0
    # Also match the tasks that cover the guest among others.
    include_jobs: bool = False
    types: frozenset[str] = frozenset()
    user: str = ""
    outcomes: frozenset[TaskOutcome] = frozenset()
    since_s: float = 0.0
    until_s: float = 0.0
    running_only: bool = False

    def takes(self, record: TaskRecord) -> bool:
        upid = record.id
        return (
            not (self.running_only and record.is_over)
            and (not self.vmid or upid.subject == str(self.vmid) or (self.include_jobs and self.vmid in record.vmids))
            and (not self.types or upid.type in self.types)
            and self.user in upid.user
            and (not self.outcomes or outcome(record) in self.outcomes)
            and self.since_s <= record.start_time_s
            and (not self.until_s or record.start_time_s <= self.until_s)
        )


def outcome(record: TaskRecord) -> TaskOutcome:
    match record.state:
        case TaskState.running:
            return TaskOutcome.running
        case TaskState.ok:
            return TaskOutcome.warnings if record.warnings else TaskOutcome.ok
        case TaskState.unknown:
            return TaskOutcome.unknown
        case _:
            return TaskOutcome.error
