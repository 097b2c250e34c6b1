"""A lab node's PID 1: sets up namespaces and mounts, then supervises the daemons.

`main` starts on the host, creates the namespaces, connects the node to the lab's switch, forks and exits. The child is
PID 1 of the new PID namespace; it sets up mounts and the hostname and runs `lab.supervisor`. To boot in under a second,
it runs with `python -S` and uses only the standard library. It knows nothing about guests, clusters or Kvorum's
formats.
"""

import grp
import json
import os
import socket
import stat
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from lab import syscalls
from lab.supervisor import Supervisor, Unit, log_line

_PROGRAM_TIMEOUT_S = 10.0


def main(boot_file: str) -> int:
    """Boot the node. Prints {"pid": N} and then {"ready": true} to stdout; other output goes to the console log."""
    boot: dict[str, Any] = json.loads(Path(boot_file).read_text())
    handshake = os.dup(1)
    console = os.open(boot["console_log"], os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o640)
    for number in (1, 2):
        os.dup2(console, number)
    os.chdir("/")
    os.umask(0o022)
    syscalls.unshare(
        syscalls.CLONE_NEWNS
        | syscalls.CLONE_NEWNET
        | syscalls.CLONE_NEWUTS
        | syscalls.CLONE_NEWIPC
        | syscalls.CLONE_NEWCGROUP
    )
    # Move below the cgroup namespace root, because only an empty v2 cgroup can delegate controllers.
    Path(boot["cgroup_leaf"], "cgroup.procs").write_text(str(os.getpid()))
    _set_up_network(boot["network"])
    syscalls.unshare(syscalls.CLONE_NEWPID)
    pid = os.fork()
    if pid:
        _send_handshake(handshake, {"pid": pid})
        return 0
    _run_init(boot, handshake)
    return 0


def _run_init(boot: Mapping[str, Any], handshake: int) -> None:
    log_line("power on")
    syscalls.mount("none", "/", flags=syscalls.MS_REC | syscalls.MS_PRIVATE)
    _mount_disk(boot)
    _mount_kernel()
    share_kvm()
    socket.sethostname(boot["name"])
    units = {unit["name"]: _unit(unit) for unit in boot["units"]}
    supervisor = Supervisor(units=units, environment=boot["environment"], socket_path=Path(boot["socket"]))
    supervisor.start_all()
    for job in boot.get("jobs", ()):
        supervisor.run_once(_unit(job))
    _send_handshake(handshake, {"ready": True})
    os.close(handshake)
    supervisor.run_forever()
    log_line("power off")


def _unit(raw: Mapping[str, Any]) -> Unit:
    return Unit(
        name=raw["name"],
        command=raw["command"],
        needs=[Path(path) for path in raw["needs"]],
        log=Path(raw["log"]),
        ready=Path(raw["ready"]) if raw.get("ready") else None,
        is_wanted=raw.get("is_wanted", True),
    )


def _set_up_network(network: Mapping[str, Any]) -> None:
    """Create vmbr0 with the node's address and a veth uplink to the switch, like the bridge on a real host."""
    port, hardware = network["switch_port"], network["hardware_address"]
    switch = f"/proc/{network['switch_pid']}/ns/net"
    # The previous boot's veth may still exist, because the kernel destroys namespaces asynchronously.
    _ip([f"link del {port}"], namespace=switch, is_forced=True)
    _ip(
        [
            "link set lo up",
            f"link add uplink type veth peer name {port} netns {network['switch_pid']}",
            "link add vmbr0 type bridge forward_delay 0 stp_state 0",
            f"link set vmbr0 address {hardware}",
            "link set uplink master vmbr0 up",
            f"addr add {network['address']} dev vmbr0",
            "link set vmbr0 up",
        ]
    )
    _ip([f"link set {port} master br0 up"], namespace=switch)


def _ip(lines: list[str], *, namespace: str = "", is_forced: bool = False) -> None:
    command = ["ip", *(["-force"] if is_forced else []), "-batch", "-"]
    if namespace:
        command = ["nsenter", f"--net={namespace}", *command]
    subprocess.run(
        command,
        input="\n".join(lines) + "\n",
        text=True,
        check=not is_forced,
        timeout=_PROGRAM_TIMEOUT_S,
        stderr=subprocess.DEVNULL if is_forced else None,
    )


def _mount_disk(boot: Mapping[str, Any]) -> None:
    """Mount the node's persistent directories (/etc and those under `disk`) and the shared storage."""
    etc = boot["etc"]
    syscalls.mount(
        "overlay", "/etc", kind="overlay", options=f"lowerdir=/etc,upperdir={etc['upper']},workdir={etc['work']}"
    )
    for source, target in boot["binds"]:
        syscalls.bind(source, target)


def _mount_kernel() -> None:
    """Mount the node's own procfs, sysfs, cgroups and tmpfs directories."""
    flags = syscalls.MS_NOSUID | syscalls.MS_NODEV
    syscalls.mount("proc", "/proc", kind="proc", flags=flags | syscalls.MS_NOEXEC)
    # Otherwise the machine's cgroup mounts would stay in /proc/mounts, covered but listed.
    syscalls.unmount("/sys")
    # liblxc and libvirt look for bridges in /sys/class/net, which shows the namespace that mounted it.
    syscalls.mount("sysfs", "/sys", kind="sysfs", flags=flags | syscalls.MS_NOEXEC)
    _mount_cgroups()
    syscalls.mount("tmpfs", "/run", kind="tmpfs", flags=flags, options="mode=755")
    syscalls.mount("tmpfs", "/dev/shm", kind="tmpfs", flags=flags, options="mode=1777")  # noqa: S108 -- the mount point itself
    for directory in ("lock", "kvorum", "libvirt", "lxc"):
        Path("/run", directory).mkdir(mode=0o755)


def share_kvm() -> None:
    """Give the kvm group access to the node's /dev/kvm, as udev does on a real host. The machine's stays unchanged.

    Without access, libvirt distrusts its cached capabilities and probes QEMU again for every request.
    """
    device, group = Path("/dev/kvm"), grp.getgrnam("kvm").gr_gid
    if not device.exists() or (device.stat().st_gid == group and device.stat().st_mode & stat.S_IWGRP):
        return
    own = Path("/run/devices/kvm")
    own.parent.mkdir()
    syscalls.mount("tmpfs", own.parent, kind="tmpfs", options="mode=700")
    try:
        os.mknod(own, stat.S_IFCHR, device.stat().st_rdev)
    except PermissionError:
        log_line("cannot create a device node: QEMU may be unable to open /dev/kvm")
        return
    os.chown(own, 0, group)
    own.chmod(0o660)
    syscalls.bind(str(own), str(device))


def _mount_cgroups() -> None:
    """Mount only cgroup v2, like a Debian host. Controllers that this machine has bound to v1 are missing from it."""
    root = Path("/sys/fs/cgroup")
    syscalls.mount("cgroup2", root, kind="cgroup2")
    for controller in (root / "cgroup.controllers").read_text().split():
        (root / "cgroup.subtree_control").write_text(f"+{controller}")


def _send_handshake(handshake: int, message: Mapping[str, object]) -> None:
    os.write(handshake, json.dumps(message).encode() + b"\n")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
