"""Decides which states of a node's disks, arrays and thin pools are problems. Pure."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence

from msgspec.structs import replace

from agent.storage.arrays import Btrfs, MdArray
from agent.storage.drivers.lvmthin import ERROR_PERCENT, WARNING_PERCENT
from agent.storage.host_disks import HostDisk, Smart
from agent.storage.host_pools import HostPool
from agent.storage.zpool_status import Device

from .model import Finding, Severity, fault_of, sentence

WEAR_WARNING_PERCENT = 90
_REPLACE = "Replace the disk, and make sure that its data has a current backup."

# By path. A partition's path leads to its disk.
Disks = Mapping[str, HostDisk]


def describe(paths: Iterable[str], disks: Disks) -> str:
    """Name devices with the model and serial number by which someone finds them in the chassis."""

    def one(path: str) -> str:
        disk = disks.get(path)
        details = ", ".join(filter(None, (disk.model, disk.serial and f"serial {disk.serial}"))) if disk else ""
        return f"{path} ({details})" if details else path

    return ", ".join(map(one, sorted(paths)))


def disk_key(disk: HostDisk) -> str:
    """Return a disk's name in the ID of a problem. A path can change at every boot."""
    return re.sub(r"[^\w.-]+", "_", disk.serial or disk.path.removeprefix("/dev/"))


def of_smart(node: str, disk: HostDisk, smart: Smart) -> Iterator[Finding]:
    name = f"Disk {describe([disk.path], {disk.path: disk})} of {node}"
    key = disk_key(disk)
    if smart.health == "FAILED":
        yield _finding("disk-failing", (node, key), Severity.error, f"{name} fails its SMART check", _REPLACE)
    if (wear := smart.wear_percent or 0) >= WEAR_WARNING_PERCENT:
        severity = Severity.error if wear >= 100 else Severity.warning
        yield _finding("disk-worn", (node, key), severity, f"{name} has used {wear}% of its rated life", _REPLACE)


def of_md(node: str, arrays: Sequence[MdArray], system: Sequence[MdArray], disks: Disks) -> Iterator[Finding]:
    """Yield a problem for each degraded array, and a single one for those of the system mirror."""
    groups = {one.path.removeprefix("/dev/"): [one] for one in arrays if one.path not in (own.path for own in system)}
    for key, group in (groups | {"system": list(system)}).items():
        if not (degraded := [one for one in group if one.missing]):
            continue
        name = "the system mirror" if key == "system" else f"array {key}"
        faulty = set[str]().union(*(one.faulty_disks for one in group))
        working = set.intersection(*(one.working_disks for one in group))
        severity, state = Severity.error, f"{describe(faulty, disks)} has failed" if faulty else "a disk is missing"
        remedy = "Attach an empty disk and run 'kvorum disk replace'." if key == "system" else "Add a disk with mdadm."
        if any(one.rebuilt is not None for one in degraded):
            severity, state, remedy = (
                Severity.warning,
                "it is being rebuilt",
                "Keep its disks attached until that ends.",
            )
        cause = f"{name} of {node} is degraded: {state}. Still working: {describe(working, disks) or 'none'}"
        found = _finding("array-degraded", (node, key), severity, cause, remedy)
        yield replace(found, level=max(one.missing for one in degraded) - 1)


def of_btrfs(node: str, system: Btrfs, disks: Disks) -> Iterator[Finding]:
    name, present = f"BTRFS {system.label or system.uuid} of {node}", describe(system.disks, disks)
    if system.missing:
        cause = f"{name} is degraded: a disk is missing. Still working: {present}"
        yield _finding("array-degraded", (node, system.uuid), Severity.error, cause, "Add a disk with 'btrfs replace'.")
    elif system.errors:
        remedy = "Find the disk with 'btrfs device stats', replace it or run a scrub, and reset the counters."
        yield _finding(
            "array-errors", (node, system.uuid), Severity.warning, f"{name} has had errors on {present}", remedy
        )


def of_zfs(node: str, pool: HostPool, devices: Sequence[Device], disks: Disks) -> Iterator[Finding]:
    """Yield the problem of a pool. `devices` are the leaves of its tree."""
    key, name = f"zfs-{pool.name}", f"ZFS pool {pool.name} of {node}"
    if pool.health != "ONLINE":
        failed = describe((one.name for one in devices if one.state not in ("ONLINE", "AVAIL", "INUSE")), disks)
        working = describe((one.name for one in devices if one.state == "ONLINE"), disks)
        cause = f"{name} is {pool.health}. Failed: {failed or 'unknown'}. Still working: {working or 'none'}"
        remedy = f"Attach an empty disk and run 'kvorum disk replace --pool {pool.name}'."
        yield replace(_finding("array-degraded", (node, key), Severity.error, cause, remedy), fault=fault_of(failed))
    elif faulty := describe((one.name for one in devices if one.read or one.write or one.checksum), disks):
        remedy = "Replace the disk or run a scrub, and reset the counters with 'zpool clear'."
        yield _finding("array-errors", (node, key), Severity.warning, f"{name} has had errors on {faulty}", remedy)


def of_thin_pool(node: str, pool: HostPool, devices: Iterable[str], disks: Disks) -> Iterator[Finding]:
    percent, part = max(
        (100 * pool.used_bytes / (pool.size_bytes or 1), "data"),
        (100 * pool.metadata_used_bytes / (pool.metadata_size_bytes or 1), "metadata"),
    )
    if percent >= WARNING_PERCENT:
        name = f"{pool.volume_group}/{pool.name}"
        cause = f"the {part} of thin pool {name} of {node} is {percent:.0f}% full. It is on {describe(devices, disks)}"
        severity = Severity.error if percent >= ERROR_PERCENT else Severity.warning
        yield _finding("thin-pool-full", (node, name), severity, cause, "Delete volumes, or enlarge it with lvextend.")


def _finding(kind: str, place: tuple[str, str], severity: Severity, cause: str, remedy: str) -> Finding:
    """Return a node's problem. `place` is the node, and a name for the disk or array on it."""
    node, key = place
    return Finding(kind, f"{node}/{key}", severity, f"nodes/{node}", sentence(cause), remedy, node)
