"""The guest driver for LXC containers.

Containers are started with `lxc-start --daemon`, so their monitors are detached and survive an agent exit or restart.
Freezing, limit changes and commands use liblxc's Python binding, in a child process (`binding`). Status queries and
stops use the kernel directly (`cgroups`), because HA needs them to work when a container's monitor hangs.

The `config` module generates the liblxc configuration, and `rootfs` prepares the root file system.
"""

import asyncio
import contextlib
import logging
import os
import shutil
import signal
import sys
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from agent.background import uninterrupted
from agent.host.commands import last_line, run
from agent.hypervisors.bridges import read_bridges
from agent.hypervisors.capabilities import Nic, NicHook
from agent.hypervisors.counters import UsageCounters, read_interface_bytes
from agent.hypervisors.driver import STOPPED, Guest, ObservedState, Permit, RunState, Volume
from agent.storage.sources import BlockSource, FileSource
from agent.tasks import warn
from kvorum.config.guest import GuestConfig
from kvorum.config.properties import parse_properties
from kvorum.errors import CommandFailed, NotFound, Refused, Timeout
from kvorum.ids import VMID_MIN, Vmid
from kvorum.node import LOG, write_atomically

from . import application, cgroups, cpu_balance
from .addresses import InterfaceStatus, parse_addresses
from .config import (
    LIMIT_KEYS,
    MARKER,
    LxcHost,
    container_cgroup,
    is_premounted,
    live_limits,
    lxc_config,
    monitor_cgroup,
    monitor_pivot_cgroup,
    mounted_at,
    start_cgroup,
)
from .confinement import DeviceNumber, device_path, has_apparmor
from .exits import ExitWatcher, tail
from .identity import IdMap, host_ids, is_unprivileged
from .log import first_error, signal_number
from .network import PORT_ERROR_FILE, PORT_HOOK, differs_on_host_only, gateway_warnings, interfaces
from .raw_keys import cgroup_warnings, require_known_keys, require_subordinate_ids
from .root_usage import RootUsage
from .rootfs import init_program, is_empty
from .setup import CONFIG_FILE, WARNINGS_FILE

log = logging.getLogger(__name__)

START_TIMEOUT_S = 60.0
# Time for all processes to exit after SIGKILL. Only those blocked in the kernel (dead NFS server) take longer.
STOP_TIMEOUT_S = 15.0
# Time for the monitor to tear down a stopped container's network and cgroups before it is killed too.
MONITOR_TIMEOUT_S = 5.0
BINDING_TIMEOUT_S = 10.0
_POLL_S = 0.05
_SWEEPS_MAX = 40

_CONTAINER_PREFIX = "kvorum-ct-"
_BINDING = Path(__file__).with_name("binding.py")


class LxcDriver:
    """The GuestDriver for containers.

    It reads their state from the host, so a new instance finds containers started by an earlier one.
    """

    def __init__(
        self,
        *,
        lxc_path: Path = Path("/var/lib/lxc"),
        log_directory: Path = LOG,
        id_map: IdMap | None = None,
    ) -> None:
        # liblxc cannot use a relative path.
        assert lxc_path.is_absolute()
        self._lxc_path = lxc_path
        self._console_directory = log_directory / "console"
        self._log_directory = log_directory / "lxc"
        self._id_map = id_map or IdMap()
        self._root_usage = RootUsage()
        self.nic_hook: NicHook | None = None
        self._locks: defaultdict[Vmid, asyncio.Lock] = defaultdict(asyncio.Lock)
        self.exits = ExitWatcher(self._log_path)

    async def run(self) -> None:
        """Report starts and stops to the listeners of `exits` and balance the CPUs, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.exits.run(self._observe_all))
            tasks.create_task(cpu_balance.run(self._lxc_path))

    async def require_support(self, config: GuestConfig) -> None:
        """Raise a KvorumError if this node lacks something that the container needs."""
        _require_support(config)

    async def start(self, guest: Guest, permit: Permit) -> None:
        """Start the container.

        Raises Refused, NotFound (bridge or root file system), ConfigError, Timeout, or CommandFailed with liblxc's
        message.
        """
        async with self._locks[guest.vmid]:
            try:
                await asyncio.to_thread(self._prepare, guest)
            except OSError as error:
                raise CommandFailed(
                    f"container {guest.vmid} cannot be prepared: {error}", remedy="check that its volumes are readable"
                ) from error
            # Firewall rules match by name, so they are loaded first. liblxc runs PORT_HOOK once the interfaces exist.
            await self._plug_nics(guest)
            await permit.ask()
            try:
                await self._start_program(guest.vmid, permit)
            except BaseException:
                # Do not leave a half-started container, or let the start continue after the caller has given up.
                await asyncio.shield(self._end(guest.vmid))
                raise
            self.exits.watch(guest.vmid)
            for warning in await asyncio.to_thread(self._start_warnings, guest):
                warn(warning)

    async def shutdown(self, vmid: Vmid, *, timeout_s: float) -> None:
        """Signal the container's init and wait for it to exit.

        Raises Refused if the container is paused, since it cannot handle signals.
        """
        deadline = time.monotonic() + timeout_s
        observed = await self.observe(vmid)
        if observed.state is RunState.paused:
            raise Refused(f"container {vmid} is paused", remedy="resume it first, or stop it")
        with self.exits.stopping(vmid):
            if observed.pid is not None:
                await asyncio.to_thread(self._send_halt, vmid, observed.pid)
            while await asyncio.to_thread(self._is_there, vmid):
                if time.monotonic() >= deadline:
                    raise Timeout(
                        f"container {vmid} did not shut down within {timeout_s:g} s",
                        remedy="increase the timeout, or stop it",
                    )
                await asyncio.sleep(_POLL_S)
        await self._remove_cgroups_with_retry(vmid)

    async def stop(self, vmid: Vmid) -> None:
        """Kill the container's processes and wait for them and the monitor to exit. Raises Timeout."""
        async with self._locks[vmid]:
            await self._end(vmid)

    async def pause(self, vmid: Vmid) -> None:
        async with self._locks[vmid]:
            state = (await self.observe(vmid)).state
            if state is RunState.stopped:
                raise Refused(f"container {vmid} is not running", remedy="start it")
            if state is RunState.paused:
                return
            try:
                await self._ask_liblxc(vmid, "freeze")
                # Snapshots depend on the pause, so the kernel must confirm it.
                if (await self.observe(vmid)).state is RunState.running:
                    raise CommandFailed(f"liblxc did not freeze container {vmid}", remedy="restart the container")
            except BaseException:
                await asyncio.shield(self._thaw(vmid))
                raise

    async def resume(self, vmid: Vmid) -> None:
        try:
            await self._ask_liblxc(vmid, "unfreeze")
        except (CommandFailed, Timeout) as error:
            log.info("guest %d: thawing without liblxc: %s", vmid, error)
        finally:
            await asyncio.shield(self._thaw(vmid))

    async def _thaw(self, vmid: Vmid) -> None:
        """Thaw all of the container's cgroups. This works without its monitor."""
        await asyncio.to_thread(cgroups.thaw, cgroups.read_layout(), container_cgroup(vmid))

    async def _ask_liblxc(self, vmid: Vmid, action: str) -> None:
        try:
            # Killing it halfway would leave the monitor in a transitional state.
            done = await uninterrupted(
                lambda: run(self._binding(vmid, action), timeout_s=BINDING_TIMEOUT_S, ok_codes=(0, 1))
            )
        except Timeout as error:
            raise Timeout(
                f"liblxc did not {action} container {vmid} within {BINDING_TIMEOUT_S:g} s",
                remedy="look for a process in state D, or restart the container",
            ) from error
        if done.returncode:
            raise CommandFailed(last_line(done.stderr))

    def _binding(self, vmid: Vmid, *arguments: str) -> list[str]:
        return [sys.executable, "-I", str(_BINDING), str(self._lxc_path), str(vmid), *arguments]

    async def apply_live(self, old: Guest, new: Guest, key: str) -> bool:
        """Apply a changed CPU limit, memory limit or host side of a NIC. Other settings need a restart."""
        if key.rstrip("0123456789") == "net":
            async with self._locks[new.vmid]:
                return await self._reconnect(old, new, key)
        host = await asyncio.to_thread(self._host, new)
        limits = live_limits(new, host, key) if key in LIMIT_KEYS else {}
        # On cgroup v1 the container's child cgroups would keep their own CPU sets.
        if not limits or (key == "cores" and "cpuset" in host.v1_controllers):
            return False
        # cgroup v2 would enforce a limit below the current usage by killing processes.
        used = await asyncio.to_thread(cgroups.memory_bytes, cgroups.read_layout(), container_cgroup(new.vmid)) or 0
        if key == "memory" and used > int(limits.get("memory.max", used)):
            raise Refused(f"container {new.vmid} uses {used >> 20} MiB, more than the new limit", remedy="restart it")
        # Not through the binding: raising a limit with it has no effect on a container that has an inner cgroup.
        if refused := await asyncio.to_thread(
            cgroups.set_limits, cgroups.read_layout(), container_cgroup(new.vmid), limits
        ):
            raise Refused(f"the kernel refused the new value of {', '.join(refused)}", remedy="restart the container")
        return True

    def _start_warnings(self, guest: Guest) -> list[str]:
        """Return the settings that the last start could not apply, on the host or inside the container."""
        found = list(cgroup_warnings(guest.config, cgroups.read_layout().v1))
        found += gateway_warnings(interfaces(guest.vmid, guest.config))
        try:
            return (
                found + self._config_path(guest.vmid).with_name(WARNINGS_FILE).read_text(errors="replace").splitlines()
            )
        except OSError:
            return found

    async def end_late_start(self, vmid: Vmid) -> None:
        """Kill an lxc-start left by an agent crash, along with anything it started.

        A fully started container is left alone, since its state is reported correctly. Raises Timeout if a process does
        not exit; the caller must retry.
        """
        async with self._locks[vmid]:
            if await asyncio.to_thread(cgroups.pids, cgroups.read_layout(), start_cgroup(vmid)):
                log.warning("guest %d: cleaning up an interrupted start", vmid)
                await self._end(vmid)

    async def observe(self, vmid: Vmid) -> ObservedState:
        return await asyncio.to_thread(self._observe, vmid)

    async def observe_all(self) -> Mapping[Vmid, ObservedState]:
        return await asyncio.to_thread(self._observe_all)

    async def console_log(self, vmid: Vmid, *, tail_bytes: int) -> bytes:
        return await asyncio.to_thread(self._read_console, vmid, tail_bytes)

    def console_command(self, vmid: Vmid, mode: str) -> list[str]:
        """Return the command that attaches a terminal to the container.

        `mode` is `shell` (no login), `console` (the main console) or `tty` (the next free tty).
        """
        where = ["--name", str(vmid), "--lxcpath", str(self._lxc_path)]
        if mode == "shell":
            return ["lxc-attach", *where, "--clear-env", "--keep-var", "TERM"]
        # Disable the escape sequence so that every key reaches the container.
        return ["lxc-console", *where, "--escape", "-1", *(["--tty", "0"] if mode == "console" else [])]

    def exec_command(self, vmid: Vmid, command: Sequence[str]) -> list[str]:
        """Return the host command that runs `command` as root in the container, without a terminal."""
        return self._binding(vmid, "attach", *command)

    async def interfaces(self, vmid: Vmid) -> list[InterfaceStatus]:
        """Return the container's current network interfaces. Raises Refused if it is not running."""
        init = (await self.observe(vmid)).pid
        if init is None:
            raise Refused(f"container {vmid} is not running", remedy="start it")
        command = ["nsenter", "--target", str(init), "--net", "--", "ip", "-json", "address", "show"]
        return parse_addresses((await run(command, timeout_s=10.0)).stdout)

    async def forget(self, vmid: Vmid) -> None:
        """Remove the container's runtime files. Raises Refused if it is running."""
        async with self._locks[vmid]:
            await asyncio.to_thread(self._remove_files, vmid)

    async def _reconnect(self, old: Guest, new: Guest, key: str) -> bool:
        if key not in old.config or key not in new.config or not differs_on_host_only(old.config[key], new.config[key]):
            return False
        path = self._config_path(new.vmid)
        # A container that an older release started would lose the change when it reboots itself.
        if self.nic_hook is None or PORT_HOOK not in await asyncio.to_thread(path.read_text):
            return False

        async def connect(guest: Guest) -> None:
            copy = path.with_name(CONFIG_FILE)
            config = GuestConfig.load(await asyncio.to_thread(copy.read_bytes)).set(key, guest.config[key])
            await asyncio.to_thread(write_atomically, copy, config.to_bytes(), mode=0o600)
            await self._plug_nics(guest, key)

        try:
            await connect(new)
        except BaseException:
            await connect(old)
            raise
        return True

    async def _plug_nics(self, guest: Guest, only: str | None = None) -> None:
        for nic in interfaces(guest.vmid, guest.config):
            key = f"net{nic.index}"
            if self.nic_hook is not None and only in (None, key):
                options = parse_properties(guest.config[key], field=key)
                await self.nic_hook.plug(Nic(guest.vmid, key, nic.host_name, nic.hwaddr, options))

    def _prepare(self, guest: Guest) -> None:
        """Check the start prerequisites and write the liblxc config. These checks give clearer errors than liblxc."""
        vmid, config = guest.vmid, guest.config
        guest = replace(guest, volumes=tuple(map(_as_found, guest.volumes)))
        if self._is_there(vmid):
            raise Refused(f"container {vmid} is already running", remedy="stop it first")
        _require_support(config)
        init = self._check_root(guest)
        for interface in interfaces(vmid, config):
            if not Path("/sys/class/net", interface.bridge).exists():
                raise NotFound(
                    f"net{interface.index}: this node has no bridge {interface.bridge}",
                    remedy=f"create the bridge on {guest.node}, or use an existing one",
                )
        self._chown_new_volumes(guest)
        path = self._config_path(vmid)
        if path.exists() and not path.read_text(errors="replace").startswith(MARKER):
            raise Refused(
                f"{path} belongs to a container that Kvorum does not manage",
                remedy="move that container, or use a different VMID",
            )
        for directory in (self._console_directory, self._log_directory):
            directory.mkdir(parents=True, exist_ok=True)
        devices = {f"dev{n}": _device_number(f"dev{n}", value) for n, value in config.numbered("dev").items()}
        host = replace(self._host(guest), devices=devices, bridges=read_bridges(config.numbered("net").values()))
        write_atomically(path, lxc_config(guest, host, init=init).encode())
        # An unprivileged container's root user must reach its mount points, but mounting on the host closes this.
        path.parent.chmod(0o755)
        path.with_name(CONFIG_FILE).touch(0o600)
        path.with_name(CONFIG_FILE).write_text(config.render(), errors="replace")
        if application.needs_script(config):
            script = path.with_name(application.SCRIPT_FILE)
            write_atomically(script, application.script(vmid, config).encode(errors="replace"), mode=0o500)
            os.chown(script, *host_ids(config, self._id_map))
        path.with_name(WARNINGS_FILE).unlink(missing_ok=True)
        path.with_name(PORT_ERROR_FILE).unlink(missing_ok=True)
        if devices:
            path.with_name("devices").mkdir(exist_ok=True)
        for volume in guest.volumes:
            if is_premounted(config, volume):
                mounted_at(vmid, volume, host).mkdir(exist_ok=True)
        # liblxc appends to its log, so errors from the previous start would be attributed to this one.
        self._log_path(vmid).unlink(missing_ok=True)
        # A killed monitor leaves cgroups behind, and liblxc fails to start while they exist.
        self._sweep(vmid)

    def _check_root(self, guest: Guest) -> str:
        """Validate the root volume and return the target of /sbin/init, or an empty string if it is unknown."""
        root = next((volume for volume in guest.volumes if volume.key == "rootfs"), None)
        if root is None:
            return ""
        remedy = "create the container from a template, or restore it"
        if not root.path.exists():
            raise NotFound(f"the root file system of container {guest.vmid} is missing: {root.path}", remedy=remedy)
        if root.format != "subvol":
            return ""
        init = init_program(root.path)
        if not init and "lxc.init.cmd" not in guest.config and not application.has_entrypoint(guest.config):
            raise NotFound(f"the root file system of container {guest.vmid} has no /sbin/init", remedy=remedy)
        owner = root.path.stat().st_uid
        expected = self._id_map.first if is_unprivileged(guest.config) else 0
        if owner != expected and "lxc.idmap" not in guest.config:
            raise Refused(
                f"the root file system of container {guest.vmid} belongs to user {owner}, not {expected}",
                remedy="set 'unprivileged' as it was when the container was created",
            )
        return init

    def _chown_new_volumes(self, guest: Guest) -> None:
        """Change the owner of new, empty mount points to the container's root user.

        They start out owned by the host's root, which is unmapped in an unprivileged container.
        """
        if not is_unprivileged(guest.config):
            return
        for volume in guest.volumes:
            is_ours = volume.format == "subvol" and volume.key != "rootfs"
            if is_ours and volume.path.stat().st_uid == 0 and is_empty(volume.path):
                os.chown(volume.path, *host_ids(guest.config, self._id_map))

    def _host(self, guest: Guest) -> LxcHost:
        layout = cgroups.read_layout()
        others = cgroups.names(layout, _CONTAINER_PREFIX) if "cores" in guest.config else set()
        memory = layout.v1.get("memory")
        return LxcHost(
            v1_controllers=frozenset(layout.v1),
            v2_controllers=layout.v2_controllers,
            counts_swap=memory is not None and (memory / "memory.memsw.limit_in_bytes").exists(),
            has_apparmor=has_apparmor(),
            cpus=tuple(sorted(os.sched_getaffinity(0))),
            cpu_users=cgroups.cpu_users(layout, others - {container_cgroup(guest.vmid)}),
            id_map=self._id_map,
            python=sys.executable,
            lxc_path=self._lxc_path,
            console_directory=self._console_directory,
        )

    async def _start_program(self, vmid: Vmid, permit: Permit) -> None:
        async def admit(pid: int) -> None:
            try:
                await asyncio.to_thread(cgroups.enter, cgroups.read_layout(), start_cgroup(vmid), pid)
            except OSError as error:
                raise CommandFailed(f"cannot enter cgroup {start_cgroup(vmid)}: {error}") from error
            # Check after entering the cgroup, so that the keeper can find and kill a hung start if the lease expires.
            permit.check()

        command = ["lxc-start", "--name", str(vmid), "--lxcpath", str(self._lxc_path), "--daemon"]
        # Init's exit status is logged as INFO.
        command += ["--logfile", str(self._log_path(vmid)), "--logpriority", "INFO"]
        try:
            await run(command, timeout_s=START_TIMEOUT_S, admit=admit)
        except (CommandFailed, Timeout) as error:
            detail = await asyncio.to_thread(self._logged_error, vmid)
            raise type(error)(
                f"container {vmid} failed to start: {detail or error.message}",
                remedy=f"check {self._log_path(vmid)} and the container's console log",
                details=error.details,
            ) from error
        log.info("guest %d: container started", vmid)

    async def _end(self, vmid: Vmid) -> None:
        """Kill the container, wait for its processes to exit and remove its cgroups."""
        with self.exits.stopping(vmid):
            await self._kill_and_wait(vmid)
        await self._remove_cgroups_with_retry(vmid)

    async def _kill_and_wait(self, vmid: Vmid) -> None:
        started = time.monotonic()
        while await asyncio.to_thread(self._kill, vmid, with_monitor=time.monotonic() - started > MONITOR_TIMEOUT_S):
            if time.monotonic() - started > STOP_TIMEOUT_S:
                left = sorted(await asyncio.to_thread(self._pids, vmid))
                raise Timeout(
                    f"container {vmid} has processes that did not exit after SIGKILL: {', '.join(map(str, left))}",
                    remedy="check /proc/PID/stack; a process blocked on unavailable storage exits once the storage "
                    "recovers",
                )
            await asyncio.sleep(_POLL_S)

    def _kill(self, vmid: Vmid, *, with_monitor: bool) -> bool:
        """Send SIGKILL to the container's processes and return whether any were found."""
        layout = cgroups.read_layout()
        # Kill the start cgroup first: the monitor moves out of it and could otherwise be missed in both cgroups.
        found = cgroups.kill(layout, start_cgroup(vmid))
        found |= cgroups.kill(layout, container_cgroup(vmid))
        for name in (monitor_cgroup(vmid), monitor_pivot_cgroup(vmid)):
            found |= cgroups.kill(layout, name) if with_monitor else cgroups.pids(layout, name)
        return bool(found)

    def _send_halt(self, vmid: Vmid, init: int) -> None:
        """Send the halt signal to init.

        Uses the configured signal, or else liblxc's defaults plus a case for busybox, which liblxc does not detect.
        """
        number = signal.SIGRTMIN + 3
        if configured := self._configured_halt(vmid):
            number = configured
        elif cgroups.program(init) == "busybox":
            number = signal.SIGUSR1
        elif not cgroups.blocks_signal(init, number):
            number = signal.SIGPWR
        cgroups.signal_member(init, container_cgroup(vmid), number)

    def _configured_halt(self, vmid: Vmid) -> int:
        number = 0
        with contextlib.suppress(OSError):
            for line in self._config_path(vmid).read_text(errors="replace").splitlines():
                key, _, value = line.partition("=")
                if key.strip() == "lxc.signal.halt":
                    number = signal_number(value.strip())
        return number

    def _observe(self, vmid: Vmid) -> ObservedState:
        layout = cgroups.read_layout()
        name = container_cgroup(vmid)
        if not cgroups.pids(layout, name):
            # The monitor keeps images mounted until it exits, so no node may use them before then.
            return ObservedState(RunState.running) if self._is_there(vmid) else STOPPED
        init = cgroups.find_init(layout, name)
        state = RunState.paused if cgroups.is_frozen(layout, name) else RunState.running
        # A container without an init process is starting or stopping, and still counts as running.
        return ObservedState(state, init, cgroups.uptime_s(init) if init is not None else 0.0)

    def _observe_all(self) -> dict[Vmid, ObservedState]:
        found = {}
        for name in sorted(cgroups.names(cgroups.read_layout(), _CONTAINER_PREFIX)):
            number = name.removeprefix(_CONTAINER_PREFIX)
            if not number.isascii() or not number.isdigit() or int(number) < VMID_MIN:
                continue
            observed = self._observe(Vmid(int(number)))
            if observed.state is not RunState.stopped:
                found[Vmid(int(number))] = observed
        return found

    async def traffic(self) -> Mapping[Vmid, UsageCounters]:
        return await asyncio.to_thread(self._traffic)

    def _traffic(self) -> dict[Vmid, UsageCounters]:
        layout = cgroups.read_layout()
        found, running = {}, self._observe_all()
        roots = self._root_usage.measure({vmid: f"/proc/{one.pid}/root" for vmid, one in running.items() if one.pid})
        for vmid in running:
            read, written = cgroups.io_bytes(layout, container_cgroup(vmid)) or (None, None)
            received, sent = read_interface_bytes(f"veth{vmid}i")
            name = container_cgroup(vmid)
            found[vmid] = UsageCounters(
                received,
                sent,
                read,
                written,
                cgroups.cpu_s(layout, name),
                cgroups.memory_bytes(layout, name),
                *roots.get(vmid, (None, None)),
            )
        return found

    def _pids(self, vmid: Vmid) -> set[int]:
        layout = cgroups.read_layout()
        return {pid for name in _cgroups(vmid) for pid in cgroups.pids(layout, name)}

    def _is_there(self, vmid: Vmid) -> bool:
        """Return whether the container is starting, running or being cleaned up, so that its volumes are in use."""
        return bool(self._pids(vmid))

    async def _remove_cgroups_with_retry(self, vmid: Vmid) -> None:
        """Remove the container's cgroups, retrying because they stay busy briefly after the last process exits."""
        for _ in range(_SWEEPS_MAX):
            if await asyncio.to_thread(self._sweep, vmid):
                return
            await asyncio.sleep(_POLL_S)
        log.warning("guest %d: its cgroups cannot be removed", vmid)

    def _sweep(self, vmid: Vmid) -> bool:
        """Remove the container's cgroups. Return False if any is still in use."""
        layout = cgroups.read_layout()
        are_gone = [cgroups.remove_cgroup(layout, name) for name in _cgroups(vmid)]
        return all(are_gone)

    def _read_console(self, vmid: Vmid, tail_bytes: int) -> bytes:
        path = self._console_directory / f"{vmid}.log"
        content = b""
        # liblxc rotates the log at 1 MiB and keeps one old file.
        for part in (path, path.with_name(f"{path.name}.1")):
            if len(content) < tail_bytes:
                content = tail(part, tail_bytes - len(content)) + content
        return content

    def _remove_files(self, vmid: Vmid) -> None:
        if self._is_there(vmid):
            raise Refused(f"container {vmid} is running", remedy="stop it first")
        self._sweep(vmid)
        console = self._console_directory / f"{vmid}.log"
        for path in (console, console.with_name(f"{console.name}.1"), self._log_path(vmid)):
            path.unlink(missing_ok=True)
        config = self._config_path(vmid)
        if config.exists() and config.read_text(errors="replace").startswith(MARKER):
            for name in (CONFIG_FILE, WARNINGS_FILE, PORT_ERROR_FILE, application.SCRIPT_FILE, config.name):
                config.with_name(name).unlink(missing_ok=True)
            # liblxc's generated profile.
            shutil.rmtree(config.with_name("apparmor"), ignore_errors=True)
            for directory in (*config.parent.iterdir(), config.parent):
                # Image mount points are normally empty. Keep any that contain user files.
                with contextlib.suppress(OSError):
                    directory.rmdir()

    def _logged_error(self, vmid: Vmid) -> str:
        with contextlib.suppress(OSError):
            return self._config_path(vmid).with_name(PORT_ERROR_FILE).read_text()
        try:
            return first_error(self._log_path(vmid).read_text(errors="replace"))
        except OSError:
            return ""

    def _config_path(self, vmid: Vmid) -> Path:
        return self._lxc_path / str(vmid) / "config"

    def _log_path(self, vmid: Vmid) -> Path:
        return self._log_directory / f"{vmid}.log"


def _require_support(config: GuestConfig) -> None:
    require_known_keys(config)
    require_subordinate_ids(config)
    if application.needs_script(config):
        application.require_busybox()


def _as_found(volume: Volume) -> Volume:
    """Correct the source of a directory such as /dev/dri, which its name made a block device."""
    is_misread = isinstance(volume.source, BlockSource) and volume.path.is_dir()
    return replace(volume, source=FileSource(volume.path)) if is_misread else volume


def _device_number(key: str, value: str) -> DeviceNumber:
    path = Path(device_path(key, value))
    if not path.is_char_device() and not path.is_block_device():
        raise NotFound(f"{key}: this node has no device {path}", remedy=f"connect the device, or delete {key}")
    number = path.stat().st_rdev
    return DeviceNumber("b" if path.is_block_device() else "c", os.major(number), os.minor(number))


def _cgroups(vmid: Vmid) -> tuple[str, ...]:
    return start_cgroup(vmid), container_cgroup(vmid), monitor_cgroup(vmid), monitor_pivot_cgroup(vmid)
