"""Mounting a stopped container's volumes on the host, for repairs.

The config's lock and the kernel's mount table are the only state, so a mount outlasts a restart of the agent.
"""

import asyncio
import contextlib
from pathlib import Path

from agent.host.commands import run
from agent.hypervisors.lxc.config import mount_target
from agent.hypervisors.lxc.setup.tree import RootTree
from agent.storage import Storages, mounts
from agent.storage.filesystem import MOUNT_TIMEOUT_S
from agent.storage.sources import DirectorySource, FileSource, local_path
from agent.tasks import TaskHandle
from agent.tasks.queue import TASK_QUEUE_TIMEOUT_S
from kvorum.config.options.checks import is_enabled
from kvorum.errors import CommandFailed, ConfigError, Refused, Unsupported
from kvorum.ids import Vmid

from .context import MOUNTED, OperationContext, resolve_disk
from .disk_config import Disk, used_disks
from .inventory import GuestFile, GuestKind

LXC_PATH = Path("/var/lib/lxc")


def root_of(vmid: Vmid) -> Path:
    return LXC_PATH.resolve() / str(vmid) / "rootfs"


async def mount_container(
    context: OperationContext, handle: TaskHandle, vmid: Vmid, *, queue_s: float = TASK_QUEUE_TIMEOUT_S
) -> None:
    """Lock a stopped container, and mount its volumes at and below `root_of`. Bind mounts are left out."""
    async with context.queue.queue_slot(vmid, "mount", timeout_s=queue_s):
        file = await context.own_unlocked(vmid, handle)
        if file.kind is not GuestKind.container:
            raise Unsupported(f"guest {vmid} is a VM, and only a container can be mounted")
        if is_enabled(file.config, "template"):
            raise Refused(f"container {vmid} is a template and cannot be mounted", remedy="mount a clone")
        if await context.is_ha_managed(file):
            raise Refused(f"HA manages container {vmid}", remedy=f"run 'kvorum ha set {file.sid} --state ignored'")
        await context.require_stopped(file, "mounted")
        disks, root = _disks(file), root_of(vmid)
        if not disks or disks[0].key != "rootfs" or disks[0].volid is None:
            raise Refused(f"container {vmid} has no rootfs on a storage")
        if mounts.is_mounted(root):
            raise Refused(f"{root} is already mounted", remedy=f"run 'kvorum ct unmount {vmid}'")
        file = await context.without_quota_limits().rewrite(file, file.config.set("lock", MOUNTED), reason="mount")
        try:
            storages = await context.storages()
            await asyncio.to_thread(_make_private_root, root)
            for disk in disks:
                if disk.volid is None:
                    handle.log(f"skipping {disk.key}, which is the host path {disk.volume}")
                else:
                    await _mount(storages, disk, root)
        except BaseException:
            await asyncio.shield(_release(context, file))
            raise
    handle.log(f"mounted CT {vmid} in '{root}'")


async def unmount_container(
    context: OperationContext, handle: TaskHandle, vmid: Vmid, *, queue_s: float = TASK_QUEUE_TIMEOUT_S
) -> None:
    """Unmount a container's volumes and remove its lock. The lock stays if a volume is busy."""
    async with context.queue.queue_slot(vmid, "unmount", timeout_s=queue_s):
        file = await context.own(vmid)
        if file.config.get("lock") != MOUNTED and not mounts.is_mounted(root_of(vmid)):
            raise Refused(f"guest {vmid} is not mounted")
        await context.require_stopped(file, "unmounted")
        await _release(context, file)


def _disks(file: GuestFile) -> list[Disk]:
    """Return the disks in the order of mounting: rootfs, then the mount points by number."""
    return sorted(used_disks(file.config, file.kind), key=lambda disk: (disk.key != "rootfs", len(disk.key), disk.key))


def _make_private_root(root: Path) -> None:
    root.mkdir(parents=True, exist_ok=True)
    # The container's user IDs may be those of the host's users. The next start resets the mode.
    root.parent.chmod(0o700)


def _target(disk: Disk, root: Path) -> Path:
    """Return where a disk is mounted. The container's symlinks cannot lead outside `root`."""
    return root if disk.key == "rootfs" else root / RootTree(root).resolve(mount_target(disk.key, disk.properties))


def _make_target(disk: Disk, root: Path) -> Path:
    target = _target(disk, root)
    if disk.key != "rootfs":
        if mounts.is_mounted(target):
            raise Refused(f"{disk.key} leads to {target}, where another volume is mounted")
        owner = root.stat()
        try:
            RootTree(root, owner.st_uid, owner.st_gid).make_directory(str(target.relative_to(root)))
        except OSError as error:
            raise Refused(f"{disk.key}: cannot create {target}: {error.strerror}") from None
    return target


async def _mount(storages: Storages, disk: Disk, root: Path) -> None:
    assert disk.volid is not None
    volume = resolve_disk(disk, GuestKind.container, storages)
    if volume.format not in ("raw", "subvol"):
        raise Unsupported(f"{disk.key}: a container cannot have a {volume.format} volume")
    target = await asyncio.to_thread(_make_target, disk, root)
    source = await storages.activate(disk.volid, local=True)
    options = ["nosuid", "nodev", *(["ro"] if volume.read_only else [])]
    if isinstance(source, DirectorySource):
        # A shared bind mount would repeat the mounts below it in the storage's directory.
        arguments = ["--make-private", "-o", ",".join(["bind", *options]), str(source.path)]
    else:
        options += ["loop"] if isinstance(source, FileSource) else []
        arguments = ["-t", "ext4", "-o", ",".join(options), str(local_path(source))]
    await run(["mount", *arguments, target], timeout_s=MOUNT_TIMEOUT_S)


async def _release(context: OperationContext, file: GuestFile) -> None:
    root, disks = root_of(file.vmid), [disk for disk in _disks(file) if disk.volid is not None]
    for disk in reversed(disks):
        # A mount point that cannot be resolved was not mounted, or keeps the root busy.
        with contextlib.suppress(Refused, ConfigError):
            if (target := await asyncio.to_thread(_target, disk, root)) != root:
                await _unmount(target)
    await _unmount(root)
    # This also detaches the copies in mount namespaces that were created in the meantime.
    with contextlib.suppress(OSError):
        await asyncio.to_thread(root.rmdir)
    storages = await context.storages()
    await asyncio.gather(*(storages.deactivate(disk.volid) for disk in disks if disk.volid), return_exceptions=True)
    if file.config.get("lock") == MOUNTED:
        await context.without_quota_limits().change(file, lambda config: config.without("lock"), reason="unmount")


async def _unmount(target: Path) -> None:
    if mounts.is_mounted(target):
        try:
            await run(["umount", target], timeout_s=MOUNT_TIMEOUT_S)
        except CommandFailed as error:
            error.remedy = f"leave {target}, unmount whatever you mounted below it, and try again"
            raise
