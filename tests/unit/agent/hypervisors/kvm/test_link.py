"""libvirt calls run in uncancellable threads, so callers that need the outcome must wait."""

import asyncio
import contextlib
import threading
from collections.abc import Callable
from typing import Any

import pytest

from agent.hypervisors.driver import Guest, ObservedState, Permit, RunState
from agent.hypervisors.kvm.connection import LibvirtConnection
from agent.hypervisors.kvm.domain_xml import KvmHost
from agent.hypervisors.kvm.driver import AGENTS_MAX, KvmDriver
from agent.hypervisors.kvm.processes import Process
from kvorum.config import GuestConfig
from kvorum.errors import Fenced, Locked, NotFound, Refused, Timeout, Unreachable
from kvorum.ids import NodeName, Vmid

GUEST = Guest(Vmid(100), GuestConfig.parse("memory: 64\n"), (), NodeName("n1"), 1)


async def _always() -> None:
    pass


ALWAYS = Permit(_always, lambda: None)


class Slow:
    """A call that blocks until released."""

    def __init__(self) -> None:
        self.gate = threading.Event()
        self.is_done = False

    def __call__(self, *_: object) -> str:
        self.gate.wait(5)
        self.is_done = True
        return "done"


async def in_thread(
    link: LibvirtConnection, work: Callable[[], str], *, to_the_end: bool, timeout_s: float = 0.01
) -> str:
    return await link._in_thread(work, timeout_s=timeout_s, subject="x", is_long=False, to_the_end=to_the_end)


@pytest.mark.parametrize("to_the_end", [False, True])
async def test_timeout_is_raised_at_deadline_or_after_completion(to_the_end: bool) -> None:
    slow = Slow()
    asyncio.get_running_loop().call_later(0.1, slow.gate.set)
    with pytest.raises(Timeout):
        await in_thread(LibvirtConnection(), slow, to_the_end=to_the_end)
    assert slow.is_done == to_the_end
    slow.gate.set()


async def test_to_the_end_defers_cancel_until_call_completes() -> None:
    slow = Slow()
    task = asyncio.ensure_future(in_thread(LibvirtConnection(), slow, to_the_end=True, timeout_s=5))
    for _ in range(3):
        await asyncio.sleep(0.01)
        task.cancel()
    assert not task.done()
    slow.gate.set()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert slow.is_done


async def test_timed_out_start_stops_the_guest(monkeypatch: pytest.MonkeyPatch) -> None:
    driver = KvmDriver(KvmHost(accel="tcg"))
    reported: list[str] = []

    async def call(work: Any, *, to_the_end: bool = False, **_: Any) -> None:
        reported.append(f"create, to the end: {to_the_end}")
        raise Timeout("libvirt did not answer")

    async def stop(vmid: Vmid) -> None:
        reported.append(f"stop {vmid}")

    async def nothing() -> dict[Vmid, Any]:
        return {}

    monkeypatch.setattr(driver.link, "call", call)
    monkeypatch.setattr(driver, "stop", stop)
    monkeypatch.setattr(driver, "prepare", nothing)
    monkeypatch.setattr(driver, "_processes", nothing)
    with pytest.raises(Timeout):
        await driver.start(GUEST, ALWAYS)
    assert reported == ["create, to the end: True", "stop 100"]


async def test_permit_is_checked_immediately_before_create(monkeypatch: pytest.MonkeyPatch) -> None:
    driver = KvmDriver(KvmHost(accel="tcg"))
    reported: list[str] = []

    def note(what: str) -> Callable[..., Any]:
        async def noted(*_: object) -> dict[Vmid, Any]:
            reported.append(what)
            return {}

        return noted

    def forbid() -> None:
        reported.append(f"check in {threading.current_thread().name}")
        raise Fenced("the lease ran out")

    class Connection:
        def createXML(self, *_: object) -> None:
            reported.append("create")

    async def connected() -> Connection:
        reported.append("connect")
        return Connection()

    monkeypatch.setattr(driver, "_processes", note("processes"))
    monkeypatch.setattr(driver, "prepare", note("prepare"))
    monkeypatch.setattr(driver, "stop", note("stop"))
    monkeypatch.setattr(driver.link, "_connected", connected)
    monkeypatch.setattr(driver.link._pool, "lend", lambda **_: contextlib.nullcontext(Connection()))
    with pytest.raises(Fenced):
        await driver.start(GUEST, Permit(note("ask"), forbid))
    assert reported == ["processes", "prepare", "ask", "connect", "check in libvirt-long_0"]


async def test_a_guest_that_libvirt_is_too_busy_to_stop_is_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    driver, running = KvmDriver(KvmHost(accel="tcg")), {Vmid(100): Process(7, 1.0)}

    async def busy(*_: Any, **__: Any) -> None:
        raise Locked("something else works on it")

    async def seen() -> dict[Vmid, Process]:
        return dict(running)

    async def kill(vmid: Vmid, _: Process) -> None:
        del running[vmid]

    monkeypatch.setattr(driver.link, "call", busy)
    monkeypatch.setattr(driver, "_processes", seen)
    monkeypatch.setattr(driver, "_kill", kill)
    await driver.stop(Vmid(100))
    assert not running


async def test_shutdown_survives_libvirtd_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a reboot would abort and leave the guest stopped."""
    driver, running = KvmDriver(KvmHost(accel="tcg")), {Vmid(100): Process(7, 1.0)}

    async def observe(_: Vmid) -> ObservedState:
        return ObservedState(RunState.running, 7)

    async def broken(*_: Any, **__: Any) -> None:
        asyncio.get_running_loop().call_later(0.05, running.clear)
        raise Unreachable("the connection to libvirt broke")

    async def seen() -> dict[Vmid, Process]:
        return dict(running)

    monkeypatch.setattr(driver, "observe", observe)
    monkeypatch.setattr(driver.link, "call", broken)
    monkeypatch.setattr(driver, "_processes", seen)
    await driver.shutdown(Vmid(100), timeout_s=5)
    assert not running


class LateStart:
    """Fake libvirt with a crashed agent's start in progress. `answers` has each stop result (None: success)."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *answers: Exception | None, pids: tuple[int, ...] = ()) -> None:
        self.driver = KvmDriver(KvmHost(accel="tcg"))
        self.answers = list(answers)
        # One per scan; 0: none.
        self.pids = list(pids)
        self.killed: list[int] = []
        for name in ("_processes", "_kill"):
            monkeypatch.setattr(self.driver, name, getattr(self, name))
        monkeypatch.setattr(self.driver.link, "call", self._call)

    async def _call(self, work: Any, *, to_the_end: bool = False, **_: Any) -> None:
        assert to_the_end, "an abandoned call leaves the outcome unknown"
        answer = self.answers.pop(0)
        if answer is not None:
            raise answer

    async def _processes(self) -> dict[Vmid, Process]:
        pid = self.pids.pop(0) if self.pids else 0
        return {Vmid(100): Process(pid, 1.0)} if pid else {}

    async def _kill(self, vmid: Vmid, process: Process) -> None:
        self.killed.append(process.pid)


async def test_late_start_cleanup_repeats_until_domain_is_gone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    late = LateStart(monkeypatch, None, NotFound("guest 100: does not run here"))
    await late.driver.end_late_start(Vmid(100))
    assert late.answers == []


@pytest.mark.parametrize("error", [Timeout("no answer"), Refused("the domain is not running")])
async def test_inconclusive_libvirt_error_is_raised_for_retry(
    monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    with pytest.raises(type(error)):
        await LateStart(monkeypatch, error).driver.end_late_start(Vmid(100))


async def test_process_unknown_to_libvirt_is_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    late = LateStart(monkeypatch, NotFound("guest 100: does not run here"), pids=(0, 8))
    await late.driver.end_late_start(Vmid(100))
    assert late.killed == [8]


async def test_hung_guest_agents_do_not_block_other_calls(monkeypatch: pytest.MonkeyPatch) -> None:
    driver = KvmDriver(KvmHost(accel="tcg"))
    asked: list[str] = []
    most, answer = [0], asyncio.Event()

    async def silent(_work: Any, *, subject: str, **_: Any) -> str:
        assert subject not in asked, "one call per guest"
        asked.append(subject)
        most[0] = max(most[0], len(asked))
        await answer.wait()
        asked.remove(subject)
        return "{}"

    async def never(*_: Any, **__: Any) -> None:
        raise AssertionError("starts and migrations go over this connection")

    monkeypatch.setattr(driver.link, "call", never)
    monkeypatch.setattr(driver.agent_link, "call", silent)
    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        for number in range(20):
            group.create_task(driver.ask_agent(Vmid(100 + number % 10), "{}"))
        await asyncio.sleep(0.01)
        answer.set()
    assert most == [AGENTS_MAX] and not asked
