"""Runs a VM from an incremental backup before its disks are restored.

Each disk is a qcow2 file in scratch space that reads from the backup and keeps the VM's writes. Meanwhile the new volume
is filled as in any restore. QEMU then copies only those writes into it and switches over.
"""

import secrets
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from agent.background import uninterrupted
from agent.guests.context import OperationContext, resolve_data
from agent.guests.disk_config import UNFINISHED_KEY, parse_disk
from agent.guests.disk_move import with_unused
from agent.guests.disk_operations import block_jobs
from agent.guests.inventory import GuestFile, GuestKind
from agent.guests.liveness import Exit, Process, find_process
from agent.guests.power import start_now
from agent.guests.unused import own_disks
from agent.guests.volume_activation import activate_disk, deactivate_guest
from agent.host import qemu_user
from agent.host.commands import run as run_command
from agent.hypervisors.kvm.nbd import SOCKETS
from agent.storage import images
from agent.store.ha_resources import IGNORED
from agent.tasks import UndoStep, fail, warn
from agent.tasks.outage import retrying
from kvorum.config import GuestConfig
from kvorum.config.options import is_enabled
from kvorum.errors import KvorumError, NotFound, Refused, TaskFailed, Unsupported
from kvorum.ids import Vmid

from .archives import Contents
from .fill import Filler, Target
from .guest_config import FIRMWARE_KEYS, NewDisk, RestorePlan
from .incremental.tree import Tree
from .servers import Server

ABANDON = "backup-abandon-live-restore"
_LOCK = "create"
# Giving up would lose the VM's writes.
_QUEUE_S = 86_400.0


def is_instant(new: NewDisk) -> bool:
    """Return whether QEMU can switch a disk to another volume. The others are restored before the start."""
    return new.disk.key not in FIRMWARE_KEYS and not any(
        is_enabled(new.disk.properties, one) for one in ("ro", "snapshot")
    )


async def require_possible(context: OperationContext, contents: Contents, plan: RestorePlan, vmid: Vmid) -> None:
    if contents.tree is None or plan.kind is not GuestKind.vm:
        raise Unsupported("live restore needs an incremental backup of a VM on a restic storage", remedy="use 'start'")
    if is_enabled(plan.config, "template"):
        raise Refused("the backup is of a template, which cannot start", remedy="restore it without 'live-restore'")
    if (await context.ha_resources()).states.get(f"vm:{vmid}", IGNORED) != IGNORED:
        raise Refused(f"guest {vmid} is managed by HA", remedy="set its HA state to 'ignored' for the restore")


async def _overlays(
    stack: AsyncExitStack, tree: Tree, sizes: Mapping[str, tuple[str, int]]
) -> tuple[Server, dict[str, Path]]:
    """Create an overlay for each key, from its device name and size. They work until the stack is closed."""
    qemu_user.make_socket_directory(SOCKETS)
    socket = SOCKETS / f"restore-{secrets.token_hex(8)}.nbd"
    server = await stack.enter_async_context(tree.images(socket, qemu_user.ids()[0]))
    paths = {key: tree.space.path / f"{key}.qcow2" for key in sizes}
    for key, (device, size) in sizes.items():
        paths[key].touch(0o600)
        backing = ["-F", "raw", "-b", f"nbd+unix:///{device}?socket={socket}"]
        await run_command(["qemu-img", "create", "-q", "-f", "qcow2", *backing, paths[key], str(size)], timeout_s=600)
    return server, paths


async def attach_overlays(
    stack: AsyncExitStack, tree: Tree, plan: RestorePlan, config: GuestConfig
) -> tuple[GuestConfig, RestorePlan]:
    """Return a config whose disks are overlays, for a VM that is thrown away, and the plan for its other disks.

    Closing the stack raises CommandFailed if a read from the backup has failed.
    """
    instant = [one for one in plan.disks if is_instant(one)]
    server, paths = await _overlays(stack, tree, {one.disk.key: (one.device, one.size_bytes) for one in instant})
    stack.callback(server.check)
    for disk in (one.disk for one in instant):
        config = config.set(disk.key, disk.at(str(paths[disk.key])).render(format=None))
    tree.space.handle.log("the copy runs from the backup")
    return config, replace(plan, disks=tuple(one for one in plan.disks if one not in instant))


@dataclass(frozen=True, slots=True)
class Outcome:
    config: GuestConfig
    process: Process
    how: Exit | None

    def report(self) -> None:
        """Tell the task if the VM is no longer running. Its disks are complete in any case."""
        if self.how:
            text = f"{self.process.describe(self.how)}; its disks are restored and have its writes"
            (warn if self.how in (Exit.requested, Exit.powered_off) else fail)(text)


async def run(
    context: OperationContext,
    slot: AsyncExitStack,
    source: Filler,
    targets: Sequence[Target],
    *,
    stored: GuestFile,
    config: GuestConfig,
) -> Outcome:
    """Start the VM with `config`, which names the empty `targets`, and fill them. The caller writes the final config.

    `slot` holds the guest's queue slot, and is released meanwhile. On failure, the task's undo puts back `stored`.
    """
    tree, handle, storages, vmid = source.contents.tree, source.space.handle, source.storages, stored.vmid
    assert tree is not None
    source.space.require_space()
    async with AsyncExitStack() as stack:
        sizes = {one.key: (one.disk.device, await storages.size(one.volid)) for one in targets}
        server, overlays = await _overlays(stack, tree, sizes)
        arguments = {"vmid": str(vmid), "config": stored.config.to_bytes().decode("latin-1"), "volid": targets[0].volid}
        handle.undo(lambda: abandon(context, arguments), UndoStep(kind=ABANDON, arguments=arguments))
        context.backing_up.add(vmid)
        stack.callback(context.backing_up.discard, vmid)
        interim = _with_old_volumes(stored, config).set("lock", _LOCK).set(UNFINISHED_KEY, "1")
        file = await context.without_quota_limits().rewrite(stored, interim, reason="begin live restore")
        await start_now(context, handle, file, overlays=overlays)
        if (process := await find_process(context, file)) is None:
            raise TaskFailed(f"guest {vmid} did not start")
        try:
            await slot.aclose()
            await server.guard(source.space.guard_space(source.fill(targets, config)))
            # A restore that cannot be recorded would count as incomplete.
            await server.guard(source.space.guard_space(retrying(handle.log, context.inventory.catch_up)))
            await slot.enter_async_context(context.queue.queue_slot(vmid, "finish live restore", timeout_s=_QUEUE_S))
            how = await server.guard(_switch(process, source, targets, overlays))
        except BaseException as error:
            await uninterrupted(lambda: context.drivers[GuestKind.vm].stop(vmid))
            lost = f"guest {vmid} was stopped, and what it wrote since its start is lost; the backup is unchanged"
            if isinstance(error, KvorumError):
                raise TaskFailed(f"{error.message}; {lost}", remedy=error.remedy) from error
            handle.warn(lost)
            raise
        # The volumes are complete and in use, and the stored config names them. Nothing may undo that any more.
        handle.commit()
        await retrying(
            handle.log,
            lambda: context.change(file, lambda one: one.without(UNFINISHED_KEY), reason="finish live restore"),
        )
        handle.log(f"the disks are restored; if this task fails now, only 'kvorum vm unlock {vmid}' is missing")
    final = (await context.own(vmid)).config
    return Outcome(final.without("lock", *(f"unused{n}" for n in interim.numbered("unused"))), process, how)


def _with_old_volumes(stored: GuestFile, config: GuestConfig) -> GuestConfig:
    """Keep the replaced guest's volumes referenced, so that they do not look like orphans."""
    blocks = (stored.config, *stored.config.sections)
    volids = {volid for block in blocks for volid in own_disks(stored, block).values()}
    for volid in sorted(volids - set(own_disks(stored, config).values())):
        config = with_unused(config, volid)
    return config


async def _switch(
    process: Process, source: Filler, targets: Sequence[Target], overlays: Mapping[str, Path]
) -> Exit | None:
    """Move the VM's writes into the filled volumes, and return how the VM ended if it has."""
    context, file, storages, handle = process.host, process.file, source.storages, source.space.handle
    handle.progress(0.0, "copy the guest's writes")
    if (how := await process.exit()) is None:
        disks = (parse_disk(one.key, file.config[one.key]) for one in targets)
        volumes = {disk.key: await activate_disk(disk, file.kind, storages) for disk in disks}
        try:
            await block_jobs(context, file).mirror_disks(
                resolve_data(file, storages), volumes, switch=True, progress=handle.progress, is_shallow=True
            )
            return None
        except KvorumError:
            if (how := await process.exit(wait_s=1.0)) is None:
                raise
    for one in targets:
        async with storages.opened(one.volid) as volume:
            await images.commit(overlays[one.key], volume, storages.format(one.volid))
    return how


async def abandon(context: OperationContext, arguments: Mapping[str, str]) -> None:
    """Stop the VM of an unfinished live restore, and put back the config from before."""
    vmid = Vmid(int(arguments["vmid"]))
    with suppress(NotFound):
        async with context.queue.queue_slot(vmid, "undo live restore"):
            file = await context.own(vmid)
            if file.config.get("lock") == _LOCK and arguments["volid"] in own_disks(file, file.config).values():
                await context.drivers[file.kind].stop(vmid)
                await deactivate_guest(file, await context.storages())
                previous = GuestConfig.parse(arguments["config"].encode("latin-1"))
                await context.without_quota_limits().rewrite(file, previous, reason="undo live restore")
