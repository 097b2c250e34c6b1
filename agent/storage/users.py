"""The users of a volume, and the interface through which the storage manager learns about guests."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Protocol

from kvorum.errors import Refused
from kvorum.ids import Vmid, Volid

NAMED_MAX = 5


@dataclass(frozen=True, slots=True)
class Reference:
    """An entry in a guest's config that names a volume or a host path."""

    vmid: Vmid
    node: str
    # Empty if the config cannot be parsed.
    key: str
    volume: str
    # The snapshot's name or `PENDING`; empty for the current settings.
    section: str = ""

    @property
    def is_attached(self) -> bool:
        """Return whether the guest opens the volume when it runs."""
        return not self.section and not self.key.startswith("unused")

    def __str__(self) -> str:
        where = f" in [{self.section}]" if self.section else ""
        return f"{self.vmid} ({self.key or 'unreadable config'}{where})"


@dataclass(frozen=True, slots=True)
class Users:
    """Everything that needs a volume. False if there is nothing."""

    guests: tuple[Reference, ...] = ()
    # Linked clones and overlays that read from the volume.
    dependents: tuple[Volid, ...] = ()
    # The guest on another node that fails over to this copy.
    replica_of: Vmid | None = None
    trash_entry: str = ""

    def __bool__(self) -> bool:
        return bool(self.guests or self.dependents or self.replica_of or self.trash_entry)

    def __str__(self) -> str:
        parts = [f"guest {format_names(self.guests)}"] if self.guests else []
        parts += [f"linked clones or overlays: {format_names(self.dependents)}"] if self.dependents else []
        parts += [f"replication, as the replica of guest {self.replica_of}"] if self.replica_of else []
        parts += [f"trash entry {self.trash_entry}"] if self.trash_entry else []
        return " and by ".join(parts)

    @property
    def remedy(self) -> str:
        if self.guests:
            return "remove it from that guest first: kvorum guest set VMID --delete KEY, or delete the snapshot"
        if self.trash_entry:
            return f"kvorum volume trash purge {self.trash_entry}"
        if self.dependents:
            return "delete the clones first, or move their disks to another storage"
        return "delete the replication job"


class VolumeInUse(Refused):
    def __init__(self, volid: Volid, verb: str, users: Users) -> None:
        super().__init__(f"volume {volid} cannot be {verb}: it is used by {users}", remedy=users.remedy)
        self.users = users


class Guests(Protocol):
    """The cluster's guests, as seen from this node."""

    async def references(self, name: str, *, is_shared: bool, needs_quorum: bool) -> Sequence[Reference]:
        """Return the entries that contain `name` or are host paths: of this node's guests, or with `is_shared` of all."""

    async def replica_volumes(self, vmid: Vmid) -> Sequence[str]:
        """Return the volumes that this node keeps as the replica of a guest on another node."""

    async def withdraw_replicas(self, vmid: Vmid, volid: Volid) -> None:
        """Stop HA from using other nodes' copies of a local guest's volume, whose name is about to become free."""


class NoGuests:
    """For a process that has no cluster."""

    async def references(self, name: str, *, is_shared: bool, needs_quorum: bool) -> Sequence[Reference]:
        return ()

    async def replica_volumes(self, vmid: Vmid) -> Sequence[str]:
        return ()

    async def withdraw_replicas(self, vmid: Vmid, volid: Volid) -> None:
        pass


def format_names(items: Iterable[object]) -> str:
    """Format the first few items: `100 (scsi0), 101 (rootfs) and 3 more`."""
    names = list(dict.fromkeys(map(str, items)))
    more = len(names) - NAMED_MAX
    return ", ".join(names[:NAMED_MAX]) + (f" and {more} more" if more > 0 else "")
