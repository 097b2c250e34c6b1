"""Gossip protocol that replicates volatile node status and the cluster log.

Updates are pushed immediately but may be lost. Nodes send digests to a few peers at intervals and on each new connection
to find missing data, and request it again when a delta leaves a gap. Gossip needs no consensus, quorum or disk. A
partitioned node serves its peers' last known status, with its age, until it expires. The merge logic is in
`clusterfs.status.table` and `clusterfs.status.clusterlog`.
"""

import logging
import math
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import takewhile

from kvorum.errors import InvalidInput, QuotaExceeded

from . import clusterlog, table
from .clusterlog import LogLine, Rings
from .table import Delta, Digest, GossipMessage, LogLines, StatusTable
from .timekeeper import Timekeeper

log = logging.getLogger(__name__)

DIGEST_INTERVAL_S = 5.0
# Peers that get each periodic digest. Sending it to all would make each node's work quadratic in the cluster's size.
DIGEST_FANOUT = 4
# How long to keep the status of a node that no peer can reach.
STATUS_EXPIRY_S = 300.0
# Delay that batches a burst of updates into one message.
_PAUSE_S = 0.03
_INBOX = 512
_RECENT = 10_000

RRD = "rrd/"
MAX_RRD_BYTES = 4095

Send = Callable[[bytes, "str | None"], None]


@dataclass(frozen=True, slots=True)
class StatusChange:
    """A change to one of a node's status keys. `version` counts the changes that this process has seen."""

    uid: str
    key: str
    version: int


class Gossip:
    """This node's gossip endpoint.

    `send(payload, uid)` sends an out-of-band message to one peer, or to all if `uid` is None. Only one thread may call
    `step`; all other methods are thread-safe.
    """

    def __init__(
        self,
        *,
        uid: str,
        name: str,
        send: Send,
        clock: Callable[[], float] = time.monotonic,
        wall: Callable[[], float] = time.time,
        timekeeper: Timekeeper | None = None,
    ) -> None:
        self.uid = uid
        self.name = name
        self._send = send
        self._clock = clock
        self._wall = wall
        self._timekeeper = timekeeper
        self.changed = threading.Condition()
        self._status_tables: Mapping[str, StatusTable] = {uid: StatusTable(int(wall() * 1e6))}
        self._rings: Rings = {}
        self._checks: dict[str, tuple[tuple[LogLine, ...], tuple[int, int]]] = {}
        self._versions: dict[str, dict[str, int]] = {uid: {}}
        self._arrived: dict[tuple[str, str], float] = {}
        self._recent: deque[StatusChange] = deque()
        self._forgotten_version = 0
        self._version = 0
        self._log_version = 0
        self._lines = 0
        self._connected: frozenset[str] = frozenset()
        self._heard: dict[str, float] = {}
        # State of the thread that calls `step`.
        self._inbox: deque[tuple[str, bytes]] = deque(maxlen=_INBOX)
        self._fresh: list[LogLine] = []
        self._greeted: frozenset[str] = frozenset()
        self._published = (0, 0)
        self._round = 0
        self._digest_at = float("-inf")
        self._wake = threading.Event()
        self._is_stopping = False
        self._thread = threading.Thread(target=self._work, name="gossip", daemon=True)

    # Lifecycle

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._is_stopping = True
        self._wake.set()
        with self.changed:
            self.changed.notify_all()
        if self._thread.is_alive():
            self._thread.join(timeout=5.0)

    @property
    def is_stopping(self) -> bool:
        return self._is_stopping

    def _work(self) -> None:
        while not self._is_stopping:
            self._wake.wait(max(0.0, self._digest_at - self._clock()))
            self._wake.clear()
            try:
                self.step()
            except Exception:
                # A gossip failure must not stop the daemon.
                log.exception("status gossip failed")
                self._digest_at = self._clock() + DIGEST_INTERVAL_S
            time.sleep(_PAUSE_S)

    # Callbacks from the Raft thread

    def receive(self, uid: str, payload: bytes) -> None:
        self._inbox.append((uid, payload))
        self._wake.set()

    def links(self, connected: frozenset[str]) -> None:
        self._connected = connected
        self._wake.set()

    # Local updates

    def set(self, values: Mapping[str, bytes]) -> None:
        """Set status keys atomically. An empty value deletes its key. Raises InvalidInput or QuotaExceeded."""
        for key, value in values.items():
            _check(key, value)
        with self.changed:
            mine = self._status_tables[self.uid]
            status_table = table.changed(mine, values)
            if len(status_table.values) > table.MAX_KEYS or status_table.size > table.MAX_TABLE_BYTES:
                raise QuotaExceeded(
                    f"node status is limited to {table.MAX_KEYS} keys and {table.MAX_TABLE_BYTES >> 20} MiB"
                )
            if status_table is not mine:
                self._put(
                    self.uid,
                    status_table,
                    [key for key in values if status_table.items.get(key) != mine.items.get(key)],
                )
        self._wake.set()

    def log(self, *, priority: int, tag: str, user: str, message: str, pid: int = 0) -> LogLine:
        with self.changed:
            self._lines += 1
            line = clusterlog.line(
                uid=self._lines,
                time=int(self._wall()),
                priority=priority,
                tag=tag,
                pid=pid or os.getpid(),
                node=self.name,
                user=user,
                message=message,
            )
            self._rings = clusterlog.merge_lines(self._rings, [line])
            self._log_version += 1
            self._fresh.append(line)
            self.changed.notify_all()
        self._wake.set()
        return line

    # Queries

    @property
    def status_tables(self) -> Mapping[str, StatusTable]:
        return self._status_tables

    @property
    def rings(self) -> Rings:
        return self._rings

    @property
    def version(self) -> int:
        """Return a counter that increases with every status change."""
        return self._version

    @property
    def log_version(self) -> int:
        return self._log_version

    def age_s(self, uid: str) -> float:
        """Return the seconds since this node or a connected peer last had contact with `uid`."""
        if uid == self.uid or uid in self._connected:
            return 0.0
        heard = self._heard.get(uid)
        return max(0.0, self._clock() - heard) if heard is not None else STATUS_EXPIRY_S

    def get(self, uid: str, key: str) -> bytes | None:
        status_table = self._status_tables.get(uid)
        item = status_table.items.get(key) if status_table is not None else None
        return item.value if item is not None else None

    def versions(self, uid: str) -> dict[str, int]:
        """Return the version of each of a node's keys, which clients compare to detect changes."""
        with self.changed:
            return dict(self._versions.get(uid, {}))

    def newest(self, prefix: str, *, max_age_s: float) -> list[tuple[str, bytes]]:
        """Return recently received (key, value) pairs under `prefix`, with the prefix removed.

        If two nodes publish the same key, the later value wins.
        """
        since = self._clock() - max_age_s
        found: dict[str, tuple[float, bytes]] = {}
        with self.changed:
            for uid, status_table in self._status_tables.items():
                for key, item in status_table.items.items():
                    at = self._arrived.get((uid, key), since)
                    if item.value is None or not key.startswith(prefix) or at <= since:
                        continue
                    short = key.removeprefix(prefix)
                    if short not in found or found[short][0] < at:
                        found[short] = (at, item.value)
        return [(key, found[key][1]) for key in sorted(found)]

    def cancel_wait(self, cancelled: threading.Event) -> None:
        """Make the calls of `changes_after` that have this event return immediately."""
        with self.changed:
            cancelled.set()
            self.changed.notify_all()

    def changes_after(
        self, version: int, *, timeout_s: float | None, cancelled: threading.Event | None = None
    ) -> list[StatusChange] | None:
        """Return the changes after `version`, waiting if there are none. Returns None if `version` is too old."""
        with self.changed:
            if self._version <= version and not self._is_stopping and not (cancelled and cancelled.is_set()):
                self.changed.wait(timeout_s)
            if version < self._forgotten_version:
                return None
            return list(takewhile(lambda change: change.version > version, reversed(self._recent)))[::-1]

    # Protocol

    def step(self) -> None:
        """Process received messages, send local updates, and send a digest if one is due."""
        now = self._clock()
        connected = self._connected
        for uid in connected:
            self._heard[uid] = now
        has_digest = False
        while self._inbox:
            uid, payload = self._inbox.popleft()
            try:
                message = table.decode(payload)
                has_digest |= isinstance(message, Digest)
                self._hear(uid, message, now)
            except ValueError as error:
                log.warning("invalid gossip message from %s: %s", uid, error)
        self._publish()
        if self._timekeeper is not None and (has_digest or now >= self._digest_at):
            self._timekeeper.update(connected)
        if now >= self._digest_at:
            self._digest_at = now + DIGEST_INTERVAL_S
            self._send_periodic_digest(connected)
            self._forget(now)
        for uid in sorted(connected - self._greeted):
            self._send_message(self._digest(), uid)
        self._greeted = connected

    def _send_periodic_digest(self, connected: frozenset[str]) -> None:
        """Send a digest to the peer whose turn it is to repair the cluster log, and to others that rotate with it."""
        if not connected:
            return
        digest, peers = self._digest(), sorted(connected)
        stride = math.ceil(len(peers) / DIGEST_FANOUT)
        recipients = {peers[(digest.turn + offset) % len(peers)] for offset in range(0, len(peers), stride)}
        for uid in sorted(recipients):
            self._send_message(digest, uid)
        self._greeted |= recipients

    def _hear(self, uid: str, message: GossipMessage, now: float) -> None:
        match message:
            case Delta():
                self._on_delta(uid, message, now)
            case Digest():
                self._on_digest(uid, message, now)
            case LogLines():
                self._on_lines(message.lines)

    def _on_delta(self, uid: str, delta: Delta, now: float) -> None:
        if uid == delta.owner:
            self._heard[uid] = now
        if delta.owner == self.uid:
            self._advance_incarnation(delta.incarnation, delta.known)
        # Ignore deltas about this node, and about expired nodes that a peer still relays.
        if delta.owner == self.uid or delta.owner not in self._heard:
            return
        with self.changed:
            merged = table.merge(self._status_tables.get(delta.owner), delta)
            if merged.status_table is not None and table.exceeds_limits(merged.status_table):
                log.warning("%s sent status for %s that exceeds the per-node limit", uid, delta.owner)
                return
            if merged.status_table is not None and not merged.is_gap:
                self._put(delta.owner, merged.status_table, merged.changed)
        if merged.is_gap or delta.more:
            self._send_message(self._digest(), uid)

    def _on_digest(self, uid: str, digest: Digest, now: float) -> None:
        if self._timekeeper is not None and digest.time_s is not None:
            self._timekeeper.hear(uid, digest.time_s)
        for other in {uid, *digest.connected} - {self.uid}:
            self._heard[other] = now
        if self.uid in digest.status_tables:
            self._advance_incarnation(*digest.status_tables[self.uid])
        linked = {uid, *digest.connected}
        for owner, status_table in self._status_tables.items():
            # Each node sends its own status, and relays that of nodes the peer cannot reach.
            if owner == self.uid or owner not in linked:
                for delta in table.missing(owner, status_table, digest.status_tables.get(owner)):
                    self._send_message(delta, uid)
        peers = sorted(digest.connected)
        is_responsible = bool(peers) and peers[digest.turn % len(peers)] == self.uid
        for node, ring in self._rings.items():
            if (node == self.name or is_responsible) and digest.logs.get(node) != self._check(node, ring):
                self._send_lines(ring, uid)

    def _on_lines(self, lines: Sequence[LogLine]) -> None:
        with self.changed:
            rings = clusterlog.merge_lines(self._rings, lines)
            if rings == self._rings:
                return
            self._rings = rings
            self._log_version += 1
            # Continue the numbering of lines that this node logged before it restarted.
            own = (line.uid for line in lines if line.node == self.name and line.uid < table.MAX_COUNT)
            self._lines = max([self._lines, *own])
            self.changed.notify_all()

    def _advance_incarnation(self, incarnation: int, known: int) -> None:
        """Start a higher incarnation if a peer has a newer copy of this node's status.

        This happens if the clock was ahead before a restart.
        """
        with self.changed:
            mine = self._status_tables[self.uid]
            if (incarnation, known) > (mine.incarnation, mine.known):
                status_table = table.renewed(mine, incarnation + 1)
                self._put(self.uid, status_table, ())

    def _publish(self) -> None:
        mine, reported = self._status_tables[self.uid], self._published
        if reported != (mine.incarnation, mine.known):
            self._published = (mine.incarnation, mine.known)
            for delta in table.missing(self.uid, mine, reported) if self._connected else ():
                self._send_message(delta, None)
        with self.changed:
            fresh, self._fresh = self._fresh, []
        if fresh and self._connected:
            self._send_lines(fresh, None)

    def _send_message(self, message: GossipMessage, uid: str | None) -> None:
        self._send(table.encode(message), uid)

    def _send_lines(self, lines: Sequence[LogLine], uid: str | None) -> None:
        piece: list[LogLine] = []
        size = 0
        for line in lines:
            if piece and size + line.size > table.CHUNK_BYTES:
                self._send_message(LogLines(piece), uid)
                piece, size = [], 0
            piece.append(line)
            size += line.size
        self._send_message(LogLines(piece), uid)

    def _digest(self) -> Digest:
        self._round += 1
        return Digest(
            self._round,
            {uid: (status_table.incarnation, status_table.known) for uid, status_table in self._status_tables.items()},
            {node: self._check(node, ring) for node, ring in self._rings.items()},
            sorted(self._connected),
            self._wall(),
        )

    def _check(self, node: str, ring: tuple[LogLine, ...]) -> tuple[int, int]:
        known = self._checks.get(node)
        if known is None or known[0] is not ring:
            known = (ring, clusterlog.ring_checksum(ring))
            # Also evict the checksums of dropped rings.
            self._checks = {name: kept for name, kept in self._checks.items() if name in self._rings} | {node: known}
        return known[1]

    def _put(self, uid: str, status_table: StatusTable, keys: Sequence[str]) -> None:
        """Store a node's status table and notify waiters. The caller must hold `changed`."""
        self._status_tables = {**self._status_tables, uid: status_table}
        versions = self._versions.setdefault(uid, {})
        now = self._clock()
        for key in keys:
            self._version += 1
            item = status_table.items.get(key)
            if item is None or item.value is None:
                versions.pop(key, None)
                self._arrived.pop((uid, key), None)
            else:
                versions[key] = self._version
                self._arrived[uid, key] = now
            self._recent.append(StatusChange(uid, key, self._version))
        while len(self._recent) > _RECENT:
            self._forgotten_version = self._recent.popleft().version
        if keys:
            self.changed.notify_all()

    def _forget(self, now: float) -> None:
        for uid in [uid for uid, at in self._heard.items() if now - at > STATUS_EXPIRY_S]:
            del self._heard[uid]
            with self.changed:
                status_table = self._status_tables.get(uid)
                if status_table is not None:
                    log.info("no contact with %s for %d s: dropping its status", uid, STATUS_EXPIRY_S)
                    self._put(uid, StatusTable(status_table.incarnation), list(status_table.values))
                    self._status_tables = {other: kept for other, kept in self._status_tables.items() if other != uid}
                    del self._versions[uid]


def _check(key: str, value: bytes) -> None:
    if len(value) > table.MAX_VALUE_BYTES:
        raise QuotaExceeded(f"status value of {len(value)} bytes exceeds the limit of {table.MAX_VALUE_BYTES} bytes")
    if why := table.validation_error(key, value):
        raise InvalidInput(f"invalid status key {key!r:.80}: {why}", field="key")
    if key.startswith(RRD) and len(value) > MAX_RRD_BYTES:
        raise QuotaExceeded(f"records under {RRD} are limited to {MAX_RRD_BYTES} bytes")
    if key.startswith(RRD) and any(byte < 32 for byte in value):
        raise InvalidInput(f"a record under {RRD} must be one line of text", field="value")
