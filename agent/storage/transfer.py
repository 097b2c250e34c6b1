"""Copying volume data between storages of any type, and to and from image files.

A target volume must be newly allocated and at least as large as its source. Snapshots are not copied.
"""

from pathlib import Path

from agent.host.commands import run
from kvorum.config.sizes import MIB
from kvorum.errors import Refused
from kvorum.ids import Volid

from . import images
from .filesystem import mounted
from .images import Progress
from .manager import Storages
from .naming import GUEST_CONTENT, ImageFormat
from .sources import FileSource, NetworkSource, Source, host_source


async def copy(
    storages: Storages,
    source: Volid,
    target: Volid,
    *,
    snapshot: str = "",
    progress: Progress | None = None,
    bytes_per_s: int = 0,
) -> None:
    """Copy a volume or one of its snapshots. A subvolume is copied file by file, without progress or rate limit."""
    if storages.content(source) not in GUEST_CONTENT:
        # An uploaded image may refer to any file on the host. Only `open_import` checks that.
        raise Refused(f"{source} is not a guest volume", remedy=f"copy it with STORAGE:0,import-from={source}")
    if ImageFormat.subvol in (storages.format(source), storages.format(target)):
        async with mounted(storages, source, snapshot, read_only=True) as old, mounted(storages, target) as new:
            await images.copy_tree(old, new)
            await images.sync(new)
        return
    async with storages.opened(source, snapshot) as opened:
        await fill(storages, opened, storages.format(source), target, progress=progress, bytes_per_s=bytes_per_s)


async def clear(storages: Storages, volid: Volid) -> None:
    """Overwrite a small volume with zeros."""
    command = ["qemu-io", "-c", f"write -q -z 0 {await storages.size(volid)}", "-c", "flush"]
    async with storages.opened(volid) as opened:
        await run([*command, *images.qemu_options(opened, storages.format(volid))], timeout_s=120)


async def size_for_copy(
    storages: Storages, volid: Volid, snapshot: str, image_format: str, *, wanted_bytes: int = 0
) -> int:
    """Return the size that a copy in `image_format` needs. `wanted_bytes` applies to a directory without a quota."""
    size_bytes = await storages.size(volid)
    if storages.format(volid) != ImageFormat.subvol or image_format == ImageFormat.subvol:
        return size_bytes or wanted_bytes
    async with mounted(storages, volid, snapshot) as path:
        used_mib = int((await run(["du", "-sxm", "--apparent-size", path], timeout_s=3600)).stdout.split()[0])
    # Leave room for the journal, inode tables and partly used blocks.
    return max(size_bytes or wanted_bytes, (used_mib * 3 // 2 + 16) * MIB)


async def import_file(
    storages: Storages, path: Path, image_format: str, target: Volid, progress: Progress | None = None
) -> None:
    """Copy a trusted image file into a volume."""
    await fill(storages, host_source(path), image_format, target, progress=progress)


async def export_file(
    storages: Storages,
    volid: Volid,
    path: Path,
    image_format: str,
    *,
    snapshot: str = "",
    progress: Progress | None = None,
) -> None:
    """Write a volume or one of its snapshots to an image file, replacing that file."""
    await images.create(path, await storages.size(volid), ImageFormat(image_format), "off")
    async with storages.opened(volid, snapshot) as source:
        await images.convert(
            source, storages.format(volid), FileSource(path), image_format, is_zeroed=True, progress=progress
        )
    await images.sync(path)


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
        await images.convert(
            source, image_format, opened, target_format, is_zeroed=is_zeroed, progress=progress, bytes_per_s=bytes_per_s
        )
        if not isinstance(opened, NetworkSource):
            await images.sync(opened.path)
