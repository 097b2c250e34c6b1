"""Returning the free space of a container's file systems to their storages, which it may not do by itself."""

import asyncio
import fcntl
import os
import struct
from pathlib import Path

from agent.background import uninterrupted
from agent.hypervisors.lxc.config import mount_target
from agent.hypervisors.lxc.setup.tree import RootTree
from agent.tasks import TaskHandle
from agent.tasks.queue import TASK_QUEUE_TIMEOUT_S
from kvorum.errors import TaskFailed, Unsupported
from kvorum.ids import Vmid

from .container_mount import mount_container, root_of, unmount_container
from .context import OperationContext, resolve_disk
from .disk_config import used_disks
from .inventory import GuestFile, GuestKind

_FITRIM = 0xC0185879
# struct fstrim_range: start, length and shortest extent. The kernel returns the trimmed bytes as the length.
_RANGE = struct.Struct("QQQ")


async def trim_container(
    context: OperationContext,
    handle: TaskHandle,
    vmid: Vmid,
    *,
    is_root_only: bool = False,
    queue_s: float = TASK_QUEUE_TIMEOUT_S,
) -> None:
    """Trim a container's writable images and devices. A stopped container is mounted for it."""
    async with context.queue.queue_slot(vmid, "trim", timeout_s=queue_s):
        file = await context.own_unlocked(vmid, handle)
        if file.kind is not GuestKind.container:
            raise Unsupported(f"guest {vmid} is a VM", remedy=f"use 'kvorum vm agent trim {vmid}'")
        if pid := (await context.observe(file)).pid:
            await _trim_all(context, handle, file, Path(f"/proc/{pid}/root"), is_root_only)
            return
    await mount_container(context, handle, vmid, queue_s=queue_s)
    try:
        await _trim_all(context, handle, await context.own(vmid), root_of(vmid), is_root_only)
    finally:
        await uninterrupted(lambda: unmount_container(context, handle, vmid))


async def _trim_all(
    context: OperationContext, handle: TaskHandle, file: GuestFile, root: Path, is_root_only: bool
) -> None:
    storages = await context.storages()
    failures = []
    for disk in used_disks(file.config, file.kind):
        if is_root_only and disk.key != "rootfs":
            continue
        volume = resolve_disk(disk, file.kind, storages) if disk.volid else None
        # A directory is part of one of the host's file systems.
        if volume is None or volume.format != "raw" or volume.read_only:
            handle.log(f"{disk.key}: skipped, because it is a directory or read-only")
            continue
        target = "" if disk.key == "rootfs" else mount_target(disk.key, disk.properties)
        try:
            trimmed = await uninterrupted(lambda: asyncio.to_thread(_trim, root, target))  # noqa: B023 - awaited here
            handle.log(f"{disk.key}: {trimmed} bytes trimmed")
        except OSError as error:
            failures.append(f"cannot trim {disk.key}: {error.strerror}")
    if failures:
        raise TaskFailed("; ".join(failures))


def _trim(root: Path, target: str) -> int:
    # fstrim would resolve /proc/PID/root to the host's own root.
    descriptor = os.open(root / RootTree(root).resolve(target) if target else root, os.O_RDONLY | os.O_DIRECTORY)
    try:
        extent = bytearray(_RANGE.pack(0, 2**64 - 1, 0))
        fcntl.ioctl(descriptor, _FITRIM, extent)
        return int(_RANGE.unpack(extent)[1])
    finally:
        os.close(descriptor)
