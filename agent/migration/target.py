"""The target side of a migration. See `source` for the other side.

An incoming guest stays paused until a quorum confirms that this node owns its config. The copy is discarded if the
source aborts (removes its lock) or another node takes over the guest.
"""

import asyncio
import contextlib
import logging
import time
import uuid
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from dataclasses import dataclass, field, replace
from functools import partial

import msgspec

from agent.guests.context import OperationContext
from agent.guests.inventory import GuestFile, GuestKind, guest_path
from agent.guests.migration_lock import is_arrived, is_pending, require_marks
from agent.guests.power import check_lease
from agent.guests.volume_activation import activate_guest
from agent.hypervisors.capabilities import DirtyBitmaps
from agent.hypervisors.driver import Guest, RunState
from agent.migration.ports import PortPool, ports_in_use
from agent.storage.users import VolumeInUse
from kvorum.config import GuestConfig
from kvorum.errors import Fenced, KvorumError, NoQuorum, NotFound, Refused, Timeout, Unreachable
from kvorum.ids import NodeName, Vmid, Volid

from .bitmaps import Bitmaps, begin_recording, restore_bitmaps
from .incoming import address_in, allocate_copy, check_guest, disk_xml
from .nics import check_incoming
from .preflight import migrated_config
from .records import REPLICA, IncomingMigration, MigrationRecords
from .relays import remove_sockets
from .source import FinishResult, PreparedTarget
from .state_machine import CopyState
from .volumes import MigrationDiskSpec

log = logging.getLogger(__name__)

LEASE_WAIT_S = 15.0
ABORT_QUEUE_S = 45.0
_LEASE_POLL_S = 0.2


@dataclass(kw_only=True)
class TargetContext:
    """Dependencies and state of the migration target.

    `serve_relays(arrival)` is a context manager that runs the memory and disk relays for a migration with local disks.
    """

    host: OperationContext
    records: MigrationRecords
    # Returns the address at which the given node reaches this one.
    address: Callable[[NodeName], str]
    serve_relays: Callable[[IncomingMigration], AbstractAsyncContextManager[None]]
    prepare_driver: Callable[[Guest], Awaitable[None]]
    resume: Callable[[Vmid], Awaitable[None]]
    # Returns False while a paused copy is still being transferred.
    is_whole: Callable[[Vmid], Awaitable[bool]]
    connect_nics: Callable[[GuestFile], Awaitable[None]]
    # Returns once the incoming VM's process and tap devices exist.
    wait_for_process: Callable[[Vmid], Awaitable[None]]
    listening: Callable[[], frozenset[int]] = ports_in_use
    monotonic: Callable[[], float] = time.monotonic
    wall: Callable[[], float] = time.time
    ports: PortPool = field(default_factory=PortPool)
    # Open resources by migration ID.
    open: dict[str, AsyncExitStack] = field(default_factory=dict)
    # Number of open tunnels by migration ID. A transfer may be in progress while any is open.
    tunnels: dict[str, int] = field(default_factory=dict)

    # IDs of migrations whose NICs were connected during the transfer.
    connected: set[str] = field(default_factory=set)

    def hold_ports(self, owner: str, count: int) -> tuple[int, ...]:
        self.ports, hold = self.ports.hold(owner, count, now=self.monotonic(), taken=self.listening())
        return hold.ports

    def renew_ports(self) -> None:
        for owner in self.open:
            with contextlib.suppress(NotFound):
                self.ports = self.ports.renew(owner, now=self.monotonic())


@dataclass(frozen=True, slots=True)
class IncomingGuest:
    """The source's description of a guest to migrate.

    Without `is_live`, the target receives only volumes. `has_marks` means that the source writes
    migration marks.
    """

    vmid: Vmid
    kind: GuestKind
    source: NodeName
    config: str
    disks: tuple[MigrationDiskSpec, ...] = ()
    is_live: bool = True
    has_marks: bool = False
    network: str = ""
    domain_xml: str = ""


async def prepare(context: TargetContext, guest: IncomingGuest) -> PreparedTarget:
    """Check that the guest can run on this node and allocate its ports and volumes. Raises if a check fails."""
    host = context.host
    async with host.queue.queue_slot(guest.vmid, f"migration from {guest.source}", timeout_s=10):
        file = await host.inventory.find_current(guest.vmid)
        if any(one.vmid == guest.vmid and one.copied for one in context.records.departures()):
            raise Refused(f"{host.node()} is still cleaning up after guest {guest.vmid}", remedy="try again")
        if file.node != guest.source:
            raise Refused(f"guest {guest.vmid} belongs to {file.node}, not to {guest.source}")
        if guest.is_live:
            require_marks(guest.vmid, guest.source, has_marks=guest.has_marks)
        await _abort_previous(context, guest.vmid)
        file = replace(file, text=guest.config)
        uses_replica = await check_guest(host, file, guest.disks)
        if guest.domain_xml:
            await check_incoming(file, guest.domain_xml, host.node())
        if not guest.is_live and not guest.disks:
            return PreparedTarget(migration_id="", has_volumes=True, checks_copies=True)
        if (await host.drivers[guest.kind].observe(guest.vmid)).state is not RunState.stopped:
            raise Refused(
                f"a guest with ID {guest.vmid} is already running on {host.node()}",
                remedy="stop it there first",
            )
        if guest.is_live:
            # Without a lease, the keeper kills the incoming process, which may by then be the only copy.
            await _wait_for_lease(host, file)
        return await _allocate_resources(context, file, guest, uses_replica=uses_replica)


async def _allocate_resources(
    context: TargetContext, file: GuestFile, guest: IncomingGuest, *, uses_replica: bool
) -> PreparedTarget:
    migration_id, storages = str(uuid.uuid4()), await context.host.storages()
    address = await address_in(guest.network) if guest.network and guest.is_live else context.address(guest.source)
    is_mirrored = any(not offer.is_streamed for offer in guest.disks)
    ports = context.hold_ports(migration_id, 2 if is_mirrored else 1) if guest.is_live else (0, 0)
    arrival = IncomingMigration(
        migration_id=migration_id,
        vmid=file.vmid,
        kind=file.kind,
        source=file.node,
        memory_port=ports[0],
        disk_port=ports[1] if is_mirrored else 0,
        started_s=context.wall(),
        is_offline=not guest.is_live,
        streamed={offer.volid: offer.format for offer in guest.disks if offer.needs_stream(is_live=guest.is_live)}
        | ({REPLICA: ""} if uses_replica and guest.is_live else {}),
        bases=[offer.volid for offer in guest.disks if offer.is_base],
        address=address,
        source_generation=file.generation,
    )
    context.open[migration_id] = AsyncExitStack()
    disks, sizes, is_zeroed = {}, {}, True
    try:
        context.records.save(arrival)
        for offer in guest.disks:
            volid = await allocate_copy(context.host, storages, file, offer)
            arrival = msgspec.structs.replace(arrival, renamed={**arrival.renamed, offer.volid: volid})
            context.records.save(arrival)
            is_zeroed = is_zeroed and (offer.is_streamed or await storages.is_zeroed(volid))
        config = migrated_config(file.config, file.kind, _renamed(arrival)).render()
        if guest.is_live:
            active = await activate_guest(replace(file, text=config), storages)
            copies = [one for one in active.volumes if one.volid in arrival.renamed.values()]
            disks = {one.key: disk_xml(one, active.config[one.key]) for one in copies}
            sizes = {old: await storages.size(Volid(new)) for old, new in arrival.renamed.items()}
            await context.prepare_driver(active)
            connecting = asyncio.ensure_future(_connect_early(context, migration_id, replace(file, text=config)))
            context.open[migration_id].callback(connecting.cancel)
        if arrival.disk_port:
            await context.open[migration_id].enter_async_context(context.serve_relays(arrival))
    except BaseException:
        await asyncio.shield(discard(context, arrival))
        raise
    formats = {old: str(storages.format(Volid(new))) for old, new in arrival.renamed.items()}
    return PreparedTarget(
        migration_id,
        address,
        arrival.memory_port,
        arrival.disk_port,
        config,
        has_marks=True,
        has_volumes=True,
        formats=formats,
        disk_xml=disks,
        sizes=sizes,
        is_zeroed=is_zeroed,
        checks_copies=True,
    )


async def _connect_early(context: TargetContext, migration_id: str, file: GuestFile) -> None:
    """Connect the NICs during the transfer, to keep that out of the pause. After a failure, `_resume` tries again."""
    await context.wait_for_process(file.vmid)
    try:
        await context.connect_nics(file)
        context.connected.add(migration_id)
    except (KvorumError, OSError) as error:
        log.info("guest %s: cannot connect its NICs yet: %s", file.vmid, error)


async def _abort_previous(context: TargetContext, vmid: Vmid) -> None:
    """Clean up after earlier attempts to migrate this guest to this node."""
    for arrival in context.records.arrivals():
        if arrival.vmid == vmid:
            await abort_locked(context, arrival.migration_id)


async def finish(
    context: TargetContext, migration_id: str, *, config_version: int = 0, bitmaps: Bitmaps | None = None
) -> FinishResult:
    """Resume the migrated guest once a quorum confirms that this node owns it. Idempotent.

    With `config_version`, move that version of the config here first. Raises NotFound if there is no complete copy or
    the guest has run elsewhere since, Refused if another node owns the config, and Fenced if HA does not allow the guest
    to run here.
    """
    arrival = context.records.arrival(migration_id)
    if arrival is None:
        raise NotFound(f"migration {migration_id} does not exist on this node")
    async with context.host.queue.queue_slot(Vmid(arrival.vmid), "migration completion"):
        # Recovery may have finished or discarded the migration while this call was queued.
        arrival = context.records.arrival(migration_id)
        if arrival is None:
            raise NotFound(f"migration {migration_id} was discarded on this node")
        restore = None
        if config_version and not arrival.is_finished and not arrival.is_offline:
            # The guest cannot have run here if the move below succeeds.
            restore = await _record_writes(context, Vmid(arrival.vmid), bitmaps) if bitmaps else None
            arrival = await switch_over(context, arrival, config_version)
        arrival = await finish_locked(context, arrival)
        if restore and not arrival.is_stopped:
            await restore()
    return FinishResult(max(0.0, context.wall() - arrival.resumed_s) if arrival.resumed_s else 0.0, arrival.is_stopped)


async def _record_writes(context: TargetContext, vmid: Vmid, bitmaps: Bitmaps) -> Callable[[], Awaitable[None]] | None:
    """Start recording a VM's writes, and return the step that adds the source's bitmaps once it runs."""
    driver, config = context.host.drivers[GuestKind.vm], (await context.host.inventory.find(vmid)).config
    if isinstance(driver, DirtyBitmaps) and await begin_recording(driver, vmid, config, bitmaps):
        return partial(restore_bitmaps, driver, vmid, config, bitmaps)
    return None


async def switch_over(context: TargetContext, arrival: IncomingMigration, config_version: int) -> IncomingMigration:
    """Move the config here and resume the guest, with one store commit. `finish_locked` does the rest.

    Call only after the migration has ended the source process, with a version of the config that has the pending mark.
    """
    host, vmid, kind = context.host, Vmid(arrival.vmid), GuestKind(arrival.kind)
    if arrival.streamed.keys() - set(arrival.received) or not await context.is_whole(vmid):
        raise NotFound(f"guest {vmid} has not arrived")
    # Saved first: after a crash, only this distinguishes the move below from an operator's or HA's.
    arrival = context.records.note_source_ended(arrival)
    old_path, new_path = guest_path(arrival.source, kind, vmid), guest_path(host.node(), kind, vmid)
    try:
        entry = await host.store.move(old_path, new_path, expected_version=config_version, reason="migrate")
    except NotFound:
        raise Refused(f"guest {vmid} has arrived, but its config has left {arrival.source}") from None
    if any(old != new for old, new in arrival.renamed.items()):
        # The config must name the new volumes before the guest writes to them, which takes a second commit.
        return arrival
    return await _resume(context, arrival, GuestFile(vmid, kind, host.node(), "", entry.version, entry.placement))


async def finish_locked(context: TargetContext, arrival: IncomingMigration) -> IncomingMigration:
    """Finish an incoming migration and return its final record. The caller must hold the guest's queue slot."""
    host, vmid = context.host, Vmid(arrival.vmid)
    if arrival.is_finished:
        return arrival
    look = await local_copy_state(context, arrival)
    missing = NotFound(f"guest {vmid} has not arrived")
    if look is CopyState.gone and not await has_exited(context, arrival):
        raise missing
    file = await host.inventory.find_current(vmid)
    if file.node != host.node():
        raise missing if look is CopyState.gone else Refused(f"guest {vmid} has arrived, but belongs to {file.node}")
    if not is_guest(arrival, file):
        raise NotFound(f"guest {vmid} was moved to {host.node()} outside this migration; the migrated copy is stale")
    if arrival.generation != file.generation:
        # Save the generation before removing the mark, since it identifies this copy from now on.
        arrival = msgspec.structs.replace(arrival, generation=file.generation)
        context.records.save(arrival)
    file = await adopt_volumes(context, arrival, file)
    if file.generation != arrival.generation:
        raise Refused(f"guest {vmid} changed owner while the migration was finishing")
    if look is CopyState.paused and not arrival.is_offline and not arrival.resumed_s:
        arrival = await _resume(context, arrival, file)
    await release(context, arrival)
    arrival = msgspec.structs.replace(arrival, is_finished=True, is_stopped=look is CopyState.gone)
    context.records.save(arrival)
    return arrival


async def _resume(context: TargetContext, arrival: IncomingMigration, file: GuestFile) -> IncomingMigration:
    """Resume the copy, and return its unsaved record. A quorum must have confirmed that this node owns `file`."""
    if arrival.migration_id not in context.connected:
        await context.connect_nics(await context.host.own(file.vmid))
    await _wait_for_lease(context.host, file)
    await context.resume(file.vmid)
    resumed = msgspec.structs.replace(arrival, resumed_s=context.wall())
    log.info("guest %s: resumed after migration from %s (generation %s)", file.vmid, arrival.source, file.generation)
    return resumed


async def adopt_volumes(context: TargetContext, arrival: IncomingMigration, file: GuestFile) -> GuestFile:
    """Point the config at this node's volumes and unlock it. The same write removes the mark, so it happens once."""

    def adopted(config: GuestConfig) -> GuestConfig:
        return migrated_config(config, file.kind, _renamed(arrival) if is_marked(arrival, config) else {})

    if adopted(file.config) == file.config:
        return file
    return await context.host.without_quota_limits().change(file, adopted, reason="migration ended")


def is_marked(arrival: IncomingMigration, config: GuestConfig) -> bool:
    """Return whether the config's mark identifies the migrated copy as the current one."""
    migration_id = arrival.migration_id
    return is_arrived(config, migration_id) or (arrival.has_source_ended and is_pending(config, migration_id))


def may_move(arrival: IncomingMigration, file: GuestFile) -> bool:
    """Return whether the source process has ended, and the guest has neither moved nor been started since."""
    is_unmoved = (file.node, file.generation) == (arrival.source, arrival.source_generation)
    return arrival.has_source_ended and is_unmoved and is_pending(file.config, arrival.migration_id)


def is_guest(arrival: IncomingMigration, file: GuestFile) -> bool:
    """Return whether the migrated copy is current, meaning that the guest has not run elsewhere since.

    Assumes that this node owns `file`.
    """
    return is_marked(arrival, file.config) or arrival.generation == file.generation


async def _wait_for_lease(context: OperationContext, file: GuestFile) -> None:
    """Wait until the local HA keeper's lease covers the guest. Raises Fenced if it does not in time."""
    deadline = asyncio.get_running_loop().time() + LEASE_WAIT_S
    while True:
        try:
            await check_lease(context, file)
            return
        except Fenced as error:
            if asyncio.get_running_loop().time() > deadline:
                raise Fenced(f"{context.node()} cannot run {file.sid}: {error.message}", remedy=error.remedy) from error
        await asyncio.sleep(_LEASE_POLL_S)


async def abort(context: TargetContext, migration_id: str) -> None:
    """Destroy the incoming copy and release its resources. Idempotent. Raises Refused if this node already owns the guest."""
    arrival = context.records.arrival(migration_id)
    if arrival is None:
        return
    async with context.host.queue.queue_slot(Vmid(arrival.vmid), "migration abort", timeout_s=ABORT_QUEUE_S):
        await abort_locked(context, migration_id)


async def abort_locked(context: TargetContext, migration_id: str) -> None:
    """Abort an incoming migration. The caller must hold the guest's queue slot."""
    arrival = context.records.arrival(migration_id)
    if arrival is None:
        return
    if arrival.is_finished:
        if (await context.host.inventory.find(Vmid(arrival.vmid))).node == context.host.node():
            raise Refused(f"the migration of guest {arrival.vmid} has already finished")
        context.records.remove(arrival)
        return
    try:
        file = await context.host.inventory.find_current(Vmid(arrival.vmid))
        if file.node == context.host.node():
            raise Refused(f"guest {arrival.vmid} belongs to this node now")
        if may_move(arrival, file):
            raise Refused(f"the config of guest {arrival.vmid} is moving to this node")
    except NotFound:
        pass  # the guest was deleted, so the copy is not needed
    except (NoQuorum, Unreachable, Timeout):
        if arrival.has_source_ended:
            raise
        # Safe without quorum: this node has not moved the config, and the source aborts only before doing so.
        log.info("migration %s: aborting without a quorum read", migration_id)
    await discard(context, arrival)


async def discard(context: TargetContext, arrival: IncomingMigration) -> None:
    """Remove a migration's copy, volumes and record. The caller must know that this node does not own the guest."""
    vmid = Vmid(arrival.vmid)
    driver = context.host.drivers[GuestKind(arrival.kind)]
    await release(context, arrival)
    if not arrival.is_offline:
        # This also ends the helper processes of a VM that never arrived.
        await driver.stop(vmid)
    storages = await context.host.storages()
    # If this node may have owned the guest, these volumes may hold its latest data, even if HA has since moved it on.
    for volid in () if arrival.generation or arrival.has_source_ended else arrival.renamed.values():
        with contextlib.suppress(NotFound, VolumeInUse):
            await storages.free(Volid(volid), needs_quorum=False)
    with contextlib.suppress(KvorumError):
        await driver.forget(vmid)
    context.records.remove(arrival)
    log.info("migration %s of guest %s: discarded on this node", arrival.migration_id, vmid)


async def release(context: TargetContext, arrival: IncomingMigration) -> None:
    """Release the migration's ports and sockets."""
    stack = context.open.pop(arrival.migration_id, None)
    if stack is not None:
        await stack.aclose()
    remove_sockets(arrival.migration_id)
    context.connected.discard(arrival.migration_id)
    context.ports = context.ports.release(arrival.migration_id)


async def local_copy_state(context: TargetContext, arrival: IncomingMigration) -> CopyState:
    """Return the state of the local copy. An incomplete copy counts as gone, since it exits with its tunnel."""
    if arrival.streamed.keys() - set(arrival.received):
        return CopyState.gone
    if arrival.is_offline:
        return CopyState.paused
    observed = await context.host.drivers[GuestKind(arrival.kind)].observe(Vmid(arrival.vmid))
    match observed.state:
        case RunState.stopped:
            return CopyState.gone
        case RunState.running:
            return CopyState.running
        case _:
            return CopyState.paused if await context.is_whole(Vmid(arrival.vmid)) else CopyState.gone


async def has_exited(context: TargetContext, arrival: IncomingMigration) -> bool:
    """Return whether a live migration has received its streamed volumes but has no process here."""
    if arrival.is_offline or arrival.streamed.keys() - set(arrival.received):
        return False
    return (await context.host.drivers[GuestKind(arrival.kind)].observe(Vmid(arrival.vmid))).state is RunState.stopped


def _renamed(arrival: IncomingMigration) -> dict[Volid, Volid]:
    return {Volid(old): Volid(new) for old, new in arrival.renamed.items()}
