import asyncio
import contextlib
import resource
from collections.abc import Mapping
from pathlib import Path

import msgspec
import pytest

from agent.tasks import RetentionLimits, TaskHandle, TaskRecord, TaskRunner, TaskState, UndoStep, Upid
from agent.tasks.files import MAX_LOG_LINES
from agent.tasks.live import LOG_IS_FULL
from agent.tasks.record import AGENT_RESTART
from kvorum.errors import InvalidInput, NoQuorum, NotFound, Refused, Timeout, Unreachable


async def ends_well(handle: TaskHandle) -> None:
    handle.progress(0.5, "halfway")
    handle.log("one\ntwo")


async def for_ever(handle: TaskHandle) -> None:
    handle.log("begun")
    await asyncio.Event().wait()


async def begun(runner: TaskRunner, upid: str) -> None:
    async for updates in runner.follow(upid):
        if updates.text == "begun":
            return


async def log_of(runner: TaskRunner, upid: str) -> list[str]:
    return [updates.text async for updates in runner.follow(upid) if updates.number]


async def test_successful_task_log_ends_with_task_ok(tmp_path: Path) -> None:
    runner = TaskRunner("n1", tmp_path)
    upid = runner.start("qmstart", "100", "root@pam", ends_well)
    assert Upid.parse(upid).node == "n1"
    record = await runner.wait(upid, timeout_s=5)
    assert (record.state, record.progress, record.phase, record.error) == (TaskState.ok, 1.0, "halfway", "")
    assert await log_of(runner, upid) == ["halfway", "one", "two", "TASK OK"]


async def test_a_task_that_raises_fails_with_the_reason_and_the_remedy(tmp_path: Path) -> None:
    async def body(handle: TaskHandle) -> None:
        raise Refused("the guest runs", remedy="stop it first")

    runner = TaskRunner("n1", tmp_path)
    record = await runner.wait(runner.start("qmdestroy", "100", "root@pam", body), timeout_s=5)
    assert (record.state, record.error) == (TaskState.failed, "the guest runs; stop it first")


async def test_failure_undoes_in_reverse_order_even_when_a_step_fails(tmp_path: Path) -> None:
    undone: list[str] = []

    async def undo(name: str) -> None:
        undone.append(name)
        if name == "b":
            raise OSError("disk is gone")

    async def body(handle: TaskHandle) -> None:
        for name in "abc":
            handle.undo(lambda name=name: undo(name))
        raise Refused("no")

    runner = TaskRunner("n1", tmp_path)
    upid = runner.start("qmcreate", "100", "root@pam", body)
    await runner.wait(upid, timeout_s=5)
    assert undone == ["c", "b", "a"]
    assert any("disk is gone" in line for line in await log_of(runner, upid))


async def test_undo_waits_for_a_store_that_restarts(tmp_path: Path) -> None:
    errors = [NoQuorum("no leader"), Unreachable("the config store of this node is starting")]
    undone = []

    async def unlock() -> None:
        if errors:
            raise errors.pop()
        undone.append("lock")

    async def body(handle: TaskHandle) -> None:
        handle.undo(unlock)
        raise Refused("no")

    runner = TaskRunner("n1", tmp_path)
    await runner.wait(runner.start("qmigrate", "100", "root@pam", body), timeout_s=5)
    assert undone == ["lock"]


async def test_undo_gives_up_on_a_store_that_stays_away(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("agent.tasks.live.SHORT_OUTAGE_S", 0.1)

    async def unlock() -> None:
        raise NoQuorum("no leader")

    async def body(handle: TaskHandle) -> None:
        handle.undo(unlock)
        raise Refused("no")

    runner = TaskRunner("n1", tmp_path)
    upid = runner.start("qmigrate", "100", "root@pam", body)
    await runner.wait(upid, timeout_s=5)
    assert any(line.startswith("cannot undo a step: no leader") for line in await log_of(runner, upid))


@pytest.mark.parametrize("is_restarted", [False, True])
async def test_stored_steps_outlast_a_long_outage(tmp_path: Path, monkeypatch, is_restarted) -> None:
    monkeypatch.setattr("agent.tasks.live.SHORT_OUTAGE_S", 0)
    blocked = {"a", "c"}
    undone = []

    async def free(arguments) -> None:
        if arguments["name"] in blocked:
            raise NoQuorum("no leader")
        undone.append(arguments["name"])

    async def body(handle: TaskHandle) -> None:
        for step in (UndoStep(kind="free", arguments={"name": name}) for name in "abc"):
            handle.undo(lambda step=step: free(step.arguments), step)
        raise Refused("no")

    runner = TaskRunner("n1", tmp_path)
    record = await runner.wait(runner.start("qmclone", "100", "root@pam", body), timeout_s=5)
    if is_restarted:
        runner = TaskRunner("n1", tmp_path)
    await runner.recover({"free": free})
    assert (record.state, undone, runner.pending_kinds()) == (TaskState.failed, ["b"], {"free"})
    blocked.clear()
    await runner.recover({"free": free})
    assert (undone, runner.unsettled()) == (["b", "c", "a"], [])


async def test_cancel_rolls_back(tmp_path: Path) -> None:
    undone: list[str] = []

    async def undo() -> None:
        await asyncio.sleep(0)
        undone.append("freed")

    async def body(handle: TaskHandle) -> None:
        handle.undo(undo)
        await for_ever(handle)

    runner = TaskRunner("n1", tmp_path)
    upid = runner.start("qmigrate", "100", "root@pam", body)
    await begun(runner, upid)
    runner.cancel(upid)
    runner.cancel(upid)
    record = await runner.wait(upid, timeout_s=5)
    assert (record.state, undone) == (TaskState.cancelled, ["freed"])
    runner.cancel(upid)
    assert runner.get(upid).state is TaskState.cancelled


async def test_a_second_cancel_does_not_stop_the_undo(tmp_path: Path) -> None:
    gate, undone = asyncio.Event(), []

    async def undo() -> None:
        await gate.wait()
        undone.append("freed")

    async def body(handle: TaskHandle) -> None:
        handle.undo(undo)
        await for_ever(handle)

    runner = TaskRunner("n1", tmp_path)
    upid = runner.start("qmigrate", "100", "root@pam", body)
    await begun(runner, upid)
    for _ in range(3):
        runner.cancel(upid)
        await asyncio.sleep(0.01)
    gate.set()
    assert (await runner.wait(upid, timeout_s=5)).state is TaskState.cancelled
    assert undone == ["freed"]


async def test_second_cancel_does_not_interrupt_cleanup(tmp_path: Path) -> None:
    """A cancelled start must not be reported as finished before it has stopped the guest."""
    gate, cleaned = asyncio.Event(), []

    async def body(handle: TaskHandle) -> None:
        try:
            await for_ever(handle)
        finally:
            await gate.wait()
            cleaned.append("nothing is left")

    runner = TaskRunner("n1", tmp_path)
    upid = runner.start("qmstart", "100", "root@pam", body)
    await begun(runner, upid)
    for _ in range(3):
        runner.cancel(upid)
        await asyncio.sleep(0.01)
    assert runner.get(upid).is_running
    gate.set()
    assert (await runner.wait(upid, timeout_s=5)).state is TaskState.cancelled
    assert cleaned


@pytest.mark.parametrize("is_closing", [False, True])
async def test_task_cancelled_before_running_still_finishes(tmp_path: Path, is_closing: bool) -> None:
    """Otherwise HA would wait forever for the start."""
    runner = TaskRunner("n1", tmp_path)
    upid = runner.start("qmreboot", "100", "root@pam", ends_well)
    if is_closing:
        await runner.close(timeout_s=1)
    else:
        runner.cancel(upid)
    record = await runner.wait(upid, timeout_s=1)
    assert record.state is (TaskState.interrupted if is_closing else TaskState.cancelled)
    assert not runner.running("100") and (await log_of(runner, upid))[-1].startswith("TASK ERROR: ")


async def test_error_with_undecodable_file_name_fails_task(tmp_path: Path) -> None:
    name = b"caf\xe9".decode(errors="surrogateescape")

    async def body(handle: TaskHandle) -> None:
        handle.log(f"free {name}")
        handle.progress(0.5, f"remove {name}")
        raise Refused(f"{name} cannot be removed")

    runner = TaskRunner("n1", tmp_path)
    upid = runner.start("qmdestroy", "100", "root@pam", body)
    record = await runner.wait(upid, timeout_s=1)
    assert (record.state, record.error) == (TaskState.failed, "caf? cannot be removed")
    assert await log_of(runner, upid) == ["free caf?", "remove caf?", "TASK ERROR: caf? cannot be removed"]


async def test_commit_disables_cancel_and_rollback(tmp_path: Path) -> None:
    undone: list[str] = []
    gate = asyncio.Event()

    async def undo() -> None:
        undone.append("freed")

    async def body(handle: TaskHandle) -> None:
        handle.undo(undo, UndoStep(kind="free", arguments={"volid": "local:1"}))
        handle.commit()
        handle.log("begun")
        await gate.wait()
        raise Refused("late trouble")

    runner = TaskRunner("n1", tmp_path)
    upid = runner.start("qmigrate", "100", "root@pam", body)
    await begun(runner, upid)
    with pytest.raises(Refused):
        runner.cancel(upid)
    gate.set()
    assert (await runner.wait(upid, timeout_s=5)).state is TaskState.failed
    assert undone == []


async def test_wait_timeout_leaves_task_running(tmp_path: Path) -> None:
    runner = TaskRunner("n1", tmp_path)
    upid = runner.start("qmstart", "100", "root@pam", for_ever)
    with pytest.raises(Timeout):
        await runner.wait(upid, timeout_s=0.01)
    assert [record.upid for record in runner.running("100")] == [upid]
    await runner.close()
    assert runner.get(upid).state is TaskState.interrupted


async def test_simultaneous_tasks_get_unique_upids(tmp_path: Path) -> None:
    runner = TaskRunner("n1", tmp_path)
    upids = {runner.start("qmstart", "100", "root@pam", ends_well) for _ in range(50)}
    assert len(upids) == 50
    for upid in upids:
        await runner.wait(upid, timeout_s=5)


async def test_restart_marks_tasks_interrupted_and_runs_recorded_undo(tmp_path: Path) -> None:
    record = TaskRecord(
        upid="UPID:n1:00000001:00000001:66AABBCC:qmcreate:100:root@pam:",
        start_time_s=1.0,
        undo=(
            UndoStep(kind="free", arguments={"volid": "a"}),
            UndoStep(kind="free", arguments={"volid": "b"}),
            UndoStep(kind="what", arguments={}),
        ),
    )
    (tmp_path / f"{record.upid}.json").write_bytes(msgspec.json.encode(record))
    (tmp_path / "UPID:n1:broken.json").write_bytes(b"{")
    runner = TaskRunner("n1", tmp_path)
    assert runner.get(record.upid).state is TaskState.interrupted

    freed: list[str] = []

    async def free(arguments: Mapping[str, str]) -> None:
        freed.append(arguments["volid"])

    await runner.recover({"free": free})
    assert freed == ["b", "a"]
    assert any("what" in line and "no handler" in line for line in await log_of(runner, record.upid))
    again = TaskRunner("n1", tmp_path)
    await again.recover({"free": free})
    assert freed == ["b", "a"]


def of_a_dead_agent(directory: Path, subject: str, *kinds: str) -> str:
    record = TaskRecord(
        upid=f"UPID:n1:00000001:00000001:66AABBCC:qmstart:{subject}:root@pam:",
        undo=tuple(UndoStep(kind=kind, arguments={"vmid": subject}) for kind in kinds),
    )
    (directory / f"{record.upid}.json").write_bytes(msgspec.json.encode(record))
    return record.upid


async def test_unbounded_recovery_step_blocks_only_its_own_task(tmp_path: Path) -> None:
    one, other = of_a_dead_agent(tmp_path, "100", "free", "late"), of_a_dead_agent(tmp_path, "101", "late")
    gates = {"100": asyncio.Event(), "101": asyncio.Event()}
    freed: list[str] = []

    async def free(arguments: Mapping[str, str]) -> None:
        freed.append(arguments["vmid"])

    async def late(arguments: Mapping[str, str]) -> None:
        await gates[arguments["vmid"]].wait()

    # The pending step must survive a second agent crash during recovery.
    await TaskRunner("n1", tmp_path).recover({"free": free}, apart={"late"})
    runner = TaskRunner("n1", tmp_path)
    await runner.recover({"free": free}, apart={"late"})
    assert freed == ["100"]
    async with asyncio.timeout(5), asyncio.TaskGroup() as group:
        group.create_task(runner.outlast("late", late))
        await asyncio.sleep(0.01)
        assert [runner.get(upid).is_over for upid in (one, other)] == [False, False]
        gates["101"].set()
        while not runner.get(other).is_over:
            await asyncio.sleep(0.01)
        assert not runner.get(one).is_over
        gates["100"].set()
    assert runner.get(one).is_over and TaskRunner("n1", tmp_path).get(one).is_over


async def test_only_the_newest_ended_tasks_are_kept(tmp_path: Path) -> None:
    runner = TaskRunner("n1", tmp_path, limits=RetentionLimits(tasks=3))
    upids = []
    for _ in range(5):
        upids.append(runner.start("qmstart", "100", "root@pam", ends_well))
        await runner.wait(upids[-1], timeout_s=5)
    assert [record.upid for record in runner.newest_first()] == upids[:1:-1]
    assert len(list(tmp_path.glob("*.log"))) == 3
    with pytest.raises(NotFound):
        runner.get(upids[0])


async def test_followers_see_every_line_once_and_then_the_end(tmp_path: Path) -> None:
    gate = asyncio.Event()

    async def body(handle: TaskHandle) -> None:
        handle.log("begun")
        await gate.wait()
        for number in range(3):
            handle.log(f"line {number}")
            await asyncio.sleep(0)

    runner = TaskRunner("n1", tmp_path)
    upid = runner.start("qmstart", "100", "root@pam", body)
    await begun(runner, upid)
    following = asyncio.ensure_future(log_of(runner, upid))
    await asyncio.sleep(0)
    gate.set()
    assert await asyncio.wait_for(following, 5) == ["begun", "line 0", "line 1", "line 2", "TASK OK"]
    assert [n.number async for n in runner.follow(upid, from_line=4) if n.number] == [4, 5]


async def test_a_closing_runner_starts_nothing_new(tmp_path: Path) -> None:
    runner = TaskRunner("n1", tmp_path)
    await runner.close()
    with pytest.raises(Refused):
        runner.start("qmstart", "100", "root@pam", ends_well)


def test_invalid_upid_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(InvalidInput):
        TaskRunner("n1", tmp_path).get("../../etc/passwd")


async def test_warnings_are_counted_and_end_the_log(tmp_path: Path) -> None:
    async def body(handle: TaskHandle) -> None:
        handle.warn("the disk is slow")
        handle.warn("very slow")

    runner = TaskRunner("n1", tmp_path)
    upid = runner.start("qmstart", "100", "root@pam", body)
    record = await runner.wait(upid, timeout_s=5)
    assert (record.state, record.exit_status) == (TaskState.ok, "WARNINGS: 2")
    assert await log_of(runner, upid) == ["WARNING: the disk is slow", "WARNING: very slow", "TASK WARNINGS: 2"]


async def test_full_log_still_gets_result_line(tmp_path: Path) -> None:
    async def body(handle: TaskHandle) -> None:
        handle.log("\n".join(str(number) for number in range(MAX_LOG_LINES - 1)))
        handle.log("the last\ntoo much")
        handle.log("and more")

    runner = TaskRunner("n1", tmp_path)
    upid = runner.start("qmstart", "100", "root@pam", body)
    await runner.wait(upid, timeout_s=5)
    page = await runner.log_page(upid, start=MAX_LOG_LINES - 2, limit=10)
    assert [text for _, text in page.lines] == [str(MAX_LOG_LINES - 2), "the last", LOG_IS_FULL, "TASK OK"]
    assert (page.total, page.lines[0][0]) == (MAX_LOG_LINES + 2, MAX_LOG_LINES - 1)


async def test_multiline_error_becomes_one_line_in_status_and_log(tmp_path: Path) -> None:
    async def body(handle: TaskHandle) -> None:
        raise Refused("qemu said:\n  no\n  never")

    runner = TaskRunner("n1", tmp_path)
    upid = runner.start("qmstart", "100", "root@pam", body)
    assert (await runner.wait(upid, timeout_s=5)).exit_status == "qemu said: no never"
    assert await log_of(runner, upid) == ["TASK ERROR: qemu said: no never"]


async def test_records_lost_in_host_crash_are_rebuilt_from_name_and_log(tmp_path: Path) -> None:
    name = "UPID:n1:00000001:0000000{}:66AABBC{}:qmstart:10{}:root@pam:"
    upids = [name.format(*[number] * 3) for number in range(4)]
    (tmp_path / f"{upids[0]}.json").write_bytes(b"")
    (tmp_path / f"{upids[1]}.log").write_text("start\nTASK OK\n")
    (tmp_path / f"{upids[2]}.log").write_text("start\nTASK ERROR: no image\n")
    (tmp_path / f"{upids[3]}.json").write_bytes(b"\xff\x00")
    (tmp_path / f".{upids[3]}.json.new").write_bytes(b"half")
    runner = TaskRunner("n1", tmp_path)
    assert [runner.get(upid).exit_status for upid in upids[1:3]] == ["OK", "no image"]
    assert [runner.get(upid).state for upid in (upids[0], upids[3])] == [TaskState.interrupted] * 2
    assert await log_of(runner, upids[0]) == ["TASK ERROR: interrupted: the agent ended while the task ran"]
    assert not list(tmp_path.glob(".*"))


async def test_tasks_run_when_log_directory_is_unwritable(tmp_path: Path) -> None:
    directory = tmp_path / "tasks"
    runner = TaskRunner("n1", directory)
    directory.rmdir()
    directory.write_text("in the way")
    upid = runner.start("qmstop", "100", "root@pam", ends_well)
    assert (await runner.wait(upid, timeout_s=5)).state is TaskState.ok
    assert runner.get(upid).exit_status == "OK"


async def test_upid_subject_is_sanitized(tmp_path: Path) -> None:
    runner = TaskRunner("n1", tmp_path)
    upid = runner.start("imgdel", "local:iso/a b.iso", "root@pam!ci", ends_well)
    assert (Upid.parse(upid).subject, Upid.parse(upid).user) == ("local-iso-a-b.iso", "root@pam!ci")
    with pytest.raises(AssertionError):
        runner.start("whatever", "100", "root@pam", ends_well)
    await runner.wait(upid, timeout_s=5)


async def test_start_and_end_signal_changes(tmp_path: Path) -> None:
    runner = TaskRunner("n1", tmp_path)
    upid = runner.start("qmstart", "100", "root@pam", for_ever)
    assert runner.changes == 1
    async with asyncio.timeout(5):
        waiting = asyncio.ensure_future(runner.wait_for_change())
        await begun(runner, upid)
        assert not waiting.done()
        runner.cancel(upid)
        await waiting
    assert runner.changes == 2 and not runner.get(upid).is_running


async def test_close_waits_only_briefly_for_recoverable_hung_task(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("agent.tasks.runner._HUNG_TASK_WAIT_S", 0.05)
    runner, gate = TaskRunner("n1", tmp_path), asyncio.Event()

    async def nothing() -> None:
        pass

    async def hangs(handle: TaskHandle) -> None:
        handle.undo(nothing, UndoStep(kind="late"))
        handle.log("begun")
        while not gate.is_set():
            with contextlib.suppress(asyncio.CancelledError):
                await gate.wait()

    upid = runner.start("qmstart", "100", "root@pam", hangs)
    await begun(runner, upid)
    async with asyncio.timeout(5):
        await runner.close(timeout_s=60, outlasting="late")
    assert [record.upid for record in runner.unsettled()] == [upid]
    assert [record.upid for record in TaskRunner("n1", tmp_path).unsettled()] == [upid], "survives a restart"
    gate.set()
    await runner.wait(upid, timeout_s=5)
    assert not runner.unsettled()


async def test_a_task_that_restarts_the_agent_is_ended_by_the_next_one(tmp_path):
    async def restart(handle):
        handle.commit()
        handle.leave(UndoStep(kind=AGENT_RESTART))
        await for_ever(handle)

    runner = TaskRunner("n1", tmp_path)
    upid = runner.start("srvrestart", "kvorum-agent", "root@pam", restart)
    await begun(runner, upid)
    await asyncio.wait_for(runner.close(), 2)
    # As asyncio.run does on exit.
    (work,) = [task for task in asyncio.all_tasks() if task.get_name() == upid]
    work.cancel()
    await asyncio.wait([work])
    assert runner.get(upid).is_running and not runner.unsettled()

    restarted = TaskRunner("n1", tmp_path)
    assert restarted.get(upid).exit_status == "OK" and restarted.get(upid).is_over
    assert await log_of(restarted, upid) == ["begun", "TASK OK"]


@pytest.mark.parametrize("gets_space", [False, True])
async def test_task_that_succeeded_on_a_full_disk_is_not_undone_after_a_restart(
    tmp_path: Path, gets_space: bool
) -> None:
    undone: list[Mapping[str, str]] = []

    async def undo(arguments: Mapping[str, str]) -> None:
        undone.append(arguments)

    async def body(handle: TaskHandle) -> None:
        handle.log("begun")
        handle.leave(UndoStep(kind="finish-reboot"))
        # A limit of zero bytes refuses writes to files, as a full disk does. Python ignores SIGXFSZ.
        resource.setrlimit(resource.RLIMIT_FSIZE, (0, limits[1]))

    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    runner = TaskRunner("n1", tmp_path)
    try:
        upid = runner.start("qmreboot", "100", "root@pam", body)
        assert (await runner.wait(upid, timeout_s=5)).state is TaskState.ok
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    if gets_space:
        await runner.close()

    restarted = TaskRunner("n1", tmp_path)
    await restarted.recover({"finish-reboot": undo})
    assert undone == []
    if gets_space:
        assert restarted.get(upid).state is TaskState.ok
        assert await log_of(restarted, upid) == ["begun", "TASK OK"]


def test_a_logged_step_omits_files_that_may_hold_secrets() -> None:
    assert str(UndoStep(kind="abandon", arguments={"vmid": "100", "config": "cipassword: x\n"})) == "abandon vmid=100"
