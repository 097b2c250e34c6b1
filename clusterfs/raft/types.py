"""Public types of the Raft package: addresses, options, status, errors and the state machine protocol.

Callers need only this module and `replica`.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Protocol

from kvorum.errors import KvorumError


class StorageDamaged(KvorumError):
    """The on-disk log or snapshot is corrupt or belongs to another node. It is never discarded automatically."""

    reason = "STORAGE_DAMAGED"


class ApplyFailed(KvorumError):
    """The state machine raised on a committed entry. This is a bug, but every replica skips the entry and continues."""

    reason = "APPLY_FAILED"


class Superseded(KvorumError):
    """The cluster was recovered into a higher epoch without this replica, which must not participate with its old data.

    Random marks break ties between recoveries with the same number, so exactly one side stops.
    """

    reason = "SUPERSEDED"


class Role(StrEnum):
    follower = "follower"
    candidate = "candidate"
    leader = "leader"
    # A non-voting member, or a node that is joining or removed. It follows the log and never campaigns.
    learner = "learner"
    failed = "failed"
    stopped = "stopped"


@dataclass(frozen=True, slots=True)
class Address:
    """A node's listening address. `host` must be an IP address, because DNS lookups would block I/O for all peers."""

    host: str
    port: int


@dataclass(frozen=True, slots=True)
class Links:
    """Addresses on the cluster links after link 0, by link number. Link 0 has the addresses of the Raft configuration."""

    own: Mapping[int, Address] = field(default_factory=dict)
    peers: Mapping[str, Mapping[int, Address]] = field(default_factory=dict)
    # Link 0 and every link in `own`, the preferred one first.
    order: tuple[int, ...] = (0,)
    # Pairs of a peer and a link that carries small messages to it, but not everything.
    avoided: frozenset[tuple[str, int]] = frozenset()

    def order_for(self, uid: str) -> list[int]:
        """Return the link numbers for a peer, with the preferred one first and the avoided ones last."""
        return sorted(self.order, key=lambda number: (uid, number) in self.avoided)


@dataclass(frozen=True, slots=True)
class LinkStatus:
    """The state of one cluster link to one peer. The active link carries this node's messages."""

    is_up: bool
    is_active: bool


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """Paths of the PEM files. They are reloaded on change, so certificate renewal needs no restart."""

    ca: Path
    certificate: Path
    key: Path


@dataclass(frozen=True, slots=True)
class Options:
    """Raft timeouts and size limits. The defaults suit a LAN and tolerate half a second of CPU starvation."""

    election_timeout_min_s: float = 0.7
    election_timeout_max_s: float = 1.4
    heartbeat_s: float = 0.15
    tick_s: float = 0.04
    # A leader without answers from a majority for this long steps down; a follower waits a little longer.
    leader_quorum_s: float = 1.0
    follower_quorum_s: float = 1.5
    keepalive_s: float = 0.4
    link_timeout_s: float = 3.0
    dial_timeout_s: float = 0.8
    handshake_timeout_s: float = 4.0
    redial_s: float = 0.25
    # How long a removed node stays connected so that it learns of its removal.
    removal_grace_s: float = 5.0
    max_entry_bytes: int = 4 * 2**20
    max_frame_bytes: int = 16 * 2**20
    batch_bytes: int = 2**20
    batch_entries: int = 1024
    # Per-follower limit on queued commands, including `consensus.COMMAND_COST_BYTES` for each.
    forwarded_bytes: int = 32 * 2**20
    # A node takes no more entries while its disk is this far behind.
    unsynced_bytes: int = 64 * 2**20
    # Maximum unacknowledged entries per follower.
    window_entries: int = 8192
    queue_bytes: int = 64 * 2**20
    # Snapshot thresholds. A snapshot's cost grows with the state, while a longer log costs only disk space, because
    # its commands are evicted from memory (`journal.MEMORY_BYTES`).
    compact_entries: int = 20_000
    compact_bytes: int = 32 * 2**20
    # Log retained before a snapshot, so that a briefly disconnected node can catch up without one.
    keep_entries: int = 1000
    keep_bytes: int = 8 * 2**20
    snapshot_chunk_bytes: int = 256 * 2**10
    snapshot_window_bytes: int = 2**20
    # Maximum lag at which a learner can be promoted to voter.
    promote_lag_entries: int = 200

    def __post_init__(self) -> None:
        assert 0 < self.heartbeat_s * 3 < self.election_timeout_min_s < self.election_timeout_max_s
        assert self.leader_quorum_s <= self.follower_quorum_s
        assert self.max_frame_bytes >= self.max_entry_bytes + self.batch_bytes + 2**16
        assert self.forwarded_bytes >= self.max_entry_bytes + self.batch_bytes
        assert self.compact_entries > 0
        assert self.keep_entries >= 0


@dataclass(frozen=True, slots=True)
class Status:
    """This replica's current view of the cluster."""

    uid: str
    role: Role
    leader: str | None
    term: int
    commit_index: int
    applied_index: int
    # Every voting member and whether it is connected; this node counts itself connected.
    members: Mapping[str, bool]
    addresses: Mapping[str, Address]
    is_quorate: bool
    # Voters from which nothing has arrived within `follower_quorum_s`.
    missing: tuple[str, ...]
    # True once the leader's last reported commit index is applied.
    caught_up: bool
    # Why the replica stopped by itself, if it did.
    failure: str | None = None
    # The log's disk is full. This node does not count towards the quorum, and writes only through another leader.
    disk_full: bool = False
    # Members without a vote, and whether each is connected (as in `members`).
    learners: Mapping[str, bool] = field(default_factory=dict)
    # Learners that have caught up and can be promoted (leader only).
    ready_learners: tuple[str, ...] = ()
    epoch: int = 0
    # The higher epoch that made the replica stop, or 0.
    superseded_by: int = 0
    # The slowest write to the log of the last one to two minutes.
    sync_s: float = 0.0
    # The entries that the leader has committed and this node has not applied.
    lag_entries: int = 0
    # Members that this node, as the leader, has recently found to have lost entries that they had acknowledged.
    lost_entries: tuple[str, ...] = ()

    @property
    def hosts(self) -> Mapping[str, str]:
        return {uid: address.host for uid, address in self.addresses.items()}


class StateMachine(Protocol):
    def apply(self, index: int, entry: bytes) -> object:
        """Apply a committed entry.

        Called on the Raft thread in log order, once per index in each process. Must not raise or block.
        """
        ...

    def settled(self) -> None:
        """Finish a batch of `apply` calls. Called on the Raft thread after proposers have their results. Must not block."""
        ...

    def snapshot(self) -> Callable[[], Iterable[bytes]]:
        """Capture the state now, cheaply; the returned callable serialises the capture in another thread."""
        ...

    def restore(self, index: int, chunks: Iterable[bytes]) -> None:
        """Replace the state with the snapshot taken at `index`."""
        ...
