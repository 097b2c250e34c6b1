"""Suspend to disk: save a VM's memory in a volume and stop it. The next start resumes it."""

import secrets
from collections.abc import Mapping
from contextlib import suppress

from agent.background import irreversibly
from agent.hypervisors.capabilities import LiveSnapshots
from agent.hypervisors.driver import RunState
from agent.storage.sources import local_path
from agent.tasks import TaskHandle, UndoStep, rolling_back
from agent.tasks.queue import TASK_QUEUE_TIMEOUT_S
from kvorum.errors import InvalidInput, NotFound, Refused, Unsupported
from kvorum.ids import Vmid, parse_vmid, parse_volid

from .context import OperationContext, Storages, resolve_data
from .inventory import GuestFile, GuestKind
from .vm_start import SUSPENDED
from .volume_activation import deactivate_guest
from .volume_allocation import allocate

SETTLE_HIBERNATION = "settle-hibernation"
# A VM with much memory is slow to exit.
_STOP_GRACE_S = 30.0


def state_storage(file: GuestFile, storages: Storages) -> str:
    """Return the storage for a VM's memory if the caller names none: `vmstatestorage`, or that of its first disk."""
    disks = (
        parse_volid(one.volid)[0] for one in resolve_data(file, storages).volumes if one.volid and not one.read_only
    )
    if storage := file.config.get("vmstatestorage") or next(disks, ""):
        return storage
    raise InvalidInput(
        f"guest {file.vmid} has no disk to store its memory with", field="storage", remedy="name a storage"
    )


async def hibernate(context: OperationContext, handle: TaskHandle, vmid: Vmid, storage: str = "") -> None:
    async with context.queue.queue_slot(vmid, "suspend", timeout_s=TASK_QUEUE_TIMEOUT_S), rolling_back(handle):
        file = await context.own_unlocked(vmid, handle)
        driver, storages, state = (
            context.drivers[file.kind],
            await context.storages(),
            (await context.observe(file)).state,
        )
        if not isinstance(driver, LiveSnapshots):
            raise Unsupported("only VMs can be suspended to disk")
        if state is RunState.stopped:
            raise Refused(f"guest {vmid} is not running")
        if await context.is_ha_managed(file):
            raise Refused(f"HA would restart {file.sid} immediately", remedy="set its HA state to ignored first")
        guest = resolve_data(file, storages)
        storage = storage or state_storage(file, storages)
        name = storages.volume_name(storage, vmid, f"state-suspend-{secrets.token_hex(4)}", "raw")
        size = driver.memory_state_bytes(guest)
        volid = await allocate(
            context, handle, vmid, storage=storage, size_bytes=size, image_format="raw", kind=file.kind, name=name
        )
        arguments = {"vmid": str(vmid), "state": state.value}
        handle.undo(lambda: settle(context, arguments), UndoStep(kind=SETTLE_HIBERNATION, arguments=arguments))
        await driver.pause(vmid)
        async with storages.opened(volid, local=True) as source:
            await driver.save_memory(
                guest, local_path(source), progress=lambda done: handle.progress(done, "save memory")
            )
        await irreversibly(_record_and_stop(context, file, volid), grace_s=_STOP_GRACE_S)
        handle.commit()
        await deactivate_guest(file, storages)
        handle.log(f"guest {vmid} is suspended to {volid}")


async def _record_and_stop(context: OperationContext, file: GuestFile, volid: str) -> None:
    await context.change(file, lambda old: old.set("vmstate", volid).set("lock", SUSPENDED), reason="suspend to disk")
    await context.drivers[file.kind].stop(file.vmid)


async def settle(context: OperationContext, arguments: Mapping[str, str]) -> None:
    """Finish an interrupted suspension if the config already names the saved memory, or else resume the VM."""
    vmid, driver = parse_vmid(arguments["vmid"]), context.drivers[GuestKind.vm]
    with suppress(NotFound):
        if (await driver.observe(vmid)).state is not RunState.paused:
            return
        if "vmstate" in (await context.own(vmid)).config:
            await driver.stop(vmid)
        elif arguments["state"] == RunState.running:
            await driver.resume(vmid)
