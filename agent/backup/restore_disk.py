"""Restore of one disk from a VM's backup, as a new unused disk of an existing VM."""

from dataclasses import dataclass

from agent.background import irreversibly
from agent.guests.context import OperationContext
from agent.guests.disk_move import with_unused
from agent.guests.inventory import GuestKind
from agent.guests.rate_limits import copy_limit
from agent.tasks import TaskHandle
from agent.tasks.queue import TASK_QUEUE_TIMEOUT_S
from kvorum.errors import NotFound, Refused
from kvorum.ids import Vmid

from . import archives
from .defaults import default_tmpdir
from .fill import Filler, Target, allocate_target
from .guest_config import plan_restore
from .repository import reading
from .scratch import workspace


@dataclass(frozen=True, slots=True)
class DiskRestoreSpec:
    archive: str
    # The disk's config key in the backup.
    key: str
    vmid: Vmid
    storage: str
    bytes_per_s: int = 0


async def restore_disk(context: OperationContext, handle: TaskHandle, spec: DiskRestoreSpec) -> None:
    """Add the disk, detached: a guest could mistake it for its original, whose UUIDs and labels it has."""
    storages = await context.storages()
    if (file := await context.own_unlocked(spec.vmid)).kind is not GuestKind.vm:
        raise Refused(f"guest {spec.vmid} is not a VM")
    # The VM's queue stays free meanwhile. If the VM has gone by the end, the volume is freed.
    async with workspace(handle, await default_tmpdir(context)) as space, reading(handle, storages, spec.archive):
        contents = await archives.inspect(storages, space, spec.archive)
        disks = {one.disk.key: one for one in plan_restore(contents, spec.storage, {}, None).disks}
        if spec.key not in disks:
            raise NotFound(f"the backup has no disk {spec.key[:40]!r}", remedy=f"use one of: {', '.join(disks)}")
        volid = await allocate_target(context, handle, spec.vmid, file.kind, disks[spec.key])
        limit = await copy_limit(context, "restore", [spec.storage], spec.bytes_per_s)
        await Filler(storages, space, spec.archive, contents, limit).fill([Target(disks[spec.key], volid)], file.config)
    async with context.queue.queue_slot(spec.vmid, f"restore {spec.key}", timeout_s=TASK_QUEUE_TIMEOUT_S):
        file = await context.own_unlocked(spec.vmid, handle, allow="backup")
        file = await irreversibly(
            context.change(file, lambda config: with_unused(config, volid), reason="restore a disk")
        )
        handle.commit()
    key = next(key for key, value in file.config.items() if value == volid)
    handle.log(f"restored {spec.key} as {key} ({volid}); attach it to use it")
