"""A slow, full or lagging replica and a wrong clock are named."""

import pytest

from agent.doctor.store_faults import of_clock, of_lag, of_replica
from clusterfs.cluster_time import Verdict
from ha.leases import NORMAL, PATIENT
from kvorum.v1.replica_pb2 import GetReplicaStatusResponse as Status
from kvorum.v1.replica_pb2 import Member


@pytest.mark.parametrize(
    ("status", "profile", "expected"),
    [
        (Status(sync_seconds=0.4, lag_entries=9), NORMAL, []),
        (Status(sync_seconds=0.5), NORMAL, [("store-slow", "n1", False)]),
        (Status(sync_seconds=2.1), NORMAL, [("store-slow", "n1", True)]),
        (Status(sync_seconds=6.0), PATIENT, [("store-slow", "n1", False)]),
        (Status(disk_full=True), NORMAL, [("store-full", "n1", True)]),
        (
            Status(lost_entries_uids=["u3", "removed"], members=[Member(uid="u3", name="n3")]),
            NORMAL,
            [("store-lost-entries", "n3", False)],
        ),
    ],
)
def test_replica(status, profile, expected):
    assert [(one.kind, one.node, one.is_error) for one in of_replica("n1", status, profile)] == expected


@pytest.mark.parametrize(("applied", "lag", "is_lagging"), [(100, 5, True), (104, 50, True), (105, 50, False)])
def test_a_busy_replica_that_keeps_up_is_not_lagging(applied, lag, is_lagging):
    faults = of_lag("n1", Status(applied_index=100, lag_entries=5), Status(applied_index=applied, lag_entries=lag))
    assert bool([*faults]) == is_lagging


@pytest.mark.parametrize(
    ("verdict", "offset_s", "expected"),
    [
        (Verdict(0), 2, ""),
        (Verdict(0), -12, "is 12 s behind"),
        (Verdict(0, doubted_at_s=99), 366 * 86_400, "has jumped and is 366 days ahead"),
        (Verdict(0, is_disputed=True), 0, "disagree"),
        (Verdict(0, is_confirmed=False, doubted_at_s=95), 0, ""),
        (Verdict(0, is_confirmed=False, doubted_at_s=5), 0, "far from the date of the last change"),
    ],
)
def test_clock(verdict, offset_s, expected):
    found = [expected in one.cause for one in of_clock("n1", verdict, offset_s=offset_s, at_s=100)]
    assert found == ([True] if expected else [])
