"""An incremental backup in a repository: its description, and reading and writing it with restic."""

import asyncio
import io
import tarfile
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path, PurePosixPath

import msgspec

from agent.backup.output import output_of
from agent.backup.repository import locking, storing
from agent.backup.scratch import Workspace
from agent.backup.servers import Server, serving
from agent.backup.vma import damaged
from agent.backup.volumes import in_mount_namespace
from agent.backup.worker import Address
from agent.host.pipeline import Stage, run_pipeline
from agent.storage import Storages
from agent.storage.drivers.restic import FileError, ResticStorage, Snapshot
from kvorum.backup_names import parse_backup_name
from kvorum.config.backup import BackupOptions
from kvorum.errors import KvorumError
from kvorum.ids import Volid, parse_volid

from . import layout, segments

Summary = Mapping[str, int]


@dataclass(frozen=True, slots=True)
class Tree:
    """A stored backup. `files` is the content of its `config` directory, and `config` a local copy of that."""

    driver: ResticStorage
    space: Workspace
    snapshot: Snapshot
    manifest: layout.Manifest
    files: Mapping[str, bytes]
    config: Path

    async def read_disk(self, device: str, target: Address | None, bytes_per_s: int = 0) -> None:
        """Write a disk to a new volume, or without `target` only check it."""
        arguments = {"config": self.config, "device": device, "target": target, "bytes_per_s": bytes_per_s}
        source = await self.driver.reader(self.snapshot, f"/{segments.DISKS}/{device}")
        await run_pipeline([source, self.space.segment_worker("unpack_segments", **arguments)])

    async def verify(self) -> None:
        """Read all data, whose checksums restic checks."""
        for device in self.manifest.disks:
            await self.read_disk(device, None)
        if self.manifest.volumes:
            # `dump` skips a directory that it cannot load, without an error.
            await run_pipeline([await self.driver.command("ls", "--no-lock", self.snapshot.id)])
            await run_pipeline([await self.driver.reader(self.snapshot, f"/{layout.VOLUMES}")])

    async def restorer(self, target: Path, paths: Iterable[str], *options: str) -> Stage:
        """Return the command that restores these paths of the tree below `target`."""
        includes = [f"--include=/{layout.escape_pattern(path)}" for path in paths]
        return await self.driver.command(
            "restore", "--no-lock", f"--target={target}", *includes, *options, self.snapshot.id
        )

    async def stage(self, paths: Iterable[str], *options: str) -> Path:
        """Restore paths of the tree into a new scratch directory."""
        target = self.space.new_directory("staged")
        await self.space.guard_space(run_pipeline([await self.restorer(target, paths, *options)]))
        return target

    @asynccontextmanager
    async def images(self, socket: Path, owner: int) -> AsyncIterator[Server]:
        """Serve the disks over NBD, named by device, to the user `owner`."""
        mount_point = self.space.new_directory("mount")
        mount = await self.driver.command("mount", "--no-lock", str(mount_point))
        snapshot = mount_point / "ids" / self.snapshot.id[:8]
        stage = self.space.segment_worker(
            "serve_images", config=self.config, mount=mount.argv, snapshot=snapshot, socket=socket, owner=owner
        )
        try:
            async with serving(in_mount_namespace(replace(stage, env={**stage.env, **mount.env}))) as server:
                yield server
        finally:
            await asyncio.to_thread(socket.unlink, missing_ok=True)


async def open_tree(storages: Storages, space: Workspace, archive: str) -> Tree | None:
    """Return the incremental backup with this volume ID, or None if it is an archive."""
    if archive.startswith("/"):
        return None
    storage, name = parse_volid(archive, field="archive")
    storages.require_content(storage, "backup")
    if isinstance(driver := storages.driver(storage), ResticStorage) and (found := await driver.find(name)).is_tree:
        return await load_tree(driver, space, found)
    return None


async def load_tree(driver: ResticStorage, space: Workspace, snapshot: Snapshot) -> Tree:
    files = await asyncio.to_thread(_unpack, await output_of([await driver.reader(snapshot, f"/{layout.CONFIG}")]))
    manifest, config = layout.parse_manifest(files), space.new_directory("config")
    await asyncio.to_thread(write_files, config, files)
    return Tree(driver, space, snapshot, manifest, files, config)


def _unpack(data: bytes) -> dict[str, bytes]:
    try:
        with tarfile.open(fileobj=io.BytesIO(data), mode="r:") as archive:
            contents = ((one.name, archive.extractfile(one)) for one in archive if one.isreg())
            return {PurePosixPath(name).name: content.read() for name, content in contents if content}
    except tarfile.TarError as error:
        raise damaged(str(error)) from None


def write_files(directory: Path, files: Mapping[str, bytes], manifest: layout.Manifest | None = None) -> None:
    described = {layout.MANIFEST: msgspec.json.format(msgspec.json.encode(manifest)) + b"\n"} if manifest else {}
    for name, content in {**files, **described}.items():
        (directory / name).write_bytes(content)


@dataclass(slots=True)
class NewTree:
    """A backup to be written."""

    driver: ResticStorage
    space: Workspace
    volid: Volid
    options: BackupOptions
    notes: str
    # Returns those of the backups that are damaged or suspect.
    distrusted: Callable[[Sequence[Volid]], Awaitable[Collection[Volid]]]
    # Set by the writer before `store`, which keeps it as a tag.
    size_bytes: int = 0

    def make_root(self) -> Path:
        """Create the directory to back up, which has the backup's name."""
        (root := self.space.new_directory("tree") / self.volid.rpartition("/")[2]).mkdir()
        return root

    async def predecessors(self) -> list[Snapshot]:
        """Return the guest's incremental backups that can be a parent, oldest first."""
        own = parse_backup_name(self.volid)
        names = ((one, parse_backup_name(one.name)) for one in await self.driver.snapshots() if one.is_tree)
        found = [one for one, name in names if name and own and name.group == own.group]
        if unfit := await self.distrusted([self.driver.volid(one.name) for one in found]):
            self.space.handle.log(f"{len(unfit)} damaged or suspect backup(s) cannot be the parent")
        return [one for one in found if self.driver.volid(one.name) not in unfit]

    async def load_parent(self, snapshot: Snapshot) -> Tree | None:
        try:
            return await load_tree(self.driver, self.space, snapshot)
        except KvorumError as error:
            self.space.handle.warn(f"cannot read the previous backup {snapshot.name}: {error.message}")
            return None

    async def store(
        self,
        enter: Callable[[Stage], Stage],
        arguments: Sequence[str],
        *,
        parent: Tree | None,
        facts: Mapping[str, object],
        guard: Callable[[Awaitable[Summary]], Awaitable[Summary]] = lambda work: work,
    ) -> Summary:
        """Run restic inside `guard`. Without `parent` it reads every file. A snapshot saved despite an error is removed."""
        options = [*arguments, f"--parent={parent.snapshot.id}" if parent else "--force"]
        protected = self.options.flag("protected")
        facts = {"size": self.size_bytes, **facts}
        with storing(self.space, self.volid):
            try:
                async with locking(self.space.handle, self.driver):
                    summary = await guard(
                        self.driver.store_tree(enter, options, facts=facts, notes=self.notes, is_protected=protected)
                    )
            except KvorumError as error:
                await self._discard()
                if not (parent and isinstance(error, FileError)):
                    raise
                # restic reports a damaged parent in the same way.
                self.space.handle.warn(f"{error.message}; starting again without {parent.snapshot.name}")
                return await self.store(enter, arguments, parent=None, facts=facts, guard=guard)
        self.space.handle.log(f"new data, which restic compresses itself: {summary.get('data_added', 0)} bytes")
        return summary

    async def _discard(self) -> None:
        try:
            await self.driver.free(parse_volid(self.volid)[1])
        except KvorumError as error:
            self.space.handle.warn(f"if {self.volid} exists, it is incomplete and must be deleted: {error.message}")
