"""The membership view follows the replica without polling it."""

import asyncio
from types import SimpleNamespace

from agent.membership import view
from kvorum.v1 import replica_pb2


async def test_the_replica_is_asked_only_when_its_status_counter_changes(monkeypatch):
    monkeypatch.setattr(view, "REFRESH_S", 0)
    state = SimpleNamespace(counter=5, calls=0)

    async def ask(*_, **__):
        state.calls += 1
        return replica_pb2.GetReplicaStatusResponse(term=state.counter)

    async def calls():
        state.calls = 0
        for _ in range(10):
            await asyncio.sleep(0)
        return state.calls

    clusterfs = SimpleNamespace(ask=ask, replica=SimpleNamespace(GetReplicaStatus=None), is_connected=True)
    membership = view.Membership(clusterfs, lambda: state.counter)
    running = asyncio.create_task(membership.run())
    assert await calls() == 1
    state.counter = 6
    assert (await calls(), membership.view.term) == (1, 6)
    state.counter = 0
    assert await calls() > 5, "an older daemon has no counter"
    state.counter, clusterfs.is_connected = 6, False
    assert await calls() > 5, "a killed daemon leaves its counter behind"
    running.cancel()
