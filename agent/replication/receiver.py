"""The target's side of a replication run.

It holds the guest's queue slot on this node throughout, so the guest cannot start here from a partly received replica.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from agent.guests.inventory import GuestFile
from agent.host.pipeline import Stage, run_pipeline
from agent.hypervisors.driver import RunState
from agent.notifications.matching import Notification
from agent.storage.naming import without_base
from agent.storage.users import format_names
from ha.replicas import Replica
from kvorum.config.replication import guest_of
from kvorum.errors import KvorumError, NotFound, Refused
from kvorum.ids import NodeName, Vmid, Volid
from kvorum.node import MIGRATION_PORTS

from .context import ReplicationContext
from .datasets import ZfsVolume
from .plan import Conflict, VolumePlan, plan_volume, time_of, unneeded_on_target
from .protocol import Bases, Offer, OfferedVolume, Response, SetAside, StreamRequest, tls_stage
from .selection import job_to, load_replica, save_replica, withdraw_replica
from .state import Receiving, ReplicaState

log = logging.getLogger(__name__)

OWNER_CHECK_S = 2.0


@dataclass(frozen=True, slots=True)
class _Step:
    offered: OfferedVolume
    volume: ZfsVolume
    plan: VolumePlan


async def receive(
    context: ReplicationContext, source: NodeName, offer: Offer, respond: Callable[[Response], None]
) -> None:
    """Update this node's replica to the offered snapshot. Raises if the replica is not complete afterwards."""
    vmid = guest_of(offer.job_id)
    async with context.host.queue.queue_slot(vmid, f"replication from {source}"):
        await roll_back_incomplete(context, vmid)
        file = await _check(context, source, offer)
        try:
            await _Session(context, file, offer, respond).run()
        except BaseException:
            try:
                await asyncio.shield(roll_back_incomplete(context, vmid))
            except KvorumError as error:
                log.warning("guest %s: cannot roll back the incomplete replica: %s", vmid, error)
            raise


async def _check(context: ReplicationContext, source: NodeName, offer: Offer) -> GuestFile:
    """Raise unless `source` owns the guest and nothing on this node uses the offered volumes."""
    host, vmid = context.host, guest_of(offer.job_id)
    file = await host.inventory.find_current(vmid)
    if (file.node, file.generation) != (source, offer.generation):
        raise Refused(f"guest {vmid} has moved to {file.node} since {source} took the snapshot")
    if (job := await job_to(host, file, host.node())) is None or job.id != offer.job_id:
        raise Refused(f"job {offer.job_id} does not replicate to {host.node()}")
    state = (await host.observe(file)).state
    if offer.migration_id:
        context.require_arrival(offer.migration_id, vmid)
    if state is not (RunState.paused if offer.migration_id else RunState.stopped):
        raise Refused(f"guest {vmid} is {state} on {host.node()}", remedy="check that node for a leftover copy")
    storages = await host.storages()
    for one in offer.volumes:
        if (await ZfsVolume.of(storages, one.volid)).driver.parse(one.volid.partition(":")[2]).vmid != vmid:
            raise Refused(f"{one.volid} does not belong to guest {vmid}")
        if uses := (await storages.users(one.volid, needs_quorum=False)).guests:
            raise Refused(f"{one.volid} on {host.node()} is used by guest {format_names(uses)}", remedy="detach it")
    return file


async def roll_back_incomplete(context: ReplicationContext, vmid: Vmid) -> None:
    """Return all volumes to the last complete replica after a failed run. Needs the guest's queue slot."""
    state = context.replicas.states.get(str(vmid))
    if state is None or not state.receiving:
        return
    storages = await context.host.storages()
    for one in state.receiving:
        volume = await ZfsVolume.of(storages, one.volid)
        dataset = await volume.read()
        # Anything else was written on this node, and stays.
        if dataset and dataset.snapshots and not dataset.written and dataset.snapshots[-1].name in one.incoming:
            await volume.roll_back(one.base)
    state.receiving = []
    await context.replicas.save(str(vmid), state)


@dataclass
class _Session:
    context: ReplicationContext
    file: GuestFile
    offer: Offer
    respond: Callable[[Response], None]
    # Volumes to free once the replica is complete.
    obsolete: list[Volid] = field(default_factory=list)

    async def run(self) -> None:
        host, vmid = self.context.host, self.file.vmid
        record = await load_replica(host, host.node(), vmid)
        from_owner = (*record.volumes, *record.freed) if record and record.generation == self.offer.generation else ()
        steps = [await self._plan(one, from_owner) for one in self.offer.volumes if one.snapshots]
        self.respond(Bases({step.offered.volid: step.plan.base for step in steps}))
        state = self.context.replicas.states.get(str(vmid), ReplicaState())
        recorded = [step for step in steps if record is not None and step.offered.volid in record.volumes]
        if any(step.plan.conflict is not Conflict.none or not step.plan.base for step in recorded):
            await withdraw_replica(host, host.node(), vmid)
            await self.context.replicas.save(str(vmid), ReplicaState())
        elif len(recorded) > 1:
            state.receiving = [_receiving(step) for step in recorded]
            await self.context.replicas.save(str(vmid), state)
        for step in steps:
            await self._receive_volume(step)
        await self._commit(steps)
        dropped = {without_base(volid) for volid in from_owner} - {
            without_base(one.volid) for one in self.offer.volumes
        }
        try:
            await self._clean_up(steps, sorted(dropped))
        except KvorumError as error:
            log.warning("guest %s: cannot remove old replica data: %s", vmid, error)

    async def _plan(self, offered: OfferedVolume, from_owner: Sequence[str]) -> _Step:
        storages = await self.context.host.storages()
        volume = await ZfsVolume.of(storages, offered.volid)
        plan = plan_volume(offered.snapshots, await volume.read(), is_from_owner=offered.volid in from_owner)
        if self.offer.migration_id and (plan.conflict is not Conflict.none or not plan.base):
            raise Refused(f"{offered.volid} changed on {self.context.host.node()} during the migration")
        if plan.conflict is not Conflict.none:
            await storages.require_no_clones(offered.volid)
        return _Step(offered, volume, plan)

    async def _receive_volume(self, step: _Step) -> None:
        volume, quota_bytes = step.volume, step.offered.quota_bytes
        if step.plan.conflict is not Conflict.none:
            kept = await volume.set_aside(step.plan.base, int(time.time()))
            if step.plan.conflict is Conflict.obsolete:
                self.obsolete.append(kept)
            else:
                self.respond(SetAside(step.offered.volid, kept))
                await self.context.notify(_kept(self.context.host.node(), self.file, self.offer.job_id, kept))
        if step.plan.base and volume.is_tree:
            # The old quota could be too small for the new data.
            await volume.apply_properties(quota_bytes)
        for start, end in step.plan.streams:
            await self._receive_stream(step, start, end)
        if self.offer.migration_id:
            await volume.flush()
        elif not (step.plan.base and volume.is_tree):
            await volume.apply_properties(quota_bytes)

    async def _receive_stream(self, step: _Step, start: str, end: str) -> None:
        address = self.context.address(self.file.node)
        listening = tls_stage(
            "receive",
            self.context.pki,
            await self.context.peer_uid(self.file.node),
            address,
            # Migrations reserve the lowest ports.
            ports=reversed(MIGRATION_PORTS),
            on_report=lambda port: self.respond(StreamRequest(step.offered.volid, start, end, address, port)),
        )
        work = asyncio.create_task(run_pipeline([listening, Stage(step.volume.receive_command(start))]))
        try:
            while not (await asyncio.wait([work], timeout=OWNER_CHECK_S))[0]:
                # HA may be waiting for the queue slot to start the guest here.
                await self.context.host.inventory.at(self.file.path)
            work.result()
        except NotFound:
            raise Refused(f"guest {self.file.vmid} left {self.file.node} during the run") from None
        finally:
            work.cancel()
            await asyncio.gather(work, return_exceptions=True)

    async def _commit(self, steps: Sequence[_Step]) -> None:
        host, vmid = self.context.host, self.file.vmid
        for step in steps:
            dataset = await step.volume.read()
            if dataset is None or [one.guid for one in dataset.snapshots[-1:]] != [step.offered.snapshots[-1].guid]:
                raise Refused(f"{step.offered.volid} was not received completely")
        state = ReplicaState(time_s=time_of(self.offer.snapshot), is_final=self.offer.is_final)
        await self.context.replicas.save(str(vmid), state)
        await host.still_own(self.file)
        if await job_to(host, self.file, host.node()) is None:
            raise Refused(f"job {self.offer.job_id} was deleted during the run")
        volumes = tuple(sorted(one.volid for one in self.offer.volumes))
        # The owner may have freed a volume during the run.
        text = (await host.inventory.at(self.file.path)).text
        replica = Replica(volumes=volumes, generation=self.offer.generation)
        await save_replica(host, host.node(), vmid, replica.without([one for one in volumes if one not in text]))
        if self.offer.migration_id:
            self.context.complete_arrival(self.offer.migration_id)

    async def _clean_up(self, steps: Sequence[_Step], dropped: Sequence[str]) -> None:
        """Free what the new replica replaces. A VM is paused during a live migration, so the next run does it then."""
        if self.offer.migration_id:
            return
        storages = await self.context.host.storages()
        for volid in dropped:
            dataset = await (await ZfsVolume.of(storages, volid)).read()
            if dataset and not dataset.written and not await storages.users(Volid(volid)):
                self.obsolete.append(Volid(volid))
        for step in steps:
            if (dataset := await step.volume.read()) is not None:
                await step.volume.destroy_snapshots(unneeded_on_target(dataset.snapshots, step.offered.snapshots))
        for volid in self.obsolete:
            await storages.free(volid)


def _receiving(step: _Step) -> Receiving:
    names = [one.name for one in step.offered.snapshots]
    return Receiving(step.offered.volid, step.plan.base, tuple(names[names.index(step.plan.base) + 1 :]))


def _kept(node: str, file: GuestFile, job_id: str, kept: Volid) -> Notification:
    return Notification(
        severity="warning",
        title=f"Unreplicated data of guest {file.vmid} is kept on {node}",
        message=(
            f"{node} has data that the guest's volume on {file.node} lacks, usually from before a failover. It is kept "
            f"as {kept}. Remove that volume once you no longer need it.\n"
        ),
        time_s=time.time(),
        fields={"type": "replication", "hostname": node, "job-id": job_id, "guest": str(file.vmid)},
    )
