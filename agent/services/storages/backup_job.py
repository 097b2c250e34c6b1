"""BackupJobService: the jobs in jobs.cfg and the guests that they cover."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
import secrets
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from agent.access.authz.authorizer import current_authorizer
from agent.access.authz.rules.storages.backup import needs_of_job
from agent.access.caller import current_caller
from agent.backup import jobs, results
from agent.backup.archives import TYPES
from agent.backup.copies import require_repositories
from agent.backup.defaults import load_defaults
from agent.backup.guest_config import why_excluded
from agent.backup.restore_test import Result, is_copy, load_results
from agent.backup.results import GUESTS, JOBS, History, path_of
from agent.backup.vzdump import selected_guests
from agent.guests.disk_config import used_disks
from agent.services.forwarding import Forwarding
from agent.services.guest_rpc import task_user
from agent.services.registry import Registry
from agent.store.edit import change, load
from clusterfs import cluster_time
from kvorum.config.backup import (
    BACKUP_OPTIONS,
    COPY_JOB,
    JOB_TYPE,
    JOB_TYPES,
    JOBS_CFG,
    BackupOptions,
    job_values,
    parse_job,
)
from kvorum.config.calendar import parse_schedule
from kvorum.config.problems import Problem
from kvorum.config.sections import Section, SectionConfig
from kvorum.errors import InvalidInput, KvorumError, NotFound, Refused, Unsupported
from kvorum.ids import parse_node_resource
from kvorum.v1 import backup_job_pb2 as pb
from kvorum.v1 import backup_job_pb2_grpc
from kvorum.v1.backup_pb2 import CreateBackupRequest
from kvorum.v1.realm_sync_pb2 import RealmSyncJob


def register(registry: Registry) -> None:
    backup_job_pb2_grpc.add_BackupJobServiceServicer_to_server(BackupJobService(registry), registry.server)
    registry.on_guest_delete(jobs.forget_guest)


def _type_of(request: Any) -> str:
    if (job_type := str(request.type or JOB_TYPE)) not in JOB_TYPES:
        raise InvalidInput("unknown job type", field="type", remedy=f"use one of: {', '.join(JOB_TYPES)}")
    return job_type


def add_results(message: pb.BackupJob | pb.BackupCoverage | RealmSyncJob, history: History | None) -> None:
    if history and history.runs:
        last, message.success_time = history.runs[0], history.success_time_s
        result = pb.BackupResult(time=int(last.time_s), status=last.status, message=last.message, task=last.task)
        message.last_result.CopyFrom(result)


class BackupJobService(backup_job_pb2_grpc.BackupJobServiceServicer):
    def __init__(self, registry: Registry) -> None:
        self._host = registry.guests.host
        self._registry = registry
        self._forwarding = Forwarding(registry.context)
        self._nodes = self._forwarding.nodes

    async def ListBackupJobs(self, request: pb.ListBackupJobsRequest, context: Any) -> pb.ListBackupJobsResponse:
        sections, version = await jobs.load_jobs(self._host, [_type_of(request)])
        found = [await self._message(section) for section in sections if request.id in ("", section.id)]
        if request.id and not found:
            raise jobs.no_such_job(request.id, _type_of(request))
        histories = await results.load_all(self._host, JOBS)
        for job in found:
            add_results(job, histories.get(path_of(JOBS, job.id)))
        return pb.ListBackupJobsResponse(jobs=found, version=version)

    async def CreateBackupJob(self, request: pb.CreateBackupJobRequest, context: Any) -> pb.CreateBackupJobResponse:
        job = request.id or f"{request.type if _type_of(request) != JOB_TYPE else 'backup'}-{secrets.token_hex(4)}"
        default = (await load_defaults(self._host)).options["storage"]
        await self._check_references({"storage": default, **request.options})
        edit = partial(jobs.created, job=job, values=request.options, job_type=_type_of(request))
        await self._authorize(job, edit)
        await self._edit(edit, f"create backup job {job}")
        # A deleted job of the same ID may have had a run that ended later.
        await self._forget_results(job, f"create backup job {job}")
        return pb.CreateBackupJobResponse(id=job)

    async def UpdateBackupJob(self, request: pb.UpdateBackupJobRequest, context: Any) -> pb.UpdateBackupJobResponse:
        await self._check_references(request.options)
        edit = partial(
            jobs.updated,
            job=request.id,
            values=request.options,
            deleted=request.delete_keys,
            job_type=_type_of(request),
        )
        await self._authorize(request.id, edit)
        await self._edit(edit, f"update backup job {request.id}", request.expected_version)
        return pb.UpdateBackupJobResponse()

    async def DeleteBackupJob(self, request: pb.DeleteBackupJobRequest, context: Any) -> pb.DeleteBackupJobResponse:
        await self._edit(
            lambda config: jobs.removed(config, request.id, _type_of(request)), f"delete backup job {request.id}"
        )
        await self._forget_results(request.id, f"delete backup job {request.id}")
        return pb.DeleteBackupJobResponse()

    async def _forget_results(self, job: str, reason: str) -> None:
        with suppress(NotFound):
            await self._host.store.delete(path_of(JOBS, job), reason=reason)

    async def RunBackupJob(self, request: pb.RunBackupJobRequest, context: Any) -> pb.RunBackupJobResponse:
        job_type = _type_of(request)
        content, _ = await load(self._host.store, JOBS_CFG, linearizable=True)
        if (section := SectionConfig.load(content, JOBS_CFG).find(request.id, job_type)) is None:
            raise jobs.no_such_job(request.id, job_type)
        await self._authorize(request.id, lambda config: config)
        if isinstance(options := parse_job(section), Problem):
            raise Refused(str(options))
        if request.node:
            options["node"] = parse_node_resource(request.node)
            await self._check_references({"node": options["node"]})
        is_part = current_caller().is_node and bool(request.run_time)
        due = jobs.DueRun(
            request.id, options, request.run_time if is_part else cluster_time.now(), type=job_type, user=task_user()
        )
        nodes = [name for name, is_online in (await self._registry.online_nodes()).items() if is_online]
        parts = [self._run_on(node, due, request) for node in ([self._host.node()] if is_part else sorted(nodes))]
        response = pb.RunBackupJobResponse()
        outcomes = await asyncio.gather(*parts, return_exceptions=True)
        response.tasks.extend(upid for tasks in outcomes if isinstance(tasks, list) for upid in tasks if upid)
        for error in (one for one in outcomes if isinstance(one, BaseException)):
            if not (isinstance(error, KvorumError) and response.tasks):
                raise error
            response.errors.append(error.message)
        return response

    async def _run_on(self, node: str, due: jobs.DueRun, request: pb.RunBackupJobRequest) -> list[str]:
        if self._forwarding.is_here(node):
            return [await self._registry.job_starters[due.type](due) or ""]
        part = pb.RunBackupJobRequest(id=request.id, type=request.type, node=request.node, run_time=due.time_s)
        try:
            return [*(await self._forwarding.call(node, part)).tasks]
        except Unsupported as error:
            if due.type != JOB_TYPE or isinstance(due.options, Problem):
                raise Unsupported(f"node {node} must be upgraded to run a job on request") from error
            if due.options["node"] not in ("", node):
                return []
            # A node before 0.4.0 backs up its guests without recording the run.
            options = {key: value for key, value in due.options.items() if key in BACKUP_OPTIONS}
            return [(await self._forwarding.call(node, CreateBackupRequest(options=options))).task]

    async def ListBackupCoverage(
        self, request: pb.ListBackupCoverageRequest, context: Any
    ) -> pb.ListBackupCoverageResponse:
        messages = [await self._message(section) for section in (await jobs.load_jobs(self._host))[0]]
        selections = {job.id: set(job.vmids) for job in messages if job.next_run_time}
        if request.vmid:
            content, _ = await load(self._host.store, path := path_of(GUESTS, request.vmid))
            histories = {path: results.decode(content)}
        else:
            histories = await results.load_all(self._host, GUESTS)
        tests, response = await load_results(self._host), pb.ListBackupCoverageResponse()
        for file in await self._host.inventory.all():
            if request.vmid not in (0, file.vmid) or is_copy(file):
                continue
            result = tests.get(file.vmid, Result())
            row = response.guests.add(vmid=file.vmid, name=file.display_name, type=TYPES[file.kind])
            row.jobs.extend(job for job, vmids in selections.items() if file.vmid in vmids)
            row.test_time, row.test_error, row.restored_time = result.time_s, result.error, result.success_time_s
            add_results(row, histories.get(path_of(GUESTS, file.vmid)))
            with suppress(InvalidInput):
                row.disks.update({one.key: why_excluded(one, file.kind) for one in used_disks(file.config, file.kind)})
        return response

    async def _message(self, section: Section) -> pb.BackupJob:
        if isinstance(options := parse_job(section), Problem):
            return pb.BackupJob(id=section.id, options=job_values(section), problem=str(options))
        job = pb.BackupJob(id=section.id, options=options)
        if options.flag("enabled"):
            job.next_run_time = parse_schedule(options["schedule"]).next_after(cluster_time.now()) or 0
        if (node := options["node"]) and node not in await self._nodes():
            job.problem = f"node '{node}' does not exist"
        if section.type != JOB_TYPE:
            return job
        try:
            files = await selected_guests(self._host, options)
            job.vmids.extend(file.vmid for file in files if options["node"] in ("", file.node))
        except NotFound as error:
            job.problem = error.message
        return job

    async def _check_references(self, values: Mapping[str, str]) -> None:
        storages = await self._host.storages()
        for key in ("storage", "target"):
            if (storage := values.get(key)) and "backup" not in storages.options(storage).content:
                raise InvalidInput(f"storage {storage} does not allow backups", field=key, remedy="add that content")
        if (node := values.get("node")) and node not in await self._nodes():
            raise InvalidInput(f"node '{node}' does not exist", field="node", remedy="see 'kvorum node list'")
        if pool := values.get("pool"):
            await selected_guests(self._host, BackupOptions(pool=pool))

    async def _authorize(self, job: str, edit: Callable[[SectionConfig], SectionConfig]) -> None:
        """Check the caller's permissions for the job as it is and as `edit` would leave it, and a copy job's storages."""
        before = SectionConfig.load((await load(self._host.store, JOBS_CFG, linearizable=True))[0], JOBS_CFG)
        storage = (await load_defaults(self._host)).options["storage"]
        for config in (after := edit(before), before):
            if (section := config.find(job)) is not None:
                await current_authorizer().require(needs_of_job(job_values(section), storage))
        if (section := after.find(job, COPY_JOB)) is not None:
            require_repositories(await self._host.storages(), BackupOptions(job_values(section)), is_job=True)

    async def _edit(self, edit: Callable[[SectionConfig], SectionConfig], reason: str, version: int = 0) -> None:
        def apply(content: bytes) -> tuple[None, bytes]:
            return None, edit(SectionConfig.load(content, JOBS_CFG)).to_bytes()

        await change(self._host.store, JOBS_CFG, apply, reason=reason, expected_version=version)
