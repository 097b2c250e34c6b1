"""Status fields that monitors read, compared by value."""

import pytest

from kvorum.v1 import certificate_pb2, cluster_pb2, guest_facts_pb2, guest_pb2, overview_pb2, sdn_pb2

from support.gateway_agent import BY_TOKEN, FakeAgent, front
from support.gateway_rights import prepare

MIB = 1 << 20
VM, CT = guest_pb2.GUEST_KIND_VM, guest_pb2.GUEST_KIND_CONTAINER
NODES = [
    {"name": "nodes/n1", "state": cluster_pb2.NODE_STATE_ONLINE},
    {"name": "nodes/n2", "state": cluster_pb2.NODE_STATE_OFFLINE},
]


@pytest.fixture
def agent():
    made = FakeAgent()
    prepare(made)
    load = {"node": "nodes/n1", "kind": VM, "state": guest_pb2.GUEST_STATE_RUNNING, "pool": "shop", "uptime_seconds": 9}
    load |= {"memory_bytes": 512 * MIB, "memory_host_bytes": 205 * MIB, "memory_used_bytes": 80 * MIB}
    made.replies["ListResources"] = overview_pb2.ListResourcesResponse(
        nodes=[{"node": node, "load": {"cpus": 2}} for node in NODES],
        guests=[load | {"vmid": 100, "cpus": 1, "cpu": 1.0}, load | {"vmid": 101, "cpus": 3, "cpu": 0.0}],
        pools=["empty", "shop"],
    )
    return made


@pytest.fixture
async def get(agent, tmp_path):
    async with front(agent, tmp_path) as client:

        async def ask(path):
            status, _, body = await client.ask("GET", path, headers=BY_TOKEN)
            return body["data"] if status == 200 else status

        yield ask


def running(agent, kind, state=guest_pb2.GUEST_STATE_RUNNING, **config):
    guest = guest_pb2.Guest(
        vmid=100, kind=kind, node="nodes/n1", state=state, pid=7, memory_bytes=512 * MIB, config=config
    )
    agent.replies["GetGuest"] = guest_pb2.GetGuestResponse(guest=guest)
    agent.replies["ListGuests"] = guest_pb2.ListGuestsResponse(guests=[guest])


async def test_a_vms_memory_comes_from_its_balloon_driver(agent, get):
    running(agent, VM)
    agent.replies["GetVmMemory"] = guest_facts_pb2.GetVmMemoryResponse(
        total_bytes=500 * MIB, managed_bytes=470 * MIB, free_bytes=396 * MIB
    )
    row = await get("/nodes/n1/qemu/100/status/current")
    assert [row[name] // MIB for name in ("mem", "memhost", "balloon", "freemem")] == [74, 205, 500, 396]
    assert row["ballooninfo"]["max_mem"] == 512 * MIB
    listed = (await get("/cluster/resources?type=vm"))[0]
    assert (listed["mem"], listed["memhost"]) == (80 * MIB, 205 * MIB)


async def test_a_container_shows_its_swap(agent, get):
    running(agent, CT, swap="128")
    agent.replies["GetVmMemory"] = guest_facts_pb2.GetVmMemoryResponse(swap_used_bytes=4096)
    row = await get("/nodes/n1/lxc/100/status/current")
    assert (row["swap"], row["maxswap"]) == (4096, 128 * MIB)


async def test_the_full_list_shows_that_a_vm_is_paused(agent, get):
    running(agent, VM, guest_pb2.GUEST_STATE_PAUSED)
    row = (await get("/nodes/n1/qemu?full=1"))[0]
    assert (row["status"], row["qmpstatus"], row["pid"]) == ("running", "paused", 7)


async def test_pools_have_the_totals_of_their_running_guests(get):
    empty, shop = (row for row in await get("/cluster/resources") if row["type"] == "pool")
    assert (empty["id"], "mem" in empty) == ("/pool/empty", False)
    assert (shop["mem"], shop["maxmem"], shop["maxcpu"], shop["cpu"]) == (160 * MIB, 1024 * MIB, 4, 0.25)


async def test_a_zone_with_a_failed_vnet_has_an_error(agent, get):
    agent.replies["GetSdnStatus"] = sdn_pb2.GetSdnStatusResponse(
        vnets=[{"name": "z/a", "node": "n1", "error": "no bridge"}, {"name": "z/b", "node": "n1"}]
    )
    found = {row["id"]: row["status"] for row in await get("/cluster/resources?type=network")}
    assert (found["network/n1/zone/z"], found["network/n1/zone/localnetwork"]) == ("error", "ok")


async def test_a_node_names_its_release_and_certificate(agent, get):
    agent.replies["ListCertificates"] = certificate_pb2.ListCertificatesResponse(
        certificates=[{"kind": certificate_pb2.CERTIFICATE_KIND_CLUSTER, "fingerprint": "ab01"}]
    )
    assert [row["ssl_fingerprint"] for row in await get("/nodes")] == ["AB:01", ""]
    assert (await get("/nodes/n1/status"))["pveversion"].startswith("pve-manager/9.2.0/kvorum-")


@pytest.mark.parametrize("route", ["version", "subscription"])
async def test_nothing_answers_for_a_dead_or_unknown_node(get, route):
    assert [await get(f"/nodes/{node}/{route}") for node in ("n2", "nosuch")] == [595, 500]
    assert isinstance(await get(f"/nodes/n1/{route}"), dict)
