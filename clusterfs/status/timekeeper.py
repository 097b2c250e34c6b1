"""Decides what time it is, without relying on a single clock. `clusterfs.cluster_time` gives others the verdict.

The majority of the connected nodes' clocks decides. Without one, the boot-time clock carries the last confirmed time
on, and this node's clock is accepted only after a wait. Each clock is expressed as the Unix time that it implies for
this node's boot, which stays the same until that clock is set.
"""

import logging
import threading
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass
from pathlib import Path

import msgspec
from msgspec.structs import replace

from clusterfs.cluster_time import TOLERANCE_S, Verdict, boottime_s, is_synchronized
from kvorum.node import write_atomically

log = logging.getLogger(__name__)

# How long a jump must last to be accepted without other nodes, with and without a time service that vouches for it.
SYNCHRONIZED_JUMP_WAIT_S = 600.0
JUMP_WAIT_S = 86_400.0
# After a start, a clock is plausible up to this long after the store's latest change.
PLAUSIBLE_GAP_S = 2 * 86_400.0
# Time for a time service to correct an implausible clock.
IMPLAUSIBLE_WAIT_S = 3600.0
# Time for the other nodes to report their clocks. Release 0.3.0 never does.
PEERS_WAIT_S = 15.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Evidence:
    at_s: float
    own_boot_s: float
    # When this node's clock was last set, or the daemon started.
    set_at_s: float
    peer_boots_s: Collection[float]
    has_peers: bool
    # The date of the store's latest change.
    recorded_s: float
    is_synchronized: bool


def judge(before: Verdict, seen: Evidence) -> Verdict:
    clocks = sorted([seen.own_boot_s, *seen.peer_boots_s])
    median = clocks[(len(clocks) - 1) // 2]
    agreeing = sum(abs(clock - median) <= TOLERANCE_S for clock in clocks)
    if agreeing > 1 and 2 * agreeing > len(clocks):
        return Verdict(median)
    is_disputed = bool(seen.peer_boots_s)
    is_steady = before.is_confirmed and abs(seen.own_boot_s - before.boot_s) <= TOLERANCE_S
    if is_steady or (not is_disputed and seen.at_s - seen.set_at_s >= _wait_s(before, seen)):
        return Verdict(seen.own_boot_s, is_disputed=is_disputed)
    if before.is_confirmed:
        return Verdict(before.boot_s, is_disputed=is_disputed, doubted_at_s=seen.set_at_s)
    return Verdict(seen.own_boot_s, False, is_disputed, seen.recorded_s, seen.set_at_s)


def _wait_s(before: Verdict, seen: Evidence) -> float:
    if before.is_confirmed:
        return SYNCHRONIZED_JUMP_WAIT_S if seen.is_synchronized else JUMP_WAIT_S
    is_plausible = -TOLERANCE_S <= seen.own_boot_s + seen.at_s - seen.recorded_s <= PLAUSIBLE_GAP_S
    if is_plausible or seen.is_synchronized:
        return PEERS_WAIT_S if seen.has_peers else 0.0
    return IMPLAUSIBLE_WAIT_S


class Timekeeper:
    """Collects the evidence and keeps the verdict. Thread-safe.

    `recorded` returns the date of the store's latest change, and whether the cluster has other members.
    """

    def __init__(self, path: Path | None, recorded: Callable[[], tuple[float, bool]], *, is_new_cluster: bool) -> None:
        self._path = path
        self._recorded = recorded
        self._mutex = threading.Lock()
        self._set_at_s = boottime_s()
        self._own_boot_s = time.time() - self._set_at_s
        self._peer_boots_s: dict[str, float] = {}
        self._verdict = Verdict(self._own_boot_s, is_confirmed=is_new_cluster)
        self._written: Verdict | None = None

    def stamp_ms(self) -> int:
        """Return the date for a log entry. Without a confirmed time it is 0, which leaves the store's date as it is."""
        verdict = self._verdict if self._verdict.is_confirmed else self._judge()
        return int(verdict.now() * 1000) if verdict.is_confirmed else 0

    def hear(self, uid: str, time_s: float) -> None:
        with self._mutex:
            self._peer_boots_s[uid] = time_s - boottime_s()

    def update(self, connected: Collection[str]) -> None:
        """Judge again and publish the verdict. Only one thread at a time may call this."""
        with self._mutex:
            self._peer_boots_s = {uid: boot_s for uid, boot_s in self._peer_boots_s.items() if uid in connected}
        verdict = self._judge()
        old = self._written
        is_same = old and abs(old.boot_s - verdict.boot_s) < 1 and replace(old, boot_s=verdict.boot_s) == verdict
        if self._path is not None and not is_same:
            try:
                write_atomically(self._path, msgspec.json.encode(verdict))
                self._written = verdict
            except OSError as error:
                log.warning("cannot publish the cluster's time: %s", error)

    def _judge(self) -> Verdict:
        recorded_s, has_peers = self._recorded()
        with self._mutex:
            at_s = boottime_s()
            own_boot_s = time.time() - at_s
            if abs(own_boot_s - self._own_boot_s) > TOLERANCE_S:
                log.warning("this node's clock has jumped by %+.0f s", own_boot_s - self._own_boot_s)
                self._set_at_s = at_s
            self._own_boot_s = own_boot_s
            seen = Evidence(
                at_s=at_s,
                own_boot_s=own_boot_s,
                set_at_s=self._set_at_s,
                peer_boots_s=[*self._peer_boots_s.values()],
                has_peers=has_peers,
                recorded_s=recorded_s,
                is_synchronized=is_synchronized(),
            )
            self._verdict = judge(self._verdict, seen)
            return self._verdict
