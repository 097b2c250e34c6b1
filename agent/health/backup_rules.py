"""Decides which backups have failed or are overdue. Only guests that an enabled job selects are judged. Pure."""

import math
from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from itertools import groupby, takewhile

from agent.backup.results import History, Run
from kvorum.config.calendar import Schedule

from .model import CLUSTER, Finding, Notify, Severity, guest_label, sentence

# A run is overdue when the one after it is due, but within these limits after its own time.
GRACE_MIN_S, GRACE_MAX_S = 3600, 86_400
# A history has at least this many of the newest runs.
_RUNS_KEPT = 3


@dataclass(frozen=True, slots=True)
class Job:
    id: str
    schedule: Schedule
    vmids: Sequence[int]
    history: History
    # Empty for the default storage.
    storage: str = ""


@dataclass(frozen=True, slots=True)
class Guest:
    kind: str
    history: History
    # When it was first seen in a job. This takes the place of a last backup that the schedule did not cause.
    selected_s: float


def utc(time_s: float) -> str:
    return f"{datetime.fromtimestamp(time_s, UTC):%F %R} UTC"


def overdue_at(schedule: Schedule, last_s: float) -> float:
    """Return when work that last succeeded at `last_s` becomes overdue."""
    if (due_s := schedule.next_after(last_s)) is None:
        return math.inf
    return min(max(schedule.next_after(due_s) or math.inf, due_s + GRACE_MIN_S), due_s + GRACE_MAX_S)


def assess(jobs: Sequence[Job], guests: Mapping[int, Guest], now_s: float) -> tuple[list[Finding], float]:
    """Return the problems, and the Unix time at which the next backup becomes overdue."""
    selecting: dict[int, list[Job]] = {}
    for job in jobs:
        for vmid in job.vmids:
            selecting.setdefault(vmid, []).append(job)
    failures = {vmid: _open_failures(guest.history, selecting.get(vmid, ())) for vmid, guest in guests.items()}
    found = {vmid: _failed_guest(vmid, guests[vmid], runs) for vmid, runs in failures.items() if runs}
    next_s = math.inf
    for job in jobs:
        starts = sorted((_counted_from(guests[vmid], job), vmid) for vmid in job.vmids if vmid not in found)
        # Bisection, because evaluating a schedule for each of thousands of guests takes seconds.
        deadline = partial(overdue_at, job.schedule)
        late = bisect_left([start_s for start_s, _ in starts], now_s, key=deadline)
        found |= {vmid: _overdue(vmid, guests[vmid], job) for _, vmid in starts[:late]}
        if late < len(starts):
            next_s = min(next_s, deadline(starts[late][0]))
    return [*found.values(), *filter(None, (_failed_job(job, guests, failures) for job in jobs))], next_s


def figures(guests: Mapping[int, Guest], total: int) -> dict[str, int]:
    """Summarise the selected guests. `total` counts all guests."""
    times = [guest.history.success_time_s for guest in guests.values()]
    return {
        "backup_guests": len(guests),
        "backup_unselected_guests": total - len(guests),
        "backup_missing_guests": times.count(0),
        "backup_oldest_time": min(filter(None, times), default=0),
    }


def _counted_from(guest: Guest, job: Job) -> float:
    success_s = guest.history.success_time_s
    return success_s if success_s and job.history.runs else max(success_s, guest.selected_s)


def _failures(history: History) -> list[Run]:
    """Return the runs since the last success, newest first."""
    return [*takewhile(lambda run: not run.is_success, history.runs)]


def _is_same_storage(one: Run, other: Run) -> bool:
    return one.storage == other.storage or not (one.storage and other.storage)


def _open_failures(history: History, jobs: Sequence[Job]) -> list[Run]:
    """Return a guest's failures, newest first, without a later success to the same storage or of the same job.

    Any success ends a failure on a storage that none of the guest's jobs uses, because nothing would repeat that backup.
    """

    def ends(success: Run, failure: Run) -> bool:
        is_needed = any(job.id == failure.job or job.storage == failure.storage for job in jobs)
        return _is_same_storage(success, failure) or bool(failure.job and failure.job == success.job) or not is_needed

    return [
        run
        for index, run in enumerate(history.runs)
        if not run.is_success and not any(later.is_success and ends(later, run) for later in history.runs[:index])
    ]


def _failed(kind: str, key: str, subject: str, *, cause: str, remedy: str, failures: Sequence[Run]) -> Finding:
    last = failures[0]
    return Finding(
        kind,
        key,
        Severity.error,
        subject,
        sentence(f"{cause} {'was skipped' if last.status == 'skipped' else 'failed'}: {last.message}"),
        remedy,
        task=last.task,
        # Each further failure ends an acknowledgement.
        level=int(last.time_s),
        notify=Notify.end,
        since_s=failures[-1].time_s,
    )


def _failed_guest(vmid: int, guest: Guest, failures: Sequence[Run]) -> Finding:
    cause = f"the last backup of {guest_label(guest.kind, vmid).replace('Container', 'container')}"
    if failures[0] != guest.history.runs[0]:
        cause += f" to {failures[0].storage}"
    remedy = "Remove the cause and back the guest up again, to the same storage."
    return _failed("backup-failed", str(vmid), f"guests/{vmid}", cause=cause, remedy=remedy, failures=failures)


def _failed_job(job: Job, guests: Mapping[int, Guest], listed: Mapping[int, Sequence[Run]]) -> Finding | None:
    """Return the problem of a failed run, unless a guest still lists it or backups on request have made up for it.

    Another job's success does not, nor a backup to another storage.
    """
    if not (failures := _failures(job.history)):
        return None
    repeated = set()
    for vmid in job.vmids:
        later = [run for run in guests[vmid].history.runs if run.time_s >= failures[0].time_s]
        if any(run in later and _is_same_storage(run, failures[0]) for run in listed[vmid]):
            return None
        if len(later) >= _RUNS_KEPT or not all(run.is_success for run in later):
            repeated.add(any(run.is_success and not run.job and _is_same_storage(run, failures[0]) for run in later))
    if repeated == {True}:
        return None
    cause = f"the last run of backup job {job.id}"
    remedy = "Remove the cause and run the job again."
    return _failed("backup-job-failed", job.id, CLUSTER, cause=cause, remedy=remedy, failures=failures)


def failed_storage_job(job: str, job_type: str, history: History) -> Finding | None:
    if not (failures := _failures(history)):
        return None
    remedy = "Remove the cause and run the job again."
    cause = f"the last run of {job_type} job {job}"
    return _failed("backup-job-failed", job, CLUSTER, cause=cause, remedy=remedy, failures=failures)


def damaged_backups(failures: Iterable[tuple[str, str]]) -> list[Finding]:
    """Return one problem for each storage, from the volume IDs and tasks of failed verifications."""
    found = []
    for storage, group in groupby(sorted(failures), lambda failure: failure[0].partition(":")[0]):
        (volid, task), *others = group
        cause = f"{volid}{f' and {len(others)} more' if others else ''} failed verification."
        remedy = (
            "Back up again, which also repairs a restic repository. Then delete the backups that are still damaged."
        )
        found.append(
            Finding(
                "backup-damaged",
                storage,
                Severity.error,
                f"storages/{storage}",
                cause,
                remedy,
                task=task,
                level=len(others),
            )
        )
    return found


def _overdue(vmid: int, guest: Guest, job: Job) -> Finding:
    success_s = guest.history.success_time_s
    since = f"has had no backup since {utc(success_s)}" if success_s else "has never been backed up"
    cause = f"{guest_label(guest.kind, vmid)} {since}, although job {job.id} was due."
    remedy = "Back it up now, and check that the job runs on its node."
    return Finding("backup-overdue", str(vmid), Severity.warning, f"guests/{vmid}", cause, remedy)
