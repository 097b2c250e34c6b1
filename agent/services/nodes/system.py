"""SystemService: a node's packages, repositories, services and journal."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
import os
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, fields
from functools import partial
from typing import Any

from agent.guests.inventory import GuestKind
from agent.hypervisors.driver import RunState
from agent.notifications.dispatcher import Dispatcher
from agent.notifications.watching import NotificationWatcher
from agent.services.idempotency import idempotent
from agent.services.node_rpc import NodeRpcService, on_node
from agent.services.registry import Registry
from agent.system import apt, journal, reboot, repositories, service_rules, source_files, systemd
from agent.system.service_rules import ACTIONS, AGENT, GATEWAY, Activity, UnitState
from agent.tasks import TaskHandle
from agent.tasks.record import AGENT_RESTART, UndoStep, utf8_safe
from agent.update import notices
from ha import lease_state
from kvorum import __version__
from kvorum.errors import InvalidInput, KvorumError, Timeout
from kvorum.v1 import system_pb2 as pb
from kvorum.v1 import system_pb2_grpc as rpc

# The packages that matter for running guests, most important first.
VERSIONS = (
    *("kvorum", *reboot.KERNELS, "qemu-system-x86", "libvirt-daemon", "lxc", "lxcfs", "amd64-microcode", "apparmor"),
    *(
        "btrfs-progs",
        "ceph-common",
        "ceph-fuse",
        "chrony",
        "dnsmasq-base",
        "fence-agents",
        "frr",
        "ifupdown",
        "ifupdown2",
    ),
    *("intel-microcode", "lego", "lvm2", "nfs-common", "nftables", "open-iscsi", "openvswitch-switch", "ovmf"),
    *("proxmox-backup-client", "python3", "restic", "smartmontools", "swtpm", "systemd", "zfsutils-linux"),
)
# Lets the response to the request leave before the agent or the gateway stops.
RESPONSE_S = 1.0
AGENT_STOP_S = 120.0
# Tasks that a restart may interrupt: consoles, and those that wait for their turn to control a service.
_MINOR_TASKS = {"vncproxy", "vncshell", "vzconsole", "spiceproxy", "spiceshell", *(f"srv{one}" for one in ACTIONS)}


def register(registry: Registry) -> None:
    service = SystemService(registry)
    registry.add_loop("update notices", service.notices.run)
    rpc.add_SystemServiceServicer_to_server(service, registry.server)


class SystemService(NodeRpcService, rpc.SystemServiceServicer):
    def __init__(self, registry: Registry) -> None:
        super().__init__(registry)
        self._packages = apt.PackageCache()
        notify = Dispatcher(NotificationWatcher(registry.core, registry.events).load).notify
        self.notices = notices.UpdateNotices(registry.context, self._packages, notify)
        self._journal = journal.Journal()
        self._editing, self._refreshing, self._controlling = asyncio.Lock(), asyncio.Lock(), asyncio.Lock()
        # Each journalctl can use a whole core.
        self._reading = asyncio.Semaphore(4)

    @on_node
    async def ListPackageUpdates(self, request: pb.ListPackageUpdatesRequest, context: Any) -> Any:
        return pb.ListPackageUpdatesResponse(packages=map(_package, await self._packages.updates()))

    @idempotent
    @on_node
    async def RefreshPackageLists(self, request: pb.RefreshPackageListsRequest, context: Any) -> Any:
        async def work(handle: TaskHandle) -> None:
            async with self._refreshing:
                await (apt.refresh() if request.quiet else apt.refresh(handle.log))
            pending = notices.pending(await self._packages.updates())
            handle.log(f"packages to upgrade or install: {len(pending)}")
            if request.notify:
                is_new = await self.notices.announce()
                handle.log("notifying the matching targets" if is_new else "no new updates to notify about")

        return pb.RefreshPackageListsResponse(task=self.start_task("aptupdate", "", work))

    @on_node
    async def GetPackageChangelog(self, request: pb.GetPackageChangelogRequest, context: Any) -> Any:
        return pb.GetPackageChangelogResponse(text=await apt.changelog(request.package, request.version))

    @on_node
    async def ListPackageVersions(self, request: pb.ListPackageVersionsRequest, context: Any) -> Any:
        return pb.ListPackageVersionsResponse(
            packages=map(_package, apt.in_order(await self._packages.installed(VERSIONS), VERSIONS)),
            running_kernel=os.uname().release,
            running_version=__version__,
        )

    @on_node
    async def GetRebootStatus(self, request: pb.GetRebootStatusRequest, context: Any) -> Any:
        return pb.GetRebootStatusResponse(reasons=await asyncio.to_thread(reboot.reasons))

    @on_node
    async def ListAptRepositories(self, request: pb.ListAptRepositoriesRequest, context: Any) -> Any:
        files = await repositories.load()
        standard = (
            pb.StandardAptRepository(handle=handle, title=title, enabled=repositories.has_component(files, handle))
            for handle, title in repositories.STANDARD.items()
        )
        return pb.ListAptRepositoriesResponse(
            files=map(_source_file, files), digest=repositories.digest_of(files), standard=standard
        )

    @on_node
    async def CreateAptRepository(self, request: pb.CreateAptRepositoryRequest, context: Any) -> Any:
        async def add() -> None:
            async with self._editing:
                await repositories.add(request.handle, request.digest)

        await asyncio.shield(add())
        return pb.CreateAptRepositoryResponse()

    @on_node
    async def UpdateAptRepository(self, request: pb.UpdateAptRepositoryRequest, context: Any) -> Any:
        async def edit() -> None:
            async with self._editing:
                enabled = request.enabled if request.HasField("enabled") else None
                await repositories.set_enabled(request.path, request.index, enabled, request.digest)

        # A caller that disconnects must not prevent the check that follows the edit.
        await asyncio.shield(edit())
        return pb.UpdateAptRepositoryResponse()

    @on_node
    async def ListSystemServices(self, request: pb.ListSystemServicesRequest, context: Any) -> Any:
        names = [request.service] if request.service else service_rules.LISTED
        units = [service_rules.require_known(name) for name in names]
        systemd.require_booted(self._host.node(), "services")
        states, activity = await asyncio.gather(systemd.states(units), self._activity())
        return pb.ListSystemServicesResponse(services=map(partial(_service, activity), names, states))

    @idempotent
    @on_node
    async def ControlSystemService(self, request: pb.ControlSystemServiceRequest, context: Any) -> Any:
        unit, action = service_rules.require_known(request.service), request.action
        if action not in ACTIONS:
            raise InvalidInput(f"unknown action {action[:80]!r}", field="action", remedy=f"use {', '.join(ACTIONS)}")
        systemd.require_booted(self._host.node(), "services")
        await self._require_safe(unit, action)
        work = partial(self._control, unit, action)
        return pb.ControlSystemServiceResponse(task=self.start_task(f"srv{action}", request.service, work))

    async def _control(self, unit: str, action: str, handle: TaskHandle) -> None:
        if unit in (AGENT, GATEWAY):
            await asyncio.sleep(RESPONSE_S)
        # One at a time: systemd would order joint restarts, and keep each service down for the sum of their times.
        async with self._controlling:
            state = await self._require_safe(unit, action)
            handle.commit()
            if service_rules.restarts(state, action):
                action = "restart"
            elif action == "reload" and state.is_down:
                handle.log(f"{unit} is not running, so it has nothing to reload")
                return
            elif action == "restart":
                # If it comes up meanwhile, it must not be stopped unchecked.
                action = "start"
            handle.log(f"systemctl {action} {unit}")
            if (unit, action) == (AGENT, "restart"):
                handle.leave(UndoStep(kind=AGENT_RESTART))
                await systemd.request_restart(unit)
                await asyncio.sleep(AGENT_STOP_S)
                raise Timeout(f"systemd did not stop the agent within {AGENT_STOP_S:g} s", remedy="see the journal")
            state = await systemd.control(unit, action)
            handle.log(f"{unit} is {state.active_state} ({state.state})")

    async def _require_safe(self, unit: str, action: str) -> UnitState:
        (state,) = await systemd.states([unit])
        if error := service_rules.refusal(state, action, await self._activity()):
            raise error
        return state

    async def _activity(self) -> Activity:
        try:
            containers = await self._host.drivers[GuestKind.container].observe_all()
            has_containers = any(one.state is not RunState.stopped for one in containers.values())
        except KvorumError:
            has_containers = True
        tasks = [
            one.upid
            for one in self._context.tasks.unsettled()
            if one.is_running and (one.id.type not in _MINOR_TASKS or one.id.subject == "networking")
        ]
        return Activity(is_ha_armed=await self._is_ha_armed(), has_containers=has_containers, tasks=tuple(tasks))

    async def _is_ha_armed(self) -> bool:
        own = await asyncio.to_thread(lease_state.read, self._context.paths.keeper / lease_state.STATE_FILE.name)
        if own.phase in (lease_state.LIVE, lease_state.PAUSED):
            return True
        # A witness holds no lease, but the others may depend on its vote. A store that hangs must remain restartable.
        with suppress(KvorumError):
            return any(
                not (one.resting or one.fenced) and one.age_seconds * 1000 <= one.terms.takeover_after_ms
                for one in (await self._context.store.list_leases()).leases
            )
        return False

    @on_node
    async def ListJournalEntries(self, request: pb.ListJournalEntriesRequest, context: Any) -> Any:
        query = journal.Query(**{one.name: getattr(request, one.name) for one in fields(journal.Query)})
        systemd.require_booted(self._host.node(), "journal")
        # Follows a change made with timedatectl.
        time.tzset()
        async with self._reading:
            entries, is_truncated = await self._journal.entries(query)
            return pb.ListJournalEntriesResponse(
                entries=[pb.JournalEntry(**asdict(entry)) for entry in entries],
                truncated=is_truncated,
                units=await self._journal.values("_SYSTEMD_UNIT") if request.with_units else (),
                identifiers=await self._journal.values("SYSLOG_IDENTIFIER") if request.with_identifiers else (),
            )

    @on_node
    async def GetSyslog(self, request: pb.GetSyslogRequest, context: Any) -> Any:
        systemd.require_booted(self._host.node(), "journal")
        async with self._reading:
            lines, total = await self._journal.page(
                start=request.start,
                limit=request.limit,
                since=request.since,
                until=request.until,
                service=request.service,
            )
        return pb.GetSyslogResponse(lines=lines, first=min(request.start, total) + 1, total=total)


def _package(package: apt.Package) -> pb.SystemPackage:
    values = asdict(package)
    del values["is_offered"]
    return pb.SystemPackage(
        security=values.pop("is_security"), needs_reboot=bool(reboot.needed_after([package])), **values
    )


def _service(activity: Activity, name: str, state: UnitState) -> pb.SystemServiceState:
    errors = {action: service_rules.refusal(state, action, activity) for action in ACTIONS}
    return pb.SystemServiceState(
        service=name,
        unit=state.unit,
        description=state.description,
        state=state.state,
        active_state=state.active_state,
        unit_state=state.unit_state,
        refusals={action: "; ".join(filter(None, (one.message, one.remedy))) for action, one in errors.items() if one},
    )


def _source_file(file: repositories.SourceFile) -> pb.AptSourceFile:
    def texts(words: Sequence[str]) -> list[str]:
        return [source_files.without_login(utf8_safe(word)) for word in words]

    message = pb.AptSourceFile(path=str(file.path), format=file.form, digest=file.digest, error=file.error)
    for one in file.repositories:
        message.repositories.add(
            enabled=one.enabled,
            types=texts(one.types),
            uris=texts(one.uris),
            suites=texts(one.suites),
            components=texts(one.components),
            options=[pb.AptOption(key=utf8_safe(key), values=texts(values)) for key, values in one.options.items()],
            comment=texts([one.comment])[0],
            warning=utf8_safe(source_files.warning(one, repositories.codename())),
        )
    return message
