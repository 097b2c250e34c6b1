"""The latest results of each job and guest, in `backup-results/jobs/ID.json` and `backup-results/guests/VMID.json`."""

from contextlib import suppress
from enum import StrEnum
from urllib.parse import quote

import msgspec

from agent.guests.context import OperationContext
from agent.store.edit import change
from agent.tasks import warn
from clusterfs import cluster_time
from kvorum.errors import KvorumError, NotFound

JOBS, GUESTS = "backup-results/jobs", "backup-results/guests"
_MESSAGE_MAX = 500
_CLOCK_SKEW_S = 3600


class Status(StrEnum):
    """In order of severity."""

    ok = "ok"
    warning = "warning"
    skipped = "skipped"
    failed = "failed"


class Run(msgspec.Struct, frozen=True):
    # For a job, the scheduled time, which is the same on all nodes.
    time_s: float
    status: Status
    message: str = ""
    task: str = ""
    # For a guest, the job that caused the run.
    job: str = ""
    # Empty if it is not known, as in results from before 0.4.0.
    storage: str = ""

    @property
    def is_success(self) -> bool:
        return self.status in (Status.ok, Status.warning)


class History(msgspec.Struct, frozen=True):
    version: int = 1
    # Newest first.
    runs: tuple[Run, ...] = ()

    @property
    def success_time_s(self) -> int:
        return next((int(run.time_s) for run in self.runs if run.is_success), 0)

    def with_run(self, new: Run, *, now_s: float) -> "History":
        """Add a result. If several nodes report the same run of a job, the most severe result counts."""
        # A result from before the clock was set back would hide all later ones.
        runs = {run.time_s: run for run in self.runs if run.time_s < now_s + _CLOCK_SKEW_S}
        runs[new.time_s] = max(runs.get(new.time_s, new), new, key=lambda run: [*Status].index(run.status))
        newest = sorted(runs.values(), key=lambda run: -run.time_s)
        # A slower node may still fail the latest success, so the one before it stays too.
        kept = {*newest[:3], *[run for run in newest if run.is_success][:2]}
        # Backups to other storages must not push out a failure.
        kept |= {run for run in {run.storage: run for run in reversed(newest)}.values() if run.storage}
        return History(runs=tuple(run for run in newest if run in kept))


def path_of(directory: str, name: str | int) -> str:
    return f"{directory}/{quote(str(name), safe='')}.json"


def decode(content: bytes) -> History:
    try:
        return msgspec.json.decode(content or b"{}", type=History)
    except msgspec.DecodeError:
        return History(runs=(Run(0, Status.warning, "the recorded result is unreadable"),))


async def record(context: OperationContext, path: str, run: Run) -> bool:
    """Store a result, and return whether that worked. A failure, as without quorum, is only a warning."""
    run = msgspec.structs.replace(run, message=run.message.encode(errors="replace").decode()[:_MESSAGE_MAX])

    def edit(content: bytes) -> tuple[None, bytes]:
        return None, msgspec.json.encode(decode(content).with_run(run, now_s=cluster_time.now()))

    try:
        await change(context.store, path, edit, reason="record a backup result")
    except KvorumError as error:
        warn(f"cannot record the result in {path}: {error.message}")
        return False
    return True


async def load_all(context: OperationContext, directory: str) -> dict[str, History]:
    """Return the histories by path."""
    with suppress(NotFound):
        return {entry.path: decode(entry.content) for entry in await context.store.list(directory, with_content=True)}
    return {}
