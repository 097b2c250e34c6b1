"""The handle that a task body uses to log, report progress and register undo steps."""

import asyncio
import logging
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING, Protocol

from kvorum.config.problems import Problem

from .record import Undo, UndoStep, Waiting

if TYPE_CHECKING:
    from .live import LiveTask


class TaskHandle(Protocol):
    """The interface passed to a task body. Tests can supply their own implementation."""

    @property
    def upid(self) -> str: ...

    def log(self, line: str) -> None:
        """Append one or more lines to the task log."""

    def warn(self, line: str) -> None:
        """Log a warning. A successful task then finishes with `WARNINGS: n` instead of `OK`."""

    def progress(self, fraction: float, phase: str = "") -> None:
        """Report progress from 0 to 1, or a negative value if unknown. A new phase is also logged."""

    def waits(self, waiting: Waiting | None) -> None:
        """Show what the task is waiting for in its status and log. Pass None when the wait is over."""

    def undo(self, callback: Undo, step: UndoStep | None = None) -> None:
        """Register a callback to run if the task fails or is cancelled.

        Callbacks run in reverse order. `step` is the persistent equivalent, which runs after an agent crash.
        """

    def withdraw(self, step: UndoStep) -> None:
        """Drop an undo step that the task has performed itself, since a repetition could undo another user's change."""

    def leave(self, step: UndoStep) -> None:
        """Persist a step that continues the task if the agent stops or crashes.

        The step is dropped when the task commits or finishes in any other way.
        """

    def commit(self) -> None:
        """Make the work so far permanent: drop its undo steps and reject cancellation from now on."""


_current: ContextVar[TaskHandle | None] = ContextVar("kvorum_task", default=None)
# The parameters of the current request that have no effect, separated by commas. Its task reports them.
unused_parameters: ContextVar[str] = ContextVar("kvorum_unused_parameters", default="")
_UNUSED_MAX = 20


def current_task() -> TaskHandle | None:
    """Return the handle of the current task, or None outside a task body."""
    return _current.get()


def warn(text: str) -> None:
    """Add a warning to the current task, or to the agent's log outside a task."""
    if handle := current_task():
        handle.warn(text)
    else:
        logging.getLogger(__name__).warning("%s", text)


def notice(text: str, handle: TaskHandle | None = None) -> None:
    """Log something harmless, such as a setting without effect, to `handle` or the current task.

    Unlike a warning it leaves the status `OK`, which is the only one that many clients count as success.
    """
    if handle := handle or current_task():
        handle.log(f"NOTICE: {text}")
    else:
        logging.getLogger(__name__).info("%s", text)


def report_problem(problem: Problem, handle: TaskHandle) -> None:
    """Log a config file's problem as a notice or a warning."""
    if problem.is_notice:
        notice(str(problem), handle)
    else:
        handle.warn(str(problem))


def fail(text: str) -> None:
    """Make the current task end as failed, without interrupting it or undoing its work."""
    if isinstance(handle := current_task(), LiveHandle):
        handle.fail(text)
    else:
        warn(text)


@asynccontextmanager
async def rolling_back(handle: TaskHandle) -> AsyncIterator[None]:
    """Roll the task back as soon as the block fails, rather than when its body ends.

    Inside a guest's queue slot, this keeps the next operation from seeing half-undone work.
    """
    try:
        yield
    except (Exception, asyncio.CancelledError):
        if isinstance(handle, LiveHandle):
            await handle.roll_back()
        raise


def run_as(handle: TaskHandle) -> None:
    """Set the current task's handle. No reset is needed because each task body has its own context."""
    _current.set(handle)
    for name in re.findall(r"[\w-]{1,40}", unused_parameters.get())[:_UNUSED_MAX]:
        notice(f"parameter {name} has no effect", handle)
    unused_parameters.set("")


class LiveHandle:
    """The TaskHandle of a task managed by the runner."""

    def __init__(self, task: "LiveTask") -> None:
        self._task = task

    @property
    def upid(self) -> str:
        return self._task.record.upid

    def log(self, line: str) -> None:
        self._task.append_log(line)

    def warn(self, line: str) -> None:
        self._task.warn(line)

    def fail(self, text: str) -> None:
        self._task.failures.append(text)
        self._task.append_log(f"ERROR: {text}")

    def progress(self, fraction: float, phase: str = "") -> None:
        self._task.advance(fraction, phase)

    def waits(self, waiting: Waiting | None) -> None:
        self._task.waits(waiting)

    def undo(self, callback: Undo, step: UndoStep | None = None) -> None:
        self._task.register(callback, step)

    def withdraw(self, step: UndoStep) -> None:
        self._task.withdraw(step)

    def leave(self, step: UndoStep) -> None:
        self._task.leave(step)

    def commit(self) -> None:
        self._task.commit()

    async def roll_back(self) -> None:
        """Run the rollback to completion, ignoring cancellation so that it is never left half done."""
        rolling = asyncio.ensure_future(self._task.roll_back())
        while not rolling.done():
            with suppress(asyncio.CancelledError):
                await asyncio.shield(rolling)
