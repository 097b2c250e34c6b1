"""The source's description and transfer of local volumes."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field, replace

from agent.guests.context import OperationContext
from agent.guests.disk_config import size_of
from agent.guests.inventory import GuestFile
from agent.storage import Storages, images
from agent.storage.filesystem import mounted
from agent.storage.nbd_server import raw_content
from agent.storage.sources import local_path
from agent.tasks import TaskHandle
from kvorum.errors import CommandFailed, NotFound, Refused
from kvorum.ids import Volid

from .preflight import MigrationPlan, MigrationSpec
from .volume_stream import Chunk, CopyPass, DirectoryReader, ImageReader, length

_PROGRESS_S = 2.0


@dataclass(frozen=True, slots=True)
class MigrationDiskSpec:
    """A volume that the target must allocate."""

    key: str
    volid: Volid
    format: str
    size_bytes: int
    # Empty for the storage with the same ID.
    storage: str = ""
    # Copied by the agents instead of QEMU.
    is_streamed: bool = False
    has_snapshots: bool = False
    is_base: bool = False
    # Oldest first. Known only to the source.
    snapshots: tuple[str, ...] = ()

    def is_sent_by_qemu(self, *, is_live: bool) -> bool:
        """Return whether QEMU sends the current content. A running VM's TPM state travels with its memory."""
        return not self.is_streamed or (is_live and self.key == "tpmstate0")

    def needs_stream(self, *, is_live: bool) -> bool:
        """Return whether the agents send the content or the snapshots."""
        return self.has_snapshots or not self.is_sent_by_qemu(is_live=is_live)


async def describe_volumes(
    file: GuestFile, plan: MigrationPlan, spec: MigrationSpec, storages: Storages
) -> list[MigrationDiskSpec]:
    """Describe the volumes to copy. Raises Refused with all those that cannot move."""
    offers, obstacles = [], []
    for disk in (*plan.copied, *plan.streamed):
        volid = Volid(disk.volume)
        try:
            size = await storages.size(volid) or size_of(disk) or 0
        except NotFound:
            # A cloud-init drive is created at the next start.
            if not disk.is_cdrom:
                obstacles.append(f"{disk.key}: {volid} does not exist")
            continue
        image_format, is_base = storages.format(volid), storages.is_base(volid)
        snapshots = await _snapshots(file, storages, volid)
        if is_base and await storages.clones_of(volid):
            obstacles.append(f"{disk.key}: {volid} has linked clones on {file.node}")
        storage, is_streamed = spec.target_storage(volid), disk in plan.streamed
        offer = MigrationDiskSpec(disk.key, volid, image_format, size, storage, is_streamed, bool(snapshots), is_base)
        offers.append(replace(offer, snapshots=snapshots))
    if obstacles:
        raise Refused(f"cannot migrate guest {file.vmid} to {spec.target}: {'; '.join(obstacles)}")
    return offers


async def _snapshots(file: GuestFile, storages: Storages, volid: Volid) -> tuple[str, ...]:
    """Return the guest's snapshots that a volume has, oldest first."""
    names = set(file.config.snapshots)
    names &= set(await storages.list_snapshots(volid) if names else ())
    sections = sorted(file.config.sections, key=lambda section: section.get("snaptime", "").zfill(20))
    return tuple(dict.fromkeys(section.name for section in sections if section.name in names))


async def _has_backing_file(storages: Storages, volid: Volid) -> bool:
    """Return whether a qcow2 image depends on another one. A volume ID need not name the image's base."""
    async with storages.opened(volid) as source:
        return bool((await images.inspect(source, "qcow2")).backing_filename)


def is_archive(source_format: str, target_format: str) -> bool:
    """Return whether a volume is sent as a tar archive instead of an image."""
    return "subvol" in (source_format, target_format)


@dataclass
class VolumeSender:
    """Sends one volume: a pass for each snapshot, optionally one while a container uses it, and a last one."""

    host: OperationContext
    handle: TaskHandle
    offer: MigrationDiskSpec
    target_format: str
    transmit: Callable[[AsyncIterator[Chunk], CopyPass], Awaitable[None]]
    bytes_per_s: int = 0
    _image: ImageReader = field(default_factory=ImageReader)
    _directory: DirectoryReader = field(default_factory=DirectoryReader)
    _has_begun: bool = False
    # A qcow2 image is copied as a file, with its snapshots inside.
    _is_file_copy: bool = False

    async def precopy(self) -> None:
        """Send a volume that a running container is using. `finish` must follow after it has stopped."""
        await self._send_snapshots()
        await self._send(is_running=True)

    async def finish(self) -> None:
        if self.offer.format == self.target_format == "qcow2":
            self._is_file_copy = not await _has_backing_file(await self.host.storages(), self.offer.volid)
        if not self._has_begun:
            await self._send_snapshots()
        await self._send()
        if self._directory.problem:
            self.handle.log(f"{self.offer.key}: the last pass was a full copy: {self._directory.problem}")

    async def prepare_mirror(self) -> None:
        """Send the snapshots of a volume that QEMU copies afterwards. It expects an empty volume of the current size."""

        async def zeros() -> AsyncIterator[Chunk]:
            yield self.offer.size_bytes

        await self._send_snapshots()
        await self.transmit(zeros(), CopyPass(is_raw=True))

    async def _send_snapshots(self) -> None:
        self.handle.log(f"copy {self.offer.volid} to storage {self.offer.storage}")
        for snapshot in () if self._is_file_copy else self.offer.snapshots:
            await self._send(snapshot)

    async def _send(self, snapshot: str = "", *, is_running: bool = False) -> None:
        step = CopyPass(self._has_begun, is_running or bool(snapshot), snapshot, is_raw=not self._is_file_copy)
        name = (
            f"snapshot {snapshot}" if snapshot else "pre-copy" if is_running else "last pass" if step.is_update else ""
        )
        self._has_begun = True
        try:
            async with self._read(step, is_running=is_running) as chunks:
                await self.transmit(self._metered(chunks, ", ".join(filter(None, (self.offer.key, name)))), step)
        except OSError as error:
            raise CommandFailed(f"cannot read {self.offer.volid}: {error.strerror or error}") from error

    @contextlib.asynccontextmanager
    async def _read(self, step: CopyPass, *, is_running: bool) -> AsyncIterator[AsyncIterator[Chunk]]:
        storages, volid = await self.host.storages(), self.offer.volid
        async with contextlib.AsyncExitStack() as stack:
            if is_archive(self.offer.format, self.target_format):
                path = await stack.enter_async_context(mounted(storages, volid, step.snapshot, read_only=True))
                read = self._directory.read_running if is_running else self._directory.read
                chunks = read(path, is_update=step.is_update)
            else:
                if is_running:
                    # Data that is only in the page cache would otherwise be left for the last pass.
                    async with mounted(storages, volid) as path:
                        await images.sync(path)
                if step.is_raw:
                    path = await stack.enter_async_context(raw_content(storages, volid, step.snapshot))
                else:
                    path = local_path(await stack.enter_async_context(storages.opened(volid)))
                chunks = self._image.read(path, is_partial=step.is_partial)
            stack.push_async_callback(chunks.aclose)
            yield chunks

    async def _metered(self, chunks: AsyncIterator[Chunk], name: str) -> AsyncIterator[Chunk]:
        """Report a stream's progress and limit its bandwidth."""
        done = sent = 0
        began = reported = time.monotonic()
        async for chunk in chunks:
            yield chunk
            done += length(chunk)
            sent += len(chunk) if isinstance(chunk, bytes) else 0
            if self.bytes_per_s:
                await asyncio.sleep(began + sent / self.bytes_per_s - time.monotonic())
            if time.monotonic() - reported >= _PROGRESS_S:
                reported = time.monotonic()
                self.handle.progress(-1.0, f"{name}: copied {done >> 20} MiB")
        self.handle.log(f"{name}: sent {sent / 2**20:.1f} MiB in {time.monotonic() - began:.1f} s")
