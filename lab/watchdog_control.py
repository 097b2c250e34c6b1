"""Functions to start, query and disarm the lab's watchdog process (`lab.watchdog`)."""

import contextlib
import os
import socket
import sys
import time
from pathlib import Path

from kvorum.errors import Timeout
from lab import cgroups, processes
from lab.layout import NODES_MAX, LabLayout, NodeLayout


def ensure(layout: LabLayout) -> None:
    """Start the watchdog unless it is already running."""
    if is_on(layout):
        return
    cgroups.make(layout.watchdog_cgroup, has_leaf=False)
    command = [sys.executable, "-Pm", "lab.watchdog", str(layout.base), layout.name]
    environment = {
        "PATH": os.environ.get("PATH", os.defpath),
        "KVORUM_LAB": layout.name,
        "PYTHONPATH": str(Path(__file__).resolve().parent.parent),
    }
    joined = cgroups.wrap_command(layout.watchdog_cgroup, command, leaf=False)
    pid = processes.spawn_detached(joined, environment=environment, log=layout.watchdog_log)
    processes.record(pid, layout.watchdog_record)


def wait_ready(layout: LabLayout, *, timeout_s: float = 20.0) -> None:
    """Wait until the watchdog has a socket for every node. Raises Timeout."""
    deadline = time.monotonic() + timeout_s
    while not all(node.watchdog_socket.exists() for node in nodes(layout)):
        if time.monotonic() > deadline:
            raise Timeout("timed out waiting for the lab's watchdog to start", remedy=f"read {layout.watchdog_log}")
        time.sleep(0.01)


def is_on(layout: LabLayout) -> bool:
    return processes.load_record(layout.watchdog_record) is not None


def switch_off(node: NodeLayout) -> None:
    """Disarm the node's watchdog and remove the recorded power-off reason. Called before each boot."""
    node.watchdog_note.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as one, contextlib.suppress(OSError):
        one.settimeout(5.0)
        one.sendto(b"off", str(node.watchdog_socket))


def cause(node: NodeLayout) -> str:
    """Return why the watchdog powered off the node, or an empty string if it did not."""
    try:
        return node.watchdog_note.read_text().strip()
    except FileNotFoundError:
        return ""


def nodes(layout: LabLayout) -> list[NodeLayout]:
    """List the lab's nodes that have a directory."""
    every = (layout.node(number) for number in range(1, NODES_MAX + 1))
    return [node for node in every if node.directory.is_dir()]
