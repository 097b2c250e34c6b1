"""Control of one lab node from the host: commands, power, freezing and daemons.

No state is cached, so several processes can control the same lab.
"""

import contextlib
import json
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

from kvorum.errors import CommandFailed, InvalidInput, NotFound, Refused, Timeout, Unreachable
from lab import boot, cgroups, force_kill, processes, relay, watchdog_control
from lab.faults import Faults
from lab.layout import INIT_SOCKET, NodeLayout
from lab.locks import file_lock
from lab.switch import Switch

# Stop waiting for a daemon after this many failed starts.
_CRASH_LOOP_STARTS = 5


class Node:
    def __init__(self, layout: NodeLayout) -> None:
        self.layout = layout
        self.faults = Faults(layout)

    @property
    def name(self) -> str:
        return self.layout.name

    @property
    def address(self) -> str:
        """The node's IP address, reachable only from within the lab."""
        return self.layout.address

    @property
    def pid(self) -> int:
        """Host PID of the node's PID 1. Raises NotFound if the node is off."""
        noted = processes.load_record(self.layout.record)
        if noted is None:
            cause = watchdog_control.cause(self.layout)
            raise NotFound(
                f"node {self.name} is off{cause and f': {cause}'}", remedy=f"run 'kvorum lab start {self.name}'"
            )
        return noted.pid

    @property
    def is_on(self) -> bool:
        return processes.load_record(self.layout.record) is not None

    @property
    def is_frozen(self) -> bool:
        return cgroups.is_frozen(self.layout.cgroup)

    def path(self, inside: str | Path) -> Path:
        """Translate a path inside the node to a host path. This also works for the node's mounts and sockets."""
        return Path(f"/proc/{self.pid}/root") / str(inside).lstrip("/")

    # Commands

    def command(self, command: Sequence[str]) -> list[str]:
        """Return the command line that runs `command` in the node's namespaces and cgroups."""
        namespaces = ["--mount", "--uts", "--ipc", "--net", "--pid", "--cgroup"]
        setting = [f"{key}={value}" for key, value in boot.environment(self.layout).items()]
        keep = [f"TERM={os.environ['TERM']}"] if "TERM" in os.environ else []
        entered = ["nsenter", f"--target={self.pid}", *namespaces, "--wdns=/root"]
        return cgroups.wrap_command(self.layout.cgroup, [*entered, "env", "-i", *setting, *keep, *command])

    def run(
        self,
        command: Sequence[str],
        *,
        stdin: str = "",
        timeout_s: float = 60.0,
        is_checked: bool = True,
        environment: Mapping[str, str] | None = None,
    ) -> subprocess.CompletedProcess[str]:
        """Run a command on the node and wait for it. Raises CommandFailed (if `is_checked`), Timeout or NotFound."""
        extra = ["env", *(f"{key}={value}" for key, value in environment.items())] if environment else []
        try:
            done = subprocess.run(
                self.command([*extra, *command]),
                input=stdin,
                capture_output=True,
                text=True,
                errors="replace",
                timeout=timeout_s,
                check=False,
            )
        except subprocess.TimeoutExpired as error:
            raise Timeout(f"{self.name}: {command[0]} timed out after {timeout_s:g} s") from error
        done.args = list(command)  # hide the nsenter wrapper
        if is_checked and done.returncode != 0:
            raise CommandFailed(
                f"{self.name}: {' '.join(command)}: {_error_line(done)}",
                details={"status": str(done.returncode), "stderr": done.stderr[-2000:]},
            )
        return done

    def popen(self, command: Sequence[str], **options: Any) -> "subprocess.Popen[bytes]":
        """Start a command on the node, with `subprocess.Popen` options. Killing the node kills the command."""
        return subprocess.Popen(self.command(command), **options)

    def connect(self, port: int, *, timeout_s: float = 5.0) -> socket.socket:
        """Open a TCP connection from inside the node to its own address. Raises OSError."""
        return relay.connect_inside(self.pid, self.address, port, timeout_s=timeout_s)

    # Power

    def start(self) -> None:
        """Power on the node with its existing disk. Raises Refused if it is already on."""
        with self._power():
            if self.is_on:
                raise Refused(f"node {self.name} is already on")
            force_kill.destroy(self.layout.cgroup)
            boot.install(self.layout)
            watchdog_control.ensure(self.layout.lab)
            watchdog_control.switch_off(self.layout)
            boot.NodeBoot(self.layout, switch_pid=Switch(self.layout.lab).pid).wait()

    def kill(self) -> None:
        """Simulate a power cut by killing all of the node's processes immediately. Safe to call if it is already off."""
        with self._power():
            self._cut_power()

    def kill_unless_fed(self, is_still_due: Callable[[], bool], note: str) -> bool:
        """Kill the node for the watchdog and record `note`, if it is still on and overdue under the power lock.

        Return whether it was killed.
        """
        if not self.is_on:
            return False  # do not block the watchdog on the power lock of a booting node
        with self._power():
            if not self.is_on or not is_still_due():
                return False
            self.layout.watchdog_note.write_text(note)
            self._cut_power()
            return True

    def _cut_power(self) -> None:
        noted = processes.load_record(self.layout.record)
        # Unplug first: killed processes close their connections, but a host that loses power sends no FIN or RST.
        with contextlib.suppress(NotFound):
            Switch(self.layout.lab).unplug(self.layout)
        if noted is not None and not self.is_frozen:
            processes.kill(noted, timeout_s=0)  # this kills its whole PID namespace
        force_kill.destroy(self.layout.cgroup)
        processes.reap()
        self.layout.record.unlink(missing_ok=True)

    def freeze(self) -> None:
        """Freeze all of the node's processes, including guests. Its clocks keep running."""
        assert self.pid
        cgroups.freeze(self.layout.cgroup)

    def thaw(self) -> None:
        with self._power():
            assert self.pid
            cgroups.thaw(self.layout.cgroup)

    def _power(self) -> AbstractContextManager[None]:
        return file_lock(self.layout.power_lock, f"another process is changing the power state of {self.name}")

    # Units

    def units(self) -> list[dict[str, Any]]:
        """Return each daemon's status: unit, state, pid (inside the node), starts, ready, last_status and missing."""
        units: list[dict[str, Any]] = self._ask("units")["units"]
        return units

    def unit(self, name: str) -> dict[str, Any]:
        full = unit_name(name)
        return next(unit for unit in self.units() if unit["unit"] == full)

    def stop_unit(self, name: str) -> None:
        """Stop a daemon and wait for it to exit. It is not restarted automatically."""
        self._ask("stop", unit_name(name))
        self._wait(lambda: self.unit(name)["state"] == "stopped", f"{name} did not stop", 15.0)

    def start_unit(self, name: str) -> None:
        self._ask("start", unit_name(name))

    def restart(self, name: str) -> None:
        """Restart a daemon and wait for the new process. Raises NotFound if the program is missing."""
        before = self.unit(name)
        self._ask("restart", unit_name(name))
        self._wait(lambda: self._has_restarted(name, before["starts"]), f"{name} did not restart", 20.0)

    def kill_unit(self, name: str, number: int = signal.SIGKILL) -> None:
        """Send a signal to a daemon. If it exits, PID 1 restarts it after the usual backoff."""
        unit = self.unit(name)
        if unit["pid"]:
            self.run(["kill", f"-{int(number)}", str(unit["pid"])])

    def wait_ready(self, units: Sequence[str], *, timeout_s: float = 60.0) -> None:
        """Wait until the units are running and their sockets exist.

        Raises NotFound for a missing program, CommandFailed for a crash loop, or Timeout.
        """
        names = {unit_name(name) for name in units}

        def are_ready() -> bool:
            found = [unit for unit in self.units() if unit["unit"] in names]
            for unit in found:
                _refuse_missing(self.name, unit)
                if unit["state"] == "waiting" and unit["starts"] >= _CRASH_LOOP_STARTS:
                    raise self._hopeless(unit)
            return all(unit["ready"] for unit in found)

        self._wait(are_ready, f"{', '.join(sorted(names))} not ready", timeout_s)

    def wait_port(self, port: int, *, timeout_s: float = 60.0) -> None:
        """Wait until the TCP port accepts connections. Raises Timeout."""

        def answers() -> bool:
            try:
                self.connect(port).close()
            except OSError:
                return False
            return True

        self._wait(answers, f"port {port} did not open", timeout_s)

    def log(self, unit: str = "") -> Path:
        """Return the host path of a unit's log, or of PID 1's log by default. It is readable while the node is off."""
        if not unit or unit == "console":
            return self.layout.console_log
        return self.layout.disk / "var/log/kvorum" / f"{unit_name(unit)}.log"

    def _hopeless(self, unit: Mapping[str, Any]) -> CommandFailed:
        log = self.log(unit["unit"])
        lines = log.read_text(errors="replace").strip().splitlines() if log.exists() else []
        output = f": {lines[-1]}" if lines else ""
        return CommandFailed(
            f"{self.name}: {unit['unit']} exited {unit['starts']} times, last with status {unit['last_status']}{output}",
            remedy=f"run 'kvorum lab --name {self.layout.lab.name} logs {self.name} {unit['unit']}'",
        )

    def _has_restarted(self, name: str, starts_before: int) -> bool:
        unit = self.unit(name)
        _refuse_missing(self.name, unit)
        return bool(unit["starts"] > starts_before)

    def _wait(self, condition: Any, complaint: str, timeout_s: float) -> None:
        deadline = time.monotonic() + timeout_s
        while not condition():
            if time.monotonic() > deadline:
                raise Timeout(
                    f"{self.name}: {complaint} within {timeout_s:g} s", remedy=f"check the logs in {self.log().parent}"
                )
            time.sleep(0.02)

    def _ask(self, verb: str, unit: str = "") -> dict[str, Any]:
        """Send a request to PID 1 and return its reply. Raises Unreachable if it is frozen or does not respond."""
        if self.is_frozen:
            raise Unreachable(f"node {self.name} is frozen", remedy=f"run 'kvorum lab thaw {self.name}'")
        try:
            with socket.socket(socket.AF_UNIX) as connection:
                connection.settimeout(5.0)
                connection.connect(str(self.path(INIT_SOCKET)))
                connection.sendall(json.dumps({"do": verb, "unit": unit}).encode() + b"\n")
                reply: dict[str, Any] = json.loads(connection.makefile("rb").readline())
        except (OSError, ValueError) as error:
            raise Unreachable(f"PID 1 of {self.name} does not respond: {error}") from error
        if "error" in reply:
            raise InvalidInput(str(reply["error"]), field="unit")
        return reply


def unit_name(text: str) -> str:
    """Return the full unit name, such as `kvorum-agent` for `agent`. Raises InvalidInput for an unknown unit."""
    known = ("libvirtd", *boot.DAEMONS)
    for name in known:
        if text in (name, name.removeprefix("kvorum-")):
            return name
    raise InvalidInput(f"unknown unit {text!r}", field="unit", remedy=f"use one of: {', '.join(known)}")


def _error_line(done: "subprocess.CompletedProcess[str]") -> str:
    """Return the first output line that starts with "error", or else the last line."""
    lines = (done.stderr.strip() or done.stdout.strip() or f"exit status {done.returncode}").splitlines()
    return next((line for line in lines if line.lower().startswith("error")), lines[-1])


def _refuse_missing(node: str, unit: Mapping[str, Any]) -> None:
    if unit["state"] == "missing":
        raise NotFound(
            f"{node}: {unit['unit']} is not installed", remedy=f"missing: {', '.join(unit['missing'])}; see 'make dev'"
        )
