"""The `dir` storage driver: guest volumes, snapshots and linked clones on any file system."""

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from pathlib import Path

from agent.host import qemu_user
from agent.host.commands import run, run_long
from agent.storage import images, permissions
from agent.storage.driver import (
    Clones,
    Renames,
    SnapshotMethod,
    Snapshots,
    StorageType,
    VolumeInfo,
)
from agent.storage.file_storage import FREE_TIMEOUT_S, FileStorage, lock_of, remove, snapshot_directory
from agent.storage.naming import (
    FILE_NAME_MAX,
    Content,
    ImageFormat,
    disk_name,
)
from agent.storage.options import RETENTION, SHARING, Option, absolute_path, flag, flag_or_path, location_option, one_of
from agent.storage.sources import DirectorySource, FileSource, Source
from kvorum.errors import (
    AlreadyExists,
    InvalidInput,
    Unsupported,
)
from kvorum.ids import Vmid

log = logging.getLogger(__name__)

# Work areas in a snapshot directory. Snapshot names cannot start with a dot.
_PARTIAL, _REPLACED = ".partial", ".replaced"


class DirectoryStorage(FileStorage, Snapshots, Clones, Renames):
    def locate(self, name: str, *, snapshot: str = "", local: bool = False) -> Source:
        path, image_format = self.path(name), self.parse(name).format
        if image_format == ImageFormat.qcow2:
            return FileSource(path, snapshot)
        if snapshot:
            path = snapshot_directory(path) / snapshot
        return DirectorySource(path) if image_format == ImageFormat.subvol else FileSource(path)

    async def activate(self, name: str, *, snapshot: str = "", local: bool = False) -> Source:
        source = await super().activate(name, snapshot=snapshot, local=local)
        content = self.parse(name).content
        if content is Content.rootdir:
            await self._in_time("activate", lambda: self._close_directory(name))
        elif content is Content.images and not snapshot:
            await self._in_time("activate", lambda: self._grant_to_qemu(name, local=local))
        return source

    def _close_directory(self, name: str) -> None:
        """Keep local users away from a volume, if it is a container's directory."""
        volume = self.parse(name)
        if volume.content is Content.rootdir:
            directory = self._root / volume.path.parent
            self._require_inside(directory)
            permissions.admit_all(directory.parent)
            permissions.reserve_for_containers(directory)

    def _grant_to_qemu(self, name: str, *, local: bool) -> None:
        """Let QEMU reach an image and its bases."""
        if local and permissions.is_reserved_for_containers(self._root / self.parse(name).path.parent):
            return
        owner, seen = qemu_user.ids(), set()
        permissions.admit_all(self._root / "images")
        while name and name not in seen:
            seen.add(name)
            path = self.path(name)
            for directory in {self._root / self.parse(name).path.parent, path.parent}:
                permissions.admit_qemu(directory)
            # On shared storage, libvirt would reset the owner while another node uses the image.
            if self.options.is_shared and path.lstat().st_uid != owner[0]:
                try:
                    os.chown(path, *owner, follow_symlinks=False)
                except OSError as error:
                    # The server may map all users to one account, in which case QEMU has access anyway.
                    log.info("cannot assign %s to QEMU's user: %s", path, error.strerror)
            name = self._base_of(self._measure(self.parse(name)))

    def _base_of(self, volume: VolumeInfo) -> str:
        return "/".join(volume.volid.partition(":")[2].split("/")[:-2])

    def volume_name(self, vmid: Vmid, label: str, image_format: ImageFormat) -> str:
        return disk_name(vmid, label, image_format)

    async def taken_names(self, vmid: Vmid) -> Collection[str]:
        # Snapshots reserve a name too, because the volume is briefly absent during a rollback.
        directory = self._root / "images" / str(vmid)
        return await self._in_time(
            "list", lambda: [path.name.removeprefix(".snapshots-") for path in directory.glob("*")]
        )

    async def create(self, name: str, size_bytes: int) -> None:
        image_format = ImageFormat(self.parse(name).format)
        async with self._new(name) as path:
            if image_format is not ImageFormat.subvol:
                await images.create(path, size_bytes, image_format, self.section.get("preallocation", "metadata"))

    @contextlib.asynccontextmanager
    async def _new(self, name: str) -> AsyncIterator[Path]:
        """Create an empty file or directory, and remove it again if the block fails."""
        path = self.path(name)
        if len(os.fsencode(path.name)) > FILE_NAME_MAX:
            # Deletion adds a prefix to the name, so a longer name could never be deleted.
            raise InvalidInput(
                "the volume name is too long", field="volume", remedy=f"use {FILE_NAME_MAX} characters at most"
            )
        reserving = asyncio.ensure_future(self._in_time("allocate", lambda: self._reserve(name)))
        try:
            await asyncio.shield(reserving)
            yield path
        except BaseException:
            # The thread cannot be cancelled. If it failed, the path is not ours to remove.
            await reserving
            await asyncio.shield(self._remove(path))
            raise

    def _reserve(self, name: str) -> None:
        path = self.path(name)
        with lock_of(self._root):
            self._make_directory(path.parent)
            self._close_directory(name)
            try:
                if self.parse(name).format == ImageFormat.subvol:
                    path.mkdir(mode=0o755)
                else:
                    os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW, 0o640))
            except FileExistsError:
                raise AlreadyExists(f"volume {self.volid(name)} already exists", remedy="use another name") from None

    async def _remove(self, path: Path) -> None:
        await self._in_time("remove", lambda: remove(path), timeout_s=FREE_TIMEOUT_S)

    async def rename(self, name: str, new_name: str) -> None:
        await self._move(self.path(name), self.path(new_name))
        await self._in_time("rename", lambda: self._close_directory(new_name))

    async def _move(self, old: Path, new: Path) -> None:
        def move() -> None:
            with lock_of(self._root):
                self._require_inside(old.parent)
                self._make_directory(new.parent)
                old.rename(new)
                with contextlib.suppress(OSError):
                    old.parent.rmdir()

        await self._in_time("rename", move)

    async def resize(self, name: str, size_bytes: int, *, in_use: bool) -> None:
        volume = self.parse(name)
        if volume.format not in {ImageFormat.raw, ImageFormat.qcow2} or volume.content is not Content.images:
            raise Unsupported(f"{self.volid(name)} cannot be resized", remedy="move it to a raw or qcow2 image first")
        if not in_use:
            await images.resize(self.path(name), size_bytes, ImageFormat(volume.format))

    def snapshot_method(self, name: str) -> SnapshotMethod:
        methods = {"qcow2": SnapshotMethod.internal, "raw": SnapshotMethod.copy, "subvol": SnapshotMethod.copy}
        return methods.get(self.parse(name).format, SnapshotMethod.none)

    def _is_internal(self, name: str) -> bool:
        return self.snapshot_method(name) is SnapshotMethod.internal

    async def _qemu_snapshot(self, name: str, action: str, snapshot: str) -> None:
        # Unlike `run_long`, this survives an agent crash, which would otherwise interrupt a metadata update.
        image = images.qemu_options(self.locate(name), ImageFormat.qcow2)
        await run(["qemu-img", "snapshot", action, snapshot, *image], timeout_s=24 * 3600)

    async def create_snapshot(self, name: str, snapshot: str) -> None:
        if self._is_internal(name):
            await self._qemu_snapshot(name, "-c", snapshot)
            return
        copy = await self._copy_aside(name, self.path(name))
        await self._in_time("snapshot", lambda: copy.rename(copy.with_name(snapshot)))

    async def _copy_aside(self, name: str, source: Path) -> Path:
        """Make a flushed copy of `source` in the volume's snapshot directory."""
        copy = snapshot_directory(self.path(name)) / _PARTIAL
        await self._in_time("snapshot", lambda: self._make_directory(copy.parent))
        await self._remove(copy)
        try:
            await self._copy(source, copy)
            await images.sync(copy)
        except BaseException:
            await asyncio.shield(self._remove(copy))
            raise
        return copy

    async def _copy(self, source: Path, target: Path) -> None:
        await images.copy_tree(source, target)

    async def delete_snapshot(self, name: str, snapshot: str) -> None:
        if self._is_internal(name):
            if snapshot in await self.list_snapshots(name):
                await self._qemu_snapshot(name, "-d", snapshot)
            return
        directory = snapshot_directory(self.path(name))

        def delete() -> None:
            remove(directory / _PARTIAL)
            with contextlib.suppress(FileNotFoundError):
                remove((directory / snapshot).rename(directory / _PARTIAL))
            with contextlib.suppress(OSError):
                directory.rmdir()

        await self._in_time("delete snapshot", delete, timeout_s=FREE_TIMEOUT_S)

    async def rollback_snapshot(self, name: str, snapshot: str) -> None:
        if self._is_internal(name):
            await self._qemu_snapshot(name, "-a", snapshot)
            return
        path = self.path(name)
        copy = await self._copy_aside(name, snapshot_directory(path) / snapshot)

        def replace() -> None:
            old = copy.with_name(_REPLACED)
            remove(old)
            if path.is_dir():
                path.rename(old)
            copy.replace(path)
            remove(old)

        await self._in_time("roll back", replace, timeout_s=FREE_TIMEOUT_S)

    async def list_snapshots(self, name: str) -> Sequence[str]:
        path = self.path(name)
        if not self._is_internal(name):
            return await self._in_time(
                "list", lambda: sorted(one.name for one in snapshot_directory(path).glob("[!.]*"))
            )
        if not await self._in_time("stat", path.exists):
            return []
        return [snapshot.name for snapshot in (await images.info(path, ImageFormat.qcow2)).snapshots]

    def base_name(self, name: str) -> str:
        volume = self.parse(name)
        if volume.format not in (ImageFormat.raw, ImageFormat.qcow2):
            return name
        directory, _, file = name.rpartition("/")
        return f"{directory}/base-{volume.vmid}-{file.removeprefix(f'vm-{volume.vmid}-')}"

    async def make_base(self, name: str) -> None:
        old, new = self.path(name), self.path(self.base_name(name))

        def rename() -> None:
            if not new.exists():
                old.rename(new)
            new.chmod(0o440)

        await self._in_time("rename", rename)

    def clone_name(self, base: str, vmid: Vmid, label: str) -> str:
        volume = self.parse(base)
        return f"{volume.vmid}/{volume.path.name}/{disk_name(vmid, label, ImageFormat.qcow2)}"

    def can_clone(self, base: str, kind: Content) -> bool:
        # A clone is a qcow2 overlay, which a container cannot mount.
        return kind is Content.images

    async def clone(self, base: str, name: str) -> None:
        volume = self.parse(base)
        # A relative path stays valid if the storage is mounted elsewhere.
        backing = ["-b", f"../{volume.vmid}/{volume.path.name}", "-F", volume.format]
        async with self._new(name) as path:
            await run_long(["qemu-img", "create", "-q", "-f", "qcow2", *backing, path])

    async def clones_of(self, base: str) -> Sequence[str]:
        volume = self.parse(base)
        wanted = f"{volume.vmid}/{volume.path.name}"
        return [one.volid.partition(":")[2] for one in await self.list(Content.images) if self._base_of(one) == wanted]


# Options of every type that is built on this driver.
FILE_OPTIONS: Mapping[str, Option] = {
    **SHARING,
    **RETENTION,
    "mkdir": Option(flag),
    "create-base-path": Option(flag),
    "format": Option(one_of("qcow2", "raw", "vmdk")),
    "preallocation": Option(one_of("off", "metadata", "falloc", "full")),
}

TYPE = StorageType(
    "dir",
    DirectoryStorage,
    options={"path": location_option(absolute_path), "is_mountpoint": Option(flag_or_path), **FILE_OPTIONS},
    content=frozenset(Content),
    vm_formats=(ImageFormat.qcow2, ImageFormat.raw, ImageFormat.vmdk),
    container_formats=(ImageFormat.raw, ImageFormat.subvol),
)
