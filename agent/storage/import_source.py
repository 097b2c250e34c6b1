"""Opening the image that `import-from` names: a host path, a volume, or a disk inside an OVA archive.

An uploaded image is untrusted. It must not refer to other files, which could be any file on the host.
"""

import asyncio
import contextlib
import io
import itertools
import tarfile
from collections.abc import AsyncIterator, Collection
from pathlib import Path

from kvorum.config.sizes import MIB
from kvorum.errors import InvalidInput, NotFound, Refused
from kvorum.ids import Volid

from . import images
from .manager import Storages
from .naming import GUEST_CONTENT, Content
from .sources import FileSource, Source, host_source

DESCRIPTOR_MAX_BYTES = 4 * MIB
MEMBERS_MAX = 256
_FORMATS = {".qcow2": "qcow2", ".vmdk": "vmdk", ".vhdx": "vhdx"}
# The offset and bytes that identify each format.
_SIGNATURES = (
    (0, b"QFI\xfb", "qcow2"),
    (0, b"KDMV", "vmdk"),
    (0, b"# Disk DescriptorFile", "vmdk"),
    (0, b"vhdxfile", "vhdx"),
    (0, b"conectix", "vpc"),
    (64, b"\x7f\x10\xda\xbe", "vdi"),
)


def format_of(name: str) -> str:
    """Return the format that an image's name states, or an empty string for a name such as `cloud.img`."""
    if name.lower().endswith((".ova", ".ovf")):
        raise InvalidInput(f"{name} is an appliance, not a disk", field="import-from", remedy="use 'kvorum import ova'")
    return "raw" if name.lower().endswith(("-flat.vmdk", ".raw")) else _FORMATS.get(Path(name).suffix.lower(), "")


def _is_guest_writable(path: Path, attached: Collection[Path]) -> bool:
    """Return whether a host path may be a guest's raw disk, in which the guest can forge the header of any format."""
    real = path.resolve()
    return not real.is_file() or real.suffix == ".raw" or real in {one.resolve() for one in attached}


async def _detect_format(file: FileSource) -> str:
    header = await asyncio.to_thread(_read, file, images.QCOW2_HEADER_BYTES)
    return next((found for offset, magic, found in _SIGNATURES if header.startswith(magic, offset)), "raw")


@contextlib.asynccontextmanager
async def open_import(
    storages: Storages, name: str, attached: Collection[Path] = ()
) -> AsyncIterator[tuple[Source, str]]:
    """Yield the image and its format. `attached` has the host paths that guests use as disks. Raises NotFound or Refused."""
    if name.startswith("/"):
        if not await asyncio.to_thread(lambda: Path(name).is_file() or Path(name).is_block_device()):
            raise NotFound(
                f"there is no image {name} on this node", remedy="specify a file that is readable on the guest's node"
            )
        path, image_format = Path(name), format_of(name)
        if not image_format and not await asyncio.to_thread(_is_guest_writable, path, attached):
            image_format = await _detect_format(FileSource(path))
            await _require_self_contained(FileSource(path), name, image_format)
        yield host_source(path), image_format or "raw"
        return
    volid = Volid(name)
    async with storages.opened(volid) as source:
        if storages.content(volid) in GUEST_CONTENT:
            yield source, storages.format(volid)
            return
        file = FileSource(storages.path(volid))
        if storages.format(volid).startswith("ova+"):
            members, member = await asyncio.to_thread(_members, file.path), name.rpartition("/")[2]
            if member not in members:
                raise NotFound(f"{file.path.name} does not contain {member}", remedy="export the appliance again")
            file = members[member]
        image_format = format_of(name) or await _detect_format(file)
        await _require_self_contained(file, name, image_format)
        yield file, image_format


async def read_descriptor(storages: Storages, volid: Volid) -> bytes:
    """Return the OVF descriptor of an appliance. Raises InvalidInput, NotFound or Refused."""
    if storages.content(volid) is not Content.imported or storages.format(volid) not in ("ova", "ovf"):
        raise InvalidInput(f"{volid} is not an OVA or OVF file", field="volume")
    await storages.describe(volid)
    files = [FileSource(storages.path(volid))]
    if storages.format(volid) == "ova":
        members = await asyncio.to_thread(_members, files[0].path)
        files = [member for name, member in members.items() if name.lower().endswith(".ovf") and name[0] != "."]
    content = await asyncio.to_thread(_read, files[0], DESCRIPTOR_MAX_BYTES + 1) if files else b""
    if not 0 < len(content) <= DESCRIPTOR_MAX_BYTES:
        raise Refused(f"{volid} has no OVF descriptor of at most {DESCRIPTOR_MAX_BYTES // MIB} MiB")
    return content


class _HeaderReader(io.FileIO):
    """Limits reads, because tarfile loads an extended header of any size into memory."""

    def read(self, size: int | None = -1, /) -> bytes:
        if size is None or not 0 <= size <= 65536:
            raise tarfile.ReadError("a header is too large")
        return super().read(size)


def _members(path: Path) -> dict[str, FileSource]:
    """Locate the regular files in a tar archive, which QEMU can then read in place."""
    try:
        with _HeaderReader(path) as stream, tarfile.open(fileobj=stream, mode="r:") as archive:
            return {
                member.name.removeprefix("./"): FileSource(path, extent=(member.offset_data, member.size))
                for member in itertools.islice(archive, MEMBERS_MAX)
                if member.isreg() and not member.issparse() and member.size > 0
            }
    except (tarfile.TarError, RecursionError, ValueError) as error:
        raise Refused(f"{path.name} is not a complete, uncompressed tar archive: {error}") from None


def _read(file: FileSource, limit: int) -> bytes:
    offset, size = file.extent or (0, limit)
    with file.path.open("rb") as stream:
        stream.seek(offset)
        return stream.read(min(size, limit))


async def _require_self_contained(file: FileSource, name: str, image_format: str) -> None:
    # Check the header first, because QEMU opens data and extent files even for `qemu-img info`.
    header = await asyncio.to_thread(_read, file, images.QCOW2_HEADER_BYTES)
    if image_format == "qcow2":
        images.check_qcow2_header(header, name)
    # A sparse VMDK header without a capacity introduces a list of extent files.
    is_descriptor = image_format == "vmdk" and not (header.startswith(b"KDMV") and any(header[12:20]))
    if is_descriptor or (await images.inspect(file, image_format)).backing_filename:
        raise Refused(
            f"{name} is not self-contained: it references other files",
            remedy="import its -flat.vmdk file, or convert it: qemu-img convert -O qcow2 OLD NEW",
        )
