"""Fabrics with real FRR daemons, on three nodes that are cabled to each other."""

import itertools
import subprocess

import pytest
from proxmoxer import ProxmoxAPI, ResourceException

from kvorum.errors import KvorumError
from kvorum.node import MOUNT

from api.api_lab import served
from cluster.guest_lab import client_of, until

pytestmark = [pytest.mark.cluster, pytest.mark.filterwarnings("ignore:Unverified HTTPS")]

# OSPF takes 40 s to choose a link's designated router.
WAIT_S = 120


@pytest.fixture(scope="module")
def cluster():
    with served(3) as one, client_of(one.lab.node("n1")) as client:
        for a, b in itertools.combinations(one.lab.nodes, 2):
            # Each end is named after the node that it leads to.
            ends = f"to{b.name} netns {a.pid} type veth peer name to{a.name} netns {b.pid}"
            subprocess.run(["unshare", "--net", "ip", "link", "add", *ends.split()], check=True)
        user, name, secret = one.token
        api = ProxmoxAPI(one.address, user=user, token_name=name, token_value=secret, verify_ssl=False, timeout=60)
        yield api.cluster.sdn.fabrics, client, *one.lab.nodes


def apply(client):
    client.tasks.wait(client.sdn.apply())


def reaches(node, address):
    return node.run(["busybox", "ping", "-c1", "-W1", address], is_checked=False).returncode == 0


def addresses(node):
    return node.run(["ip", "-brief", "address"]).stdout


def add_mesh(api, **fabric):
    api.fabric.post(id="mesh", ip_prefix="10.15.0.0/24", **fabric)
    for number in (1, 2, 3):
        links = [f"name=ton{other}" for other in (1, 2, 3) if other != number]
        ip6 = {"ip6": f"fd15::{number}"} if "ip6_prefix" in fabric else {}
        api.node("mesh").post(node_id=f"n{number}", ip=f"10.15.0.{number}", interfaces=links, **ip6)


def remove_mesh(api, client, *nodes):
    with pytest.raises(ResourceException, match="still contains"):
        api.fabric("mesh").delete()
    for row in api.node("mesh").get():
        api.node("mesh")(row["node_id"]).delete()
    api.fabric("mesh").delete()
    apply(client)
    assert not any("10.15.0." in addresses(node) + node.run(["ip", "route"]).stdout for node in nodes)


@pytest.mark.parametrize(
    "fabric",
    [{"protocol": "openfabric", "ip6_prefix": "fd15::/64", "hello_interval": 1}, {"protocol": "ospf", "area": "0"}],
    ids=["openfabric", "ospf"],
)
def test_a_mesh_routes_around_a_pulled_cable(cluster, fabric):
    api, client, n1, n2, n3 = cluster
    add_mesh(api, **fabric)
    assert [row["state"] for row in api.all.get(pending=1)["nodes"]] == ["new"] * 3
    assert api.fabric("mesh").get(pending=1)["ip_prefix"] == "10.15.0.0/24"
    assert api.node("mesh")("n1").get(pending=1)["ip"] == "10.15.0.1"
    apply(client)
    until(lambda: [row["unreachable"] for row in api.status.get()] == [[]] * 3, "all routes", max_wait_s=WAIT_S)
    targets = ["10.15.0.2", *["fd15::2"] * ("ip6_prefix" in fabric)]
    assert all(reaches(n1, target) for target in targets)

    n1.run(["ip", "link", "set", "ton2", "down", "name", "pulled"])
    until(lambda: all(reaches(n1, target) for target in targets), "the route through n3", max_wait_s=WAIT_S)
    assert "dev ton3" in n1.run(["ip", "route", "get", "10.15.0.2"]).stdout
    until(lambda: "no interface ton2" in api.status.get()[0]["error"], "the report", max_wait_s=WAIT_S)
    n1.run(["ip", "link", "set", "pulled", "name", "ton2"])
    until(
        lambda: "dev ton2" in n1.run(["ip", "route", "get", "10.15.0.2"]).stdout, "the direct route", max_wait_s=WAIT_S
    )

    n3.run(["ip", "address", "del", "10.15.0.3/32", "dev", "lo"])
    until(lambda: addresses(n3).count("10.15.0.3/32") == 3, "the address to return")
    until(lambda: reaches(n1, "10.15.0.3"), "its route", max_wait_s=WAIT_S)

    daemon = n3.path("/run/frr/zebra.pid").read_text()
    n3.run(["ip", "address", "add", "10.15.0.200/32", "dev", "vmbr0"])
    until(lambda: "overlaps" in api.status.get()[2]["error"], "the report of the clash", max_wait_s=WAIT_S)
    assert n3.path("/run/frr/zebra.pid").read_text() == daemon
    until(lambda: reaches(n1, "10.15.0.3"), "the unchanged route", max_wait_s=WAIT_S)
    n3.run(["ip", "address", "del", "10.15.0.200/32", "dev", "vmbr0"])
    remove_mesh(api, client, n1, n2, n3)


def test_a_node_is_not_added_with_an_old_digest(cluster):
    api, client, *_ = cluster
    api.fabric.post(id="own", protocol="openfabric", ip_prefix="10.15.0.0/24")
    digest = api.fabric("own").get()["digest"]
    api.node("own").post(node_id="n1", ip="10.15.0.1", digest=digest)
    with pytest.raises(ResourceException, match="checksum mismatch"):
        api.node("own").post(node_id="n2", ip="10.15.0.2", digest=digest)
    assert [row["node_id"] for row in api.node("own").get()] == ["n1"]
    client.sdn.revert()


def test_what_would_harm_the_node_is_refused(cluster):
    api, client, n1, n2, _ = cluster
    api.fabric.post(id="own", protocol="openfabric", ip_prefix=f"{n1.address}/24")
    with pytest.raises(KvorumError, match="contains an address of node"):
        apply(client)
    client.sdn.revert()
    assert api.fabric.get() == []

    api.fabric.post(id="own", protocol="openfabric", ip_prefix="10.15.0.0/24")
    api.node("own").post(node_id="n1", ip="10.15.0.1")
    for link in (f"name=ton2,ip={n2.address}/31", f"name=vmbr0,ip={n1.address}/24"):
        api.node("own")("n1").put(interfaces=[link])
        with pytest.raises(KvorumError, match="contains an address of node"):
            apply(client)
    api.node("own")("n1").delete()
    api.fabric("own").delete()
    apply(client)
    assert f"{n1.address}/24" in addresses(n1) and n2.address not in addresses(n1)

    config = n1.path("/etc/frr/frr.conf")
    config.write_text("ip route 192.0.2.0/24 blackhole\n")
    add_mesh(api, protocol="openfabric")
    with pytest.raises(KvorumError, match="has settings of its own"):
        apply(client)
    assert config.read_text() == "ip route 192.0.2.0/24 blackhole\n"
    config.rename(config.with_suffix(".conf.local"))
    apply(client)
    until(lambda: "blackhole 192.0.2.0/24" in n1.run(["ip", "route"]).stdout, "the operator's route")


def test_apply_warns_of_a_node_that_is_not_in_the_cluster(cluster):
    api, client, n1, _, _ = cluster
    n1.path(MOUNT / "sdn").mkdir(exist_ok=True)
    with n1.path(MOUNT / "sdn/fabrics.cfg").open("a") as file:
        file.write("\nospf_fabric: typo\n\tarea 0\n\tip_prefix 10.16.0.0/24\n\nospf_node: typo_n9\n\tip 10.16.0.9\n")
    done = n1.run(["kvorum", "sdn", "apply"])
    assert "WARNING: fabric:typo/n9: node n9 is not in the cluster" in done.stdout + done.stderr
    api.node("typo")("n9").delete()
    api.fabric("typo").delete()
    apply(client)


def test_a_renamed_node_keeps_its_routes(cluster):
    api, client, n1, n2, n3 = cluster
    if not api.fabric.get():
        add_mesh(api, protocol="openfabric")
        apply(client)
    daemon = n3.path("/run/frr/fabricd.pid").read_text()
    client.cluster.rename_node("n3", "third")
    until(
        lambda: [row["node"] for row in api.status.get() if not row["error"]] == ["n1", "n2", "third"], "the new name"
    )
    assert api.node("mesh")("third").get()["ip"] == "10.15.0.3"
    assert n3.path("/run/frr/fabricd.pid").read_text() == daemon
    remove_mesh(api, client, n1, n2, n3)
