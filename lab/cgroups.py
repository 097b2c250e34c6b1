"""Cgroups for tracking, freezing and killing a lab's processes.

Every lab process joins a cgroup named after the lab before it runs any Kvorum code, so `down` finds all of them even
after a failed `up`. Supports the hybrid and v2 layouts. Apart from enabling v2 controllers at the root, only the
lab's own cgroups under /sys/fs/cgroup are modified.
"""

import contextlib
import os
import signal
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from kvorum.errors import Timeout, Unsupported

ROOT = Path("/sys/fs/cgroup")
# In v2, a cgroup that delegates controllers cannot contain processes, so a node's processes go in this child.
LEAF = "init.scope"
# Each node's share of the machine's real-time budget (950000 us per second), for the keeper's SCHED_FIFO.
RT_RUNTIME_US = 20_000

_NOT_CONTROLLERS = frozenset(
    {"rw", "ro", "nosuid", "nodev", "noexec", "relatime", "noatime", "clone_children", "xattr"}
)


@dataclass(frozen=True, slots=True)
class Hierarchy:
    """A mounted cgroup hierarchy. `controllers` is empty for v2."""

    path: Path
    controllers: tuple[str, ...] = ()
    is_v2: bool = False


def parse_mounts(text: str, *, root: Path = ROOT) -> tuple[Hierarchy, ...]:
    """Parse /proc/mounts text into unique cgroup hierarchies, in order."""
    found: dict[Path, Hierarchy] = {}
    for line in text.splitlines():
        fields = line.split()
        if len(fields) < 4 or not Path(fields[1]).is_relative_to(root):
            continue
        path, kind, options = Path(fields[1]), fields[2], fields[3]
        if kind == "cgroup2":
            found[path] = Hierarchy(path=path, is_v2=True)
        elif kind == "cgroup":
            words = (word for word in options.split(",") if word not in _NOT_CONTROLLERS)
            found[path] = Hierarchy(
                path=path, controllers=tuple(w for w in words if not w.startswith("release_agent="))
            )
    return tuple(found.values())


def hierarchies() -> tuple[Hierarchy, ...]:
    """Return the mounted cgroup hierarchies. Raises Unsupported if there are none."""
    found = parse_mounts(Path("/proc/mounts").read_text())
    if not found:
        raise Unsupported("no cgroups are mounted below /sys/fs/cgroup", remedy="mount cgroup2 on /sys/fs/cgroup")
    return found


def unified() -> Path:
    """Return the mount point of cgroup v2. Raises Unsupported if there is none."""
    for hierarchy in hierarchies():
        if hierarchy.is_v2:
            return hierarchy.path
    raise Unsupported("a lab needs cgroup v2", remedy="mount cgroup2 on /sys/fs/cgroup or /sys/fs/cgroup/unified")


def make(name: str, *, has_leaf: bool) -> None:
    """Create the cgroup in every hierarchy if it is missing. `has_leaf` adds a v2 child cgroup for the processes."""
    for hierarchy in hierarchies():
        directory = hierarchy.path / name
        if hierarchy.is_v2:
            _pass_controllers_down(hierarchy.path)
            (directory / LEAF if has_leaf else directory).mkdir(parents=True, exist_ok=True)
            continue
        directory.mkdir(exist_ok=True)
        if (directory / "cpuset.cpus").exists():
            for key in ("cpuset.cpus", "cpuset.mems"):
                (directory / key).write_text((hierarchy.path / key).read_text())
            (directory / "cgroup.clone_children").write_text("1")
        if (directory / "cpu.rt_runtime_us").exists():
            with contextlib.suppress(OSError):  # if the budget is exhausted, the keeper runs without SCHED_FIFO
                (directory / "cpu.rt_runtime_us").write_text(str(RT_RUNTIME_US))


def set_cpu_weight(name: str, factor: int) -> None:
    """Give the cgroup `factor` times the default share of the CPU when the machine is saturated."""
    for hierarchy in hierarchies():
        for key, default in (("cpu.shares", 1024), ("cpu.weight", 100)):
            if (file := hierarchy.path / name / key).exists():
                file.write_text(str(default * factor))


def procs_files(name: str, *, leaf: bool) -> list[Path]:
    """Return the cgroup's cgroup.procs file in each hierarchy."""
    return [(h.path / name / LEAF if h.is_v2 and leaf else h.path / name) / "cgroup.procs" for h in hierarchies()]


def wrap_command(name: str, command: Sequence[str], *, leaf: bool = True) -> list[str]:
    """Wrap `command` so that it joins the cgroup before it is executed, and fails if the cgroup is gone.

    A shell wrapper is used because running code between fork and exec is unsafe in a threaded caller.
    """
    script = 'set -e; while [ "$1" != -- ]; do echo $$ > "$1"; shift; done; shift; exec "$@"'
    return ["/bin/sh", "-c", script, "join", *map(str, procs_files(name, leaf=leaf)), "--", *command]


def existing(pattern: str) -> list[Path]:
    """Return the top-level cgroup directories that match `pattern`, in all hierarchies."""
    return sorted(path for h in hierarchies() for path in h.path.glob(pattern) if path.is_dir())


def processes(pattern: str) -> set[int]:
    """Return the PIDs, in this PID namespace, of all processes in the cgroups that match `pattern`."""
    return {pid for top in existing(pattern) for directory in _tree(top) for pid in _members(directory)}


def freeze(name: str, *, timeout_s: float = 10.0) -> None:
    """Freeze every process in the cgroup. Raises Timeout."""
    deadline = time.monotonic() + timeout_s
    while True:
        for hierarchy, directory in _freezers(name):
            key, value = ("cgroup.freeze", "1") if hierarchy.is_v2 else ("freezer.state", "FROZEN")
            (directory / key).write_text(value)
        if _wait_frozen(name, timeout_s=2.0):
            return
        if time.monotonic() > deadline:
            raise Timeout(f"cgroup {name} did not freeze within {timeout_s:g} s")
        # With cgroup v1, a process that waits for an already frozen one, such as the FUSE daemon, never freezes.
        thaw(name)
        time.sleep(0.05)


def thaw(name: str) -> None:
    for hierarchy, directory in _freezers(name):
        key, value = ("cgroup.freeze", "0") if hierarchy.is_v2 else ("freezer.state", "THAWED")
        (directory / key).write_text(value)


def is_frozen(name: str) -> bool:
    return any(
        (directory / "cgroup.freeze").read_text().strip() == "1"
        if hierarchy.is_v2
        else (directory / "freezer.state").read_text().strip() != "THAWED"
        for hierarchy, directory in _freezers(name)
    )


def destroy(pattern: str, *, timeout_s: float = 15.0) -> None:
    """Kill all processes in the matching cgroups and remove the cgroups. Raises Timeout with the remaining PIDs.

    Frozen processes are killed before they are thawed, so they never run again.
    """
    deadline = time.monotonic() + timeout_s
    while tops := existing(pattern):
        for pid in processes(pattern):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        for name in {top.name for top in tops}:
            with contextlib.suppress(FileNotFoundError):
                thaw(name)
        for top in tops:
            _remove(top)
        if time.monotonic() > deadline and existing(pattern):
            raise Timeout(
                f"cannot remove cgroups {pattern}: processes {sorted(processes(pattern))} remain",
                remedy="check for processes in uninterruptible sleep (state D)",
            )
        time.sleep(0.01)


def _freezers(name: str) -> Iterator[tuple[Hierarchy, Path]]:
    """Yield the cgroup's freezer hierarchy and directory: the v1 freezer if mounted, otherwise v2."""
    found = hierarchies()
    v1 = [h for h in found if "freezer" in h.controllers]
    for hierarchy in v1 or [h for h in found if h.is_v2]:
        if (hierarchy.path / name).is_dir():
            yield hierarchy, hierarchy.path / name


def _pass_controllers_down(root: Path) -> None:
    wanted = (root / "cgroup.controllers").read_text().split()
    for controller in wanted:
        with contextlib.suppress(OSError):  # some controllers cannot be enabled here; they are optional
            (root / "cgroup.subtree_control").write_text(f"+{controller}")


def _tree(top: Path) -> Iterable[Path]:
    return [Path(directory) for directory, _, _ in os.walk(top)]


def _members(directory: Path) -> list[int]:
    try:
        # A process outside this PID namespace is listed as 0, and signalling 0 would hit this process group.
        return [int(word) for word in (directory / "cgroup.procs").read_text().split() if word != "0"]
    except OSError:  # removed, or a threaded v2 cgroup
        return []


def _remove(top: Path) -> None:
    for directory, _, _ in os.walk(top, topdown=False):
        with contextlib.suppress(OSError):  # still busy; the caller retries
            Path(directory).rmdir()


def _wait_frozen(name: str, *, timeout_s: float) -> bool:
    deadline = time.monotonic() + timeout_s
    while not all(_has_settled(hierarchy, directory) for hierarchy, directory in _freezers(name)):
        if time.monotonic() > deadline:
            return False
        time.sleep(0.005)
    return True


def _has_settled(hierarchy: Hierarchy, directory: Path) -> bool:
    if hierarchy.is_v2:
        return "frozen 1" in (directory / "cgroup.events").read_text()
    return (directory / "freezer.state").read_text().strip() == "FROZEN"
