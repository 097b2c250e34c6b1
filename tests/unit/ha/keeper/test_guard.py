"""The guard's actions on real processes and files, with a scripted store worker."""

import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec
import pytest

from ha.keeper import core, guard, watchdog
from ha.keeper.guard import Guard, LoopDelays
from ha.keeper.incidents import Incident
from ha.keeper.link import Call, SlotConnection, SupervisorLost
from ha.keeper.processes import GuardedGuest, GuestProcesses, scan
from ha.lease_state import LIVE, NONE, LeaseState, boot_id, boottime, read
from ha.leases import FAST, MARGIN_S, PATIENT, profile_by_name

UID = "11111111-2222-3333-4444-555555555555"
# Avoids the VMIDs of any lab running on the same machine.
VMID = 900_000_000 + os.getpid()
SID = f"vm:{VMID}"


class FakeWatchdog:
    def __init__(self) -> None:
        self.summary: list[str] = []

    def arm(self, timeout_s: float) -> None:
        self.summary.append(f"arm {timeout_s:g}")

    def pet(self) -> None:
        pass

    def disarm(self) -> None:
        self.summary.append("disarm")

    def reset(self) -> None:
        self.summary.append("reset")

    def describe(self) -> str:
        return "a fake"


class FakeLine:
    """Return one of `answers` per wait, then call `at_end`."""

    def __init__(self, *answers: core.Event | None, at_end: Callable[[], None] = lambda: None) -> None:
        self.answers = list(answers)
        self.at_end = at_end
        self.asked: list[Call] = []
        self.waited: list[float] = []
        self.slots: SlotConnection | None = None

    def ask(self, call: Call) -> None:
        self.asked.append(call)

    def wait(self, timeout_s: float) -> core.Event | None:
        self.waited.append(timeout_s)
        if self.answers:
            return self.answers.pop(0)
        self.at_end()
        return None


class FakeBox:
    def __init__(self) -> None:
        self.records: list[Incident] = []

    def put(self, record: Incident) -> None:
        self.records.append(record)


@pytest.fixture
def guest() -> Iterator[subprocess.Popen[bytes]]:
    """A process that looks like QEMU to the keeper."""
    script = "import time; time.sleep(60)"
    with subprocess.Popen([sys.executable, "-c", script, "-name", f"guest=kvorum-{VMID}"]) as process:
        # The process matches only after exec.
        while not scan([GuardedGuest(SID)]):
            time.sleep(0.005)
        yield process
        process.kill()
    while scan([GuardedGuest(SID)]):
        time.sleep(0.005)


@pytest.fixture
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A keeper directory with the previous keeper's live lease and one guarded guest."""
    monkeypatch.setattr(guard, "STATE_FILE", tmp_path / "state.json")
    monkeypatch.setattr(guard, "GUESTS_FILE", tmp_path / "guests.json")
    _lives_until(tmp_path, boottime() + FAST.pause_after_s - 0.1)
    (tmp_path / "guests.json").write_bytes(msgspec.json.encode({"revision": 1, "guests": [{"sid": SID, "uuid": ""}]}))
    return tmp_path


def _lives_until(files: Path, at: float) -> None:
    state = LeaseState(
        phase=LIVE,
        incarnation=3,
        valid_until_boottime=at,
        boot_id=boot_id(),
        uid=UID,
        sids=(SID,),
        profile=FAST,
    )
    (files / "state.json").write_bytes(msgspec.json.encode(state))


class Scene:
    def __init__(self, *answers: core.Event | None) -> None:
        self.watchdog, self.box = FakeWatchdog(), FakeBox()
        self.line = FakeLine(*answers)
        self.guard = Guard(UID, line=self.line, watchdog=self.watchdog, guests=GuestProcesses(), box=self.box)
        self.line.at_end = self.guard.stop

    @property
    def kinds(self) -> list[str]:
        return [record.kind for record in self.box.records]


def test_departed_node_kills_guests_before_disarming(files: Path, guest: subprocess.Popen[bytes]) -> None:
    scene = Scene(core.Left())
    scene.guard.run()
    assert guest.poll() is None, "run() alone must not kill guests"
    scene.line.at_end = lambda: None
    scene.guard.end()
    assert guest.wait(5) == -9
    assert scene.watchdog.summary[-1] == "disarm"
    assert "reset" not in scene.watchdog.summary
    assert list(files.iterdir()) == []
    assert scene.kinds == ["armed", "killed", "gone", "disarmed"]


def test_stop_with_running_guests_keeps_lease_and_watchdog(files: Path, guest: subprocess.Popen[bytes]) -> None:
    scene = Scene()
    scene.guard.run()
    assert guest.poll() is None
    assert read(files / "state.json").phase == LIVE
    assert scene.watchdog.summary == ["arm 5"]


def test_stop_without_guests_disarms_and_blocks_starts(files: Path) -> None:
    scene = Scene()
    scene.guard.run()
    assert read(files / "state.json").phase == NONE
    assert scene.watchdog.summary == ["arm 5", "disarm"]
    assert scene.kinds == ["armed", "disarmed"]


def test_worker_exit_during_stop_is_clean(files: Path) -> None:
    """Restarting for the lost worker would keep the keeper running until it is killed, resetting the host."""
    scene = Scene()

    def stop_all() -> None:
        scene.guard.stop()
        raise SupervisorLost("the store worker's supervisor has exited")

    scene.line.at_end = stop_all
    scene.guard.run()
    assert scene.watchdog.summary == ["arm 5", "disarm"]


@pytest.mark.parametrize(
    ("guests", "tick_s"), [([], core.TICK_IDLE_S), ([{"sid": SID, "uuid": ""}], core.TICK_ENDING_S)]
)
def test_polls_less_often_without_guests(files: Path, guests: list[dict[str, str]], tick_s: float) -> None:
    _lives_until(files, boottime() - 1)
    (files / "guests.json").write_bytes(msgspec.json.encode({"revision": 2, "guests": guests}))
    scene = Scene(None, None)
    scene.guard.run()
    assert read(files / "state.json").phase == NONE
    assert scene.line.waited[-1] == tick_s


@pytest.mark.parametrize(
    ("age_s", "changes", "is_idle"),
    [
        (0.5, {}, True),
        (1.1, {}, False),
        (0.5, {"calling_since": 100.0}, False),
        (0.5, {"slot": core.SlotPath(name="file")}, False),
        (0.5, {"profile": profile_by_name("fast", watchdog_s=3.5)}, False),
    ],
)
def test_ticks_slow_down_only_between_timely_renewals(age_s: float, changes: dict[str, object], is_idle: bool) -> None:
    state = core.State(phase=LIVE, anchor=100.0, **{"profile": FAST, **changes})
    assert core.is_idle(state, 100.0 + age_s) == is_idle
    assert core.TICK_IDLE_S + watchdog.PET_PERIOD_S < MARGIN_S


def test_stop_during_hung_start_keeps_watchdog_armed(files: Path) -> None:
    scene = Scene()
    guests = {"revision": 2, "guests": [{"sid": SID, "uuid": ""}], "left_behind": [SID]}

    def stop() -> None:
        (files / "guests.json").write_bytes(msgspec.json.encode(guests))
        scene.guard.stop()

    scene.line.at_end = stop
    scene.guard.run()
    assert scene.watchdog.summary == ["arm 5"]
    assert read(files / "state.json").phase == LIVE


def test_expired_lease_kills_and_records_cause(files: Path, guest: subprocess.Popen[bytes]) -> None:
    _lives_until(files, boottime() + 0.5)
    scene = Scene(core.Failed("no_quorum: no quorum: missing n2"))
    scene.line.at_end = lambda: scene.guard.stop() if guest.poll() is not None else None
    scene.guard.run()
    assert guest.wait(5) == -9
    paused, killed = (record for record in scene.box.records if record.kind in ("paused", "killed"))
    assert "no renewal was acknowledged for 3.5 s" in paused.cause
    assert killed.age_s["store"] >= FAST.kill_after_s  # the record is rounded
    assert [renewal.failure for renewal in killed.renewals] == ["no_quorum: no quorum: missing n2"]
    assert (killed.guests, killed.profile, killed.watchdog) == ((SID,), "fast", "a fake")


def test_profile_change_rearms_watchdog(files: Path, guest: subprocess.Popen[bytes]) -> None:
    scene = Scene(None, core.Renewed(boottime(), 3), core.Renewed(boottime(), 3), core.Renewed(boottime(), 3))
    content = {"revision": 2, "guests": [{"sid": SID, "uuid": ""}], "profile": PATIENT}
    (files / "guests.json").write_bytes(msgspec.json.encode(content))
    scene.guard.run()
    assert scene.watchdog.summary == ["arm 5", "arm 26"]
    assert {call.profile.name for call in scene.line.asked if isinstance(call, core.Renew)} == {"fast", "patient"}


def test_loop_delay_is_kept_for_a_minute() -> None:
    late = LoopDelays()
    late.note(100.0, 0.01)
    assert late.worst(100.0) == (0.0, 0.0)
    late.note(101.0, 2.5)
    late.note(102.0, 0.2)
    assert late.worst(103.0) == (2.5, 2.0)
    assert late.worst(162.0) == (0.2, 60.0)
    assert late.worst(170.0) == (0.0, 0.0)


def test_a_slot_of_an_earlier_membership_is_not_written(files: Path) -> None:
    """Peers read a different block for this node and would consider it dead."""
    for member, needs_restart in (("another", False), (UID, True)):
        _lives_until(files, boottime() + FAST.pause_after_s - 0.1)
        slot = {"path": "/f", "name": "s", "number": 3, "member": member, "may_say": True}
        (files / "guests.json").write_bytes(msgspec.json.encode({"revision": 1, "lease_wanted": True, "slot": slot}))
        scene = Scene(core.Renewed(boottime(), 3))
        scene.guard.run()
        assert scene.guard.needs_restart is needs_restart


@pytest.fixture
def full(files: Path) -> Path:
    """Simulate a full disk by making the temporary state file unwritable."""
    (files / "state.new").mkdir()
    return files


def test_unwritable_state_is_logged_once_and_keeper_continues(
    full: Path, guest: subprocess.Popen[bytes], caplog: pytest.LogCaptureFixture
) -> None:
    before = read(full / "state.json")
    scene = Scene(None, None, core.Renewed(boottime(), 3), None)
    scene.guard.run()
    assert guest.poll() is None
    assert caplog.text.count("cannot be written") == 1
    assert read(full / "state.json") == before, "the next keeper must inherit the lease"
    assert scene.watchdog.summary == ["arm 5"]


def test_unwritable_state_is_invalidated_when_fenced(full: Path) -> None:
    """Another node may run the guests, and the old file would allow local starts until A."""
    scene = Scene()
    scene.guard._load_guests()
    scene.guard._step(core.Refused(boottime(), 3))
    assert read(full / "state.json").phase == NONE


def test_unwritable_state_is_invalidated_before_shorter_profile(full: Path) -> None:
    """The next keeper would trust it after a takeover."""
    state = msgspec.structs.replace(read(full / "state.json"), profile=PATIENT, valid_until_boottime=boottime() + 20)
    (full / "state.json").write_bytes(msgspec.json.encode(state))
    wanted = {"revision": 1, "guests": [{"sid": SID, "uuid": ""}], "profile": FAST}
    (full / "guests.json").write_bytes(msgspec.json.encode(wanted))
    scene = Scene(core.Renewed(boottime(), 3))
    seen: list[str] = []
    scene.line.ask = lambda call, **_: seen.append(f"{call.profile.name} {read(full / 'state.json').phase}")  # type: ignore
    scene.guard.run()
    assert seen == ["patient live", "fast none"]


def test_unwritable_state_is_invalidated_when_disarming(full: Path) -> None:
    scene = Scene()
    scene.guard.run()
    assert scene.watchdog.summary == ["arm 5", "disarm"]
    assert read(full / "state.json").phase == NONE


def test_unreadable_guest_list_is_logged_once(files: Path, caplog: pytest.LogCaptureFixture) -> None:
    (files / "guests.json").write_bytes(b"{")
    Scene(None, None, None).guard.run()
    assert caplog.text.count("cannot be read") == 1


@pytest.mark.parametrize("content", [b"{", None])
def test_missing_list_falls_back_to_previous_guests(
    files: Path, guest: subprocess.Popen[bytes], content: bytes | None
) -> None:
    """Otherwise they outlive the lease with the watchdog disarmed, while other nodes take over."""
    (files / "guests.json").unlink()
    if content is not None:
        (files / "guests.json").write_bytes(content)
    _lives_until(files, boottime() - FAST.kill_grace_s)
    scene = Scene(None, None)
    scene.guard.run()
    assert guest.wait(5) == -9
    _lives_until(files, boottime() + 1.0)
    scene = Scene(None)
    scene.guard.run()
    assert scene.watchdog.summary[0] == "arm 5"
    assert read(files / "state.json").sids == (SID,)
