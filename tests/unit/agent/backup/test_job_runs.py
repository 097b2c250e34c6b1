"""A backup that does not happen leaves a failed task, a notification and a stored result."""

import asyncio
import random
import time
from functools import partial
from types import SimpleNamespace

import msgspec
import pytest

from agent.backup import cluster_config, lost_runs, results, storage_jobs
from agent.backup.job_runs import JobRunner, RunPlan, plan_run
from agent.backup.jobs import DueRun, Scheduler
from agent.backup.report import Report, report_interrupted
from agent.backup.results import History, Run, Status
from agent.backup.vzdump import BackupContext, BackupRun
from agent.doctor.config_files import check_store
from agent.notifications import transports
from agent.tasks import TaskRunner
from clusterfs import cluster_time
from kvorum.config.backup import COPY_JOB, JOB_TYPE, VERIFY_JOB, BackupOptions
from kvorum.errors import NoQuorum, NotFound

ONLINE = {"n1": True, "n2": True, "n3": False}


class Store:
    def __init__(self, files=()):
        self.files = dict(files)

    async def get(self, path, **options):
        if path not in self.files:
            raise NotFound(path)
        return SimpleNamespace(content=self.files[path], version=1)

    async def write(self, path, content, **options):
        self.files[path] = content
        return await self.get(path)

    async def delete(self, path, **options):
        await self.get(path)
        del self.files[path]

    async def list(self, path="", **options):
        return [SimpleNamespace(path=name, content=self.files[name]) for name in self.files if name.startswith(path)]


class Node:
    """The node n1, which owns guest 100. Guest 300 is on the offline node n3."""

    def __init__(self, path):
        async def guests():
            return [SimpleNamespace(vmid=vmid, node=f"n{vmid // 100}") for vmid in (100, 300)]

        async def notify(notification):
            self.sent.append(notification)

        async def online():
            return ONLINE

        self.sent, self.tasks = [], TaskRunner("n1", path)
        self.host = SimpleNamespace(store=Store(), node=lambda: "n1", node_uid=lambda: "uid-n1")
        self.host.inventory = SimpleNamespace(all=guests)
        self.context = BackupContext(self.host, str, notify, None, None)
        self.runner = JobRunner(self.context, self.tasks, online)

    async def start(self, time_s=1000, is_missed=False, **options):
        await self.runner.start(DueRun("j", BackupOptions(options), time_s, is_missed))
        return self.tasks.newest_first()[0].upid

    async def error(self, upid):
        return (await self.tasks.wait(upid, timeout_s=30)).error

    def last(self, name):
        content = self.host.store.files.get(results.path_of(results.JOBS if name == "j" else results.GUESTS, name), b"")
        return next((run.status for run in results.decode(content).runs), None)


@pytest.fixture
def node(tmp_path):
    return Node(tmp_path)


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"vmid": "999"}, "selects no guests"),
        ({"pool": "gone"}, "pool 'gone' does not exist"),
        ({"vmid": "100", "node": "pve1"}, "node 'pve1' does not exist"),
        ({"vmid": "300"}, "guest 300: node n3 is offline"),
    ],
)
async def test_a_job_that_can_back_up_nothing_fails(node, options, error):
    assert error in await node.error(await node.start(**options))
    (sent,) = node.sent
    assert error in sent.message and sent.fields == {"type": "vzdump", "hostname": "n1", "job-id": "j"}
    assert node.last("j") is Status.failed


async def test_a_missed_run_names_its_guests(node):
    assert "missed" in await node.error(await node.start(vmid="100", is_missed=True))
    assert "not backed up: 100" in node.sent[0].message and node.last("j") is node.last(100) is Status.skipped


async def test_a_run_behind_an_active_one_is_skipped_and_a_cancelled_one_fails(node):
    await node.context.lock.acquire()
    first = await node.start(vmid="100", mailnotification="failure")
    assert "skipped for 100" in await node.error(await node.start(1060, vmid="100"))
    assert (node.last("j"), node.last(100)) == (Status.skipped, None)
    while node.tasks.get(first).phase == "":
        await asyncio.sleep(0.01)
    node.tasks.cancel(first)
    await node.error(first)
    assert node.last(100) is Status.failed and "not backed up: 100" in node.sent[-1].message


async def test_an_interrupted_task_names_the_remaining_guests(node):
    report = Report(node.host, node.context.notify, "upid", [100, 101, 102], "j")
    step = report.recovery_step()
    await report.record_guest(100, Status.ok)
    await report_interrupted(node.host, node.context.notify, step.arguments)
    assert "not backed up: 101, 102" in node.sent[0].message and node.sent[0].fields["job-id"] == "j"
    assert [node.last(name) for name in ("j", 100, 101)] == [Status.failed, Status.ok, Status.failed]


async def announce(node, name, arguments=None):
    """Record a running task of the node `name`, and return a watcher on n1 and what it knows about the nodes."""
    host = SimpleNamespace(store=node.host.store, node=lambda: name, node_uid=lambda: f"uid-{name}")
    await lost_runs.announce(
        host, "upid", arguments or Report(host, None, "upid", [300], "j").recovery_step().arguments
    )
    nodes = dict(ONLINE)

    async def is_offline(uid):
        return not nodes.get(uid.removeprefix("uid-"))

    return lost_runs.Watcher(node.host, node.context.notify, node.tasks, is_offline), nodes


@pytest.mark.parametrize("name", ["n3", "removed"])
async def test_the_task_of_an_offline_node_is_reported_once(node, name):
    watcher, _ = await announce(node, name)
    for _ in range(4):
        await watcher.check()
    (sent,) = node.sent
    assert sent.title == f"Backup failed on {name}" and sent.fields["hostname"] == name
    assert f"node {name} went offline" in sent.message and node.last("j") is node.last(300) is Status.failed


async def test_a_leader_that_crashes_while_it_reports_leaves_the_task_to_the_next(node, monkeypatch):
    async def crash(*arguments, **options):
        raise asyncio.CancelledError

    watcher, _ = await announce(node, "n3")
    await watcher.check()
    with monkeypatch.context() as patch, pytest.raises(asyncio.CancelledError):
        patch.setattr(lost_runs, "report_interrupted", crash)
        await watcher.check()
    await watcher.check()
    assert len(node.sent) == 1 and node.last("j") is Status.failed


async def start_stalled(node, monkeypatch, job_type):
    """Start a run of the job `j` that does not end, and return its task."""

    async def stall(*arguments, **options):
        started.set()
        await asyncio.Event().wait()

    started = asyncio.Event()
    monkeypatch.setattr(storage_jobs, "copy_backups", stall)
    monkeypatch.setattr(storage_jobs, "verify_all", stall)
    monkeypatch.setattr(BackupRun, "_run_locked", stall)
    storages = SimpleNamespace(options=lambda name: SimpleNamespace(nodes=(), is_shared=True))
    node.host.storages = partial(asyncio.sleep, 0, storages)
    runner = storage_jobs.StorageJobRunner(node.host, node.tasks, partial(asyncio.sleep, 0, ONLINE))
    due = DueRun("j", BackupOptions(storage="nas", vmid="100"), 1000, type=job_type)
    upid = await (node.runner if job_type == JOB_TYPE else runner).start(due)
    await started.wait()
    return upid


@pytest.mark.parametrize("job_type", [JOB_TYPE, COPY_JOB, VERIFY_JOB])
async def test_a_failure_is_recorded_once_the_store_is_back(node, monkeypatch, job_type):
    async def write(*arguments, **options):
        raise NoQuorum

    upid = await start_stalled(node, monkeypatch, job_type)
    with monkeypatch.context() as patch:
        patch.setattr(node.host.store, "write", write)
        node.tasks.cancel(upid)
        await node.error(upid)
        await (watcher := lost_runs.Watcher(node.host, node.context.notify, node.tasks, None)).check()
    assert node.last("j") is None
    await watcher.check()
    assert node.last("j") is Status.failed and not await node.host.store.list(lost_runs.RUNNING)


async def test_a_stopping_agent_is_not_reported_as_a_cancellation(node, monkeypatch):
    await start_stalled(node, monkeypatch, COPY_JOB)
    await node.tasks.close()
    (run,) = results.decode(node.host.store.files[results.path_of(results.JOBS, "j")]).runs
    assert run.message == "the agent stopped during the run"


@pytest.mark.parametrize(("job_type", "task_type"), [(COPY_JOB, "copybackups"), (VERIFY_JOB, "verifybackups")])
async def test_an_interrupted_storage_job_fails(node, monkeypatch, job_type, task_type):
    upid = await start_stalled(node, monkeypatch, job_type)
    (step,) = node.tasks.get(upid).undo
    assert await node.host.store.list(lost_runs.RUNNING)
    await report_interrupted(node.host, node.context.notify, step.arguments)
    assert node.last("j") is Status.failed and not node.sent
    node.tasks.cancel(upid)
    await node.error(upid)
    assert not await node.host.store.list(lost_runs.RUNNING)

    watcher, _ = await announce(node, "n3", step.arguments)
    for _ in range(4):
        await watcher.check()
    (sent,) = node.sent
    assert sent.title == f"Task {task_type} failed on n3" and "job j: node n3 went offline" in sent.message


async def test_a_backup_of_the_configuration_has_no_running_tasks(node, tmp_path):
    node.host.store.files["jobs.cfg"] = b"# jobs\n"
    node.host.inventory.all = lambda **options: asyncio.sleep(0)
    await announce(node, "n2")
    await cluster_config.export(node.host, tar := tmp_path / "config.tar")
    assert [*cluster_config.read_files(tar.read_bytes())] == ["jobs.cfg"]


async def test_a_short_absence_does_not_fail_a_task(node):
    watcher, nodes = await announce(node, "n2")
    for nodes["n2"] in (False, True, False, True, True):
        await watcher.check()
    assert not node.sent and await node.host.store.list(lost_runs.RUNNING)


async def test_a_node_without_quorum_does_not_count_the_others_as_offline(node, monkeypatch):
    async def get(path, **options):
        raise NoQuorum

    watcher, _ = await announce(node, "n3")
    with monkeypatch.context() as patch, pytest.raises(NoQuorum):
        patch.setattr(node.host.store, "get", get)
        await watcher.check()
    await watcher.check()
    assert not node.sent


async def test_a_node_keeps_only_the_records_of_its_running_tasks(node):
    watcher, _ = await announce(node, "n1")
    await node.context.lock.acquire()
    upid = await node.start(vmid="100")
    while node.tasks.get(upid).phase == "":
        await asyncio.sleep(0.01)
    await watcher.check()
    (entry,) = await node.host.store.list(lost_runs.RUNNING)
    assert upid.encode() in entry.content and not node.sent
    node.tasks.cancel(upid)
    await node.error(upid)
    assert not await node.host.store.list(lost_runs.RUNNING)


async def test_mailto_also_gets_the_report_of_an_interrupted_task(node, tmp_path, monkeypatch):
    (sendmail := tmp_path / "sendmail").write_text(f'#!/bin/sh\n(echo "$@"; cat) >{tmp_path}/mail\n')
    sendmail.chmod(0o755)
    monkeypatch.setattr(transports, "SENDMAIL", str(sendmail))
    report = Report(node.host, node.context.notify, "upid", [100], mailto="root,ops@example.com")
    await report_interrupted(node.host, node.context.notify, report.recovery_step().arguments)
    mail = (tmp_path / "mail").read_text()
    assert "-- root ops@example.com\n" in mail and "Subject: Backup failed on n1" in mail and node.sent
    sendmail.unlink()
    await report.finish(notify_success=True)
    assert report.mail_error.startswith("cannot send mail to root, ops@example.com: ")


def test_one_node_warns_about_listed_guests_that_are_not_backed_up():
    options, owners = BackupOptions(vmid="100,200,999", node="n2"), {100: "n1", 200: "n2"}
    assert plan_run(options, owners, ONLINE, "n1") == RunPlan()
    plan = plan_run(options, owners, ONLINE, "n2")
    assert plan.vmids == [200] and not plan.errors
    assert plan.warnings == ["guest 100 is on n1, but the job runs only on n2", "guest 999 does not exist"]


def test_each_listed_guest_is_backed_up_or_reported_once():
    rng = random.Random(1)
    for _ in range(300):
        owners = {vmid: rng.choice([*ONLINE, "removed"]) for vmid in range(100, 104) if rng.random() < 0.7}
        options = BackupOptions(vmid="100,101,102,103", node=rng.choice(["", *ONLINE, "unknown"]))
        plans = [plan_run(options, owners, ONLINE, here) for here in ("n1", "n2")]
        for vmid in range(100, 104):
            assert (
                sum((vmid in one.vmids) + (vmid in one.stranded) + (str(vmid) in str(one.warnings)) for one in plans)
                == 1
            )


def test_the_worst_result_of_a_run_counts_in_any_order():
    runs = [
        Run(10, Status.ok),
        Run(20, Status.ok),
        Run(20, Status.failed),
        Run(20, Status.warning),
        Run(30, Status.skipped),
    ]
    for seed in range(50):
        history = History()
        for run in random.Random(seed).sample(runs, len(runs)):
            history = history.with_run(run, now_s=100)
        assert (history.runs[0].status, history.success_time_s) == (Status.skipped, 10)
    for time_s in range(40, 99):
        history = history.with_run(Run(time_s, Status.failed), now_s=100)
    assert history.success_time_s == 10 and len(history.runs) == 4


async def test_jobs_that_cannot_run_are_found_by_the_check_and_fail_daily(tmp_path):
    cron = b'# old\nPATH="/bin"\n\n0 2 * * 6 root vzdump 120 --quiet 1\n'
    jobs = b"vzdump: j\n\tschedule yearly\n\tnode pve1\n\tall 1\n"
    store, due = Store({"nodes/n1": b"", "vzdump.cron": cron, "jobs.cfg": jobs}), []
    found = await check_store(store)
    assert [(one.path, one.line) for problems in found.values() for one in problems] == [
        ("vzdump.cron", 4),
        ("jobs.cfg", 3),
    ]

    async def start(run):
        due.append(run)

    scheduler = Scheduler(SimpleNamespace(store=store), tmp_path / "state", start)
    for now_s in (1e6, 1e6 + 86400):
        await scheduler.tick(now_s)
    assert [(one.job, one.options.line) for one in due] == [("vzdump.cron", 4)]


@pytest.fixture
def right_s(monkeypatch):
    """Put this node's clock three years behind the cluster's time, and return the latter."""
    now_s = time.time()
    verdict = cluster_time.Verdict(now_s - cluster_time.boottime_s())
    monkeypatch.setattr(cluster_time, "read", lambda: verdict)
    monkeypatch.setattr(time, "time", lambda: now_s - 3 * 365 * 86_400)
    return now_s


async def test_jobs_are_scheduled_by_the_clusters_time(node, tmp_path, monkeypatch, right_s):
    ticked = asyncio.get_running_loop().create_future()

    async def tick(now_s):
        ticked.set_result(now_s)
        raise asyncio.CancelledError

    monkeypatch.setattr("agent.backup.jobs.POLL_S", 0.01)
    scheduler = Scheduler(node.host, tmp_path / "state", node.runner.start)
    scheduler.tick = tick
    await asyncio.wait([asyncio.create_task(scheduler.run())])
    assert ticked.result() == pytest.approx(right_s, abs=60)


async def test_a_wrong_clock_neither_dates_a_result_nor_erases_earlier_ones(node, right_s):
    path = results.path_of(results.GUESTS, 100)
    node.host.store.files[path] = msgspec.json.encode(History(runs=(Run(right_s - 86_400, Status.ok),)))
    await node.error(await node.start(right_s, is_missed=True, vmid="100"))
    times = [run.time_s for run in results.decode(node.host.store.files[path]).runs]
    assert times == pytest.approx([right_s, right_s - 86_400], abs=60)
