"""UpdateService between real agents. Only n1 has the service, as if n2 ran an older release."""

import pytest

from agent.health.update_check import UpdateCheck
from agent.services.nodes import update
from agent.update.plan import PATH, NodeRecord, Options, Plan, State, Step, render
from kvorum import errors
from kvorum.client.aio import connect_aio
from kvorum.v1 import cluster_pb2
from kvorum.v1.update_pb2 import ClusterUpdateOptions


@pytest.fixture
async def n1(world):
    node = await world.node()
    await node.agent.stop()
    node.agent = node._make_agent()
    update.register(node.agent.registry)
    await node.agent.start()
    await node.cluster.BootstrapCluster(cluster_pb2.BootstrapClusterRequest(cluster_name="test", address=node.address))
    return node


@pytest.fixture
async def client(n1):
    async with connect_aio(f"unix:{n1.paths.socket}") as client:
        yield client


async def test_node_of_an_older_release_blocks_the_update(world, n1, client):
    n2, token = await world.node(), (await client.cluster.create_join_token()).token
    await n2.cluster.JoinCluster(
        cluster_pb2.JoinClusterRequest(address=n1.target, token=token, local_address=n2.address)
    )
    with pytest.raises(errors.Refused, match="n2: its release of Kvorum has no cluster updates"):
        await client.updates.start(["N2"])
    with pytest.raises(errors.NotFound, match="'n9' does not exist"):
        await client.updates.start(["n9"])
    for options in ({"reboot": "yes"}, {"timeout_seconds": 5}):
        with pytest.raises(errors.InvalidInput):
            await client.updates.plan(["n2"], ClusterUpdateOptions(**options))
    assert await client.updates.get() is None


async def test_failed_and_invalid_updates_are_health_problems_until_cancelled(n1, client):
    async def problems():
        return [(one.kind, one.cause) for one in (await UpdateCheck(n1.agent.context.store).run([])).findings]

    nodes = (NodeRecord(name="n1", step=Step.verify, maintenance=True), NodeRecord(name="n2"))
    plan = Plan(id="1", user="root@pam", options=Options(), nodes=nodes, state=State.failed, error="n1: broken")
    await client.store.write(PATH, render(plan))
    assert await problems() == [("update-failed", "The cluster update stopped on n1: broken.")]
    with pytest.raises(errors.Locked):
        await client.updates.start()
    first, second = (await client.updates.cancel(force=True)).nodes
    assert (first.remarks, second.step) == (["n1 may still be in HA maintenance"], "pending")
    assert await problems() == []

    await client.store.write(PATH, newer := b'{"format": 2}')
    with pytest.raises(errors.ConfigError, match="format 2"):
        await client.updates.cancel(force=True)
    assert (await n1.agent.context.store.get(PATH)).content == newer

    await client.store.write(PATH, b"{")
    assert [kind for kind, _ in await problems()] == ["config-error"]
    with pytest.raises(errors.ConfigError, match="invalid update"):
        await client.updates.cancel()
    await client.updates.cancel(force=True)
    assert await problems() == []
