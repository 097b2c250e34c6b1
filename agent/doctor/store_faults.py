"""Decides which states of a node's replica and clock are faults, for both `doctor` and health. Pure."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from clusterfs.cluster_time import TOLERANCE_S, Verdict
from ha.leases import TOLERATED_SYNC_SHARE, Profile

if TYPE_CHECKING:
    from kvorum.v1.replica_pb2 import GetReplicaStatusResponse

SLOW_SYNC_S = 0.5
CLOCK_WARNING_S = 10.0
# Every start of the store begins with a short doubt.
DOUBT_REPORTED_AFTER_S = 30.0
LAGGING = "store-lagging"
_UNITS = (("days", 86_400), ("hours", 3600), ("minutes", 60))


@dataclass(frozen=True, slots=True)
class Fault:
    kind: str
    node: str
    is_error: bool
    cause: str
    remedy: str


def of_replica(node: str, status: "GetReplicaStatusResponse", profile: Profile) -> Iterator[Fault]:
    if status.sync_seconds >= SLOW_SYNC_S:
        limit_s = profile.tolerates_s * TOLERATED_SYNC_SHARE
        cause = (
            f"the config store of {node} waited {status.sync_seconds:.1f} s for its disk; "
            f"the HA profile {profile.name} tolerates {limit_s:g} s on a majority of the nodes"
        )
        remedy = "check the disk of /var/lib/kvorum, keep guests and backups off it, or choose a slower HA profile"
        yield Fault("store-slow", node, status.sync_seconds > limit_s, cause, remedy)
    if status.disk_full:
        cause = f"the config store of {node} has no space for its log, so the node does not count towards the quorum"
        yield Fault("store-full", node, True, cause, "free space on the file system of /var/lib/kvorum")
    for member in status.members:
        if member.uid in status.lost_entries_uids:
            cause = f"the config store of {member.name} had lost changes that it had confirmed, and is sent them again"
            remedy = "unless the node was restored from an image, check that its disk and write cache honour syncs"
            yield Fault("store-lost-entries", member.name, False, cause, remedy)


def of_lag(node: str, before: "GetReplicaStatusResponse", status: "GetReplicaStatusResponse") -> Iterator[Fault]:
    """Report a replica that has still not applied what was committed at the time of `before`."""
    if before.lag_entries and status.lag_entries and status.applied_index < before.applied_index + before.lag_entries:
        cause = f"the config store of {node} is {status.lag_entries} entries behind, so the node shows old configs"
        remedy = "wait for it to catch up; if it does not, check its disk, its links and the log of kvorum-clusterfs"
        yield Fault(LAGGING, node, True, cause, remedy)


def of_clock(node: str, verdict: Verdict, *, offset_s: float, at_s: float) -> Iterator[Fault]:
    remedy = "correct the clock, and check 'chronyc sources'"
    is_doubted = verdict.doubted_at_s is not None
    if abs(offset_s) >= CLOCK_WARNING_S:
        distance = f"{_duration(abs(offset_s))} {'ahead' if offset_s > 0 else 'behind'}"
        is_wrong = abs(offset_s) > TOLERANCE_S
        cause = f"the clock of {node} " + (f"has jumped and is {distance}" if is_doubted else f"is {distance}")
        cause += ", so the node deletes nothing that has expired" if is_wrong else ""
        remedy += "; if the new time is right, restart kvorum-clusterfs" if is_doubted else ""
        yield Fault("clock-offset", node, is_wrong, cause, remedy)
    elif verdict.is_disputed:
        cause = f"the clocks of {node} and other nodes disagree without a majority, so nothing expires"
        yield Fault("clock-offset", node, False, cause, "compare the nodes' clocks and correct the wrong one")
    elif verdict.doubted_at_s is not None and at_s - verdict.doubted_at_s >= DOUBT_REPORTED_AFTER_S:
        cause = f"the clock of {node} is far from the date of the last change, so nothing expires for up to an hour"
        yield Fault("clock-offset", node, False, cause, "check the clock, and install chrony to have it confirmed")


def _duration(seconds: float) -> str:
    unit, size = next(((unit, size) for unit, size in _UNITS if seconds >= 2 * size), ("s", 1))
    return f"{seconds / size:.0f} {unit}"
