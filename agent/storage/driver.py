"""The storage driver interface and its data types.

A driver creates, finds and deletes volumes on one storage of this node. Callers handle volume ownership and rollback.
Each type subclasses `StorageDriver` and the optional interfaces that it supports, and is listed in `drivers.TYPES`.
"""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Literal, Protocol

from agent.storage.environment import Environment
from agent.storage.naming import Content, ImageFormat, VolumeName
from agent.storage.sources import Source
from kvorum.config.options.storage import secret_path
from kvorum.config.sections import Section
from kvorum.errors import AlreadyExists, NotFound, Unsupported
from kvorum.ids import Vmid, Volid


@dataclass(frozen=True, slots=True)
class StorageOptions:
    """The storage.cfg options common to all storage types."""

    id: str
    type: str
    content: frozenset[Content]
    # All nodes access the same volumes.
    is_shared: bool = False
    is_disabled: bool = False
    # Nodes on which the storage is available; empty means all.
    nodes: frozenset[str] = frozenset()
    # The preferred format of new VM disks; empty means the type's default.
    format: str = ""
    # New container images get ext4's multi-mount protection.
    has_mmp: bool = False
    # Bytes per second for copying guest volumes, by operation or `default`.
    rate_limits: Mapping[str, int] = field(default_factory=dict)
    # How long deleted guest volumes are kept; 0 disables the trash.
    trash_days: int = 0


@dataclass(frozen=True, slots=True)
class Verification:
    """The last check of a backup, and the task that made it."""

    is_ok: bool
    upid: str

    @property
    def state(self) -> str:
        return "ok" if self.is_ok else "failed"


@dataclass(frozen=True, slots=True)
class VolumeInfo:
    volid: Volid
    content: Content
    format: str
    # Virtual size; 0 for a directory without a quota.
    size_bytes: int
    # Space allocated on the storage.
    used_bytes: int
    vmid: Vmid | None = None
    # Modification time as a Unix timestamp.
    changed_s: int = 0
    # Backups only.
    notes: str = ""
    is_protected: bool = False
    verification: Verification | None = None


# How serious a storage's warning is: advice, a fault that it tolerates, or one that makes writes fail now or soon.
WarningSeverity = Literal["notice", "warning", "error"]


@dataclass(frozen=True, slots=True)
class Status:
    total_bytes: int
    used_bytes: int
    # Space available for new volumes, excluding the file system's reserved blocks.
    free_bytes: int
    warning: str = ""
    # A thin pool is running out of metadata space, which the figures above do not show.
    is_metadata_short: bool = False
    severity: WarningSeverity = "warning"


class SnapshotMethod(StrEnum):
    none = "none"
    # Inside the image. While QEMU has the image open, only QEMU may change its snapshots.
    internal = "internal"
    # Atomic, and safe while the guest runs.
    native = "native"
    # A reflink or full copy, during which the guest must not write.
    copy = "copy"
    # Existing snapshots are separate images below the volume. New ones cannot be taken.
    chain = "chain"


class StagedUpload(Protocol):
    """A staged upload, which stays invisible until published. Discarding it removes all its data."""

    # The temporary path, where the file remains if the agent crashes.
    path: Path
    size_bytes: int

    async def write(self, data: bytes) -> None: ...

    def checksum(self) -> str:
        """Return the hex digest of the data written so far, or an empty string if no algorithm was requested."""

    async def sync(self) -> None:
        """Flush the file to stable storage. This can be slow."""

    async def publish(self, *, is_replacing: bool) -> None:
        """Atomically move the file to its final name. Raises AlreadyExists unless `is_replacing`."""

    async def discard(self) -> None: ...


class StorageDriver(ABC):
    """The operations that every storage has. A `name` is the part of a volume ID after the colon.

    Constructors and synchronous methods do no I/O. Other methods raise NotFound for a missing volume, and Unreachable
    if the storage is unresponsive or not mounted.
    """

    def __init__(self, section: Section, options: StorageOptions, environment: Environment) -> None:
        self.section = section
        self.options = options
        self.environment = environment

    def link(self, drivers: Mapping[str, "StorageDriver"]) -> None:  # noqa: B027 - optional hook
        """Look up the storages that this one is built on."""

    async def connect(self) -> None:  # noqa: B027 - optional hook
        """Mount or log in if necessary. Runs before every operation, so it must be cheap when already connected."""

    async def disconnect(self) -> None:  # noqa: B027 - optional hook
        """Release the connection of a storage that was removed from the configuration."""

    @abstractmethod
    def parse(self, name: str) -> VolumeName:
        """Parse a volume name. Raises InvalidInput."""

    def locate(self, name: str, *, snapshot: str = "", local: bool = False) -> Source:
        """Return where the volume is once activated. `local` requires a source with a path."""
        raise Unsupported(f"{self.volid(name)} cannot be opened directly")

    async def activate(self, name: str, *, snapshot: str = "", local: bool = False) -> Source:
        """Make a volume, or a snapshot for reading, accessible on this node. Idempotent."""
        await self.describe(name)
        return self.locate(name, snapshot=snapshot, local=local)

    async def deactivate(self, name: str, *, snapshot: str = "") -> None:  # noqa: B027 - optional hook
        """Reverse `activate`. Does nothing if the volume is inactive, missing or open."""

    async def idle_volumes(self) -> Sequence[str]:
        """Return the shared volumes that are active on this node but not open."""
        return ()

    async def take_over(self, name: str, confirm: Callable[[], Awaitable[None]]) -> None:  # noqa: B027 - optional hook
        """Revoke a dead node's access. `confirm` raises unless this node still owns the volume's stopped guest."""

    async def is_zeroed(self) -> bool:
        """Return False if this storage is set up without the zeroing that `StorageType.is_zeroed` promises."""
        return True

    async def dependents(self, name: str) -> Sequence[str]:
        """Return the volumes that would be damaged by deleting or changing this one: linked clones and overlays."""
        return await self.clones_of(name) if isinstance(self, Clones) and self.parse(name).is_base else ()

    async def has_same_data(self, other: "StorageDriver") -> bool:
        """Return False if a storage whose volumes have the same local paths is in fact on another server."""
        return True

    @abstractmethod
    async def describe(self, name: str) -> VolumeInfo: ...

    @abstractmethod
    async def list(self, content: Content) -> Sequence[VolumeInfo]: ...

    async def list_all(self, contents: Sequence[Content]) -> Sequence[VolumeInfo]:
        """List several content types. A volume may appear more than once."""
        return [volume for content in contents for volume in await self.list(content)]

    @abstractmethod
    async def free(self, name: str) -> None:
        """Delete the volume and its snapshots. Does nothing if it does not exist."""

    @abstractmethod
    async def status(self) -> Status: ...

    async def read_secret(self, key: str) -> bytes | None:
        return await self.environment.read_secret(secret_path(self.section, key))

    def volid(self, name: str) -> Volid:
        return Volid(f"{self.options.id}:{name}")

    def missing(self, name: str) -> NotFound:
        return NotFound(
            f"volume {self.volid(name)} does not exist", remedy=f"list the content of storage {self.options.id}"
        )


class GuestVolumes(StorageDriver):
    """A storage that can create guest disks."""

    @abstractmethod
    def volume_name(self, vmid: Vmid, label: str, image_format: ImageFormat) -> str:
        """Build a name from a label such as `disk-0` or `cloudinit`."""

    @abstractmethod
    async def taken_names(self, vmid: Vmid) -> Collection[str]:
        """Return the last path component of each of the guest's volumes."""

    @abstractmethod
    async def create(self, name: str, size_bytes: int) -> None:
        """Create an empty volume. Fails without changing it if it exists."""

    @abstractmethod
    async def resize(self, name: str, size_bytes: int, *, in_use: bool) -> None:
        """Grow a volume. With `in_use`, an image that QEMU grows itself is left unchanged."""


class Renames(GuestVolumes):
    @abstractmethod
    async def rename(self, name: str, new_name: str) -> None:
        """Atomically give an inactive volume without snapshots an unused name, which may be another guest's."""

    async def rename_snapshots(self, name: str, new_name: str) -> None:
        """Rename the snapshots that `rename` would leave behind. Can be repeated after an interruption."""


class Snapshots(StorageDriver):
    # `create_snapshot` raises AlreadyExists itself, which saves listing the snapshots first.
    rejects_duplicate_snapshots = False

    def snapshot_method(self, name: str) -> SnapshotMethod:
        return SnapshotMethod.native

    def duplicate_snapshot(self, name: str, snapshot: str) -> AlreadyExists:
        return AlreadyExists(f"{self.volid(name)} already has a snapshot '{snapshot}'", remedy="use another name")

    @abstractmethod
    async def create_snapshot(self, name: str, snapshot: str) -> None: ...

    @abstractmethod
    async def delete_snapshot(self, name: str, snapshot: str) -> None:
        """Delete a snapshot, or the remains of an interrupted one. Does nothing if there is neither."""

    async def check_delete_snapshot(self, name: str, snapshot: str, *, in_use: bool) -> None:
        """Raise Refused if the snapshot cannot be deleted now."""

    async def check_rollback(self, name: str, snapshot: str) -> None:
        """Raise Refused if the volume cannot return to this existing snapshot."""

    @abstractmethod
    async def rollback_snapshot(self, name: str, snapshot: str) -> None:
        """Restore a snapshot and keep it. Can be repeated after an interruption."""

    @abstractmethod
    async def list_snapshots(self, name: str) -> Sequence[str]: ...


class Clones(GuestVolumes):
    """A storage with read-only base volumes and copy-on-write clones of them."""

    @abstractmethod
    def base_name(self, name: str) -> str:
        """Return the name that `make_base` gives a volume, which is `name` if it cannot be a base."""

    @abstractmethod
    async def make_base(self, name: str) -> None:
        """Rename a volume to its base name and make it read-only. Can be repeated after an interruption."""

    @abstractmethod
    def clone_name(self, base: str, vmid: Vmid, label: str) -> str: ...

    def can_clone(self, base: str, kind: Content) -> bool:
        return True

    @abstractmethod
    async def clone(self, base: str, name: str) -> None: ...

    @abstractmethod
    async def clones_of(self, base: str) -> Sequence[str]:
        """Return the volumes that would be damaged by deleting `base`."""


class FileContent(StorageDriver):
    @abstractmethod
    async def receive(self, name: str, *, algorithm: str) -> StagedUpload:
        """Begin an upload. `algorithm` is a hashlib name, or empty. Raises Unsupported for guest volumes."""

    @abstractmethod
    def read(self, name: str) -> AsyncIterator[bytes]:
        """Stream the volume's file without conversion. Raises Unsupported for a directory."""


class Annotations(StorageDriver):
    @abstractmethod
    async def annotate(self, name: str, *, notes: str | None, is_protected: bool | None) -> None:
        """Set a backup's notes and protection; None keeps the current value. Raises Unsupported for other volumes."""


@dataclass(frozen=True, slots=True)
class StorageType:
    """What a type's driver can do. `kvorum.config.options.storage` declares the type's options."""

    name: str
    factory: Callable[[Section, StorageOptions, Environment], StorageDriver]
    # The first format is the default.
    vm_formats: tuple[ImageFormat, ...] = (ImageFormat.raw,)
    container_formats: tuple[ImageFormat, ...] = (ImageFormat.raw,)
    # New volumes read as zeros, so a copy can skip empty regions.
    is_zeroed: bool = True
