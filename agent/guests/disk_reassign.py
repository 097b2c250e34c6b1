"""Reassigning a disk to another guest on the same node, by renaming its volume.

The new name is listed as an unused disk of the target before the rename, so that the volume is never without a
reference. After an interruption, `settle_reassign` keeps the entry whose volume exists.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from agent.background import irreversibly
from agent.storage.naming import without_base
from agent.storage.users import format_names
from agent.tasks import TaskHandle, UndoStep, rolling_back
from agent.tasks.queue import TASK_QUEUE_TIMEOUT_S
from kvorum.config import GuestConfig
from kvorum.config.guest import UNUSED_KEY
from kvorum.config.options import is_enabled
from kvorum.config.pending import effective
from kvorum.errors import InvalidInput, Refused, StaleVersion
from kvorum.ids import Vmid, Volid

from .context import OperationContext
from .disk_config import Disk, disks_of, is_disk_key
from .disk_move import with_unused, without_unused
from .disk_operations import find_disk, is_in_use
from .inventory import GuestFile, GuestKind
from .schema import check_config

SETTLE_REASSIGN = "settle-disk-reassign"
_FIRMWARE_KEYS = {"efidisk0", "tpmstate0"}


@dataclass(frozen=True, slots=True)
class ReassignSpec:
    key: str
    target_vmid: Vmid
    target_key: str
    # Required config versions; 0 skips the check.
    expected_version: int = 0
    expected_target_version: int = 0


async def check_reassign(context: OperationContext, file: GuestFile, spec: ReassignSpec) -> GuestFile:
    """Check that the disk can be reassigned, and return the target guest. Raises Refused or InvalidInput."""
    disk, volid = find_disk(file, spec.key, expected_version=spec.expected_version)
    _require_two(file.vmid, spec)
    if (node := (await context.inventory.find_current(spec.target_vmid)).node) != file.node:
        raise Refused(f"guest {spec.target_vmid} is on {node}", remedy=f"migrate it to {file.node} first")
    target, storages = await context.own_unlocked(spec.target_vmid), await context.storages()
    _check_guests(file, target, spec)
    check_config({spec.target_key: _entry(disk, volid, spec.target_key)}, target.kind)
    storages.require_renamable(volid)
    for guest, key in ((file, spec.key), (target, spec.target_key)):
        if await is_in_use(context, guest, key):
            raise Refused(f"guest {guest.vmid} is running", remedy="stop it first, or use an 'unusedN' key")
    await storages.require_unused(volid, "reassigned", by=file.vmid)
    if storages.is_base(volid):
        raise Refused(f"{volid} is a read-only base volume", remedy="make a full clone of its template instead")
    if len(uses := (await storages.users(volid)).guests) > 1:
        raise Refused(
            f"{volid} has other references: guest {format_names(uses)}",
            remedy="delete the snapshots and entries that use it",
        )
    await storages.describe(volid)
    if snapshots := await storages.list_snapshots(volid):
        raise Refused(f"{volid} has snapshots: {', '.join(snapshots)}", remedy="delete them first")
    return target


def _require_two(vmid: Vmid, spec: ReassignSpec) -> None:
    if spec.target_vmid == vmid:
        raise InvalidInput("the target must be another guest", field="target-vmid")


def _check_guests(file: GuestFile, target: GuestFile, spec: ReassignSpec) -> None:
    if spec.expected_target_version not in (0, target.version):
        raise StaleVersion(f"guest {target.vmid} has changed", remedy="read it again")
    if target.kind is not file.kind:
        raise Refused("a disk cannot move between a VM and a container")
    if not is_disk_key(spec.target_key, target.kind):
        raise InvalidInput(f"invalid disk key {spec.target_key[:40]!r}", field="target-disk")
    if spec.target_key in target.config or spec.target_key in effective(target.config):
        raise Refused(f"guest {target.vmid} already has {spec.target_key}", remedy="choose a free key")
    keys = {spec.key, spec.target_key}
    if keys & _FIRMWARE_KEYS and len(keys) > 1 and not any(map(UNUSED_KEY.fullmatch, keys)):
        raise Refused(f"{spec.key} cannot become {spec.target_key}")
    if spec.key == "rootfs":
        raise Refused("a container cannot lose its root file system", remedy="clone the container instead")
    for guest in (file, target):
        guest.require_valid()
        if is_enabled(guest.config, "template") or "vmstate" in guest.config:
            raise Refused(f"guest {guest.vmid} is a template or suspended to disk, so its disks cannot change")
    if is_enabled(file.config, "protection"):
        raise Refused(f"cannot remove {spec.key}: guest {file.vmid} is protected", remedy="set protection=0 first")
    if file.kind is GuestKind.container and len({is_enabled(one.config, "unprivileged") for one in (file, target)}) > 1:
        raise Refused("privileged and unprivileged containers have different file owners, and cannot exchange volumes")


def _entry(disk: Disk, volid: Volid, key: str) -> str:
    return volid if UNUSED_KEY.fullmatch(key) else Disk(key, volid, disk.properties).render()


async def reassign_disk(context: OperationContext, handle: TaskHandle, vmid: Vmid, spec: ReassignSpec) -> None:
    _require_two(vmid, spec)
    # A fixed order prevents a deadlock with a task in the opposite direction.
    first, second = (
        context.queue.queue_slot(one, f"reassign {spec.key} of guest {vmid}", timeout_s=TASK_QUEUE_TIMEOUT_S)
        for one in sorted((vmid, spec.target_vmid))
    )
    async with first, second, rolling_back(handle):
        file, storages = await context.own_unlocked(vmid, handle), await context.storages()
        target = await check_reassign(context, file, spec)
        disk, old = find_disk(file, spec.key)
        new = await storages.name_for(old, target.vmid)
        arguments = {"vmid": str(vmid), "old": old, "target": str(target.vmid), "new": new}
        handle.undo(lambda: settle_reassign(context, arguments), UndoStep(kind=SETTLE_REASSIGN, arguments=arguments))
        pools = await context.quotas.pools()
        if pools.with_quota(target.vmid) <= pools.with_quota(vmid):
            # The disk is listed twice for a moment, but its pools gain nothing.
            context = context.without_quota_limits()
        listed, sizes = with_unused(target.config, new), {str(new): await storages.size(old)}
        target = await context.quotas.rewrite(target, listed, reason=f"begin reassigning {old}", sizes=sizes)
        await storages.rename(old, new, by=vmid)
        await context.change(file, lambda config: _without(config, file.kind, old), reason=f"reassign {spec.key}")
        entry = _entry(disk, new, spec.target_key)
        await irreversibly(
            context.change(
                target, lambda config: without_unused(config, new).set(spec.target_key, entry), reason=f"attach {new}"
            )
        )
        handle.commit()
        handle.log(f"{old} is now {new}, {spec.target_key} of guest {target.vmid}")


async def settle_reassign(context: OperationContext, arguments: Mapping[str, str]) -> None:
    """Remove the config entry whose volume does not exist. A renamed volume stays with the target."""
    old, new = Volid(arguments["old"]), Volid(arguments["new"])
    vmid, gone = ("target", new) if await (await context.storages()).exists(old) else ("vmid", old)
    file = await context.own(Vmid(int(arguments[vmid])))
    await context.change(file, lambda config: _without(config, file.kind, gone), reason=f"remove {gone}")


def _without(config: GuestConfig, kind: GuestKind, volid: Volid) -> GuestConfig:
    """Remove a volume's entries, and their place in the boot order."""
    keys = [disk.key for disk in disks_of(config, kind) if without_base(disk.volume) == without_base(volid)]
    if config.get("boot", "").startswith("order="):
        order = [key for key in config["boot"].removeprefix("order=").split(";") if key not in keys]
        config = config.set("boot", f"order={';'.join(order)}") if order else config.without("boot")
    return config.without(*keys)
