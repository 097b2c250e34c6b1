"""The source node's client for the target's MigrationService, and the streams that carry libvirt traffic.

`agent.migration.source` decides the steps and their order.
"""

import asyncio
import contextlib
import os
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import grpc
import libvirt

from agent.guests.inventory import GuestFile, GuestKind
from agent.host.netfilter import Connection
from agent.hypervisors.capabilities import DirtyBitmaps
from agent.hypervisors.kvm.connection import LibvirtConnection
from agent.hypervisors.kvm.domain_disks import target_names
from agent.hypervisors.kvm.domain_xml import domain_name
from agent.hypervisors.kvm.driver import GuestEvent, LifecycleChange
from agent.migration.streams import ByteStream
from agent.rpc.errors import unreachable
from agent.storage.trees import TreeSummary
from agent.storage.volume_stream import Chunk, CopyPass, CopyResult, Listing, Unchanged
from kvorum.errors import CommandFailed, NotFound, Refused, TaskFailed, Unreachable
from kvorum.ids import NodeName, NodeUid, Vmid, Volid, guest_resource, node_resource
from kvorum.node import Pki
from kvorum.v1 import guest_pb2, guest_pb2_grpc, migration_pb2, migration_pb2_grpc, task_pb2, task_pb2_grpc

from . import domain_log, libvirt_job, nics, relays, tunnel
from .bitmaps import BitmapReader, Bitmaps, HeldStream, find_bitmaps
from .cpu import NodeCpu
from .settings import MigrationSettings
from .source import FinishResult, PreparedTarget, TransferSession
from .volumes import MigrationDiskSpec

PREPARE_TIMEOUT_S = 120.0
FINISH_TIMEOUT_S = 30.0
ABORT_TIMEOUT_S = 60.0
_HALF_CLOSE_S = 1.0
# Minimum interval between progress lines in the task log.
_PROGRESS_S = 1.0

Channel = Callable[[str], Any]
Events = Callable[[], AsyncIterator[GuestEvent]]


class RemoteTarget:
    """A TargetAgent over gRPC. It authenticates as this node, because migration RPCs are not open to users."""

    def __init__(self, node: NodeName, channel: Channel) -> None:
        self._node = node
        self._channel = channel

    async def prepare(
        self,
        vmid: Vmid,
        config: str,
        disks: Sequence[MigrationDiskSpec],
        domain_xml: str,
        *,
        kind: GuestKind,
        network: str = "",
    ) -> PreparedTarget:
        request = migration_pb2.PrepareMigrationRequest(
            vmid=vmid,
            config=config,
            disks=[_disk_copy(offer) for offer in disks if not offer.is_streamed],
            streamed=[_disk_copy(offer) for offer in disks if offer.is_streamed],
            domain_xml=domain_xml,
            marks=True,
            network=network,
        )
        answer = await self._prepare(request)
        return PreparedTarget(
            answer.migration_id,
            answer.address,
            answer.memory_port,
            answer.disk_port,
            answer.config,
            has_marks=answer.marks,
            has_volumes=answer.volumes,
            formats=dict(answer.formats),
            disk_xml=dict(answer.disk_xml),
            sizes=dict(answer.sizes),
            is_zeroed=answer.zeroed,
            checks_copies=answer.checks_copies,
        )

    async def _prepare(self, request: Any) -> Any:
        """Call PrepareMigration, retrying once if the connection is unavailable.

        A connection that broke while the target was down or partitioned only fails on its next use. Retrying is safe
        because preparation cleans up after an earlier attempt.
        """
        try:
            return await self._call("PrepareMigration", request, timeout_s=PREPARE_TIMEOUT_S)
        except Unreachable as error:
            cause = error.__cause__
            if not isinstance(cause, grpc.aio.AioRpcError) or cause.code() is not grpc.StatusCode.UNAVAILABLE:
                raise
        return await self._call("PrepareMigration", request, timeout_s=PREPARE_TIMEOUT_S)

    async def finish(
        self, migration_id: str, *, config_version: int = 0, bitmaps: Bitmaps | None = None
    ) -> FinishResult:
        request = migration_pb2.FinishMigrationRequest(migration_id=migration_id, config_version=config_version)
        for (disk, name), flags in (bitmaps or {}).items():
            request.bitmaps.add(disk=disk, name=name, flags=flags)
        response = await self._call("FinishMigration", request, timeout_s=FINISH_TIMEOUT_S)
        return FinishResult(response.running_seconds, response.stopped)

    async def send_connections(self, migration_id: str, connections: Sequence[Connection]) -> None:
        rows = [migration_pb2.TrackedConnection(**one._asdict()) for one in connections]
        request = migration_pb2.SendMigrationConnectionsRequest(migration_id=migration_id, connections=rows)
        await self._call("SendMigrationConnections", request, timeout_s=FINISH_TIMEOUT_S)

    async def abort(self, migration_id: str) -> None:
        request = migration_pb2.AbortMigrationRequest(migration_id=migration_id)
        await self._call("AbortMigration", request, timeout_s=ABORT_TIMEOUT_S)

    async def check(self, vmid: Vmid, disks: Sequence[MigrationDiskSpec], network: str) -> bool:
        request = migration_pb2.CheckMigrationRequest(vmid=vmid, disks=map(_disk_copy, disks), network=network)
        stub: Any = migration_pb2_grpc.MigrationServiceStub(self._reach())
        try:
            return bool((await stub.CheckMigration(request, timeout=FINISH_TIMEOUT_S)).checks_copies)
        except grpc.aio.AioRpcError as error:
            # An older target checks the guest only when the migration starts.
            if error.code() is not grpc.StatusCode.UNIMPLEMENTED:
                raise unreachable(error, self._node) from error
        return False

    async def describe_cpu(self, is_emulated: bool) -> NodeCpu | None:
        stub: Any = migration_pb2_grpc.MigrationServiceStub(self._reach())
        request = migration_pb2.GetMigrationCpuRequest(emulated=is_emulated)
        for is_retry in (False, True):
            try:
                found = await stub.GetMigrationCpu(request, timeout=FINISH_TIMEOUT_S)
                break
            except grpc.aio.AioRpcError as error:
                if error.code() is grpc.StatusCode.UNIMPLEMENTED:
                    return None
                # A connection that broke while the target was down fails only on its next use.
                if is_retry or error.code() is not grpc.StatusCode.UNAVAILABLE:
                    raise unreachable(error, self._node) from error
        return NodeCpu(found.accelerator, found.model, frozenset(found.features), frozenset(found.usable_models))

    async def send_volume(
        self, migration_id: str, volid: Volid, chunks: AsyncIterator[Chunk], step: CopyPass
    ) -> CopyResult | None:
        stub: Any = migration_pb2_grpc.MigrationServiceStub(self._reach())
        call, message = stub.SendMigrationVolume(timeout=libvirt_job.LIMIT_S), migration_pb2.SendMigrationVolumeRequest
        # The target sends its metadata before the end of the stream only if it has failed.
        failure = asyncio.ensure_future(call.initial_metadata())
        try:
            # A write fails once the target has ended the call. Awaiting the call then gives the reason.
            with contextlib.suppress(asyncio.InvalidStateError, grpc.aio.AioRpcError):
                await call.write(
                    message(
                        migration_id=migration_id,
                        volid=volid,
                        update=step.is_update,
                        partial=step.is_partial,
                        snapshot=step.snapshot,
                        raw=step.is_raw,
                        size_bytes=step.size_bytes,
                        numeric_acls=step.has_numeric_acls,
                        subvolumes=[
                            migration_pb2.NestedSubvolume(path=os.fsencode(path), read_only=is_read_only)
                            for path, is_read_only in step.nested.items()
                        ],
                        summarize=step.wants_summary,
                    )
                )
                async for chunk in chunks:
                    if failure.done():
                        break
                    await call.write(_chunk_message(chunk))
                else:
                    await call.write(message(complete=True))
                await call.done_writing()
            response = await call
        except grpc.aio.AioRpcError as error:
            raise unreachable(error, self._node) from error
        finally:
            call.cancel()
        if response.HasField("tree"):
            tree = response.tree
            return CopyResult(
                response.size_bytes, TreeSummary(tree.entries, tree.size_bytes, tree.attributes, tree.checksum)
            )
        return CopyResult(response.size_bytes) if response.size_bytes else None

    async def start(self, vmid: Vmid) -> None:
        request = guest_pb2.StartGuestRequest(name=guest_resource(vmid))
        await self._run_task("StartGuest", request, f"guest {vmid} moved to {self._node} but failed to start there")

    async def send_back(self, vmid: Vmid, node: NodeName, storage_map: str) -> None:
        request = guest_pb2.MigrateGuestRequest(
            name=guest_resource(vmid), target_node=node_resource(node), target_storage=storage_map
        )
        await self._run_task("MigrateGuest", request, f"guest {vmid} is stopped on {self._node} and cannot move back")

    async def _run_task(self, method: str, request: Any, failure: str) -> None:
        guests = guest_pb2_grpc.GuestServiceStub(self._reach())
        try:
            started = await getattr(guests, method)(request, timeout=FINISH_TIMEOUT_S)
            while True:
                tasks: Any = task_pb2_grpc.TaskServiceStub(self._reach())
                found = await tasks.GetTask(task_pb2.GetTaskRequest(upid=started.task), timeout=FINISH_TIMEOUT_S)
                if found.task.state != task_pb2.TASK_STATE_RUNNING:
                    break
                await asyncio.sleep(libvirt_job.POLL_S)
        except grpc.aio.AioRpcError as error:
            raise unreachable(error, self._node) from error
        if found.task.state != task_pb2.TASK_STATE_OK:
            raise TaskFailed(f"{failure}: {found.task.error}")

    def _reach(self) -> Any:
        """Return a channel to the target, converting NotFound to Unreachable.

        The target may be unknown just after agent startup or after a rename. Callers would mistake NotFound for the
        target reporting that the guest never arrived.
        """
        try:
            return self._channel(self._node)
        except NotFound as error:
            raise Unreachable(error.message, remedy=error.remedy) from error

    async def _call(self, method: str, request: Any, *, timeout_s: float) -> Any:
        stub = migration_pb2_grpc.MigrationServiceStub(self._reach())
        try:
            return await getattr(stub, method)(request, timeout=timeout_s)
        except grpc.aio.AioRpcError as error:
            raise unreachable(error, self._node) from error


def _chunk_message(chunk: Chunk) -> migration_pb2.SendMigrationVolumeRequest:
    message = migration_pb2.SendMigrationVolumeRequest
    if isinstance(chunk, Unchanged):
        return message(unchanged_bytes=chunk.length)
    if isinstance(chunk, Listing):
        return message(listing=chunk.data)
    return message(data=chunk) if isinstance(chunk, bytes) else message(zero_bytes=chunk)


def _disk_copy(offer: MigrationDiskSpec) -> migration_pb2.DiskCopy:
    return migration_pb2.DiskCopy(
        key=offer.key,
        volid=offer.volid,
        format=offer.format,
        size_bytes=offer.size_bytes,
        storage=offer.storage,
        has_snapshots=offer.has_snapshots,
        base=offer.is_base,
        snapshot_sizes=offer.snapshot_sizes,
        has_subvolumes=offer.has_subvolumes,
    )


class TunnelStream:
    """A libvirt connection tunnelled through a TunnelMigration call."""

    def __init__(self, call: Any) -> None:
        self._call = call

    async def read(self) -> bytes:
        try:
            answer = await self._call.read()
        except grpc.aio.AioRpcError as error:
            raise ConnectionError(error.details()) from error
        return b"" if answer is grpc.aio.EOF else answer.data

    async def write(self, data: bytes) -> None:
        try:
            await self._call.write(migration_pb2.TunnelMigrationRequest(data=data))
        except (grpc.aio.AioRpcError, grpc.aio.UsageError) as error:
            raise ConnectionError(str(error)) from error

    async def close(self) -> None:
        with contextlib.suppress(grpc.aio.AioRpcError, grpc.aio.UsageError, TimeoutError):
            await self._call.done_writing()
        self._call.cancel()


class LibvirtMover:
    """A MigrationTransport: live migration through this node's libvirtd."""

    def __init__(
        self,
        link: LibvirtConnection,
        channel: Channel,
        uid_of: Callable[[NodeName], Awaitable[NodeUid]],
        pki: Pki,
        events: Events,
        *,
        bitmaps: DirtyBitmaps,
    ) -> None:
        self._bitmaps = bitmaps
        self._events = events
        self._link = link
        self._channel = channel
        self._uid_of = uid_of
        self._pki = pki

    async def domain_xml(self, vmid: Vmid) -> str:
        def look(connection: Any) -> str:
            xml: str = connection.lookupByName(domain_name(vmid)).XMLDesc(libvirt.VIR_DOMAIN_XML_MIGRATABLE)
            return xml

        return await self._link.call(look, subject=f"guest {vmid}", is_idempotent=True)

    def log_position(self, vmid: Vmid) -> int | None:
        return domain_log.end_position(domain_log.log_path(vmid))

    def has_migrated(self, vmid: Vmid, position: int | None) -> bool:
        return domain_log.has_migrated(domain_log.log_path(vmid), position)

    async def has_job(self, vmid: Vmid) -> bool:
        return await libvirt_job.has_job(self._link, vmid)

    async def abort_job(self, vmid: Vmid) -> None:
        await libvirt_job.abort(self._link, vmid)

    async def wait_for_process(self, vmid: Vmid) -> None:
        """Wait until libvirt has started QEMU for an incoming migration."""
        async for event in self._events():
            if event == (vmid, LifecycleChange.arrived):
                return

    async def resume(self, vmid: Vmid) -> None:
        """Resume an incoming VM. This skips the driver's process scan, which would lengthen the pause."""

        def resume(connection: Any) -> None:
            domain = connection.lookupByName(domain_name(vmid))
            if domain.state()[0] == libvirt.VIR_DOMAIN_PAUSED:
                domain.resume()

        await self._link.call(resume, subject=f"guest {vmid}", is_idempotent=True)

    async def is_whole(self, vmid: Vmid) -> bool:
        """Return whether a paused guest has been fully received, based on libvirt's pause reason."""

        def look(connection: Any) -> int:
            reason: int = connection.lookupByName(domain_name(vmid)).state()[1]
            return reason

        reason = await self._link.call(look, subject=f"guest {vmid}", is_idempotent=True)
        return reason not in (libvirt.VIR_DOMAIN_PAUSED_MIGRATION, libvirt.VIR_DOMAIN_PAUSED_STARTING_UP)

    @contextlib.asynccontextmanager
    async def connected(self, target: NodeName, prepared: PreparedTarget) -> AsyncIterator[TransferSession]:
        uid = await self._uid_of(target)

        async def connect() -> ByteStream:
            # The channel is replaced, and the old one closed, when a link fails.
            stub: Any = migration_pb2_grpc.MigrationServiceStub(self._channel(target))
            call = stub.TunnelMigration()
            try:
                await call.write(migration_pb2.TunnelMigrationRequest(migration_id=prepared.migration_id))
            except (grpc.aio.AioRpcError, asyncio.InvalidStateError) as error:
                raise ConnectionError(str(error)) from error
            return HeldStream(TunnelStream(call), carrier.reader) if carrier.reader else TunnelStream(call)

        async with contextlib.AsyncExitStack() as stack:
            path = tunnel.socket_path(prepared.migration_id)
            await stack.enter_async_context(tunnel.listen(path, connect))
            relayed = None
            if prepared.disk_port:
                relayed = libvirt_job.RelaySockets(
                    *[
                        await stack.enter_async_context(self._relayed(prepared, kind, port, uid))
                        for kind, port in (
                            (relays.RelayKind.memory, prepared.memory_port),
                            (relays.RelayKind.disks, prepared.disk_port),
                        )
                    ]
                )
            destination = libvirt_job.Destination(path, prepared.address, prepared.memory_port, uid, relayed)
            carrier = LibvirtCarrier(self._link, destination, prepared, self._bitmaps)
            stack.callback(asyncio.ensure_future(carrier.record_pauses(self._events())).cancel)
            yield carrier

    @contextlib.asynccontextmanager
    async def _relayed(
        self, prepared: PreparedTarget, kind: relays.RelayKind, port: int, target: NodeUid
    ) -> AsyncIterator[Path]:
        path = relays.socket_path(prepared.migration_id, kind)
        skips_zeros = prepared.is_zeroed and kind is relays.RelayKind.disks
        async with relays.forward(
            path, address=prepared.address, port=port, target=target, pki=self._pki, skips_zeros=skips_zeros
        ):
            yield path


class LibvirtCarrier:
    def __init__(
        self,
        link: LibvirtConnection,
        destination: libvirt_job.Destination,
        prepared: PreparedTarget,
        bitmaps: DirtyBitmaps,
    ) -> None:
        self._prepared = prepared
        self._bitmaps = bitmaps
        self.reader: BitmapReader | None = None
        self._link = link
        self._destination = destination
        self._exiting: list[asyncio.Future[Any]] = []
        self._paused_at: dict[Vmid, float] = {}

    async def record_pauses(self, events: AsyncIterator[GuestEvent]) -> None:
        async for event in events:
            if event.what is LifecycleChange.paused:
                self._paused_at.setdefault(event.vmid, time.monotonic())

    def paused_at(self, vmid: Vmid) -> float | None:
        return self._paused_at.get(vmid)

    def bitmaps(self) -> Bitmaps | None:
        return self.reader.found if self.reader else None

    async def wait_for_exit(self) -> None:
        if self._exiting:
            await asyncio.wait(self._exiting, timeout=libvirt_job.SETTLE_S)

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
        names, self.reader = target_names(file.config), await find_bitmaps(self._bitmaps, file.vmid, file.config)
        is_paused = await libvirt_job.loses_writes(self._link, file.vmid)
        if is_paused:
            progress(0.0, "the VM pauses while its memory is copied: without KVM, QEMU before 9.0 could corrupt it")
        last_s = 0.0

        def report(now: libvirt_job.Progress) -> None:
            nonlocal last_s
            # Completion is not reported, because writing the task log would lengthen the pause.
            if now.fraction < 1 and time.monotonic() - last_s >= _PROGRESS_S:
                last_s = time.monotonic()
                progress(now.fraction, now.phase)

        options = libvirt_job.JobOptions(
            copied=[names[key] for key in copied],
            shared=[names[key] for key in shared if key in names],
            paths={names[key]: path for key, path in paths.items()},
            disk_xml={names.get(key, key): xml for key, xml in self._prepared.disk_xml.items()},
            bandwidth_limit=settings.bandwidth_limit,
            channels=settings.channels,
            compression=settings.compression,
            downtime_ms=settings.downtime_ms,
            is_paused=is_paused,
            with_nics=lambda xml: nics.for_target(file, xml, has_hook=self._prepared.has_nic_hook),
        )
        try:
            await libvirt_job.migrate(
                self._link, file.vmid, self._destination, options, on_progress=report, exiting=self._exiting
            )
        except (Refused, CommandFailed) as error:
            # libvirt knows a disk only by its own name, such as `sdb`.
            keys = {name: key for key, name in names.items()}
            message = re.sub(r"(?<=\bdisk )\w+", lambda name: keys.get(name[0], name[0]), error.message)
            raise type(error)(message, remedy=error.remedy, details=error.details) from error
