"""MigrationService: the target side of a migration, callable only by nodes. See docs/internals/migration.md."""

import asyncio
import contextlib
import dataclasses
import os
from collections.abc import AsyncIterator, Iterable, Iterator
from typing import Any

from agent.access.caller import current_caller
from agent.firewall.nftables import guest_mark
from agent.guests.inventory import GuestKind
from agent.host.netfilter import Connection, add_connections
from agent.migration import incoming, target
from agent.migration.cpu import describe_node
from agent.migration.target import IncomingGuest
from agent.migration.tunnel import to_libvirt
from agent.migration.volumes import MigrationDiskSpec
from agent.services.registry import Registry
from agent.storage.volume_stream import Chunk, CopyPass, Listing, Unchanged
from kvorum.errors import CommandFailed, KvorumError, NotFound, PermissionDenied, Refused, Timeout
from kvorum.ids import NodeName, Volid, parse_vmid
from kvorum.v1 import migration_pb2 as pb
from kvorum.v1 import migration_pb2_grpc

FIRST_MESSAGE_S = 10.0
STALL_S = 600.0
# Sources before 0.4.0 keep sending after a failure.
DRAIN_S = 10.0


def register(registry: Registry) -> None:
    migration_pb2_grpc.add_MigrationServiceServicer_to_server(
        MigrationService(registry.guests.arrivals), registry.server
    )


class MigrationService(migration_pb2_grpc.MigrationServiceServicer):
    def __init__(self, target_context: target.TargetContext) -> None:
        self._target = target_context

    async def PrepareMigration(  # noqa: N802
        self, request: pb.PrepareMigrationRequest, context: Any
    ) -> pb.PrepareMigrationResponse:
        vmid = parse_vmid(request.vmid)
        file = await self._target.host.inventory.find(vmid)
        offers = (*_offers(request.disks), *_offers(request.streamed, is_streamed=True))
        guest = IncomingGuest(
            vmid,
            file.kind,
            _source(),
            request.config,
            offers,
            is_live=file.kind is GuestKind.vm and bool(request.domain_xml),
            has_marks=request.marks,
            network=request.network,
            domain_xml=request.domain_xml,
        )
        made = await target.prepare(self._target, guest)
        return pb.PrepareMigrationResponse(
            migration_id=made.migration_id,
            address=made.address,
            memory_port=made.memory_port,
            disk_port=made.disk_port,
            config=made.config,
            marks=made.has_marks,
            volumes=made.has_volumes,
            formats=made.formats,
            disk_xml=made.disk_xml,
            sizes=made.sizes,
            zeroed=made.is_zeroed,
            checks_copies=made.checks_copies,
        )

    async def CheckMigration(self, request: pb.CheckMigrationRequest, context: Any) -> pb.CheckMigrationResponse:  # noqa: N802
        file = await self._target.host.inventory.find_current(parse_vmid(request.vmid))
        await incoming.check_guest(self._target.host, file, _offers(request.disks))
        if request.network:
            await incoming.address_in(request.network)
        return pb.CheckMigrationResponse(checks_copies=True)

    async def GetMigrationCpu(self, request: pb.GetMigrationCpuRequest, context: Any) -> pb.GetMigrationCpuResponse:  # noqa: N802
        found = await describe_node(self._target.host, is_emulated=request.emulated)
        return pb.GetMigrationCpuResponse(
            accelerator=found.accelerator, model=found.model, features=found.features, usable_models=found.usable_models
        )

    async def SendMigrationVolume(self, request_iterator: Any, context: Any) -> pb.SendMigrationVolumeResponse:  # noqa: N802
        requests = aiter(request_iterator)
        try:
            return await self._receive_volume(requests)
        except KvorumError:
            # grpc.aio loses an error that races with a write. The metadata tells the source to stop writing first.
            await context.send_initial_metadata(())
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(DRAIN_S):
                    async for _ in requests:
                        pass
            raise

    async def _receive_volume(
        self, requests: AsyncIterator[pb.SendMigrationVolumeRequest]
    ) -> pb.SendMigrationVolumeResponse:
        first = await _next_request(requests)
        self._require_source(first.migration_id)

        async def chunks() -> AsyncIterator[Chunk]:
            while not (request := await _next_request(requests)).complete:
                if request.listing or request.unchanged_bytes:
                    yield Listing(request.listing) if request.listing else Unchanged(request.unchanged_bytes)
                else:
                    yield request.data or request.zero_bytes

        host, records = self._target.host, self._target.records
        step = CopyPass(
            first.update,
            first.partial,
            first.snapshot,
            first.raw,
            size_bytes=first.size_bytes,
            has_numeric_acls=first.numeric_acls,
            nested={os.fsdecode(one.path): one.read_only for one in first.subvolumes},
            wants_summary=first.summarize,
        )
        copy = await incoming.receive_volume(host, records, first.migration_id, first.volid, chunks(), step=step)
        tree = pb.TreeSummary(**dataclasses.asdict(copy.tree)) if copy.tree else None
        return pb.SendMigrationVolumeResponse(size_bytes=copy.size_bytes, tree=tree)

    async def SendMigrationConnections(self, request: pb.SendMigrationConnectionsRequest, context: Any) -> Any:  # noqa: N802
        arrival = self._target.records.arrival(request.migration_id)
        if arrival is None or arrival.source != _source():
            raise NotFound(f"no migration {request.migration_id} is prepared here")
        connections = (Connection(*(getattr(row, name) for name in Connection._fields)) for row in request.connections)
        try:
            await asyncio.to_thread(add_connections, guest_mark(arrival.vmid), connections)
        except (OSError, OverflowError, ValueError) as error:
            raise CommandFailed(f"cannot track the connections of guest {arrival.vmid}: {error}") from error
        return pb.SendMigrationConnectionsResponse()

    # Write to the context instead of yielding, because closing either direction must close both.
    async def TunnelMigration(self, request_iterator: Any, context: Any) -> None:  # type: ignore[override]  # noqa: N802
        stream = _ServedStream(request_iterator.__aiter__(), context)
        async with asyncio.timeout(FIRST_MESSAGE_S):
            first = await stream.first()
        arrival = self._target.records.arrival(first.migration_id)
        # The tunnel gives full control of libvirt, so allow only the source node and only during the migration.
        if arrival is None or arrival.is_finished or arrival.source != _source():
            raise NotFound(f"no migration {first.migration_id} is prepared here")
        with self._counted(first.migration_id):
            await to_libvirt(stream)

    async def FinishMigration(  # noqa: N802
        self, request: pb.FinishMigrationRequest, context: Any
    ) -> pb.FinishMigrationResponse:
        self._require_source(request.migration_id)
        bitmaps = {(one.disk, one.name): one.flags for one in request.bitmaps}
        result = await target.finish(
            self._target, request.migration_id, config_version=request.config_version, bitmaps=bitmaps
        )
        return pb.FinishMigrationResponse(running_seconds=result.running_s, stopped=result.is_stopped)

    async def AbortMigration(self, request: pb.AbortMigrationRequest, context: Any) -> pb.AbortMigrationResponse:  # noqa: N802
        self._require_source(request.migration_id)
        await target.abort(self._target, request.migration_id)
        return pb.AbortMigrationResponse()

    def _require_source(self, migration_id: str) -> None:
        arrival = self._target.records.arrival(migration_id)
        if arrival is not None and arrival.source != _source():
            raise PermissionDenied(f"migration {migration_id} is between {arrival.source} and this node")

    @contextlib.contextmanager
    def _counted(self, migration_id: str) -> Iterator[None]:
        tunnels = self._target.tunnels
        tunnels[migration_id] = tunnels.get(migration_id, 0) + 1
        try:
            yield
        finally:
            tunnels[migration_id] -= 1
            if not tunnels[migration_id]:
                del tunnels[migration_id]


def _offers(disks: Iterable[pb.DiskCopy], *, is_streamed: bool = False) -> list[MigrationDiskSpec]:
    return [
        MigrationDiskSpec(
            one.key,
            Volid(one.volid),
            one.format,
            one.size_bytes,
            one.storage,
            is_streamed,
            one.has_snapshots,
            one.base,
            snapshot_sizes=tuple(one.snapshot_sizes),
            has_subvolumes=one.has_subvolumes,
        )
        for one in disks
    ]


async def _next_request(requests: AsyncIterator[pb.SendMigrationVolumeRequest]) -> pb.SendMigrationVolumeRequest:
    try:
        async with asyncio.timeout(STALL_S):
            return await anext(requests)
    except StopAsyncIteration:
        raise Refused("the volume stream ended early") from None
    except TimeoutError:
        raise Timeout(f"received no volume data for {STALL_S:g} s") from None


def _source() -> NodeName:
    """Return the name of the calling node."""
    caller = current_caller()
    return NodeName(caller.via or caller.name)


class _ServedStream:
    """The target's end of a tunnel as a ByteStream."""

    def __init__(self, requests: AsyncIterator[pb.TunnelMigrationRequest], context: Any) -> None:
        self._requests = requests
        self._context = context
        self._head = b""

    async def first(self) -> pb.TunnelMigrationRequest:
        try:
            request = await anext(self._requests)
        except StopAsyncIteration:
            raise NotFound("the tunnel closed before sending a migration ID") from None
        self._head = request.data
        return request

    async def read(self) -> bytes:
        if self._head:
            head, self._head = self._head, b""
            return head
        try:
            return (await anext(self._requests)).data
        except StopAsyncIteration:
            return b""

    async def write(self, data: bytes) -> None:
        await self._context.write(pb.TunnelMigrationResponse(data=data))

    async def close(self) -> None:
        """Do nothing: the call closes when its handler returns."""
