"""Optional guest driver protocols. Test for one with `isinstance(driver, Hotplug)`.

Devices are addressed by config key (`scsi0`, `net1`). All methods act on a running or paused guest unless they say
otherwise, and raise the same errors as GuestDriver.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol, runtime_checkable

from agent.hypervisors.driver import Guest, Permit, Volume
from kvorum.config.guest import GuestConfig
from kvorum.ids import Vmid

# Receives the completed fraction, from 0 to 1.
Progress = Callable[[float], None]


@runtime_checkable
class Hotplug(Protocol):
    async def apply_live(self, old: Guest, new: Guest, key: str) -> bool:
        """Apply the addition, change or removal of one setting. `old` and `new` differ only in `key`.

        Returns False, having changed nothing, if the change needs a restart. A removal returns only after the guest has
        released the device, or raises Timeout. Repeating a change is safe.
        """


@runtime_checkable
class BlockJobs(Protocol):
    async def grow_disk(self, guest: Guest, key: str, size_bytes: int) -> None:
        """Grow a disk and notify the guest. A block device must already have the new size."""

    async def mirror_disks(
        self,
        guest: Guest,
        targets: Mapping[str, Volume],
        *,
        switch: bool,
        progress: Progress,
        bytes_per_s: int = 0,
        is_shallow: bool = False,
        confirm: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """Copy disks into existing volumes of the same size. Cancellation aborts the copy.

        With `switch` the guest continues on the targets. Otherwise they hold the disks as of one point in time. With
        `is_shallow`, the targets already have the content of the disks' backing images. `confirm` runs once the targets
        are in sync, and can raise to abort the copy.
        """

    async def abort_block_jobs(self, vmid: Vmid) -> None:
        """Abort all mirror and backup jobs. Does nothing if there are none or the guest is stopped."""

    async def abort_mirror(self, vmid: Vmid, target: Volume) -> None:
        """Abort the mirror job that writes to `target`, if there is one."""

    async def uses_volume(self, guest: Guest, volume: Volume) -> bool:
        """Return whether the disk `volume.key` currently runs on `volume`, to settle an interrupted switch."""

    async def begin_backup(self, guest: Guest, scratch: Mapping[str, Path], socket: Path) -> None:
        """Export the current content of disks over NBD, named by key, until `abort_block_jobs`.

        `scratch` names a new file for each disk, which receives the old content of blocks that the guest overwrites.
        """

    async def hold_backup_socket(self, vmid: Vmid, key: str, descriptor: int) -> bool:
        """Keep a copy of a socket if the guest would not survive a client that disconnects from a disk's export.

        If this returns True, that socket must be the export's only client.
        """


# The bytes of a disk that one flag of a dirty bitmap covers.
BITMAP_GRANULARITY = 4 << 20
# A disk's config key and the name of one of its bitmaps.
BitmapId = tuple[str, str]


@dataclass(frozen=True, slots=True)
class TrackedDisk:
    size_bytes: int
    bitmaps: frozenset[str]


@runtime_checkable
class DirtyBitmaps(Protocol):
    """Named records of the writes to a disk. They are kept in memory, and end with the process or a move of the disk."""

    async def tracked_disks(self, vmid: Vmid, config: GuestConfig) -> Mapping[str, TrackedDisk]:
        """Return the disks that the guest has open, with those of their bitmaps that are recording."""

    async def add_bitmaps(self, vmid: Vmid, config: GuestConfig, bitmaps: Collection[BitmapId]) -> None:
        """Start recording."""

    async def remove_bitmaps(self, vmid: Vmid, config: GuestConfig, bitmaps: Collection[BitmapId]) -> None: ...

    async def read_bitmaps(
        self, vmid: Vmid, config: GuestConfig, bitmaps: Collection[BitmapId], *, during_backup: bool
    ) -> Mapping[BitmapId, bytes]:
        """Return one byte for each BITMAP_GRANULARITY of a disk, which is 1 if it was written. Recording continues."""

    async def load_bitmaps(
        self, vmid: Vmid, config: GuestConfig, flags: Mapping[BitmapId, bytes], *, since: str
    ) -> None:
        """Add bitmaps that have these flags set, and those of each disk's bitmap `since`. Not during a backup."""

    async def has_left(self, vmid: Vmid) -> bool:
        """Return whether an outgoing migration has transferred the guest, so that its bitmaps are final."""


@runtime_checkable
class LiveSnapshots(Protocol):
    async def snapshot_disks(self, guest: Guest, keys: list[str], name: str) -> None:
        """Create an internal snapshot in each of these open qcow2 images, atomically."""

    async def delete_disk_snapshot(self, guest: Guest, key: str, name: str) -> None:
        """Delete an internal snapshot from an open qcow2 image. Does nothing if it does not exist."""

    def memory_state_bytes(self, guest: Guest) -> int:
        """Return the size to allocate for `save_memory`."""

    async def save_memory(self, guest: Guest, path: Path, *, progress: Progress) -> None:
        """Write the memory and device state of a paused guest to a raw volume. The guest stays paused."""

    async def restore_memory(
        self, guest: Guest, permit: Permit, path: Path, *, before_resume: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        """Start a stopped guest from saved state, under the rules of `GuestDriver.start`.

        `before_resume` runs once the state is loaded. If it raises, the guest is stopped without having executed.
        """


@runtime_checkable
class Quiesce(Protocol):
    async def freeze_filesystems(self, guest: Guest) -> bool:
        """Flush and freeze the guest's file systems. Returns False if its config does not enable this.

        Record `thaw_filesystems` as a persistent undo step first: a freeze may take effect even if this raises.
        """

    async def thaw_filesystems(self, vmid: Vmid) -> None:
        """Thaw the guest's file systems. Does nothing if they are not frozen or the guest is stopped."""


@dataclass(frozen=True, slots=True)
class BalloonState:
    current_mib: int
    # Memory that the guest can give up without swapping.
    usable_mib: int
    # The bytes that the guest's kernel manages and has free, if it has reported them recently.
    report: tuple[int, int] | None = None


@runtime_checkable
class Balloon(Protocol):
    async def balloons(self, vmids: Collection[Vmid]) -> Mapping[Vmid, BalloonState]:
        """Return the state of those guests that are running with a balloon driver."""

    async def set_balloon(self, vmid: Vmid, size_mib: int) -> None:
        """Ask the guest to shrink or grow to this size. Does not wait for it."""


@dataclass(frozen=True, slots=True)
class Nic:
    """A guest NIC with its host interface (`tap100i0`) and the properties of its config line."""

    vmid: Vmid
    key: str
    interface: str
    mac: str
    options: Mapping[str, str]


class NicHook(Protocol):
    """Host network setup for guest NICs. Both methods must be idempotent."""

    # The NIC options that `plug` applies, such as `tag` and `firewall`. Drivers refuse or report the others.
    options: frozenset[str]

    async def plug(self, nic: Nic) -> None:
        """Configure an interface that is on its bridge but carries no guest traffic yet. Raising fails the caller."""

    async def unplug(self, vmid: Vmid, key: str | None) -> None:
        """Remove what `plug` set up for one NIC, or for all if `key` is None. The interface may be gone."""


def tap_name(vmid: Vmid, key: str) -> str:
    """Return the host interface name of a VM's NIC. The longest, tap999999999i31, fits the limit of 15 bytes."""
    return f"tap{vmid}i{key.removeprefix('net')}"
