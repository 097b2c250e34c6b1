"""Runs programs, and reads the machine's disks and NICs without writing to a disk."""

import json
import logging
import os
import subprocess
import tempfile
import time
import zoneinfo
from pathlib import Path
from typing import Any

from kvorum.errors import InvalidInput, KvorumError

from . import network, plan
from .answers import MAX_BYTES, Addresses
from .network import Nic

log = logging.getLogger(__name__)

MEDIUM = Path("/media")
# The log, and copies of the files that Debian's steps wrote.
STATE = Path("/run/installer")
NICS = Path("/sys/class/net")
LINK_WAIT_S = 10
LEASE_WAIT_S = 40
# The installer's udev has no rules for md or the device mapper, so mdadm and LVM create the device nodes themselves.
ENVIRONMENT = {
    "DM_DISABLE_UDEV": "1",
    "MDADM_NO_UDEV": "1",
    # Otherwise `udevadm settle` does not wait in a chroot.
    "SYSTEMD_IGNORE_CHROOT": "1",
    "DEBIAN_FRONTEND": "noninteractive",
    "LVM_SUPPRESS_FD_WARNINGS": "1",
}


def run(*command: str | Path, stdin: str = "") -> str:
    """Run a program and return its output. Secrets belong in `stdin`, which is not logged. Raises KvorumError."""
    words = " ".join(map(str, command))
    log.info("running %s", words)
    done = subprocess.run(
        command, input=stdin, capture_output=True, errors="replace", env=os.environ | ENVIRONMENT, check=False
    )
    if done.stderr:
        log.info("%s", done.stderr.strip())
    if done.returncode:
        raise KvorumError(f"{words} failed: {done.stderr.strip()[-400:] or f'exit code {done.returncode}'}")
    return done.stdout


def block_devices() -> Any:
    run("udevadm", "settle")
    columns = "NAME,PATH,TYPE,SIZE,MODEL,SERIAL,RO,LOG-SEC,FSTYPE,LABEL,MOUNTPOINT"
    return json.loads(run("lsblk", "--json", "--bytes", "--output", columns))["blockdevices"]


def disks() -> list[plan.Disk]:
    devices = block_devices()
    paths = [part["path"] for device in devices for part in plan.parts_of(device) if part["fstype"] == "LVM2_member"]
    return plan.list_disks(devices, {path: _volume_group(path) for path in paths})


def _volume_group(path: str) -> str:
    # One device at a time, because LVM hides all but one of several cloned disks.
    try:
        return run("pvs", "--readonly", f"--devices={path}", "--noheadings", "--options=vg_name", path).strip()
    except KvorumError:
        return ""


def udev_properties(device: str | Path) -> dict[str, str]:
    lines = run("udevadm", "info", "--query=property", device).splitlines()
    return dict(line.split("=", 1) for line in lines if "=" in line)


def nics() -> list[Nic]:
    """Switch the NICs on, and describe them once one has a link."""
    paths = sorted(path.parent for path in NICS.glob("*/device"))
    for path in paths:
        try:
            run("ip", "link", "set", "dev", path.name, "up")
        except KvorumError as error:
            log.warning("%s", error.message)
    for waited_s in range(LINK_WAIT_S):
        # Copper ports negotiate for some seconds.
        if all(map(_has_link, paths)) or (waited_s >= LINK_WAIT_S / 2 and any(map(_has_link, paths))):
            break
        time.sleep(1)
    return [
        Nic(
            path.name,
            (path / "address").read_text().strip(),
            has_link=_has_link(path),
            has_own_mac=(path / "addr_assign_type").read_text().strip() == "0",
            properties=udev_properties(path),
        )
        for path in paths
    ]


def _has_link(nic: Path) -> bool:
    try:
        return (nic / "carrier").read_text().strip() == "1"
    except OSError:
        return False


def offered_addresses(nic: str, vlan: int, wait_s: int = LEASE_WAIT_S) -> Addresses | None:
    """Return a DHCP lease, or else what an IPv6 router advertises. The installation itself needs no network."""
    if not vlan:
        return _lease(nic, wait_s) or _advertised(nic)
    run("ip", "link", "add", "link", nic, "name", "probe", "up", "type", "vlan", "id", str(vlan))
    try:
        return offered_addresses("probe", 0, wait_s)
    finally:
        run("ip", "link", "delete", "probe")


def _lease(nic: str, wait_s: int) -> Addresses | None:
    with tempfile.NamedTemporaryFile("r") as leases:
        # With `true` as its script, dhclient configures nothing.
        options = ["-d", "-cf", "/dev/null", "-sf", "/bin/true", "-lf", leases.name, "--no-pid"]
        with subprocess.Popen(
            ["timeout", str(wait_s), "dhclient", *options, nic],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            errors="replace",
        ) as process:
            for line in process.stdout or ():
                log.info("dhclient: %s", line.strip())
                if line.startswith("bound to"):
                    process.terminate()
        return network.read_lease(Path(leases.name).read_text(errors="replace"))


def _advertised(nic: str) -> Addresses | None:
    links = json.loads(run("ip", "-6", "-json", "address", "show", "dev", nic))
    routes = json.loads(run("ip", "-6", "-json", "route", "show", "default", "dev", nic))
    return network.read_advertised([address for link in links for address in link["addr_info"]], routes)


def memory_bytes() -> int:
    return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")


def kernel_command_line() -> str:
    return Path("/proc/cmdline").read_text()


def time_zones() -> set[str]:
    return zoneinfo.available_timezones() - {"localtime", "Factory"}


def installer_file(name: str) -> str:
    return (STATE / name).read_text() if (STATE / name).exists() else ""


def read_answer_file(path: Path) -> bytes:
    with path.open("rb") as stream:
        return stream.read(MAX_BYTES + 1)


def find_answers() -> bytes | None:
    """Return answer.toml from a file system with the answer label, or else from the installation medium."""
    paths = [part["path"] for device in block_devices() for part in plan.parts_of(device) if plan.holds_answers(part)]
    if not paths:
        return read_answer_file(MEDIUM / "answer.toml") if (MEDIUM / "answer.toml").exists() else None
    if len(paths) > 1:
        raise InvalidInput(f"{' and '.join(paths)} have the label {plan.ANSWER_LABEL}", remedy="remove all but one")
    run("mount", "--read-only", paths[0], "/srv")
    try:
        return read_answer_file(Path("/srv/answer.toml"))
    except FileNotFoundError:
        raise InvalidInput(f"{paths[0]} has the label {plan.ANSWER_LABEL}, but no file answer.toml") from None
    finally:
        run("umount", "/srv")
