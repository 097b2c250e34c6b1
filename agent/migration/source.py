"""The source side of a migration. See `target` for the other side.

A guest runs only on the node that owns its config. The config moves in one conditional write, after the source process
can no longer run and the target holds a complete, paused copy. A failure or cancellation before then leaves the guest
running here. After that, recovery only rolls forward (`agent.migration.state_machine`).
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import Protocol

import msgspec

from agent.guests.context import OperationContext
from agent.guests.disk_config import used_disks
from agent.guests.disk_operations import grow_for_mirror
from agent.guests.inventory import GuestFile, GuestKind, guest_path
from agent.guests.migration_lock import arrived, is_arrived, pending, released, require_marks
from agent.guests.power import check_lease, start_now
from agent.guests.volume_writers import require_sole_writer
from agent.host.netfilter import Connection
from agent.hypervisors.driver import RunState
from agent.replication.migration import ReplicatedMove
from agent.replication.scheduler import Scheduler
from agent.storage.volume_stream import Chunk, CopyPass, CopyResult
from agent.tasks import TaskHandle
from kvorum.config import GuestConfig
from kvorum.errors import (
    PASSING,
    AlreadyExists,
    CommandFailed,
    Fenced,
    KvorumError,
    NoQuorum,
    NotFound,
    OutcomeUnknown,
    Refused,
    StaleVersion,
    Timeout,
    Unreachable,
)
from kvorum.ids import NodeName, Vmid, Volid

from .bitmaps import Bitmaps
from .connections import ConnectionSender
from .cpu import CpuSource
from .nics import require_nic_support
from .preflight import MigrationMode, MigrationPlan, MigrationSpec
from .records import MigrationRecords, OutgoingMigration
from .settings import MigrationSettings
from .slots import MigrationSlots
from .state_machine import MOVE_LIMIT_S, CopyState
from .volumes import MigrationDiskSpec, VolumeSender, describe_volumes, require_basic_volumes

log = logging.getLogger(__name__)

RETRY_S = 1.0
FINISH_LIMIT_S = 60.0
# Shorter than the undo timeout, to leave time for resuming the guest afterwards.
ABORT_LIMIT_S = 45.0


@dataclass(frozen=True, slots=True)
class PreparedTarget:
    """The target's response to a prepare request.

    `config` uses the target's volume names. `has_marks` means that the target checks the migration mark before
    resuming.
    """

    migration_id: str
    address: str = ""
    memory_port: int = 0
    disk_port: int = 0
    config: str = ""
    has_marks: bool = False
    # The target supports streamed volumes, storage maps and migration networks.
    has_volumes: bool = False
    # The format of each allocated volume, by source volume ID.
    formats: Mapping[str, str] = field(default_factory=dict)
    # By config key: a <disk> element with the type, format and source of the allocated volume.
    disk_xml: Mapping[str, str] = field(default_factory=dict)
    # The size of each allocated volume of a running VM, by source volume ID.
    sizes: Mapping[str, int] = field(default_factory=dict)
    # The volumes that QEMU mirrors to read as zeros wherever nothing is written.
    is_zeroed: bool = False
    # The target keeps snapshot sizes, nested subvolumes and all attributes, and describes each copy.
    checks_copies: bool = False

    @property
    def has_nic_hook(self) -> bool:
        """The target's agent attaches NICs. That came in the same release as streamed volumes."""
        return self.has_volumes

    @property
    def has_open_vswitch(self) -> bool:
        """The target's agent can attach NICs to Open vSwitch. That came in the same release as checked copies."""
        return self.checks_copies


@dataclass(frozen=True, slots=True)
class FinishResult:
    # Time since the guest was resumed; 0 if unknown.
    running_s: float = 0.0
    # The target has the config and the volumes, but its copy exited before the migration finished.
    is_stopped: bool = False


class TargetAgent(CpuSource, Protocol):
    """A client for the target node's agent. Every method raises Unreachable if the agent does not respond."""

    async def prepare(
        self,
        vmid: Vmid,
        config: str,
        disks: Sequence[MigrationDiskSpec],
        domain_xml: str,
        *,
        kind: GuestKind,
        network: str = "",
    ) -> PreparedTarget: ...
    async def check(self, vmid: Vmid, disks: Sequence[MigrationDiskSpec], network: str) -> bool:
        """Run the checks of `prepare` without allocating anything, and return `checks_copies`."""

    async def send_volume(
        self, migration_id: str, volid: Volid, chunks: AsyncIterator[Chunk], step: CopyPass
    ) -> CopyResult | None: ...
    async def send_connections(self, migration_id: str, connections: Sequence[Connection]) -> None: ...
    async def send_back(self, vmid: Vmid, node: NodeName, storage_map: str) -> None:
        """Migrate a stopped guest from the target to `node` and wait for the result."""

    async def finish(
        self, migration_id: str, *, config_version: int = 0, bitmaps: Bitmaps | None = None
    ) -> FinishResult:
        """Resume the migrated guest.

        `config_version` declares that the migration has ended the source process, and lets the target move the config.
        Raises NotFound if the target has no complete copy, and Refused if it has one but does not own the config.
        """

    async def abort(self, migration_id: str) -> None: ...
    async def start(self, vmid: Vmid) -> None:
        """Start the guest on the target and wait for the result."""


class MigrationTransport(Protocol):
    """The interface to the hypervisor's live migration (agent.migration.libvirt_job)."""

    async def domain_xml(self, vmid: Vmid) -> str: ...
    def log_position(self, vmid: Vmid) -> int | None: ...
    def has_migrated(self, vmid: Vmid, position: int | None) -> bool:
        """Return whether a migration has ended the guest's process since `log_position` returned `position`."""

    async def has_job(self, vmid: Vmid) -> bool:
        """Return whether the hypervisor is still working on an outgoing migration of the guest."""

    async def abort_job(self, vmid: Vmid) -> None:
        """Ask the hypervisor to end an outgoing migration, unless its result is already decided."""

    def connected(self, target: NodeName, prepared: PreparedTarget) -> AbstractAsyncContextManager["TransferSession"]:
        """Keep the tunnel and disk relay to the target open for the duration of the context."""


class TransferSession(Protocol):
    async def carry(
        self,
        file: GuestFile,
        copied: Sequence[str],
        shared: Sequence[str],
        paths: Mapping[str, Path],
        *,
        settings: MigrationSettings,
        progress: Callable[[float, str], None],
    ) -> None:
        """Transfer the guest and return once it is paused on the target, even after a late cancellation.

        The source process may still exist then, but will never run again. Disks are identified by config key. On
        failure the guest is resumed here before raising, except after Unreachable or Timeout, when its state is unknown.
        """

    async def wait_for_exit(self) -> None:
        """Wait, with a time limit, until the hypervisor has terminated the source process."""

    def bitmaps(self) -> Bitmaps | None:
        """Return the guest's dirty bitmaps as of the end of the transfer: None if it has none, empty if they are lost."""

    def paused_at(self, vmid: Vmid) -> float | None:
        """Return the monotonic time at which the guest was paused for the transfer."""


@dataclass(kw_only=True)
class SourceContext:
    """Dependencies and state of the migration source."""

    host: OperationContext
    records: MigrationRecords
    mover: MigrationTransport
    target: Callable[[NodeName], TargetAgent]
    # Resumes a local VM that a failed migration left paused.
    resume: Callable[[Vmid], Awaitable[None]]
    # IDs of outgoing migrations with an active task. Recovery handles the rest.
    busy: set[str] = field(default_factory=set)
    retry_s: float = RETRY_S
    slots: MigrationSlots = field(default_factory=MigrationSlots)
    replication: Scheduler | None = None


async def unlock(context: OperationContext, file: GuestFile) -> None:
    """Remove the migration lock from the latest version of the config, unless the file has moved."""
    try:
        found = await context.inventory.at(file.path, linearizable=True)
    except NotFound:
        return
    if released(found.config) != found.config:
        await context.change(found, released, reason="migration ended")


async def move_live(
    context: SourceContext,
    handle: TaskHandle,
    file: GuestFile,
    plan: MigrationPlan,
    *,
    spec: MigrationSpec,
    settings: MigrationSettings,
    replica: ReplicatedMove | None = None,
) -> None:
    await require_sole_writer(context.host, file)
    target = context.target(spec.target)
    offers, prepared, departure = await prepare_target(context, handle, file, plan, spec)
    departure = msgspec.structs.replace(departure, log_position=context.mover.log_position(file.vmid))
    context.busy.add(departure.migration_id)
    try:
        handle.undo(lambda: roll_back_migration(context, target, departure, locked_file=file))
        require_marks(file.vmid, spec.target, has_marks=prepared.has_marks)
        await require_support(context.host, spec, offers, prepared)
        require_nic_support(
            file, spec.target, has_hook=prepared.has_nic_hook, has_open_vswitch=prepared.has_open_vswitch
        )
        if spec.network and not prepared.has_volumes:
            handle.warn(f"{spec.target} runs an older version, so the cluster network is used")
        context.records.save(departure)
        _require_same_efi_size(offers, prepared)
        sizes = await _send_volumes(context, handle, offers, spec, prepared)
        file = await _match_sizes(context.host, handle, file, offers, sizes)
        ports = ", ".join(str(port) for port in (prepared.memory_port, prepared.disk_port) if port)
        handle.log(f"{spec.target} is listening on {prepared.address}, port {ports}")
        file = await _mark_pending(context.host, file, departure.migration_id)
        connections = ConnectionSender(
            handle,
            file,
            lambda new: target.send_connections(departure.migration_id, new),
            is_wanted=spec.with_connections,
        )
        await connections.send()
        async with context.mover.connected(spec.target, prepared) as carrier, contextlib.AsyncExitStack() as stack:
            await _transfer(
                context, carrier, handle, file, plan=plan, settings=settings, prepared=prepared, departure=departure
            )
            # In the background, because the guest is paused now.
            sending = asyncio.create_task(connections.send())
            stack.callback(sending.cancel)
            if replica is not None:
                await carrier.wait_for_exit()
                await _complete_replica(context, handle, file, departure, replica)
            # Switch over before closing the tunnel, which may fail or be slow.
            is_untracked = carrier.bitmaps() == {}
            result = await _switch_over(context, carrier, handle, file, departure)
            if is_untracked:
                handle.log(
                    "the record of the guest's writes could not be read in time; its next backup reads everything"
                )
            if (paused_at := carrier.paused_at(file.vmid)) is not None and not result.is_stopped:
                pause_ms = (time.monotonic() - result.running_s - paused_at) * 1000
                handle.log(f"the guest was paused for {'' if result.running_s else 'at most '}{pause_ms:.0f} ms")
            context.records.save(msgspec.structs.replace(departure, has_left=True))
            await sending
            with contextlib.suppress(KvorumError):
                # The target committed the move. This node's replica must have it before the task ends.
                await context.host.inventory.find_current(file.vmid)
            await carrier.wait_for_exit()
        await clean_up_source(context, departure, log_line=handle.log)
    finally:
        context.busy.discard(departure.migration_id)
    if result.is_stopped:
        raise CommandFailed(f"guest {file.vmid} moved to {spec.target} but stopped there", remedy="start it")
    handle.progress(1.0, f"guest {file.vmid} runs on {spec.target}")


async def _complete_replica(
    context: SourceContext, handle: TaskHandle, file: GuestFile, departure: OutgoingMigration, replica: ReplicatedMove
) -> None:
    """Send the last disk changes while the VM is paused on the target. If that fails, boot it here from its disks."""
    try:
        await replica.send_final(departure.migration_id)
    except (KvorumError, OSError) as error:
        await roll_back_migration(context, context.target(NodeName(departure.target)), departure, locked_file=file)
        await start_now(context.host, handle, await context.host.own(file.vmid))
        raise CommandFailed(
            f"cannot send the last disk changes, so guest {file.vmid} restarts on {file.node}: {error}"
        ) from error


async def _mark_pending(context: OperationContext, file: GuestFile, migration_id: str) -> GuestFile:
    """Write the pending mark. Raises Refused if the guest has changed owner since `file` was read."""
    marked = await context.change(file, lambda config: pending(config, migration_id), reason="migration prepared")
    if marked.generation != file.generation:
        raise Refused(f"guest {file.vmid} moved to another node and back during the migration")
    return marked


async def _switch_over(
    context: SourceContext, carrier: TransferSession, handle: TaskHandle, file: GuestFile, departure: OutgoingMigration
) -> FinishResult:
    """Ask the target to move the config and resume the guest. If it cannot, move the config from this node."""
    target = context.target(NodeName(departure.target))
    try:
        return await target.finish(departure.migration_id, config_version=file.version, bitmaps=carrier.bitmaps())
    except NotFound as error:
        # Recovery cleans up on the node that does not own the config.
        raise CommandFailed(f"guest {file.vmid} stopped during the migration: {error.message}") from error
    except Fenced:
        raise
    except KvorumError as error:
        log.info("migration %s: the target did not move the config: %s", departure.migration_id, error)
    await carrier.wait_for_exit()
    await hand_over(context, handle, file, departure, target)
    try:
        return await finish_on_target(context, handle, departure, target)
    except NotFound as error:
        # A power cut on the target can take its record of the switch-over. Recovery cleans up here.
        raise CommandFailed(
            f"guest {file.vmid} moved to {departure.target} but stopped there", remedy="start it"
        ) from error


async def prepare_target(
    context: SourceContext,
    handle: TaskHandle,
    file: GuestFile,
    plan: MigrationPlan,
    spec: MigrationSpec,
) -> tuple[list[MigrationDiskSpec], PreparedTarget, OutgoingMigration]:
    """Have the target check the guest and allocate its volumes. Returns them, the response and an unsaved record."""
    offers = await describe_volumes(file, plan, spec, await context.host.storages())
    handle.progress(0.0, f"prepare {spec.target}")
    xml = await context.mover.domain_xml(file.vmid) if plan.mode is MigrationMode.live else ""
    target = context.target(spec.target)
    preparing = asyncio.ensure_future(
        target.prepare(file.vmid, file.text, offers, xml, kind=file.kind, network=spec.network)
    )
    try:
        prepared = await asyncio.shield(preparing)
    except asyncio.CancelledError:
        handle.undo(lambda: _abort_when_prepared(target, preparing))
        raise
    departure = OutgoingMigration(
        migration_id=prepared.migration_id,
        vmid=file.vmid,
        kind=file.kind,
        target=spec.target,
        copied=[offer.volid for offer in offers],
        is_offline=not xml,
    )
    return offers, prepared, departure


async def _abort_when_prepared(target: TargetAgent, preparing: "asyncio.Future[PreparedTarget]") -> None:
    """Free what the target allocates for a cancelled migration. If it is slow, its recovery does that later."""
    with contextlib.suppress(KvorumError, TimeoutError):
        if migration_id := (await asyncio.wait_for(preparing, ABORT_LIMIT_S / 3)).migration_id:
            await asyncio.wait_for(target.abort(migration_id), ABORT_LIMIT_S / 3)


async def require_support(
    context: OperationContext, spec: MigrationSpec, offers: Sequence[MigrationDiskSpec], prepared: PreparedTarget
) -> None:
    """Raise Refused if the target is too old for part of the request, which it has then ignored."""
    if not prepared.has_volumes and (spec.storage_map or any(one.is_streamed or one.has_snapshots for one in offers)):
        raise Refused(f"{spec.target} runs a version that cannot receive these volumes", remedy="upgrade it first")
    if not prepared.checks_copies:
        await require_basic_volumes(await context.storages(), offers, spec.target)


def _require_same_efi_size(offers: Sequence[MigrationDiskSpec], prepared: PreparedTarget) -> None:
    for offer in offers:
        if offer.key == "efidisk0" and prepared.sizes.get(offer.volid, 0) > offer.size_bytes:
            raise Refused(
                f"efidisk0 would grow on storage '{offer.storage}', which is not possible while the VM runs",
                remedy="shut the VM down first",
            )


async def _match_sizes(
    context: OperationContext,
    handle: TaskHandle,
    file: GuestFile,
    offers: Sequence[MigrationDiskSpec],
    sizes: Mapping[str, int],
) -> GuestFile:
    """Grow the disks whose size the target has rounded up, because QEMU copies only between equal sizes."""
    for offer in offers:
        if not offer.is_streamed and sizes.get(offer.volid, 0) > offer.size_bytes:
            file = await grow_for_mirror(context, handle, file, offer.key, sizes[offer.volid])
    return file


async def _send_volumes(
    context: SourceContext,
    handle: TaskHandle,
    offers: Sequence[MigrationDiskSpec],
    spec: MigrationSpec,
    prepared: PreparedTarget,
) -> dict[str, int]:
    """Send what QEMU does not: a running VM's other volumes, and the snapshots of its disks. Return the target's sizes."""
    sizes = dict(prepared.sizes)
    for offer in offers:
        if offer.needs_stream(is_live=True):
            sender = volume_sender(context, handle, offer, spec, prepared)
            if not offer.is_sent_by_qemu(is_live=True):
                await sender.finish()
            elif size := await sender.prepare_mirror():
                sizes[offer.volid] = size
    return sizes


def volume_sender(
    context: SourceContext, handle: TaskHandle, offer: MigrationDiskSpec, spec: MigrationSpec, prepared: PreparedTarget
) -> VolumeSender:
    transmit = partial(context.target(spec.target).send_volume, prepared.migration_id, offer.volid)
    return VolumeSender(
        context.host,
        handle,
        offer,
        prepared.formats[offer.volid],
        transmit,
        spec.bandwidth_limit,
        prepared.checks_copies,
    )


async def _transfer(
    context: SourceContext,
    carrier: TransferSession,
    handle: TaskHandle,
    file: GuestFile,
    *,
    plan: MigrationPlan,
    settings: MigrationSettings,
    prepared: PreparedTarget,
    departure: OutgoingMigration,
) -> None:
    """Transfer the guest, then make the task uncancellable. Raises if the transfer is not known to be complete."""
    storages = await context.host.storages()
    there = {disk.key: disk for disk in used_disks(GuestConfig.parse(prepared.config), file.kind)}
    paths = {
        disk.key: storages.path(volid)
        for disk in plan.copied
        if (volid := there[disk.key].volid) is not None and volid != disk.volid and disk.key not in prepared.disk_xml
    }
    try:
        await carrier.carry(
            file,
            [disk.key for disk in plan.copied],
            [disk.key for disk in plan.shared],
            paths,
            settings=settings,
            # The last 5% covers moving the config and resuming the guest.
            progress=lambda fraction, phase: handle.progress(fraction * 0.95, phase),
        )
    except (Unreachable, Timeout) as error:
        match await _transfer_result(context, file, context.target(NodeName(departure.target)), departure):
            case TransferResult.stays:
                raise
            case TransferResult.ended:
                raise CommandFailed(f"guest {file.vmid} stopped during the migration: {error.message}") from error
            case TransferResult.unknown:
                handle.commit()
                raise OutcomeUnknown(
                    f"the migration result for guest {file.vmid} is not known yet: {error.message}",
                    remedy="no action is needed: recovery continues automatically once both nodes can communicate",
                ) from error
            case TransferResult.arrived:
                handle.log(f"transfer completed despite an error: {error.message}")
    # Do not await between the end of the transfer and this line: it is too late to accept a cancellation.
    handle.commit()


class TransferResult(StrEnum):
    stays = "stays"
    arrived = "arrived"
    # On neither node: the guest powered off or crashed during the transfer.
    ended = "ended"
    unknown = "unknown"


async def _transfer_result(
    context: SourceContext, file: GuestFile, target: TargetAgent, departure: OutgoingMigration
) -> TransferResult:
    """Determine where the guest is after an ambiguous failure by checking both nodes."""
    try:
        if (await context.host.observe(file)).state is not RunState.stopped:
            return TransferResult.stays
    except KvorumError:
        return TransferResult.unknown
    context.records.save(msgspec.structs.replace(departure, has_ended=True))
    match await probe_target(target, departure.migration_id):
        case CopyState.paused | CopyState.running:
            return TransferResult.arrived
        case CopyState.gone:
            return TransferResult.ended
        case _:
            return TransferResult.unknown


async def probe_target(target: TargetAgent, migration_id: str) -> CopyState:
    """Probe the state of the target's copy with `finish`, which resumes it only if the target owns the config."""
    try:
        await target.finish(migration_id)
        return CopyState.running
    except NotFound:
        return CopyState.gone
    except Refused:
        return CopyState.paused
    except KvorumError:
        return CopyState.unknown


async def roll_back_migration(
    context: SourceContext, target: TargetAgent, departure: OutgoingMigration, *, locked_file: GuestFile | None = None
) -> None:
    """Roll back an incomplete migration: clean up the target and resume the guest here.

    An unreachable target keeps a copy that cannot run, and removes it once it sees that the lock is gone.
    `locked_file` is unlocked before the record is removed, so that recovery takes over if the store is unavailable.
    """
    try:
        async with asyncio.timeout(ABORT_LIMIT_S):
            await target.abort(departure.migration_id)
    except (KvorumError, TimeoutError) as error:
        log.warning("migration %s: cannot abort on the target: %s", departure.migration_id, error)
    await resume_on_source(context, Vmid(departure.vmid), GuestKind(departure.kind))
    if locked_file is not None:
        await unlock(context.host, locked_file)
    context.records.remove(departure)


async def resume_on_source(context: SourceContext, vmid: Vmid, kind: GuestKind) -> None:
    """Resume a guest left paused by a failed migration. Raises if this node does not own it or HA forbids it."""
    if (await context.host.drivers[kind].observe(vmid)).state is RunState.paused:
        file = await context.host.without_mark(await context.host.own(vmid))
        await check_lease(context.host, file)
        await context.resume(vmid)


async def hand_over(
    context: SourceContext,
    handle: TaskHandle | None,
    file: GuestFile,
    departure: OutgoingMigration,
    target: TargetAgent,
) -> None:
    """Transfer ownership of the config to the target. Raises Refused if another node took over the guest."""
    if handle is not None:
        handle.progress(0.96, f"move {file.path} to {departure.target}")
    try:
        await move_config(context, file, NodeName(departure.target), migration_id=departure.migration_id)
    except Refused:
        # Another node owns the guest, so destroy both the local copy (if any) and the target's.
        await context.host.drivers[file.kind].stop(file.vmid)
        with contextlib.suppress(KvorumError):
            await target.abort(departure.migration_id)
        context.records.remove(departure)
        raise
    except BaseException:
        context.records.save(msgspec.structs.replace(departure, has_ended=True))
        raise
    context.records.save(msgspec.structs.replace(departure, has_left=True))


async def move_config(
    context: SourceContext, file: GuestFile, target: NodeName, *, migration_id: str = "", limit_s: float = MOVE_LIMIT_S
) -> None:
    """Move the config to the target in one conditional write, retrying transient errors. Idempotent.

    With `migration_id`, the migration mark is written first, so that the target recognises its copy even if HA moves
    the file.

    Raises Refused if the config was deleted or a third node has owned it, since the guest may have run there. Raises
    transient errors such as NoQuorum after `limit_s`.
    """
    host, generation = context.host, file.generation
    deadline = asyncio.get_running_loop().time() + limit_s
    while True:
        try:
            if migration_id and not is_arrived(file.config, migration_id):
                file = await host.rewrite(file, arrived(file.config, migration_id), reason=f"arrived at {target}")
            await host.store.move(
                file.path, guest_path(target, file.kind, file.vmid), expected_version=file.version, reason="migrate"
            )
            return
        except (StaleVersion, NotFound, AlreadyExists):
            problem: KvorumError | None = None
        except PASSING as error:
            problem = error
        if problem is None:
            try:
                found = await host.inventory.find_current(file.vmid)
            except NotFound:
                raise Refused(f"the config file of guest {file.vmid} was deleted during the migration") from None
            except PASSING as error:
                problem = error
            else:
                if found.node == target:
                    return
                if found.node != file.node:
                    raise Refused(f"guest {file.vmid} was taken over by {found.node} during the migration")
                if found.generation != generation:
                    raise Refused(f"guest {file.vmid} moved to another node and back during the migration")
                file = found
                continue
        if asyncio.get_running_loop().time() > deadline:
            raise problem
        await asyncio.sleep(context.retry_s)


async def finish_on_target(
    context: SourceContext, handle: TaskHandle, departure: OutgoingMigration, target: TargetAgent
) -> FinishResult:
    """Ask the target to resume the guest. If the request is lost, the target's own recovery resumes it."""
    handle.progress(0.98, f"resume on {departure.target}")
    deadline = asyncio.get_running_loop().time() + FINISH_LIMIT_S
    while True:
        try:
            return await target.finish(departure.migration_id)
        except (Unreachable, Timeout, NoQuorum):
            if asyncio.get_running_loop().time() > deadline:
                raise
        await asyncio.sleep(context.retry_s)


async def clean_up_source(
    context: SourceContext, departure: OutgoingMigration, *, log_line: Callable[[str], None]
) -> None:
    """Remove the guest's local volumes and files once it runs on the target.

    Recovery tries again after a transient error. Any other failure only wastes disk space.
    """
    vmid, kind = Vmid(departure.vmid), GuestKind(departure.kind)
    driver = context.host.drivers[kind]
    try:
        if (await driver.observe(vmid)).state is not RunState.stopped:
            await driver.stop(vmid)
        storages = await context.host.storages()
        for volid in departure.copied:
            try:
                await storages.free(Volid(volid))
            except PASSING:
                raise
            except KvorumError as error:
                log_line(f"keeping {volid} on {context.host.node()}: {error.message}")
        await driver.forget(vmid)
    except PASSING as error:
        log_line(f"the cleanup of guest {vmid} on {context.host.node()} will be retried: {error.message}")
        return
    except KvorumError as error:
        log_line(f"cannot clean up guest {vmid} on {context.host.node()}: {error.message}")
    context.records.remove(departure)
