"""Watchdog backends that reset the host if guests cannot be killed: a device, an external supervisor or reboot(2).

The reboot(2) fallback needs a working keeper. If the keeper dies, guests are unprotected, so it logs a warning at
startup.
"""

import ctypes
import errno
import fcntl
import logging
import os
import socket
import struct
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from ha.lease_state import boottime
from ha.leases import WATCHDOG_MAX_S

from .watchdog_choice import SOFTDOG, WDIOF_ALARMONLY, Devices

log = logging.getLogger(__name__)

DEVICE = Path("/dev/watchdog")
# Environment variable with the socket path of an external supervisor that acts as the watchdog.
SOCKET_ENV = "KVORUM_WATCHDOG"
# Rate limit for pings, so that few datagrams queue up if the supervisor stalls.
PET_PERIOD_S = 0.2
# Retry interval for opening a busy device.
REOPEN_S = 1.0
# sysfs attributes of the first device, readable without opening it.
SYSFS_DIR = Path("/sys/class/watchdog/watchdog0")
# Timeouts to try for an idle device that cannot be disarmed. Drivers reject values above their limit.
IDLE_TIMEOUTS_S = (3600, 600, 255, 120, 60, 30)
# Describes a device that is not needed yet, but could not be armed.
IN_USE = "is in use by another program"
# linux/watchdog.h
_WDIOC_GETSUPPORT = 0x80285700
_WDIOC_SETTIMEOUT = 0xC0045706
_WDIOC_GETTIMEOUT = 0x80045707
_WDIOF_CARDRESET = 0x20
# linux/reboot.h
_LINUX_REBOOT_CMD_RESTART = 0x01234567


class Watchdog(Protocol):
    def arm(self, timeout_s: float) -> None:
        """Arm the watchdog to reset the host after `timeout_s` without `pet`. Call again to change the timeout."""

    def pet(self) -> None: ...

    def disarm(self) -> None:
        """Disarm the watchdog. Call only when no guest is running or allowed to start."""

    def reset(self) -> None:
        """Reset the host now. In a PID namespace, this kills all of its processes."""

    def describe(self) -> str:
        """Describe the watchdog's type and state for display."""


class SystemCall:
    """Fallback without a watchdog device. It resets with reboot(2), which in a PID namespace kills the namespace's init."""

    def arm(self, timeout_s: float) -> None:
        pass

    def pet(self) -> None:
        pass

    def disarm(self) -> None:
        pass

    def reset(self) -> None:
        reboot()

    def describe(self) -> str:
        return "none: if the keeper itself dies, nothing resets this host"


class Device:
    """A Linux watchdog device. Opening arms it; writing `V` before closing disarms it."""

    def __init__(self, path: Path = DEVICE, *, facts: Path = SYSFS_DIR) -> None:
        self._path = path
        self._facts = facts
        # Cached because the guard calls `describe` at every step.
        self._identity = self._fact("identity")
        self._handle: int | None = None
        self._trouble = ""
        # Requested timeout; 0 when disarmed.
        self._wanted_s = 0.0
        self._reopen_at = 0.0
        # Timeout reported by the driver once the device is open.
        self._granted_s = 0
        self._is_alarm_only = False

    def arm(self, timeout_s: float) -> None:
        self._wanted_s = timeout_s
        if self._handle is None:
            try:
                self._handle = os.open(self._path, os.O_WRONLY | os.O_CLOEXEC)
            except OSError as error:
                # Keep guarding without the device. EBUSY means that systemd or another program has it open.
                self._reopen_at = boottime() + REOPEN_S
                trouble = f"cannot be opened: {error.strerror}"
                if trouble != self._trouble:
                    log.error("NO WATCHDOG: %s %s; retrying", self._path, trouble)
                self._trouble = trouble
                return
        try:
            fcntl.ioctl(self._handle, _WDIOC_SETTIMEOUT, struct.pack("I", int(timeout_s)))
            self._trouble = ""
        except OSError as error:
            self._trouble = f"rejected a timeout of {int(timeout_s)} s: {error.strerror}"
        self._granted_s = _timeout_of(self._handle)
        self._is_alarm_only = _is_alarm_only(self._handle)
        is_faulty = self._is_slow() or self._trouble or self._is_alarm_only
        log.log(logging.ERROR if is_faulty else logging.INFO, "watchdog: %s", self.describe())

    def pet(self) -> None:
        if self._handle is not None:
            os.write(self._handle, b"\0")
        elif self._wanted_s and boottime() >= self._reopen_at:
            self.arm(self._wanted_s)

    def disarm(self) -> None:
        self._wanted_s, self._trouble = 0.0, ""
        if self._handle is None and self._fact("state") == "active":
            # A killed keeper left the device armed, or another program has it open.
            try:
                self._handle = os.open(self._path, os.O_WRONLY | os.O_CLOEXEC)
            except OSError as error:
                self._trouble = IN_USE if error.errno == errno.EBUSY else ""
        if self._handle is None:
            return
        if not self.is_unstoppable():
            os.write(self._handle, b"V")
            self.close()
            log.info("watchdog disarmed")
            return
        # Keep feeding the device. The long timeout leaves time for a keeper restart or the rest of a host shutdown.
        for timeout_s in IDLE_TIMEOUTS_S:
            with suppress(OSError):
                fcntl.ioctl(self._handle, _WDIOC_SETTIMEOUT, struct.pack("I", timeout_s))
                break
        self._granted_s = _timeout_of(self._handle)
        log.warning(
            "%s cannot be disarmed (nowayout): this host resets %d s after the keeper stops",
            self._path,
            self._granted_s,
        )

    def is_unstoppable(self) -> bool:
        """Return whether the driver ignores requests to disarm it."""
        return self._fact("nowayout") == "1"

    def close(self) -> None:
        """Close the device without disarming it."""
        if self._handle is not None:
            os.close(self._handle)
            self._handle = None

    def reset(self) -> None:
        # The watchdog would fire eventually, but reboot now if the kernel still responds.
        reboot()

    def describe(self) -> str:
        named = self._identity or "unknown model"
        kind = "softdog" if self._identity == SOFTDOG else f"hardware ({named})"
        if self._handle is not None and not self._wanted_s:
            return f"{kind} {self._path}, idle, but cannot be disarmed (nowayout), {self._granted_s} s"
        if self._trouble == IN_USE and self._fact("state") != "active":
            self._trouble = ""
        if self._handle is None:
            return f"{kind} {self._path}, " + (f"NOT ARMED: it {self._trouble}" if self._trouble else "not armed")
        if self._is_alarm_only or (self._is_slow() and self._granted_s > WATCHDOG_MAX_S):
            cause = "only raises an alarm" if self._is_alarm_only else f"fires only after {self._granted_s} s"
            return f"none: {named} {self._path} {cause}; choose another device in /etc/default/kvorum"
        if self._is_slow():
            return (
                f"{kind} {self._path}, armed, but its timeout is {self._granted_s} s instead of "
                f"{self._wanted_s:g} s: other nodes may take over before it fires; write 'watchdog: "
                f"{self._granted_s}' to /etc/kvorum/ha/settings.cfg"
            )
        trouble = f", but it {self._trouble}" if self._trouble else ""
        return f"{kind} {self._path}, armed, {self._granted_s} s{trouble}"

    def _is_slow(self) -> bool:
        return self._granted_s > self._wanted_s

    def _fact(self, name: str) -> str:
        with suppress(OSError):
            return (self._facts / name).read_text().strip()
        return ""


class AwaitedDevice(SystemCall):
    """The reboot(2) fallback, which switches to a device as soon as a usable one appears."""

    def __init__(self, devices: Devices, reason: str) -> None:
        self._devices, self._reason = devices, reason
        self._device: Device | None = None
        self._wanted_s = 0.0
        self._check_at = 0.0

    def arm(self, timeout_s: float) -> None:
        self._wanted_s = timeout_s
        if self._device is not None:
            self._device.arm(timeout_s)

    def pet(self) -> None:
        if self._device is not None:
            self._device.pet()
        elif boottime() >= self._check_at:
            self._check_at = boottime() + REOPEN_S
            self._device, self._reason = _choose(self._devices)
            if self._device is not None:
                log.info("found a watchdog: %s", self._device.describe())
                if self._wanted_s:
                    self._device.arm(self._wanted_s)

    def disarm(self) -> None:
        self._wanted_s = 0.0
        if self._device is not None:
            self._device.disarm()

    def describe(self) -> str:
        if self._device is not None:
            return self._device.describe()
        return super().describe() + (f" ({self._reason})" if self._reason else "")


def _choose(devices: Devices) -> tuple[Device | None, str]:
    chosen, reason = devices.choose()
    if chosen is None:
        return None, reason
    devices.remember(chosen)
    return Device(chosen.path, facts=chosen.facts), ""


def _is_alarm_only(handle: int) -> bool:
    with suppress(OSError):
        return bool(struct.unpack_from("I", fcntl.ioctl(handle, _WDIOC_GETSUPPORT, bytes(40)))[0] & WDIOF_ALARMONLY)
    return False


def _timeout_of(handle: int) -> int:
    """Return the driver's actual timeout, or 0 if unknown. Drivers may round or ignore the requested value."""
    try:
        return int(struct.unpack("I", fcntl.ioctl(handle, _WDIOC_GETTIMEOUT, struct.pack("I", 0)))[0])
    except OSError:
        return 0


def boot_status(facts: Path = SYSFS_DIR) -> str:
    """Return a message if the driver reports that the watchdog caused the last reset, otherwise an empty string."""
    with suppress(OSError, ValueError):
        if int((facts / "bootstatus").read_text(), 0) & _WDIOF_CARDRESET:
            return "reset by the watchdog"
    return ""


class Supervisor:
    """Watchdog for a host that runs in a container or namespaces, where an external supervisor kills it.

    The protocol uses UNIX datagrams: `alive UNTIL`, `off` and `reset`. UNTIL is an absolute CLOCK_BOOTTIME deadline, so
    a delayed datagram cannot extend it. Sending never blocks. A missing listener is logged once and retried at each
    ping.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._timeout_s = 0.0
        self._pet_at = 0.0
        # An `off` message must be resent because the socket queue was full.
        self._is_off_due = False
        self._socket: socket.socket | None = None
        self._is_heard = True

    def arm(self, timeout_s: float) -> None:
        if not self._timeout_s:
            log.info("watchdog armed: the supervisor kills this host after %s s without a ping", timeout_s)
        self._timeout_s = timeout_s
        self._pet_at = 0.0
        self._is_off_due = False
        self.pet()

    def pet(self) -> None:
        now = boottime()
        if self._timeout_s and now >= self._pet_at:
            self._pet_at = now + PET_PERIOD_S
            self._send(f"alive {now + self._timeout_s:.3f}")
        if self._is_off_due:
            self._is_off_due = not self._send("off")

    def disarm(self) -> None:
        self._timeout_s = 0.0
        # If this message were lost, the supervisor would kill the host seconds after the last ping.
        self._is_off_due = not self._send("off")

    def reset(self) -> None:
        self._send("reset")
        reboot()

    def describe(self) -> str:
        heard = "" if self._is_heard else ", but NOT RESPONDING"
        state = f"armed, {self._timeout_s:g} s" if self._timeout_s else "not armed"
        return f"the supervisor of this host at {self._path}, {state}{heard}"

    def _send(self, text: str) -> bool:
        """Send a datagram. Return False only if the queue is full; an absent supervisor has nothing armed."""
        try:
            if self._socket is None:
                self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC)
                self._socket.setblocking(False)
                self._socket.connect(str(self._path))
            self._socket.send(text.encode())
        except BlockingIOError:
            return False  # the queue is full of unread pings
        except OSError as error:
            self._forget_socket()
            if self._is_heard:
                log.error("NO WATCHDOG: %s is not responding: %s", self._path, error)
            self._is_heard = False
            return True
        if not self._is_heard:
            log.info("the watchdog at %s is responding again", self._path)
        self._is_heard = True
        return True

    def _forget_socket(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None


def find(devices: Devices) -> Watchdog:
    """Select the watchdog: the external supervisor if configured, else a device, else the reboot(2) fallback."""
    if supervisor := os.environ.get(SOCKET_ENV):
        return Supervisor(Path(supervisor))
    device, reason = _choose(devices)
    if device is not None:
        return device
    log.warning(
        "NO WATCHDOG: %s. If the keeper dies, this host will not be reset and HA guests may run twice. Load your "
        "hardware watchdog's driver or softdog.",
        reason or f"{DEVICE} does not exist",
    )
    return AwaitedDevice(devices, reason)


def reboot() -> None:
    """Reboot with reboot(2), falling back to SysRq. There is no sync, because it could hang on a failed disk."""
    libc = ctypes.CDLL(None, use_errno=True)
    libc.reboot(_LINUX_REBOOT_CMD_RESTART)
    log.error("reboot(2) failed: %s", os.strerror(ctypes.get_errno()))
    with suppress(OSError):
        Path("/proc/sysrq-trigger").write_text("b")
