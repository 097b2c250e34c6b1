"""The coordinator's checks of what the store describes. They cover the guests of offline and older nodes too."""

import asyncio
import math
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress

from agent.backup import results
from agent.backup.jobs import load_jobs
from agent.backup.restore_test import is_copy
from agent.backup.results import GUESTS, JOBS, History, path_of
from agent.backup.verifications import VERIFIED, load_failures
from agent.backup.vzdump import selected_guests
from agent.context import AgentContext
from agent.doctor import config_files
from agent.firewall import rollbacks
from agent.firewall.compiler import check_references
from agent.guests import early_rules
from agent.guests.context import OperationContext
from agent.guests.inventory import parse_guest_path
from agent.ha.admission import reserve_of
from agent.ha.status import HaSnapshot, HaSnapshotReader
from agent.store.edit import load
from clusterfs import cluster_time
from ha import obstacles
from ha.config.options import DATACENTER_CFG
from ha.config.resources import RESOURCES_CFG
from ha.runtime.load_reports import REFRESH_S
from ha.status import MANAGER_STATUS, parse_manager_status
from kvorum.config.backup import COPY_JOB, JOBS_CFG, VERIFY_JOB, parse_job
from kvorum.config.calendar import parse_schedule
from kvorum.config.problems import Problem
from kvorum.config.sections import SectionConfig
from kvorum.config.user_cfg import USER_CFG
from kvorum.errors import ConfigError, NotFound
from kvorum.firewall.scope import CLUSTER, Scope

from . import backup_rules, cluster_rules
from .check import Check, Result
from .model import Finding


class BackupCheck(Check):
    name = "backup"

    def __init__(self, host: OperationContext) -> None:
        super().__init__()
        self._host = host
        self._selected_s: dict[int, float] = {}
        self._histories: dict[str, tuple[int, History]] = {}
        # Each guest's config path at the last run, or None while there is no job.
        self._guest_paths: set[str] | None = None
        self._changed_paths: set[str] = set()
        self._last: tuple[Result, float] | None = None

    def on_path(self, path: str) -> None:
        is_input = path.startswith(("backup-results", USER_CFG)) and not path.startswith(VERIFIED)
        if path == JOBS_CFG or (self._guest_paths is not None and is_input):
            self.reset()
        elif self._guest_paths is not None and parse_guest_path(path):
            self._changed_paths.add(path)
            self.wake.set()

    def reset(self) -> None:
        self._last = None
        super().reset()

    async def run(self, previous: Sequence[Finding]) -> Result:
        changed = self._changed_paths
        self._changed_paths = set()
        last = self._last
        if last is None or cluster_time.now() >= last[1] or await self._has_new_or_lost_guest(changed):
            # A change during the evaluation clears this again.
            self._last = pending = (Result(previous), 0.0)
            last = await self._evaluate(previous)
            self._last = last if self._last is pending else None
        return Result(last[0].findings, min(last[1] - cluster_time.now(), 3600.0), last[0].figures)

    async def _has_new_or_lost_guest(self, paths: set[str]) -> bool:
        """Return whether a guest was created, moved or deleted. An edit of its config changes nothing here."""
        for path in paths:
            if path not in (self._guest_paths or ()) or not (await load(self._host.store, path))[1]:
                return True
        return False

    async def _evaluate(self, previous: Sequence[Finding]) -> tuple[Result, float]:
        parsed = {section.id: parse_job(section) for section in (await load_jobs(self._host))[0]}
        enabled = {id_: one for id_, one in parsed.items() if not isinstance(one, Problem) and one.flag("enabled")}
        if not enabled:
            self._guest_paths = None
            self._histories = {}
            self._selected_s = {}
            return Result([]), math.inf
        files = await self._host.inventory.all()
        self._guest_paths = {file.path for file in files}
        histories = await self._load_histories()
        now_s = cluster_time.now()
        overdue = {int(one.key) for one in previous if one.kind == "backup-overdue"}
        jobs = []
        guests = dict[int, backup_rules.Guest]()
        for id_, options in enabled.items():
            selected = []
            with suppress(NotFound):  # an unknown pool fails the job's runs
                selected = [
                    one for one in await selected_guests(self._host, options) if options["node"] in ("", one.node)
                ]
            for file in selected:
                # A previous coordinator's verdict stands, although this one has only just seen the guest.
                since_s = self._selected_s.get(file.vmid, 0.0 if file.vmid in overdue else now_s)
                history = histories.get(f"{GUESTS}/{file.vmid}.json", History())
                guests[file.vmid] = backup_rules.Guest(file.kind, history, since_s)
            schedule = parse_schedule(options["schedule"])
            history = histories.get(path_of(JOBS, id_), History())
            vmids = [file.vmid for file in selected]
            jobs.append(backup_rules.Job(id_, schedule, vmids, history, options.get("storage", "")))
        self._selected_s = {vmid: guest.selected_s for vmid, guest in guests.items()}
        findings, next_s = backup_rules.assess(jobs, guests, now_s)
        total = sum(not is_copy(file) for file in files)
        return Result(findings, figures=backup_rules.figures(guests, total)), next_s + 1

    async def _load_histories(self) -> dict[str, History]:
        known = self._histories
        self._histories = {}
        for directory in (JOBS, GUESTS):
            with suppress(NotFound):
                for entry in await self._host.store.list(directory, with_content=True):
                    held = known.get(entry.path)
                    is_current = held is not None and held[0] == entry.version
                    self._histories[entry.path] = (
                        held if held and is_current else (entry.version, results.decode(entry.content))
                    )
        return {path: history for path, (_, history) in self._histories.items()}


class StoredBackupCheck(Check):
    """Checks the results of verifications, and of the jobs that verify and copy backups."""

    name = "archives"

    def __init__(self, host: OperationContext) -> None:
        super().__init__()
        self._host = host

    def on_path(self, path: str) -> None:
        if path.startswith((VERIFIED, JOBS, JOBS_CFG, obstacles.STORAGE_CFG)):
            self.reset()

    async def run(self, previous: Sequence[Finding]) -> Result:
        storages = SectionConfig.load((await load(self._host.store, obstacles.STORAGE_CFG))[0], obstacles.STORAGE_CFG)
        failures = [(volid, task) for _, volid, task in await load_failures(self._host)]
        # `local` exists without a section.
        known = {"local", *(section.id for section in storages.sections)}
        found = backup_rules.damaged_backups(one for one in failures if one[0].partition(":")[0] in known)
        for job in (await load_jobs(self._host, (VERIFY_JOB, COPY_JOB)))[0]:
            history = results.decode((await load(self._host.store, path_of(JOBS, job.id)))[0])
            if job.get("enabled") != "0" and (failed := backup_rules.failed_storage_job(job.id, job.type, history)):
                found.append(failed)
        return Result(found)


class HaCheck(Check):
    name = "ha"
    # The nodes' reports of their bridges and ISO images change without an event.
    SAMPLE_S = 15.0

    def __init__(self, context: AgentContext) -> None:
        super().__init__()
        self._context = context
        self._reader = HaSnapshotReader(context.store)
        self._vmids: set[int] = set()
        self._is_stale = True
        self._result = Result([])
        self._reports: dict[str, bytes] = {}
        self._reports_changed_s = -math.inf

    def on_path(self, path: str) -> None:
        if guest := parse_guest_path(path):
            is_relevant = guest[2] in self._vmids
        else:
            is_relevant = path.startswith(("ha", DATACENTER_CFG, obstacles.STORAGE_CFG)) or (
                path.startswith("nodes/") and ("/replicas" in path or path.endswith("/lrm_status"))
            )
        if is_relevant:
            self.reset()

    def on_members(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._is_stale = True
        super().reset()

    async def run(self, previous: Sequence[Finding]) -> Result:
        if self._vmids:
            answer = await self._context.store.list_status(prefix=obstacles.STATUS_KEY, with_values=True)
            reports = {node.node: value.value for node in answer.nodes for value in node.values}
            if reports != self._reports:
                self._reports = reports
                self._reports_changed_s = time.monotonic()
            # The snapshot reader may use older reports for REFRESH_S.
            self._is_stale |= time.monotonic() - self._reports_changed_s < REFRESH_S + self.SAMPLE_S
        if self._is_stale:
            self._is_stale = False
            try:
                self._result = await self._evaluate(previous)
            except BaseException:
                self._is_stale = True
                raise
        return self._result

    async def _evaluate(self, previous: Sequence[Finding]) -> Result:
        store = self._context.store
        try:
            status = parse_manager_status((await load(store, MANAGER_STATUS))[0])
        except ConfigError as error:
            return Result([cluster_rules.of_unreadable_status(error)])
        if not (await load(store, RESOURCES_CFG))[0].strip():
            self._vmids = set()
            return Result([*cluster_rules.of_manager(status)])
        snapshot = await self._reader.paint(self._context.require_identity(), needs_majority=False)
        self._vmids = {int(sid.partition(":")[2]) for sid in snapshot.view.resources or ()}
        findings, figures = await asyncio.to_thread(_assess_ha, snapshot)
        if not snapshot.is_quorate:
            findings += [one for one in previous if one.kind == "no-failover-reserve"]
        return Result(findings, self.SAMPLE_S, figures)


def _assess_ha(snapshot: HaSnapshot) -> tuple[list[Finding], Mapping[str, int]]:
    view = snapshot.view
    sids = cluster_rules.protected(view)
    blocked = {sid: found for sid in sids if (found := cluster_rules.failover_obstacle(view, sid))}
    findings = [*cluster_rules.of_manager(view.status), *blocked.values()]
    if sids and snapshot.is_quorate:
        findings += filter(None, [cluster_rules.of_reserve(reserve_of(snapshot), blocked)])
    return findings, {"ha_guests": len(sids), "ha_blocked_guests": len(blocked)}


class FirewallCheck(Check):
    """Reports rolled-back changes, and settings for guests that do not exist."""

    name = "firewall"

    def __init__(self, host: OperationContext) -> None:
        super().__init__()
        self._host = host
        self._unused: list[Scope] = []

    def on_path(self, path: str) -> None:
        if (
            path == rollbacks.PATH
            or Scope.of_path(path)
            or any(path.endswith(f"/{one.id}.conf") for one in self._unused)
        ):
            self.wake.set()

    async def run(self, previous: Sequence[Finding]) -> Result:
        found = await rollbacks.rolled_back(self._host.store)
        findings = [cluster_rules.of_firewall_rollback(scope, time_s) for scope, time_s in found.items()]
        try:
            entries = await self._host.store.list("firewall")
        except NotFound:
            return Result(findings)
        scopes = [scope for one in entries if (scope := Scope.of_path(one.path)) and scope.level == "guest"]
        used = {str(file.vmid) for file in await self._host.inventory.all()} if scopes else set()
        self._unused = [scope for scope in scopes if scope.id not in used]
        for scope in self._unused:
            if early_rules.has_settings((await load(self._host.store, scope.path))[0]):
                findings.append(cluster_rules.of_firewall_without_guest(scope))
        return Result(findings)


class ConfigCheck(Check):
    """Validates each version of a config file once."""

    name = "config"
    BATCH = 200
    # Up to this many files are read one by one, which is cheaper than going through all guests.
    FEW = 10

    def __init__(self, host: OperationContext) -> None:
        super().__init__()
        self._host = host
        self._versions: dict[str, int] = {}
        self._directories: set[str] = set()
        self._findings: dict[str, Finding] = {}
        self._changed: set[str] = set()
        self._needs_listing = True

    def on_path(self, path: str) -> None:
        if config_files.is_config_file(path):
            self._changed.add(path)
            self.wake.set()
        elif path in self._directories:
            # It may have been moved or deleted with its files.
            self.reset()

    def reset(self) -> None:
        self._needs_listing = True
        super().reset()

    async def run(self, previous: Sequence[Finding]) -> Result:
        changed = self._changed
        self._changed = set()
        needs_listing = self._needs_listing
        self._needs_listing = False
        try:
            contents = await (self._read_listed() if needs_listing else self._read(changed))
            if CLUSTER.path in contents:
                # The other firewall files use its aliases, sets and groups.
                contents |= await self._read({path for path in self._versions if Scope.of_path(path)} - {*contents})
            await self._validate(contents)
        except BaseException:
            self._needs_listing = True
            self._versions.pop(CLUSTER.path, None)
            raise
        return Result([*self._findings.values()])

    async def _read(self, paths: set[str]) -> dict[str, tuple[bytes, int]]:
        # The inventory has the guests' files already, which saves a call for each after a bulk change.
        files = await self._host.inventory.all() if len(paths) > self.FEW else ()
        guests = {
            file.path: (file.text.encode(), file.version)
            for file in files
            if file.path in paths and file.text.isascii()
        }
        return guests | {path: await load(self._host.store, path) for path in sorted(paths - guests.keys())}

    async def _read_listed(self) -> dict[str, tuple[bytes, int]]:
        """Return the files that differ from the validated versions. A deleted one has version 0."""
        entries = await self._host.store.list("", recursive=True)
        listed = {entry.path: entry.version for entry in entries}
        paths = {path for path, version in self._versions.items() if listed.get(path) != version}
        paths |= {path for path in listed.keys() - self._versions.keys() if config_files.is_config_file(path)}
        return await self._read(paths)

    async def _validate(self, contents: Mapping[str, tuple[bytes, int]]) -> None:
        paths = sorted(contents)
        cluster = (await load(self._host.store, CLUSTER.path))[0] if any(map(Scope.of_path, paths)) else b""
        for start in range(0, len(paths), self.BATCH):
            batch = paths[start : start + self.BATCH]
            present = {path: contents[path][0] for path in batch if contents[path][1]}
            problems = await asyncio.to_thread(_problems_of, present, cluster)
            for path in batch:
                self._findings.pop(path, None)
                self._versions.pop(path, None)
                if path in present:
                    self._versions[path] = contents[path][1]
                    self._directories.update(path[:end] for end, char in enumerate(path) if char == "/")
                    if found := cluster_rules.of_config_file(path, problems[path]):
                        self._findings[path] = found


def _problems_of(contents: Mapping[str, bytes], cluster_firewall: bytes) -> dict[str, list[Problem]]:
    rules = {path: content for path, content in contents.items() if Scope.of_path(path)}
    found = {
        path: [] if path in rules else config_files.check_file(content, path) for path, content in contents.items()
    }
    for problem in check_references({CLUSTER.path: cluster_firewall, **rules}) if rules else ():
        if problem.path in rules:
            found[problem.path].append(problem)
    return found
