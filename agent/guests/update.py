"""Updates to a guest's settings. On a running guest, each change is applied live or left pending."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace

from agent.background import irreversibly
from agent.hypervisors.driver import RunState
from agent.hypervisors.kvm.domain_disks import STATE_VOLUME
from agent.hypervisors.kvm.settings import can_hotplug
from agent.tasks import TaskHandle, notice
from agent.tasks.queue_state import AccessMode
from kvorum.config import GuestConfig, options
from kvorum.config.guest import UNUSED_KEY
from kvorum.config.limits import check_config_size
from kvorum.config.pending import Changes, effective, pending_changes, with_applied, with_pending
from kvorum.errors import ConfigError, InvalidInput, Refused, StaleVersion
from kvorum.ids import Vmid, Volid

from . import cloudinit_drive
from .boot_order import extended_order
from .context import OperationContext
from .datacenter import load_defaults
from .disk_config import is_disk_key, is_owned, parse_disk
from .hardware_check import hardware_obstacles
from .inventory import GuestFile
from .normal_form import normalised, with_volume_sizes
from .pending import free_dropped_drives, hotplug
from .preflight import check_resources
from .schema import check_config
from .templates import check_template_change, convert_disks, require_no_clones
from .unused import own_disks, track_unused
from .vm_start import SUSPENDED, without_saved_state
from .volume_access import free_or_warn
from .volume_allocation import VolumeSpec, disk_bytes, make_volumes, plan_volumes
from .volume_writers import describe_rivals

# Default queue timeout. It is short because the caller waits synchronously.
QUEUE_TIMEOUT_S = 15.0


@dataclass(frozen=True, slots=True)
class UpdatePlan:
    """A validated update. `changes` omits the volumes to allocate. `freed` lists those whose `unusedN` is deleted."""

    file: GuestFile
    changes: Changes
    revert: Sequence[str]
    volume_specs: tuple[VolumeSpec, ...]
    freed: tuple[Volid, ...]
    warnings: list[str]
    # Settings that have no effect, or that were invalid before.
    notices: Sequence[str] = ()

    @property
    def config(self) -> GuestConfig:
        """The config of a stopped guest after the update, without the volumes to allocate."""
        return self.applied({})

    def applied(self, allocated: Mapping[str, str], *, defer: bool = False) -> GuestConfig:
        """Return the new config. With `defer`, changes that involve the hypervisor go to `[PENDING]`."""
        config, direct = self.file.config, {}
        pending = {key: value for key, value in pending_changes(config).items() if key not in self.revert}
        for key, value in {**self.changes, **allocated}.items():
            option = options.find(self.file.kind, key)
            if defer and option is not None and option.change != "immediate" and value != config.get(key):
                pending[key] = value
            else:
                direct[key] = value
        replaced = [volid for key, volid in own_disks(self.file, config).items() if direct.get(key)]
        return track_unused(self.file, with_applied(with_pending(config, pending), direct), replaced)


def plan_update(
    file: GuestFile, settings: Mapping[str, str], delete_keys: Sequence[str], revert: Sequence[str] = ()
) -> UpdatePlan:
    """Validate and plan a config update without side effects.

    As in Proxmox VE, removing a disk keeps its volume as `unusedN`, and deleting that entry frees the volume.
    Deleting `vmstate` discards the memory of a VM that is suspended to disk.
    """
    notices = check_config(settings, file.kind, file.config)
    is_discarding = "vmstate" in delete_keys and "vmstate" in file.config
    for key in (*delete_keys, *revert):
        if key == "vmstate" and is_discarding:
            continue
        # A misspelt key that is in the file can be removed.
        if options.find(file.kind, key) or key not in effective(file.config):
            options.check_key(file.kind, key)
        if key in settings or (key in delete_keys and key in revert):
            raise InvalidInput(f"{key} cannot be set and deleted or reverted in the same request", field=key)
    changes: dict[str, str | None] = {**dict.fromkeys(delete_keys), **settings}
    if "boot" not in (*changes, *revert) and (order := extended_order(effective(file.config), settings)):
        changes["boot"] = order
    volume_specs = plan_volumes(settings, file.kind)
    for spec in volume_specs:
        del changes[spec.disk.key]
    disks = own_disks(file, file.config)
    freed = tuple(disks[key] for key in delete_keys if key in disks and UNUSED_KEY.fullmatch(key))
    if is_discarding:
        changes |= dict.fromkeys(file.config.keys() - without_saved_state(file.config).keys())
        state = Volid(file.config["vmstate"])
        freed += (state,) if STATE_VOLUME.search(state) and is_owned(state, file.vmid) else ()
    return UpdatePlan(file, changes, revert, volume_specs, freed, [], notices)


def _check_disk_change(file: GuestFile, key: str, value: str | None) -> None:
    try:
        old = parse_disk(key, file.config[key])
        is_removed = not old.is_cdrom and (value is None or parse_disk(key, value).volume != old.volume)
    except ConfigError:
        is_removed = True
    if is_removed and options.is_enabled(file.config, "protection"):
        raise Refused(f"cannot remove {key}: guest {file.vmid} is protected", remedy="set protection=0 first")
    if is_removed and UNUSED_KEY.fullmatch(key):
        # The invalid line may be the one that sets `protection`.
        file.require_valid()


def _check_privilege_change(file: GuestFile, changes: Changes) -> None:
    """Refuse to switch `unprivileged`, since the owners of the container's files would stay as they are."""
    if "unprivileged" not in changes:
        return
    wanted = options.is_enabled({"unprivileged": changes["unprivileged"] or "0"}, "unprivileged")
    if wanted != options.is_enabled(file.config, "unprivileged"):
        raise Refused(
            f"cannot change 'unprivileged' of container {file.vmid}: its files would have the wrong owners",
            remedy=f"back it up, and restore it with unprivileged={int(wanted)}",
            details={"field": "unprivileged"},
        )


async def check_update(
    context: OperationContext,
    file: GuestFile,
    settings: Mapping[str, str],
    delete_keys: Sequence[str],
    revert: Sequence[str],
) -> UpdatePlan:
    """Plan an update and check it against this node."""
    settings = normalised(settings, file.kind, file.config, (await load_defaults(context.store)).tag_rules)
    settings = await with_volume_sizes(await context.storages(), settings, file.kind, file.config)
    plan = plan_update(file, settings, delete_keys, revert)
    for key in (*settings, *delete_keys):
        if is_disk_key(key, file.kind) and key in file.config:
            _check_disk_change(file, key, settings.get(key))
    _check_privilege_change(file, plan.changes)
    check_config_size(plan.config, file.config)
    changed = {key: value for key, value in settings.items() if file.config.get(key) != value}
    plan.warnings.extend(await check_resources(context, file.kind, changed))
    if disks := [key for key in changed if is_disk_key(key, file.kind)]:
        plan.warnings.extend(await describe_rivals(context, replace(file, text=plan.config.render()), disks))
    if "template" in plan.changes:
        await check_template_change(context, file, is_template=options.is_enabled(settings, "template"))
    for volid in plan.freed:
        await require_no_clones(context, volid)
    await context.quotas.check_config(file, plan.config, disk_bytes(plan.volume_specs))
    return plan


async def update_guest(
    context: OperationContext,
    handle: TaskHandle,
    vmid: Vmid,
    settings: Mapping[str, str],
    delete_keys: Sequence[str],
    *,
    revert: Sequence[str] = (),
    erase: bool = False,
    expected_version: int = 0,
    queue_s: float = QUEUE_TIMEOUT_S,
    authorize: Callable[[GuestFile], Awaitable[None]] | None = None,
) -> GuestFile:
    """Update a guest's settings and return its new config file. Raises StaleVersion on a concurrent change.

    With `erase`, deleted disks are freed instead of being kept as unused. `authorize` checks the caller's permissions
    against the config that the update replaces.
    """
    async with context.queue.queue_slot(vmid, "update", use=AccessMode.configure, timeout_s=queue_s):
        file = await context.own_unlocked(vmid, allow=SUSPENDED if "vmstate" in delete_keys else None)
        if expected_version and file.version != expected_version:
            raise StaleVersion(
                f"guest {vmid} has changed: version {file.version}, expected {expected_version}", remedy="read it again"
            )
        if authorize is not None:
            await authorize(file)
        settings = await cloudinit_drive.with_hashed_password(settings, file.config)
        plan = await check_update(context, file, settings, delete_keys, revert)
        for warning in plan.warnings:
            handle.warn(warning)
        for text in plan.notices:
            notice(text, handle)
        allocated = await make_volumes(context, handle, vmid, file.kind, plan.volume_specs)
        is_running = (await context.observe(file)).state is not RunState.stopped
        will_resume = "vmstate" in file.config and "vmstate" not in delete_keys
        config = plan.applied(allocated, defer=is_running or will_resume)
        written = await irreversibly(context.rewrite(file, config, reason="update guest"))
        handle.commit()
        await _free(context, handle, plan.freed)
        await free_dropped_drives(context, file, written)
        if is_running:
            written = await hotplug(context, handle, written, {*settings, *delete_keys})
            if can_hotplug(written.config, "cloudinit") and any(map(cloudinit_drive.SETTING.fullmatch, plan.changes)):
                await cloudinit_drive.regenerate_now(context, handle, written)
        elif options.is_enabled(settings, "template"):
            written = await convert_disks(context, handle, written)
        elif any((option := options.find(file.kind, key)) and option.change != "immediate" for key in plan.changes):
            # Like Proxmox VE, accept valid values that conflict, since the next change may resolve that.
            for obstacle in await hardware_obstacles(context, written):
                handle.warn(f"the guest will not start: {obstacle}")
        if erase:
            deleted = [volid for key, volid in own_disks(file, file.config).items() if key in delete_keys]
            written = await _erase(context, handle, written, deleted)
        return written


async def _erase(context: OperationContext, handle: TaskHandle, file: GuestFile, volumes: Sequence[Volid]) -> GuestFile:
    for key, volid in own_disks(file, file.config).items():
        if volid in volumes and not UNUSED_KEY.fullmatch(key):
            handle.warn(f"{volid} was not erased: it is still attached as {key}")
        elif volid in volumes:
            plan = await check_update(context, file, {}, [key], ())
            file = await context.rewrite(file, plan.config, reason="erase disk")
            await _free(context, handle, plan.freed)
    return file


async def _free(context: OperationContext, handle: TaskHandle, volumes: Sequence[Volid]) -> None:
    for volid in volumes:
        await free_or_warn(context, handle, volid, to_trash=not STATE_VOLUME.search(volid))
