"""State that kvorum-ha keeps between rounds, and when it is discarded."""

import asyncio
import errno
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ha import lrm
from ha.lease_state import LeaseState
from ha.runtime import daemon, inputs
from ha.runtime.daemon import HaLoop
from ha.runtime.inputs import KeeperFiles, StoreSnapshot
from ha.status import LrmStatus, ManagerStatus, Service, State
from kvorum.errors import Refused
from kvorum.node import Identity
from kvorum.v1 import replica_pb2, status_pb2

ME = Identity(name="n1", uid="u1", address="10.0.0.1", cluster_name="c")


async def never(*_arguments: object, **_options: object) -> None:
    await asyncio.Event().wait()


def nothing(*_arguments: object, **_options: object) -> None:
    pass


def of_epoch(number: int) -> Any:
    return SimpleNamespace(replica=SimpleNamespace(epoch=number))


def _local(memory: lrm.LrmState, **changes: Any) -> lrm.LocalView:
    """A view with a stop order for the already stopped vm:100."""
    order = Service(state=State.request_stop, node="n1", uid="o1", incarnation=3)
    view = lrm.LocalView(
        node=ME.node_name,
        lease=LeaseState(phase="live", incarnation=3, sids=("vm:100",)),
        status=ManagerStatus(service_status={"vm:100": order}),
        resources={},
        configs=frozenset({"vm:100"}),
        running=frozenset(),
        written=LrmStatus(session=memory.session),
        registered=("vm:100",),
        is_lease_wanted=True,
    )
    return replace(view, **changes)


async def test_new_epoch_reloads_store_even_if_log_is_shorter() -> None:
    store: Any = SimpleNamespace(get_at=never)
    executor: Any = SimpleNamespace(starting=never)
    rounds = HaLoop(store, Any, executor, Any)  # type: ignore[arg-type]
    async with asyncio.TaskGroup() as group:
        assert not rounds._reset_on_new_epoch(of_epoch(0), group)
        mirror, session = rounds._mirror, rounds._memory.session
        mirror.index = 1000
        assert not rounds._reset_on_new_epoch(of_epoch(0), group)
        assert rounds._mirror is mirror
        rounds._is_settled = True
        assert rounds._reset_on_new_epoch(of_epoch(1 << 32 | 7), group)
        assert (rounds._mirror is mirror, rounds._mirror.index, rounds._is_settled) == (False, 0, False)
        assert rounds._memory.session != session
        first = rounds._mirroring
        assert rounds._reset_on_new_epoch(of_epoch(2 << 32 | 9), group)
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        assert first is not None and first.cancelled(), "the old cache task must be cancelled"
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()


class Starts:
    """Fake agent starts, each finishing when its event is set."""

    def __init__(self, *sids: str) -> None:
        self.left = {sid: asyncio.Event() for sid in sids}

    async def starting(self) -> frozenset[str]:
        return frozenset(self.left)

    async def settle(self, sid: str) -> None:
        await self.left[sid].wait()


async def test_hung_start_from_previous_run_blocks_only_its_guest() -> None:
    executor: Any = Starts("vm:100", "ct:101")
    store: Any = SimpleNamespace(list=never)
    rounds = HaLoop(store, Any, executor, Any)  # type: ignore[arg-type]
    async with asyncio.timeout(5), asyncio.TaskGroup() as group:
        settling = group.create_task(rounds._settle())
        while not rounds._is_settled:
            await asyncio.sleep(0)
        assert rounds._memory.busy == {"vm:100", "ct:101"}
        rounds._wake.clear()
        executor.left["ct:101"].set()
        await rounds._wake.wait()
        assert rounds._memory.busy == {"vm:100"}
        settling.cancel()


async def test_start_list_from_before_recovery_is_discarded() -> None:
    asked, answer = asyncio.Event(), asyncio.Event()

    async def starting() -> frozenset[str]:
        asked.set()
        await answer.wait()
        return frozenset({"vm:100"})

    executor: Any = SimpleNamespace(starting=starting)
    store: Any = SimpleNamespace(list=never)
    rounds = HaLoop(store, Any, executor, Any)  # type: ignore[arg-type]
    async with asyncio.timeout(5), asyncio.TaskGroup() as group:
        settling = group.create_task(rounds._settle())
        await asked.wait()
        rounds._memory = lrm.LrmState(session="next")
        answer.set()
        await settling
    assert (rounds._memory.busy, rounds._is_settled) == (frozenset(), False)


async def test_shutdown_reports_stuck_start(caplog: pytest.LogCaptureFixture, tmp_path: Path) -> None:
    files = KeeperFiles(guests=tmp_path / "guests.json", state=tmp_path / "state.json")
    store: Any = SimpleNamespace(list=never)
    executor: Any = SimpleNamespace(cancel_backups=never)
    rounds = HaLoop(store, Any, executor, files)  # type: ignore[arg-type]
    rounds._memory = lrm.mark_starting(rounds._memory, frozenset({"vm:100"}))
    files.register(["vm:100"], is_lease_wanted=True, profile=None, left_behind=("vm:100",))
    rounds._at_rest.set()
    await rounds.shut_down(is_reboot=True, longest_s=5)
    assert "vm:100: start in progress" in caplog.text
    assert "vm:100: start is stuck in the hypervisor, shutting down anyway" in caplog.text
    assert files.left_behind() == ("vm:100",)
    files.register(["vm:100"], is_lease_wanted=True, profile=None)
    assert files.left_behind() == ()


async def test_guest_started_during_scan_is_not_reported_stopped(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The scan missed the process, and the start finished first. Reporting it stopped would move it to another node."""
    files = KeeperFiles(guests=tmp_path / "guests.json", state=tmp_path / "state.json")
    files.register(["vm:100"], is_lease_wanted=True, profile=None)
    store: Any = SimpleNamespace(list=never)
    rounds = HaLoop(store, ME, Any, files)  # type: ignore[arg-type]
    rounds._memory = lrm.mark_starting(rounds._memory, frozenset({"vm:100"}))
    view = _local(rounds._memory)

    async def look(*_arguments: object, **_options: object) -> tuple[lrm.LocalView, tuple[()]]:
        rounds._memory = lrm.clear_busy(rounds._memory, "vm:100")
        return view, ()

    output: list[LrmStatus] = []

    async def write(status: LrmStatus, _reading: object) -> None:
        output.append(status)

    monkeypatch.setattr(daemon, "local_view", look)
    monkeypatch.setattr(daemon, "read_profile", lambda *_: None)
    monkeypatch.setattr(rounds, "_write_lrm_status", write)
    async with asyncio.TaskGroup() as group:
        await rounds._keep_local(Any, group)  # type: ignore[arg-type]
        assert not any(status.results for status in output)
        assert rounds._wake.is_set(), "must rescan immediately"
        await rounds._keep_local(Any, group)  # type: ignore[arg-type]
        assert output[-1].results["o1"].exit_code == 0, "the next scan is used"


async def test_hung_scan_does_not_block_manager_and_is_discarded(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """A guest may have started since, and reporting it stopped would run it twice."""
    store: Any = SimpleNamespace(list=never)
    rounds = HaLoop(store, ME, Any, KeeperFiles(guests=tmp_path / "guests.json"))  # type: ignore[arg-type]
    rounds._mirror.index, rounds._is_settled, rounds._epoch = 1, True, 0
    managed: list[int] = []
    looks: list[asyncio.Event] = []
    output: list[LrmStatus] = []
    now, quorate = [100.0], SimpleNamespace(quorate=True)

    async def read(_store: object, mirror: Any) -> Any:
        return SimpleNamespace(revision=mirror.revision, replica=SimpleNamespace(ready=True, epoch=0), leases=quorate)

    async def manage(*_: object) -> None:
        managed.append(1)

    async def look(*_arguments: object, **_options: object) -> tuple[lrm.LocalView, tuple[()]]:
        looks.append(asyncio.Event())
        await looks[-1].wait()
        return _local(rounds._memory), ()

    async def write(status: LrmStatus, _reading: object) -> None:
        output.append(status)

    for name, replacement in (("read_store", read), ("read_settings", nothing), ("leases_of", lambda *_, **__: {})):
        monkeypatch.setattr(daemon, name, replacement)
    monkeypatch.setattr(daemon, "local_view", look)
    monkeypatch.setattr(daemon, "read_profile", nothing)
    monkeypatch.setattr(daemon, "boottime", lambda: now[0])
    monkeypatch.setattr(daemon, "LOCAL_S", 0.01)
    monkeypatch.setattr(rounds, "_outage", SimpleNamespace(look=nothing))
    monkeypatch.setattr(rounds, "_slots", SimpleNamespace(want=nothing, observations=None, use=nothing))
    monkeypatch.setattr(rounds, "_manage", manage)
    monkeypatch.setattr(rounds, "_write_lrm_status", write)
    async with asyncio.timeout(10), asyncio.TaskGroup() as group:
        for _ in range(3):
            await rounds._round(group)
            now[0] += 4
        assert (len(managed), len(looks)) == (3, 1), "the manager must continue without a second scan"
        assert "is too slow" in rounds._trouble
        looks[0].set()
        await asyncio.sleep(0.01)
        assert output == []
        await rounds._round(group)
        looks[1].set()
        await asyncio.sleep(0.01)
        assert output[-1].results["o1"].exit_code == 0, "the next scan is used"
        await rounds._round(group)
        looks[2].set()
    assert rounds._trouble == ""


async def test_slow_scan_counts_only_if_store_is_unchanged() -> None:
    store: Any = SimpleNamespace(list=never)
    rounds = HaLoop(store, ME, Any, Any)  # type: ignore[arg-type]
    reading: Any = SimpleNamespace(revision=rounds._mirror.revision)
    assert not rounds._is_old(reading, 2.0)
    rounds._mirror.revision += 1
    assert rounds._is_old(reading, 2.0)
    assert not rounds._is_old(reading, 0.1)
    with pytest.raises(Refused, match="is too slow"):
        rounds._is_old(reading, 10.0)


async def test_round_continues_when_run_is_full(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Shutdown still waits until the keeper knows of the hung start, or the watchdog would be disarmed."""
    files = KeeperFiles(guests=tmp_path / "guests.json", state=tmp_path / "state.json")
    store: Any = SimpleNamespace(list=never)
    rounds = HaLoop(store, ME, Any, files)  # type: ignore[arg-type]
    rounds._memory = lrm.mark_starting(rounds._memory, frozenset({"vm:101"}))
    rounds._shutdown = lrm.Shutdown(is_reboot=True, since=0.0)
    output: list[LrmStatus] = []
    is_full = [True]
    written = inputs.write_atomically

    async def look(*_arguments: object, **_options: object) -> tuple[lrm.LocalView, tuple[()]]:
        return _local(rounds._memory, shutdown=rounds._shutdown), ()

    async def write(status: LrmStatus, _reading: object) -> None:
        output.append(status)

    def write_file(path: Path, content: bytes, *, mode: int) -> None:
        if is_full[0]:
            raise OSError(errno.ENOSPC, "No space left on device")
        written(path, content, mode=mode)

    monkeypatch.setattr(inputs, "write_atomically", write_file)
    monkeypatch.setattr(daemon, "local_view", look)
    monkeypatch.setattr(daemon, "read_profile", nothing)
    monkeypatch.setattr(rounds, "_write_lrm_status", write)
    reading: Any = SimpleNamespace(revision=rounds._mirror.revision)
    async with asyncio.TaskGroup() as group:
        trouble = await daemon._capture_error(rounds._keep_local, reading, group)
        assert "No space left on device" in trouble
        assert output[-1].results["o1"].exit_code == 0
        assert not rounds._at_rest.is_set()
        is_full[0] = False
        assert await daemon._capture_error(rounds._keep_local, reading, group) == ""
    assert (files.left_behind(), rounds._at_rest.is_set()) == (("vm:101",), True)


async def test_local_step_rereads_store_after_slow_or_failed_manager_step(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise a guest just moved here is stopped as a stray, and a crashed one stays down."""
    store: Any = SimpleNamespace(list=never)
    rounds = HaLoop(store, ME, Any, Any)  # type: ignore[arg-type]
    rounds._mirror.index, rounds._is_settled, rounds._epoch = 1, True, 0
    seen: list[int] = []

    async def read(_store: object, mirror: Any) -> Any:
        return SimpleNamespace(revision=mirror.revision, replica=SimpleNamespace(ready=True, epoch=0), leases=quorate)

    async def manage(*_: object) -> None:
        if not seen:
            rounds._mirror.revision += 1
        raise Refused("the store does not take one of the moves")

    async def keep(reading: Any, _group: object) -> None:
        seen.append(reading.revision)

    quorate = SimpleNamespace(quorate=True)
    for name, replacement in (("read_store", read), ("read_settings", nothing), ("leases_of", lambda *_, **__: {})):
        monkeypatch.setattr(daemon, name, replacement)
    monkeypatch.setattr(rounds, "_slots", SimpleNamespace(want=nothing, observations=None))
    monkeypatch.setattr(rounds, "_manage", manage)
    monkeypatch.setattr(rounds, "_keep_local", keep)
    async with asyncio.TaskGroup() as group:
        await rounds._round(group)
        await rounds._round(group)
    assert seen == [1, 1]
    assert rounds._trouble == "the store does not take one of the moves"


async def test_a_round_without_a_decision_reads_no_load_reports(monkeypatch: pytest.MonkeyPatch) -> None:
    requests, now = [], [100.0]

    async def list_status(**request: object) -> status_pb2.ListStatusResponse:
        requests.append(request)
        return status_pb2.ListStatusResponse()

    identity = Identity(name="n1", uid="u1", address="10.0.0.1", cluster_name="c")
    rounds = HaLoop(SimpleNamespace(list_status=list_status), identity, None, None)
    monkeypatch.setattr(daemon, "boottime", lambda: now[0])
    leases = replica_pb2.ListLeasesResponse(leader=True)
    counts = []
    for revision in (1, 1, 2):
        await rounds._manage(StoreSnapshot({}, revision, replica_pb2.GetReplicaStatusResponse(), leases), None)
        counts.append(len(requests))
        now[0] += 11
    assert counts == [3, 3, 6]


@pytest.mark.parametrize(
    ("path", "wakes_others"),
    [("nodes/n2/lrm_status", False), ("nodes/n1/lrm_status", True), ("ha/manager_status", True), ("", True)],
)
def test_only_the_manager_wakes_for_another_nodes_lrm_status(path, wakes_others):
    """All nodes write theirs when a resource is added, so each would run a round for every node."""
    rounds = HaLoop(None, ME, None, None)
    assert rounds._is_urgent(path) == wakes_others
    rounds._is_manager = True
    assert rounds._is_urgent(path)
