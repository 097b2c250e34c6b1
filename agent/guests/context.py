"""The dependencies of guest operations (store, drivers, storages, queues) and their common precondition checks.

Guest state is not cached. Ownership is always read from the store, and run state from the driver.
"""

import asyncio
import logging
import socket
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NoReturn, Protocol

from agent.hypervisors.driver import Guest, GuestDriver, ObservedState, RunState, Volume
from agent.storage import Storages as Storages  # noqa: PLC0414 - re-exported
from agent.storage.sources import host_source
from agent.store.ha_resources import IGNORED, HaResources
from agent.store.reader import StoredEntry
from agent.tasks import TaskHandle
from agent.tasks.queue import Queues
from ha import lease_state
from kvorum.config import GuestConfig
from kvorum.config.options import is_enabled
from kvorum.config.snapshots import unfinished
from kvorum.errors import ConfigError, KvorumError, Locked, NotFound, Refused, StaleVersion, Unreachable
from kvorum.ids import NodeName, Vmid, Volid

from .disk_config import Disk, is_common_content, used_disks
from .inventory import GuestFile, GuestKind, Inventory
from .migration_lock import ARRIVED, LOCK, released
from .quotas.store import Quotas, WritableStore

log = logging.getLogger(__name__)

# The lock of a container whose volumes are mounted on the host.
MOUNTED = "mounted"


class OperationStore(WritableStore, Protocol):
    """The store client methods that guest operations need."""

    async def move(self, path: str, new_path: str, *, expected_version: int = 0, reason: str = "") -> StoredEntry: ...
    async def delete(self, path: str, *, expected_version: int = 0, reason: str = "") -> None: ...


@dataclass(frozen=True, slots=True)
class Activity:
    """Whether a guest is about to open volumes, in a start or a hotplug, and whether it has a process."""

    is_opening: bool
    is_running: bool


async def _no_other_nodes(*_arguments: object) -> NoReturn:
    raise Unreachable("cannot reach other nodes")


@dataclass(kw_only=True)
class OperationContext:
    node: Callable[[], NodeName]
    node_uid: Callable[[], str] = str
    store: OperationStore
    inventory: Inventory
    drivers: Mapping[GuestKind, GuestDriver]
    storages: Callable[[], Awaitable[Storages]]
    lease: Callable[[], lease_state.LeaseState] = lease_state.read
    boottime: Callable[[], float] = lease_state.boottime
    queue: Queues = field(default_factory=Queues)
    # Returns True if an incoming or outgoing migration is in progress, so its lock is not stale.
    is_migrating: Callable[[Vmid], bool] = lambda vmid: False
    # Returns the node that reports the guest as running there without its config, or "".
    stray_node: Callable[[Vmid], str] = lambda vmid: ""
    # Guests shut down for a reboot under HA. They are reported so that HA does not count the stop as a crash.
    rebooting: set[Vmid] = field(default_factory=set)
    # IDs of new guests whose placeholder config is about to be written.
    reserving: set[Vmid] = field(default_factory=set)
    # Guests that are about to open volumes, and the query of another node's guest. See `volume_writers`.
    opening_volumes: set[Vmid] = field(default_factory=set)
    remote_activity: Callable[[GuestFile], Awaitable[Activity]] = _no_other_nodes
    # Returns the size of a volume on another node.
    remote_size: Callable[[NodeName, Volid], Awaitable[int]] = _no_other_nodes
    # Guests whose `lock: backup` belongs to a running task.
    backing_up: set[Vmid] = field(default_factory=set)
    # When a task last set out to stop each guest, in monotonic time.
    stop_requests: dict[Vmid, float] = field(default_factory=dict)
    # When each guest last exited, in monotonic time, and whether it crashed.
    exits: dict[Vmid, tuple[float, bool]] = field(default_factory=dict)
    # Guests whose hook script must run when they stop.
    awaiting_post_stop: set[Vmid] = field(default_factory=set)
    # Awaited before a bridge counts as missing, because vnets are created after the agent starts.
    bridge_providers: list[Callable[[], Awaitable[None]]] = field(default_factory=list)
    has_bridge: Callable[[str], bool] = lambda name: any(name == found for _, found in socket.if_nameindex())
    quota_locks: dict[str, asyncio.Lock] = field(default_factory=lambda: defaultdict(asyncio.Lock))
    enforces_quotas: bool = True

    @property
    def quotas(self) -> Quotas:
        """The writer for guest configs and pools."""
        return Quotas(self.store, self.inventory, self._volume_size, self.quota_locks, self.enforces_quotas)

    def without_quota_limits(self) -> "OperationContext":
        """Return a context whose changes count towards pool quotas, but are never refused because of them."""
        return replace(self, enforces_quotas=False)

    async def _volume_size(self, volid: Volid, node: NodeName | None) -> int:
        storages = await self.storages()
        if node is None or node == self.node():
            return await storages.size(volid)
        with suppress(KvorumError):
            if storages.is_shared(volid):
                return await storages.size(volid)
        return await self.remote_size(node, volid)

    async def own(self, vmid: Vmid) -> GuestFile:
        """Read a guest's config with quorum and check that this node owns it. Raises NotFound, NoQuorum or Refused."""
        file = await self.inventory.find_current(vmid)
        if file.node != self.node():
            raise Refused(f"guest {vmid} has moved to {file.node}", remedy="try again")
        return file

    async def still_own(self, file: GuestFile) -> None:
        """Check that this node has owned the guest continuously since `file` was read.

        Raises Refused, NotFound or NoQuorum.
        """
        try:
            found = await self.inventory.at(file.path, linearizable=True)
        except NotFound:
            found = await self.own(file.vmid)
        if found.generation != file.generation:
            raise Refused(
                f"guest {file.vmid} changed owner during the operation (generation {found.generation}, expected "
                f"{file.generation})",
                remedy="try again",
            )

    async def own_unlocked(
        self, vmid: Vmid, handle: TaskHandle | None = None, *, allow: str | None = None
    ) -> GuestFile:
        """Read a guest's config as `own` does, and check that it is unlocked.

        A stale migration lock is removed. Any other lock except `allow` raises Locked.
        """
        file = await self.own(vmid)
        # HA removes a failed node's locks, but disks that are partly rolled back must stay unusable.
        lock = "rollback" if "rollback" in unfinished(file.config).values() else file.config.get("lock")
        if lock in (None, LOCK) and not self.is_migrating(vmid):
            if lock is not None and handle is not None:
                handle.log("removing a stale migration lock")
            return await self.without_migration(file)
        if lock in (None, allow):
            return file
        if lock == "suspended":
            remedy = f"start it, or discard its saved memory with 'kvorum vm set {vmid} --delete vmstate'"
            raise Locked(f"guest {vmid} is locked (suspended)", remedy=remedy)
        if lock == MOUNTED and file.kind is GuestKind.container:
            raise Locked(f"guest {vmid} is locked ({lock})", remedy=f"run 'kvorum ct unmount {vmid}'")
        raise Locked(
            f"guest {vmid} is locked ({lock})",
            remedy=f"wait for the task that holds the lock; if there is none, run 'kvorum {file.kind} unlock {vmid}'",
        )

    async def without_migration(self, file: GuestFile) -> GuestFile:
        """Remove a finished migration's lock and mark from the config. Raises StaleVersion."""
        config = released(file.config)
        if config == file.config:
            return file
        return await self.rewrite(file, config, reason="migration ended")

    async def without_mark(self, file: GuestFile) -> GuestFile:
        """Remove the migration mark, which invalidates any paused copy on the target. Raises StaleVersion."""
        config = file.config.without(ARRIVED)
        return file if config == file.config else await self.rewrite(file, config, reason="remove the migration mark")

    async def rewrite(self, file: GuestFile, config: GuestConfig, *, reason: str) -> GuestFile:
        """Replace the guest's config. Raises QuotaExceeded, or StaleVersion if it changed after `file` was read."""
        return await self.quotas.rewrite(file, config, reason=reason)

    async def change(self, file: GuestFile, edit: Callable[[GuestConfig], GuestConfig], *, reason: str) -> GuestFile:
        """Apply `edit` to the config, retrying on version conflicts. Raises NotFound if the guest has moved."""
        for _ in range(5):
            try:
                return await self.rewrite(file, edit(file.config), reason=reason)
            except StaleVersion:
                file = await self.inventory.at(file.path, linearizable=True)
        raise StaleVersion(f"cannot update {file.path}: too many concurrent changes", remedy="try again")

    async def observe(self, file: GuestFile) -> ObservedState:
        return await self.drivers[file.kind].observe(file.vmid)

    async def require_stopped(self, file: GuestFile, verb: str) -> None:
        """Raise Refused if the guest is running or paused."""
        observed = await self.observe(file)
        if observed.state is not RunState.stopped:
            raise Refused(f"guest {file.vmid} is {observed.state} and cannot be {verb}", remedy="stop it first")

    async def ha_resources(self) -> HaResources:
        return await HaResources.load(self.store)

    async def is_ha_managed(self, file: GuestFile) -> bool:
        """Return whether HA manages the guest. Resources in the `ignored` state do not count."""
        return (await self.ha_resources()).states.get(file.sid, IGNORED) != IGNORED


def resolve(file: GuestFile, storages: Storages) -> Guest:
    """Resolve a config's volumes without activating them. Raises as `resolve_disk` does."""
    volumes = tuple(resolve_disk(disk, file.kind, storages) for disk in used_disks(file.config, file.kind))
    return Guest(file.vmid, file.config, volumes, file.node, file.generation)


def resolve_data(file: GuestFile, storages: Storages) -> Guest:
    """Resolve a config's volumes except CD drives, whose storages may be unavailable while the guest runs."""
    disks = (disk for disk in used_disks(file.config, file.kind) if not disk.is_cdrom)
    volumes = tuple(resolve_disk(disk, file.kind, storages) for disk in disks)
    return Guest(file.vmid, file.config, volumes, file.node, file.generation)


def resolve_disk(disk: Disk, kind: GuestKind, storages: Storages) -> Volume:
    """Resolve a disk entry to its source. Common content such as ISO images is read-only.

    Raises NotFound for an unknown storage. Raises ConfigError if a disk's `format` differs from its volume's, because
    an uploaded raw image opened as qcow2 could name any host file as its backing file. Also raises ConfigError if a
    container uses an uploaded image, which the host kernel would have to parse.
    """
    is_read_only = disk.is_cdrom or is_enabled(disk.properties, "ro")
    if disk.volid is None:
        path = Path(disk.volume)
        return Volume(disk.key, host_source(path), _format_of(path), read_only=is_read_only)
    is_common = is_common_content(disk.volid)
    if is_common and kind is GuestKind.container:
        raise ConfigError(
            f"{disk.key}: {disk.volid} is not a container volume",
            field=disk.key,
            remedy=f"allocate one with {disk.key}=STORAGE:SIZE",
        )
    image_format = storages.format(disk.volid)
    if is_common and image_format not in ("raw", "qcow2"):
        raise ConfigError(
            f"{disk.key}: {disk.volid} cannot be attached directly",
            field=disk.key,
            remedy=f"copy it with {disk.key}=STORAGE:0,import-from={disk.volid}",
        )
    if disk.properties.get("format", image_format) != image_format:
        raise ConfigError(
            f"{disk.key}: {disk.volid} is {image_format}, not {disk.properties['format']}",
            field=disk.key,
            remedy="remove the 'format' option",
        )
    return Volume(
        disk.key,
        storages.locate(disk.volid, local=needs_path(disk.key, kind)),
        image_format,
        read_only=is_read_only or is_common or storages.is_base(disk.volid),
        is_shared=storages.is_shared(disk.volid),
        volid=disk.volid,
    )


def needs_path(key: str, kind: GuestKind) -> bool:
    """Return whether a volume is opened by something other than QEMU's network clients."""
    return kind is GuestKind.container or key in ("efidisk0", "tpmstate0")


def _format_of(path: Path) -> str:
    return "qcow2" if path.suffix == ".qcow2" else "raw"
