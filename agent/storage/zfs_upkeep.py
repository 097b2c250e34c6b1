"""Installs ZFS on a node, and replaces a device of a pool."""

import asyncio
import os
import re
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path

from agent.host.commands import run
from agent.system import apt, repositories, systemd
from agent.tasks import TaskHandle
from kvorum.errors import CommandFailed, InvalidInput, Refused

from . import host_disks
from .zpool_status import Device, read_status

BUILD_TIMEOUT_S = 7200.0
POLL_S = 5.0
TIMEOUT_S = 60.0
# DKMS signs the modules that it builds with this key.
DKMS_KEY = "/var/lib/dkms/mok.pub"
_SECURE_BOOT = Path("/sys/firmware/efi/efivars/SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c")


def headers_package() -> str:
    """Return the package that keeps the headers of the running kind of kernel installed."""
    return "linux-headers-" + re.sub(r"^[0-9][^-]*(-[0-9][^-]*)?-", "", os.uname().release)


async def needs_enrolment() -> bool:
    """Return whether Secure Boot rejects the modules that DKMS builds."""
    try:
        # Four bytes of attributes precede the value.
        if (await asyncio.to_thread(_SECURE_BOOT.read_bytes))[4:] != b"\1":
            return False
    except OSError:
        return False
    if not shutil.which("mokutil"):
        return True
    return "is already enrolled" not in await _key_state()


async def _key_state() -> str:
    return (await run(["mokutil", "--test-key", DKMS_KEY], timeout_s=TIMEOUT_S, ok_codes=range(256))).text


async def check_installation(password: str) -> None:
    """Raise unless ZFS can be installed. `password` confirms the key's enrolment at the next boot."""
    if not systemd.is_booted():
        raise Refused("this node does not run its own kernel", remedy="install ZFS on its host")
    # The firmware's dialog has a US keyboard layout.
    if await needs_enrolment() and not re.fullmatch(r"[A-Za-z0-9]{1,16}", password):
        raise InvalidInput(
            "Secure Boot is on, so the key that signs the ZFS module must be enrolled",
            field="password",
            remedy="choose a password of up to 16 letters and digits, which you type once at the next boot",
        )


async def install(handle: TaskHandle, password: str) -> None:
    try:
        await repositories.add("contrib")
    except Refused as error:
        handle.log(f"cannot add Debian's component contrib, which has ZFS: {error.message}")
    await apt.refresh(handle.log)
    # The pattern matches nothing if Debian no longer has the headers of the running kernel.
    packages = [headers_package(), f"?exact-name(linux-headers-{os.uname().release})", "zfs-dkms", "zfsutils-linux"]
    enrols = await needs_enrolment()
    handle.commit()
    handle.log("installing the packages and compiling the module; 'journalctl -fu kvorum-install-zfs' shows the output")
    # In a unit of its own, dpkg survives a restart of the agent.
    unit = [
        "systemd-run",
        "--wait",
        "--collect",
        "--unit=kvorum-install-zfs",
        "--setenv=DEBIAN_FRONTEND=noninteractive",
    ]
    command = ["apt-get", "install", "--yes", "--no-remove", "--no-install-recommends", "-o", "DPkg::Lock::Timeout=600"]
    try:
        await run([*unit, "--", *command, *packages, *["mokutil"] * enrols], timeout_s=BUILD_TIMEOUT_S)
    except CommandFailed as error:
        remedy = "see 'journalctl -u kvorum-install-zfs', and check that Debian's contrib component is enabled"
        raise CommandFailed("apt cannot install ZFS", remedy=remedy) from error
    if await needs_enrolment():
        # mokutil would keep an earlier request, with its password.
        await run(["mokutil", "--revoke-import"], timeout_s=TIMEOUT_S, ok_codes=range(256))
        await host_disks.run_logged(handle, ["mokutil", "--import", DKMS_KEY], stdin=f"{password}\n" * 2)
        handle.warn("to finish, reboot at the node's console, choose 'Enroll MOK' and type the password")
        return
    try:
        await host_disks.run_logged(handle, ["modprobe", "zfs"])
    except CommandFailed as error:
        handle.warn(f"the running kernel cannot load ZFS, so reboot into the newest one: {error.message}")


def leaves(devices: Sequence[Device]) -> Iterator[Device]:
    for device in devices:
        yield from leaves(device.children) if device.children else [device]


def select_device(pool: str, devices: Sequence[Device], old: str) -> int:
    """Return the position of the device that `old` names, or of the only failed one. Raises InvalidInput."""
    if old:
        # ZFS shows a whole disk as its first partition.
        names = {old, f"{old}-part1", f"{old}p1" if old[-1].isdigit() else f"{old}1"}
        found = [index for index, one in enumerate(devices) if one.name in names]
    else:
        found = [index for index, one in enumerate(devices) if one.state not in ("ONLINE", "AVAIL", "INUSE")]
    if len(found) != 1:
        cause = f"{old[:200]!r} is not one device" if old else f"{len(found) or 'no'} devices have failed"
        choices = ", ".join(one.name for one in devices)
        raise InvalidInput(f"{cause} in pool {pool}", field="old", remedy=f"name the device to replace: {choices}")
    return found[0]


async def find_device(pool: str, old: str) -> str:
    """Return the GUID of the device to replace, which also identifies one that is gone."""
    named, numbered = [list(leaves((await read_status(pool, guids=guids))[1])) for guids in (False, True)]
    if len(named) != len(numbered):
        raise Refused(f"the devices of pool {pool} are changing", remedy="try again")
    return numbered[select_device(pool, named, old)].name


async def start_replacement(handle: TaskHandle, pool: str, guid: str, new: str) -> None:
    await host_disks.run_logged(handle, ["zpool", "replace", pool, guid, await host_disks.stable_path(new)])


async def finish_replacement(handle: TaskHandle, pool: str, guid: str) -> None:
    """Wait until the old device has left the pool. Raises CommandFailed if it stays after the resilver."""
    idle_s = 0.0
    # ZFS detaches the old device a moment after the resilver.
    while idle_s < 60:
        fields, devices = await read_status(pool, guids=True)
        if guid not in (one.name for one in leaves(devices)):
            handle.log(f"pool {pool} is {fields.get('state')}")
            return
        scan = fields.get("scan", "")
        idle_s = 0.0 if "in progress" in scan else idle_s + POLL_S
        if done := re.search(r"([0-9.]+)% done", scan):
            handle.progress(min(float(done[1]) / 100, 1.0), "resilvering")
        await asyncio.sleep(POLL_S)
    raise CommandFailed(f"the old device is still in pool {pool}", remedy=f"see 'kvorum storage zpool {pool}'")
