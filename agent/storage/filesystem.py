"""Mounting and growing the file system of a container volume, on any storage type."""

import asyncio
import contextlib
import math
import re
import secrets
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path

from agent.host.commands import run, run_long
from kvorum.errors import CommandFailed, Unsupported
from kvorum.ids import Volid

from . import images, mounts, trees
from .environment import Environment
from .manager import Storages
from .naming import ImageFormat
from .sources import DirectorySource, FileSource, Source, local_path

# Journal recovery and multi-mount protection delay a mount, and unmounting flushes all written data.
MOUNT_TIMEOUT_S = 1800.0
# GNU tar options that preserve everything a container's files need.
TAR_OPTIONS = (
    "--numeric-owner",
    "--sparse",
    "--acls",
    "--xattrs",
    *(f"--xattrs-include={prefix}*" for prefix in trees.ATTRIBUTE_PREFIXES),
)
# Holds the blocks that replaying a read-only volume's journal changes.
_OVERLAYS = "/var/tmp"  # noqa: S108 - only the parent of a private directory


@contextlib.asynccontextmanager
async def mounted(storages: Storages, volid: Volid, snapshot: str = "", read_only: bool = False) -> AsyncIterator[Path]:
    """Yield a directory with the volume's files. Its content is untrusted: do not follow symlinks in it.

    This is safe while a container on this node uses the volume, because mount(8) reuses an image's loop device.
    `read_only` is not enforced for a subvolume.
    """
    if storages.format(volid) not in (ImageFormat.raw, ImageFormat.subvol):
        raise Unsupported(f"{volid} is not a container volume")
    async with contextlib.AsyncExitStack() as stack:
        source = await stack.enter_async_context(storages.opened(volid, snapshot, local=True))
        if isinstance(source, DirectorySource):
            yield source.path
            return
        options = ["nosuid", "nodev"]
        if (snapshot or storages.is_base(volid)) and await _has_dirty_journal(source):
            source, read_only = await stack.enter_async_context(_writable_view(storages.environment, source)), True
        elif snapshot or storages.is_base(volid):
            options += ["ro", "noload"]
        options += ["loop"] if isinstance(source, FileSource) else []
        target = _new_mount_point(storages.environment)
        try:
            await run(
                ["mount", "-t", "ext4", "-o", ",".join(options), local_path(source), target], timeout_s=MOUNT_TIMEOUT_S
            )
            if read_only:
                # A running container may have the file system mounted for writing, so restrict only this mount.
                await run(["mount", "-o", "remount,bind,ro,nosuid,nodev", target], timeout_s=MOUNT_TIMEOUT_S)
            yield target
        finally:
            await asyncio.shield(_unmount(target))


async def _has_dirty_journal(source: Source) -> bool:
    """Return whether an unmounted file system has changes that only its journal contains, as after a power cut."""
    # Without an ext4 file system there is no journal, and mounting reports that.
    shown = await run(["dumpe2fs", "-h", local_path(source)], timeout_s=MOUNT_TIMEOUT_S, ok_codes=range(256))
    return bool(re.search(r"(?m)^Journal start:\s+[1-9]", shown.text))


async def replay_journal(storages: Storages, volid: Volid) -> None:
    """Apply the journal of a stopped container's volume, before the volume becomes a base or snapshot."""
    if storages.format(volid) != ImageFormat.raw or storages.is_base(volid):
        return
    async with storages.opened(volid, local=True) as source:
        if await _has_dirty_journal(source):
            async with mounted(storages, volid):
                pass


@contextlib.asynccontextmanager
async def _writable_view(environment: Environment, source: Source) -> AsyncIterator[FileSource]:
    """Yield a file with the content of a read-only volume. Writes to it are discarded afterwards."""
    view = _new_mount_point(environment)
    with tempfile.TemporaryDirectory(prefix="kvorum-journal-", dir=_OVERLAYS) as directory:
        overlay, ready = Path(directory, "overlay"), Path(directory, "pid")
        command: list[str | Path] = ["qemu-storage-daemon", "--pidfile", ready, "--blockdev"]
        command += [f"driver=qcow2,node-name=view,cache.no-flush=on,file.driver=file,file.filename={overlay}"]
        command += ["--export", f"type=fuse,id=view,node-name=view,writable=on,allow-other=off,mountpoint={view}/disk"]
        server = None
        try:
            await asyncio.to_thread((view / "disk").touch, 0o600)
            await run_long(["qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b", local_path(source), overlay])
            server = asyncio.create_task(run_long(command, stall_s=math.inf))
            while not await asyncio.to_thread(ready.exists):
                if (await asyncio.wait([server], timeout=0.02))[0]:
                    server.result()
                    raise CommandFailed("qemu-storage-daemon exited early")
            yield FileSource(view / "disk")
        finally:
            await asyncio.shield(_close_view(view, server))


async def _close_view(view: Path, server: "asyncio.Task[None] | None") -> None:
    try:
        await _unmount(view)
    finally:
        if server is not None:
            server.cancel()
            await asyncio.gather(server, return_exceptions=True)


async def flush(storages: Storages, volid: Volid) -> None:
    """Write a frozen container's cached data to its volume, so that a snapshot contains it."""
    async with mounted(storages, volid) as path:
        await images.sync(path)
        if storages.format(volid) == ImageFormat.raw:
            # Freezing empties the journal, which a read-only mount of the snapshot cannot replay. xargs runs both steps
            # even if the agent dies in between.
            steps = run(["xargs", "-n1", "fsfreeze", path], input=b"--freeze --unfreeze", timeout_s=MOUNT_TIMEOUT_S)
            await asyncio.shield(steps)


async def grow(storages: Storages, volid: Volid, *, in_use: bool) -> None:
    """Grow the file system to fill its resized volume."""
    if storages.format(volid) == ImageFormat.subvol:
        return
    async with storages.opened(volid, local=True) as source:
        if not in_use:
            await images.grow_filesystem(local_path(source))
            return
        async with mounted(storages, volid) as path:
            device = mounts.containing(path).source
            if isinstance(source, FileSource):
                await run_long(["losetup", "--set-capacity", device])
            await run_long(["resize2fs", device])


def mount_points(environment: Environment) -> list[Path]:
    """Return the mount points of `mounted`. At agent start, these were left by a crash."""
    # A file system is unmounted before the view that it is on.
    return sorted(environment.run_directory.glob("mnt/*"), key=lambda path: not mounts.is_mounted(path))


async def unmount_all(targets: list[Path]) -> None:
    for target in targets:
        await _unmount(target)


def _new_mount_point(environment: Environment) -> Path:
    # An unprivileged container's root user must be able to reach the directory.
    target = environment.run_directory / "mnt" / secrets.token_hex(16)
    for directory in (environment.run_directory, target.parent, target):
        directory.mkdir(mode=0o711, parents=True, exist_ok=True)
    return target


async def _unmount(target: Path) -> None:
    if mounts.is_mounted(target):
        await run(["umount", target], timeout_s=MOUNT_TIMEOUT_S)
    if mounts.is_mounted(target / "disk"):
        # The loop device may close it a moment later.
        await run(["umount", "--lazy", "--no-canonicalize", target / "disk"], timeout_s=MOUNT_TIMEOUT_S)
    await asyncio.to_thread((target / "disk").unlink, missing_ok=True)
    # This also detaches the copies in mount namespaces that were created in the meantime.
    await asyncio.to_thread(target.rmdir)
