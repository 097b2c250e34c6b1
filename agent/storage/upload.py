"""Validation and atomic storage of a file uploaded or downloaded to this node.

The caller supplies the data as a stream of chunks.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from agent.host.pipeline import Stage, run_pipeline
from agent.storage import images
from agent.storage.naming import FILE_CONTENT, Content, file_name_of
from agent.tasks import TaskHandle, UndoStep
from kvorum.config.sizes import MIB
from kvorum.errors import AlreadyExists, CommandFailed, InvalidInput, NotFound, QuotaExceeded, Refused
from kvorum.ids import Volid, parse_storage_id

from .driver import StagedUpload
from .manager import Storages
from .staged_file import ALGORITHMS, discard_staged

DISCARD_INCOMING = "discard-incoming"
# Fraction of the free space that one file may use, leaving headroom for guests on the same storage.
FREE_SPACE_FRACTION = 0.95
_PROGRESS_INTERVAL_BYTES = 64 * MIB
# zstd limits its memory to 128 MiB by itself.
DECOMPRESSORS = {
    "gz": ("pigz", "-dc"),
    "zst": ("zstd", "-dc"),
    "lzo": ("lzop", "-dc"),
    "bz2": ("bzip2", "-dc"),
    "xz": ("xz", "-dc", "--memlimit=256MiB"),
}


@dataclass(frozen=True, slots=True)
class UploadSpec:
    """A request to store a file.

    `size_bytes` is an upper bound, or 0 if unknown. `checksum` is in lower case, or empty to skip verification. Both
    apply to the data as it arrives, before `compression` is undone.
    """

    storage: str
    content: str
    file_name: str
    is_replacing: bool = False
    algorithm: str = ""
    checksum: str = ""
    size_bytes: int = 0
    compression: str = ""


def make_upload_spec(
    *,
    storage: str,
    content: str,
    file_name: str,
    is_replacing: bool = False,
    algorithm: str = "",
    checksum: str = "",
    size_bytes: int = 0,
    compression: str = "",
) -> UploadSpec:
    """Validate the parameters and build an upload spec. Raises InvalidInput naming the invalid field."""
    parse_storage_id(storage)
    if content not in FILE_CONTENT:
        raise InvalidInput(
            f"content type {content!r} cannot be uploaded", field="content", remedy=f"use {', '.join(FILE_CONTENT)}"
        )
    if bool(algorithm) != bool(checksum):
        missing = "checksum" if algorithm else "checksum-algorithm"
        raise InvalidInput(
            "checksum and checksum-algorithm must be specified together",
            field=missing,
            remedy="specify both or neither",
        )
    if algorithm and algorithm not in ALGORITHMS:
        raise InvalidInput(
            f"unknown checksum algorithm {algorithm!r}", field="checksum-algorithm", remedy=f"use {ALGORITHMS[-1]}"
        )
    if checksum and not re.fullmatch("[0-9a-fA-F]{32,128}", checksum):
        raise InvalidInput("the checksum must be 32 to 128 hexadecimal digits", field="checksum")
    if compression and compression not in DECOMPRESSORS:
        raise InvalidInput(
            f"unknown compression {compression[:20]!r}", field="compression", remedy=f"use {', '.join(DECOMPRESSORS)}"
        )
    return UploadSpec(
        storage, content, file_name_of(file_name), is_replacing, algorithm, checksum.lower(), size_bytes, compression
    )


async def check_destination(storages: Storages, spec: UploadSpec) -> int:
    """Check the destination before any data is transferred, and return the maximum file size in bytes."""
    volid = Volid(f"{spec.storage}:{spec.content}/{spec.file_name}")
    storages.require_content(spec.storage, spec.content)
    if not spec.is_replacing:
        try:
            await storages.describe(volid)
        except NotFound:
            pass
        else:
            raise AlreadyExists(f"volume {volid} already exists", remedy="remove it first, or use the overwrite option")
    free = (await storages.status(spec.storage)).free_bytes
    if spec.size_bytes > free * FREE_SPACE_FRACTION:
        raise QuotaExceeded(
            f"storage '{spec.storage}' has {free // MIB} MiB free, not enough for {spec.size_bytes // MIB} MiB",
            remedy="free space, or use another storage",
        )
    return int(free * FREE_SPACE_FRACTION)


async def receive_file(storages: Storages, handle: TaskHandle, spec: UploadSpec, pieces: AsyncIterator[bytes]) -> Volid:
    """Receive, verify and store a file, and return its volid.

    Raises Refused if verification fails, AlreadyExists, QuotaExceeded, and any error from `pieces`.
    """
    limit = await check_destination(storages, spec)
    volid, incoming = await storages.receive(spec.storage, spec.content, spec.file_name, algorithm=spec.algorithm)
    handle.undo(incoming.discard, UndoStep(kind=DISCARD_INCOMING, arguments={"path": str(incoming.path)}))
    handle.progress(0.0 if spec.size_bytes else -1.0, f"receive {volid}")
    reported_bytes = 0
    async for piece in pieces:
        await incoming.write(piece)
        if incoming.size_bytes > limit:
            raise QuotaExceeded(
                f"storage '{spec.storage}' ran out of space for {volid}", remedy="free some space on the storage"
            )
        if incoming.size_bytes - reported_bytes >= min(_PROGRESS_INTERVAL_BYTES, max(spec.size_bytes // 100, 1)):
            reported_bytes = incoming.size_bytes
            handle.progress(min(reported_bytes / spec.size_bytes, 1.0) if spec.size_bytes else -1.0)
    handle.log(f"received {incoming.size_bytes} bytes")
    if spec.checksum and incoming.checksum() != spec.checksum:
        raise Refused(
            f"checksum mismatch: {spec.algorithm} is {incoming.checksum()}, expected {spec.checksum}",
            remedy="check the file and the checksum, then try again",
        )
    if spec.compression:
        incoming = await _decompress(storages, handle, spec, incoming, limit - incoming.size_bytes)
    if spec.content == Content.imported:
        await images.require_self_contained(incoming.path, spec.file_name)
    await incoming.sync()
    # Publishing is atomic and takes milliseconds, so cancellation is no longer needed.
    handle.commit()
    try:
        await incoming.publish(is_replacing=spec.is_replacing)
    except BaseException:
        await incoming.discard()
        raise
    handle.log(f"created {volid}")
    return volid


async def _decompress(
    storages: Storages, handle: TaskHandle, spec: UploadSpec, packed: StagedUpload, limit: int
) -> StagedUpload:
    """Replace a staged file with its decompressed content of at most `limit` bytes."""
    volid, plain = await storages.receive(spec.storage, spec.content, spec.file_name)
    handle.undo(plain.discard, UndoStep(kind=DISCARD_INCOMING, arguments={"path": str(plain.path)}))
    handle.progress(-1.0, f"decompress {volid}")

    async def write(data: bytes) -> None:
        if plain.size_bytes + len(data) > limit:
            raise QuotaExceeded(
                f"storage '{spec.storage}' has no space for the decompressed {volid}", remedy="free some space on it"
            )
        await plain.write(data)

    try:
        await run_pipeline([packed.path, Stage(DECOMPRESSORS[spec.compression])], on_output=write)
    except CommandFailed as error:
        raise Refused(
            f"cannot decompress the file as {spec.compression}: {error.message}", remedy="check the compression option"
        ) from error
    if not plain.size_bytes:
        raise Refused("the decompressed file is empty", remedy="check the URL")
    await packed.discard()
    handle.log(f"decompressed to {plain.size_bytes} bytes")
    return plain


async def discard(arguments: Mapping[str, str]) -> None:
    """Remove a partial upload left by an agent crash."""
    # Use a thread because the storage may hang.
    await asyncio.to_thread(discard_staged, Path(arguments["path"]))
