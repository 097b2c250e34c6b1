"""Discovery of QEMU processes in /proc, the authoritative source for whether a VM is running.

libvirtd may be down or newly restarted, so its state is less reliable. Kvorum guests are identified by the
`guest=kvorum-<vmid>` argument that libvirt passes to QEMU, if the process has QEMU's user or libvirt's cgroup.
"""

import os
import re
import signal
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from ha.keeper.processes import belongs_to, command_line
from kvorum.ids import Vmid

PROC = Path("/proc")
_GUEST = re.compile(rb"(?:^|,)guest=kvorum-([1-9][0-9]{2,8})(?:,|$)")
_TICKS = os.sysconf("SC_CLK_TCK")


@dataclass(frozen=True, slots=True)
class Process:
    pid: int
    uptime_s: float


def guest_in(command_line: bytes) -> Vmid | None:
    """Return the VMID from the `-name` argument of a QEMU command line, or None for any other process."""
    words = command_line.split(b"\0")
    if b"qemu" not in words[0]:
        return None
    for option, value in pairwise(words):
        match = _GUEST.search(value) if option == b"-name" else None
        if match:
            return Vmid(int(match[1]))
    return None


def guest_processes(proc: Path = PROC) -> Mapping[Vmid, Process]:
    """Return the QEMU processes in this PID namespace by VMID.

    A zombie counts as running while it has threads, because a thread blocked on disk I/O may still write.
    """
    found = {}
    uptime = float((proc / "uptime").read_text().split()[0])
    for entry in proc.iterdir():
        if not entry.name.isdigit():
            continue
        try:
            vmid = guest_in(command_line(int(entry.name), proc))
            if vmid is not None and belongs_to(f"vm:{vmid}", int(entry.name), proc):
                # Field 22 of /proc/PID/stat. Count from the end of the command name, which may contain spaces.
                started = int((entry / "stat").read_text(errors="replace").rpartition(")")[2].split()[19]) / _TICKS
                found[vmid] = Process(int(entry.name), max(0.0, uptime - started))
        except (FileNotFoundError, ProcessLookupError):
            continue
    return found


def kill(vmid: Vmid, pid: int) -> None:
    """Send SIGKILL to `pid` if it still belongs to this guest. The PID may have been reused."""
    try:
        handle = os.pidfd_open(pid)
    except ProcessLookupError:
        return
    try:
        # Check after opening the pidfd, so that only the checked process can be killed.
        if guest_in(command_line(pid)) == vmid:
            signal.pidfd_send_signal(handle, signal.SIGKILL)
    except (FileNotFoundError, ProcessLookupError):
        return
    finally:
        os.close(handle)
