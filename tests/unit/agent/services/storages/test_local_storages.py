"""A node's declared storages reach storage.cfg when it creates or joins a cluster."""

import pytest

from agent.membership.storages import with_local
from kvorum.config.sections import SectionConfig
from kvorum.errors import AlreadyExists
from kvorum.v1 import cluster_pb2 as pb


def thin(group="kvorum", id_="local-lvm", more=""):
    return f"lvmthin: {id_}\n\tthinpool data\n\tvgname {group}\n\tcontent images,rootdir\n{more}"


def nodes_by_id(config):
    return {section.id: section.get("nodes") for section in config}


async def grow(world, *declarations):
    """Form a cluster of nodes with these local files, and return its storages."""
    first = None
    for text in declarations:
        node = await world.node()
        if text:
            node.paths.local_storage.parent.mkdir(parents=True, exist_ok=True)
            node.paths.local_storage.write_text(text)
        if first:
            token = (await first.cluster.CreateJoinToken(pb.CreateJoinTokenRequest())).token
            await node.cluster.JoinCluster(
                pb.JoinClusterRequest(address=first.target, token=token, local_address=node.address)
            )
        else:
            first = node
            await node.cluster.BootstrapCluster(pb.BootstrapClusterRequest(cluster_name="test", address=node.address))
    return SectionConfig.parse(first.store.entries["storage.cfg"].content)


async def test_the_storage_is_limited_to_the_nodes_that_have_it(world):
    assert nodes_by_id(await grow(world, thin(), "", thin())) == {"local": None, "local-lvm": "n1,n3"}


async def test_a_broken_file_is_logged_and_does_not_fail_the_cluster(world, caplog):
    assert nodes_by_id(await grow(world, "lvmthin local-lvm\n")) == {"local": None}
    assert "local-storage.cfg" in caplog.text


@pytest.mark.parametrize(
    ("existing", "expected"),
    [
        ("", {"local-lvm": "n2"}),
        (thin(), {"local-lvm": None}),
        (thin(more="\tnodes n1,n2\n"), {"local-lvm": "n1,n2"}),
        (thin(more="\tnodes n1\n").replace("images,rootdir", "images"), {"local-lvm": "n1,n2"}),
        (thin("pve"), {"local-lvm": None, "local-lvm-n2": "n2"}),
        ("dir: local-lvm\n\tpath /srv\n", {"local-lvm": None, "local-lvm-n2": "n2"}),
    ],
)
def test_an_existing_storage_is_shared_only_if_it_is_the_same(existing, expected):
    (declared,) = SectionConfig.parse(thin())
    config = with_local(SectionConfig.parse(existing), declared, "n2")
    assert nodes_by_id(config) == expected
    assert with_local(config, declared, "n2") == config


def test_no_storage_is_replaced():
    (declared,) = SectionConfig.parse(thin())
    with pytest.raises(AlreadyExists):
        with_local(SectionConfig.parse(thin("a") + "\n" + thin("b", "local-lvm-n2")), declared, "n2")
