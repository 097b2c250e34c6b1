"""A node's physical disks: listing, SMART health, the checks that one is empty or idle, and wiping."""

import asyncio
import json
import os
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from agent.host import boot_loader
from agent.host.commands import run
from agent.tasks import TaskHandle
from kvorum.config.sizes import MIB
from kvorum.errors import NotFound, Refused

TIMEOUT_S = 20.0
CHANGE_TIMEOUT_S = 1800.0
EFI_PARTITION = "c12a7328-f81f-11d2-ba4b-00a0c93ec93b"
# Also covers the metadata that wipefs does not know.
WIPED_BYTES = 200 * MIB
_BOOT_PARTITIONS = {EFI_PARTITION: "EFI", "21686148-6449-6e6f-744e-656564454649": "BIOS boot"}
# ATA attributes whose normalized value is the percentage of an SSD's life that is left.
_LIFE_LEFT = (
    *("Media_Wearout_Indicator", "Wear_Leveling_Count", "SSD_Life_Left", "Percent_Lifetime_Remain"),
    *("Percent_Life_Remaining", "Remaining_Lifetime_Perc"),
)
_USAGE = {"LVM2_member": "LVM", "zfs_member": "ZFS"}
# The kernel lists these as disks, but they are guest volumes or memory.
_VIRTUAL = ("/dev/zd", "/dev/rbd", "/dev/nbd", "/dev/zram", "/dev/fd")


@dataclass(frozen=True, slots=True)
class HostDisk:
    path: str
    size_bytes: int
    type: str
    model: str
    serial: str
    usage: str
    gpt: bool
    mounted: bool
    parent: str


@dataclass(frozen=True, slots=True)
class Smart:
    # `PASSED`, `FAILED` or `UNKNOWN`.
    health: str = "UNKNOWN"
    # How much of an SSD's rated life is used. It can exceed 100.
    wear_percent: int | None = None
    text: str = ""


async def list_disks() -> list[HostDisk]:
    """Return all disks, each followed by its partitions."""
    columns = "NAME,SIZE,TYPE,ROTA,MODEL,SERIAL,FSTYPE,PTTYPE,PARTTYPE,MOUNTPOINT"
    output = await run(["lsblk", "--json", "--bytes", "--paths", "-o", columns], timeout_s=TIMEOUT_S)
    return list(_disks(json.loads(output.stdout)["blockdevices"], ""))


def _disks(rows: list[Any], parent: str) -> Iterator[HostDisk]:
    for row in rows:
        path, children = row["name"], row.get("children", [])
        if row["type"] not in ("disk", "part") or path.startswith(_VIRTUAL):
            continue
        held = children and ("partitions" if children[0]["type"] == "part" else children[0]["type"])
        usage = _BOOT_PARTITIONS.get(row["parttype"]) or _USAGE.get(row["fstype"], row["fstype"])
        yield HostDisk(
            path=path,
            size_bytes=int(row["size"]),
            type="partition" if parent else "nvme" if "nvme" in path else "hdd" if row["rota"] else "ssd",
            model=(row["model"] or "").strip(),
            serial=row["serial"] or "",
            usage=usage or held or ("mounted" if row["mountpoint"] else ""),
            gpt=row["pttype"] == "gpt",
            mounted=bool(row["mountpoint"]),
            parent=parent,
        )
        yield from _disks(children, path)


async def find_disk(path: str) -> HostDisk:
    real = await asyncio.to_thread(os.path.realpath, path) if path.isprintable() else ""
    for disk in await list_disks():
        if disk.path == real:
            return disk
    raise NotFound(f"{path[:200]!r} is not a disk of this node", remedy="see 'kvorum storage disks'")


async def with_partitions(disk: HostDisk) -> list[HostDisk]:
    return [disk, *(one for one in await list_disks() if one.parent == disk.path)]


async def stable_path(path: str) -> str:
    links = await run(["udevadm", "info", "--query=symlink", "--root", path], timeout_s=TIMEOUT_S)
    return boot_loader.stable_path(path, links.text)


async def zfs_labels(disk: HostDisk) -> set[str]:
    """Return the names of the ZFS pools whose labels are on a disk or its partitions."""
    output = await run(["lsblk", "--json", "--list", "-o", "FSTYPE,LABEL", disk.path], timeout_s=TIMEOUT_S)
    return {row["label"] or "" for row in json.loads(output.stdout)["blockdevices"] if row["fstype"] == "zfs_member"}


async def smart_report(disk: HostDisk) -> Smart:
    """Read a disk's SMART data, without waking it."""
    # The exit status is a bit mask that also reports disk faults.
    command = ["smartctl", "--json=o", "--nocheck=standby", "--health", "--attributes", disk.path]
    return parse_smart(json.loads((await run(command, timeout_s=TIMEOUT_S, ok_codes=range(256))).stdout))


def parse_smart(report: Any) -> Smart:
    """Interpret smartctl's JSON for an ATA, SCSI or NVMe disk."""
    health = {True: "PASSED", False: "FAILED", None: "UNKNOWN"}[report.get("smart_status", {}).get("passed")]
    values = {row["name"]: row.get("value") for row in report.get("ata_smart_attributes", {}).get("table", ())}
    wear = (
        report.get("nvme_smart_health_information_log", {}).get("percentage_used"),
        report.get("scsi_percentage_used_endurance_indicator"),
        *(max(100 - values[name], 0) for name in _LIFE_LEFT if values.get(name) is not None),
    )
    text = "\n".join(report["smartctl"].get("output", ()))
    return Smart(health, next((one for one in wear if one is not None), None), text)


async def require_empty(disk: HostDisk) -> None:
    """Raise Refused if the disk is in use, has a signature, or has any data in its first MiB."""
    probe = ["wipefs", "--no-act", "--noheadings", "--output", "TYPE", disk.path]
    found = disk.usage or ", ".join(sorted(set((await run(probe, timeout_s=TIMEOUT_S)).text.split())))
    if found := found or await asyncio.to_thread(_unrecognised_use, disk.path):
        raise Refused(
            f"{disk.path} is not empty ({found})",
            remedy="choose another disk, or erase this one with 'kvorum disk wipe'",
        )


def _unrecognised_use(path: str) -> str:
    try:
        with os.fdopen(os.open(path, os.O_RDONLY | os.O_EXCL), "rb") as stream:
            return "unknown data" if stream.read(MIB).strip(b"\0") else ""
    except OSError as error:
        return error.strerror or "in use"


async def require_idle(disk: HostDisk) -> None:
    """Raise Refused if a disk or one of its partitions is mounted, is swap, or is in an active array, pool or volume."""
    if disk.usage in _BOOT_PARTITIONS.values():
        raise Refused(f"{disk.path} is a boot partition", remedy=f"wipe all of {disk.parent}")
    try:
        # The kernel refuses this while anything holds the disk or one of its partitions.
        os.close(await asyncio.to_thread(os.open, disk.path, os.O_RDONLY | os.O_EXCL))
    except OSError as error:
        raise Refused(
            f"{disk.path} is in use ({error.strerror})",
            remedy=f"see 'lsblk {disk.path}', and unmount it, remove its pool or stop its array first",
        ) from error


async def wipe(handle: TaskHandle, disk: HostDisk) -> None:
    """Erase the signatures, the start and the end of a disk and its partitions. Raises Refused if it is not idle."""
    await require_idle(disk)
    # Partitions come first, because their devices vanish with the table.
    for one in reversed(await with_partitions(disk)):
        # Without --force, wipefs skips a partition table inside a partition.
        await run_logged(handle, ["wipefs", "--all", *["--force"] * bool(one.parent), one.path])
        zero = ["dd", "if=/dev/zero", f"of={one.path}", "bs=1M", "iflag=count_bytes", "conv=nocreat,fsync"]
        await run_logged(handle, [*zero, f"count={min(one.size_bytes, WIPED_BYTES)}"])
        if one.size_bytes > WIPED_BYTES:
            # ZFS has two labels at the end, which wipefs can miss and `zpool import` still finds.
            await run_logged(handle, [*zero, f"count={MIB}", f"seek={one.size_bytes - MIB}", "oflag=seek_bytes"])
    await run(["udevadm", "trigger", "--settle", disk.path], timeout_s=CHANGE_TIMEOUT_S)


async def run_logged(handle: TaskHandle, command: Sequence[str], *, stdin: str = "") -> None:
    """Run a command that changes disks, and write it to the task's log. `stdin` is not logged."""
    handle.log(shlex.join(command))
    await run(command, timeout_s=CHANGE_TIMEOUT_S, input=stdin.encode())
