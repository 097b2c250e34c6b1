"""BackupService: backups, restores and retention on one node."""

# ruff: noqa: N802 - the methods are named by the proto

import os
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import aclosing, suppress
from dataclasses import replace
from functools import partial, wraps
from typing import Any

import grpc

from agent.access.authz.authorizer import Authorizer, current_authorizer
from agent.access.authz.guest_changes import needs_of_update
from agent.access.authz.guest_options import Target
from agent.access.authz.requirements import perm
from agent.access.authz.volumes import may_remove
from agent.backup import (
    archives,
    cluster_config,
    dump,
    dumpdir,
    live_restore,
    prune,
    rebuild,
    repository,
    restore,
    restore_test,
)
from agent.backup.copies import copy_backups, require_repositories
from agent.backup.defaults import default_tmpdir, load_defaults
from agent.backup.files import download, list_files
from agent.backup.guest_config import RestorePlan, is_bare_size
from agent.backup.job_runs import JobRunner
from agent.backup.jobs import Scheduler
from agent.backup.lost_runs import Watcher
from agent.backup.permissions import needs_of_plan, with_nic_firewalls
from agent.backup.report import REPORT_INTERRUPTED, Report, report_interrupted
from agent.backup.restore_disk import DiskRestoreSpec, restore_disk
from agent.backup.scratch import REMOVE_SCRATCH, remove_scratch, workspace
from agent.backup.storage_jobs import StorageJobRunner
from agent.backup.verifications import require_trusted, verify_all
from agent.backup.vm_files.sessions import VmFiles
from agent.backup.vzdump import BackupContext, BackupRun, selected_guests
from agent.datacenter.storage_probe import trimmed
from agent.guests.context import OperationContext
from agent.guests.inventory import GuestFile, GuestKind
from agent.guests.schema import check_config, split_cleared
from agent.notifications.dispatcher import Dispatcher
from agent.notifications.watching import NotificationWatcher
from agent.rpc.errors import unreachable
from agent.services.forwarding import Forwarding
from agent.services.guest_rpc import Rpc, Work, task_user
from agent.services.guests.datacenter_limits import authorize_rate, authorize_tags
from agent.services.guests.new_guest import checked_reservation
from agent.services.idempotency import IdempotencyGuard, current_idempotency_key, idempotent
from agent.services.registry import Registry
from agent.storage.drivers.restic import ResticStorage
from agent.tasks import TaskHandle
from agent.tasks.files import MAX_LOG_LINES
from agent.tasks.inline import InlineHandle
from kvorum.config import GuestConfig
from kvorum.config.backup import BACKUP_OPTIONS, COPY_JOB, JOB_TYPE, VERIFY_JOB, BackupOptions, parse_options
from kvorum.config.options import redact_file
from kvorum.config.vzdump_conf import DEFAULTABLE
from kvorum.errors import InvalidInput, NotFound, Refused
from kvorum.ids import Vmid, Volid, parse_vmid
from kvorum.upid import worker_type
from kvorum.v1 import backup_pb2 as pb
from kvorum.v1 import backup_pb2_grpc
from kvorum.v1.backup_pb2_grpc import BackupServiceStub as Stub

# Listing files reads a whole archive.
_FORWARD_TIMEOUT_S = 3600.0


def register(registry: Registry) -> None:
    service = BackupService(registry)
    host = registry.guests.host
    backup_pb2_grpc.add_BackupServiceServicer_to_server(service, registry.server)
    registry.add_undo(REMOVE_SCRATCH, remove_scratch, needs_quorum=False)
    registry.add_undo(dump.RELEASE_GUEST, partial(dump.release_after_crash, host))
    registry.add_undo(restore.REVERT_FIREWALL, partial(restore.revert_firewall, host))
    registry.add_undo(live_restore.ABANDON, partial(live_restore.abandon, host))
    registry.add_undo(repository.RELEASE_LOCKS, partial(repository.release_locks, host))
    registry.add_undo(restore_test.REMOVE_COPY, partial(restore_test.remove_copy, host))
    registry.add_undo(REPORT_INTERRUPTED, partial(report_interrupted, host, service.backups.notify))
    state = registry.context.paths.tasks.parent / "backup-jobs.json"
    starters = registry.job_starters
    tasks = registry.context.tasks
    online = registry.online_nodes
    starters[JOB_TYPE] = JobRunner(service.backups, tasks, online).start
    starters[VERIFY_JOB] = starters[COPY_JOB] = StorageJobRunner(host, tasks, online).start
    registry.add_loop("lost backups", Watcher(host, service.backups.notify, tasks, registry.has_lost).run)
    registry.add_loop("backup jobs", Scheduler(host, state, lambda due: starters[due.type](due)).run)


def _on_node(method: Callable[[Any, Any, Any], Awaitable[Any]]) -> Rpc:
    @wraps(method)
    async def rpc(self: "BackupService", request: Any, context: Any) -> Any:
        if node := self.forwarding.elsewhere(request.node):
            return await self.forwarding.call(node, request, timeout_s=_FORWARD_TIMEOUT_S)
        return await method(self, request, context)

    return rpc


class BackupService(backup_pb2_grpc.BackupServiceServicer):
    def __init__(self, registry: Registry) -> None:
        context = registry.context
        self._registry = registry
        self._host = registry.guests.host
        self._tasks = context.tasks
        self.forwarding = Forwarding(context)
        self.once = IdempotencyGuard(context)
        notify = Dispatcher(NotificationWatcher(registry.core, registry.events).load).notify
        self._vm_files = VmFiles(self._host, self._open_files)
        self.backups = BackupContext(
            self._host, lambda: context.require_identity().cluster_name, notify, self._start_on, self._log_of
        )

    @idempotent
    @_on_node
    async def CreateBackup(self, request: pb.CreateBackupRequest, context: Any) -> pb.CreateBackupResponse:
        directory, given = dumpdir.split_dumpdir(request.options)
        options = parse_options(given | ({"storage": dumpdir.STORAGE} if directory else {}))
        host = await dumpdir.with_dumpdir(self._host, directory) if directory else self._host
        authorizer = current_authorizer()
        defaults = await load_defaults(self._host)
        # Fixing the storage keeps a backup that follows its guest to another node on the one that is authorized here.
        options["storage"] = defaults.under(options)["storage"]
        needed = ["Datastore.AllocateSpace", *(["Datastore.Allocate"] if options["prune-backups"] else [])]
        await authorizer.require([("", perm(f"/storage/{options['storage']}", *needed))])
        principal = await authorizer.principal(bypass_cache=not options.guests())
        for vmid in options.guests():
            await self._host.inventory.find_current(Vmid(vmid))
        vmids = [vmid for vmid in await self._local_guests(options) if principal.may(f"/vms/{vmid}", "VM.Backup")]
        if not vmids and not options.flag("cluster-config"):
            return pb.CreateBackupResponse()
        (await host.storages()).require_content(options["storage"], "backup")

        async def work(handle: TaskHandle) -> None:
            report = Report(self._host, self.backups.notify, handle.upid, [*vmids])
            await BackupRun(replace(self.backups, host=host), handle, options, defaults, report).run()

        return pb.CreateBackupResponse(
            task=self._start("vzdump", str(vmids[0]) if len(vmids) == 1 else "", work, vmids)
        )

    @_on_node
    async def GetBackupDefaults(
        self, request: pb.GetBackupDefaultsRequest, context: Any
    ) -> pb.GetBackupDefaultsResponse:
        principal = await current_authorizer().principal()
        defaults = await load_defaults(self._host)
        options = defaults.under({"storage": request.storage} if request.storage else {})
        found = {name: options[name] for name in DEFAULTABLE if options[name]}
        if any(principal.may(f"/storage/{found['storage']}", f"Datastore.{one}") for one in ("Audit", "AllocateSpace")):
            found["prune-backups"] = defaults.retention({"storage": found["storage"]}, await self._host.storages())
        else:
            del found["storage"]
        if not principal.may("/", "Sys.Audit"):
            found = {name: value for name, value in found.items() if name not in ("script", "tmpdir", "mailto")}
        return pb.GetBackupDefaultsResponse(options=found, warnings=defaults.warnings)

    @idempotent
    @_on_node
    async def RestoreBackup(self, request: pb.RestoreBackupRequest, context: Any) -> Any:
        vmid = parse_vmid(request.vmid)
        kind = archives.guest_kind(request.archive)
        host = self._host
        if request.type not in ("", archives.TYPES[kind]):
            raise InvalidInput(f"this backup is of type {archives.TYPES[kind]}, not {request.type}", field="archive")
        old = None
        with suppress(NotFound):
            old = await host.inventory.find_current(vmid) if request.force else None
        if old and old.node != host.node():
            if request.node:
                raise Refused(f"guest {vmid} is on {old.node}", remedy="restore it there, or to another ID")
            self.forwarding.require_first_hop(f"guest {vmid}")
            return await self.forwarding.call(old.node, request)
        self.forwarding.require_guests_here()
        if old and request.pool:
            await self._require_member(vmid, request.pool)
        authorizer = current_authorizer()
        target = Target(kind, vmid, "" if old else request.pool)
        await _authorize_restore(host, authorizer, request, target, old)
        if not request.allow_damaged:
            await require_trusted(host, request.archive)
        # VM.Backup alone must not undo the firewall that an administrator has set up since the backup.
        with_firewall = not old or (await authorizer.principal()).may(f"/vms/{vmid}", "VM.Allocate")
        settings, _ = split_cleared(request.config, kind)
        check_config({k: f"local:{v}" if is_bare_size(k, v) else v for k, v in settings.items()}, kind)
        if old:
            await restore.check_replaceable(host, vmid, kind)
        elif (await authorizer.principal()).is_trusted and vmid in await rebuild.restoring(host):
            # The guest counted towards its pool before the cluster was lost.
            host = host.without_quota_limits()
        new = None if old else await checked_reservation(host, vmid, kind, request.pool)
        spec = restore.RestoreSpec(
            request.archive,
            vmid,
            request.storage,
            request.unique,
            request.start,
            request.bytes_per_second,
            dict(request.config),
            with_firewall=with_firewall,
            ignore_unpack_errors=request.ignore_unpack_errors,
            is_live=request.live,
        )
        work = partial(
            restore.restore_guest, host, spec=spec, new=new, review=partial(_review, authorizer, target, with_firewall)
        )
        upid = self._start(worker_type(kind.task_prefix, "restore"), str(vmid), work)
        if new:
            await new.wait()
        return pb.RestoreBackupResponse(task=upid)

    @idempotent
    async def RestoreBackupDisk(self, request: pb.RestoreBackupDiskRequest, context: Any) -> Any:
        vmid = parse_vmid(request.vmid)
        if archives.guest_kind(request.archive) is not GuestKind.vm:
            raise InvalidInput("this is not the backup of a VM", field="archive")
        if (node := (await self._host.inventory.find_current(vmid)).node) != self._host.node():
            self.forwarding.require_first_hop(f"guest {vmid}")
            return await self.forwarding.call(node, request)
        await authorize_rate(self._host, "restore", request.bytes_per_second)
        if not request.allow_damaged:
            await require_trusted(self._host, request.archive)
        spec = DiskRestoreSpec(request.archive, request.disk, vmid, request.storage, request.bytes_per_second)
        work = partial(restore_disk, self._host, spec=spec)
        return pb.RestoreBackupDiskResponse(task=self._start("restoredisk", str(vmid), work))

    @_on_node
    async def GetBackupConfig(self, request: pb.GetBackupConfigRequest, context: Any) -> pb.GetBackupConfigResponse:
        async with workspace(InlineHandle(), await default_tmpdir(self._host)) as space:
            archive = await archives.inspect(await self._host.storages(), space, request.archive)
        return pb.GetBackupConfigResponse(config=redact_file(archive.config))

    @_on_node
    async def ListBackupFiles(self, request: pb.ListBackupFilesRequest, context: Any) -> pb.ListBackupFilesResponse:
        rows = await list_files(self._host, self._vm_files, request.archive, request.path)
        files = (
            pb.BackupFile(
                path=os.fsencode(row["path"]),
                type=row["type"],
                size_bytes=row["size"],
                change_time=row["mtime"],
                link_target=os.fsencode(row.get("target", "")),
            )
            for row in rows
        )
        return pb.ListBackupFilesResponse(files=files)

    async def DownloadBackupFile(
        self, request: pb.DownloadBackupFileRequest, context: Any
    ) -> AsyncIterator[pb.DownloadBackupFileResponse]:
        if node := self.forwarding.elsewhere(request.node):
            async for response in self.forwarding.stream(node, request):
                yield response
            return
        async with aclosing(download(self._host, self._vm_files, request.archive, request.path)) as chunks:
            async for data in chunks:
                yield pb.DownloadBackupFileResponse(data=data)

    @idempotent
    @_on_node
    async def VerifyBackups(self, request: pb.VerifyBackupsRequest, context: Any) -> pb.VerifyBackupsResponse:
        work = partial(verify_all, self._host, storage=request.storage, archive=request.archive)
        return pb.VerifyBackupsResponse(task=self._start("verifybackups", "", work))

    @idempotent
    @_on_node
    async def CopyBackups(self, request: pb.CopyBackupsRequest, context: Any) -> pb.CopyBackupsResponse:
        options = parse_options(request.options, job_type=COPY_JOB)
        require_repositories(await self._host.storages(), options)
        work = partial(copy_backups, self._host, options=options)
        return pb.CopyBackupsResponse(task=self._start("copybackups", options["storage"], work))

    @idempotent
    @_on_node
    async def TestBackup(self, request: pb.TestBackupRequest, context: Any) -> pb.TestBackupResponse:
        self.forwarding.require_guests_here()
        if not (vmid := archives.archive_name(request.archive).vmid):
            raise InvalidInput("the name contains no guest ID", field="archive", remedy="use a guest's backup volume")
        values = {"storage": request.storage, "command": request.command, "timeout": str(request.timeout_seconds or "")}
        options = parse_options({"vmid": str(vmid), **{f"restore-test-{key}": value for key, value in values.items()}})
        work = partial(
            restore_test.run_test, self._host, vmid=Vmid(vmid), archive=Volid(request.archive), options=options
        )
        return pb.TestBackupResponse(task=self._start("restoretest", str(vmid), work))

    @_on_node
    async def PlanPrune(self, request: pb.PlanPruneRequest, context: Any) -> pb.PlanPruneResponse:
        return pb.PlanPruneResponse(marks={str(volid): mark for volid, mark in (await self._marks(request)).items()})

    @idempotent
    @_on_node
    async def PruneBackups(self, request: pb.PruneBackupsRequest, context: Any) -> pb.PruneBackupsResponse:
        # The rule has checked the guest ID, which does not cover a deleted guest's backups.
        principal = await current_authorizer().principal()
        # Bad input fails the call. The task plans again, so that its log has the plan's warnings.
        await self._marks(request)

        async def work(handle: TaskHandle) -> None:
            marks = {one: mark for one, mark in (await self._marks(request)).items() if may_remove(principal, one)}
            await prune.remove(self._host, handle, request.storage, marks)

        return pb.PruneBackupsResponse(task=self._start("prunebackups", request.storage, work))

    @idempotent
    @_on_node
    async def RestoreClusterConfig(
        self, request: pb.RestoreClusterConfigRequest, context: Any
    ) -> pb.RestoreClusterConfigResponse:
        cluster_config.require_config_archive(request.archive)
        work = partial(cluster_config.restore, self._host, archive=request.archive, automation=request.automation)
        return pb.RestoreClusterConfigResponse(task=self._start("restoreconfig", "", work))

    @_on_node
    async def PlanRebuild(self, request: pb.PlanRebuildRequest, context: Any) -> pb.PlanRebuildResponse:
        source = await rebuild.Rebuild.open(self._host, InlineHandle(), self._rebuild_spec(request))
        guests = [
            pb.RebuildGuest(
                vmid=one.vmid,
                name=one.old.display_name if one.old else "",
                node=self._host.node(),
                action=one.action,
                archive=one.archive,
                backup_time=rebuild.time_of(one.archive),
                note=one.note,
            )
            for one in await source.plan()
        ]
        return pb.PlanRebuildResponse(archive=source.archive, guests=guests)

    @idempotent
    @_on_node
    async def RebuildCluster(self, request: pb.RebuildClusterRequest, context: Any) -> pb.RebuildClusterResponse:
        if request.step not in rebuild.STEPS:
            raise InvalidInput("unknown step", field="step", remedy=f"use one of: {', '.join(rebuild.STEPS)}")
        spec = self._rebuild_spec(request)

        async def work(handle: TaskHandle) -> None:
            await (await rebuild.Rebuild.open(self._host, handle, spec)).run(request.step)

        return pb.RebuildClusterResponse(task=self._start("restoreconfig", "", work))

    def _rebuild_spec(self, request: pb.PlanRebuildRequest | pb.RebuildClusterRequest) -> rebuild.RebuildSpec:
        self.forwarding.require_guests_here()
        nodes = [*request.nodes] or [str(self._host.node())]
        return rebuild.RebuildSpec(request.storage, request.archive, nodes, request.target_storage)

    @idempotent
    @_on_node
    async def ChangeRepositoryPassword(
        self, request: pb.ChangeRepositoryPasswordRequest, context: Any
    ) -> pb.ChangeRepositoryPasswordResponse:
        if not isinstance(driver := (await self._host.storages()).driver(request.storage), ResticStorage):
            raise InvalidInput(f"{request.storage} is not a restic storage", field="storage", remedy="edit it instead")
        if not re.fullmatch(r"[^\0\r\n]{1,1024}", password := trimmed(request.password)):
            raise InvalidInput("invalid password", field="password", remedy="use one line of up to 1024 characters")

        async def work(handle: TaskHandle) -> None:
            async with repository.locking(handle, driver):
                await driver.change_password(password)

        return pb.ChangeRepositoryPasswordResponse(task=self._start("changepassword", request.storage, work))

    async def _marks(self, request: pb.PlanPruneRequest | pb.PruneBackupsRequest) -> dict[Volid, str]:
        if request.type not in ("", "qemu", "lxc", "config"):
            raise InvalidInput("invalid backup type", field="type", remedy="use qemu, lxc or config")
        return await prune.plan(
            self._host,
            request.storage,
            request.retention,
            lambda name: request.vmid in (0, name.vmid) and request.type in ("", name.type),
        )

    def _open_files(self, archive: str, work: Work) -> str:
        return self._tasks.start("filerestore", str(archives.archive_name(archive).vmid or ""), task_user(), work)

    async def _local_guests(self, options: BackupOptions) -> list[Vmid]:
        return [file.vmid for file in await selected_guests(self._host, options) if file.node == self._host.node()]

    async def _start_on(self, node: str, options: Mapping[str, str]) -> str:
        """Continue a backup that is already authorized on another node."""
        request = pb.CreateBackupRequest(
            options={key: value for key, value in options.items() if key in BACKUP_OPTIONS}
        )
        try:
            stub: Any = Stub(await self._registry.context.peers.reach(node))
            if upid := (await stub.CreateBackup(request, timeout=30)).task:
                return str(upid)
        except grpc.aio.AioRpcError as error:
            raise unreachable(error, node) from error
        raise Refused("the guest keeps moving between nodes", remedy="try again")

    async def _log_of(self, upid: str) -> list[str]:
        return [text for _, text in (await self._tasks.log_page(upid, limit=MAX_LOG_LINES)).lines]

    async def _require_member(self, vmid: Vmid, pool: str) -> None:
        found = (await self._registry.access.register.afresh()).config.pools.get(pool)
        if found is None or vmid not in found.guests:
            raise InvalidInput("an overwritten guest stays in its pool", field="pool", remedy="omit the pool")

    def _start(self, task_type: str, subject: str, work: Work, vmids: Iterable[int] = ()) -> str:
        key = current_idempotency_key()
        return self._tasks.start(task_type, subject, task_user(), work, idempotency_key=key, vmids=vmids)


async def _authorize_restore(
    context: OperationContext,
    authorizer: Authorizer,
    request: pb.RestoreBackupRequest,
    target: Target,
    old: GuestFile | None,
) -> None:
    needs = [target.perm("VM.Allocate", *(["VM.Backup"] if old else []), is_any_enough=True)]
    needs += [target.perm("VM.PowerMgmt")] if request.start or request.live else []
    await authorizer.require(("", need) for need in needs)
    # The plan's review decides whether the container may be privileged, and knows the storage of a bare size.
    settings = {k: v for k, v in request.config.items() if k != "unprivileged" and not is_bare_size(k, v)}
    current = (old.config if old else GuestConfig()).set("unprivileged", "1")
    await authorizer.require(needs_of_update(target, current, settings))
    if "tags" in settings:
        await authorize_tags(authorizer, context, current.get("tags", ""), settings["tags"])
    await authorize_rate(context, "restore", request.bytes_per_second)


async def _review(
    authorizer: Authorizer, target: Target, with_firewall: bool, plan: RestorePlan, old: GuestFile | None
) -> RestorePlan:
    await authorizer.require(needs_of_plan(plan, target, old))
    return with_nic_firewalls(plan, old) if old and not with_firewall else plan
