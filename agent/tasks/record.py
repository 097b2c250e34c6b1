"""The persistent task record and its state transitions. Pure.

A task finishes only once; later progress updates and results are ignored.
"""

from collections.abc import Awaitable, Callable, Sequence
from enum import StrEnum

import msgspec

from kvorum.upid import Upid

CANCELLED = "cancelled by user"
AGENT_DIED = "the agent ended while the task ran"
# The kind of step left by a task that restarts the agent. The task stays running until the next agent ends it as OK.
AGENT_RESTART = "agent-restart"
# In characters, so that a list of 1,000 tasks fits in one message.
MAX_ERROR = 1000

Undo = Callable[[], Awaitable[None]]


class TaskState(StrEnum):
    running = "running"
    ok = "ok"
    failed = "failed"
    cancelled = "cancelled"
    interrupted = "interrupted"
    # A remote task that was running when its node became unreachable. Never stored on disk.
    unknown = "unknown"


class UndoStep(msgspec.Struct, frozen=True, kw_only=True):
    """A persistent recovery action for an interrupted task, run after a restart. `kind` selects its handler."""

    kind: str
    arguments: dict[str, str] = {}

    def __str__(self) -> str:
        # A value with a line break is a whole file, which may hold secrets.
        shown = (f"{key}={value}" for key, value in self.arguments.items() if "\n" not in value)
        return " ".join((self.kind, *shown))


class Waiting(msgspec.Struct, frozen=True, kw_only=True):
    """A task's queue status. `place` is its position (1 is next), and `deadline_s` is its timeout in Unix time."""

    subject: str
    place: int
    busy_with: str
    deadline_s: float


class TaskRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The stored state of a task.

    Times are Unix timestamps. `progress` is 0 to 1, or negative if unknown. `warnings` counts the logged warnings.
    """

    upid: str
    state: TaskState = TaskState.running
    error: str = ""
    start_time_s: float = 0.0
    end_time_s: float = 0.0
    progress: float = -1.0
    phase: str = ""
    warnings: int = 0
    log_bytes: int = 0
    waiting: Waiting | None = None
    # When the task's last queue wait ended; 0 if it never waited.
    turn_time_s: float = 0.0
    # Digests of the idempotency key and of the request; see `idempotency`.
    key: str = ""
    request: str = ""
    # The ID of the originating request, as shown in logs.
    request_id: str = ""
    # The guests of a task that covers several, such as a backup job.
    vmids: tuple[int, ...] = ()
    # In registration order; executed in reverse.
    undo: tuple[UndoStep, ...] = ()

    @property
    def id(self) -> Upid:
        return Upid.parse(self.upid)

    @property
    def is_running(self) -> bool:
        return self.state is TaskState.running

    @property
    def exit_status(self) -> str:
        """Return the Proxmox VE exit status: `OK`, `WARNINGS: n` or the error. Empty while the task is running."""
        return "" if self.is_running else exit_status(self.state, self.error, self.warnings)

    @property
    def is_over(self) -> bool:
        """Return whether the task has finished and has no pending recovery steps."""
        return not self.is_running and not self.undo

    @property
    def awaits_restart(self) -> bool:
        return self.is_running and any(step.kind == AGENT_RESTART for step in self.undo)

    def advanced(self, fraction: float, phase: str) -> "TaskRecord":
        """Return the record with new progress, capped at 1; negative means unknown. An empty phase is ignored."""
        if not self.is_running:
            return self
        progress = -1.0 if fraction < 0 else min(fraction, 1.0)
        return msgspec.structs.replace(self, progress=progress, phase=utf8_safe(phase) or self.phase)

    def ended(
        self, state: TaskState, *, now_s: float, error: str = "", deferred: Sequence[UndoStep] = ()
    ) -> "TaskRecord":
        """Return the finished record, with `error` collapsed to one line.

        An interrupted task keeps all its undo steps for recovery, and any other only the `deferred` ones.
        """
        assert state is not TaskState.running, "running is not a final task state"
        if not self.is_running:
            return self
        return msgspec.structs.replace(
            self,
            state=state,
            error=" ".join(utf8_safe(error).split())[:MAX_ERROR],
            end_time_s=now_s,
            waiting=None,
            progress=1.0 if state is TaskState.ok else self.progress,
            undo=self.undo if state is TaskState.interrupted else tuple(deferred),
        )

    def undone(self, done: UndoStep) -> "TaskRecord":
        """Return the record without an undo step."""
        return msgspec.structs.replace(self, undo=tuple(step for step in self.undo if step != done))


def utf8_safe(text: str) -> str:
    """Replace characters that cannot be encoded as UTF-8. They can come from file names in error messages."""
    return text.encode(errors="replace").decode()


def exit_status(state: TaskState, error: str = "", warnings: int = 0) -> str:
    match state:
        case TaskState.ok:
            return f"WARNINGS: {warnings}" if warnings else "OK"
        case TaskState.cancelled:
            return CANCELLED
        case TaskState.interrupted:
            return f"interrupted: {error or AGENT_DIED}"
        case TaskState.unknown:
            return "unknown"
        case _:
            return error or "unexpected status"


def waiting_line(waiting: Waiting, *, now_s: float) -> str:
    left_s = max(0.0, waiting.deadline_s - now_s)
    return (
        f"waiting for {waiting.subject} (busy with {waiting.busy_with}): queue position {waiting.place}, timeout in "
        f"{left_s:.0f} s"
    )


def last_line(state: TaskState, error: str = "", warnings: int = 0) -> str:
    """Return the final task log line in Proxmox VE's format."""
    status = exit_status(state, " ".join(error.split()), warnings)
    return f"TASK {status}" if state is TaskState.ok else f"TASK ERROR: {status}"


def from_log(upid: str, lines: Sequence[str], *, end_time_s: float) -> TaskRecord:
    """Rebuild a lost task record from its UPID and last log line, for example after a host crash.

    Without a final status line the state is `running`, and the caller must mark the task as interrupted.
    """
    record = TaskRecord(upid=upid, start_time_s=float(Upid.parse(upid).start_time_s))
    last = lines[-1] if lines else ""
    if last == "TASK OK":
        return record.ended(TaskState.ok, now_s=end_time_s)
    if last.startswith("TASK WARNINGS: ") and last[15:].isdecimal() and len(last) < 30:
        return msgspec.structs.replace(record, warnings=int(last[15:])).ended(TaskState.ok, now_s=end_time_s)
    if last.startswith("TASK ERROR: "):
        state = TaskState.cancelled if last == last_line(TaskState.cancelled) else TaskState.failed
        return record.ended(state, now_s=end_time_s, error=last[12:])
    return record


class RetentionLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Task history retention limits; the first one reached applies. `bytes` is the total log size."""

    tasks: int = 1000
    age_s: float = 90 * 86400.0
    bytes: int = 256 << 20


def tasks_to_prune(records: Sequence[TaskRecord], limits: RetentionLimits, *, now_s: float) -> list[TaskRecord]:
    """Return the tasks to prune, oldest first.

    Running tasks and those with pending undo steps count towards the limits but are never pruned.
    """
    over = sorted((record for record in records if record.is_over), key=lambda record: (record.end_time_s, record.upid))
    count, size = len(records), sum(record.log_bytes for record in records)
    gone = []
    for record in over:
        if count <= limits.tasks and size <= limits.bytes and now_s - record.end_time_s <= limits.age_s:
            break
        gone.append(record)
        count, size = count - 1, size - record.log_bytes
    return gone
