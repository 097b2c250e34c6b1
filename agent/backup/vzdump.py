"""The vzdump task: backs up guests one after another, then tests, prunes and notifies."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property, partial
from pathlib import Path

from agent.background import uninterrupted
from agent.guests.context import OperationContext
from agent.guests.identity import wait_for_own_second
from agent.guests.inventory import GuestFile
from agent.host.commands import run
from agent.storage import Storages
from agent.storage.drivers.restic import ResticStorage
from agent.store.edit import load
from agent.tasks import TaskHandle
from kvorum.config.backup import SELECTORS, BackupOptions, render_notes
from kvorum.config.retention import parse_retention
from kvorum.config.user_cfg import USER_CFG, UserConfig
from kvorum.errors import KvorumError, Locked, NotFound, Refused, TaskFailed
from kvorum.ids import Vmid, Volid

from . import archives, cluster_config, lost_runs, prune, repair, restore_test, verifications
from .defaults import Defaults
from .dump import GuestBackup, PoweredOffError
from .guest_log import GuestLog
from .report import Notify, Report
from .repository import reading
from .results import Status
from .scratch import workspace

HOOK_TIMEOUT_S = 86400.0


@dataclass(frozen=True, slots=True)
class BackupContext:
    host: OperationContext
    cluster_name: Callable[[], str]
    notify: Notify
    # Starts a backup on another node and returns its UPID.
    start_on: Callable[[str, Mapping[str, str]], Awaitable[str]]
    # Returns the lines that a task has logged.
    log_of: Callable[[str], Awaitable[list[str]]]
    # One task at a time runs on a node, to limit the load on its disks.
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


async def selected_guests(context: OperationContext, options: BackupOptions) -> list[GuestFile]:
    """Return the selected guests on all nodes. Raises NotFound for an unknown pool."""
    files = {int(file.vmid): file for file in await context.inventory.all() if not restore_test.is_copy(file)}
    members = frozenset[int]()
    if pool := options["pool"]:
        pools = UserConfig.parse((await load(context.store, USER_CFG))[0]).pools
        if pool not in pools:
            raise NotFound(f"pool '{pool}' does not exist", remedy="see 'kvorum pool list'")
        members = pools[pool].guests
    return [files[vmid] for vmid in options.select(files, members)]


@dataclass
class BackupRun:
    context: BackupContext
    handle: TaskHandle
    requested: BackupOptions
    defaults: Defaults
    # Its pending guests are the ones to back up.
    report: Report
    # New backups to restic, whose groups are pruned together at the end.
    _unpruned: list[Volid] = field(default_factory=list)

    @cached_property
    def options(self) -> BackupOptions:
        return self.defaults.under(self.requested)

    async def run(self) -> None:
        """Back up the guests. One failure does not stop the others, but fails the task."""
        report = self.report
        report.storage = self.options["storage"]
        report.mailto = self.options.mailto()
        step = report.recovery_step()
        self.handle.leave(step)
        for warning in (*self.defaults.warnings, *self.options.warnings().values()):
            self.handle.warn(warning)
        try:
            await lost_runs.announce(report.host, report.upid, step.arguments)
            await self._attempt("job", self._run_locked([*report.pending]))
        except BaseException as error:
            report.errors.append(_describe(error))
            raise
        finally:
            await uninterrupted(self._report)
            if report.mail_error:
                self.handle.warn(report.mail_error)
        if report.errors:
            self.handle.log("INFO: Backup job finished with errors")
            raise TaskFailed("; ".join(report.errors))
        self.handle.log("INFO: Backup job finished successfully")

    async def _report(self) -> None:
        await self.report.finish(notify_success=self.options["mailnotification"] == "always")
        if self.report.is_recorded:
            await lost_runs.withdraw(self.report.host, self.report.upid)

    async def _attempt(self, subject: str, work: Awaitable[None], log: GuestLog | None = None) -> str:
        """Run a part of the task, and return its error or an empty string."""
        try:
            await work
        except KvorumError as error:
            text = _describe(error)
            self.report.errors.append(f"{subject}: {text}")
            if log is not None and not log.has_succeeded:
                log.fail(text)
            else:
                self.handle.log(f"ERROR: {subject}: {text}")
            return text
        return ""

    async def _abort_hook(self, hook: Awaitable[None]) -> None:
        """Run a closing phase. Its failure is only logged, so that the task's error names the original cause."""
        try:
            await hook
        except KvorumError as error:
            self.handle.log(f"ERROR: {error.message}")

    async def _run_locked(self, vmids: Sequence[Vmid]) -> None:
        if (lock := self.context.lock).locked():
            self.handle.progress(-1.0, "waiting for another backup on this node")
        try:
            await asyncio.wait_for(lock.acquire(), 60 * self.options.number("lockwait") + 0.1)
        except TimeoutError:
            raise Locked("another backup is still running on this node", remedy="increase 'lockwait'") from None
        try:
            await self._hook("job-init")
            await self._hook("job-start")
            is_repaired = await self._repair()
            if self.options.flag("cluster-config"):
                await self._attempt("cluster configuration", self._back_up_config())
            for vmid in vmids:
                log = GuestLog(self.handle, vmid)
                if error := await self._attempt(f"guest {vmid}", self._back_up_or_follow(vmid, log), log):
                    await self.report.record_guest(vmid, Status.failed, error)
            if self._unpruned:
                await self._recheck(is_repaired=is_repaired)
                await self._prune(self._unpruned)
            await self._hook("job-end")
        except BaseException:
            await self._abort_hook(self._hook("job-abort"))
            raise
        finally:
            lock.release()

    def _warn(self, text: str) -> None:
        self.handle.warn(text)
        self.report.warnings.append(text)

    async def _repair(self) -> bool:
        """Repair the storage if it is a damaged restic repository, and return whether it was."""
        host = self.context.host
        storages = await host.storages()
        storage = self.options["storage"]
        if storage not in storages.ids() or not await verifications.is_damaged(host, storages, storage):
            return False
        if problem := await repair.drop_damage(host, self.handle, storage):
            self._warn(problem)
        return not problem

    async def _recheck(self, *, is_repaired: bool) -> None:
        try:
            damaged = await repair.recheck(self.context.host, self.handle, self.options["storage"])
        except KvorumError as error:
            self.handle.warn(f"cannot check the damaged backups: {error.message}")
            return
        if damaged and is_repaired:
            self._warn(
                f"the repository is repaired, but {len(damaged)} backup(s) still lack data, such as {damaged[0]}"
            )

    async def _require_intact(self, storages: Storages, volid: Volid) -> None:
        """Read a new backup back if its repository has damaged data, which it may have reused."""
        host = self.context.host
        if await verifications.is_damaged(host, storages, storage := self.options["storage"]):
            async with reading(self.handle, storages, storage):
                listed = await storages.list(storage, "backup")
                tmpdir = self.options["tmpdir"]
                if failures := await verifications.read_each(host, self.handle, listed, [volid], tmpdir=tmpdir):
                    raise TaskFailed(f"{volid} uses damaged data of its repository: {failures[volid]}")

    async def _back_up_or_follow(self, vmid: Vmid, log: GuestLog) -> None:
        host = self.context.host
        try:
            await self._back_up(await host.own(vmid), log)
            await self.report.record_guest(vmid, Status.ok)
        except Refused:
            if (node := (await host.inventory.find_current(vmid)).node) == host.node():
                raise
            options = {k: v for k, v in self.requested.items() if k not in (*SELECTORS, "exclude", "cluster-config")}
            upid = await self.context.start_on(node, {**options, "vmid": str(vmid)})
            self.handle.log(f"guest {vmid} has moved to {node}, which backs it up in task {upid}")
            self.report.pending.remove(vmid)

    async def _back_up(self, file: GuestFile, log: GuestLog) -> None:
        host, options, kind = self.context.host, self.options, archives.TYPES[file.kind]
        first_line = len(await self.context.log_of(self.handle.upid))
        log.start(kind, file.display_name, options["mode"])
        storages = await host.storages()
        await wait_for_own_second(host.store, file.vmid)
        volid = await archives.new_volid(storages, options, f"{kind}-{file.vmid}")
        env = {"VMTYPE": kind, "HOSTNAME": file.display_name, "TARGET": _path(storages, volid) or volid}
        hook = partial(self._hook, arguments=(options["mode"], str(file.vmid)), env=env)

        async def write() -> None:
            async with workspace(self.handle, options["tmpdir"]) as space:
                notes = self._notes(file.display_name, str(file.vmid))
                log.creating(env["TARGET"])
                backup = GuestBackup(host, storages, space, file, options, hook)
                await backup.write(volid, notes)
            with suppress(KvorumError):
                log.written(await backup.size(volid))

        try:
            await hook("backup-start")
            try:
                await write()
            except PoweredOffError as error:
                # HA could not restart the guest until a second attempt has finished.
                if await host.is_ha_managed(file):
                    raise
                self.handle.warn(f"{error.message}; starting again with the stopped guest")
                await write()
            if options.flag("restore-test"):
                await restore_test.run_test(host, self.handle, file.vmid, volid, options)
            await self._finish(storages, volid)
            await hook("backup-end")
            log.finish()
        except BaseException as error:
            log.fail(_describe(error))
            await self._abort_hook(hook("backup-abort"))
            raise
        finally:
            await self._abort_hook(self._store_log(log, first_line, volid, hook, env))

    async def _store_log(
        self, log: GuestLog, first_line: int, volid: Volid, hook: Callable[..., Awaitable[None]], env: Mapping[str, str]
    ) -> None:
        """Write the guest's part of the task log beside a new archive file, and run the phase `log-end` with it."""
        has_file = volid in self.report.written and env["TARGET"].startswith("/")
        if not has_file and not self.options["script"]:
            return
        text = log.file_text((await self.context.log_of(self.handle.upid))[first_line:])
        async with workspace(self.handle, self.options["tmpdir"]) as space:
            path = space.private / f"{volid.rpartition('/')[2].partition('.')[0]}.log"
            try:
                path.write_text(text)
                if has_file:
                    await archives.write_file(space, beside := Path(env["TARGET"]).with_name(path.name), [path])
                    path = beside
            except (KvorumError, OSError) as error:
                self.handle.warn(f"cannot store the backup's log: {error}")
            await hook("log-end", env={**env, "LOGFILE": str(path)})

    async def _back_up_config(self) -> None:
        host = self.context.host
        storages = await host.storages()
        volid = await archives.new_volid(storages, self.options, f"config-{host.node()}")
        async with workspace(self.handle, self.options["tmpdir"]) as space:
            await cluster_config.export(host, path := space.private / "config.tar")
            await archives.store(
                storages, space, volid, [path, space.worker("relay_tar")], self.options, notes=self._notes()
            )
        await self._finish(storages, volid)

    async def _finish(self, storages: Storages, volid: Volid) -> None:
        """Record a successful backup, and prune its group unless that has to wait for other nodes."""
        await self._require_intact(storages, volid)
        self.report.written.append(volid)
        self.handle.log(f"finished {volid}")
        if isinstance(storages.driver(self.options["storage"]), ResticStorage):
            self._unpruned.append(volid)
        else:
            await self._prune([volid])

    async def _prune(self, new: Sequence[Volid]) -> None:
        """Prune the groups of new backups."""
        host = self.context.host
        storage = self.options["storage"]
        groups = {archives.archive_name(volid).group for volid in new}
        try:
            retention = self.defaults.retention(self.requested, await host.storages())
            if self.options.flag("remove") and parse_retention(retention):
                marks = await prune.plan(host, storage, retention, lambda name: name.group in groups)
                # After a clock change, a new backup may not have the latest time.
                marks = {volid: mark for volid, mark in marks.items() if volid not in new}
                if "remove" in marks.values():
                    await prune.remove(host, self.handle, storage, marks)
        except KvorumError as error:
            self.handle.warn(f"cannot prune older backups: {_describe(error)}")

    def _notes(self, name: str = "", vmid: str = "") -> str:
        values = {
            "cluster": self.context.cluster_name(),
            "node": self.context.host.node(),
            "guestname": name,
            "vmid": vmid,
        }
        return render_notes(self.options["notes-template"], values)

    async def _hook(self, phase: str, arguments: Sequence[str] = (), env: Mapping[str, str] | None = None) -> None:
        if not (script := self.options["script"]):
            return
        storage = self.options["storage"]
        directory = _path(await self.context.host.storages(), Volid(f"{storage}:backup/x.tar")).rpartition("/")[0]
        try:
            done = await run(
                [script, phase, *arguments],
                env={"STOREID": storage, "DUMPDIR": directory, **(env or {})},
                timeout_s=HOOK_TIMEOUT_S,
            )
        except KvorumError as error:
            raise TaskFailed(f"the hook script failed in {phase}: {error.message}") from error
        if output := (done.stdout + done.stderr).decode(errors="replace").strip():
            self.handle.log(output)


def _describe(error: BaseException) -> str:
    if isinstance(error, KvorumError):
        return error.message + (f" ({error.remedy})" if error.remedy else "")
    return "the task was cancelled" if isinstance(error, asyncio.CancelledError) else f"unexpected error: {error}"


def _path(storages: Storages, volid: Volid) -> str:
    with suppress(KvorumError):
        return str(storages.path(volid))
    return ""
