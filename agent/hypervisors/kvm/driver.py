"""The guest driver for local VMs, built on libvirt and QEMU.

Domains are transient: the config in the cluster store is the only definition, and libvirt drops the domain when it
stops. The caller decides whether a guest may start here (lease, generation, owner). A guest counts as stopped only once
its process has left /proc, regardless of what libvirt reports.
"""

import asyncio
import contextlib
import json
import logging
import os
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from pathlib import Path
from typing import Any, NamedTuple

import libvirt
import libvirt_qemu
from lxml import etree  # type: ignore[import-untyped]

from agent.host import qemu_user
from agent.hypervisors.bridges import read_bridges
from agent.hypervisors.capabilities import NicHook
from agent.hypervisors.counters import UsageCounters, from_domain_stats
from agent.hypervisors.driver import STOPPED, Guest, ObservedState, Permit, RunState
from agent.tasks import notice, warn
from kvorum.config.guest import GuestConfig
from kvorum.config.start_timeout import start_timeout_s
from kvorum.errors import KvorumError, Locked, NotFound, Refused, Timeout, Unreachable
from kvorum.ids import Vmid

from . import domain_firmware, guest_agent, host_support, overlays, processes, settings, tpm
from .accel import Accel
from .balloon import KvmBalloon
from .bitmaps import KvmBitmaps
from .block_jobs import KvmBlockJobs
from .connection import Connection, LibvirtConnection, LifecycleEvent
from .disk_source import define_secrets
from .domain_arguments import machine_type, read_device_types
from .domain_cpu import missing_features
from .domain_shares import require_daemon
from .domain_xml import (
    KvmHost,
    console_log,
    describe,
    display_socket,
    domain_name,
    serial_socket,
    spice_socket,
    temporary_nvram,
    tpm_socket,
    vmid_of,
)
from .hotplug import KvmHotplug
from .live import POLL_S
from .monitor import HumanMonitor
from .processes import Process
from .snapshots import KvmSnapshots, with_current_sources

log = logging.getLogger(__name__)

# libvirt waits 10 s after SIGTERM before it sends SIGKILL.
STOP_S = 30.0
RESTORE_S = 6 * 3600.0
FREEZE_S = 120
# How long a VM resumed after an I/O error is watched for the error to recur.
IO_RETRY_S = 1.0
# A guest that is still booting ignores the power button, so the request is repeated.
SHUTDOWN_RETRY_S = 10.0
# Guest agent response timeout, in whole seconds.
AGENT_S = 10
# Limit on concurrent guest agent requests. Each unanswered one occupies a worker of libvirtd.
AGENTS_MAX = 4
KEY_MS = 100
QUEUE_LIMIT = 1000
# QEMU does not limit the size of console logs.
LOG_LIMIT_BYTES = 8 * 1024**2
LOG_KEPT_BYTES = 1024**2
LOG_CHECK_S = 10.0


class LifecycleChange(StrEnum):
    """A guest lifecycle event type. Use `observe` to get the resulting state."""

    started = "started"
    arrived = "arrived"
    paused = "paused"
    resumed = "resumed"
    stopped = "stopped"
    crashed = "crashed"
    migrated = "migrated"


class GuestEvent(NamedTuple):
    vmid: Vmid
    what: LifecycleChange


# Keyed by libvirt lifecycle (event, detail). None matches any other detail.
_CHANGES: dict[tuple[int, int | None], LifecycleChange] = {
    (libvirt.VIR_DOMAIN_EVENT_STARTED, libvirt.VIR_DOMAIN_EVENT_STARTED_MIGRATED): LifecycleChange.arrived,
    (libvirt.VIR_DOMAIN_EVENT_STARTED, None): LifecycleChange.started,
    (libvirt.VIR_DOMAIN_EVENT_SUSPENDED, None): LifecycleChange.paused,
    (libvirt.VIR_DOMAIN_EVENT_RESUMED, None): LifecycleChange.resumed,
    (libvirt.VIR_DOMAIN_EVENT_STOPPED, libvirt.VIR_DOMAIN_EVENT_STOPPED_MIGRATED): LifecycleChange.migrated,
    (libvirt.VIR_DOMAIN_EVENT_STOPPED, libvirt.VIR_DOMAIN_EVENT_STOPPED_CRASHED): LifecycleChange.crashed,
    (libvirt.VIR_DOMAIN_EVENT_STOPPED, libvirt.VIR_DOMAIN_EVENT_STOPPED_FAILED): LifecycleChange.crashed,
    (libvirt.VIR_DOMAIN_EVENT_STOPPED, None): LifecycleChange.stopped,
}
_STATES: dict[int, RunState] = {
    libvirt.VIR_DOMAIN_RUNNING: RunState.running,
    libvirt.VIR_DOMAIN_BLOCKED: RunState.running,
    libvirt.VIR_DOMAIN_SHUTDOWN: RunState.running,
    libvirt.VIR_DOMAIN_PAUSED: RunState.paused,
    libvirt.VIR_DOMAIN_PMSUSPENDED: RunState.paused,
}
# Named like QEMU's run states, which clients know as `qmpstatus`.
_PAUSE_REASONS = {
    libvirt.VIR_DOMAIN_PAUSED_IOERROR: "io-error",
    libvirt.VIR_DOMAIN_PAUSED_WATCHDOG: "watchdog",
    libvirt.VIR_DOMAIN_PAUSED_CRASHED: "guest-panicked",
    libvirt.VIR_DOMAIN_PAUSED_SAVE: "save-vm",
    libvirt.VIR_DOMAIN_PAUSED_SNAPSHOT: "save-vm",
    libvirt.VIR_DOMAIN_PAUSED_STARTING_UP: "prelaunch",
}
_SHUT_OFF = (libvirt.VIR_DOMAIN_SHUTOFF, 0)


class KvmDriver(KvmHotplug, KvmBalloon, KvmBitmaps, KvmBlockJobs, KvmSnapshots):
    """The GuestDriver for VMs. Events need `run` in a background task; all other methods work without it."""

    def __init__(self, host: KvmHost, *, uri: str = "qemu:///system") -> None:
        self.host = replace(
            host,
            has_cpu_cgroup=host_support.has_cpu_cgroup(),
            has_io_uring=host_support.has_io_uring(),
            nested_flag=host_support.nested_flag(),
        )
        self.link = LibvirtConnection(uri, on_lifecycle=self._on_lifecycle, on_connected=self._on_connected)
        # A separate connection, so that unresponsive guest agents cannot delay starts and migrations.
        self.agent_link = LibvirtConnection(uri)
        self.monitor = HumanMonitor(LibvirtConnection(uri))
        self._agent_slots = asyncio.Semaphore(AGENTS_MAX)
        self._agent_locks: defaultdict[Vmid, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._queues: set[asyncio.Queue[GuestEvent]] = set()
        self._finder = processes.ProcessFinder()
        self._known: dict[Vmid, RunState] = {}
        self._resync = asyncio.Event()
        # Held from choosing free host devices until the VM has them.
        self.device_lock = asyncio.Lock()

    async def run(self) -> None:
        """Maintain the libvirt connection for events and truncate console logs, until cancelled."""
        await self.prepare()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.link.run())
            tasks.create_task(self._resync_after_connect())
            tasks.create_task(self._truncate_logs())

    async def prepare(self) -> None:
        """Create the runtime directories that domains need, including those of incoming migrations."""
        await asyncio.to_thread(self._make_directories)

    async def close(self) -> None:
        await self.link.close()
        await self.agent_link.close()
        await self.monitor.link.close()

    async def start(self, guest: Guest, permit: Permit) -> None:
        xml = await self._prepare_start(guest)
        # No AUTODESTROY: the guest survives this connection.
        timeout_s = start_timeout_s(guest.config)
        await self._launch(guest, permit, lambda c: c.createXML(xml, libvirt.VIR_DOMAIN_START_PAUSED), timeout_s)
        if "cpu" in guest.config:
            # The VM is running, so a failed query must not fail the start.
            with contextlib.suppress(KvorumError):
                if missing := missing_features(etree.fromstring(xml), await self._live_xml(guest.vmid)):
                    warn(f"cpu: the VM runs without {', '.join(missing)}, which this node does not support")

    async def restore_memory(
        self, guest: Guest, permit: Permit, path: Path, *, before_resume: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        xml = await self._prepare_start(guest)

        def restore(connection: Connection) -> None:
            saved = connection.saveImageGetXMLDesc(str(path), libvirt.VIR_DOMAIN_SAVE_IMAGE_XML_SECURE)
            connection.restoreFlags(str(path), with_current_sources(saved, xml), libvirt.VIR_DOMAIN_SAVE_PAUSED)

        await self._launch(guest, permit, restore, RESTORE_S, before_resume or permit.ask)

    def set_nic_hook(self, hook: NicHook) -> None:
        self.nic_hook = hook
        self.host = replace(self.host, nic_options=hook.options)

    @property
    def lacks_kvm(self) -> bool:
        """Return whether this node is known to emulate its VMs."""
        return self.host.accel == "tcg"

    async def accelerator(self, wait_s: float) -> Accel:
        """Return the accelerator of a VM that starts now. Raises Busy if it is still unknown after `wait_s` seconds."""
        return self.host.accel

    async def machine_types(self) -> list[str]:
        """Return the versioned machine types of this node's QEMU, oldest first."""
        xml = await self.link.call(lambda c: c.getCapabilities(), subject="libvirt", is_idempotent=True)
        return host_support.machine_types(xml)

    async def require_support(self, config: GuestConfig) -> None:
        """Raise a KvorumError if this node's QEMU or firmware lacks something that the VM needs."""
        host_support.require_firmware(config)
        host_support.require_cpus(config, lacks_kvm=self.lacks_kvm)
        require_daemon(config)
        if "args" in config:
            await asyncio.to_thread(read_device_types, config, self.host.emulator)
        for key, machine in (("machine", settings.machine(config)), ("args", machine_type(config))):
            if "-" in machine:
                host_support.resolve_machine(machine, await self.machine_types(), key=key)

    async def used_devices(self) -> dict[str, str]:
        """Map the addresses of passed-through host devices to the names of the domains that have them."""
        return await self.link.call(host_support.used_devices, subject="guests", is_idempotent=True)

    async def prepare_incoming(self, guest: Guest) -> None:
        """Start the helper processes for an incoming live migration. `stop` ends them if the VM never arrives."""
        await self.prepare()
        await self._define_secrets(guest.volumes)
        await self._start_tpm(guest, is_incoming=True)

    async def _start_tpm(self, guest: Guest, *, is_incoming: bool = False) -> None:
        if domain_firmware.TPM_STATE in guest.config:
            state = domain_firmware.state_path(guest, domain_firmware.TPM_STATE)
            control, is_tpm2 = tpm_socket(guest.vmid, self.host), domain_firmware.is_tpm2(guest.config)
            await tpm.start(state, control, is_tpm2=is_tpm2, is_incoming=is_incoming)

    async def _prepare_start(self, guest: Guest) -> str:
        """Check that the VM can start, prepare its files and return its domain XML."""
        if guest.vmid in await self._processes():
            raise Refused(f"guest {guest.vmid} is already running", remedy="stop it first")
        for volume in guest.volumes:
            if volume.volid is None and not await asyncio.to_thread(volume.path.exists):
                raise NotFound(
                    f"guest {guest.vmid}: {volume.key}: disk image {volume.path} does not exist",
                    remedy="check that its storage is mounted on this node, or remove the disk from the config",
                )
        bridges = read_bridges(guest.config.numbered("net").values())
        types = await asyncio.to_thread(read_device_types, guest.config, self.host.emulator)
        domain = describe(await overlays.create(guest), replace(self.host, bridges=bridges, device_types=types))
        for note in domain.notes:
            (warn if note in domain.warnings else notice)(note)
        await self.require_support(guest.config)
        await self.prepare()
        if warning := await asyncio.to_thread(host_support.prepare_files, guest, self.host, domain.xml):
            warn(warning)
        return domain.xml

    async def _launch(
        self,
        guest: Guest,
        permit: Permit,
        create_paused: Callable[[Connection], Any],
        timeout_s: float,
        before_resume: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        is_created = False
        is_requested = False

        def create(connection: Connection) -> None:
            nonlocal is_created
            define_secrets(connection, [volume.source for volume in guest.volumes])
            # The lease may have expired while waiting for the connection or a worker thread.
            permit.check()
            create_paused(connection)
            is_created = True

        def resume(connection: Connection) -> None:
            domain = connection.lookupByName(domain_name(guest.vmid))
            # If libvirt hung, the keeper had no process to kill, and the guest may now be running elsewhere.
            permit.check()
            if not guest.starts_paused:
                domain.resume()

        async def call(step: Callable[[Connection], None]) -> None:
            # is_long: hung starts must not block status queries.
            subject = f"guest {guest.vmid}"
            await self.link.call(step, subject=subject, timeout_s=timeout_s, to_the_end=True, is_long=True)

        try:
            await self._start_tpm(guest)
            await permit.ask()
            is_requested = True
            await call(create)
            await self.plug_nics(guest)
            if before_resume is not None:
                await before_resume()
            await call(resume)
        except BaseException as error:
            # The guest may have started despite the error. Stop it, since the caller may now start it elsewhere.
            if is_created or (is_requested and isinstance(error, Timeout | Unreachable | asyncio.CancelledError)):
                await asyncio.shield(self._stop_after_failed_start(guest.vmid))
            else:
                await tpm.release(tpm_socket(guest.vmid, self.host))
            raise
        log.info("guest %s: started (%s)", guest.vmid, self.host.accel)

    async def _stop_after_failed_start(self, vmid: Vmid) -> None:
        try:
            await self.stop(vmid)
        except KvorumError as error:
            log.error("guest %s: cannot stop the guest after a failed start: %s", vmid, error)

    async def end_late_start(self, vmid: Vmid) -> None:
        """Clean up a start that was interrupted by an agent crash, waiting as long as libvirt needs.

        A guest that has begun executing is left alone, since its state is reported correctly. A domain that is still
        being created or was never resumed would stay paused forever, so it is destroyed.

        Raises while the result is uncertain; the caller must retry.
        """
        if vmid in await self._processes() and await self._has_run(vmid):
            return
        with contextlib.suppress(NotFound):
            # Repeat until libvirt no longer knows the domain: it may still be starting after a destroy call.
            while True:
                await self.link.call(
                    lambda connection: connection.lookupByName(domain_name(vmid)).destroy(),
                    subject=f"guest {vmid}",
                    timeout_s=STOP_S,
                    to_the_end=True,
                    is_long=True,
                )
                log.warning("guest %s: destroyed a domain left by an interrupted start", vmid)
                await asyncio.sleep(POLL_S)
        process = (await self._processes()).get(vmid)
        if process is not None:
            await self._kill(vmid, process)

    async def _has_run(self, vmid: Vmid) -> bool:
        """Return whether the guest has begun executing. libvirt does not distinguish a domain created paused from one
        paused by a user, so this queries QEMU's run state.
        """

        def ask(domain: Any) -> bool:
            if domain.state()[0] != libvirt.VIR_DOMAIN_PAUSED:
                return True
            answer = json.loads(libvirt_qemu.qemuMonitorCommand(domain, '{"execute": "query-status"}', 0))
            return bool(answer["return"]["status"] != "prelaunch")

        try:
            return await self._domain(vmid, ask, is_idempotent=True)
        except NotFound:
            return True  # a process without a domain counts as running

    async def shutdown(self, vmid: Vmid, *, timeout_s: float) -> None:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        observed = await self.observe(vmid)
        if observed.state is RunState.paused:
            raise Refused(f"guest {vmid} is paused and cannot power off", remedy="resume it first, or stop it")
        press = loop.time()
        while (await self._processes()).get(vmid) is not None:
            if loop.time() >= deadline:
                raise Timeout(f"guest {vmid} did not power off within {timeout_s:.0f} s", remedy="stop it")
            if loop.time() >= press:
                press = loop.time() + SHUTDOWN_RETRY_S
                # The request may have arrived despite an error (such as a libvirtd restart), so keep waiting.
                with contextlib.suppress(NotFound, Refused, Unreachable, Timeout, Locked):
                    await self._domain(vmid, lambda domain: domain.shutdownFlags(0), timeout_s=timeout_s)
            await asyncio.sleep(POLL_S)
        await self._wait_for_domain_removal(vmid)
        await self._release(vmid)
        log.info("guest %s: shut down", vmid)

    async def stop(self, vmid: Vmid) -> None:
        try:
            await self._domain(vmid, lambda domain: domain.destroy(), timeout_s=STOP_S)
        except NotFound:
            pass
        except KvorumError as error:
            log.warning("guest %s: libvirt cannot stop it (%s), killing it", vmid, error)
        process = (await self._processes()).get(vmid)
        if process is not None:
            await self._kill(vmid, process)
        await self._wait_for_domain_removal(vmid)
        await self._release(vmid)

    async def _release(self, vmid: Vmid) -> None:
        """Release the host resources of a stopped VM. A failure here must not make the stop look failed."""
        try:
            await tpm.release(tpm_socket(vmid, self.host))
            await asyncio.to_thread(overlays.remove, vmid)
            await self._unplug_nics(vmid)
        except (KvorumError, OSError) as error:
            log.warning("guest %s: cleanup after the stop failed: %s", vmid, error)

    async def pause(self, vmid: Vmid) -> None:
        """Pause the VM. Raises NotFound if it is not running."""
        await self._domain(vmid, lambda domain: domain.suspend())

    async def resume(self, vmid: Vmid) -> None:
        """Resume the VM after `pause` or an incoming migration. Does nothing if it is already running."""
        before = await self.observe(vmid)
        if before.reason == "suspended":
            await self._domain(vmid, lambda domain: domain.pMWakeup())
        elif before.state is not RunState.running:
            await self._domain(vmid, lambda domain: domain.resume())
        if before.reason == "io-error":
            await asyncio.sleep(IO_RETRY_S)
            if (await self.observe(vmid)).reason == "io-error":
                raise Refused(
                    f"guest {vmid} paused again because of a disk I/O error",
                    remedy="free space on its storage or restore access to it, then resume the VM",
                )

    async def freeze_filesystems(self, guest: Guest) -> bool:
        names = ("freeze-fs", "freeze-fs-on-backup", "guest-fsfreeze")
        if not (
            settings.agent_option(guest.config, "enabled", "0")
            and all(settings.agent_option(guest.config, name, "1") for name in names)
        ):
            return False
        status = await self.ask_agent(guest.vmid, guest_agent.command("guest-fsfreeze-status"))
        if guest_agent.parse_response(status) == "frozen":
            # The user froze them, and relies on them staying frozen.
            return False
        await self.ask_agent(guest.vmid, guest_agent.command("guest-fsfreeze-freeze"), timeout_s=FREEZE_S)
        return True

    async def thaw_filesystems(self, vmid: Vmid) -> None:
        with contextlib.suppress(NotFound):
            channel = "devices/channel/target[@name='org.qemu.guest_agent.0'][@state='connected']"
            if (await self._live_xml(vmid)).find(channel) is not None:
                await self.ask_agent(vmid, guest_agent.command("guest-fsfreeze-thaw"), timeout_s=FREEZE_S)

    async def open_spice(self, vmid: Vmid, password: str, *, valid_s: float) -> Path:
        """Set a temporary SPICE password and return the display's socket. Connected viewers stay connected."""
        graphics = (await self._live_xml(vmid)).find("devices/graphics[@type='spice']")
        if graphics is None:
            raise Refused(f"guest {vmid} has no SPICE display", remedy="set 'vga: qxl' and restart the VM")
        expiry = datetime.now(UTC) + timedelta(seconds=valid_s)
        graphics.attrib.update(
            {"passwd": password, "passwdValidTo": f"{expiry:%Y-%m-%dT%H:%M:%S}", "connected": "keep"}
        )
        await self._update(vmid, graphics)
        return spice_socket(vmid, self.host)

    async def reset(self, vmid: Vmid) -> None:
        """Hard-reset the VM without restarting QEMU. Raises NotFound if it is not running."""
        await self._domain(vmid, lambda domain: domain.reset())

    async def press(self, vmid: Vmid, codes: Sequence[int]) -> None:
        """Press and release a key combination, given as Linux key codes."""
        keys = list(codes)
        await self._domain(
            vmid, lambda domain: domain.sendKey(libvirt.VIR_KEYCODE_SET_LINUX, KEY_MS, keys, len(keys), 0)
        )

    def display(self, vmid: Vmid) -> Path:
        """Return the path of the VM's VNC socket."""
        return display_socket(vmid, self.host)

    def serial(self, vmid: Vmid, port: int) -> Path:
        """Return the path of a serial port's socket. QEMU serves one client at a time."""
        return serial_socket(vmid, port, self.host)

    async def ask_agent(self, vmid: Vmid, command: str, *, timeout_s: int = AGENT_S) -> str:
        """Send a JSON command to the guest agent and return its JSON response.

        Raises Refused if the agent is not configured or does not respond.
        """

        def ask(connection: Connection) -> str:
            domain = connection.lookupByName(domain_name(vmid))
            return str(libvirt_qemu.qemuAgentCommand(domain, command, timeout_s, 0))

        # Run one request per guest to completion, since a second would tie up a thread waiting in libvirt.
        async with self._agent_locks[vmid], self._agent_slots:
            subject = f"guest {vmid}"
            return await self.agent_link.call(ask, subject=subject, timeout_s=timeout_s + 5.0, to_the_end=True)

    async def observe(self, vmid: Vmid) -> ObservedState:
        try:
            state = await self._domain(vmid, lambda domain: domain.state(), is_idempotent=True)
        except NotFound:
            state = _SHUT_OFF
        return _observed(state, await asyncio.to_thread(self._finder.find, vmid))

    async def observe_all(self) -> Mapping[Vmid, ObservedState]:
        states = await self.link.call(_states, subject="guests", is_idempotent=True)
        running = await self._processes()
        everything = {
            vmid: _observed(states.get(vmid, _SHUT_OFF), running.get(vmid))
            for vmid in sorted(states.keys() | running.keys())
        }
        return {vmid: seen for vmid, seen in everything.items() if seen.state is not RunState.stopped}

    async def traffic(self) -> Mapping[Vmid, UsageCounters]:
        """Return the I/O counters of active domains, skipping those whose monitor is busy."""
        return await self.link.call(_traffic, subject="guests", is_idempotent=True)

    async def console_log(self, vmid: Vmid, *, tail_bytes: int) -> bytes:
        return await asyncio.to_thread(_tail, console_log(vmid, self.host), tail_bytes)

    async def forget(self, vmid: Vmid) -> None:
        if vmid in await self._processes():
            raise Refused(f"guest {vmid} is still running", remedy="stop it first")
        sockets = [self.serial(vmid, port) for port in range(4)]
        sockets += [spice_socket(vmid, self.host), temporary_nvram(vmid, self.host)]
        await self._release(vmid)
        for path in (console_log(vmid, self.host), self.display(vmid), *sockets):
            await asyncio.to_thread(path.unlink, missing_ok=True)

    async def events(self) -> AsyncIterator[GuestEvent]:
        """Yield new lifecycle events while `run` is active.

        After a reconnect, missed events are inferred from state changes.
        """
        queue: asyncio.Queue[GuestEvent] = asyncio.Queue(QUEUE_LIMIT)
        self._queues.add(queue)
        try:
            while True:
                yield await queue.get()
        finally:
            self._queues.discard(queue)

    async def _processes(self) -> Mapping[Vmid, Process]:
        return await asyncio.to_thread(processes.guest_processes)

    async def _kill(self, vmid: Vmid, process: Process) -> None:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + STOP_S
        await asyncio.to_thread(processes.kill, vmid, process.pid)
        while vmid in await self._processes():
            if loop.time() >= deadline:
                raise Timeout(
                    f"guest {vmid}: process {process.pid} did not exit after SIGKILL",
                    remedy="reset the node; the process is blocked in the kernel, usually on unresponsive storage",
                )
            await asyncio.sleep(POLL_S)

    async def _wait_for_domain_removal(self, vmid: Vmid) -> None:
        """Wait for libvirt to remove the domain after QEMU exits. Until then a new start would be rejected."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + 5.0
        while loop.time() < deadline:
            try:
                await self._domain(vmid, lambda domain: domain.isActive(), is_idempotent=True)
            except KvorumError:
                # The domain is gone or libvirt is unreachable. Either way, the process has exited.
                return
            await asyncio.sleep(POLL_S)

    def _make_directories(self) -> None:
        # QEMU creates the display socket itself. libvirt opens the other files for it.
        qemu_user.make_socket_directory(self.host.vnc_dir)
        qemu_user.make_socket_directory(self.host.firmware_dir)
        for directory in (self.host.console_dir, self.host.serial_dir):
            directory.mkdir(parents=True, exist_ok=True)
            directory.chmod(0o700)

    def _on_connected(self) -> None:
        self._resync.set()

    def _on_lifecycle(self, event: LifecycleEvent) -> None:
        vmid = vmid_of(event.domain)
        change = _CHANGES.get((event.event, event.detail)) or _CHANGES.get((event.event, None))
        if vmid is None or change is None:
            return
        match change:
            case LifecycleChange.stopped | LifecycleChange.crashed | LifecycleChange.migrated:
                self._known.pop(vmid, None)
            case LifecycleChange.paused:
                self._known[vmid] = RunState.paused
            case LifecycleChange.started | LifecycleChange.arrived | LifecycleChange.resumed:
                self._known[vmid] = RunState.running
        self._publish(GuestEvent(vmid, change))

    async def _resync_after_connect(self) -> None:
        """Compare guest states after each reconnect and publish the missed events that can be inferred."""
        while True:
            await self._resync.wait()
            self._resync.clear()
            before = dict(self._known)
            try:
                now = {vmid: seen.state for vmid, seen in (await self.observe_all()).items()}
            except (KvorumError, OSError) as error:
                # The next connection sets the event again.
                log.warning("cannot resync guest states after connecting to libvirt: %s", error)
                continue
            for event in infer_events(before, now):
                self._publish(event)
            self._known = now

    async def _truncate_logs(self) -> None:
        while True:
            await asyncio.sleep(LOG_CHECK_S)
            try:
                await asyncio.to_thread(truncate_logs, self.host.console_dir)
            except OSError as error:
                log.warning("cannot truncate console logs: %s", error)

    def _publish(self, event: GuestEvent) -> None:
        log.info("guest %s: %s", event.vmid, event.what)
        for queue in self._queues:
            try:
                queue.put_nowait(event)
            except asyncio.QueueFull:
                log.error("guest %s: event dropped because a subscriber's queue is full", event.vmid)


def infer_events(before: Mapping[Vmid, RunState], now: Mapping[Vmid, RunState]) -> list[GuestEvent]:
    """Infer the events between two snapshots of guest states, ordered by VMID."""
    events = []
    for vmid in sorted(before.keys() | now.keys()):
        match before.get(vmid), now.get(vmid):
            case old, new if old is new:
                continue
            case _, None:
                events.append(GuestEvent(vmid, LifecycleChange.stopped))
            case _, RunState.paused:
                events.append(GuestEvent(vmid, LifecycleChange.paused))
            case None, _:
                events.append(GuestEvent(vmid, LifecycleChange.started))
            case _:
                events.append(GuestEvent(vmid, LifecycleChange.resumed))
    return events


def _states(connection: Connection) -> dict[Vmid, Sequence[int]]:
    """Return the state and reason of each active domain, with one call for all that are running."""
    running = (vmid_of(one.name()) for one in connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_RUNNING))
    found: dict[Vmid, Sequence[int]] = {vmid: (libvirt.VIR_DOMAIN_RUNNING, 0) for vmid in running if vmid}
    for domain in connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE):
        vmid = vmid_of(domain.name())
        if vmid is None or vmid in found:
            continue
        # The domain may have disappeared since it was listed.
        with contextlib.suppress(libvirt.libvirtError):
            found[vmid] = domain.state()
    return found


def _traffic(connection: Connection) -> dict[Vmid, UsageCounters]:
    wanted = libvirt.VIR_DOMAIN_STATS_BLOCK | libvirt.VIR_DOMAIN_STATS_INTERFACE | libvirt.VIR_DOMAIN_STATS_BALLOON
    flags = libvirt.VIR_CONNECT_GET_ALL_DOMAINS_STATS_ACTIVE | libvirt.VIR_CONNECT_GET_ALL_DOMAINS_STATS_NOWAIT
    answers = [(vmid_of(domain.name()), stats) for domain, stats in connection.getAllDomainStats(wanted, flags)]
    return {vmid: from_domain_stats(stats, now_s=time.time()) for vmid, stats in answers if vmid is not None}


def _observed(state: Sequence[int], process: Process | None) -> ObservedState:
    """Combine libvirt and process state. For safety, a process without a domain counts as running."""
    if process is None:
        return STOPPED
    reasons = {libvirt.VIR_DOMAIN_PAUSED: _PAUSE_REASONS.get(state[1], ""), libvirt.VIR_DOMAIN_PMSUSPENDED: "suspended"}
    return ObservedState(
        _STATES.get(state[0], RunState.running), process.pid, process.uptime_s, reasons.get(state[0], "")
    )


def truncate_logs(directory: Path, *, limit_bytes: int = LOG_LIMIT_BYTES, kept_bytes: int = LOG_KEPT_BYTES) -> None:
    """Truncate oversized console logs, keeping their tails.

    Files are changed in place because QEMU holds them open for appending. Output written during truncation may be lost.
    """
    for path in directory.glob("*.log"):
        if path.stat().st_size <= limit_bytes:
            continue
        tail = _tail(path, kept_bytes)
        with path.open("ab") as stream:
            stream.truncate(0)
            stream.write(tail)


def _tail(path: Path, tail_bytes: int) -> bytes:
    try:
        with path.open("rb") as stream:
            size = stream.seek(0, os.SEEK_END)
            stream.seek(max(0, size - tail_bytes))
            return stream.read(tail_bytes)
    except FileNotFoundError:
        return b""
