"""Reading a volume's snapshot at the size that the volume had when the snapshot was taken.

QEMU reads an internal qcow2 snapshot at the image's current size, which cuts off a larger one. Such a snapshot is opened
through a temporary overlay on the image file, in which only the header differs: it has the snapshot's size and L1 table.
The image is not modified, so a VM may use it meanwhile. The layout is in QEMU's docs/interop/qcow2.txt.
"""

import asyncio
import contextlib
import struct
import tempfile
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

from agent.host.commands import run
from kvorum.errors import CommandFailed, NotFound
from kvorum.ids import Volid

from . import images
from .manager import Storages
from .naming import ImageFormat
from .sources import FileSource, Source

# The overlay's cluster size.
_HEAD_BYTES = 64 * 1024
# A snapshot's L1 offset and length, the lengths of its ID and name, and the length of its extra data.
_ENTRY = struct.Struct(">QIHH20xI")
_SNAPSHOTS_MAX, _EXTRA_MAX = 65536, 1024


@dataclass(frozen=True, slots=True)
class _InternalSnapshot:
    size_bytes: int
    image_size_bytes: int
    # The start of an image file whose current content is this snapshot.
    head: bytes


def _read_snapshot(path: Path, name: str) -> _InternalSnapshot:
    with path.open("rb") as stream:
        head = bytearray(stream.read(_HEAD_BYTES).ljust(_HEAD_BYTES, b"\0"))
        image_size, (count, offset) = images.qcow2_size(bytes(head)) or 0, struct.unpack_from(">IQ", head, 60)
        for _ in range(min(count, _SNAPSHOTS_MAX)):
            stream.seek(offset)
            l1_offset, l1_length, id_length, name_length, extra_length = _ENTRY.unpack(stream.read(_ENTRY.size))
            extra = stream.read(min(extra_length, _EXTRA_MAX))
            if stream.read(id_length + name_length)[id_length:] == name.encode():
                size = int.from_bytes(extra[8:16]) if len(extra) >= 16 else image_size
                struct.pack_into(">Q", head, 24, size)
                struct.pack_into(">IQ", head, 36, l1_length, l1_offset)
                if int.from_bytes(head[4:8]) > 2:
                    # Bitmaps have the current size. Clearing the autoclear flags makes QEMU ignore them.
                    struct.pack_into(">Q", head, 88, 0)
                return _InternalSnapshot(size, image_size, bytes(head))
            offset = -(-stream.tell() // 8) * 8
    raise NotFound(f"{path} has no snapshot '{name}'")


async def _internal(source: FileSource) -> _InternalSnapshot:
    try:
        return await asyncio.to_thread(_read_snapshot, source.path, source.snapshot)
    except (OSError, struct.error) as error:
        raise CommandFailed(f"cannot read the snapshots of {source.path}: {error}") from error


async def size_at(storages: Storages, volid: Volid, snapshot: str) -> int:
    """Return a volume's size in bytes at a snapshot, or its current size without one. A quota has no snapshots."""
    if not snapshot or storages.format(volid) == ImageFormat.subvol:
        return await storages.size(volid)
    async with storages.opened(volid, snapshot) as source:
        if isinstance(source, FileSource) and source.snapshot:
            return (await _internal(source)).size_bytes
        if isinstance(source, FileSource) and storages.format(volid) == ImageFormat.raw:
            # QEMU would round the length up to whole sectors.
            return (await asyncio.to_thread(source.path.stat)).st_size
        return (await images.inspect(source, storages.format(volid))).virtual_size


@contextlib.asynccontextmanager
async def opened_at(storages: Storages, volid: Volid, snapshot: str) -> AsyncIterator[Source]:
    """Open a volume or snapshot like `Storages.opened`, so that QEMU's tools read it at its own size."""
    async with storages.opened(volid, snapshot) as source:
        if not isinstance(source, FileSource) or not source.snapshot:
            yield source
            return
        found = await _internal(source)
        if found.size_bytes == found.image_size_bytes:
            yield source
            return
        with tempfile.TemporaryDirectory(prefix="kvorum-snapshot-") as directory:
            head, overlay = Path(directory, "head"), Path(directory, "overlay")
            await asyncio.to_thread(head.write_bytes, found.head)
            command = ["qemu-img", "convert", "-f", "raw", "-O", "qcow2", str(head), str(overlay)]
            await run(command, timeout_s=images.INFO_TIMEOUT_S)
            length = (await asyncio.to_thread(source.path.stat)).st_size
            await images.resize(overlay, max(_HEAD_BYTES, -(-length // 512) * 512), ImageFormat.qcow2)
            info = await images.info(source.path, ImageFormat.qcow2)
            yield images.OverlaidSource(source.path, overlay=overlay, info=info)
