"""Wipes and replaces a node's disks, and removes its pools, unless a guest or storage needs them."""

import asyncio
import os
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from operator import methodcaller
from pathlib import Path

from agent.guests.context import OperationContext
from agent.guests.volume_references import format_uses, uses_of_storage
from agent.replication.selection import load_config
from agent.storage import arrays, host_disks, mounts, system_mirror, zfs_upkeep
from agent.storage.disk_setup import plan_removal, pool_paths, storages_on
from agent.storage.drivers import lvm
from agent.storage.environment import local_lock
from agent.storage.host_disks import HostDisk
from agent.storage.host_pools import HostPool, list_pools
from agent.storage.mirror_plan import Replacement, plan_replacement
from agent.storage.trash_records import TrashRecords, items_on
from agent.storage.zpool_status import read_status
from agent.tasks import TaskHandle
from kvorum.config import Section
from kvorum.config.replication import valid_jobs
from kvorum.errors import InvalidInput, KvorumError, NotFound, Refused

from . import storage_config
from .disk_storage import require_no_guest


@dataclass(frozen=True, slots=True)
class Removal:
    """The fields are described in node_storage.proto."""

    type: str
    name: str
    volume_group: str
    cleanup_config: bool
    cleanup_disks: bool


async def check_wipe(context: OperationContext, disk: HostDisk) -> None:
    """Raise Refused if the host, a guest or a storage uses a disk or one of its partitions."""
    await host_disks.require_idle(disk)
    await require_no_guest(context, [disk])
    parts = {one.path for one in await host_disks.with_partitions(disk)}
    # A volume group without active volumes, an exported pool or an unmounted directory does not hold its disk open.
    pools = [HostPool("zfs", name) for name in await host_disks.zfs_labels(disk)]
    groups = await list_pools("lvm")
    for pool in (*groups, *await list_pools("directory")):
        if parts & set(await _devices(pool)):
            pools.append(pool)
    imported = {one.name for one in await list_pools("zfs")}
    for pool in pools:
        await _require_not_shared_elsewhere(context, pool)
        if pool.type == "zfs" and pool.name in imported:
            # A disk that has left the pool still has its label, and a spare may not be held open.
            if parts & set(await _devices(pool, ("ONLINE", "AVAIL"))):
                raise Refused(f"{disk.path} belongs to ZFS pool {pool.name}", remedy="take it out with 'zpool remove'")
        elif used := await _storages(context, pool):
            if sum(one.name == pool.name for one in groups) > 1:
                raise Refused(
                    f"two volume groups are named {pool.name}, so {disk.path} may hold storage '{used[0].id}'",
                    remedy="find the foreign one with 'pvs -o +vg_uuid', and run 'vgrename UUID NEW-NAME'",
                )
            raise Refused(
                f"{disk.path} holds storage '{used[0].id}'", remedy="remove its pool with 'kvorum disk remove-pool'"
            )


async def wipe(context: OperationContext, handle: TaskHandle, disk: HostDisk) -> None:
    async with local_lock("disk setup"):
        await check_wipe(context, disk)
        handle.commit()
        await host_disks.wipe(handle, disk)


async def check_removal(context: OperationContext, removal: Removal) -> HostPool:
    """Return the pool to remove. Raises NotFound, or Refused if it is in use."""
    if not removal.type or (removal.type == "lvmthin") != bool(removal.volume_group):
        raise InvalidInput("name the pool's type, and a volume group only for a thin pool", field="type")
    name = f"/mnt/pve/{removal.name}" if removal.type == "directory" else removal.name
    pools = await list_pools(removal.type)
    pool = next((one for one in pools if (one.name, one.volume_group) == (name, removal.volume_group)), None)
    if pool is None:
        raise NotFound(f"this node has no {removal.type} pool {name[:200]!r}", remedy="see 'kvorum storage pools'")
    # `zpool destroy` would unmount what it can before it fails.
    if "/" in pool_paths(pool, mounts.current()):
        raise Refused(f"{name} holds the node's system", remedy="reinstall the node to remove it")
    await _require_not_shared_elsewhere(context, pool)
    await _require_no_volumes(context, pool)
    if pool.type in ("lvm", "lvmthin"):
        # The host also sees the volume groups that a guest has created on a disk that it was given.
        paths = await _devices(pool)
        await require_no_guest(context, [one for one in await host_disks.list_disks() if one.path in paths])
        rows = await lvm.report("lv", "lv_name,lv_attr,pool_lv", pool.volume_group or name)
        own = [row for row in rows if pool.type == "lvm" or name in (row["lv_name"], row["pool_lv"])]
        # A thin pool counts as open while any of its volumes is active.
        if opened := [row["lv_name"] for row in own if lvm.is_open(row) and not row["lv_attr"].startswith("t")]:
            raise Refused(f"volume {opened[0]} of {name} is in use", remedy="unmount it, or stop what uses it")
        if removal.cleanup_disks and own != rows:
            raise Refused(f"volume group {pool.volume_group} has other volumes", remedy="do not wipe its disks")
    return pool


async def _require_not_shared_elsewhere(context: OperationContext, pool: HostPool) -> None:
    """Raise Refused for the volume group of a shared storage that this node sees, but is not a node of."""
    config, _ = await storage_config.load(context)
    for section in config:
        nodes = section.get_list("nodes") or [context.node()]
        is_on_pool = (pool.type, pool.name) == ("lvm", section.get("vgname"))
        if is_on_pool and section.get_bool("shared") and context.node() not in nodes:
            raise Refused(
                f"volume group {pool.name} holds the shared storage '{section.id}' of {', '.join(nodes)}",
                remedy="remove the pool on one of those nodes",
            )


async def _require_no_volumes(context: OperationContext, pool: HostPool) -> None:
    node = context.node()
    guests = await context.inventory.all(linearizable=True)
    replicated = {job.vmid for job in valid_jobs(await load_config(context)) if job.target == node}
    for section in await _storages(context, pool):
        # The volumes of a storage that only this node has are here, wherever their guest is.
        has_all = section.get_bool("shared") or set(section.get_list("nodes")) == {node}
        near = [one for one in guests if has_all or one.node == node or one.vmid in replicated]
        if uses := uses_of_storage(near, section.id):
            raise Refused(
                f"guests have volumes or replicas on storage '{section.id}': {format_uses(uses)}",
                remedy="move or delete them first",
            )
    for path in pool_paths(pool, mounts.current()):
        for file in guests:
            if file.node == node and re.search(rf"(?m)[\s=]{re.escape(path)}([/,\s]|$)", file.text):
                raise Refused(f"{path} is used by guest {file.vmid}", remedy="remove it from that guest first")


async def remove_pool(context: OperationContext, handle: TaskHandle, removal: Removal) -> None:
    async with local_lock("disk setup"):
        pool = await check_removal(context, removal)
        sections = await _storages(context, pool)
        devices = await _devices(pool) if removal.cleanup_disks else []
        handle.commit()
        for command in plan_removal(pool, with_group=removal.cleanup_disks):
            await host_disks.run_logged(handle, command)
        for section in sections:
            if pool.type != "directory" or removal.cleanup_disks:
                await _drop_trash_records(context, handle, section)
            if removal.cleanup_config:
                await _withdraw(context, handle, section)
            else:
                handle.log(f"storage {section.id} still refers to this pool")
        for path in devices:
            try:
                disk = await host_disks.find_disk(path)
                # ZFS partitions a whole disk itself, with a small ninth partition.
                siblings = [one.path for one in await host_disks.list_disks() if one.parent == disk.parent]
                if pool.type == "zfs" and disk.parent and [one[-1] for one in siblings] == ["1", "9"]:
                    disk = await host_disks.find_disk(disk.parent)
                await host_disks.wipe(handle, disk)
            except NotFound:
                handle.warn(f"{path} was not wiped, because it is not a disk of this node")


async def _drop_trash_records(context: OperationContext, handle: TaskHandle, section: Section) -> None:
    """Remove the records of the volumes that were in the trash of a destroyed storage."""
    records = TrashRecords(context.store)
    for entry, volume in items_on(await records.all(), context.node(), section.id):
        with suppress(NotFound):
            await records.change(entry.id, methodcaller("without", volume))
            handle.log(f"removed {volume.volid} from trash entry {entry.id}")


async def _withdraw(context: OperationContext, handle: TaskHandle, section: Section) -> None:
    """Take this node out of a storage's nodes, and remove the storage if no other node has it."""
    nodes = section.get_list("nodes") or [entry.path.rpartition("/")[2] for entry in await context.store.list("nodes")]
    others = [name for name in nodes if name != context.node()]
    if others and not section.get_bool("shared"):
        await storage_config.update_storage(context, section.id, {"nodes": ",".join(others)})
        handle.log(f"storage {section.id} is now limited to {', '.join(others)}")
    else:
        await storage_config.remove_storage(context, section.id)
        handle.log(f"removed storage {section.id}")


async def _storages(context: OperationContext, pool: HostPool) -> list[Section]:
    config, _ = await storage_config.load(context)
    return storages_on(pool, config, context.node(), mounts.current())


async def _devices(pool: HostPool, zfs_states: Sequence[str] = ("ONLINE",)) -> Sequence[str]:
    paths = [one.path for one in pool.devices]
    if pool.type == "zfs":
        # Another pool may share a spare. The name of a missing device may belong to another disk by now.
        paths = [one.name for one in zfs_upkeep.leaves((await read_status(pool.name))[1]) if one.state in zfs_states]
    elif pool.type == "lvmthin":
        paths = [
            one.path for group in await list_pools("lvm") if group.name == pool.volume_group for one in group.devices
        ]
    return [await asyncio.to_thread(os.path.realpath, path) for path in paths]


async def check_zfs_replacement(context: OperationContext, pool: str, disk: HostDisk, old: str) -> str:
    """Return the GUID of the device that an empty disk replaces."""
    guid = await zfs_upkeep.find_device(pool, old)
    await host_disks.require_empty(disk)
    await require_no_guest(context, [disk])
    return guid


async def replace_in_zfs(context: OperationContext, handle: TaskHandle, pool: str, disk: HostDisk, old: str) -> None:
    async with local_lock("disk setup"):
        guid = await check_zfs_replacement(context, pool, disk, old)
        handle.commit()
        await zfs_upkeep.start_replacement(handle, pool, guid, disk.path)
    await zfs_upkeep.finish_replacement(handle, pool, guid)


async def check_mirror_replacement(context: OperationContext, disk: HostDisk, old: str) -> tuple[Replacement, str]:
    """Return the plan for a new disk of the system mirror, and the script that partitions it."""
    if disk.parent:
        raise InvalidInput(f"{disk.path} is a partition", field="disk", remedy="name a whole disk")
    if old and old.isprintable():
        old = str(await asyncio.to_thread(Path(old).resolve))
    plan = plan_replacement(await asyncio.to_thread(system_mirror.read), disk.path, old)
    if not plan.is_resumed:
        await host_disks.require_empty(disk)
        await require_no_guest(context, [disk])
    return plan, await system_mirror.check_fit(plan, disk.size_bytes)


async def replace_in_mirror(context: OperationContext, handle: TaskHandle, disk: HostDisk, old: str) -> None:
    async with local_lock("disk setup"):
        plan, script = await check_mirror_replacement(context, disk, old)
        sequence = await asyncio.to_thread(arrays.disk_sequence, plan.old)
        handle.commit()
        paths = await system_mirror.replace(handle, plan, script, disk.serial)
    await system_mirror.finish(handle, plan, paths)
    if await asyncio.to_thread(arrays.disk_sequence, plan.old) != sequence:
        # A rebuild takes hours, so another disk may have this name by now.
        handle.warn(f"the old disk {plan.old} was detached and is not wiped; do not boot with it")
    elif plan.old:
        try:
            # An administrator may have added a partition behind those of the mirror.
            await wipe(context, handle, await host_disks.find_disk(plan.old))
        except KvorumError as error:
            handle.warn(f"remove {plan.old} before the next boot, which could use its outdated data: {error.message}")
