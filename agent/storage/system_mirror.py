"""Replaces a disk of the system mirror: partitions it, rebuilds the arrays and installs the boot loader."""

import asyncio
import json
import os
from pathlib import Path
from typing import Any

from agent.host import boot_loader
from agent.host.commands import run
from agent.tasks import TaskHandle
from kvorum.errors import CommandFailed

from . import arrays, host_disks, mounts
from .mirror_plan import Replacement, partition_script, system_arrays

EFI_FIRMWARE = Path("/sys/firmware/efi")
POLL_S = 2.0
TIMEOUT_S = 300.0


def read() -> list[arrays.MdArray]:
    """Return the arrays of the system mirror, or none. Blocks."""
    return system_arrays(arrays.md_arrays(), os.path.realpath(mounts.containing(Path("/boot")).source))


async def check_fit(plan: Replacement, size_bytes: int) -> str:
    """Return the new disk's sfdisk script. Raises Refused if the disk cannot hold the partitions."""
    sector_bytes = int((await run(["blockdev", "--getss", plan.new], timeout_s=TIMEOUT_S)).text)
    return partition_script(await _table(plan.source), plan.new, size_bytes, sector_bytes)


async def replace(handle: TaskHandle, plan: Replacement, script: str, serial: str) -> list[str]:
    """Add the new disk to every array and make it bootable. Return the arrays, which `finish` waits for."""
    if not plan.is_resumed:
        command = ["sfdisk", "--lock", "--wipe-partitions=always", plan.new]
        await host_disks.run_logged(handle, command, stdin=script)
        await run(["udevadm", "settle"], timeout_s=TIMEOUT_S)
    rows = (await _table(plan.new))["partitions"]
    on_array = {one.path: array for array in plan.arrays for one in array.members}
    pairs = zip((await _table(plan.source))["partitions"], rows, strict=True)
    steps = [(on_array[source["node"]], row["node"]) for source, row in pairs if source["node"] in on_array]
    for array, partition in steps:
        await _add(handle, array, partition, plan.old)
        # The boot loader reads any member, so the partitions for booting must not queue behind the last, large one.
        if partition != steps[-1][1]:
            await _wait(handle, array.path, plan.new)
    await _install_boot_loader(handle, plan, rows, serial)
    return [array.path for array, _ in steps]


async def finish(handle: TaskHandle, plan: Replacement, paths: list[str]) -> None:
    """Wait until the arrays are rebuilt, and take the old disk out of them."""
    for path in paths:
        await _wait(handle, path, plan.new)
        await host_disks.run_logged(handle, ["mdadm", path, "--remove", "failed"])
    handle.log(f"the system mirror is complete, and {plan.new} is bootable")


async def _add(handle: TaskHandle, array: arrays.MdArray, partition: str, old: str) -> None:
    if partition not in (one.path for one in array.members):
        await host_disks.run_logged(handle, ["mdadm", array.path, "--add", partition])
    for member in array.members:
        if member.disk == old and old in array.working_disks and "want_replacement" not in member.flags:
            # The old disk stays in use until the copy is complete.
            await host_disks.run_logged(handle, ["mdadm", array.path, "--replace", member.path, "--with", partition])


async def _wait(handle: TaskHandle, path: str, disk: str) -> None:
    """Wait until `disk` is a working member of an array. Raises CommandFailed if the rebuild stops before that."""
    idle_s = 0.0
    # The kernel takes a moment to start a rebuild, and to record its result.
    while idle_s < 30:
        array = next((one for one in await asyncio.to_thread(arrays.md_arrays) if one.path == path), None)
        if array is None or disk in array.faulty_disks:
            break
        if disk in array.working_disks:
            return
        idle_s = idle_s + POLL_S if array.rebuilt is None else 0.0
        handle.progress(array.rebuilt or 0.0, f"rebuilding {path}")
        await asyncio.sleep(POLL_S)
    raise CommandFailed(f"the rebuild of {path} on {disk} stopped", remedy="see /proc/mdstat and the kernel log")


async def _install_boot_loader(handle: TaskHandle, plan: Replacement, rows: list[Any], serial: str) -> None:
    if not await asyncio.to_thread(EFI_FIRMWARE.exists):
        await host_disks.run_logged(handle, ["grub-install", "--target=i386-pc", plan.new])
        paths = [await host_disks.stable_path(disk) for disk in (plan.source, plan.new)]
        await host_disks.run_logged(handle, ["debconf-set-selections"], stdin=boot_loader.bios_selection(paths))
        return
    esp = await asyncio.to_thread(os.path.realpath, mounts.containing(Path("/boot/efi")).source)
    number = next((n for n, row in enumerate(rows, 1) if row["type"].lower() == host_disks.EFI_PARTITION), 0)
    if not number or esp not in (array.path for array in plan.arrays):
        raise CommandFailed(
            f"{plan.new} is being rebuilt but cannot boot, because /boot/efi is not mirrored",
            remedy="format its EFI partition and run grub-install",
        )
    try:
        await host_disks.run_logged(handle, boot_loader.firmware_entry_command(plan.new, number, serial))
    except CommandFailed as error:
        handle.warn(f"the firmware has no boot entry for {plan.new}, so select the disk in its menu: {error.message}")


async def _table(disk: str) -> Any:
    return json.loads((await run(["sfdisk", "--json", disk], timeout_s=TIMEOUT_S)).stdout)["partitiontable"]
