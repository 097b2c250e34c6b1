"""Looking up and growing a guest's disk."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import TypeVar

from agent.hypervisors.capabilities import BlockJobs
from agent.hypervisors.driver import RunState
from agent.storage import filesystem
from agent.tasks import TaskHandle, UndoStep, rolling_back
from agent.tasks.queue import TASK_QUEUE_TIMEOUT_S
from kvorum.config import GuestConfig
from kvorum.config.guest import PENDING, Entries
from kvorum.config.sizes import render_size
from kvorum.errors import (
    PASSING,
    CommandFailed,
    InvalidInput,
    NotFound,
    Refused,
    StaleVersion,
    Unsupported,
)
from kvorum.ids import Vmid, Volid

from .context import OperationContext, resolve_data
from .disk_config import Disk, is_common_content, is_disk_key, is_owned, parse_disk
from .inventory import GuestFile, GuestKind
from .volume_allocation import ALIGNMENT_BYTES

_Block = TypeVar("_Block", bound=Entries)
_POLL_INTERVAL_S = 1.0
# Proxmox VE's lock for container disk operations. Without a lock, HA may move a stopped guest's config.
LOCK = "disk"
UNLOCK_DISK = "unlock-disk"


def find_disk(file: GuestFile, key: str, *, expected_version: int = 0, for_resize: bool = False) -> tuple[Disk, Volid]:
    """Return a disk and its volume, which must belong to the guest and have no pending change.

    With `for_resize`, it may have any owner, and pending options under the same key.
    Raises InvalidInput, NotFound, Unsupported or StaleVersion.
    """
    if expected_version and file.version != expected_version:
        raise StaleVersion(
            f"guest {file.vmid} has changed: version {file.version}, expected {expected_version}",
            remedy="read it again",
        )
    if not is_disk_key(key, file.kind):
        raise InvalidInput(
            f"invalid disk key {key[:40]!r}", field="disk", remedy="use a config key such as scsi0 or rootfs"
        )
    value = file.config.get(key)
    if value is None:
        raise NotFound(f"guest {file.vmid}: disk '{key}' does not exist", remedy="check the guest's config")
    disk = parse_disk(key, value)
    if disk.volid is None or disk.is_cdrom:
        raise Unsupported(f"{key} of guest {file.vmid} is not a disk volume on a storage")
    if is_common_content(disk.volid) or not (for_resize or is_owned(disk.volid, file.vmid)):
        raise Unsupported(
            f"{key}: {disk.volid} is not owned by this guest",
            remedy="choose a disk that the guest owns, or attach a copy made with 'kvorum volume copy'",
        )
    pending: Mapping[str, str] = file.config.section(PENDING) or {}
    if any(disk.volid in value for name, value in pending.items() if not (for_resize and name == key)):
        raise Refused(f"{key} has a pending change", remedy="apply or revert it first")
    if "vmstate" in file.config:
        raise Refused(f"guest {file.vmid} is suspended to disk", remedy="start it first")
    return disk, disk.volid


async def resize_disk(
    context: OperationContext,
    handle: TaskHandle,
    vmid: Vmid,
    key: str,
    *,
    size_bytes: int,
    is_more: bool = False,
    expected_version: int = 0,
    authorize: Callable[[GuestFile], Awaitable[None]] | None = None,
) -> None:
    """Grow a disk to `size_bytes`, or by that amount with `is_more`. Raises Refused if it would shrink."""
    async with context.queue.queue_slot(vmid, f"resize {key}", timeout_s=TASK_QUEUE_TIMEOUT_S), rolling_back(handle):
        file = await context.own_unlocked(vmid, handle)
        if authorize is not None:
            await authorize(file)
        _, volid = find_disk(file, key, expected_version=expected_version, for_resize=True)
        storages = await context.storages()
        before = await storages.size(volid)
        if key in ("efidisk0", "tpmstate0"):
            raise Refused(f"{key} has a fixed size")
        if not before:
            raise Unsupported(
                f"{volid} is a directory and cannot be resized",
                remedy="to limit its size, move it to an image: kvorum ct move-disk VMID KEY STORAGE --format raw",
            )
        wanted = before + size_bytes if is_more else size_bytes
        if wanted < before:
            raise Refused(
                f"{key} is {render_size(before)} and cannot shrink",
                remedy="specify a larger size, or +SIZE to grow by that amount",
            )
        if wanted > before:
            wanted = -(-wanted // ALIGNMENT_BYTES) * ALIGNMENT_BYTES
        await _require_sole_user(context, file, key, volid)
        # Growing cannot be undone.
        handle.commit()

        async def record(size: int) -> None:
            def edit(config: GuestConfig) -> GuestConfig:
                if (pending := config.section(PENDING)) is not None:
                    config = config.with_section(PENDING, _resized(pending, key, volid, size))
                return _resized(_unlocked(config), key, volid, size)

            await context.change(file, edit, reason=f"resize {key}")

        try:
            # Even if the size is unchanged, an interrupted resize may have left the guest or file system behind.
            wanted = await grow(context, handle, file, key, wanted)
        except CommandFailed:
            if (size := await storages.size(volid)) != before:
                handle.log(f"{volid} has grown; to finish, resize {key} to {render_size(size)}")
                await record(size)
            raise
        handle.log(f"resized {key} from {render_size(before)} to {render_size(wanted)}")
        await record(wanted)


def _resized(block: _Block, key: str, volid: Volid, size_bytes: int) -> _Block:
    disk = parse_disk(key, block[key]) if key in block else None
    return block.set(key, disk.render(size=render_size(size_bytes))) if disk and disk.volid == volid else block


async def _require_sole_user(context: OperationContext, file: GuestFile, key: str, volid: Volid) -> None:
    """Raise Refused if the volume may be open other than as `key`, since only that user learns of the new size."""
    storages = await context.storages()
    if not is_owned(volid, file.vmid):
        # The Kubernetes CSI plugin names its volumes after an ID that no guest has.
        await storages.require_unused(volid, "resized", by=file.vmid)
    await storages.require_resizable(volid, by=file.vmid)
    if storages.format(volid) != "subvol" and (await context.observe(file)).state is not RunState.stopped:
        for other in (await storages.users(volid)).guests:
            if other.is_attached and other.key != key:
                raise Refused(f"{volid} is also attached as {other.key}", remedy=f"stop guest {file.vmid} first")


async def grow(context: OperationContext, handle: TaskHandle, file: GuestFile, key: str, size_bytes: int) -> int:
    """Grow a disk's volume and a container's file system, and return the size after rounding."""
    storages, (disk, volid) = await context.storages(), find_disk(file, key, for_resize=True)
    in_use = await is_in_use(context, file, key)
    if file.kind is GuestKind.container:
        # Growing the file system can take minutes, and it must not be used elsewhere during that time.
        arguments = {"path": file.path}
        handle.undo(lambda: unlock_disk(context, arguments), UndoStep(kind=UNLOCK_DISK, arguments=arguments))
        await context.rewrite(file, file.config.set("lock", LOCK), reason="lock for file system resize")
    await context.quotas.reserve_disk(handle, file.vmid, size_bytes - await storages.size(volid))
    if file.kind is GuestKind.container:
        size_bytes = await storages.resize(volid, size_bytes, by=file.vmid)
        await filesystem.grow(storages, volid, in_use=in_use)
        return size_bytes
    if in_use and disk.is_opened_read_only:
        await context.require_stopped(file, f"resized, because it has opened {key} read-only")
    size_bytes = await storages.resize(volid, size_bytes, in_use=in_use, by=file.vmid)
    if in_use:
        await block_jobs(context, file).grow_disk(resolve_data(file, storages), key, size_bytes)
    return size_bytes


async def grow_for_mirror(
    context: OperationContext, handle: TaskHandle, file: GuestFile, key: str, size_bytes: int
) -> GuestFile:
    """Grow a running VM's disk to the size of its copy, and return the updated config. QEMU needs equal sizes."""
    handle.log(f"growing {key} to {render_size(size_bytes)}, the allocation size on the target")
    size = render_size(await grow(context, handle, file, key, size_bytes))

    def edit(config: GuestConfig) -> GuestConfig:
        return config.set(key, parse_disk(key, config[key]).render(size=size))

    return await context.change(file, edit, reason=f"resize {key}")


async def is_in_use(context: OperationContext, file: GuestFile, key: str) -> bool:
    return not key.startswith("unused") and (await context.observe(file)).state is not RunState.stopped


def block_jobs(context: OperationContext, file: GuestFile) -> BlockJobs:
    driver = context.drivers[file.kind]
    if not isinstance(driver, BlockJobs):
        raise Refused(f"guest {file.vmid} is running", remedy="stop it first")
    return driver


def _unlocked(config: GuestConfig) -> GuestConfig:
    return config.without("lock") if config.get("lock") == LOCK else config


async def unlock_disk(context: OperationContext, arguments: Mapping[str, str]) -> None:
    """Remove the disk lock after a failed or interrupted resize.

    Retries transient errors until the caller's undo timeout expires.
    """
    while True:
        try:
            file = await context.inventory.at(arguments["path"], linearizable=True)
            if _unlocked(file.config) != file.config:
                await context.change(file, _unlocked, reason="remove the disk lock")
        except NotFound:
            return
        except PASSING:
            await asyncio.sleep(_POLL_INTERVAL_S)
        else:
            return
