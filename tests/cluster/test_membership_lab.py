"""Witness, rename, address change and permanent quorum loss on lab nodes, through the CLI."""

import json
import secrets
import time
from collections.abc import Callable, Iterator

import pytest

from kvorum.errors import KvorumError
from kvorum.node import IDENTITY_FILE, load_identity
from kvorum.v1.guest_pb2 import GUEST_KIND_VM
from lab.cluster import Lab
from lab.demo import client_of
from lab.node import Node

pytestmark = pytest.mark.cluster


@pytest.fixture
def lab() -> Iterator[Lab]:
    one = Lab(f"mem{secrets.token_hex(3)}")
    one.up(3, images=False, witness=True)
    yield one
    one.down()
    assert one.leftovers() == []


def kvorum(node: Node, *words: str) -> str:
    return node.run(["kvorum", *words], timeout_s=120).stdout


def refused(node: Node, *words: str) -> str:
    done = node.run(["kvorum", *words], is_checked=False, timeout_s=120)
    assert done.returncode != 0, done.stdout
    return " ".join(done.stderr.split())


def nodes(node: Node) -> dict[str, tuple[str, str, bool]]:
    """Map node names to (address, state, is voter)."""
    found = json.loads(kvorum(node, "node", "list", "-o", "json"))
    return {one["name"].removeprefix("nodes/"): (one["address"], one["state"], one["voter"]) for one in found}


def eventually(condition: Callable[[], bool], what: str) -> None:
    end = time.monotonic() + 40
    while True:
        try:
            if condition():
                return
        except (KvorumError, OSError):
            pass
        assert time.monotonic() < end, what
        time.sleep(0.2)


def test_a_renamed_node_is_usable_at_once(lab: Lab) -> None:
    with client_of(lab.node("n1")) as client:
        for vmid, name in enumerate(("n2", "n1"), 100):
            client.cluster.rename_node(name, f"new-{name}")
            assert load_identity(lab.node(name).path(IDENTITY_FILE)).name == f"new-{name}"
            client.tasks.wait(client.guests.create(vmid, GUEST_KIND_VM, {"memory": "64"}, node=f"new-{name}"))
            assert lab.node(name).run(["ls", "/etc/kvorum/local/qemu-server"]).stdout == f"{vmid}.conf\n"
        client.cluster.rename_node("n3", "witness")
        assert load_identity(lab.node("n3").path(IDENTITY_FILE)).name == "witness"
        assert not client.cluster.status().missing_nodes


def test_lifecycle_of_two_nodes_and_witness(lab: Lab) -> None:
    one, two, witness = lab.nodes
    # The witness votes, mounts nothing and takes no guests.
    assert nodes(one)["n3"][2]
    assert "witness" in refused(one, "vm", "create", "--node", "n3", "--id", "100", "memory=64")
    assert witness.run(["ls", "/etc/kvorum"]).stdout == ""
    # The node adopts a new name and address automatically.
    one.run(["tee", "-a", "/etc/kvorum/storage.cfg"], stdin="\ndir: own\n\tpath /srv/own\n\tnodes n2\n")
    one.run(["tee", "-a", "/etc/kvorum/user.cfg"], stdin="acl:1:/nodes/n2:root@pam:NoAccess:\n")
    kvorum(one, "node", "rename", "n2", "rack2")
    users = json.loads(kvorum(one, "config", "used-by", "node", "rack2", "-o", "json"))["references"]
    assert [entry["holder"] for entry in users] == ["storage own", "permission of root@pam on /nodes/rack2"]
    assert "warnings: 0" in kvorum(one, "config", "check")
    assert "\tnodes rack2\n" in one.run(["cat", "/etc/kvorum/storage.cfg"]).stdout
    assert two.run(["readlink", "/etc/kvorum/local"]).stdout.strip() == "nodes/rack2"
    assert nodes(two)["rack2"][1] == "NODE_STATE_ONLINE"
    assert one.run(["ls", "/etc/kvorum/nodes"]).stdout.split() == ["n1", "rack2"]
    assert "not an address of this node" in refused(one, "node", "set-address", "rack2", "10.77.0.22")
    two.run(["ip", "address", "add", "10.77.0.22/24", "dev", "vmbr0"])
    kvorum(one, "node", "set-address", "rack2", "10.77.0.22")
    moved = ("10.77.0.22", "NODE_STATE_ONLINE", True)
    for node in (one, two):
        eventually(lambda n=node: nodes(n).get("rack2") == moved, "the node is there")  # type: ignore[misc]
    eventually(lambda: load_identity(two.path(IDENTITY_FILE)).address == moved[0], "the replica uses the address")
    # With the witness, either node may fail.
    one.kill()
    eventually(lambda: two.run(["touch", "/etc/kvorum/without-n1"]).returncode == 0, "a quorum with the witness")
    witness.kill()
    eventually(lambda: "NO" in kvorum(two, "cluster", "status"), "no quorum alone")
    dry_run = ("cluster", "recover", "--from-this-node", "--dry-run")
    eventually(lambda: "reached" not in kvorum(two, *dry_run), "their links end")
    assert "confirmed" in refused(two, "cluster", "recover", "--from-this-node", "--confirm", "else")
    kvorum(two, "cluster", "recover", "--from-this-node", "--confirm", lab.layout.name)
    two.run(["touch", "/etc/kvorum/alone"])
    # The two lost nodes return; they are a majority of the old cluster.
    for node in (one, witness):
        node.start()
        node.wait_ready(["clusterfs", "agent"])
        eventually(lambda n=node: "rejoin" in kvorum(n, "cluster", "status"), "it stops")  # type: ignore[misc]
    assert "quorum" in refused(two, "cluster", "recover", "--from-this-node", "--confirm", lab.layout.name)
    for node in (one, witness):
        kvorum(node, "cluster", "rejoin")
    eventually(lambda: all(voter for _address, _state, voter in nodes(two).values()), "all vote again")
    assert "alone" in one.run(["ls", "/etc/kvorum"]).stdout
