"""Watchdog selection, and the messages sent to a containerized host's supervisor."""

import errno
import logging
import os
import socket
import struct
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.ha.admission import watchdog_warnings
from ha.keeper import watchdog
from ha.keeper.watchdog import SOCKET_ENV, Device, Supervisor, SystemCall, boot_status, find
from ha.keeper.watchdog_choice import DEVICE_ENV, Devices


class Listener:
    """The supervisor's end."""

    def __init__(self, path: Path) -> None:
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self._socket.bind(str(path))

    def heard(self) -> list[str]:
        texts = []
        while True:
            try:
                texts.append(self._socket.recv(128).decode())
            except BlockingIOError:
                return texts

    def close(self) -> None:
        self._socket.close()


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "w"


@pytest.fixture
def listener(path: Path) -> Iterator[Listener]:
    one = Listener(path)
    yield one
    one.close()


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    now = [100.0]
    monkeypatch.setattr(watchdog, "boottime", lambda: now[0])
    return now


def test_nothing_is_sent_before_the_arming(path: Path, listener: Listener) -> None:
    Supervisor(path).pet()
    assert listener.heard() == []


def test_arm_and_ping_send_deadline(path: Path, listener: Listener, clock: list[float]) -> None:
    one = Supervisor(path)
    one.arm(5.0)
    clock[0] = 101.0
    one.pet()
    assert listener.heard() == ["alive 105.000", "alive 106.000"]


def test_pings_are_rate_limited(path: Path, listener: Listener, clock: list[float]) -> None:
    one = Supervisor(path)
    one.arm(5.0)
    for _ in range(100):
        clock[0] += 0.01
        one.pet()
    assert 4 <= len(listener.heard()) <= 6


def test_disarm_sends_off_and_stops_pings(path: Path, listener: Listener, clock: list[float]) -> None:
    one = Supervisor(path)
    one.arm(5.0)
    one.disarm()
    clock[0] += 10
    one.pet()
    assert listener.heard() == ["alive 105.000", "off"]


def test_disarm_cancels_previous_keepers_timer(path: Path, listener: Listener) -> None:
    Supervisor(path).arm(5.0)
    Supervisor(path).disarm()
    assert listener.heard()[-1] == "off"


def test_reset_notifies_supervisor_and_reboots(path: Path, listener: Listener, monkeypatch: pytest.MonkeyPatch) -> None:
    reboots: list[bool] = []
    monkeypatch.setattr(watchdog, "reboot", lambda: reboots.append(True))
    Supervisor(path).reset()
    assert (listener.heard(), reboots) == (["reset"], [True])


def test_stalled_listener_does_not_block_guard(path: Path, listener: Listener) -> None:
    one = Supervisor(path)
    for _ in range(3000):
        one.arm(5.0)
    assert 0 < len(listener.heard()) < 3000


def test_disarm_is_resent_when_socket_drains(path: Path, listener: Listener) -> None:
    """Otherwise an idle host would be reset."""
    one = Supervisor(path)
    for _ in range(3000):
        one.arm(5.0)
    one.disarm()
    assert listener.heard()[-1] != "off"
    one.pet()
    one.pet()
    assert listener.heard() == ["off"]


def test_missing_listener_is_logged_once_and_reconnected(
    path: Path, clock: list[float], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    one = Supervisor(path)
    for _ in range(5):
        one.arm(5.0)
    assert caplog.text.count("NO WATCHDOG") == 1
    for _ in range(2):
        listener = Listener(path)
        clock[0] += 1
        one.pet()
        clock[0] += 1
        one.pet()
        assert listener.heard()[-1] == f"alive {clock[0] + 5:.3f}"
        # A restarted listener has a new socket at the same path.
        listener.close()
        path.unlink()
    assert "is responding again" in caplog.text


def test_supervisor_socket_takes_precedence(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(SOCKET_ENV, str(path))
    devices = host_with(path.parent, {})
    assert isinstance(find(devices), Supervisor)
    monkeypatch.delenv(SOCKET_ENV)
    assert isinstance(find(devices), Device)
    assert isinstance(find(host_with(path.parent / "other")), SystemCall)


def host_with(base: Path, *drivers: dict[str, str]) -> Devices:
    """Return devices that are links to /dev/null, with the given sysfs attributes."""
    devices = Devices(base / "dev", base / "sysfs", base / "record")
    devices.dev.mkdir(parents=True, exist_ok=True)
    for number, facts in enumerate(drivers):
        (devices.dev / f"watchdog{number or ''}").symlink_to(os.devnull)
        (devices.sysfs / f"watchdog{number}").mkdir(parents=True)
        for name, value in facts.items():
            (devices.sysfs / f"watchdog{number}" / name).write_text(f"{value}\n")
    return devices


@pytest.mark.parametrize("useless", [{"identity": "iamt_wdt"}, {"options": "0x8580"}, {"min_timeout": "120"}])
def test_a_device_that_cannot_reset_in_time_is_skipped(tmp_path, monkeypatch, useless):
    monkeypatch.delenv(SOCKET_ENV, raising=False)
    alone = find(host_with(tmp_path / "a", useless)).describe()
    assert "dev/watchdog (" in alone and watchdog_warnings({"n1": alone})
    found = find(host_with(tmp_path / "b", useless, {"identity": "Software Watchdog"}))
    assert found.describe() == f"softdog {tmp_path}/b/dev/watchdog1, not armed"


@pytest.mark.parametrize(
    ("name", "start"),
    [("", "hardware"), ("softdog", "softdog"), ("/dev/watchdog1", "softdog"), ("iTCO_wdt", "hardware"), ("x", "none")],
)
def test_the_operator_chooses_the_device(tmp_path, monkeypatch, name, start):
    monkeypatch.delenv(SOCKET_ENV, raising=False)
    monkeypatch.setenv(DEVICE_ENV, name)
    devices = host_with(tmp_path, {"identity": "iTCO_wdt"}, {"identity": "Software Watchdog"})
    assert find(devices).describe().startswith(start)


def test_a_new_choice_does_not_abandon_an_armed_device(tmp_path, monkeypatch):
    monkeypatch.delenv(SOCKET_ENV, raising=False)
    devices = host_with(tmp_path, {"identity": "iTCO_wdt", "state": "active"}, {"identity": "Software Watchdog"})
    find(devices)
    monkeypatch.setenv(DEVICE_ENV, "softdog")
    assert find(devices).describe().startswith("hardware")
    (devices.sysfs / "watchdog0/state").write_text("inactive\n")
    assert find(devices).describe().startswith("softdog")


@pytest.mark.parametrize("driver", [{"flags": 0x400}, {"granted": 120}])
def test_a_device_that_proves_useless_when_opened_counts_as_none(tmp_path, monkeypatch, driver):
    device = FakeDriver(tmp_path, monkeypatch, **driver).open()
    device.arm(9.0)
    assert watchdog_warnings({"n1": device.describe()}) and "watchdog: 120" not in device.describe()


def test_unavailable_device_does_not_crash_keeper(path: Path, caplog: pytest.LogCaptureFixture) -> None:
    device = Device(path / "missing")
    device.arm(5.0)
    device.pet()
    device.disarm()
    assert "NO WATCHDOG" in caplog.text


def test_a_device_that_is_busy_is_armed_as_soon_as_it_is_free(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, clock: list[float], caplog: pytest.LogCaptureFixture
) -> None:
    driver = FakeDriver(tmp_path, monkeypatch)
    busy = driver.device.rename(tmp_path / "busy")
    device = driver.open()
    device.arm(9.0)
    for _ in range(5):
        clock[0] += 1
        device.pet()
    assert caplog.text.count("NO WATCHDOG") == 1
    busy.rename(driver.device)
    device.pet()
    assert "NOT ARMED" in device.describe(), "retries must be rate limited"
    clock[0] += 1
    device.pet()
    assert device.describe().endswith("armed, 9 s")


def test_busy_device_is_not_retried_after_disarm(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, clock: list[float]
) -> None:
    driver = FakeDriver(tmp_path, monkeypatch)
    busy = driver.device.rename(tmp_path / "busy")
    device = driver.open()
    device.arm(9.0)
    device.disarm()
    busy.rename(driver.device)
    clock[0] += 9
    device.pet()
    assert device.describe().endswith("not armed")


class FakeDriver:
    """A fake device file and its sysfs attributes. `granted` overrides the requested timeout."""

    def __init__(
        self, base: Path, monkeypatch: pytest.MonkeyPatch, *, granted: int = 0, flags: int = 0, **facts: str
    ) -> None:
        self.device = base / "watchdog"
        self.device.write_bytes(b"")
        self.facts = base / "facts"
        self.facts.mkdir()
        for name, value in facts.items():
            (self.facts / name).write_text(f"{value}\n")
        self._granted, self._flags = granted, flags
        self._set = 0
        monkeypatch.setattr("fcntl.ioctl", self._ioctl)

    def _ioctl(self, _handle: int, request: int, argument: bytes) -> bytes:
        if request == 0x80285700:
            return struct.pack("II32s", self._flags, 0, b"")
        (value,) = struct.unpack("I", argument)
        if request == 0xC0045706:
            self._set = value
        return struct.pack("I", self._granted or self._set)

    @property
    def written(self) -> bytes:
        return self.device.read_bytes()

    def open(self) -> Device:
        return Device(self.device, facts=self.facts)


def test_device_reports_identity_and_timeout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    driver = FakeDriver(tmp_path, monkeypatch, identity="iTCO_wdt")
    device = driver.open()
    assert device.describe() == f"hardware (iTCO_wdt) {driver.device}, not armed"
    device.arm(9.0)
    assert device.describe() == f"hardware (iTCO_wdt) {driver.device}, armed, 9 s"
    device.arm(5.0)
    assert device.describe().endswith("armed, 5 s"), "a shorter profile while it is armed"
    device.pet()
    device.disarm()
    assert driver.written == b"\0V", "closing needs the magic character"


def test_softdog_is_identified(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert FakeDriver(tmp_path, monkeypatch, identity="Software Watchdog").open().describe().startswith("softdog")


def test_longer_timeout_is_reported_with_remedy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    device = FakeDriver(tmp_path, monkeypatch, granted=30).open()
    device.arm(5.0)
    assert "other nodes may take over before it fires; write 'watchdog: 30'" in device.describe()
    assert device.describe() in caplog.text


def test_device_left_armed_by_killed_keeper_is_disarmed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    driver = FakeDriver(tmp_path, monkeypatch, state="active")
    driver.open().disarm()
    assert driver.written == b"V"


def test_a_device_that_systemd_holds_is_reported_before_it_is_needed(tmp_path, monkeypatch):
    def busy(*_):
        raise OSError(errno.EBUSY, "Device or resource busy")

    driver = FakeDriver(tmp_path, monkeypatch, state="active")
    device = driver.open()
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", busy)
        device.disarm()
    assert watchdog_warnings({"n1": device.describe()}) and "in use by another program" in device.describe()
    (driver.facts / "state").write_text("inactive\n")
    assert device.describe().endswith("not armed")


def test_disarm_does_not_open_inactive_device(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    driver = FakeDriver(tmp_path, monkeypatch, state="inactive")
    driver.open().disarm()
    assert driver.written == b""


def test_a_nowayout_device_is_fed_while_idle(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    driver = FakeDriver(tmp_path, monkeypatch, nowayout="1")
    device = driver.open()
    device.arm(5.0)
    device.disarm()
    assert "nowayout" in caplog.text
    device.pet()
    assert driver.written == b"\0"
    assert device.describe().endswith("(nowayout), 3600 s")
    device.arm(5.0)
    assert device.describe().endswith("armed, 5 s")


def test_a_device_that_appears_later_is_armed(tmp_path, monkeypatch, clock):
    monkeypatch.delenv(SOCKET_ENV, raising=False)
    FakeDriver(tmp_path, monkeypatch)
    found = find(host_with(tmp_path))
    found.arm(9.0)
    found.pet()
    assert "no usable watchdog on n1:" in watchdog_warnings({"n1": found.describe()})[0]
    host_with(tmp_path, {})
    clock[0] += 2
    found.pet()
    assert found.describe().endswith("armed, 9 s")
    found.disarm()
    assert found.describe().endswith("not armed")
    assert not watchdog_warnings({"n1": found.describe()})


@pytest.mark.parametrize(
    ("content", "said"), [("32", "reset by the watchdog"), ("0x20", "reset by the watchdog"), ("0", "")]
)
def test_a_reset_by_the_watchdog_is_known_at_the_next_boot(tmp_path: Path, content: str, said: str) -> None:
    (tmp_path / "bootstatus").write_text(content)
    assert boot_status(tmp_path) == said
    assert boot_status(tmp_path / "none") == ""
