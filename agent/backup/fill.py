"""Allocation of the volumes of a restore, and copying a backup's data into them."""

from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from pathlib import Path

from agent.guests.context import OperationContext
from agent.guests.inventory import GuestKind
from agent.guests.volume_allocation import allocate, content_of
from agent.host.pipeline import run_pipeline
from agent.storage import Storages, images
from agent.storage.filesystem import mounted
from agent.storage.trash_space import filling
from agent.tasks import TaskHandle
from kvorum.config import GuestConfig
from kvorum.errors import CommandFailed, InvalidInput, KvorumError
from kvorum.ids import Vmid, Volid

from . import archives
from .guest_config import FIRMWARE_KEYS, NewDisk, mount_path
from .incremental import container
from .incremental.layout import Manifest
from .scratch import Workspace
from .volumes import UnpackErrors, disk_address, id_map_of, tar_extractor


@dataclass(frozen=True, slots=True)
class Target:
    disk: NewDisk
    volid: Volid

    @property
    def key(self) -> str:
        return self.disk.disk.key


async def allocate_target(
    context: OperationContext, handle: TaskHandle, vmid: Vmid, kind: GuestKind, new: NewDisk
) -> Volid:
    storages, key = await context.storages(), new.disk.key
    try:
        storages.require_content(new.storage, content_of(kind))
        preferred = "raw" if key in FIRMWARE_KEYS else new.format if new.size_bytes else "subvol"
        image_format = storages.pick_format(new.storage, content_of(kind), preferred)
    except KvorumError as error:
        raise InvalidInput(
            f"{key}: {error.message}", field="storage", remedy="choose a target with 'storage'"
        ) from error
    if not new.size_bytes and image_format != "subvol":
        raise InvalidInput(f"{key} has no size in the backup", field=key, remedy=f"add {key}={new.storage}:SIZE")
    size = -(-new.size_bytes // 512) * 512
    return await allocate(
        context, handle, vmid, storage=new.storage, size_bytes=size, image_format=image_format, kind=kind
    )


@dataclass(frozen=True, slots=True)
class Filler:
    storages: Storages
    space: Workspace
    archive: str
    contents: archives.Contents
    bytes_per_s: int = 0
    ignore_unpack_errors: bool = False

    async def fill(self, targets: Sequence[Target], config: GuestConfig) -> None:
        """Fill new volumes. `config` is the restored guest's."""
        if self.contents.tree and not targets:
            return
        self.space.handle.progress(0.0, f"restore {self.archive}")
        errors = UnpackErrors()

        async def write() -> None:
            nonlocal errors
            errors = UnpackErrors()
            async with AsyncExitStack() as stack:
                if self.contents.kind is GuestKind.vm:
                    await self._fill_disks(stack, targets)
                else:
                    await self._fill_trees(stack, targets, config, errors)

        try:
            await filling(self.storages, [one.volid for one in targets], write)
        except CommandFailed as error:
            message = f"cannot restore {self.archive}: {error.message}"
            raise CommandFailed(message, remedy=_remedy(errors, targets)) from error

    async def _fill_disks(self, stack: AsyncExitStack, targets: Sequence[Target]) -> None:
        storages, disks = self.storages, {}
        for one in targets:
            source = await stack.enter_async_context(storages.opened(one.volid))
            disks[one.disk.device] = await stack.enter_async_context(
                disk_address(self.space, one.key, source, storages.format(one.volid), is_writable=True)
            )
        if self.contents.tree is None:
            sink = self.space.worker("unpack_vma", disks=disks, bytes_per_s=self.bytes_per_s)
            await run_pipeline([*await archives.reader(storages, self.space, self.archive), sink])
            return
        for one in targets:
            self.space.handle.progress(0.0, f"restore {one.key}")
            await self.contents.tree.read_disk(one.disk.device, disks[one.disk.device], self.bytes_per_s)

    async def _fill_trees(
        self, stack: AsyncExitStack, targets: Sequence[Target], config: GuestConfig, errors: UnpackErrors
    ) -> None:
        paths = {one.key: await stack.enter_async_context(mounted(self.storages, one.volid)) for one in targets}
        tree = self.contents.tree
        if tree and _has_same_layout(tree.manifest, targets, config) and not self.ignore_unpack_errors:
            await run_pipeline([errors.watching(await container.restorer(tree, paths, self.bytes_per_s))])
        else:
            await self._unpack(targets, paths, config, errors)
        if errors.is_full:
            raise CommandFailed("no space left on a volume")
        for path in paths.values():
            await images.sync(path)

    async def _unpack(
        self, targets: Sequence[Target], paths: Mapping[str, Path], config: GuestConfig, errors: UnpackErrors
    ) -> None:
        space, tree = self.space, self.contents.tree
        source = await (container.as_archive(tree) if tree else archives.reader(self.storages, space, self.archive))
        tar = errors.watching(
            tar_extractor(space, config, {mount_path(one.disk.disk): paths[one.key] for one in targets})
        )
        tar = replace(tar, ok_codes=(0, 1, 2)) if self.ignore_unpack_errors else tar
        await run_pipeline([*source, space.worker("relay_tar", bytes_per_s=self.bytes_per_s), tar])


def _has_same_layout(manifest: Manifest, targets: Sequence[Target], config: GuestConfig) -> bool:
    """Return whether a container's files keep their volumes and owners. A mount point added by the restore has no volume."""
    places = {one.key: "/".join(mount_path(one.disk.disk).parts) for one in targets}
    is_added = not all(one.disk.disk.volume for one in targets)
    return manifest.id_map == id_map_of(config) and manifest.volumes.items() <= places.items() and not is_added


def _remedy(errors: UnpackErrors, targets: Sequence[Target]) -> str:
    if errors.is_full:
        sizes = " or ".join(f"{one.key}={one.disk.storage}:SIZE" for one in targets if not one.disk.is_empty)
        return f"restore into a larger volume with {sizes} (in GiB), and check the storage's free space"
    if errors.is_denied:
        return "skip the files that this container may not own, such as device nodes, with 'ignore-unpack-errors'"
    return "check the archive with 'kvorum backup verify', and the free space on the target"
