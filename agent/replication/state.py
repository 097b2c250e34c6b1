"""This node's replication state, in one local file per job and per replica. Losing it only causes an early run."""

import asyncio
import logging
import time
from pathlib import Path
from typing import Generic, TypeVar

import msgspec

from agent.tasks import TaskHandle, UndoStep, Waiting
from agent.tasks.record import Undo
from kvorum.node import write_atomically

log = logging.getLogger(__name__)

LOG_LINES_MAX = 200


class JobState(msgspec.Struct, kw_only=True):
    """The source's state of a job, for one target and ownership generation. Times are Unix times."""

    version: int = 1
    target: str = ""
    generation: int = 0
    last_try_s: float = 0.0
    last_sync_s: int = 0
    duration_s: float = 0.0
    sent_bytes: int = 0
    failures: int = 0
    error: str = ""
    notified_s: float = 0.0
    # The last run's log.
    log: list[str] = []
    # Steps that thaw or resume the guest if the agent dies while it takes the snapshot.
    undo: list[UndoStep] = []


class Receiving(msgspec.Struct, frozen=True):
    """A volume that must return to `base` if the run does not complete. `incoming` names the snapshots being received."""

    volid: str
    base: str
    incoming: tuple[str, ...]


class ReplicaState(msgspec.Struct, kw_only=True):
    """The target's state of a guest's replica."""

    version: int = 1
    # When the complete replica's snapshot was taken; 0 if there is none.
    time_s: int = 0
    # A migration sent the last snapshot after the guest had stopped, so nothing is missing.
    is_final: bool = False
    receiving: list[Receiving] = []


State = TypeVar("State", JobState, ReplicaState)


class StateFiles(Generic[State]):
    def __init__(self, directory: Path, kind: type[State]) -> None:
        self._directory = directory
        self.states: dict[str, State] = {}
        for path in directory.glob("*.json"):
            try:
                self.states[path.stem] = msgspec.json.decode(path.read_bytes(), type=kind)
            except (OSError, msgspec.DecodeError, UnicodeDecodeError) as error:
                log.warning("ignoring the replication state in %s: %s", path, error)

    def save_now(self, key: str, state: State) -> None:
        self.states[key] = state
        write_atomically(self._directory / f"{key}.json", msgspec.json.encode(state), mode=0o600)

    async def save(self, key: str, state: State) -> None:
        self.states[key] = state
        await asyncio.to_thread(
            write_atomically, self._directory / f"{key}.json", msgspec.json.encode(state), mode=0o600
        )

    def remove(self, key: str) -> None:
        self.states.pop(key, None)
        (self._directory / f"{key}.json").unlink(missing_ok=True)


class JobHandle:
    """A task handle that logs to a job's state, and also to `task` if the run belongs to one.

    Scheduled runs are not tasks, because they would displace the node's task history.
    """

    upid = ""

    def __init__(self, files: StateFiles[JobState], job_id: str, state: JobState, task: TaskHandle | None) -> None:
        self._files, self._job_id, self._state, self._task = files, job_id, state, task

    def _append(self, line: str) -> None:
        self._state.log = [*self._state.log[1 - LOG_LINES_MAX :], f"{time.strftime('%F %T')} {line}"]

    def log(self, line: str) -> None:
        self._append(line)
        if self._task is not None:
            self._task.log(line)

    def warn(self, line: str) -> None:
        self._append(f"warning: {line}")
        if self._task is not None:
            self._task.warn(line)

    def progress(self, fraction: float, phase: str = "") -> None:
        if self._task is not None:
            self._task.progress(fraction, phase)

    def waits(self, waiting: Waiting | None) -> None:
        """Do nothing: queues report to the current task directly."""

    def undo(self, callback: Undo, step: UndoStep | None = None) -> None:
        """Store the step. A run releases the guest itself after an ordinary failure, so the callback is not needed."""
        if step is not None:
            self._state.undo = [*self._state.undo, step]
            self._files.save_now(self._job_id, self._state)

    def withdraw(self, step: UndoStep) -> None:
        self._state.undo = [other for other in self._state.undo if other != step]
        self._files.save_now(self._job_id, self._state)

    def leave(self, step: UndoStep) -> None:
        self.undo(lambda: asyncio.sleep(0), step)

    def commit(self) -> None:
        if self._state.undo:
            self._state.undo = []
            self._files.save_now(self._job_id, self._state)
