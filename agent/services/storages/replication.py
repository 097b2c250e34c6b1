"""ReplicationService: the jobs in replication.cfg, their status, and the target's side of a run."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
import re
import time
from collections.abc import AsyncGenerator, AsyncIterator, Collection
from contextlib import suppress
from functools import partial
from typing import Any

import grpc
import msgspec

from agent.access.caller import current_caller
from agent.backup.archives import TYPES
from agent.events.detector import Kind
from agent.guests.inventory import GuestFile
from agent.health.node_checks import ReplicaCheck
from agent.migration.records import REPLICA
from agent.notifications.dispatcher import Dispatcher
from agent.notifications.watching import NotificationWatcher
from agent.replication import removal
from agent.replication.context import ReplicationContext
from agent.replication.protocol import Offer, Response
from agent.replication.receiver import receive
from agent.replication.scheduler import Scheduler
from agent.replication.selection import change_config, load_config, withdraw_replica
from agent.replication.sender import check_volumes
from agent.replication.state import JobState, ReplicaState, StateFiles
from agent.rpc.errors import unreachable
from agent.services.forwarding import FAN_OUT_TIMEOUT_S
from agent.services.idempotency import idempotent
from agent.services.node_rpc import NodeRpcService
from agent.services.registry import Registry
from agent.services.storages.replication_messages import offer_message, parse_offer, parse_response, response_message
from agent.store import edit
from kvorum.config import replication as jobs
from kvorum.config.problems import Problem
from kvorum.config.replication import REPLICATION_CFG, Job
from kvorum.config.sections import SectionConfig
from kvorum.errors import InvalidInput, KvorumError, NotFound, Refused
from kvorum.ids import NodeName, Vmid, parse_node_name, parse_node_resource, parse_vmid
from kvorum.v1 import replication_pb2 as pb
from kvorum.v1 import replication_pb2_grpc
from kvorum.v1.replication_pb2_grpc import ReplicationServiceStub as Stub


def register(registry: Registry) -> None:
    service = ReplicationService(registry)
    replication_pb2_grpc.add_ReplicationServiceServicer_to_server(service, registry.server)
    registry.guests.source_context.replication = service.scheduler
    registry.on_guest_delete(removal.forget_guest)
    registry.health.node_checks.append(ReplicaCheck(service.scheduler))
    registry.add_loop("replication", service.scheduler.run)
    registry.add_loop("replication events", service.watch)


class ReplicationService(NodeRpcService, replication_pb2_grpc.ReplicationServiceServicer):
    def __init__(self, registry: Registry) -> None:
        super().__init__(registry)
        self._guests = registry.guests
        self._events = registry.events
        self._records = registry.guests.arrivals.records
        directory = self._context.paths.tasks.with_name("replication")
        self._replication = ReplicationContext(
            host=self._host,
            pki=self._context.paths.pki,
            jobs=StateFiles(directory / "jobs", JobState),
            replicas=StateFiles(directory / "replicas", ReplicaState),
            address=self._context.transfer_address,
            peer_uid=self._peer_uid,
            offer=self._offer,
            notify=Dispatcher(NotificationWatcher(registry.core, registry.events).load).notify,
            require_arrival=self._require_arrival,
            complete_arrival=self._complete_arrival,
        )
        self.scheduler = Scheduler(self._replication, self._members)

    async def ListReplicationJobs(
        self, request: pb.ListReplicationJobsRequest, context: Any
    ) -> pb.ListReplicationJobsResponse:
        node = request.node and parse_node_resource(request.node)
        content, version = await edit.load(self._host.store, REPLICATION_CFG)
        config = SectionConfig.load(content, REPLICATION_CFG)
        files = {file.vmid: file for file in await self._host.inventory.all()} if len(config) else {}
        for vmid in {job.vmid for job in jobs.valid_jobs(config)} & files.keys():
            config = jobs.following(config, vmid, files[vmid].node)
        found = [_message(job_id, job, config, files) for job_id, job in jobs.load_jobs(config).items()]
        found = [one for one in found if request.id in ("", one.id) and request.vmid in (0, one.vmid)]
        if request.id and not found:
            raise jobs.no_such_job(request.id)
        found = sorted((one for one in found if node in ("", one.source)), key=lambda one: (one.vmid, one.id))
        if request.with_status:
            states = await self._states({name for one in found for name in (one.source, one.target) if name})
            for one in found:
                _add_status(one, states)
        return pb.ListReplicationJobsResponse(jobs=found, version=version)

    async def CreateReplicationJob(
        self, request: pb.CreateReplicationJobRequest, context: Any
    ) -> pb.CreateReplicationJobResponse:
        file = await self._host.inventory.find_current(
            jobs.guest_of(request.id) if request.id else parse_vmid(request.vmid)
        )
        options = dict(request.options)
        target = parse_node_name(options.get("target", ""), field="target")
        if target == file.node:
            raise InvalidInput(f"guest {file.vmid} is on {target}", field="target", remedy="choose another node")
        if target not in await self._members():
            raise InvalidInput(f"{target} is not a node that can run guests", field="target")
        if options.setdefault("source", file.node) != file.node:
            raise InvalidInput(f"guest {file.vmid} is on {file.node}", field="source", remedy="omit the source")
        if "remove_job" in options:
            raise InvalidInput("a new job cannot be marked for removal", field="remove_job")
        check_volumes(file, await self._host.storages(), target)
        job_id = request.id or jobs.next_id(await load_config(self._host, linearizable=True), file.vmid)

        def create(config: SectionConfig) -> SectionConfig:
            return jobs.created(jobs.following(config, file.vmid, file.node), job_id, options)

        await change_config(self._host, create, f"create replication job {job_id}")
        return pb.CreateReplicationJobResponse(id=job_id)

    async def UpdateReplicationJob(
        self, request: pb.UpdateReplicationJobRequest, context: Any
    ) -> pb.UpdateReplicationJobResponse:
        change = partial(jobs.updated, job_id=request.id, values=request.options, deleted=request.delete_keys)
        await change_config(self._host, change, f"update replication job {request.id}", request.expected_version)
        return pb.UpdateReplicationJobResponse()

    async def DeleteReplicationJob(
        self, request: pb.DeleteReplicationJobRequest, context: Any
    ) -> pb.DeleteReplicationJobResponse:
        vmid = jobs.guest_of(request.id)
        owner = ""
        targets = set()
        with suppress(NotFound):
            owner = (await self._host.inventory.find_current(vmid)).node

        def mark(config: SectionConfig) -> SectionConfig:
            config = jobs.following(config, vmid, owner) if owner else config
            job = jobs.load_jobs(config).get(request.id)
            if isinstance(job, Problem) and not request.force:
                raise Refused(str(job), remedy="correct the job, or delete it with --force")
            if isinstance(job, Job):
                targets.add(job.target)
            return jobs.marked(config, request.id, "" if request.force else jobs.LOCAL if request.keep else jobs.FULL)

        await change_config(self._host, mark, f"delete replication job {request.id}")
        for target in targets:
            await withdraw_replica(self._host, target, vmid)
        return pb.DeleteReplicationJobResponse()

    @idempotent
    async def RunReplicationJob(self, request: pb.RunReplicationJobRequest, context: Any) -> Any:
        file = await self._host.inventory.find(jobs.guest_of(request.id))
        if node := self.forwarding.elsewhere(f"nodes/{file.node}"):
            return await self.forwarding.call(node, request)
        config = jobs.following(await load_config(self._host, linearizable=True), file.vmid, file.node)
        if (job := jobs.load_jobs(config).get(request.id)) is None:
            raise jobs.no_such_job(request.id)
        if isinstance(job, Problem):
            raise job.error()
        if job.remove_job:
            raise Refused(f"replication job {job.id} is being removed")
        return pb.RunReplicationJobResponse(
            task=self.start_task("replicate", job.id, partial(self.scheduler.run_now, job))
        )

    async def GetReplicationLog(self, request: pb.GetReplicationLogRequest, context: Any) -> Any:
        vmid = jobs.guest_of(request.id)
        if (await load_config(self._host)).find(request.id) is None:
            raise jobs.no_such_job(request.id)
        if node := self.forwarding.elsewhere(f"nodes/{(await self._host.inventory.find(vmid)).node}"):
            return await self.forwarding.call(node, request)
        return pb.GetReplicationLogResponse(lines=self._replication.jobs.states.get(request.id, JobState()).log)

    async def GetReplicationState(
        self, request: pb.GetReplicationStateRequest, context: Any
    ) -> pb.GetReplicationStateResponse:
        times = {int(vmid): state.time_s for vmid, state in self._replication.replicas.states.items()}
        response = pb.GetReplicationStateResponse(replica_times=times)
        config = await load_config(self._host)
        for file in await self._host.inventory.of_node(self._host.node()):
            for job in jobs.valid_jobs(jobs.following(config, file.vmid, file.node), file.vmid):
                state = self.scheduler.state_of(job, file)
                due = self.scheduler.next_run(job, file)
                idle = "failed" if state.failures else "ok" if state.last_sync_s else "new"
                status = pb.ReplicationStatus(
                    state="running" if job.id in self.scheduler.running else "disabled" if job.is_disabled else idle,
                    replica_time=state.last_sync_s,
                    last_try_time=int(state.last_try_s),
                    next_run_time=0 if due is None else int(max(due, time.time())),
                    duration_seconds=round(state.duration_s, 3),
                    sent_bytes=state.sent_bytes,
                    failures=state.failures,
                    error=state.error,
                )
                response.jobs[job.id].CopyFrom(status)
        return response

    async def ReceiveReplica(
        self, request: pb.ReceiveReplicaRequest, context: Any
    ) -> AsyncIterator[pb.ReceiveReplicaResponse]:
        caller = current_caller()
        responses = asyncio.Queue[Response | None]()
        source = NodeName(caller.via or caller.name)
        work = asyncio.create_task(receive(self._replication, source, parse_offer(request), responses.put_nowait))
        work.add_done_callback(lambda _: responses.put_nowait(None))
        try:
            while (response := await responses.get()) is not None:
                yield response_message(response)
            await work
        finally:
            work.cancel()
            await asyncio.gather(work, return_exceptions=True)

    async def watch(self) -> None:
        """Wake the scheduler when a job changes or a guest moves."""
        while True:
            place = self._events.place
            await self._events.wait(place, timeout_s=3600)
            for event in (one.what for one in self._events.after(place) or ()):
                if event.subject == REPLICATION_CFG or (event.kind is Kind.guest and event.action == "moved"):
                    self.scheduler.wake.set()

    async def _states(self, nodes: Collection[str]) -> dict[str, pb.GetReplicationStateResponse]:
        """Return the state of each node that responds. The agent asks for itself, and the caller's view is filtered."""
        request = pb.GetReplicationStateRequest()
        states = {}

        async def ask(node: str) -> None:
            with suppress(KvorumError, grpc.aio.AioRpcError):
                if self.forwarding.is_here(node):
                    states[node] = await self.GetReplicationState(request, None)
                else:
                    stub = Stub(await self._context.peers.reach(node))
                    states[node] = await stub.GetReplicationState(request, timeout=FAN_OUT_TIMEOUT_S)

        await asyncio.gather(*map(ask, nodes))
        return states

    async def _members(self) -> set[str]:
        return {member.name for member in (await self._context.store.status()).members if not member.witness}

    async def _peer_uid(self, node: NodeName) -> str:
        await self._guests.require_target(node)
        return next(str(one.uid) for one in (await self._context.store.status()).members if one.name == node)

    async def _offer(self, node: NodeName, offer: Offer) -> AsyncGenerator[Response, None]:
        call: Any = Stub(await self._context.peers.reach(node)).ReceiveReplica(offer_message(offer))
        try:
            async for message in call:
                if (response := parse_response(message)) is not None:
                    yield response
        except grpc.aio.AioRpcError as error:
            if error.code() is grpc.StatusCode.UNIMPLEMENTED:
                raise Refused(f"{node} runs a version without replication", remedy="upgrade it") from error
            raise unreachable(error, node) from error
        finally:
            call.cancel()

    def _require_arrival(self, migration_id: str, vmid: Vmid) -> None:
        arrival = self._records.arrival(migration_id)
        if arrival is None or arrival.vmid != vmid or arrival.is_finished or arrival.is_offline:
            raise Refused(f"no live migration of guest {vmid} is waiting on {self._host.node()}")

    def _complete_arrival(self, migration_id: str) -> None:
        if (arrival := self._records.arrival(migration_id)) is not None:
            self._records.save(msgspec.structs.replace(arrival, received=[*arrival.received, REPLICA]))


def _message(job_id: str, job: Job | Problem, config: SectionConfig, files: dict[Vmid, GuestFile]) -> pb.ReplicationJob:
    vmid = jobs.guest_of(job_id) if re.fullmatch(jobs.JOB_ID, job_id) else Vmid(0)
    message = pb.ReplicationJob(id=job_id, vmid=vmid, guest_type=TYPES[files[vmid].kind] if vmid in files else "")
    if isinstance(job, Problem):
        message.problem = str(job)
        message.source = files[vmid].node if vmid in files else ""
        message.target = next(one.get("target", "")[:63] for one in config if one.id == job_id)
        return message
    message.source = job.source
    message.target = job.target
    message.schedule = job.schedule
    message.rate = job.rate
    message.disabled = job.is_disabled
    message.comment = job.comment
    message.remove_job = job.remove_job
    if vmid not in files and not job.remove_job:
        message.problem = f"guest {vmid} does not exist"
    return message


def _add_status(job: pb.ReplicationJob, states: dict[str, pb.GetReplicationStateResponse]) -> None:
    if job.source in states and job.id in states[job.source].jobs:
        job.status.CopyFrom(states[job.source].jobs[job.id])
    else:
        job.status.state = "unknown"
    if job.target in states:
        job.status.replica_time = states[job.target].replica_times.get(job.vmid, 0)
    if job.remove_job:
        job.status.state = "removing"
    elif job.problem:
        job.status.state = "failed"
        job.status.error = job.problem
