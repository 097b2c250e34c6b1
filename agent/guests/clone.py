"""Full and linked clones of a guest or of one of its snapshots."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass

from agent.host.commands import run
from agent.hypervisors.capabilities import BlockJobs
from agent.hypervisors.driver import Guest, RunState
from agent.hypervisors.kvm.domain_disks import target_names
from agent.hypervisors.lxc.identity import IdMap, host_ids
from agent.hypervisors.lxc.setup.credentials import reset_identity
from agent.hypervisors.lxc.setup.tree import RootTree
from agent.storage import Storages, transfer
from agent.storage.filesystem import mounted
from agent.storage.sources import local_path
from agent.store import edit as store_edit
from agent.tasks import TaskHandle, UndoStep
from agent.tasks.queue import TASK_QUEUE_TIMEOUT_S
from agent.tasks.queue_state import AccessMode
from kvorum.config import GuestConfig
from kvorum.config.options import is_enabled
from kvorum.config.snapshots import require_complete, saved_settings
from kvorum.errors import InvalidInput, NotFound, Refused
from kvorum.ids import Vmid, Volid, parse_volid

from .context import OperationContext, resolve_data
from .datacenter import load_defaults
from .defaults import with_new_identity
from .disk_config import Disk, is_common_content, size_of, used_disks
from .inventory import GuestFile, GuestKind
from .quiesce import paused, release_after_crash
from .rate_limits import copy_limit
from .reservation import Reservation
from .schema import check_config
from .volume_activation import activate_disk
from .volume_allocation import allocate, clone_volume, content_of, copy_volume, make_volumes, plan_volumes

REMOVE_CLONED_FIREWALL = "remove-cloned-firewall"


@dataclass(frozen=True, slots=True)
class CloneSpec:
    """`full` None means linked for a template and full otherwise. Empty `storage` and `format` keep the source's."""

    vmid: Vmid
    full: bool | None = None
    snapshot: str = ""
    storage: str = ""
    format: str = ""
    name: str = ""
    description: str = ""
    bytes_per_s: int = 0


@dataclass(frozen=True, slots=True)
class ClonePlan:
    # The clone's settings, still with the source's disks and identity.
    config: GuestConfig
    linked: tuple[Disk, ...]
    copied: tuple[Disk, ...]
    # Allocation requests for cloud-init drives, by key.
    generated: dict[str, str]
    # The storages that receive volumes.
    storages: frozenset[str]


def plan_clone(file: GuestFile, spec: CloneSpec, storages: Storages) -> ClonePlan:
    """Validate a clone request and decide what happens to each disk. Does no I/O."""
    file.require_valid()
    is_template = is_enabled(file.config, "template")
    is_full = not is_template if spec.full is None else spec.full
    if not is_full and not is_template:
        raise Refused(f"a linked clone needs a template, and guest {file.vmid} is not one", remedy="make a full clone")
    if not is_full and (spec.storage or spec.format):
        field = "storage" if spec.storage else "format"
        raise InvalidInput(f"a linked clone cannot change the {field}", field=field, remedy="make a full clone")
    source = require_complete(file.config, spec.snapshot) if spec.snapshot else file.config
    config = saved_settings(source).without("template")
    check_config({"description": spec.description}, file.kind)
    config = config.with_description(spec.description or file.config.description)
    if file.kind is GuestKind.vm:
        config = config.set("name", spec.name or f"Copy-of-VM-{config.get('name', file.vmid)}")
    elif spec.name:
        config = config.set("hostname", spec.name)
    check_config({"name" if file.kind is GuestKind.vm else "hostname": spec.name} if spec.name else {}, file.kind)
    linked, copied, generated, targets = [], [], {}, set()
    for disk in used_disks(config, file.kind):
        if disk.is_path and file.kind is GuestKind.vm and not disk.is_cdrom:
            raise Refused(f"{disk.key}: host disk {disk.volume} cannot be cloned", remedy="detach it first")
        if disk.volid is None or is_common_content(disk.volid):
            continue
        storage = spec.storage or parse_volid(disk.volid)[0]
        storages.require_usable(storage)
        targets.add(storage)
        if disk.is_cdrom and "cloudinit" in disk.volid:
            generated[disk.key] = disk.at(f"{storage}:cloudinit").render(size=None)
        elif (
            not is_full
            and disk.key not in ("efidisk0", "tpmstate0")
            and storages.can_clone(disk.volid, content_of(file.kind))
        ):
            linked.append(disk)
        else:
            copied.append(disk)
    return ClonePlan(config, tuple(linked), tuple(copied), generated, frozenset(targets))


async def check_copies(file: GuestFile, spec: CloneSpec, plan: ClonePlan, storages: Storages) -> None:
    """Raise Refused if the copy of one of a container's volumes would be incomplete."""
    for disk in plan.copied if file.kind is GuestKind.container else ():
        volid = Volid(disk.volume)
        storage = spec.storage or parse_volid(volid)[0]
        image_format = spec.format or storages.pick_format(storage, content_of(file.kind), storages.format(volid))
        await transfer.check_copy(storages, volid, spec.snapshot, storage, image_format)


async def clone_guest(
    context: OperationContext,
    handle: TaskHandle,
    spec: CloneSpec,
    new: Reservation,
    authorize: Callable[[ClonePlan], Awaitable[None]] | None = None,
) -> None:
    """Clone a guest on this node. `authorize` checks the caller's permissions against the final plan."""
    async with context.queue.queue_slot(new.vmid, "create", timeout_s=TASK_QUEUE_TIMEOUT_S):
        await new.write(handle, GuestConfig())
        # Only a template can be read by several clones at once: other sources may need pausing or a block job.
        use = AccessMode.read if is_enabled((await context.own(spec.vmid)).config, "template") else AccessMode.alter
        async with context.queue.queue_slot(spec.vmid, "clone", use=use, timeout_s=TASK_QUEUE_TIMEOUT_S):
            file, storages = await context.own_unlocked(spec.vmid, handle), await context.storages()
            plan = plan_clone(file, spec, storages)
            if authorize is not None:
                await authorize(plan)
            await check_copies(file, spec, plan, storages)
            new_bytes = sum(size_of(disk) or 0 for disk in (*plan.linked, *plan.copied))
            await context.quotas.reserve_config(handle, new.vmid, plan.config, new_bytes)
            volumes = {
                disk.key: await clone_volume(context, handle, Volid(disk.volume), new.vmid) for disk in plan.linked
            }
            volumes |= await _Copy(context, handle, file, spec, new.vmid, storages).run(plan.copied)
        prefix = (await load_defaults(context.store)).mac_prefix
        config = with_new_identity(plan.config, file.kind, random=random.SystemRandom(), mac_prefix=prefix)
        for disk in (*plan.linked, *plan.copied):
            config = config.set(disk.key, disk.at(volumes[disk.key]).render(format=None))
        made = await make_volumes(context, handle, new.vmid, file.kind, plan_volumes(plan.generated, file.kind))
        for key, value in (plan.generated | made).items():
            config = config.set(key, value)
        for disk in used_disks(config, file.kind):
            if disk.is_path and not disk.is_cdrom:
                handle.warn(f"{disk.key}: the clone shares {disk.volume} with guest {file.vmid}")
        if "rootfs" in volumes and config.get("ostype") != "unmanaged":
            async with mounted(storages, volumes["rootfs"]) as root:
                await asyncio.to_thread(reset_identity, RootTree(root, *host_ids(config, IdMap())))
        has_rules = await _copy_firewall(context, handle, file.vmid, new.vmid)
        await new.complete(handle, config, has_own_rules=has_rules)


async def _copy_firewall(context: OperationContext, handle: TaskHandle, source: Vmid, target: Vmid) -> bool:
    content, version = await store_edit.load(context.store, f"firewall/{source}.fw", linearizable=True)
    if version:
        step = UndoStep(kind=REMOVE_CLONED_FIREWALL, arguments={"vmid": str(target)})
        handle.undo(lambda: remove_cloned_firewall(context, step.arguments), step)
        await context.store.write(f"firewall/{target}.fw", content, reason=f"clone guest {source}")
    return bool(version)


async def remove_cloned_firewall(context: OperationContext, arguments: Mapping[str, str]) -> None:
    """Remove the firewall rules of a clone that was not completed."""
    with suppress(NotFound):
        file = await context.own(Vmid(int(arguments["vmid"])))
        if file.config.get("lock") == "create":
            await context.store.delete(f"firewall/{file.vmid}.fw", reason="undo clone guest")


@dataclass(frozen=True, slots=True)
class _Copy:
    host: OperationContext
    handle: TaskHandle
    file: GuestFile
    spec: CloneSpec
    new_vmid: Vmid
    storages: Storages

    async def run(self, disks: Sequence[Disk]) -> dict[str, Volid]:
        """Copy disks as of one point in time, and return the new volumes by key."""
        if self.spec.snapshot or (await self.host.observe(self.file)).state is RunState.stopped:
            return await self._copy(disks)
        guest, driver = resolve_data(self.file, self.storages), self.host.drivers[self.file.kind]
        if not isinstance(driver, BlockJobs):
            self.handle.log(f"guest {self.file.vmid} is paused while its disks are copied")
            async with paused(self.host, self.handle, self.file, guest):
                return await self._copy(disks)
        drives = target_names(guest.config)
        mirrored = await self._mirror(driver, guest, [disk for disk in disks if disk.key in drives])
        return mirrored | {
            disk.key: await self._copy_state(Volid(disk.volume)) for disk in disks if disk.key not in drives
        }

    async def _copy_state(self, source: Volid) -> Volid:
        """Copy a running VM's raw EFI or TPM volume, which cannot be mirrored and is locked against qemu-img."""
        storages, storage = self.storages, self.spec.storage or parse_volid(source)[0]
        target = await allocate(
            self.host,
            self.handle,
            self.new_vmid,
            storage=storage,
            size_bytes=await storages.size(source),
            image_format="raw",
            kind=self.file.kind,
        )
        async with storages.opened(source, local=True) as old, storages.opened(target, local=True) as new:
            await run(
                ["dd", f"if={local_path(old)}", f"of={local_path(new)}", "bs=4M", "conv=notrunc,fsync"], timeout_s=120
            )
        return target

    async def _copy(self, disks: Sequence[Disk]) -> dict[str, Volid]:
        return {
            disk.key: await copy_volume(
                self.host,
                self.handle,
                Volid(disk.volume),
                self.new_vmid,
                kind=self.file.kind,
                storage=self.spec.storage,
                image_format=self._format(disk),
                snapshot=self.spec.snapshot,
                size_bytes=size_of(disk) or 0,
                bytes_per_s=await self._rate([disk]),
            )
            for disk in disks
        }

    async def _mirror(self, driver: BlockJobs, guest: Guest, disks: Sequence[Disk]) -> dict[str, Volid]:
        volumes, targets = {}, {}
        async with AsyncExitStack() as stack:
            for disk in disks:
                source = Volid(disk.volume)
                storage = self.spec.storage or parse_volid(source)[0]
                volumes[disk.key] = volid = await allocate(
                    self.host,
                    self.handle,
                    self.new_vmid,
                    storage=storage,
                    size_bytes=await self.storages.size(source),
                    image_format=self.spec.format
                    or self.storages.pick_format(storage, "images", self.storages.format(source)),
                    kind=self.file.kind,
                )
                stack.push_async_callback(self.storages.deactivate, volid)
                targets[disk.key] = await activate_disk(Disk(disk.key, volid, {}), self.file.kind, self.storages)
            if targets:
                # An undo step runs before the earlier ones, so QEMU has closed the targets when they are freed.
                await release_after_crash(self.host, self.handle, self.file, "abort-jobs")
                self.handle.progress(0.0, "copy the disks of the running VM")
                await driver.mirror_disks(
                    guest, targets, switch=False, progress=self.handle.progress, bytes_per_s=await self._rate(disks)
                )
        return volumes

    async def _rate(self, disks: Sequence[Disk]) -> int:
        storages = [self.spec.storage, *(parse_volid(disk.volume)[0] for disk in disks)]
        return await copy_limit(self.host, "clone", storages, self.spec.bytes_per_s)

    def _format(self, disk: Disk) -> str:
        return "raw" if disk.key in ("efidisk0", "tpmstate0") else self.spec.format
