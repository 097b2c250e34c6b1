"""What the cluster should contain. Pure.

Names that the cluster chooses, such as those of backups, are variables here (`$b12`), and disk contents are numbers.
A node is known by its machine (`n1` to `n3`), since its name changes.
"""

from dataclasses import dataclass, field

MACHINES = ("n1", "n2", "n3")
# Few, so that they are reused often.
VMIDS = (100, 101, 102, 103)
# Exists only within a step or a check.
SCRATCH = 190
# Each team is a group with a pool of the same name.
TEAMS = {"red": "ann@pve", "blue": "bob@pve"}
VISITOR = "eve@pve"
EMPTY = 0


@dataclass(frozen=True)
class Data:
    """What a snapshot, a backup or a clone copies."""

    is_vm: bool
    content: int = EMPTY
    has_network: bool = False

    @property
    def kind(self):
        return "vm" if self.is_vm else "ct"

    @property
    def disk(self):
        return "scsi0" if self.is_vm else "rootfs"


@dataclass
class Guest:
    vmid: int
    # Tells apart the guests that have had this ID.
    identity: int
    machine: str
    storage: str
    data: Data
    # 0 if it is stopped. Otherwise a number that changes whenever its process may change.
    run: int = 0
    is_ha: bool = False
    has_failed_backup: bool = False
    open_ports: tuple[int, ...] = ()
    # By name: the data, and whether it includes RAM.
    snapshots: dict[str, tuple[Data, bool]] = field(default_factory=dict)

    @property
    def sid(self):
        return f"{self.data.kind}:{self.vmid}"


@dataclass(frozen=True)
class Copy:
    """A backup or a trash entry, with its guest as it was then. `is_volume` marks a trash entry of only a disk."""

    variable: str
    guest: Guest
    is_volume: bool = False


@dataclass(frozen=True)
class Holder:
    """A config entry, the file that it is in, the objects (kind and name) that it names, and the command to remove it."""

    path: str
    targets: tuple[tuple[str, str], ...]
    removal: str


@dataclass
class State:
    # The members' names, by machine.
    nodes: dict[str, str] = field(default_factory=lambda: {machine: machine for machine in MACHINES})
    # The machine that the clients are connected to.
    entry: str = "n1"
    # The machine whose clock is wrong, if any.
    wrong_clock: str = ""
    guests: dict[int, Guest] = field(default_factory=dict)
    # By identity, also of deleted guests.
    pools: dict[int, str] = field(default_factory=dict)
    # The identity of the guest that was last deleted under each ID.
    last_deleted: dict[int, int] = field(default_factory=dict)
    # Oldest first.
    backups: list[Copy] = field(default_factory=list)
    trash: list[Copy] = field(default_factory=list)
    # The most guests that a pool may have.
    quotas: dict[str, int] = field(default_factory=dict)
    # Each user's team.
    users: dict[str, str] = field(default_factory=lambda: {user: team for team, user in TEAMS.items()})
    # The guests on which the visitor has a permission of their own.
    shared_guests: set[int] = field(default_factory=set)
    has_spare_storage: bool = False
    # By a part of the description that `config used-by` gives.
    holders: dict[str, Holder] = field(default_factory=dict)
    counter: int = 0

    def number(self):
        """Return a number that has not been used yet."""
        self.counter += 1
        return self.counter

    def free_vmids(self):
        return [vmid for vmid in VMIDS if vmid not in self.guests]

    def is_present(self, guest):
        return any(one.identity == guest.identity for one in self.guests.values())

    def members(self, pool):
        return [guest for guest in self.guests.values() if self.pools[guest.identity] == pool]

    def is_full(self, pool):
        return len(self.members(pool)) >= self.quotas.get(pool, len(VMIDS) + 1)

    def may_use(self, user, guest):
        """Return whether a user has access to a present or deleted guest, and to its backups."""
        is_shared = user == VISITOR and guest.vmid in self.shared_guests and self.is_present(guest)
        return is_shared or self.pools[guest.identity] == self.users[user]

    def targets(self):
        return {target for holder in self.holders.values() for target in holder.targets}

    def dangling(self):
        existing = {("node", name) for name in self.nodes.values()} | {("guest", str(vmid)) for vmid in self.guests}
        return self.targets() - existing - ({("storage", "spare")} if self.has_spare_storage else set())
