"""Routes that Terraform, Kubernetes and monitoring tools call: their requests, and the types that they decode."""

import pytest

from kvorum import errors
from kvorum.v1 import cluster_pb2, guest_agent_pb2, guest_pb2, node_pb2, overview_pb2

from support.gateway_agent import BY_TOKEN, FakeAgent, front

AGENT = "/nodes/n1/qemu/100/agent"


@pytest.fixture
def agent():
    return FakeAgent()


@pytest.fixture
async def send(agent, tmp_path):
    async with front(agent, tmp_path) as client:

        async def ask(method, path, form=None, *, status=200):
            found, reason, body = await client.ask(method, path, headers=BY_TOKEN, json=form)
            assert found == status, (reason, body)
            return body["data"]

        yield ask


async def test_guest_files(send, agent):
    agent.replies["GetGuestFile"] = guest_agent_pb2.GetGuestFileResponse(content="é".encode())
    assert await send("GET", f"{AGENT}/file-read?file=%2Fproc%2Fmeminfo") == {"content": "é", "bytes-read": 2}
    agent.replies["GetGuestFile"] = guest_agent_pb2.GetGuestFileResponse(content=b"\xff", truncated=True)
    found = await send("GET", f"{AGENT}/file-read?file=a&decode=0&count=1&offset=2")
    assert found == {"content": "/w==", "bytes-read": 1, "truncated": 1}
    await send("POST", f"{AGENT}/file-write", {"file": "a", "content": "é\n"})
    await send("POST", f"{AGENT}/file-write", {"file": "a", "content": "/w==\n", "encode": 0})
    await send("POST", f"{AGENT}/file-write", {"file": "a", "content": ""})
    await send("POST", f"{AGENT}/file-write", {"file": "a", "content": "not base64!", "encode": 0}, status=400)
    assert [one.content for one in agent.requests("WriteGuestFile")] == ["é\n".encode(), b"\xff", b""]


async def test_freeze_results_are_not_wrapped_further(send, agent):
    agent.replies["ManageGuestFileSystems"] = guest_agent_pb2.ManageGuestFileSystemsResponse(json="2")
    assert await send("POST", f"{AGENT}/fsfreeze-freeze") == {"result": 2}
    assert await send("POST", AGENT, {"command": "fsfreeze-status"}) == {"result": "thawed"}
    assert {"name": "file-read"} in await send("GET", AGENT)


async def test_node_facts_and_container_disk_usage(send, agent):
    node = cluster_pb2.Node(name="nodes/n1", state=cluster_pb2.NODE_STATE_ONLINE)
    guest = {
        "vmid": 101,
        "kind": guest_pb2.GUEST_KIND_CONTAINER,
        "disk_bytes": 9,
        "root_bytes": 8,
        "root_used_bytes": 3,
    }
    agent.replies["ListResources"] = overview_pb2.ListResourcesResponse(
        nodes=[{"node": node, "load": {"cpus": 4}}], guests=[guest]
    )
    agent.replies["GetNodeFacts"] = node_pb2.GetNodeFactsResponse(
        kernel={"sysname": "Linux", "release": "6.1", "version": "#1"},
        cpu={"model": "Xeon", "mhz": "2000.0", "flags": ["vmx"], "threads": 4, "cores": 2, "sockets": 1},
    )
    status = await send("GET", "/nodes/n1/status")
    assert status["kversion"] == "Linux 6.1 #1" and status["current-kernel"]["release"] == "6.1"
    assert status["cpuinfo"].items() >= {"model": "Xeon", "mhz": "2000.0", "hvm": "1", "cores": 2, "cpus": 4}.items()
    agent.replies["GetNodeFacts"] = errors.Unsupported("an older node")
    assert (await send("GET", "/nodes/n1/status"))["cpuinfo"]["cpus"] == 4
    (row,) = await send("GET", "/cluster/resources?type=vm")
    assert (row["disk"], row["maxdisk"]) == (3, 8)


@pytest.mark.parametrize(
    ("facts", "expected"),
    [({"root_available_bytes": 5}, 5), ({"root_available_bytes": 0}, 0), ({}, 7), (None, 7)],
    ids=["reserved blocks", "full", "older node", "unreachable"],
)
async def test_available_root_space_excludes_reserved_blocks(send, agent, facts, expected):
    node = cluster_pb2.Node(name="nodes/n1", state=cluster_pb2.NODE_STATE_ONLINE)
    agent.replies["ListResources"] = overview_pb2.ListResourcesResponse(
        nodes=[{"node": node, "load": {"root_bytes": 10, "root_used_bytes": 3}}]
    )
    agent.replies["GetNodeFacts"] = (
        errors.Unreachable("no route") if facts is None else node_pb2.GetNodeFactsResponse(**facts)
    )
    assert (await send("GET", "/nodes/n1/status"))["rootfs"] == {"total": 10, "used": 3, "free": 7, "avail": expected}


async def test_only_delete_removes_a_metric_servers_token(send, agent):
    await send("PUT", "/cluster/metrics/server/main", {"port": 8086, "token": ""})
    await send("PUT", "/cluster/metrics/server/main", {"delete": "token"})
    await send("PUT", "/cluster/metrics/server/main", {"token": "new"})
    tokens = [one.token if one.HasField("token") else None for one in agent.requests("UpdateMetricServer")]
    assert tokens == [None, "", "new"]


async def test_download_url_decompresses_only_on_request(send, agent):
    form = {"content": "iso", "filename": "a.img", "url": "http://example.org/a.img.zst"}
    for compression in ("zst", ""):
        await send("POST", "/nodes/n1/storage/local/download-url", form | {"compression": compression})
    assert [one.compression for one in agent.requests("FetchCompressedVolume")] == ["zst"]
    assert len(agent.requests("FetchVolume")) == 1
