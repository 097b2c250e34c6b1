"""In-memory node status tables: one key-value table per node, modified only by that node. Pure.

These functions update, compare and merge copies. The owner numbers its changes, and each copy records the number
up to which it is complete (`known`), so comparison takes one number. A restarted process has a higher incarnation and
an empty table. Merging tolerates duplicates, delays and reordering. `clusterfs.status.gossip` schedules the exchange.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

import msgspec

from . import clusterlog
from .clusterlog import LogLine

MAX_KEY_BYTES = 255
MAX_VALUE_BYTES = 32 << 10
MAX_KEYS = 8192
MAX_TABLE_BYTES = 8 << 20
# Tombstones last for the incarnation. Beyond this many, a new incarnation starts without them.
MAX_DELETED = 1024

# Limit on counters from peers, low enough that incrementing them cannot overflow the encoding.
MAX_COUNT = 1 << 62
# Linux cannot set its clock beyond this.
MAX_TIME_S = 1 << 34
# Maximum number of nodes in a digest.
MAX_NODES = 1024

# Approximate size limits for one message and one whole reply, because Raft shares the connections.
CHUNK_BYTES = 48 << 10
MAX_REPLY_BYTES = 256 << 10


@dataclass(frozen=True, slots=True)
class Item:
    """A status value and the owner's sequence number for it. A `value` of None is a tombstone."""

    seq: int
    value: bytes | None


@dataclass(frozen=True, slots=True)
class StatusTable:
    """A copy of one node's status table. It has every change up to `known`, except those overwritten later."""

    incarnation: int
    known: int = 0
    items: Mapping[str, Item] = field(default_factory=dict)

    @property
    def values(self) -> dict[str, bytes]:
        return {key: item.value for key, item in self.items.items() if item.value is not None}

    def with_prefix(self, prefix: str) -> list[tuple[str, bytes]]:
        """Return the keys that start with `prefix` and their values, sorted."""
        found = ((key, item.value) for key, item in self.items.items() if key.startswith(prefix))
        return sorted((key, value) for key, value in found if value is not None)

    @property
    def size(self) -> int:
        return sum(len(key) + len(item.value) for key, item in self.items.items() if item.value is not None)


class Delta(msgspec.Struct, frozen=True, tag="delta"):
    """The changes to a status table after `base` and up to `known`, except those overwritten later.

    `more` means that the sender has further changes, which the receiver should request.
    """

    owner: str
    incarnation: int
    base: int
    known: int
    items: list[tuple[str, int, bytes | None]]
    more: bool = False


class Digest(msgspec.Struct, frozen=True, tag="digest"):
    """A summary of the sender's state: (incarnation, known) per status table, a checksum per log, and its connected
    peers.

    `turn` counts the sender's digests and rotates which peer relays other nodes' logs. `time_s` is the sender's clock,
    which releases up to 0.3.0 do not send.
    """

    turn: int
    status_tables: dict[str, tuple[int, int]] = msgspec.field(name="shelves")
    logs: dict[str, tuple[int, int]]
    connected: list[str]
    time_s: float | None = None


class LogLines(msgspec.Struct, frozen=True, tag="lines"):
    """Cluster log lines from any nodes."""

    lines: list[LogLine]


@dataclass(frozen=True, slots=True)
class MergeResult:
    """The result of a merge.

    `changed` lists the updated keys. `is_gap` means that the delta was ignored because earlier changes are missing.
    """

    status_table: StatusTable | None
    changed: tuple[str, ...] = ()
    is_gap: bool = False


GossipMessage = Delta | Digest | LogLines

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[GossipMessage] = msgspec.msgpack.Decoder(GossipMessage)


def encode(message: GossipMessage) -> bytes:
    return _encoder.encode(message)


def decode(payload: bytes) -> GossipMessage:
    """Decode and validate a gossip message. Raises ValueError if it is malformed or out of bounds."""
    message = _decoder.decode(payload)
    match message:
        case Delta(base=base, known=known):
            if not (0 <= base <= known < MAX_COUNT and 0 <= message.incarnation < MAX_COUNT):
                raise ValueError("invalid sequence range or incarnation in a delta")
            for key, seq, value in message.items:
                if not base < seq <= known or validation_error(key, value or b""):
                    raise ValueError(f"invalid item {key!r:.80} at {seq}")
        case LogLines():
            for line in message.lines:
                if clusterlog.validation_error(line):
                    raise ValueError(clusterlog.validation_error(line))
        case Digest(status_tables=status_tables, logs=logs, connected=connected):
            if max(len(status_tables), len(logs), len(connected)) > MAX_NODES:
                raise ValueError(f"a digest must not list more than {MAX_NODES} nodes")
            if not all(0 <= number < MAX_COUNT for pair in status_tables.values() for number in pair):
                raise ValueError("a number is out of range")
            if not 0 <= (message.time_s or 0) < MAX_TIME_S:
                raise ValueError("the time is out of range")
    return message


def validation_error(key: str, value: bytes) -> str:
    """Validate a status key and value. Returns the error message, or an empty string if they are valid."""
    if not key or "\0" in key or len(key.encode(errors="replace")) > MAX_KEY_BYTES:
        return f"a key must have 1 to {MAX_KEY_BYTES} bytes and no NUL"
    if len(value) > MAX_VALUE_BYTES:
        return f"a value must not exceed {MAX_VALUE_BYTES} bytes"
    return ""


def changed(status_table: StatusTable, values: Mapping[str, bytes]) -> StatusTable:
    """Return the owner's table with `values` applied. An empty value deletes its key."""
    items, seq = dict(status_table.items), status_table.known
    for key, value in values.items():
        if value or (key in items and items[key].value is not None):
            seq += 1
            items[key] = Item(seq, value or None)
    if sum(item.value is None for item in items.values()) > MAX_DELETED:
        return renewed(StatusTable(status_table.incarnation, seq, items), status_table.incarnation + 1)
    return StatusTable(status_table.incarnation, seq, items)


def exceeds_limits(status_table: StatusTable) -> bool:
    """Return whether a copy exceeds the per-node limits, which its owner's table never does."""
    return len(status_table.items) > MAX_KEYS + MAX_DELETED + 1 or status_table.size > MAX_TABLE_BYTES


def renewed(status_table: StatusTable, incarnation: int) -> StatusTable:
    """Return the owner's table under a new incarnation, without tombstones."""
    values = status_table.values
    items = {key: Item(seq, value) for seq, (key, value) in enumerate(values.items(), start=1)}
    return StatusTable(incarnation, len(items), items)


def merge(status_table: StatusTable | None, delta: Delta) -> MergeResult:
    """Merge a delta into a copy of a table. The newest data wins, regardless of order or repetition."""
    if status_table is not None and delta.incarnation < status_table.incarnation:
        return MergeResult(status_table)
    gone: tuple[str, ...] = ()
    if status_table is None or delta.incarnation > status_table.incarnation:
        if delta.base:
            return MergeResult(status_table, is_gap=True)
        gone = tuple(status_table.values) if status_table is not None else ()
        status_table = StatusTable(delta.incarnation)
    elif delta.base > status_table.known:
        return MergeResult(status_table, is_gap=True)
    items = dict(status_table.items)
    updates = []
    for key, seq, value in delta.items:
        before = items.get(key)
        if before is None or before.seq < seq:
            items[key] = Item(seq, value)
            if value is not None or before is not None:
                updates.append(key)
    ended = [key for key in gone if key not in items or items[key].value is None]
    return MergeResult(StatusTable(delta.incarnation, max(status_table.known, delta.known), items), (*ended, *updates))


def missing(
    owner: str, status_table: StatusTable, reported: tuple[int, int] | None, *, limit: int = MAX_REPLY_BYTES
) -> Iterator[Delta]:
    """Yield the deltas that a peer lacks, in order, given its (incarnation, known) in `reported`."""
    incarnation, base = reported if reported is not None else (status_table.incarnation, 0)
    if incarnation > status_table.incarnation or (
        incarnation == status_table.incarnation and base >= status_table.known and reported is not None
    ):
        return
    if incarnation < status_table.incarnation:
        base = 0
    later = sorted((item.seq, key, item.value) for key, item in status_table.items.items() if item.seq > base)
    piece: list[tuple[str, int, bytes | None]] = []
    size = sent = 0
    for seq, key, value in later:
        cost = len(key) + len(value or b"") + 16
        if piece and size + cost > CHUNK_BYTES:
            sent += size
            more = sent + cost > limit
            yield Delta(owner, status_table.incarnation, base, piece[-1][1], piece, more)
            if more:
                return
            base, piece, size = piece[-1][1], [], 0
        piece.append((key, seq, value))
        size += cost
    yield Delta(owner, status_table.incarnation, base, status_table.known, piece)
