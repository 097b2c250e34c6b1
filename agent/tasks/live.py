"""The in-memory state of a running task: its record, log, undo stack and change notifications."""

import asyncio
import logging
import time
from collections.abc import Callable

import msgspec

from kvorum.errors import PASSING

from .files import MAX_LINE_CHARACTERS, MAX_LOG_BYTES, MAX_LOG_LINES, TaskFiles
from .outage import SHORT_OUTAGE_S, retrying
from .record import TaskRecord, TaskState, Undo, UndoStep, Waiting, last_line, utf8_safe, waiting_line

log = logging.getLogger(__name__)

UNDO_TIMEOUT_S = 60.0
LOG_IS_FULL = "the log is full: further output is discarded"


class LiveTask:
    def __init__(self, record: TaskRecord, files: TaskFiles, changed: Callable[[TaskRecord], None]) -> None:
        self.record = record
        self.lines: list[str] = []
        self.is_committed = False
        # Reasons to end as failed even if the body returns.
        self.failures: list[str] = []
        self.work: asyncio.Task[None] | None = None
        self._files = files
        self._changed = changed
        self._undo: list[tuple[Undo, UndoStep | None]] = []
        self._left: list[UndoStep] = []
        self._deferred: list[UndoStep] = []
        self._updated = asyncio.Event()
        self._bytes = 0
        self._is_full = False
        self._is_cancelled = False

    def cancel(self) -> None:
        """Cancel the task at most once, since a second cancellation would interrupt its cleanup."""
        if self.work is not None and not self._is_cancelled:
            self._is_cancelled = True
            self.work.cancel()

    def append_log(self, text: str) -> None:
        """Append text to the log, enforcing size limits so that a task cannot exhaust memory or disk."""
        if self._is_full or not self.record.is_running:
            return
        lines = [line[:MAX_LINE_CHARACTERS] for line in utf8_safe(text).splitlines() or [""]]
        for at, line in enumerate(lines):
            self._bytes += len(line.encode(errors="replace")) + 1
            if len(self.lines) + at >= MAX_LOG_LINES or self._bytes > MAX_LOG_BYTES:
                self._is_full = True
                lines = [*lines[:at], LOG_IS_FULL]
                break
        self._write(lines)

    def warn(self, text: str) -> None:
        self.record = msgspec.structs.replace(self.record, warnings=self.record.warnings + 1)
        self._changed(self.record)
        self.append_log(f"WARNING: {text}")

    def advance(self, fraction: float, phase: str) -> None:
        is_new_phase = bool(phase) and phase != self.record.phase
        self.record = self.record.advanced(fraction, phase)
        self._changed(self.record)
        if is_new_phase:
            self._files.save(self.record)
            self.append_log(phase)
        self._announce()

    def waits(self, waiting: Waiting | None) -> None:
        now_s = time.time()
        turn_time_s = self.record.turn_time_s if waiting is not None else now_s
        self.record = msgspec.structs.replace(self.record, waiting=waiting, turn_time_s=turn_time_s)
        self._changed(self.record)
        if waiting is not None:
            self.append_log(waiting_line(waiting, now_s=now_s))
        self._announce()

    def register(self, callback: Undo, step: UndoStep | None) -> None:
        self._undo.append((callback, step))
        if step is not None:
            self._keep_undo()

    def withdraw(self, step: UndoStep) -> None:
        self._undo = [(callback, other) for callback, other in self._undo if other != step]
        self._keep_undo()

    def leave(self, step: UndoStep) -> None:
        self._left.append(step)
        self._keep_undo()

    def commit(self) -> None:
        self.is_committed = True
        self._undo.clear()
        self._left.clear()
        self._keep_undo()

    async def roll_back(self) -> None:
        """Run the undo steps in reverse order, logging and skipping any that fail or time out.

        A stored step that an outage prevents stays in the record, for `TaskRunner.recover`.
        Steps registered with `leave` stay in the record, which keeps them only if the task was interrupted.
        """
        retry_until_s = time.monotonic() + SHORT_OUTAGE_S
        while self._undo:
            callback, step = self._undo.pop()
            try:
                async with asyncio.timeout(UNDO_TIMEOUT_S):
                    await retrying(self.append_log, callback, limit_s=retry_until_s - time.monotonic())
            except Exception as error:  # the remaining undo steps must still run
                log.warning("task %s: undo of %s failed: %s", self.record.upid, step or callback, error)
                cause = str(error) or type(error).__name__
                if step is not None and isinstance(error, PASSING):
                    self._deferred.insert(0, step)
                    self.append_log(f"cannot undo {step} yet, and will retry: {cause}")
                else:
                    self.append_log(f"cannot undo {step or 'a step'}: {cause}")
            self._keep_undo()

    def end(self, state: TaskState, error: str = "") -> None:
        record = self.record.ended(state, now_s=time.time(), error=error, deferred=self._deferred)
        # Write the status line even if the log is full, because clients look for it.
        self._write([last_line(state, utf8_safe(error), record.warnings)[:MAX_LINE_CHARACTERS]])
        self.record = record = msgspec.structs.replace(record, log_bytes=self._bytes)
        self._files.save(record)
        self._changed(record)
        self._announce()

    async def wait_for_change(self) -> None:
        """Wait for the next change to the log, progress or state."""
        await self._updated.wait()

    def _write(self, lines: list[str]) -> None:
        self.lines += lines
        self._files.append(self.record.upid, lines)
        self._announce()

    def _announce(self) -> None:
        """Wake all current waiters. Later ones wait for the next change."""
        self._updated.set()
        self._updated = asyncio.Event()

    def _keep_undo(self) -> None:
        steps = (*self._left, *(step for _, step in self._undo if step is not None), *self._deferred)
        self.record = msgspec.structs.replace(self.record, undo=steps)
        self._files.save(self.record)
        self._changed(self.record)
