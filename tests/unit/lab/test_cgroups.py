"""Parsing cgroup layouts from /proc/mounts, and killing by cgroup."""

import subprocess
import sys
import time
from pathlib import Path

import pytest

from kvorum.errors import CommandFailed
from lab import cgroups, programs
from lab.cgroups import Hierarchy, parse_mounts

HYBRID = """\
proc /proc proc rw 0 0
tmpfs /sys/fs/cgroup tmpfs rw,relatime,mode=755 0 0
cgroup2 /sys/fs/cgroup/unified cgroup2 rw,nosuid,nodev 0 0
cgroup /sys/fs/cgroup/systemd cgroup rw,xattr,release_agent=/lib/agent,name=systemd 0 0
cgroup /sys/fs/cgroup/cpu,cpuacct cgroup rw,nosuid,cpu,cpuacct 0 0
cgroup /somewhere/else cgroup rw,freezer 0 0
"""
PURE = "cgroup2 /sys/fs/cgroup cgroup2 rw,nosuid,nodev,noexec,relatime,nsdelegate 0 0\n"


def test_the_hybrid_layout_has_each_hierarchy_once() -> None:
    root = Path("/sys/fs/cgroup")
    assert parse_mounts(HYBRID) == (
        Hierarchy(root / "unified", is_v2=True),
        Hierarchy(root / "systemd", ("name=systemd",)),
        Hierarchy(root / "cpu,cpuacct", ("cpu", "cpuacct")),
    )


def test_the_pure_layout_is_one_tree() -> None:
    assert parse_mounts(PURE) == (Hierarchy(Path("/sys/fs/cgroup"), is_v2=True),)


@pytest.fixture
def group():
    name = f"kvorum-lab.unit{time.monotonic_ns()}.n1"
    yield name
    cgroups.destroy(name)


def test_cgroup_processes_are_listed_frozen_and_killed(group: str) -> None:
    cgroups.make(group, has_leaf=True)
    started = subprocess.Popen(cgroups.wrap_command(group, ["sh", "-c", "sleep 1000 & wait"]))
    deadline = time.monotonic() + 10
    while len(found := cgroups.processes(group)) < 2 and time.monotonic() < deadline:
        time.sleep(0.01)
    assert started.pid in found and len(found) == 2
    cgroups.freeze(group)
    assert cgroups.is_frozen(group)
    cgroups.destroy(group)
    assert started.wait(timeout=10) == -9
    assert cgroups.existing(group) == []


def test_joining_a_control_group_that_is_gone_runs_nothing(group: str, tmp_path: Path) -> None:
    cgroups.make(group, has_leaf=True)
    command = cgroups.wrap_command(group, ["touch", str(tmp_path / "ran")])
    cgroups.destroy(group)
    with pytest.raises(CommandFailed):
        programs.run(command)
    assert not (tmp_path / "ran").exists()


def test_destroy_spares_group_with_same_prefix(group: str) -> None:
    other = f"{group}0"
    cgroups.make(group, has_leaf=True)
    cgroups.make(other, has_leaf=True)
    try:
        cgroups.destroy(group)
        assert cgroups.existing(other)
    finally:
        cgroups.destroy(other)


def test_processes_of_another_pid_namespace_are_not_listed(group: str) -> None:
    cgroups.make(group, has_leaf=True)
    outside = subprocess.Popen(
        cgroups.wrap_command(group, ["sh", "-c", "echo; exec sleep 1000"]), stdout=subprocess.PIPE
    )
    outside.stdout.readline()
    program = f"from lab import cgroups; print(len(cgroups.processes({group!r})))"
    assert programs.run(["unshare", "--pid", "--fork", sys.executable, "-c", program]) == "0\n"
    outside.kill()
    outside.communicate()
