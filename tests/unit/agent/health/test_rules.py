"""Which states are problems."""

import math
import random
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from agent.backup.results import History, Run, Status
from agent.doctor.checks import Check
from agent.guests.inventory import GuestFile, GuestKind
from agent.health import backup_rules, cluster_rules, node_rules, reports
from agent.health.model import Finding, Notify, Severity, sentence, stamp
from agent.health.node_checks import GuestCheck
from agent.hypervisors.driver import ObservedState, RunState
from agent.metrics.cluster_graph import combined
from agent.replication.state import JobState
from agent.storage.drivers import lvmthin, zfspool
from agent.storage.monitor import Health, StorageMonitor
from agent.tasks.filters import TaskFilter
from agent.tasks.record import TaskRecord
from ha.failover_capacity import CapacityReport, FailureScenario, UnplacedGuest
from ha.view import Obstacles
from kvorum.config.calendar import parse_schedule
from kvorum.config.problems import Problem
from kvorum.config.replication import Job

HOUR, DAY = 3600, 86_400
# A Monday at midnight UTC.
NIGHT = 1_799_625_600
OK, FAILED = Status.ok, Status.failed


def history(*runs):
    return History(runs=tuple(Run(NIGHT + after_s, status, "no space", "", *job) for after_s, status, *job in runs))


def backups(guest, job, after_s, *, selected_s=0):
    nightly = backup_rules.Job("nightly", parse_schedule("daily UTC"), [100], job)
    found, _ = backup_rules.assess(
        [nightly], {100: backup_rules.Guest("vm", guest, NIGHT + selected_s)}, NIGHT + after_s
    )
    return [one.id for one in found]


@pytest.mark.parametrize(
    ("guest", "job", "after_s", "expected"),
    [
        (history((60, OK)), history((0, OK)), 2 * DAY - 1, []),
        (history((60, OK)), history((0, OK)), 2 * DAY + 1, ["backup-overdue/100"]),
        (history((60, FAILED)), history((0, FAILED)), 9 * DAY, ["backup-failed/100"]),
        (history((900, OK), (60, FAILED)), history((0, FAILED)), HOUR, []),
        (history((990, OK), (950, OK), (900, OK)), history((0, FAILED)), HOUR, []),
        (history((60, OK)), history((0, FAILED)), HOUR, ["backup-job-failed/nightly"]),
        # Another job's backups do not replace those that failed.
        (
            history((900, OK, "local"), (60, FAILED, "nightly")),
            history((0, FAILED)),
            HOUR,
            ["backup-job-failed/nightly"],
        ),
        (history(*[(900, OK, "local")] * 3), history((0, FAILED)), HOUR, ["backup-job-failed/nightly"]),
        (history((60, Status.warning)), history((0, Status.warning)), HOUR, []),
        # A new job is not late because of an old manual backup, nor is a new guest.
        (history((-30 * DAY, OK)), history(), HOUR, []),
        (history(), history((0, OK)), HOUR, []),
        (history(), history((0, OK)), 2 * DAY + 1, ["backup-overdue/100"]),
    ],
)
def test_backups(guest, job, after_s, expected):
    assert backups(guest, job, after_s) == expected


@pytest.mark.parametrize(("job", "storage", "expected"), [("", "nas", 1), ("local", "nas", 1), ("", "offsite", 0)])
def test_only_a_success_to_the_same_storage_ends_a_failure(job, storage, expected):
    guest = history((60, FAILED, "nightly", "offsite"))
    for after_s in range(900, 905):
        guest = guest.with_run(Run(NIGHT + after_s, OK, job=job, storage=storage), now_s=NIGHT + HOUR)
    assert backups(guest, history((0, FAILED, "", "offsite")), HOUR) == ["backup-failed/100"] * expected


def test_overdue_guests_are_those_that_a_check_of_each_finds():
    rng = random.Random(33)
    for text in ("*/30 UTC", "daily UTC", "mon..fri 2:30 UTC", "weekly UTC", "2020-01-01 UTC"):
        schedule = parse_schedule(text)
        times = {vmid: -rng.randrange(rng.choice([3 * HOUR, 12 * DAY])) for vmid in range(100, 130)}
        guests = {vmid: backup_rules.Guest("vm", history((at_s, OK)), 0) for vmid, at_s in times.items()}
        found, next_s = backup_rules.assess(
            [backup_rules.Job("j", schedule, [*times], history((0, OK)))], guests, NIGHT
        )
        deadlines = {vmid: backup_rules.overdue_at(schedule, NIGHT + at_s) for vmid, at_s in times.items()}
        assert {int(one.key) for one in found} == {vmid for vmid, at_s in deadlines.items() if at_s < NIGHT}
        assert next_s == min((at_s for at_s in deadlines.values() if at_s >= NIGHT), default=math.inf)


@pytest.mark.parametrize(
    ("text", "state", "reason", "has_crashed", "expected"),
    [
        ("", "paused", "", False, ("guest-paused", Severity.warning)),
        ("lock: backup\n", "paused", "", False, None),
        ("lock: backup\n", "paused", "io-error", False, ("guest-paused", Severity.error)),
        ("", "paused", "save-vm", False, None),
        ("", "stopped", "", False, None),
        ("", "stopped", "", True, ("guest-crashed", Severity.error)),
        ("", "running", "", True, None),
    ],
)
def test_guests(text, state, reason, has_crashed, expected):
    file, seen = GuestFile(100, GuestKind.vm, "n1", text, 1, 1), ObservedState(RunState(state), reason=reason)
    found = node_rules.of_guest(file, seen, has_crashed=has_crashed)
    assert (found and (found.kind, found.severity)) == expected


def test_a_storage_near_a_threshold_does_not_flap():
    found, seen = [], []
    for used in (89, 90, 89, 87, 89, 96, 94, 92):
        health = Health(100, used, 100 - used, warning=f"{used}% full" if used >= 90 else "")
        found = [*node_rules.of_storage("n1", "nfs", health, found, is_shared=True)]
        seen.append(" ".join(one.severity.name for one in found))
    assert seen == ["", "warning", "warning", "", "", "error", "error", "warning"]
    assert found[0].id == "storage-full/nfs"
    degraded = Health(100, 91, 9, warning="the pool is degraded; 91% full")
    full, warning = node_rules.of_storage("n1", "tank", degraded, [], is_shared=False)
    assert (full.id, warning.cause) == ("storage-full/n1/tank", "Storage tank on n1 reports: the pool is degraded.")


async def test_a_guest_that_stays_paused_under_a_lock_is_listed_once_no_task_has_it(monkeypatch):
    file, clock, holders = GuestFile(100, GuestKind.vm, "n1", "lock: backup\n", 1, 1), SimpleNamespace(), {}
    host = SimpleNamespace(queue=SimpleNamespace(holder=holders.get), backing_up=set(), node=lambda: "n1")
    paused = ObservedState(RunState.paused)
    host.inventory = SimpleNamespace(of_node=AsyncMock(return_value=[file]), find=AsyncMock(return_value=file))
    host.drivers = {file.kind: SimpleNamespace(observe_all=AsyncMock(return_value={100: paused}))}
    host.observe, check = AsyncMock(return_value=paused), GuestCheck(host)
    monkeypatch.setattr("agent.health.node_checks.time", clock)

    async def causes(at_s):
        clock.monotonic = lambda: at_s
        return [one.cause for one in (await check.run([])).findings]

    assert await causes(0) == await causes(5) == []
    holders[100] = "snapshot"
    assert await causes(60) == []
    host.backing_up, _ = {100}, holders.clear()
    assert await causes(120) == []
    host.backing_up = set()
    assert await causes(180) == ["VM 100 is paused and locked (backup), but no task is working on it."]


@pytest.mark.parametrize(
    ("state", "expected"), [("ONLINE", []), ("DEGRADED", [Severity.warning]), ("SUSPENDED", [Severity.error])]
)
async def test_a_zfs_pool_that_cannot_be_written_is_an_error(monkeypatch, state, expected):
    monkeypatch.setattr(zfspool, "properties", AsyncMock(return_value={"tank": {"used": "1", "available": "9"}}))
    monkeypatch.setattr(zfspool, "run", AsyncMock(return_value=SimpleNamespace(text=state)))
    assert await severities(await zfspool.ZfsStorage.status(SimpleNamespace(pool="tank"))) == expected


@pytest.mark.parametrize(("percent", "expected"), [("79", []), ("80", [Severity.warning]), ("95", [Severity.error])])
async def test_a_thin_pool_that_runs_out_of_metadata_is_an_error(monkeypatch, percent, expected):
    row = {"lv_size": "100", "lv_attr": "twi-aotz--", "data_percent": "40", "metadata_percent": percent}
    monkeypatch.setattr(lvmthin, "report", AsyncMock(return_value=[row]))
    assert await severities(await lvmthin.ThinStorage.status(SimpleNamespace(_pool="pve/data"))) == expected


async def severities(status):
    polled = await StorageMonitor().poll(SimpleNamespace(ids=lambda: ["s"], status=AsyncMock(return_value=status)))
    return [one.severity for one in node_rules.of_storage("n1", "s", polled["s"], [], is_shared=False)]


def test_replicas():
    def judge(state, **options):
        found = node_rules.of_replica("n1", Job("100-0", "n2", **options), state, NIGHT)
        return found and (found.severity, found.notify)

    assert judge(JobState(last_sync_s=NIGHT - 1200)) is judge(JobState()) is None
    assert judge(JobState(last_sync_s=NIGHT - 1200, failures=1)) == (Severity.warning, Notify.never)
    assert judge(JobState(last_sync_s=NIGHT - 2 * HOUR)) == (Severity.error, Notify.both)
    assert judge(JobState(last_sync_s=NIGHT - 2 * HOUR), is_disabled=True) is None


@pytest.mark.parametrize(
    ("lifetime", "left", "expected"),
    [(90, 30, None), (90, 20, Severity.warning), (90, 2, Severity.error), (90, -1, Severity.error), (6, 2, None)],
)
def test_certificates(lifetime, left, expected):
    end = (now := datetime.now(UTC)) + timedelta(days=left)
    found = node_rules.of_certificate("n1", "HTTPS", (end - timedelta(days=lifetime), end), now)
    assert (found and found.severity) == expected


def test_host_checks_leave_out_what_has_its_own_kind():
    names = ("iommu", "quorum", "link1", "https-certificate", "time", "lvm-filter")
    checks = [
        Check("lvm-filter", "failure", "x"),
        Check("disk", "ok", "x"),
        *(Check(one, "warning", "x") for one in names),
    ]
    found = {one.key: one.severity for one in node_rules.of_host_checks("n1", checks)}
    assert found == {"n1/time": Severity.warning, "n1/lvm-filter": Severity.error}


def test_only_a_network_rollback_without_a_failed_task_is_notified():
    assert node_rules.of_network("n1", "applied", []) is None
    found = node_rules.of_network("n1", "failed", ["the network change was rolled back: it was not confirmed"])
    assert (found.cause, found.notify) == ("A network change on n1 was rolled back: it was not confirmed.", Notify.both)
    assert node_rules.of_network("n1", "failed", ["ifreload failed"]).notify is Notify.never


def test_the_reserve_leaves_out_guests_that_have_their_own_problem():
    loss = FailureScenario(("n1",), (UnplacedGuest("vm:100", "n1", "no memory"),))
    report = CapacityReport(1, frozenset({("n1",)}), 1, (loss,))
    assert "vm:100 could not start" in cluster_rules.of_reserve(report, []).cause
    assert cluster_rules.of_reserve(report, ["vm:100"]) is None


def test_another_obstacle_or_error_raises_its_problem_again():
    def blocked(why, *nodes):
        obstacles = Obstacles(dict.fromkeys(nodes, f"cannot run it ({why})"))
        view = SimpleNamespace(obstacles={"vm:100": obstacles}, nodes=["owner", *nodes])
        return cluster_rules.failover_obstacle(view, "vm:100")

    def invalid(line, cause):
        return cluster_rules.of_config_file("storage.cfg", [Problem("storage.cfg", line, cause)])

    for first, same, other in (
        (blocked("an ISO", "n2"), blocked("an ISO", "n1", "n3"), blocked("an ISO; a local disk", "n2")),
        (invalid(3, "no path"), invalid(7, "no path"), invalid(3, "no server")),
    ):
        assert [stamp(one, stamp(first, None, 10), 20).raised_s for one in (same, other)] == [10, 20]


def test_errors_in_restricted_files_are_not_quoted():
    for path in ("user.cfg", "priv/token.cfg"):
        assert "alice" not in cluster_rules.of_config_file(path, [Problem(path, 2, "invalid user alice")]).cause


def test_any_report_fits_into_a_status_value():
    rng = random.Random(33)
    causes = [sentence(rng.randbytes(5000).decode("utf-16", errors="replace")) for _ in range(200)]
    found = tuple(Finding("kind", str(key), Severity.error, "cluster", cause, "") for key, cause in enumerate(causes))
    report = reports.fitted(reports.Report({"check": found}))
    assert len(value := reports.encode(report)) <= reports.VALUE_MAX and reports.decode(value, reports.Report) == report
    assert 0 < report.omitted == 200 - len([*report]) < 200


def test_the_cluster_graph_weighs_cpus_and_skips_gaps():
    rows = [{"maxcpu": 2, "cpu": 1, "memtotal": 8, "memused": 1}, {"maxcpu": 6, "cpu": 0, "memtotal": 8, "memused": 2}]
    assert combined([*rows, dict.fromkeys(rows[0], math.nan)]) == [8, 0.25, 16, 3]
    assert all(map(math.isnan, combined([])))


def test_a_guest_s_tasks_include_its_backup_jobs_on_request():
    job = TaskRecord(upid="UPID:n1:00000001:00000001:00000001:vzdump::root@pam:", vmids=(100, 101))
    filters = TaskFilter(vmid=100, include_jobs=True), TaskFilter(vmid=100), TaskFilter(vmid=102, include_jobs=True)
    assert [one.takes(job) for one in filters] == [True, False, False]
