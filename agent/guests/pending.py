"""Application of pending changes: live where the driver can, otherwise at the next start."""

from collections.abc import Collection
from contextlib import AsyncExitStack
from dataclasses import replace

from agent.hypervisors.capabilities import Hotplug
from agent.hypervisors.kvm.driver import KvmDriver
from agent.tasks import TaskHandle
from kvorum.config import options
from kvorum.config.pending import Changes, pending_changes, with_applied
from kvorum.errors import InvalidInput, KvorumError, Refused

from . import usb
from .context import OperationContext, resolve
from .hardware_check import hardware_obstacles
from .inventory import GuestFile
from .unused import own_disks, track_unused
from .volume_access import free_if_unreferenced
from .volume_activation import activate_guest
from .volume_writers import sole_writer


async def apply_pending(context: OperationContext, handle: TaskHandle, file: GuestFile) -> GuestFile:
    """Apply a stopped guest's pending changes, unless it will resume from RAM that was saved without them."""
    changes = pending_changes(file.config)
    if not changes or "vmstate" in file.config:
        return file
    handle.log(f"applying pending changes: {', '.join(changes)}")
    # A conditional write, so that the start continues with the config and owner that it has checked.
    written = await context.rewrite(
        file, track_unused(file, with_applied(file.config, changes)), reason="apply pending changes"
    )
    await free_dropped_drives(context, file, written)
    return written


async def hotplug(context: OperationContext, handle: TaskHandle, file: GuestFile, keys: Collection[str]) -> GuestFile:
    """Apply the pending changes of `keys` to a running guest. Raises Refused if any fails; those stay pending.

    A change stays pending until the driver has applied it, so after a crash it is safe to request again.
    """
    driver, failures = context.drivers[file.kind], []
    for key, value in pending_changes(file.config).items():
        if key not in keys:
            continue
        option, is_applied = options.find(file.kind, key), False
        if isinstance(driver, Hotplug) and option is not None and option.change != "restart":
            changed = replace(file, text=with_applied(file.config, {key: value}).render())
            async with AsyncExitStack() as until_recorded:
                try:
                    await until_recorded.enter_async_context(sole_writer(context, changed, [key]))
                    storages = await context.storages()
                    old, new = resolve(file, storages), await activate_guest(changed, storages)
                    if option.change == "usb" and isinstance(driver, KvmDriver):
                        is_applied = await usb.apply_live(context, driver, old, new, key)
                    else:
                        is_applied = await driver.apply_live(old, new, key)
                except InvalidInput as error:
                    # It may be valid together with another pending change, such as more `vcpus` with more `cores`.
                    handle.log(f"{key} cannot change live: {error.message}")
                except KvorumError as error:
                    failures.append(f"{key}: {error.message}")
                if is_applied:
                    file = await _record(context, file, {key: value})
        handle.log(f"{key}: {'applied to the running guest' if is_applied else 'pending until the next start'}")
    for obstacle in await hardware_obstacles(context, file) if pending_changes(file.config) else ():
        handle.warn(f"the guest will not start with its pending changes: {obstacle}")
    if failures:
        remedy = "the change is pending: repeat it, revert it, or reboot the guest"
        raise Refused(f"cannot change running guest {file.vmid}: {'; '.join(failures)}", remedy=remedy)
    return file


async def free_dropped_drives(context: OperationContext, before: GuestFile, after: GuestFile) -> None:
    """Free the cloud-init drives that a change removed. Their content is generated, so they do not become unused."""
    for block in (before.config, *before.config.sections):
        for volid in own_disks(before, block, cdroms=True).values():
            if volid not in after.text and "-cloudinit" in volid:
                await free_if_unreferenced(context, volid)


async def _record(context: OperationContext, file: GuestFile, changes: Changes) -> GuestFile:
    written = await context.change(
        file, lambda config: track_unused(file, with_applied(config, changes)), reason="apply pending changes"
    )
    await free_dropped_drives(context, file, written)
    return written
