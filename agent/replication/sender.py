"""The source's side of a replication run."""

import asyncio
import time
from collections.abc import Collection, Mapping
from contextlib import AsyncExitStack, aclosing, suppress
from dataclasses import dataclass, field, replace
from typing import Any

from agent.guests.context import resolve_data
from agent.guests.disk_config import Disk
from agent.guests.inventory import GuestFile
from agent.guests.quiesce import frozen, paused
from agent.host.pipeline import Stage, run_pipeline
from agent.storage import Storages
from agent.storage.drivers.zfspool import senders
from agent.tasks import TaskHandle
from kvorum.config.replication import Job, load_jobs, valid_jobs
from kvorum.errors import CommandFailed, KvorumError, Locked, NotFound, Refused
from kvorum.ids import NodeName, Volid, parse_volid

from .context import ReplicationContext
from .datasets import ZfsVolume, by_pool, create_snapshots
from .plan import inherited, snapshot_name, unneeded_on_source
from .protocol import Bases, Offer, OfferedVolume, Response, SetAside, StreamRequest, tls_stage
from .selection import classify_volumes, load_config, load_replica

# How long a failed stream waits for the target's error, which is usually the cause.
TARGET_ERROR_S = 5.0


class Interrupted(Locked):
    """An operation on the guest ended the run. This is not a failure, and the job stays due."""


def check_volumes(file: GuestFile, storages: Storages, target: NodeName) -> Mapping[Volid, Disk]:
    """Return the volumes to replicate. Raises Refused if the replica would be empty or silently incomplete."""
    file.require_valid()
    selected, skipped = classify_volumes(file, storages)
    if reasons := [reason for reason in skipped.values() if reason]:
        raise Refused(
            f"cannot replicate guest {file.vmid}: {'; '.join(reasons)}",
            remedy="move the volume to a zfspool storage, or set replicate=0 on it",
        )
    if not selected:
        raise Refused(f"guest {file.vmid} has no volumes to replicate", remedy="move a disk to a zfspool storage")
    for volid in selected:
        storages.require_usable(parse_volid(volid)[0], target)
    return selected


@dataclass(kw_only=True)
class Run:
    """One run of a job. `take_snapshot` needs the guest's queue slot, and `send` does not."""

    context: ReplicationContext
    handle: TaskHandle
    job: Job
    bytes_per_s: int
    is_final: bool = False
    migration_id: str = ""
    snapshot: str = ""
    sent_bytes: int = 0
    _generation: int = 0
    _target_uid: str = ""
    _volumes: dict[str, ZfsVolume] = field(default_factory=dict)
    # Each volume's oldest snapshot, with which a full transfer starts.
    _first: dict[str, str] = field(default_factory=dict)
    # Volumes whose content reaches the target with the VM's memory.
    _unsent: set[str] = field(default_factory=set)

    async def take_snapshot(self, file: GuestFile) -> None:
        host, storages = self.context.host, await self.context.host.storages()
        self._generation, self._target_uid = file.generation, await self.context.peer_uid(self.job.target)
        taken: set[str] = set()
        for volid, disk in check_volumes(file, storages, self.job.target).items():
            volume = await ZfsVolume.of(storages, volid)
            if (dataset := await volume.read()) is not None:
                self._volumes[volid] = volume
                taken |= {one.name for one in dataset.snapshots}
                if self.migration_id and disk.key == "tpmstate0":
                    self._unsent.add(volid)
            elif not disk.is_cdrom:  # a cloud-init drive is created at the next start
                raise NotFound(f"{disk.key}: {volid} does not exist", remedy="remove it from the guest")
        self.snapshot = snapshot_name(self.job.id, time.time(), taken)
        async with AsyncExitStack() as stack:
            if self.is_final:
                await asyncio.gather(*(volume.flush() for volume in self._volumes.values()))
            else:
                guest = resolve_data(file, storages)
                await stack.enter_async_context(frozen(host, self.handle, file, guest))
                if len(by_pool(self._volumes.values())) > 1:
                    await stack.enter_async_context(paused(host, self.handle, file, guest))
            await create_snapshots(self._volumes.values(), self.snapshot)
        self.handle.commit()
        self.handle.log(f"created snapshot {self.snapshot}")

    async def send(self) -> None:
        """Bring the target's replica to the snapshot. Raises Interrupted if an operation on the guest interrupts that."""
        offered = [await self._offered(volid, volume) for volid, volume in self._volumes.items()]
        self._first = {one.volid: one.snapshots[0].name for one in offered if one.snapshots}
        offer = Offer(self.job.id, self._generation, self.snapshot, tuple(offered), self.is_final, self.migration_id)
        has_begun, stream = False, None
        try:
            async with aclosing(self.context.offer(self.job.target, offer)) as responses:
                while (response := await _next(asyncio.ensure_future(anext(responses, None)), stream)) is not None:
                    has_begun = True
                    stream = await self._handle(response, stream)
            if stream is not None:
                # The replica is complete, so only the byte count can be missing.
                await asyncio.wait([stream], timeout=TARGET_ERROR_S)
        except KvorumError:
            if not has_begun:
                # The target has received nothing. Otherwise it may need the snapshot as its next base.
                with suppress(KvorumError):
                    for volume in self._volumes.values():
                        await volume.destroy_snapshots([self.snapshot])
            raise
        finally:
            if stream is not None:
                stream.cancel()
                await asyncio.gather(stream, return_exceptions=True)

    async def _offered(self, volid: str, volume: ZfsVolume) -> OfferedVolume:
        dataset = await volume.read()
        snapshots = [one for one in dataset.snapshots if not one.is_deleted] if dataset else []
        if dataset is None or self.snapshot not in (names := [one.name for one in snapshots]):
            raise Interrupted(f"{volid} was removed or rolled back during the run")
        wanted = () if volid in self._unsent else snapshots[: names.index(self.snapshot) + 1]
        return OfferedVolume(Volid(volid), tuple(replace(one, written=0) for one in wanted), dataset.quota_bytes)

    async def _handle(self, response: Response, stream: "asyncio.Task[None] | None") -> "asyncio.Task[None] | None":
        """Act on a response, and return the stream that is now being sent."""
        match response:
            case Bases() if not self.migration_id:
                # Snapshots of failed runs would otherwise pile up.
                await self.prune({base or self._first[volid] for volid, base in response.by_volume.items()})
            case SetAside():
                self.handle.warn(
                    f"{self.job.target} had data in {response.volid} that is missing here; it is kept there as "
                    f"{response.kept}"
                )
            case StreamRequest():
                if stream is not None:
                    await asyncio.wait([stream])
                stream = asyncio.create_task(self._stream(response))
                senders[stream] = self._volumes[response.volid].dataset
        return stream

    async def _stream(self, request: StreamRequest) -> None:
        before = self.sent_bytes

        def on_report(size: int) -> None:
            self.sent_bytes = before + size
            if size >> 20:
                self.handle.progress(-1.0, f"{request.volid}: sent {size >> 20} MiB")

        since = f"since {request.start}" if request.start else "in full"
        self.handle.log(f"send {request.volid} to {self.job.target} {since}")
        sending = tls_stage(
            "send",
            self.context.pki,
            self._target_uid,
            request.address,
            ports=[request.port],
            on_report=on_report,
            bytes_per_s=self.bytes_per_s,
        )
        await run_pipeline([Stage(self._volumes[request.volid].send_command(request.start, request.end)), sending])

    async def prune(self, bases: Collection[str] = ()) -> None:
        """Destroy the job's snapshots other than this run's and `bases`, and also those of deleted jobs."""
        config = await load_config(host := self.context.host)
        others = load_jobs(config).keys() - {self.job.id}
        targets = [job.target for job in valid_jobs(config, self.job.vmid) if job.id in others]
        records = [await load_replica(host, target, self.job.vmid) for target in targets]
        is_inherited_needed = any(one is not None and one.generation != self._generation for one in records)
        for volid, volume in self._volumes.items():
            if volid not in self._unsent and (dataset := await volume.read()) is not None:
                keep = {
                    self.snapshot,
                    *bases,
                    *(inherited(dataset.snapshots, self.job.id) if is_inherited_needed else ()),
                }
                await volume.destroy_snapshots(unneeded_on_source(dataset.snapshots, others, keep))


async def _next(response: "asyncio.Future[Response | None]", stream: "asyncio.Task[None] | None") -> Response | None:
    """Wait for the target's next response. Raises if it reports an error or the current stream fails."""
    try:
        if stream is not None:
            both: list[asyncio.Future[Any]] = [response, stream]
            await asyncio.wait(both, return_when=asyncio.FIRST_COMPLETED)
            if stream.cancelled():
                raise Interrupted("an operation on the guest interrupted the transfer")
            if stream.done() and (error := stream.exception()) is not None:
                await asyncio.wait([response], timeout=TARGET_ERROR_S)
                if not response.done():
                    raise error
                if (reported := response.exception()) is not None and isinstance(reported, KvorumError):
                    raise CommandFailed(f"{reported.message}; on the source: {error}", remedy=reported.remedy)
        return await response
    finally:
        response.cancel()
        await asyncio.gather(response, return_exceptions=True)
