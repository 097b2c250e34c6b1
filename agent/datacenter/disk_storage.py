"""Creation of a storage on a node's empty disks."""

import asyncio
import os
import re
import shutil
from collections.abc import Sequence
from pathlib import Path

from agent.guests.context import OperationContext
from agent.host.commands import run
from agent.storage.disk_setup import SetupPlan
from agent.storage.environment import local_lock
from agent.storage.host_disks import HostDisk, require_empty, run_logged, with_partitions
from agent.tasks import TaskHandle
from kvorum.config.options.storage import STORAGE_SCHEMAS
from kvorum.errors import AlreadyExists, Refused

from . import storage_config

TIMEOUT_S = 1800.0
# These names identify a disk on every node that it is attached to.
_SHARED_PATH = r"/dev/disk/by-(?:id|uuid|partuuid)/[^\s,]+"


async def check_setup(context: OperationContext, plan: SetupPlan, disks: Sequence[HostDisk], storage: str) -> None:
    """Raise Refused or AlreadyExists if the plan could destroy data. `storage` is the ID to add, or empty."""
    if plan.type == "zfspool" and not shutil.which("zpool"):
        raise Refused(f"ZFS is not installed on {context.node()}", remedy="run 'kvorum disk install-zfs' for that node")
    for disk in disks:
        await require_empty(disk)
    await require_no_guest(context, disks)
    if plan.unit is not None and await asyncio.to_thread(_is_taken, plan.unit[0], Path(plan.options["path"])):
        raise AlreadyExists(f"{plan.options['path']} is already in use", remedy="choose another name")
    section = (await storage_config.load(context))[0].find(storage)
    if section is not None and (section.type != plan.type or not plan.options.items() <= dict(section).items()):
        raise AlreadyExists(f"storage '{storage}' already exists with other settings", remedy="choose another name")


async def require_no_guest(context: OperationContext, disks: Sequence[HostDisk]) -> None:
    """Raise Refused if a guest was given one of the disks, a partition of it, or the disk that holds it."""
    related = {path for disk in disks for one in await with_partitions(disk) for path in (one.path, disk.parent)}
    for file in await context.inventory.all(linearizable=True):
        # A disk that was passed to a guest may still be blank.
        paths = re.findall(r"/dev/[^\s,]+" if file.node == context.node() else _SHARED_PATH, file.text)
        paths += [f"/dev/disk/by-id/{lun}" for lun in re.findall(r"[0-9]\.(scsi-[^\s,]+)", file.text)]
        if used := {await asyncio.to_thread(os.path.realpath, path) for path in paths} & related:
            raise Refused(f"{min(used)} is used by guest {file.vmid} on {file.node}", remedy="choose another disk")


def _is_taken(unit: Path, mount_point: Path) -> bool:
    return unit.exists() or any(mount_point.glob("*"))


async def set_up(
    context: OperationContext, handle: TaskHandle, plan: SetupPlan, disks: Sequence[HostDisk], storage: str
) -> None:
    async with local_lock("disk setup"):
        await check_setup(context, plan, disks, storage)
        handle.commit()
        if caution := STORAGE_SCHEMAS[plan.type].caution:
            handle.log(f"caution: {caution}")
        for command in plan.commands:
            await run_logged(handle, command)
        if plan.unit:
            await asyncio.to_thread(plan.unit[0].write_text, plan.unit[1])
            await run(["systemctl", "enable", "--now", plan.unit[0].name], timeout_s=TIMEOUT_S)
    if not storage:
        return
    section = (await storage_config.load(context))[0].find(storage)
    if section is None:
        content = ",".join(STORAGE_SCHEMAS[plan.type].content)
        await storage_config.add_storage(
            context, storage, plan.type, {**plan.options, "content": content, "nodes": context.node()}
        )
    elif nodes := section.get_list("nodes"):
        await storage_config.update_storage(context, storage, {"nodes": ",".join([*nodes, context.node()])})
    handle.log(f"storage {storage} is available on {context.node()}")
