"""Copying volume data between storages of any type, and from image files.

A target volume must be newly allocated and at least as large as its source. Snapshots are not copied.
"""

import asyncio
from functools import partial

from agent.host.commands import run
from kvorum.config.sizes import MIB
from kvorum.errors import CommandFailed, Refused
from kvorum.ids import VMID_MIN, Vmid, Volid

from . import images, subvolumes, trees
from .filesystem import mounted
from .images import Progress
from .manager import Storages
from .naming import GUEST_CONTENT, ImageFormat
from .snapshot_view import opened_at, size_at
from .sources import NetworkSource, Source
from .trash_space import filling


async def copy(
    storages: Storages,
    source: Volid,
    target: Volid,
    *,
    snapshot: str = "",
    progress: Progress | None = None,
    bytes_per_s: int = 0,
) -> None:
    """Copy a volume or one of its snapshots, and check the copy. Raises CommandFailed if it is not faithful.

    A subvolume is copied file by file, without progress or rate limit.
    """
    if storages.content(source) not in GUEST_CONTENT:
        # An uploaded image may refer to any file on the host. Only `open_import` checks that.
        raise Refused(f"{source} is not a guest volume", remedy=f"copy it with STORAGE:0,import-from={source}")
    try:
        if ImageFormat.subvol in (storages.format(source), storages.format(target)):
            async with mounted(storages, source, snapshot, read_only=True) as old, mounted(storages, target) as new:
                await trees.copy(old, new, source)
            return
        async with opened_at(storages, source, snapshot) as opened:
            await fill(storages, opened, storages.format(source), target, progress=progress, bytes_per_s=bytes_per_s)
    except CommandFailed as error:
        if "No space left on device" not in error.message:
            raise
        remedy = "free up space on that storage, or use another one"
        message = f"cannot copy {source} to {target}: {error.message}"
        raise CommandFailed(message, remedy=remedy, details=error.details) from error
    require_size(await size_at(storages, source, snapshot), await storages.size(target), source)


def require_size(source_bytes: int, copy_bytes: int, name: str) -> None:
    """Raise CommandFailed if the copy of the image `name` is too small. A storage may have rounded it up."""
    if copy_bytes < source_bytes:
        raise CommandFailed(
            f"the copy of {name} differs from its source: it has {copy_bytes} bytes instead of {source_bytes}"
        )


async def check_copy(storages: Storages, volid: Volid, snapshot: str, storage: str, image_format: str) -> None:
    """Raise Refused if a new volume in `image_format` on `storage` cannot hold all of a volume or snapshot."""
    if await has_subvolumes(storages, volid, snapshot):
        await require_subvolume_support(storages, volid, storage, image_format)


async def has_subvolumes(storages: Storages, volid: Volid, snapshot: str = "") -> bool:
    """Return whether a volume or snapshot has nested subvolumes with content. Raises Refused if it cannot be copied."""
    if storages.format(volid) != ImageFormat.subvol:
        return False
    async with mounted(storages, volid, snapshot) as path:
        return bool(await asyncio.to_thread(trees.inspect, path, volid))


async def require_subvolume_support(storages: Storages, source: str, storage: str, image_format: str) -> None:
    """Raise Refused unless a copy of `source` in `image_format` on `storage` can contain subvolumes."""
    example = Volid(f"{storage}:{storages.volume_name(storage, Vmid(VMID_MIN), 'disk-0', image_format)}")
    if image_format != ImageFormat.subvol or not await asyncio.to_thread(
        subvolumes.is_on_btrfs, storages.path(example)
    ):
        raise Refused(
            f"{source} contains nested BTRFS subvolumes, which a {image_format} volume on storage '{storage}' cannot hold",
            remedy="use a subvolume on BTRFS, or back up and restore the container, which makes them directories",
        )


async def clear(storages: Storages, volid: Volid) -> None:
    """Overwrite a small volume with zeros."""
    command = ["qemu-io", "-c", f"write -q -z 0 {await storages.size(volid)}", "-c", "flush"]
    async with storages.opened(volid) as opened:
        await run([*command, *images.qemu_options(opened, storages.format(volid))], timeout_s=120)


async def size_for_copy(
    storages: Storages, volid: Volid, snapshot: str, image_format: str, *, wanted_bytes: int = 0
) -> int:
    """Return the size that a copy in `image_format` needs. `wanted_bytes` applies to a directory without a quota."""
    size_bytes = await size_at(storages, volid, snapshot)
    if storages.format(volid) != ImageFormat.subvol or image_format == ImageFormat.subvol:
        return size_bytes or wanted_bytes
    async with mounted(storages, volid, snapshot) as path:
        used_mib = int((await run(["du", "-sm", "--apparent-size", path], timeout_s=3600)).stdout.split()[0])
    # Leave room for the journal, inode tables and partly used blocks.
    return max(size_bytes or wanted_bytes, (used_mib * 3 // 2 + 16) * MIB)


async def fill(
    storages: Storages,
    source: Source,
    image_format: str,
    target: Volid,
    *,
    progress: Progress | None,
    bytes_per_s: int = 0,
) -> None:
    """Copy an opened image into a volume."""
    target_format = storages.format(target)
    # A new raw volume may hold an empty file system, so its unused regions must be cleared too.
    is_zeroed = target_format != ImageFormat.raw
    async with storages.opened(target) as opened:
        if not is_zeroed and await storages.is_zeroed(target):
            is_zeroed = await images.starts_empty(opened)
        convert = partial(images.convert, source, image_format, opened, target_format, is_zeroed=is_zeroed)
        await filling(storages, [target], partial(convert, progress=progress, bytes_per_s=bytes_per_s))
        if not isinstance(opened, NetworkSource):
            await images.sync(opened.path)
