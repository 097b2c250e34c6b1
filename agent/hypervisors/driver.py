"""The guest driver interface and its data types.

A driver performs individual operations on one local hypervisor and reports guest state. Callers check the lease and
config ownership and resolve volumes. Drivers have no access to the cluster store, other nodes or other drivers.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from agent.storage.sources import Source, local_path
from kvorum.ids import NodeName, Vmid, Volid

if TYPE_CHECKING:
    from kvorum.config.guest import GuestConfig


class RunState(StrEnum):
    stopped = "stopped"
    running = "running"
    paused = "paused"


@dataclass(frozen=True, slots=True)
class ObservedState:
    """A guest's current runtime state. `pid` is the QEMU process or the container's init process."""

    state: RunState
    pid: int | None = None
    uptime_s: float = 0.0
    # Why the guest is paused, such as `io-error`; empty if it was on request.
    reason: str = ""


STOPPED = ObservedState(RunState.stopped)


@dataclass(frozen=True, slots=True)
class Volume:
    """A configured volume resolved to its source. `key` is its config key, such as scsi0, rootfs or mp0."""

    key: str
    source: Source
    # raw, qcow2, or subvol for a container's directory.
    format: str
    read_only: bool = False
    # True if all nodes access the same file, so migration does not need to copy it.
    is_shared: bool = False
    # None for a host path.
    volid: Volid | None = None
    # The type in storage.cfg, such as lvm. Set on activation; empty for a host path.
    storage_type: str = ""

    @property
    def path(self) -> Path:
        """Return the local path. Raises Unsupported for a network source."""
        return local_path(self.source)


@dataclass(frozen=True, slots=True)
class Guest:
    """A guest's config and resolved volumes. `generation` is its ownership generation in the cluster store."""

    vmid: Vmid
    config: GuestConfig
    volumes: tuple[Volume, ...]
    node: NodeName
    generation: int
    # Passed-through host devices by config key: PCI addresses, or BUS:DEVICE for USB. Resolved only when needed.
    devices: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    # VMs only: leave the guest paused before its first instruction.
    starts_paused: bool = False


@dataclass(frozen=True, slots=True)
class Permit:
    """The final checks that a driver runs just before the hypervisor starts a guest.

    Earlier steps can block on storage or a daemon for so long that another node takes over the guest. If either check
    raises, the guest is not started.
    """

    # Confirms with a quorum that this node still owns the guest. May take seconds.
    ask: Callable[[], Awaitable[None]]
    # Checks that the local lease is valid. Non-blocking and thread-safe.
    check: Callable[[], None]


class GuestDriver(Protocol):
    """Hypervisor operations for one guest type. Methods may run concurrently for different guests.

    Methods raise kvorum.errors: NotFound (missing image or template), Locked (image in use), Refused (already running),
    CommandFailed (with the hypervisor's message) and Unreachable (hypervisor daemon not responding).
    """

    async def start(self, guest: Guest, permit: Permit) -> None:
        """Start the guest and wait until it is running. Raises Refused if it is already running.

        Call `permit.ask` after all preparation. Call `permit.check` once a process exists that the HA keeper could
        kill, but before it executes guest code.
        """

    async def shutdown(self, vmid: Vmid, *, timeout_s: float) -> None:
        """Request a clean shutdown and wait for it, or raise Timeout. Does nothing if the guest is stopped."""

    async def stop(self, vmid: Vmid) -> None:
        """Force-stop the guest and wait for its process to exit, or raise Timeout. Idempotent."""

    async def pause(self, vmid: Vmid) -> None:
        """Pause the guest, keeping its memory. Raises NotFound or Refused if it is not running."""

    async def resume(self, vmid: Vmid) -> None:
        """Resume a paused guest. Does nothing if it is already running."""

    async def observe(self, vmid: Vmid) -> ObservedState:
        """Return the guest's state. A guest unknown to the hypervisor is reported as `stopped`."""

    async def observe_all(self) -> Mapping[Vmid, ObservedState]:
        """Return the state of all running or paused guests of this type."""

    async def console_log(self, vmid: Vmid, *, tail_bytes: int) -> bytes:
        """Return the tail of the guest's primary console log, or empty bytes if there is none."""

    async def forget(self, vmid: Vmid) -> None:
        """Remove the runtime files (console log, sockets) of a deleted or migrated guest."""
