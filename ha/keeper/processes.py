"""Finding, stopping and killing the processes of guests, through /proc and signals alone.

libvirt and liblxc are not asked: they may hang, and the keeper must not. A virtual machine is QEMU with the argument
`-uuid <uuid>` or `guest=kvorum-<vmid>`; a container is everything in a cgroup `kvorum-ct-<vmid>`, and its monitor in
`kvorum-lxc-<vmid>` (at first `-start`, at last `-end`), which has its images mounted until it ends. A process counts as gone
when it is reaped or a zombie without threads: before that its last writes may still be on their way to a disk, whoever has
killed it. By then QEMU has no arguments any more, and only the cgroup that libvirt made for it tells whose it is.
"""

import errno
import os
import re
import signal
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from io import FileIO
from itertools import pairwise
from pathlib import Path

PROC = Path("/proc")
# What /proc says of a process that is no more, or is none of ours.
_ENDED = (FileNotFoundError, ProcessLookupError, PermissionError)
_CGROUP = re.compile(r"/kvorum-(?:ct|lxc)-([1-9][0-9]*)(?:-(?:[0-9]+|start|end))*(?:/|$)", re.MULTILINE)
# As systemd writes it, `machine-qemu\x2d3\x2dkvorum\x2d100.scope`, or without systemd `qemu-3-kvorum-100.libvirt-qemu`.
_MACHINE = re.compile(
    r"/(?:machine-)?qemu(?:-|\\x2d)[0-9]+(?:-|\\x2d)kvorum(?:-|\\x2d)([1-9][0-9]*)\.(?:scope|libvirt-qemu)(?:[/ ]|$)",
    re.MULTILINE,
)
_NAME = re.compile(rb"(?:^|,)guest=kvorum-([1-9][0-9]*)(?:,|$)")


@dataclass(frozen=True, slots=True)
class Guarded:
    """A guest by what its processes look like. `uuid` may be empty."""

    sid: str
    uuid: str = ""


@dataclass(frozen=True, slots=True)
class Found:
    pid: int
    sid: str
    # Clock ticks since boot; with the pid, names a process for good.
    start_time: int
    # As in /proc/<pid>/stat: `R`, `S`, `D`, `T` (stopped), `Z`, ...
    state: str

    @property
    def is_paused(self) -> bool:
        return self.state in ("T", "t")


def match(cmdline: bytes, cgroup: str, guests: Mapping[str, Guarded]) -> str:
    """The sid of the guarded guest that a process belongs to, or nothing. `guests` by sid. Pure.

    The cgroup comes first: what a container's process calls itself makes it no virtual machine.
    """
    if container := _CGROUP.search(cgroup):
        sid = f"ct:{container[1]}"
        return sid if sid in guests else ""
    if not cmdline and (machine := _MACHINE.search(cgroup)):
        sid = f"vm:{machine[1]}"
        return sid if sid in guests else ""
    arguments = cmdline.split(b"\0")
    for option, value in pairwise(arguments):
        if option == b"-name" and (name := _NAME.search(value)):
            sid = f"vm:{name[1].decode()}"
            return sid if sid in guests else ""
        if option == b"-uuid":
            uuid = value.decode("ascii", "replace").lower()
            for guest in guests.values():
                if guest.uuid and guest.uuid.lower() == uuid:
                    return guest.sid
    return ""


def command_line(pid: int, proc: Path = PROC) -> bytes:
    """Of a process, or, when its first thread has ended before the others, theirs: so looks a QEMU that was killed, as long as
    one of them waits for a disk. Nothing for a kernel thread, and in a process' last moments. Raises OSError."""
    line = _read(f"{proc}/{pid}/cmdline")
    if line or (stat := read_stat(pid, proc)) is None or stat[0] not in ("Z", "X"):
        return line
    for thread in os.listdir(f"{proc}/{pid}/task"):  # noqa: PTH208 (names are enough)
        with suppress(*_ENDED):
            if line := _read(f"{proc}/{pid}/task/{thread}/cmdline"):
                return line
    return b""


def _cgroup(pid: int, proc: Path) -> str:
    """As /proc has it. Where a container nests its groups deeper than a path can be long, what its monitor has, from which all of
    it descends."""
    while True:
        try:
            return _read(f"{proc}/{pid}/cgroup").decode(errors="replace")
        except OSError as error:
            if error.errno != errno.ENAMETOOLONG:
                raise
        stat = _read(f"{proc}/{pid}/stat").decode(errors="replace")
        pid = int(stat[stat.rindex(")") + 2 :].split()[1])


def _read(path: str) -> bytes:
    """Without what makes a Path slow: the keeper reads some files of each process, 33 times a second while it ends guests."""
    with FileIO(path) as stream:
        return stream.readall()


class Unseen(OSError):
    """Not every process could be looked at, for want of handles say: nobody knows who is gone. `found`: those that were."""

    def __init__(self, cause: OSError, found: list[Found]) -> None:
        super().__init__(cause.errno, f"cannot look at every process: {cause.strerror or cause}")
        self.found = found


def scan(guests: Iterable[Guarded], proc: Path = PROC) -> list[Found]:
    """Every process of these guests that is there now, paused ones included, and zombies that still have threads. Raises
    Unseen."""
    by_sid = {guest.sid: guest for guest in guests}
    if not by_sid:
        return []
    own = os.getpid()
    found: list[Found] = []
    trouble: OSError | None = None
    try:
        pids = [int(name) for name in os.listdir(proc) if name.isdigit()]  # noqa: PTH208 (names are enough)
    except OSError as error:
        raise Unseen(error, found) from error
    for pid in pids:
        if pid == own:
            continue
        try:
            cgroup = _cgroup(pid, proc)
            sid = match(command_line(pid, proc), cgroup, by_sid)
            if sid and (stat := read_stat(pid, proc)) is not None and not is_gone(pid, stat[1], proc):
                found.append(Found(pid, sid, stat[1], stat[0]))
        except _ENDED:
            continue
        except OSError as error:
            trouble = error
    if trouble is not None:
        raise Unseen(trouble, found) from trouble
    return found


def ending(before: Iterable[Found], found: Iterable[Found], proc: Path = PROC) -> list[Found]:
    """Those of an earlier scan that `found` lacks though they are not gone: at its very end a process has no command line any
    more, but may wait for its last writes still."""
    known = {(process.pid, process.start_time) for process in found}
    return [
        process
        for process in before
        if (process.pid, process.start_time) not in known
        and not is_gone(process.pid, process.start_time, proc)
        and not _has_command_line(process.pid, proc)
    ]


def _has_command_line(pid: int, proc: Path) -> bool:
    try:
        return bool(command_line(pid, proc))
    except OSError:
        return False


def read_stat(pid: int, proc: Path = PROC) -> tuple[str, int] | None:
    """State letter and start time of a process; None when there is none. Raises OSError."""
    try:
        # A guest names its processes and control groups as it likes, and the kernel cuts names within a letter. Whoever
        # stumbles over that ends no guest.
        text = _read(f"{proc}/{pid}/stat").decode(errors="replace")
    except _ENDED:
        return None
    # The command's name is in parentheses and may hold anything.
    fields = text[text.rindex(")") + 2 :].split()
    return fields[0], int(fields[19])


def is_gone(pid: int, start_time: int, proc: Path = PROC) -> bool:
    """Reaped, or a zombie whose threads have all ended and with them its files and writes. What cannot be looked at is not."""
    try:
        stat = read_stat(pid, proc)
        if stat is None or stat[1] != start_time:
            return True
        return stat[0] in ("Z", "X") and len(os.listdir(f"{proc}/{pid}/task")) <= 1  # noqa: PTH208 (one system call, no objects)
    except _ENDED:
        return True
    except OSError:
        return False


def send(found: Iterable[Found], number: signal.Signals) -> None:
    """A signal to each, unless the pid has been given to another process meanwhile."""
    for process in found:
        try:
            handle = os.pidfd_open(process.pid)
        except OSError:
            continue
        try:
            stat = read_stat(process.pid)
            if stat is not None and stat[1] == process.start_time:
                signal.pidfd_send_signal(handle, number)
        except OSError:
            # It ended between the look and the signal.
            pass
        finally:
            os.close(handle)


class Guests:
    """The processes of the guarded guests, over time: what was killed is remembered until it is proven gone."""

    def __init__(self, proc: Path = PROC) -> None:
        self._proc = proc
        self._guarded: tuple[Guarded, ...] = ()
        self._killed: dict[tuple[int, int], str] = {}
        self._seen: list[Found] = []
        self._paused: dict[tuple[int, int], Found] = {}
        # The last look did not see everything.
        self._is_blind = False

    def guard(self, guests: Iterable[Guarded]) -> None:
        self._guarded = tuple(guests)

    def running(self) -> list[Found]:
        """Those that can be seen: whoever has to end them begins with these."""
        sids = {guest.sid for guest in self._guarded}
        try:
            found, self._is_blind = scan(self._guarded, self._proc), False
        except Unseen as error:
            found, self._is_blind = error.found, True
        self._seen = [*found, *ending((one for one in self._seen if one.sid in sids), found, self._proc)]
        return self._seen

    def pause(self) -> int:
        """SIGSTOP to all that run; how many that were; one that had its and goes on (a kernel thread of QEMU's) counts once."""
        awake = {(process.pid, process.start_time): process for process in self.running() if not process.is_paused}
        send(awake.values(), signal.SIGSTOP)
        count = len(awake.keys() - self._paused.keys())
        self._paused.update(awake)
        return count

    def resume(self) -> None:
        """SIGCONT to those that `pause` stopped, and to no others."""
        send(self._paused.values(), signal.SIGCONT)
        self._paused.clear()

    def kill(self) -> int:
        """SIGKILL to all there are; how many that were."""
        found = self.running()
        self._killed.update({(process.pid, process.start_time): process.sid for process in found})
        send(found, signal.SIGKILL)
        self._paused.clear()
        return len(found)

    def is_any_left(self) -> bool:
        """Whether something runs, or something killed is not proven gone. Who could not look at everything cannot say no."""
        self._killed = {key: sid for key, sid in self._killed.items() if not is_gone(key[0], key[1], self._proc)}
        return bool(self._killed) or bool(self.running()) or self._is_blind

    def left(self) -> list[str]:
        """What to say about those that do not go: `vm:100 (pid 4711)`."""
        alive = {(process.pid, process.start_time): process.sid for process in self.running()} | self._killed
        return [f"{sid} (pid {pid})" for (pid, _), sid in sorted(alive.items())]
