"""Backup of one guest.

The guest's queue slot is held only while a point in time is captured. `lock: backup` protects the transfer, so a forced
stop, by a user or by HA, never waits for it.
"""

import asyncio
import socket
import tempfile
import time
import uuid
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from agent.background import uninterrupted
from agent.guests.context import OperationContext, resolve_disk
from agent.guests.disk_config import Disk, used_disks
from agent.guests.hooks import run_hook
from agent.guests.inventory import GuestFile, GuestKind
from agent.guests.liveness import Exit, Process, find_process
from agent.guests.power import check_lease, start_now
from agent.guests.preflight import local_obstacles
from agent.guests.quiesce import frozen, paused
from agent.guests.volume_access import free_if_unreferenced
from agent.guests.volume_allocation import copy_volume
from agent.guests.volume_writers import require_sole_writer
from agent.host import qemu_user
from agent.host.commands import run_long
from agent.hypervisors.capabilities import BlockJobs, DirtyBitmaps
from agent.hypervisors.driver import Guest, RunState
from agent.hypervisors.kvm.nbd import SOCKETS, server_socket
from agent.storage import Storages
from agent.storage.driver import SnapshotMethod
from agent.storage.drivers.restic import ResticStorage
from agent.storage.filesystem import mounted
from agent.store.edit import load
from agent.tasks import TaskHandle, UndoStep, undoing
from agent.tasks.outage import retrying
from kvorum.config.backup import BackupOptions
from kvorum.errors import KvorumError, NotFound, Refused, TaskFailed
from kvorum.ids import Vmid, Volid
from kvorum.preflight import require_none

from . import archives, verifications
from .guest_config import (
    FIRMWARE_KEYS,
    archived_files,
    device_name,
    firewall_path,
    included_disks,
    mount_path,
    why_excluded,
)
from .incremental import container as incremental_container
from .incremental import vm as incremental_vm
from .incremental.container import Volume
from .incremental.tree import NewTree
from .incremental.vm import Source, Tracking
from .live_copy import LiveCopy, has_quick_snapshots, keeps_attributes
from .scratch import Workspace
from .volumes import STANDARD_EXCLUDES, disk_address, id_map_of, size_at, tar_creator, with_priority
from .worker import Address

RELEASE_GUEST = "backup-release-guest"
LOCK = "backup"
SNAPSHOT = "vzdump"
# This file in the workspace means that the guest must run again. During the shutdown it holds the timeout.
_RESTART = "restart"
# Stores the pipeline `source` as an archive.
Store = Callable[..., Awaitable[None]]


class PoweredOffError(TaskFailed):
    """The VM powered itself off, which ended the export of its disks."""


@dataclass
class GuestBackup:
    host: OperationContext
    storages: Storages
    space: Workspace
    file: GuestFile
    options: BackupOptions
    hook: Callable[[str], Awaitable[None]]
    _stack: AsyncExitStack = field(default_factory=AsyncExitStack)
    # The guest's process, while the backup depends on it.
    _process: Process | None = None
    # Set for an incremental backup.
    _tree: NewTree | None = None
    _tracking: Tracking | None = None
    _is_stored: bool = False

    async def write(self, volid: Volid, notes: str) -> None:
        """Write the archive. Raises TaskFailed if the guest died meanwhile, even if the archive is complete."""
        try:
            await self._write(volid, notes)
        except KvorumError as error:
            if self._process and (how := await self._exit(wait_s=1.0)):
                cause = PoweredOffError if how is Exit.powered_off else TaskFailed
                raise cause(self._process.describe(how)) from error
            raise
        if self._process and (how := await self._exit()) in (Exit.crashed, Exit.unknown):
            raise TaskFailed(f"{self._process.describe(how)}; {volid} is complete")

    async def size(self, volid: Volid) -> int:
        """Return the size of the written backup. Asking restic for it would take half a second."""
        return self._tree.size_bytes if self._tree else await self.storages.size(volid)

    async def _exit(self, wait_s: float = 0.0) -> Exit | None:
        with suppress(KvorumError):
            return await self._process.exit(wait_s=wait_s) if self._process else None
        return None

    async def _write(self, volid: Volid, notes: str) -> None:
        host = self.host
        handle = self.space.handle
        vmid = self.file.vmid
        target = self.storages.driver(self.options["storage"])
        timeout_s = 60 * self.options.number("lockwait") + 1
        if isinstance(target, ResticStorage) and self.options.flag("incremental"):
            distrusted = partial(verifications.distrusted, host, self.storages)
            self._tree = NewTree(target, self.space, volid, self.options, notes, distrusted)
        store = partial(archives.store, self.storages, self.space, volid, options=self.options, notes=notes)
        try:
            async with AsyncExitStack() as slot:
                await slot.enter_async_context(host.queue.queue_slot(vmid, "backup", timeout_s=timeout_s))
                self.file = await host.own_unlocked(vmid, handle)
                self._process = await find_process(host, self.file)
                is_running = await self._check()
                step = self._release_on_failure()
                host.backing_up.add(vmid)
                self._stack.callback(host.backing_up.discard, vmid)
                self._stack.push_async_callback(self._release_now, step)
                await uninterrupted(self._lock)
                if self.file.kind is GuestKind.vm:
                    work = partial(self._store_vm, await self._capture_vm(is_running), await self._files(), store)
                else:
                    copies = await self._plan_copies() if is_running and self.options["mode"] != "stop" else {}
                    if copies:
                        await slot.aclose()
                        for copy in copies.values():
                            await copy.begin()
                        await slot.enter_async_context(host.queue.queue_slot(vmid, "backup", timeout_s=timeout_s))
                    files = await self._files()
                    work = partial(
                        self._store_container, await self._capture_container(is_running, copies), files, store
                    )
            if is_running and isinstance(driver := host.drivers[self.file.kind], BlockJobs):
                await self.space.guard_space(work(), partial(driver.abort_block_jobs, vmid))
            else:
                await work()
            self._is_stored = True
        finally:
            try:
                await uninterrupted(self._stack.aclose)
            finally:
                if (self.space.private / _RESTART).exists():
                    # The marker is about to be removed with the workspace.
                    self._release_on_failure(restart="1")

    def _release_on_failure(self, **more: str) -> UndoStep:
        arguments = {"vmid": str(self.file.vmid), "markers": str(self.space.private), **more}
        step = UndoStep(kind=RELEASE_GUEST, arguments=arguments)
        self.space.handle.undo(partial(release_after_crash, self.host, arguments), step)
        return step

    async def _release_now(self, step: UndoStep) -> None:
        await _release(self.host, self.space.handle, self.file, self.space.private)
        # The job may fail hours later, when the guest has someone else's lock.
        self.space.handle.withdraw(step)

    async def _lock(self) -> None:
        self.file = await self.host.change(self.file, lambda config: config.set("lock", LOCK), reason="start backup")

    @property
    def _disks(self) -> list[Disk]:
        return included_disks(self.file.config, self.file.kind)

    @property
    def _guest(self) -> Guest:
        """Return the guest with only the included disks, because the storages of others may be unavailable."""
        file = self.file
        volumes = tuple(resolve_disk(disk, file.kind, self.storages) for disk in self._disks)
        return Guest(file.vmid, file.config, volumes, file.node, file.generation)

    async def _check(self) -> bool:
        """Refuse a backup that cannot work, and return whether the guest is running or paused."""
        file = self.file
        file.require_valid()
        for disk in used_disks(file.config, file.kind):
            reason = why_excluded(disk, file.kind)
            self.space.handle.log(
                f"excluding {disk.key} ({reason})" if reason else f"including {disk.key} ({disk.volume})"
            )
        if file.kind is GuestKind.container and not any(disk.key == "rootfs" for disk in self._disks):
            raise Refused(f"the rootfs of container {file.vmid} is not a storage volume")
        if (await self.host.observe(file)).state is RunState.stopped:
            try:
                await require_sole_writer(self.host, file, [disk.key for disk in self._disks])
            except Refused as error:
                self.space.handle.warn(f"{error.message}, so the backup may be inconsistent")
            return False
        if file.kind is GuestKind.vm:
            self.space.require_space()
        if self.options["mode"] == "stop":
            if await self.host.is_ha_managed(file):
                raise Refused(f"guest {file.vmid} is managed by HA, which would restart it", remedy="use mode snapshot")
            require_none(
                await local_obstacles(self.host, file), f"stop guest {file.vmid}, because it would not start again"
            )
        return True

    async def _shut_down(self) -> None:
        host = self.host
        handle = self.space.handle
        if (await host.observe(self.file)).state is RunState.paused:
            raise Refused(f"guest {self.file.vmid} is paused and cannot shut down", remedy="use mode snapshot")
        await run_hook(host, handle, self.file, "pre-stop")
        handle.progress(-1.0, "shutdown")
        timeout_s = 60 * self.options.number("stopwait")
        marker = self.space.private / _RESTART
        marker.write_text(str(timeout_s))
        self._process = None
        try:
            await host.drivers[self.file.kind].shutdown(self.file.vmid, timeout_s=timeout_s)
        except KvorumError:
            marker.write_text("")
            raise
        marker.write_text("")

    async def _files(self) -> dict[str, bytes]:
        formats = {disk.key: resolve_disk(disk, self.file.kind, self.storages).format for disk in self._disks}
        return archived_files(self.file, (await load(self.host.store, firewall_path(self.file.vmid)))[0], formats)

    async def _capture_vm(self, is_running: bool) -> dict[str, Address]:
        host = self.host
        handle = self.space.handle
        if not is_running:
            addresses = {disk.key: await self._open(disk) for disk in self._disks}
        else:
            await self.hook("pre-stop")
            if self.options["mode"] == "stop":
                await self._shut_down()
                await start_now(host, handle, await host.own(self.file.vmid), is_paused=True)
                self.file = await host.own(self.file.vmid)
                self._process = await find_process(host, self.file)
            guest = self._guest
            await self._track()
            async with AsyncExitStack() as stack:
                await stack.enter_async_context(frozen(host, handle, self.file, guest))
                if self.options["mode"] == "suspend" or any(disk.key in FIRMWARE_KEYS for disk in self._disks):
                    await stack.enter_async_context(paused(host, handle, self.file, guest))
                addresses = await self._export()
            await self._continue()
        return addresses

    async def _track(self) -> None:
        if self._tree and isinstance(driver := self.host.drivers[GuestKind.vm], DirtyBitmaps):
            self._tracking = tracking = Tracking(driver, self.file, self.options["storage"])
            self._stack.push_async_callback(lambda: tracking.end(is_stored=self._is_stored))
            await tracking.begin(self._disks)

    async def _store_vm(self, addresses: Mapping[str, Address], files: Mapping[str, bytes], store: Store) -> None:
        if self._tree:
            sources = [
                Source(disk, addresses[disk.key], await self._size(disk, addresses[disk.key])) for disk in self._disks
            ]
            await incremental_vm.write(self._tree, files, sources, self.file, self._tracking)
            return
        # Every extent repeats the UUID, so a random one would defeat deduplication.
        is_deduplicated = self.storages.options(self.options["storage"]).type == "restic"
        archive_id = uuid.UUID(int=self.file.vmid) if is_deduplicated else uuid.uuid4()
        disks = {device_name(key): addresses[key] for key in sorted(addresses)}
        held = [int(one["held"]) for one in disks.values() if "held" in one]
        stage = self.space.worker("pack_vma", files=files, disks=disks, uuid=archive_id.hex, bytes_per_s=self._rate)
        await store(source=[with_priority(replace(stage, descriptors=held), self.options)])

    async def _size(self, disk: Disk, address: Address) -> int:
        if self._tracking and disk.key in self._tracking.disks:
            # Such an export may not survive a second client.
            return self._tracking.disks[disk.key].size_bytes
        return await asyncio.to_thread(size_at, address)

    @property
    def _rate(self) -> int:
        return 1024 * self.options.number("bwlimit")

    async def _continue(self) -> None:
        await self.hook("pre-restart")
        await _restart(self.host, self.space.handle, self.file.vmid, self.space.private)
        await self.hook("post-restart")

    async def _open(self, disk: Disk) -> Address:
        volume = resolve_disk(disk, self.file.kind, self.storages)
        enter = self._stack.enter_async_context
        source = await enter(self.storages.opened(disk.volid)) if disk.volid else volume.source
        return await enter(disk_address(self.space, disk.key, source, volume.format, is_writable=False))

    async def _export(self) -> dict[str, Address]:
        """Export the running VM's disks as of now, and copy its firmware state."""
        server = server_socket(self.file.vmid)
        addresses = dict[str, Address]()
        scratch = {}
        for disk in self._disks:
            if disk.key in FIRMWARE_KEYS:
                volume = resolve_disk(disk, self.file.kind, self.storages)
                copy = self.space.private / disk.key
                convert = ["cp"] if volume.format == "raw" else ["qemu-img", "convert", "-U", "-f", volume.format]
                await run_long([*convert, volume.path, copy])
                addresses[disk.key] = {"path": str(copy)}
            else:
                scratch[disk.key] = self.space.path / f"{disk.key}.qcow2"
                addresses[disk.key] = {"socket": str(server), "export": disk.key}
        if scratch:
            driver = self.host.drivers[GuestKind.vm]
            assert isinstance(driver, BlockJobs)
            qemu_user.make_socket_directory(SOCKETS)
            await uninterrupted(lambda: driver.begin_backup(self._guest, scratch, server))
            for key in scratch:
                client = self._stack.enter_context(socket.socket(socket.AF_UNIX))
                if await driver.hold_backup_socket(self.file.vmid, key, client.fileno()):
                    addresses[key] = {**addresses[key], "held": str(client.fileno())}
        return addresses

    async def _plan_copies(self) -> dict[str, LiveCopy]:
        """Return, by key, the copies that shorten the pause for volumes without quick snapshots."""
        copies = {}
        free_bytes = self.space.free_bytes()
        for disk in self._disks:
            if await has_quick_snapshots(self.storages, volid := Volid(disk.volume)):
                continue
            if not await asyncio.to_thread(keeps_attributes, self.space.private):
                self.space.handle.log(f"{self.space.path.parent} cannot hold a faithful copy of {volid}; see 'tmpdir'")
                continue
            source = await self._stack.enter_async_context(mounted(self.storages, volid, read_only=True))
            copy = LiveCopy(self.space, volid, source)
            if (needed_bytes := await copy.needed_bytes()) > free_bytes:
                self.space.handle.log(f"{self.space.path.parent} is too small for a copy of {volid}; see 'tmpdir'")
            else:
                copies[disk.key] = copy
                free_bytes = free_bytes - needed_bytes
        return copies

    async def _capture_container(self, is_running: bool, copies: Mapping[str, LiveCopy]) -> list[Volume]:
        sources = {disk.key: (Volid(disk.volume), "") for disk in self._disks if disk.key not in copies}
        if is_running:
            await self.hook("pre-stop")
            if self.options["mode"] == "stop":
                await self._shut_down()
            began_s = time.monotonic()
            async with paused(self.host, self.space.handle, self.file, self._guest):
                sources = {key: await self._snapshot(volid) for key, (volid, _) in sources.items()}
                for copy in copies.values():
                    await copy.finish()
            self.space.handle.log(f"captured the volumes in {time.monotonic() - began_s:.1f} s")
            if self._process and (how := await self._exit()):
                raise TaskFailed(self._process.describe(how))
            self._process = None
            await self._continue()
        paths = {key: await copy.checked() for key, copy in copies.items()}
        for key, source in sources.items():
            paths[key] = await self._stack.enter_async_context(mounted(self.storages, *source, read_only=True))
        return [Volume(disk.key, mount_path(disk), paths[disk.key]) for disk in self._disks]

    async def _store_container(self, volumes: Sequence[Volume], files: Mapping[str, bytes], store: Store) -> None:
        config = self.file.config
        excludes = [
            *self.options["exclude-path"].splitlines(),
            *(STANDARD_EXCLUDES if self.options.flag("stdexcludes") else ()),
        ]
        if self._tree:
            size_bytes, obstacle = await incremental_container.survey(self._tree.driver, volumes)
            if not obstacle:
                await incremental_container.write(
                    self._tree, files, volumes, config, excludes=excludes, size_bytes=size_bytes
                )
                return
            self.space.handle.log(f"reading in full, as one archive: {obstacle}")
        tar = tar_creator(self.space, id_map_of(config), {one.place: one.path for one in volumes}, excludes)
        relay = self.space.worker("relay_tar", files=files, bytes_per_s=self._rate)
        await store(source=[with_priority(tar, self.options), relay])

    async def _snapshot(self, volid: Volid) -> tuple[Volid, str]:
        if (method := self.storages.snapshot_method(volid)) is not SnapshotMethod.native:
            self.space.handle.log(f"the container does not run while {volid} is copied")
        if method is SnapshotMethod.none:
            copy = await copy_volume(
                self.host.without_quota_limits(), self.space.handle, volid, self.file.vmid, kind=self.file.kind
            )
            self._stack.push_async_callback(free_if_unreferenced, self.host, copy)
            return copy, ""
        await self.storages.delete_snapshot(volid, SNAPSHOT)
        await self.storages.create_snapshot(volid, SNAPSHOT)
        return volid, SNAPSHOT


async def _restart(context: OperationContext, handle: TaskHandle, vmid: Vmid, markers: Path) -> None:
    """Run a guest that mode `stop` has shut down. The caller holds its queue slot."""
    if not (marker := markers / _RESTART).exists():
        return
    file = await context.own(vmid)
    if timeout_s := marker.read_text():
        # An interrupted shutdown continues in the guest, which would then stay off.
        with suppress(KvorumError):
            await context.drivers[file.kind].shutdown(vmid, timeout_s=min(float(timeout_s), 60))
    if (state := (await context.observe(file)).state) is RunState.stopped:
        await start_now(context, handle, file)
    elif state is RunState.paused:
        await check_lease(context, file)
        await context.drivers[file.kind].resume(vmid)
    marker.unlink()


async def _release(context: OperationContext, handle: TaskHandle, file: GuestFile, markers: Path) -> None:
    """End the export at once, and finish the backup when the store is available."""
    began_s = time.monotonic()
    try:
        if isinstance(driver := context.drivers[file.kind], BlockJobs):
            async with context.queue.queue_slot(file.vmid, "finish backup"):
                await driver.abort_block_jobs(file.vmid)
    finally:
        # Outside the queue, so that the guest can be stopped meanwhile.
        await retrying(handle.log, context.inventory.catch_up)
        is_stop_requested = context.stop_requests.get(file.vmid, 0.0) > began_s
        if is_stop_requested and (await context.observe(file)).state is RunState.stopped:
            (markers / _RESTART).unlink(missing_ok=True)
        await _finish(context, handle, file.vmid, markers)


async def _finish(context: OperationContext, handle: TaskHandle, vmid: Vmid, markers: Path) -> None:
    """Restart the guest, delete the snapshots and unlock it. Each step runs even if another fails."""
    async with context.queue.queue_slot(vmid, "finish backup"), AsyncExitStack() as steps:
        file = await context.inventory.find(vmid)
        if file.node != context.node():
            return
        steps.push_async_callback(_unlock, context, vmid)
        if file.kind is GuestKind.container:
            storages = await context.storages()
            for volid in (Volid(disk.volume) for disk in included_disks(file.config, file.kind)):
                if storages.snapshot_method(volid) is not SnapshotMethod.none:
                    steps.push_async_callback(storages.delete_snapshot, volid, SNAPSHOT)
        await _restart(context, handle, vmid, markers)


async def _unlock(context: OperationContext, vmid: Vmid) -> None:
    if (file := await context.own(vmid)).config.get("lock") == LOCK:
        await context.change(file, lambda config: config.without("lock"), reason="finish backup")


async def release_after_crash(context: OperationContext, arguments: Mapping[str, str]) -> None:
    vmid = Vmid(int(arguments["vmid"]))
    with suppress(NotFound):
        file = await context.inventory.find_current(vmid)
        if vmid not in context.backing_up and file.config.get("lock") == LOCK:
            async with undoing() as handle, AsyncExitStack() as stack:
                markers = Path(arguments["markers"])
                if "restart" in arguments:
                    markers = Path(stack.enter_context(tempfile.TemporaryDirectory()))
                    (markers / _RESTART).touch()
                await _release(context, handle, file, markers)
