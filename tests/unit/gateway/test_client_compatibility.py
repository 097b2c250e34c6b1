"""Details of requests and responses that Proxmox VE clients rely on."""

import re

import pytest

from agent.hypervisors.kvm.errors import translate
from agent.storage.schema import make_section
from gateway.client_errors import WORDINGS
from gateway.envelope import ResponseFormat, success
from gateway.errors import from_error
from gateway.parameters import decode_body
from gateway.routes import OPERATIONS
from gateway.terminal_frames import FrameParser
from gateway.unsupported_parameters import UNSUPPORTED
from kvorum.errors import AlreadyExists, InvalidInput, NotFound, Refused
from kvorum.v1 import (
    access_pb2,
    backup_pb2,
    cluster_pb2,
    device_pb2,
    guest_pb2,
    ha_pb2,
    metrics_pb2,
    task_pb2,
    volume_pb2,
)

from support.gateway_agent import BY_TOKEN, UPID, FakeAgent, front
from support.gateway_rights import gate, prepare, principal


@pytest.fixture
def agent():
    made = FakeAgent()
    prepare(made)
    return made


@pytest.fixture
async def client(agent, tmp_path):
    async with front(agent, tmp_path) as one:
        yield one


def test_whole_numbers_are_integers():
    body = success([{"cpus": 1.0, "more": [0.5, 2.0, "1.0"]}], ResponseFormat.json).body
    assert body == b'{"data":[{"cpus":1,"more":[0.5,2,"1.0"]}]}'


def test_field_errors_keep_the_remedy_and_the_other_fields():
    error = InvalidInput("too few", field="cores", remedy="use 1")
    error.details["field.memory"] = "too small"
    assert from_error(error).errors == {"cores": "too few; use 1", "memory": "too small"}


async def test_a_400_lists_every_bad_parameter(client):
    status, _, body = await client.ask("POST", "/nodes/n1/qemu", data={"start": "x", "nope": "1"}, headers=BY_TOKEN)
    assert (status, set(body["errors"])) == (400, {"vmid", "start", "nope"})


async def test_a_missing_parameter_does_not_hide_an_invalid_setting(client):
    settings = {"net0": "nonsense,rate=x", "name": "a_b", "scsi0": "volume=local:1", "description": "fine"}
    status, _, body = await client.ask("POST", "/nodes/n1/qemu", data=settings, headers=BY_TOKEN)
    assert (status, set(body["errors"])) == (400, {"vmid", "net0", "name"})


async def test_a_directory_mapping_without_a_description_has_none(client, agent):
    agent.replies["ListMappings"] = device_pb2.ListMappingsResponse(mappings=[{"id": "media"}])
    _, _, body = await client.ask("GET", "/cluster/mapping/dir/media", headers=BY_TOKEN)
    assert body["data"]["id"] == "media" and "description" not in body["data"]


@pytest.mark.parametrize("sent", ["A=1\0B=x y", "A=1", "A=x y", "A=it's", "A=x B=y\0"])
async def test_a_containers_variables_are_read_back_as_they_were_sent(client, agent, sent):
    await client.ask("POST", "/nodes/n1/lxc", data={"vmid": "123", "env": sent}, headers=BY_TOKEN)
    config = agent.requests("CreateGuest")[0].config
    agent.replies["GetGuest"] = guest_pb2.GetGuestResponse(guest={"vmid": 123, "config": config})
    _, _, body = await client.ask("GET", "/nodes/n1/lxc/123/config", headers=BY_TOKEN)
    assert body["data"]["env"].rstrip("\0") == sent.rstrip("\0")


@pytest.mark.parametrize(("name", "status"), [("snippets/a.yaml", 200), ("100/vm-100-disk-0.raw", 500)])
async def test_deleting_a_missing_file_succeeds_but_not_a_missing_disk(client, agent, name, status):
    agent.replies["DeleteVolume"] = NotFound(f"volume local:{name} does not exist")
    assert (await client.ask("DELETE", f"/nodes/n1/storage/local/content/{name}", headers=BY_TOKEN))[0] == status


async def test_a_file_is_gone_when_its_deletion_returns(client, agent):
    agent.replies["DeleteVolume"] = volume_pb2.DeleteVolumeResponse(task=UPID)
    await client.ask("DELETE", "/nodes/n1/storage/local/content/iso/a.iso", headers=BY_TOKEN)
    assert agent.requests("WaitTask")


async def test_deleting_a_missing_user_succeeds(client, agent):
    agent.replies["DeleteUser"] = NotFound("no such user ('gone@pve')")
    assert (await client.ask("DELETE", "/access/users/gone@pve", headers=BY_TOKEN))[0] == 200


async def test_a_pool_names_itself(client, agent):
    agent.replies["ListPools"] = access_pb2.ListPoolsResponse(pools=[{"pool": "shop"}])
    assert (await client.ask("GET", "/pools/shop", headers=BY_TOKEN))[2]["data"]["poolid"] == "shop"


def test_a_directory_storage_need_not_create_its_subdirectories():
    assert make_section("files", "dir", {"path": "/srv/files", "create-subdirs": "0"})["create-subdirs"] == "0"


async def test_a_snippet_has_a_format(client, agent):
    agent.replies["ListVolumes"] = volume_pb2.ListVolumesResponse(volumes=[{"volid": "local:snippets/a.yaml"}])
    _, _, body = await client.ask("GET", "/nodes/n1/storage/local/content", headers=BY_TOKEN)
    assert body["data"][0]["format"] == "snippet"


def test_go_proxmox_may_send_no_parameters_and_no_terminal_size():
    assert decode_body("application/json", b"null") == []
    assert FrameParser().feed(b"1:-1:-1:0:2:ls") == [b"ls"]


async def test_a_form_needs_no_content_type(client, agent):
    await client.ask("POST", "/access/ticket", data=b"username=a&password=b", skip_auto_headers=["Content-Type"])
    assert [request.password for request in agent.requests("Login")] == ["b"]


async def test_a_login_with_a_path_requires_all_listed_privileges(client, agent):
    agent.gate = gate(principal({"/vms/100": frozenset({"VM.Audit"})}))
    for privileges, status in (("VM.Audit", 200), ("VM.Audit,VM.Console", 401), ("", 400)):
        form = {"username": "a", "password": "b", "path": "/vms/100", "privs": privileges}
        assert (await client.ask("POST", "/access/ticket", data=form))[0] == status


async def test_node_ids_and_load_averages_come_from_the_agent(client, agent):
    agent.replies["GetClusterStatus"] = cluster_pb2.GetClusterStatusResponse(nodes=[{"name": "nodes/n1", "number": 7}])
    agent.replies["GetLoadAverage"] = metrics_pb2.GetLoadAverageResponse(averages=[1, 2, 3])
    for path in ("/cluster/status", "/cluster/config/nodes"):
        assert int((await client.ask("GET", path, headers=BY_TOKEN))[2]["data"][-1]["nodeid"]) == 7
    _, _, body = await client.ask("GET", "/nodes/n1/status", headers=BY_TOKEN)
    assert body["data"]["loadavg"] == ["1.00", "2.00", "3.00"]


async def test_realm_sync_and_volume_deletion_can_wait(client, agent):
    agent.replies["DeleteVolume"] = volume_pb2.DeleteVolumeResponse(task=UPID)
    agent.replies["WaitTask"] = task_pb2.WaitTaskResponse(task=agent.replies["GetTask"].task)
    for method, path in (
        ("POST", "/access/domains/corp/sync"),
        ("DELETE", "/nodes/n1/storage/local/content/iso/a.iso"),
    ):
        assert (await client.ask(method, f"{path}?wait=5", headers=BY_TOKEN))[2]["task"]["exitstatus"] == "OK"


async def test_a_backup_can_wait_unless_it_starts_no_task(client, agent):
    agent.replies["WaitTask"] = task_pb2.WaitTaskResponse(task=agent.replies["GetTask"].task)
    for upid, data, has_task in ((UPID, UPID, True), ("", "OK", False)):
        agent.replies["CreateBackup"] = backup_pb2.CreateBackupResponse(task=upid)
        body = (await client.ask("POST", "/nodes/n1/vzdump?vmid=100&wait=5", headers=BY_TOKEN))[2]
        assert (body["data"], "task" in body) == (data, has_task)


async def test_mapped_parameters_reach_their_request_fields(client, agent):
    await client.ask("POST", "/nodes/n1/lxc/101/status/reboot", data={"timeout": "9"}, headers=BY_TOKEN)
    (request,) = agent.requests("RebootGuest")
    assert (request.name, request.timeout_seconds) == ("nodes/n1/containers/101", 9)


def test_every_wording_and_unsupported_parameter_has_a_route():
    routes = [f"{one.method} {one.path}" for one in OPERATIONS]
    assert [
        one for one in (*WORDINGS, *UNSUPPORTED) if not any(re.fullmatch(one.route, route) for route in routes)
    ] == []


AGENT = "GET /nodes/n1/qemu/100/agent/network-get-interfaces"


@pytest.mark.parametrize(
    ("route", "rpc", "error", "start"),
    [
        (AGENT, "GetGuestAgentFacts", translate(86, "Guest agent is not responding", subject="guest 100"),
         "QEMU guest agent is not running"),
        (AGENT, "GetGuestAgentFacts", translate(42, "Domain not found", subject="guest 100"), "VM 100 is not running"),
        ("DELETE /pools/a", "DeletePool", NotFound("no such pool 'a'"), "delete pool failed: pool 'a' does not exist"),
        ("DELETE /pools/a", "DeletePool", Refused("pool 'a' is not empty: it contains 100"),
         "delete pool failed: pool 'a' is not empty"),
        ("DELETE /cluster/ha/resources/vm:100", "RemoveHaResource", NotFound("x"), "cannot delete service 'vm:100'"),
        ("POST /nodes/n1/storage/local/download-url?content=iso&filename=a.iso&url=http://a/", "FetchVolume",
         AlreadyExists("volume local:iso/a.iso already exists"), "refusing to override existing file"),
    ],
)  # fmt: skip
async def test_errors_start_with_what_clients_match(client, agent, route, rpc, error, start):
    agent.replies[rpc] = error
    status, reason, body = await client.ask(*route.split(), headers=BY_TOKEN)
    assert status == 500 and reason.startswith(start) and body["message"].startswith(start)


async def test_numbers_that_go_clients_decode_as_strings(client):
    rows = (await client.ask("GET", "/nodes/n1/network", headers=BY_TOKEN))[2]["data"]
    assert {type(row[key]) for row in rows for key in ("mtu", "vlan-id", "netmask6") if key in row} == {str}
    assert (await client.ask("GET", "/cluster/firewall/rules/0", headers=BY_TOKEN))[2]["data"]["pos"] == "0"
    assert (await client.ask("GET", "/cluster/firewall/rules", headers=BY_TOKEN))[2]["data"][0]["pos"] == 0


async def test_a_user_accepts_only_the_keys_that_clients_send_unasked(client):
    for keys, status in (("", 200), ("x", 200), ("JBSWY3DP", 400)):
        assert (await client.ask("PUT", "/access/users/a@pve", data={"keys": keys}, headers=BY_TOKEN))[0] == status


@pytest.mark.parametrize(("name", "has_defaults"), [("Go-http-client/1.1", False), ("python-requests/2", True)])
async def test_only_go_clients_get_objects_without_defaults(client, agent, name, has_defaults):
    resource = {"sid": "vm:100", "max_restart": 1, "max_relocate": 1, "failback": True, "defaults": ["failback"]}
    agent.replies["ListHaResources"] = ha_pb2.ListHaResourcesResponse(resources=[resource])
    agent.replies["ListMappings"] = device_pb2.ListMappingsResponse(mappings=[{"id": "gpu", "mdev": True}])
    headers = {**BY_TOKEN, "User-Agent": name}
    shown = (await client.ask("GET", "/cluster/ha/resources/vm:100", headers=headers))[2]["data"]
    assert ("failback" in shown, shown["max_restart"]) == (has_defaults, 1)
    change = {"digest": shown["digest"], "delete": "max_restart"}
    assert (await client.ask("PUT", "/cluster/ha/resources/vm:100", data=change, headers=headers))[0] == 200
    assert agent.requests("UpdateHaResource")[0].resource.defaults == ["max_restart"]
    shown = (await client.ask("GET", "/cluster/mapping/pci/gpu", headers=headers))[2]["data"]
    assert ("description" in shown, shown["mdev"]) == (has_defaults, 1)
