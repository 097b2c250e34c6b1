"""Node boot: install files on first boot, write the boot description and start the node's PID 1.

This module defines a node's mounts, units and environment. `lab.init` sets them up inside the node.
"""

import asyncio
import contextlib
import importlib.util
import json
import os
import select
import subprocess
import sys
import time
import uuid
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import IO, Any

from kvorum.errors import CommandFailed, Timeout
from kvorum.node import AGENT_SOCKET, IDENTITY_FILE, write_atomically
from lab import cgroups, processes
from lab.files import etc_files
from lab.layout import DISK_DIRECTORIES, IFUPDOWN2, INIT_SOCKET, PREFIX_LENGTH, SHARED, NodeLayout

BOOT_TIMEOUT_S = 30.0
_ACCELERATOR_CACHE = Path("/run/kvorum-lab-accel")
# Console script -> its module, in start order. A daemon that is not installed is reported as missing.
DAEMONS: Mapping[str, str] = {
    "kvorum-clusterfs": "clusterfs/main.py",
    "kvorum-agent": "agent/main.py",
    "kvorum-ha": "ha/main.py",
    "kvorum-keeper": "ha/keeper/main.py",
    "kvorum-gateway": "gateway/main.py",
}
# Started only on request, so that it does not slow down labs that do not use the REST API.
GATEWAY = "kvorum-gateway"
_READY = {
    "libvirtd": Path("/run/libvirt/libvirt-sock"),
    "kvorum-clusterfs": Path("/run/kvorum/clusterfs.sock"),
    "kvorum-agent": Path("/run/kvorum/agent.sock"),
}
# Client settings of the calling user, which nodes must not inherit.
_CLIENT_VARIABLES = frozenset({"KVORUM_CONNECT", "KVORUM_CREDENTIALS", "KVORUM_LAB_NAME"})


def install(node: NodeLayout) -> None:
    """Create the node's initial directories and /etc files. An existing installation is left unchanged."""
    if node.etc.exists():
        return
    for directory in DISK_DIRECTORIES:
        (node.disk / directory).mkdir(parents=True, exist_ok=True)
    # libvirt's QEMU driver requires this directory. The agent fills it when the node gets its certificates.
    (node.disk / "var/lib/kvorum/pki/qemu").mkdir(parents=True)
    (node.disk / "var/log/kvorum").mkdir()
    (node.disk / "var/log/libvirt").mkdir()
    node.etc_work.mkdir(exist_ok=True)
    fresh = node.directory / "etc.new"
    for name, text in etc_files(node, machine_id=uuid.uuid4().hex).items():
        (fresh / name).parent.mkdir(parents=True, exist_ok=True)
        (fresh / name).write_text(text)
    for directory in ("kvorum", "iproute2/rt_tables.d"):  # as the package does
        (fresh / directory).mkdir(parents=True, exist_ok=True)
    fresh.rename(node.etc)  # last, because it marks the installation as complete


class NodeBoot:
    """A node boot in progress. Several nodes can boot concurrently; call `wait` on each."""

    def __init__(self, node: NodeLayout, *, switch_pid: int) -> None:
        self._node = node
        node.boot_file.write_text(json.dumps(boot_description(node, switch_pid=switch_pid), indent=1))
        cgroups.make(node.cgroup, has_leaf=True)
        for target in (*DISK_DIRECTORIES, str(SHARED)):
            Path("/", target).mkdir(parents=True, exist_ok=True)
        command = [sys.executable, "-SPm", "lab.init", str(node.boot_file)]
        with node.console_log.open("ab") as console:
            self._launcher = subprocess.Popen(
                cgroups.wrap_command(node.cgroup, command, leaf=False),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=console,
                env={"PATH": _path(), "PYTHONPATH": str(_packages()), "KVORUM_LAB": node.lab.name},
                start_new_session=True,
            )

    def wait(self, *, timeout_s: float = BOOT_TIMEOUT_S) -> processes.ProcessRecord:
        """Wait for the node to boot, then return its recorded PID 1.

        Raises CommandFailed (with the last console line) or Timeout.
        """
        deadline = time.monotonic() + timeout_s
        assert self._launcher.stdout is not None
        with self._launcher.stdout as pipe:
            pid = int(self._hear(pipe, deadline, "pid"))
            noted = processes.record(pid, self._node.record)
            self._hear(pipe, deadline, "ready")
        self._launcher.wait(timeout=5.0)
        if noted is None:
            raise self._failure()
        return noted

    def _hear(self, pipe: IO[bytes], deadline: float, key: str) -> Any:
        line = _read_line(pipe.fileno(), deadline)
        if not line:
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._launcher.wait(timeout=1.0)
            raise self._failure()
        return json.loads(line)[key]

    def _failure(self) -> CommandFailed:
        output = self._node.console_log.read_text(errors="replace").strip().splitlines() or ["no console output"]
        return CommandFailed(
            f"node {self._node.name} failed to boot: {output[-1]}", remedy=f"read {self._node.console_log}"
        )


def boot_description(node: NodeLayout, *, switch_pid: int) -> dict[str, Any]:
    """Return the JSON-serialisable configuration for the node's PID 1."""
    return {
        "name": node.name,
        "console_log": str(node.console_log),
        "socket": str(INIT_SOCKET),
        "network": {
            "switch_pid": switch_pid,
            "switch_port": node.switch_port,
            "hardware_address": node.hardware_address,
            "address": f"{node.address}/{PREFIX_LENGTH}",
        },
        "etc": {"upper": str(node.etc), "work": str(node.etc_work)},
        "binds": [
            *([str(node.disk / directory), f"/{directory}"] for directory in DISK_DIRECTORIES),
            [str(node.lab.shared), str(SHARED)],
        ],
        "cgroup_leaf": str(cgroups.unified() / node.cgroup / cgroups.LEAF),
        "environment": environment(node),
        "jobs": [_start_guests()],
        "units": [
            _libvirtd(),
            *(
                _daemon(script, module) | {"is_wanted": script != GATEWAY or node.lab.gateways_mark.exists()}
                for script, module in DAEMONS.items()
            ),
        ],
    }


def environment(node: NodeLayout) -> dict[str, str]:
    """Return the environment for processes on the node. Only KVORUM_* settings are inherited from the caller."""
    settings = {
        key: value for key, value in os.environ.items() if key.startswith("KVORUM_") and key not in _CLIENT_VARIABLES
    }
    return {
        "PATH": f"{_path()}:{IFUPDOWN2}/sbin",
        "HOME": "/root",
        "LANG": "C.UTF-8",
        "PYTHONUNBUFFERED": "1",
        **settings,
        "KVORUM_LAB": node.lab.name,
        # Lab nodes have no watchdog device; see lab.watchdog.
        "KVORUM_WATCHDOG": str(node.watchdog_socket),
    }


def _start_guests() -> dict[str, Any]:
    """Return the job that starts `onboot` guests, like kvorum-guests.service. A node's first boot skips it."""
    program = str(_programs() / "kvorum")
    command = [program, "--connect", f"unix:{AGENT_SOCKET}", "node", "startall", "--boot"]
    return _unit("kvorum-guests", program, needs=[str(IDENTITY_FILE)]) | {"command": command}


def _libvirtd() -> dict[str, Any]:
    return _unit("libvirtd", "/usr/sbin/libvirtd", needs=[])


def _daemon(script: str, module: str) -> dict[str, Any]:
    package, _, rest = module.partition("/")
    spec = importlib.util.find_spec(package)
    places = list(spec.submodule_search_locations or []) if spec else []
    source = Path(places[0], rest) if places else Path("/nonexistent", module)
    unit = _unit(script, str(_programs() / script), needs=[str(source)])
    if script == "kvorum-agent":
        unit["command"] += ["--accel", _accelerator()]
    return unit


def _accelerator() -> str:
    """Probe KVM once for all labs. Where it is unusable, each probe costs seconds of CPU time."""
    from agent.hypervisors.kvm import accel

    if not _ACCELERATOR_CACHE.exists():
        # In a thread, because the caller may be running an event loop.
        with ThreadPoolExecutor(1) as pool:
            write_atomically(_ACCELERATOR_CACHE, pool.submit(lambda: asyncio.run(accel.probe())).result().encode())
    return _ACCELERATOR_CACHE.read_text()


def _unit(name: str, program: str, *, needs: list[str]) -> dict[str, Any]:
    return {
        "name": name,
        "command": [program],
        "needs": [program, *needs],
        "log": f"/var/log/kvorum/{name}.log",
        "ready": str(_READY[name]) if name in _READY else "",
    }


def _programs() -> Path:
    """Return the virtual environment's bin directory, without resolving the python symlink."""
    return Path(sys.executable).parent


def _path() -> str:
    return f"{_programs()}:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def _packages() -> Path:
    return Path(__file__).resolve().parent.parent


def _read_line(handle: int, deadline: float) -> bytes:
    """Read one line, or the partial line before EOF. Raises Timeout."""
    line = b""
    while not line.endswith(b"\n"):
        if not select.select([handle], [], [], max(0.0, deadline - time.monotonic()))[0]:
            raise Timeout("timed out waiting for the node to boot")
        byte = os.read(handle, 1)
        if not byte:
            break
        line += byte
    return line
