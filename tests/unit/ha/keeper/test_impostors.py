"""Processes that only look like a guest's, for the keeper's and the agent's scans."""

import pwd
import subprocess
from contextlib import contextmanager

import pytest

from agent.hypervisors.kvm.processes import guest_processes
from ha.keeper.processes import GuardedGuest, is_impostor, scan

VMID = 987_654_321
SESSION = "0::/user.slice/user-1000.slice/user@1000.service"
SCOPE = r"/machine.slice/machine-qemu\x2d3\x2dkvorum\x2d100.scope/libvirt/emulator"


@contextmanager
def named_like_qemu(user):
    command = ["qemu", "-c", "echo; read line", "sh", "-name", f"guest=kvorum-{VMID}"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, executable="/bin/sh", user=pwd.getpwnam(user).pw_uid, cwd="/", **pipes) as process:
        process.stdout.readline()
        yield process.pid


@pytest.mark.parametrize(("user", "is_vm"), [("root", True), ("libvirt-qemu", True), ("nobody", False)])
def test_only_libvirts_accounts_run_vms(user, is_vm):
    with named_like_qemu(user) as pid:
        assert (VMID in guest_processes()) is is_vm
        assert [process.pid for process in scan([GuardedGuest(f"vm:{VMID}")])] == [pid] * is_vm


@pytest.mark.parametrize(
    ("sid", "uid", "pids", "cgroup", "expected"),
    [
        pytest.param("vm:100", 0, "7\t1", "0::/kvorum-ct-101\n", True, id="root in a container"),
        pytest.param("vm:100", 1000, "7", f"{SESSION}{SCOPE}\n", True, id="a user's cgroup named like libvirt's"),
        pytest.param("vm:100", 1000, "7", f"{SESSION}/a:b:{SCOPE}\n", True, id="colons in a cgroup name"),
        pytest.param("vm:100", 500, "7", f"0::{SCOPE}\n", False, id="another user in qemu.conf"),
        pytest.param("vm:100", 500, "7", "3:cpu:/machine/qemu-3-kvorum-100.libvirt-qemu\n", False, id="no machined"),
        pytest.param("ct:101", 1000, "7", f"{SESSION}/kvorum-ct-101\n", True, id="a user's cgroup named like ours"),
        pytest.param("ct:101", 1000, "7\t1", "0::/kvorum-ct-101/user@1000.service/a\n", False, id="a guest's user"),
        pytest.param("ct:101", 0, "7\t1", f"{SESSION}/kvorum-ct-101\n", False, id="started through sudo"),
    ],
)
def test_origin(sid, uid, pids, cgroup, expected):
    assert is_impostor(sid, f"Name:\tqemu\nUid:\t{uid}\t0\t0\t0\nNSpid:\t{pids}\n", cgroup) is expected


def test_an_unreadable_status_counts_as_the_guest():
    assert not is_impostor("vm:100", "", "0::/\n")
