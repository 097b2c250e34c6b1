"""Restore of a guest into new volumes. An existing guest is unchanged until they are complete."""

import hashlib
import random
import re
import uuid
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field

from agent.background import irreversibly
from agent.guests.context import OperationContext
from agent.guests.datacenter import load_defaults
from agent.guests.defaults import assign_mac_addresses, with_new_identity
from agent.guests.delete import check_deletable
from agent.guests.disk_config import is_owned
from agent.guests.identity import continue_from_backup
from agent.guests.inventory import GuestFile, GuestKind
from agent.guests.power import start_now
from agent.guests.rate_limits import copy_limit
from agent.guests.reservation import Reservation
from agent.guests.templates import convert_disks
from agent.guests.unused import own_disks
from agent.guests.volume_access import free_if_unreferenced, free_or_warn
from agent.guests.volume_allocation import make_volumes, plan_volumes
from agent.ha.guest_power import start_through_ha
from agent.hypervisors.driver import RunState
from agent.storage import Storages
from agent.storage.connection import report
from agent.storage.users import VolumeInUse
from agent.store.edit import load
from agent.store.ha_resources import STARTED
from agent.tasks import TaskHandle, UndoStep, report_problem, warn
from kvorum.config import GuestConfig
from kvorum.config.options import config_problems, is_enabled
from kvorum.config.sizes import render_size
from kvorum.errors import KvorumError, NotFound, Refused
from kvorum.ids import Vmid, Volid

from . import archives, live_restore
from .defaults import default_tmpdir
from .fill import Filler, Target, allocate_target
from .guest_config import RestorePlan, firewall_path, plan_restore, replaced_volumes
from .repository import reading
from .scratch import workspace

REVERT_FIREWALL = "backup-revert-firewall"
# Checks the plan against the guest that it replaces, and may change it.
Review = Callable[[RestorePlan, GuestFile | None], Awaitable[RestorePlan]]


@dataclass(frozen=True, slots=True)
class RestoreSpec:
    archive: str
    vmid: Vmid
    # Empty for the storages that the archive names.
    storage: str = ""
    is_unique: bool = False
    start: bool = False
    bytes_per_s: int = 0
    overrides: Mapping[str, str] = field(default_factory=dict)
    with_firewall: bool = True
    ignore_unpack_errors: bool = False
    # Start a VM first, and fill its disks while it runs.
    is_live: bool = False


async def check_replaceable(context: OperationContext, vmid: Vmid, kind: GuestKind) -> GuestFile:
    file = await context.own_unlocked(vmid)
    if file.kind is not kind:
        raise Refused(f"guest {vmid} and the backup are of different types", remedy="restore to another ID")
    await context.require_stopped(file, "overwritten")
    await check_deletable(context, file, purge=True)
    if (await context.ha_resources()).states.get(file.sid) == STARTED:
        raise Refused(f"HA is about to start guest {vmid}", remedy="stop it first")
    return file


async def restore_guest(
    context: OperationContext,
    handle: TaskHandle,
    spec: RestoreSpec,
    new: Reservation | None,
    review: Review,
    *,
    overlays_until: AsyncExitStack | None = None,
) -> None:
    """Restore to the ID that `new` reserves, or over the existing guest if it is None.

    With `overlays_until`, a VM's disks are not copied if the backup allows that, and work until the stack is closed.
    """
    kind, storages = archives.guest_kind(spec.archive), await context.storages()
    async with AsyncExitStack() as slot, AsyncExitStack() as scratch:
        await slot.enter_async_context(context.queue.queue_slot(spec.vmid, "restore"))
        old = None if new else await check_replaceable(context, spec.vmid, kind)
        if new:
            await new.write(handle, GuestConfig())
        space = await (overlays_until or scratch).enter_async_context(workspace(handle, await default_tmpdir(context)))
        await (overlays_until or scratch).enter_async_context(reading(handle, storages, spec.archive))
        contents = await archives.inspect(storages, space, spec.archive)
        tag_rules = (await load_defaults(context.store)).tag_rules
        overrides = {key: tag_rules.stored(value) if key == "tags" else value for key, value in spec.overrides.items()}
        plan = await review(plan_restore(contents, spec.storage, overrides, old), old)
        config = await _checked_config(context, handle, spec, plan, old)
        if spec.is_live:
            await live_restore.require_possible(context, contents, plan, spec.vmid)
        if overlays_until and contents.tree and kind is GuestKind.vm:
            config, plan = await live_restore.attach_overlays(overlays_until, contents.tree, plan, config)
        new_bytes, replaced = sum(one.size_bytes for one in plan.disks), replaced_volumes(plan, old) if old else ()
        await context.quotas.reserve_config(handle, spec.vmid, config, new_bytes, replaced)
        # The quota needs room for the result, but not for the old and the new volumes together.
        unlimited = context.without_quota_limits()
        targets = [Target(one, await allocate_target(unlimited, handle, spec.vmid, kind, one)) for one in plan.disks]
        limit = await copy_limit(context, "restore", (one.disk.storage for one in targets), spec.bytes_per_s)
        source = Filler(storages, space, spec.archive, contents, limit, spec.ignore_unpack_errors)
        late = [one for one in targets if spec.is_live and live_restore.is_instant(one.disk)]
        await source.fill([one for one in targets if one not in late], plan.config)
        for one in targets:
            size = render_size(await storages.size(one.volid) or one.disk.size_bytes)
            config = config.set(one.key, one.disk.disk.at(one.volid).render(size=size, format=None))
        for key, value in (await _cloudinit_drives(context, handle, spec.vmid, plan, old)).items():
            config = config.set(key, value)
        if spec.with_firewall:
            await _replace_firewall(context, handle, spec.vmid, contents.firewall)
        elif contents.firewall:
            handle.log("the firewall rules in the backup were not restored")
        outcome = (
            await live_restore.run(context, slot, source, late, stored=await context.own(spec.vmid), config=config)
            if late
            else None
        )
        config = outcome.config if outcome else config
        await scratch.aclose()
        if new:
            await new.complete(handle, config, has_own_rules=spec.with_firewall and bool(contents.firewall))
            await continue_from_backup(context, spec.vmid, spec.archive)
        elif old:
            await _replace(context, handle, old, config, plan, stored=await context.own(spec.vmid) if late else old)
        if is_enabled(config, "template"):
            await convert_disks(context, handle, await context.own(spec.vmid))
        if outcome:
            outcome.report()
        elif spec.start or spec.is_live:
            await _start(context, handle, await context.own(spec.vmid), slot)


async def _start(context: OperationContext, handle: TaskHandle, file: GuestFile, slot: AsyncExitStack) -> None:
    handle.log(f"restored guest {file.vmid}; starting it")
    if await context.is_ha_managed(file):
        # HA's start needs the guest's queue slot.
        await slot.aclose()
        await start_through_ha(context, handle, file)
    else:
        await start_now(context, handle, file)


async def _checked_config(
    context: OperationContext, handle: TaskHandle, spec: RestoreSpec, plan: RestorePlan, old: GuestFile | None
) -> GuestConfig:
    """Return the config to restore, still with the archive's volumes, and report what is wrong with the plan."""
    for volid in sorted(replaced_volumes(plan, old)) if old else ():
        await _require_unshared(await context.storages(), volid, spec.vmid)
    config = await _with_identity(context, plan, spec)
    for warning in plan.warnings:
        handle.warn(str(warning))
    for problem in config_problems(plan.kind, config, archives.FILES[plan.kind][0]):
        report_problem(problem, handle)
    return config


async def _require_unshared(storages: Storages, volid: Volid, vmid: Vmid) -> None:
    """Raise VolumeInUse if anything but guest `vmid` is known to use a volume."""
    try:
        await storages.require_unused(volid, "replaced", by=vmid)
    except VolumeInUse:
        raise
    except KvorumError as error:
        # The loss of its storage may be the reason for the restore. Freeing the volume checks again.
        report(f"cannot check the users of {volid}: {error.message}")


async def _with_identity(context: OperationContext, plan: RestorePlan, spec: RestoreSpec) -> GuestConfig:
    config, rng, prefix = plan.config, random.SystemRandom(), (await load_defaults(context.store)).mac_prefix
    if spec.is_unique:
        config = with_new_identity(config, plan.kind, random=rng, mac_prefix=prefix)
    elif "uuid=" in (smbios := config.get("smbios1", "")):
        # libvirt cannot run two VMs with one UUID.
        for other in await context.inventory.of_node(context.node()):
            if other.config.get("smbios1") == smbios and (await context.observe(other)).state is not RunState.stopped:
                warn(f"the SMBIOS UUID was changed, because guest {other.vmid} is running with it")
                config = config.set("smbios1", re.sub("uuid=[^,]*", f"uuid={uuid.uuid4()}", smbios))
    nics = {key: value for key, value in spec.overrides.items() if key.startswith("net")}
    for key, value in assign_mac_addresses(nics, random=rng, kind=plan.kind, mac_prefix=prefix).items():
        config = config.set(key, value)
    # A new generation ID notifies the guest that its disks went back in time.
    return config.set("vmgenid", str(uuid.uuid4())) if config.get("vmgenid", "0") != "0" else config


async def _cloudinit_drives(
    context: OperationContext, handle: TaskHandle, vmid: Vmid, plan: RestorePlan, old: GuestFile | None
) -> dict[str, str]:
    # The volume has a fixed name and is regenerated at each start, so an existing one is reused.
    for key, volid in own_disks(old, old.config, cdroms=True).items() if old else ():
        if old and "cloudinit" in volid:
            return dict.fromkeys(plan.generated, old.config[key])
    return {
        **plan.generated,
        **await make_volumes(context, handle, vmid, plan.kind, plan_volumes(plan.generated, plan.kind)),
    }


async def _replace_firewall(context: OperationContext, handle: TaskHandle, vmid: Vmid, rules: bytes) -> None:
    """Write the rules before the config, so that the guest never exists without them. Without any, current ones stay."""
    previous = (await load(context.store, firewall_path(vmid), linearizable=True))[0]
    if rules and rules != previous:
        file = await context.own(vmid)
        arguments = {
            "vmid": str(vmid),
            "rules": previous.decode("latin-1"),
            "version": str(file.version),
            "digest": _digest(file),
        }
        handle.undo(lambda: revert_firewall(context, arguments), UndoStep(kind=REVERT_FIREWALL, arguments=arguments))
        await context.store.write(firewall_path(vmid), rules, parents=True, reason="restore guest")


def _digest(file: GuestFile) -> str:
    return hashlib.sha256(file.config.to_bytes()).hexdigest()


async def revert_firewall(context: OperationContext, arguments: Mapping[str, str]) -> None:
    """Put back the previous rules, unless the restored config was written after all."""
    vmid = Vmid(int(arguments["vmid"]))
    with suppress(NotFound):
        file = await context.inventory.find_current(vmid)
        # A failed live restore has written the previous config again.
        if str(file.version) != arguments["version"] and _digest(file) != arguments.get("digest"):
            return
        if rules := arguments["rules"]:
            await context.store.write(firewall_path(vmid), rules.encode("latin-1"), reason="undo restore")
        else:
            await context.store.delete(firewall_path(vmid), reason="undo restore")


async def _replace(
    context: OperationContext,
    handle: TaskHandle,
    old: GuestFile,
    config: GuestConfig,
    plan: RestorePlan,
    *,
    stored: GuestFile,
) -> None:
    """Switch from the `stored` config to the restored one, and free the disks of `old` that the backup replaces."""
    blocks = (old.config, *old.config.sections)
    attached = set(own_disks(old, config).values())
    replaced = replaced_volumes(plan, old) - attached
    kept = {volid for block in blocks for volid in own_disks(old, block).values()} - replaced
    for index, volid in enumerate(sorted(kept - attached)):
        handle.log(f"keeping {volid} as unused{index}")
        config = config.set(f"unused{index}", volid)
    await irreversibly(context.rewrite(stored, config, reason="restore guest"))
    handle.commit()
    obsolete = {Volid(block["vmstate"]) for block in blocks if is_owned(Volid(block.get("vmstate", "")), old.vmid)}
    obsolete |= {volid for volid in own_disks(old, old.config, cdroms=True).values() if "cloudinit" in volid}
    storages = await context.storages()
    for volid in sorted(replaced | obsolete | kept):
        try:
            if volid in replaced:
                await free_or_warn(context, handle, volid, to_trash=True)
            elif volid in obsolete:
                await free_if_unreferenced(context, volid)
            else:
                for name in set(await storages.list_snapshots(volid)) & set(old.config.snapshots):
                    await storages.delete_snapshot(volid, name)
        except KvorumError as error:
            handle.warn(f"cannot clean up {volid}: {error.message}")
