"""The libvirt migration job on the source node, with progress, cancellation and cleanup after failure.

libvirt transfers memory and disks. The guest arrives paused (VIR_MIGRATE_PAUSED) because it must not run until the
target owns its config. `state_machine` decides what happens next.
"""

import asyncio
import contextlib
import logging
import math
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

import libvirt
from lxml import etree  # type: ignore[import-untyped]

from agent.hypervisors.kvm import nbd
from agent.hypervisors.kvm.connection import Connection, LibvirtConnection
from agent.hypervisors.kvm.domain_xml import domain_name
from agent.migration import aborted_job, domain_log, relays, stalled_connections, tunnel
from kvorum.errors import Cancelled, KvorumError, Locked, NotFound, Refused, Timeout, Unreachable
from kvorum.ids import NodeUid, Vmid

log = logging.getLogger(__name__)

MIB = 1024**2
POLL_S = 0.25
# Default time limit. Longer migrations need an explicit one.
LIMIT_S = 24 * 3600.0
# How long to wait for libvirt to stop a job after an abort.
SETTLE_S = 60.0
# The downtime limit rises after this many passes over memory: first to the configured one, then by doubling.
PASSES_PER_STEP = 3
# QEMU pauses the guest as soon as the rest fits in the limit, so a low one lets idle guests pause for less.
FIRST_DOWNTIME_MS = 10
MAX_DOWNTIME_MS = 5000
# Older versions do not reset the emulator's TLB when they clear the dirty bitmap, so later writes go unnoticed.
_TCG_FIXED_VERSION = 9_000_000

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class RelaySockets:
    memory: Path
    disks: Path


@dataclass(frozen=True, slots=True)
class Destination:
    """Connection details for the migration target, obtained when the target is prepared."""

    # The unix socket of `tunnel.listen`.
    tunnel: Path
    # The target's address on the cluster network, and the port that QEMU there will listen on.
    address: str
    memory_port: int
    # The node UUID that the target's certificate must contain.
    uid: NodeUid
    # The sockets of `relays.forward`; needed when disks are copied, and then used for memory too.
    relayed: RelaySockets | None = None

    @property
    def memory_endpoint(self) -> str:
        host = f"[{self.address}]" if ":" in self.address else self.address
        return f"{host}:{self.memory_port}"


@dataclass(frozen=True, slots=True)
class JobOptions:
    """Options for a libvirt migration job. `copied` lists the disks to copy by target name (`sda`)."""

    copied: Sequence[str] = ()
    # Disks that are not copied because their storage is marked as shared.
    shared: Sequence[str] = ()
    # Disk name (`sda`) -> path on the target node, for paths that differ.
    paths: Mapping[str, Path] | None = None
    # Bytes per second; 0 is unlimited. libvirt uses MiB/s.
    bandwidth_limit: int = 0
    timeout_s: float = LIMIT_S
    # Disk name, or `efidisk0` -> the target's description of its volume (`incoming.disk_xml`).
    disk_xml: Mapping[str, str] | None = None
    channels: int = 1
    compression: str = ""
    downtime_ms: int = 100
    # Pause the VM while its memory is copied.
    is_paused: bool = False
    # Returns the domain XML with the NICs as the target needs them.
    with_nics: Callable[[str], str] = str


@dataclass(frozen=True, slots=True)
class Progress:
    """Migration progress.

    `fraction` covers memory and disks, runs from 0 to 1 and never decreases. `phase` is display text.
    """

    fraction: float
    phase: str
    # Total transferred so far.
    transferred_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Statistics:
    """Statistics of a finished migration.

    `downtime_s` is None on the source, whose domain is gone before the value is known.
    """

    elapsed_s: float
    transferred_bytes: int
    downtime_s: float | None = None


async def migrate(
    link: LibvirtConnection,
    vmid: Vmid,
    destination: Destination,
    options: JobOptions,
    *,
    on_progress: Callable[[Progress], None] = lambda progress: None,
    exiting: "list[asyncio.Future[Any]] | None" = None,
) -> Statistics:
    """Live-migrate a VM, returning once it is paused on the target and the source process has exited.

    With `exiting`, return as soon as libvirt has decided to terminate the source process, and add the unfinished libvirt
    call to that list.

    On failure or cancellation, the guest is restored on the source before the exception is raised. A cancellation that
    arrives too late is ignored, and the caller must finish the migration. After Unreachable or Timeout the result is
    unknown, so the caller must check both nodes (`state_machine.settle`).
    """
    xml, was_running, memory_bytes = await link.call(
        lambda c: _inspect_domain(c, vmid), subject=f"guest {vmid}", is_idempotent=True
    )
    flags, parameters = _flags(xml, options), _parameters(xml, destination, options)
    uri = tunnel.destination_uri(destination.tunnel)
    loop = asyncio.get_running_loop()
    started = loop.time()
    watcher = _Watcher(link, vmid, memory_bytes, on_progress, options)
    log_path = domain_log.log_path(vmid)
    position = domain_log.end_position(log_path)

    def perform(connection: Connection) -> None:
        domain = _lookup(connection, vmid)
        domain.migrateSetMaxDowntime(downtime_limit_ms(options.downtime_ms, 0))
        domain.migrateToURI3(uri, parameters, flags)

    copying = asyncio.ensure_future(
        link.call(perform, subject=f"guest {vmid}: migration", timeout_s=options.timeout_s + SETTLE_S, is_long=True)
    )
    if exiting is not None:
        exiting.append(copying)
        copying = asyncio.ensure_future(_until_released(copying, log_path, position))
    watching = [asyncio.ensure_future(watcher.run())]
    guard = stalled_connections.ConnectionGuard(destination.memory_endpoint)
    if flags & libvirt.VIR_MIGRATE_TLS:
        watching.append(asyncio.ensure_future(guard.run()))
    try:
        await _until_done(link, vmid, copying, timeout_s=options.timeout_s, on_abort=guard.note_abort)
    except (KvorumError, asyncio.CancelledError) as error:
        log.warning("guest %s: migration to %s failed: %s", vmid, destination.address, str(error) or "cancelled")
        if isinstance(error, Unreachable):
            await _uncancellable(_abort_until_idle(link, vmid))
        await _uncancellable(restore(link, vmid, was_running=was_running))
        if guard.has_timed_out and isinstance(error, KvorumError):
            raise Timeout(
                f"guest {vmid}: the connection to {destination.memory_endpoint} has stalled",
                remedy="check the target node, and the MTU of the migration network",
            ) from error
        raise
    finally:
        # Do not await the watchers: a cancellation here would make the caller roll back a completed transfer.
        for task in watching:
            task.cancel()
    on_progress(Progress(1.0, "arrived", watcher.last.transferred_bytes))
    return Statistics(loop.time() - started, watcher.last.transferred_bytes)


async def restore(link: LibvirtConnection, vmid: Vmid, *, was_running: bool) -> None:
    """Resume the guest after a failed migration if it was running. Call only while this node owns the config.

    libvirt normally does this itself, unless it lost its state. Resuming is safe because the target's copy stays paused
    until the target owns the config. Raises if the guest cannot be resumed.
    """
    if not was_running:
        return

    def resume(connection: Connection) -> bool:
        domain = _lookup(connection, vmid)
        if domain.state()[0] != libvirt.VIR_DOMAIN_PAUSED:
            return False
        domain.resume()
        return True

    try:
        if await link.call(resume, subject=f"guest {vmid}", is_idempotent=True):
            log.warning("guest %s: was left paused by a failed migration, resumed", vmid)
    except NotFound as error:
        raise Unreachable(
            f"guest {vmid}: the migration failed and the guest is no longer on this node",
            remedy="check whether it is paused on the target node",
        ) from error


async def abort(link: LibvirtConnection, vmid: Vmid) -> bool:
    """Abort the guest's migration job. Return False if no job is active."""
    try:
        await link.call(lambda c: _lookup(c, vmid).abortJob(), subject=f"guest {vmid}", is_idempotent=True)
    except (NotFound, Refused):
        return False
    with contextlib.suppress(KvorumError):  # callers abort again while the job lasts
        await link.call(lambda c: aborted_job.release(_lookup(c, vmid)), subject=f"guest {vmid}", is_idempotent=True)
    return True


async def abort_if_failed(link: LibvirtConnection, vmid: Vmid) -> None:
    """Abort the guest's migration job if one of its disk mirrors has failed.

    libvirt overlooks a mirror that fails while it cleans up another, and waits for it forever. An abort ends that wait.
    """
    jobs = await link.call(
        lambda c: nbd.execute(_lookup(c, vmid), "query-jobs"), subject=f"guest {vmid}", is_idempotent=True
    )
    if any(job["type"] == "mirror" and "error" in job for job in jobs):
        log.warning("guest %s: a disk mirror has failed, aborting the migration", vmid)
        await abort(link, vmid)


async def has_job(link: LibvirtConnection, vmid: Vmid) -> bool:
    """Return whether libvirt is still working on an outgoing migration of the guest."""
    try:
        stats = await link.call(lambda c: _lookup(c, vmid).jobStats(), subject=f"guest {vmid}", is_idempotent=True)
    except NotFound:
        return False
    return bool(stats.get("operation") == libvirt.VIR_DOMAIN_JOB_OPERATION_MIGRATION_OUT)


async def statistics(link: LibvirtConnection, vmid: Vmid) -> Statistics:
    """Return the statistics of the guest's completed incoming migration, or zeros if libvirt has none."""

    def ask(connection: Connection) -> dict[str, Any]:
        found: dict[str, Any] = _lookup(connection, vmid).jobStats(libvirt.VIR_DOMAIN_JOB_STATS_COMPLETED)
        return found

    stats = await link.call(ask, subject=f"guest {vmid}", is_idempotent=True)
    downtime = stats.get("downtime")
    return Statistics(
        stats.get("time_elapsed", 0) / 1000,
        stats.get("data_processed", 0),
        None if downtime is None else downtime / 1000,
    )


async def loses_writes(link: LibvirtConnection, vmid: Vmid) -> bool:
    """Return whether the VM is emulated by a QEMU whose dirty page tracking is unreliable."""

    def ask(connection: Connection) -> bool:
        is_emulated = _parse(_lookup(connection, vmid).XMLDesc()).get("type") == "qemu"
        return bool(is_emulated and connection.getVersion() < _TCG_FIXED_VERSION)

    return await link.call(ask, subject=f"guest {vmid}", is_idempotent=True)


def downtime_limit_ms(configured_ms: int, passes: int) -> int:
    if passes < PASSES_PER_STEP:
        return min(configured_ms, FIRST_DOWNTIME_MS)
    return max(configured_ms, min(MAX_DOWNTIME_MS, configured_ms << min(passes // PASSES_PER_STEP - 1, 16)))


def progress_of(stats: Mapping[str, Any], before: Progress, *, memory_bytes: int = 0) -> Progress:
    """Compute progress from libvirt's job statistics. `before` keeps it from decreasing as memory is dirtied.

    libvirt omits memory from its totals until the disks are copied, so `memory_bytes` is used in the meantime.
    """
    memory, memory_left = stats.get("memory_total", 0), stats.get("memory_remaining", 0)
    disk, disk_left = stats.get("disk_total", 0), stats.get("disk_remaining", 0)
    if memory + disk <= 0:
        return before
    ahead = 0 if memory else memory_bytes
    total, left = memory + disk + ahead, memory_left + disk_left + ahead
    carried = stats.get("memory_processed", 0) + stats.get("disk_processed", 0)
    # Stay below 1 until libvirt reports completion.
    fraction = max(before.fraction, min(0.99, 1 - left / total))
    parts = [f"disks {(disk - disk_left) // MIB} of {disk // MIB} MiB"] if disk else []
    if memory:
        parts.append(f"memory {(memory - memory_left) // MIB} of {memory // MIB} MiB")
    iteration = stats.get("memory_iteration", 0)
    if iteration > 1:
        parts.append(f"round {iteration}")
    return Progress(fraction, ", ".join(parts), max(before.transferred_bytes, carried))


class _Watcher:
    def __init__(
        self,
        link: LibvirtConnection,
        vmid: Vmid,
        memory_bytes: int,
        on_progress: Callable[[Progress], None],
        options: JobOptions,
    ) -> None:
        self._configured_ms = options.downtime_ms
        self._downtime_ms = downtime_limit_ms(options.downtime_ms, 0)
        self._has_mirrors = bool(options.copied)
        self._link = link
        self._vmid = vmid
        self._memory_bytes = memory_bytes
        self._on_progress = on_progress
        self.last = Progress(0.0, "starting")

    async def run(self) -> None:
        while True:
            await asyncio.sleep(POLL_S)
            # A failed poll does not mean that the migration failed. The migration call reports its own errors.
            with contextlib.suppress(KvorumError):
                stats = await self._link.call(self._ask, subject=f"guest {self._vmid}", is_idempotent=True)
                seen = progress_of(stats, self.last, memory_bytes=self._memory_bytes)
                if seen != self.last:
                    self.last = seen
                    self._on_progress(seen)
                elif self._has_mirrors:
                    await abort_if_failed(self._link, self._vmid)

    def _ask(self, connection: Connection) -> dict[str, Any]:
        domain = _lookup(connection, self._vmid)
        found: dict[str, Any] = domain.jobStats()
        limit = downtime_limit_ms(self._configured_ms, found.get("memory_iteration", 0))
        if limit != self._downtime_ms:
            domain.migrateSetMaxDowntime(limit)
            self._downtime_ms = limit
        return found


async def _until_released(call: "asyncio.Future[None]", log_path: Path, position: int | None) -> None:
    """Wait until libvirt's log shows a successful migration, or until the call ends."""
    call.add_done_callback(lambda done: done.cancelled() or done.exception())
    logged = asyncio.ensure_future(domain_log.wait_migrated(log_path, position))
    try:
        await asyncio.wait({call, logged}, return_when=asyncio.FIRST_COMPLETED)
    finally:
        logged.cancel()
    if not domain_log.has_migrated(log_path, position):
        await call


async def _until_done(
    link: LibvirtConnection,
    vmid: Vmid,
    copying: "asyncio.Future[Any]",
    *,
    timeout_s: float,
    on_abort: Callable[[], None],
) -> None:
    """Wait for the migration job. On cancellation or timeout, abort it and wait for the result."""
    try:
        async with asyncio.timeout(timeout_s):
            await asyncio.shield(copying)
            return
    except TimeoutError:
        on_abort()
        reason = Cancelled(
            f"guest {vmid}: migration took longer than {timeout_s:.0f} s",
            remedy="increase the timeout or bandwidth limit, or shut the guest down and migrate it offline",
        )
    except asyncio.CancelledError:
        on_abort()
        if await _uncancellable(_abort_and_wait(link, vmid, copying)):
            raise
        log.warning("guest %s: too late to cancel, the transfer has completed", vmid)
        task = asyncio.current_task()
        assert task is not None
        while task.cancelling():
            task.uncancel()
        return
    if await _uncancellable(_abort_and_wait(link, vmid, copying)):
        raise reason


async def _abort_and_wait(link: LibvirtConnection, vmid: Vmid, copying: "asyncio.Future[Any]") -> bool:
    """Abort the job and return True, or False if the guest was transferred anyway.

    Raises Unreachable or Timeout if the result is unknown.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + SETTLE_S
    while not copying.done():
        if loop.time() >= deadline:
            raise Timeout(
                f"guest {vmid}: timed out waiting for libvirt to abort the migration",
                remedy="check the guest's state on both nodes",
            )
        # Retry, because libvirt ignores an abort before the job starts or once its result is decided.
        with contextlib.suppress(KvorumError):
            await abort(link, vmid)
        await asyncio.wait({copying}, timeout=POLL_S)
    error = copying.exception()
    if isinstance(error, Unreachable | Timeout) or (error is not None and not isinstance(error, KvorumError)):
        raise error
    return error is not None


async def _abort_until_idle(link: LibvirtConnection, vmid: Vmid) -> None:
    """Abort until libvirt has no migration job for the guest, or raise Timeout.

    The job survives a lost connection and could otherwise complete while the caller rolls back the target.
    """
    deadline = asyncio.get_running_loop().time() + SETTLE_S
    while True:
        with contextlib.suppress(Locked):  # libvirt is busy with the job
            if not await abort(link, vmid):
                return
        if asyncio.get_running_loop().time() >= deadline:
            raise Timeout(
                f"guest {vmid}: timed out waiting for libvirt to abort the migration",
                remedy="check the guest's state on both nodes",
            )
        await asyncio.sleep(POLL_S)


async def _uncancellable(work: Coroutine[Any, Any, T]) -> T:
    """Await time-limited `work`, ignoring cancellation. Stopping halfway could leave the guest on two nodes."""
    task = asyncio.ensure_future(work)
    while not task.done():
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.wait({task})
    return task.result()


def _lookup(connection: Connection, vmid: Vmid) -> Any:
    return connection.lookupByName(domain_name(vmid))


def _inspect_domain(connection: Connection, vmid: Vmid) -> tuple[str, bool, int]:
    """Return the domain's migratable XML, whether it is running, and its memory size in bytes."""
    domain = _lookup(connection, vmid)
    xml = domain.XMLDesc(libvirt.VIR_DOMAIN_XML_MIGRATABLE | libvirt.VIR_DOMAIN_XML_SECURE)
    return xml, domain.state()[0] == libvirt.VIR_DOMAIN_RUNNING, domain.maxMemory() * 1024


def _flags(xml: str, options: JobOptions) -> int:
    flags = libvirt.VIR_MIGRATE_PEER2PEER | libvirt.VIR_MIGRATE_PAUSED
    if not options.is_paused:
        flags |= libvirt.VIR_MIGRATE_LIVE | libvirt.VIR_MIGRATE_AUTO_CONVERGE
    if options.channels > 1:
        flags |= libvirt.VIR_MIGRATE_PARALLEL
    if options.compression:
        flags |= libvirt.VIR_MIGRATE_COMPRESSED
    # Encrypted either way: by QEMU, or by the relays.
    flags |= libvirt.VIR_MIGRATE_NON_SHARED_DISK if options.copied else libvirt.VIR_MIGRATE_TLS
    if is_safe_on_shared(xml, options.shared):
        flags |= libvirt.VIR_MIGRATE_UNSAFE
    return int(flags)


def _parameters(xml: str, destination: Destination, options: JobOptions) -> dict[str, Any]:
    parameters: dict[str, Any] = {}
    if options.copied:
        assert destination.relayed is not None, "disks are copied through relays only"
        parameters[libvirt.VIR_MIGRATE_PARAM_URI] = relays.uri(destination.relayed.memory)
        parameters[libvirt.VIR_MIGRATE_PARAM_DISKS_URI] = relays.uri(destination.relayed.disks)
        parameters[libvirt.VIR_MIGRATE_PARAM_MIGRATE_DISKS] = list(options.copied)
    else:
        parameters[libvirt.VIR_MIGRATE_PARAM_URI] = f"tcp://{destination.memory_endpoint}"
        parameters[libvirt.VIR_MIGRATE_PARAM_LISTEN_ADDRESS] = destination.address
        parameters[libvirt.VIR_MIGRATE_PARAM_TLS_DESTINATION] = destination.uid
    if options.bandwidth_limit:
        parameters[libvirt.VIR_MIGRATE_PARAM_BANDWIDTH] = math.ceil(options.bandwidth_limit / MIB)
    if options.channels > 1:
        parameters[libvirt.VIR_MIGRATE_PARAM_PARALLEL_CONNECTIONS] = options.channels
    if options.compression:
        parameters[libvirt.VIR_MIGRATE_PARAM_COMPRESSION] = options.compression
    there = options.with_nics(xml)
    if options.disk_xml:
        parameters[libvirt.VIR_MIGRATE_PARAM_DEST_XML] = with_volumes(there, options.disk_xml)
    elif options.paths:
        parameters[libvirt.VIR_MIGRATE_PARAM_DEST_XML] = with_paths(there, options.paths)
    elif there != xml:
        parameters[libvirt.VIR_MIGRATE_PARAM_DEST_XML] = there
    return parameters


def is_safe_on_shared(xml: str, shared: Sequence[str]) -> bool:
    """Return whether libvirt's shared storage check can be skipped.

    It recognises only network file systems, not directories marked as shared. Cached disks are safe because QEMU flushes
    them on the source and drops the target's page cache, except that `cache=unsafe` ignores the flush.
    """
    found = [disk for disk in _disks(xml) if disk.find("target").get("dev") in shared and disk.find("readonly") is None]
    caches = [driver.get("cache", "") for disk in found for driver in disk.findall("driver")]
    return bool(found) and "unsafe" not in caches


def with_paths(xml: str, paths: Mapping[str, Path]) -> str:
    """Return the domain XML with the given disks' source paths replaced."""
    root = _parse(xml)
    for disk in root.findall("./devices/disk"):
        name = disk.find("target").get("dev")
        if name in paths:
            disk.find("source").set("file", str(paths[name]))
            # libvirt would otherwise require the source's backing chain on the target.
            for backing in disk.findall("backingStore"):
                disk.remove(backing)
    return str(etree.tostring(root, encoding="unicode"))


def with_volumes(xml: str, disk_xml: Mapping[str, str]) -> str:
    """Return the domain XML with the volumes that the target allocated."""
    root = _parse(xml)
    for disk in root.findall("./devices/disk"):
        if (name := disk.find("target").get("dev")) not in disk_xml:
            continue
        new, driver = _parse(disk_xml[name]), disk.find("driver")
        disk.set("type", new.get("type"))
        driver.set("type", new.find("driver").get("type"))
        if driver.get("io") == "io_uring":
            driver.set("io", new.find("driver").get("io", "io_uring"))
        disk.replace(disk.find("source"), new.find("source"))
        etree.strip_elements(disk, "backingStore")
        # The mirror sends preallocated clusters as data, which would fill a thin image.
        if disk.find("readonly") is None and driver.get("detect_zeroes") is None:
            if driver.get("discard") == "unmap":
                driver.set("detect_zeroes", "unmap")
            elif driver.get("type") == "qcow2":
                driver.set("detect_zeroes", "on")
    if "efidisk0" in disk_xml and (nvram := root.find("./os/nvram")) is not None:
        new = _parse(disk_xml["efidisk0"])
        source = new.find("source")
        if nvram.find("source") is None:
            nvram.text = source.get("file") or source.get("dev")
        else:
            nvram.set("type", new.get("type"))
            nvram.replace(nvram.find("source"), source)
    return str(etree.tostring(root, encoding="unicode"))


def _disks(xml: str) -> list[Any]:
    return list(_parse(xml).findall("./devices/disk"))


def _parse(xml: str) -> Any:
    return etree.fromstring(xml.encode(), etree.XMLParser(resolve_entities=False, no_network=True))
