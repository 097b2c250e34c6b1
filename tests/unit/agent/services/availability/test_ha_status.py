"""HA queries read a replica, which briefly lags by one entry after each change."""

from typing import Any, cast

import pytest

from agent.ha import status
from agent.ha.status import HaSnapshotReader
from agent.services.availability.ha import HaService
from kvorum.errors import NoQuorum, Refused
from kvorum.v1 import ha_pb2 as pb
from kvorum.v1 import replica_pb2

from unit.agent.services.availability.test_ha import Store, identity, store

__all__ = ["store"]  # a fixture


class Behind(Store):
    """A store that lags for `looks` status calls."""

    looks = 0
    is_quorate = True

    async def status(self) -> replica_pb2.GetReplicaStatusResponse:
        answer = await super().status()
        answer.ready, answer.quorate = self.looks <= 0, self.is_quorate
        self.looks -= 1
        return answer

    async def list_leases(self) -> replica_pb2.ListLeasesResponse:
        answer = await super().list_leases()
        answer.quorate = answer.leader = self.is_quorate
        return answer


async def test_reader_waits_for_briefly_lagging_replica(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(status, "CATCH_UP_POLL_S", 0.0)
    store = Behind()
    store.looks = 3
    snapshot = await HaSnapshotReader(cast(Any, store)).paint(identity())
    assert snapshot.reading.replica.ready and store.looks == -1


async def test_persistent_lag_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(status, "CATCH_UP_S", 0.05)
    store = Behind()
    store.looks = 10**9
    with pytest.raises(Refused, match="has not caught up"):
        await HaSnapshotReader(cast(Any, store)).paint(identity())


async def test_no_quorum_fails_immediately() -> None:
    store = Behind()
    store.looks, store.is_quorate = 10**9, False
    with pytest.raises(NoQuorum, match="no quorum: HA cannot"):
        await HaSnapshotReader(cast(Any, store)).paint(identity())
    assert store.looks == 10**9 - 1


async def test_status_and_explain_report_no_quorum_without_predictions(store: Store) -> None:
    cut = Behind()
    cut.entries, cut.looks, cut.is_quorate, cut.ages = store.entries, 10**9, False, dict.fromkeys(store.ages, 15.0)
    service = HaService(cast(Any, cut), identity)
    found = await service.GetHaStatus(pb.GetHaStatusRequest(with_reserve=True), None)
    assert (found.quorate, [one.sid for one in found.resources]) == (False, ["ct:101", "vm:100"])
    assert {node.fence_in_seconds for node in found.nodes} == {-1.0}, "no node is fenced"
    assert not found.HasField("reserve")
    reported = await service.ExplainHaResource(pb.ExplainHaResourceRequest(sid="vm:100"), None)
    assert "no quorum" in reported.if_lost[0]
    with pytest.raises(NoQuorum):
        await service.SimulateHa(pb.SimulateHaRequest(killed_nodes=["n1"]), None)
