"""Votes move between real store daemons."""

import pytest

from cluster.store_daemons import Node, eventually, join, nodes

__all__ = ["nodes"]


@pytest.mark.soak
@pytest.mark.timeout(300)
async def test_votes_spread_over_rooms_and_leave_a_dead_node(nodes, tmp_path):
    one, two, three = nodes
    four = Node(tmp_path, one.ca, "n4", one.identity.address.rpartition(".")[0] + ".4")

    async def voters_are(*names):
        return {member.name for member in (await one.client.status()).members if member.voter} == set(names)

    try:
        four.start()
        await eventually(four.is_up)
        await join(one, four, [*nodes, four])
        assert await voters_are("n1", "n2", "n3")
        for name in ("n2", "n3"):
            await one.client.write(f"nodes/{name}/config", b"failure-domain: cellar\n")
        await eventually(lambda: voters_are("n1", "n2", "n4"), seconds=60)
        two.kill()
        await eventually(lambda: voters_are("n1", "n3", "n4"), seconds=120)
        four.kill()
        # Two of four nodes are left.
        await eventually(lambda: one.client.write("storage.cfg", b"", deadline_s=3.0))
        assert (await three.client.status()).quorate
    finally:
        await four.client.close()
        four.clean()
