"""The server over real HTTP with a fake agent: authentication, error formats and resource limits."""

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from gateway import task_wait
from gateway.operation import Operation
from gateway.parameters import BODY_MAX_BYTES
from gateway.routes import OPERATIONS
from gateway.schema import schema_violation
from kvorum import errors
from kvorum.v1 import access_pb2, guest_pb2, ha_pb2, metrics_pb2, task_pb2

from support.gateway_agent import BY_TOKEN, COOKIE, CSRF, TICKET, TOKEN, UPID, FakeAgent, Front, front
from support.gateway_rights import prepare, sample

FORM = {"Content-Type": "application/x-www-form-urlencoded"}
NEAR = {"rule": "near", "type": "node-affinity", "resources": "vm:100"}


@pytest.fixture
def agent() -> FakeAgent:
    return FakeAgent()


@pytest.fixture
async def client(agent: FakeAgent, tmp_path: Path) -> AsyncIterator[Front]:
    async with front(agent, tmp_path) as one:
        yield one


# Authentication


@pytest.mark.parametrize("form", ["json", "extjs"])
@pytest.mark.parametrize(
    ("headers", "reason"),
    [
        ({}, "No ticket"),
        ({"Cookie": "PVEAuthCookie=forged"}, "permission denied - invalid PVE ticket"),
        ({"Authorization": "PVEAPIToken=root@pam!ci=wrong"}, "permission denied - invalid PVE ticket"),
    ],
)
@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("GET", "/version"),
        ("GET", "/nodes"),
        ("GET", "/nothing/here"),
        ("GET", "/cluster/resources?type=wrong"),
        ("GET", "/cluster/firewall/rules"),
    ],
)
async def test_unauthenticated_request_reveals_nothing(
    client: Front, agent: FakeAgent, headers: dict[str, str], reason: str, method: str, path: str, form: str
) -> None:
    assert (await client.ask(method, path, headers=headers, form=form))[:2] == (401, reason)
    assert agent.asked == []


@pytest.mark.parametrize("headers", [COOKIE, BY_TOKEN, {"Authorization": f"PVEAuthCookie={TICKET}"}])
async def test_ticket_or_token_authenticates(client: Front, agent: FakeAgent, headers: dict[str, str]) -> None:
    status, _, body = await client.ask("GET", "/version/", headers=headers)
    assert (status, body["data"]["release"][0]) == (200, "9")
    assert agent.clients == {"127.0.0.1"}


@pytest.mark.parametrize("csrf", [{}, {"CSRFPreventionToken": ""}, {"CSRFPreventionToken": "forged"}])
async def test_cookie_without_csrf_token_cannot_write(client: Front, agent: FakeAgent, csrf: dict[str, str]) -> None:
    status, _, _ = await client.ask("POST", "/nodes/n1/qemu/100/status/stop", headers={**COOKIE, **csrf})
    assert status == 401
    assert agent.requests("StopGuest") == []


@pytest.mark.parametrize("headers", [{**COOKIE, "CSRFPreventionToken": CSRF}, BY_TOKEN])
async def test_api_token_or_cookie_with_csrf_token_can_write(
    client: Front, agent: FakeAgent, headers: dict[str, str]
) -> None:
    agent.replies["StopGuest"] = guest_pb2.StopGuestResponse(task=UPID)
    status, _, body = await client.ask("POST", "/nodes/n1/qemu/100/status/stop", headers=headers)
    assert (status, body) == (200, {"data": UPID})
    assert agent.requests("StopGuest") == [guest_pb2.StopGuestRequest(name="nodes/n1/vms/100")]
    assert [request.skip_capabilities for request in agent.requests("Verify")] == (
        [] if headers is BY_TOKEN else [True]
    )


async def test_a_wrong_token_cannot_write_or_send_a_large_body(client: Front, agent: FakeAgent) -> None:
    agent.replies["StopGuest"] = agent.replies["Verify"] = errors.Unauthenticated("invalid token")
    path = "/nodes/n1/qemu/100/status/stop"
    assert (await client.ask("POST", path, headers=BY_TOKEN))[0] == 401
    assert (await client.ask("POST", path, headers=BY_TOKEN, data={"unknown": "1"}))[0] == 401
    assert (await client.ask("POST", path + "?timeout=1", headers=BY_TOKEN, data={"x": "x" * 20_000}))[0] == 401
    assert len(agent.requests("StopGuest")) == 1


async def test_login_returns_ticket_and_csrf_token(client: Front, agent: FakeAgent) -> None:
    status, _, body = await client.ask("POST", "/access/ticket", data={"username": "root@pam", "password": "x"})
    assert (status, body["data"]["ticket"], body["data"]["CSRFPreventionToken"]) == (200, TICKET, CSRF)
    agent.replies["Login"] = errors.Unauthenticated("authentication failure")
    found = await client.ask("POST", "/access/ticket", data={"username": "root@pam", "password": "y"})
    assert found[:2] == (401, "authentication failure")


async def test_authentication_failure_is_delayed(
    agent: FakeAgent, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    waited = []

    async def wait(seconds: float) -> None:
        waited.append(seconds)

    async with front(agent, tmp_path) as client:
        monkeypatch.setattr("gateway.server.asyncio.sleep", wait)
        await client.ask("GET", "/version")
        await client.ask("GET", "/version", headers=COOKIE)
        await client.ask("GET", "/nothing", headers=COOKIE)
    assert waited == [0.0]


# Error format


@pytest.mark.parametrize(
    ("method", "path", "options", "status", "reason"),
    [
        ("GET", "/nothing", {}, 501, "Method 'GET /nothing' not implemented"),
        ("PUT", "/version", {}, 501, "Method 'PUT /version' not implemented"),
        ("PATCH", "/version", {}, 501, "Method 'PATCH /version' not implemented"),
        ("GET", "/cluster/resources?type=x", {}, 400, "Parameter verification failed."),
        ("GET", "/nodes/n1/qemu/99/config", {}, 400, "Parameter verification failed."),
        ("GET", "/nodes/n2/qemu/100/config", {}, 500,
         "Configuration file 'nodes/n2/qemu-server/100.conf' does not exist"),
        ("GET", "/nodes/n1/lxc/100/config", {}, 500, "Configuration file 'nodes/n1/lxc/100.conf' does not exist"),
        ("GET", "/version", {"data": b"a=1", "headers": FORM}, 501, "Unexpected content for method 'GET'"),
        ("DELETE", "/nodes/n1/qemu/100", {"data": b"a=1", "headers": FORM}, 501,
         "Unexpected content for method 'DELETE'"),
        ("POST", "/nodes/n1/qemu/100/status/start", {"data": b"<a/>", "headers": {"Content-Type": "text/xml"}}, 501,
         "Unexpected content type 'text/xml'"),
    ],
)  # fmt: skip
async def test_status_line_describes_error(
    client: Front, method: str, path: str, options: dict[str, Any], status: int, reason: str
) -> None:
    headers = {**BY_TOKEN, **options.pop("headers", {})}
    found = await client.ask(method, path, headers=headers, **options)
    assert found[:2] == (status, reason)
    assert found[2]["data"] is None
    assert found[2]["message"].startswith(reason)


async def test_agent_error_message_is_preserved(client: Front, agent: FakeAgent) -> None:
    agent.replies["GetGuest"] = errors.PermissionDenied("Permission check failed (/vms/100, VM.Audit)")
    found = await client.ask("GET", "/nodes/n1/qemu/100/config", headers=BY_TOKEN)
    assert found[:2] == (403, "Permission check failed (/vms/100, VM.Audit)")
    agent.replies["UpdateGuest"] = errors.NotFound("there is no storage 'far'")
    found = await client.ask("PUT", "/nodes/n1/qemu/100/config", data={"scsi0": "far:1"}, headers=BY_TOKEN)
    assert found[:2] == (500, "there is no storage 'far' (does not exist)")


async def test_unreachable_agent_returns_595(tmp_path: Path) -> None:
    agent = FakeAgent()
    async with front(agent, tmp_path) as client:
        (tmp_path / "front.sock").unlink()
        status, reason, _ = await client.ask("GET", "/nodes", headers=BY_TOKEN)
    assert status == 595 and reason


async def test_unexpected_error_leaks_no_details(client: Front, monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(*_: object, **__: object) -> None:
        raise ValueError("inside")

    monkeypatch.setattr("gateway.agent.Agent.ask", fail)
    status, reason, body = await client.ask("GET", "/nodes", headers=BY_TOKEN)
    assert (status, "inside" in json.dumps(body) + reason) == (500, False)


# Resource limits


@pytest.mark.parametrize(
    ("head", "status"),
    [
        (f"POST /api2/json/nodes/n1/qemu HTTP/1.1\r\nHost: x\r\nContent-Length: {BODY_MAX_BYTES + 1}\r\n", 501),
        ("POST /api2/json/nodes/n1/qemu HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n", 501),
        ("POST /api2/json/nodes/n1/qemu HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\nContent-Encoding: gzip\r\n", 501),
        ("POST /api2/json/nodes/n1/qemu HTTP/1.1\r\nHost: x\r\nContent-Length: -3\r\n", 400),
        ("POST /api2/json/access/ticket HTTP/1.1\r\nHost: x\r\nContent-Length: 20000\r\n", 501),
        ("GET /api2/json/" + "a" * 10_000 + " HTTP/1.1\r\nHost: x\r\n", 400),
        ("GET /api2/json/version HTTP/1.1\r\nHost: x\r\nX: " + "a" * 10_000 + "\r\n", 400),
        ("GARBAGE\r\n", 400),
    ],
)
async def test_oversized_request_is_rejected_before_reading(client: Front, head: str, status: int) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", client.port)
    writer.write(f"{head}Authorization: PVEAPIToken=root@pam!ci=secret\r\n\r\n".encode())
    line = await asyncio.wait_for(reader.readline(), 5)
    assert int(line.split()[1]) == status
    writer.close()


async def test_malformed_http_does_not_reveal_server_stack(client: Front) -> None:
    for text in (
        b"\x00" * 40 + b"\r\n\r\n",
        b"GET / HTTP/1.1\r\nX\x00: y\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    ):
        reader, writer = await asyncio.open_connection("127.0.0.1", client.port)
        writer.write(text)
        output = (await asyncio.wait_for(reader.readuntil(b"}"), 5)).decode()
        writer.close()
        assert output.startswith("HTTP/1.") and " 400 " in output and "Server: Kvorum" in output, output
        assert '"data":null' in output and "aiohttp" not in output and "Python" not in output


async def test_long_unknown_path_returns_501(client: Front) -> None:
    status, reason, _ = await client.ask("GET", "/" + "a" * 3000, headers=BY_TOKEN)
    assert status == 501 and reason.endswith("not implemented")


async def test_unauthenticated_body_is_not_awaited(client: Front) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", client.port)
    writer.write(b"POST /api2/json/nodes/n1/qemu HTTP/1.1\r\nHost: x\r\nContent-Length: 500000\r\n\r\n")
    assert b"401" in await asyncio.wait_for(reader.readline(), 5)
    writer.close()


async def test_path_outside_api_returns_404(client: Front) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", client.port)
    writer.write(b"GET /etc/passwd HTTP/1.1\r\nHost: x\r\n\r\n")
    assert b"404" in await asyncio.wait_for(reader.readline(), 5)
    writer.close()


# Each operation


def name(one: Operation) -> str:
    return f"{one.method} {one.path}"


async def test_each_response_matches_its_schema(client: Front, agent: FakeAgent) -> None:
    prepare(agent)
    wrong = []
    for one in OPERATIONS:
        if one.method != "GET" or one.returns_file or one.talk:
            continue
        path, query = sample(one)
        if "/notifications/" in path:
            path = one.path.replace("{name}", "post")
        status, reason, body = await client.ask("GET", path, params=query, headers=BY_TOKEN)
        output = schema_violation(body["data"], one.result) if status == 200 else f"{status} {reason}"
        if output:
            wrong.append(f"{name(one)}: {output}")
    assert wrong == []


async def test_create_forwards_settings_in_config_file_format(client: Front, agent: FakeAgent) -> None:
    agent.replies["CreateGuest"] = guest_pb2.CreateGuestResponse(task=UPID)
    form = {
        "vmid": "101",
        "cores": "2",
        "onboot": "yes",
        "net0": "name=eth0",
        "storage": "local",
        "ostemplate": "t",
        "start": "1",
    }
    status, _, body = await client.ask("POST", "/nodes/n1/lxc", data=form, headers=BY_TOKEN)
    assert (status, body["data"]) == (200, UPID)
    (request,) = agent.requests("CreateGuest")
    assert dict(request.config) == {"cores": "2", "onboot": "1", "net0": "name=eth0", "rootfs": "local:4"}
    assert (request.vmid, request.node, request.template, request.start) == (101, "nodes/n1", "t", True)
    for name in ("pool", "password"):
        assert (await client.ask("POST", "/nodes/n1/lxc", data=form | {name: "value"}, headers=BY_TOKEN))[0] == 200
        request = agent.requests("CreateGuest")[-1]
        assert getattr(request, name) == "value" and name not in request.config
    agent.replies["CreateGuest"] = errors.AlreadyExists("guest id 101 is taken")
    _, reason, _ = await client.ask("POST", "/nodes/n1/lxc", data=form, headers=BY_TOKEN)
    assert "already exists" in reason


async def test_env_may_be_separated_with_nul(client: Front, agent: FakeAgent) -> None:
    form = {"vmid": "123", "ostemplate": "local:vztmpl/a.tar", "env": "A=1\0B=x y"}
    await client.ask("POST", "/nodes/n1/lxc", data=form, headers=BY_TOKEN)
    assert agent.requests("CreateGuest")[0].config["env"] == "A=1 'B=x y'"


async def test_update_requires_matching_digest(client: Front, agent: FakeAgent) -> None:
    _, _, body = await client.ask("GET", "/nodes/n1/qemu/100/config", headers=BY_TOKEN)
    form = {"digest": body["data"]["digest"], "memory": "1024", "delete": "onboot,net7"}
    status, _, body = await client.ask("PUT", "/nodes/n1/qemu/100/config", data=form, headers=BY_TOKEN)
    assert (status, body) == (200, {"data": None})
    (request,) = agent.requests("UpdateGuest")
    assert (request.expected_version, dict(request.config), list(request.delete_keys)) == (
        7,
        {"memory": "1024"},
        ["onboot", "net7"],
    )
    agent.replies["UpdateGuest"] = errors.StaleVersion("it has changed")
    for digest in ("0", "f" * 40):
        found = await client.ask("PUT", "/nodes/n1/qemu/100/config", data=form | {"digest": digest}, headers=BY_TOKEN)
        assert found[:2] == (500, "checksum mismatch (file change by other user?)")
        assert agent.requests("UpdateGuest")[-1].expected_version == 2**63 - 1


@pytest.mark.parametrize(
    ("method", "path", "form", "status"),
    [
        ("POST", "/cluster/ha/rules", {**NEAR, "nodes": "n1:\u00b2"}, 400),
        ("POST", "/cluster/ha/rules", {**NEAR, "nodes": "n1:" + "9" * 5000}, 400),
        ("POST", "/nodes/n1/qemu/100/status/shutdown", {"timeout": "9" * 18}, 400),
        ("POST", "/nodes/n1/qemu/100/migrate", {"target": "n2", "bwlimit": "1e29"}, 400),
        ("PUT", "/access/users/a@pve", {"keys": "JBSWY3DP"}, 400),
    ],
)  # fmt: skip
async def test_invalid_or_unsupported_values_are_rejected_cleanly(
    client: Front, agent: FakeAgent, method: str, path: str, form: dict[str, str], status: int
) -> None:
    assert (await client.ask(method, path, data=form, headers=BY_TOKEN))[0] == status
    assert not [method for method, _ in agent.asked if method.startswith(("Add", "Update", "Shutdown", "Migrate"))]


async def test_soft_affinity_rule_stays_soft_on_update(client: Front, agent: FakeAgent) -> None:
    spec = ha_pb2.HaRule(id="apart", kind="resource-affinity", resources=["vm:100", "vm:101"], affinity="negative")
    agent.replies["ListHaRules"] = ha_pb2.ListHaRulesResponse(rules=[spec])
    form = {"type": "resource-affinity", "resources": "vm:100,vm:101", "affinity": "negative", "comment": "new"}
    assert (await client.ask("PUT", "/cluster/ha/rules/apart", data=form, headers=BY_TOKEN))[0] == 200
    (request,) = agent.requests("ReplaceHaRule")
    assert (request.rule.comment, request.rule.strict) == ("new", False)
    assert (await client.ask("POST", "/cluster/ha/rules", data=form | {"rule": "more"}, headers=BY_TOKEN))[0] == 200
    (request,) = agent.requests("AddHaRule")
    assert request.rule.strict


async def test_acl_user_token_and_pool_changes_reach_agent(client: Front, agent: FakeAgent) -> None:
    form = {"path": "/vms/100", "roles": "PVEAuditor", "users": "a@pve,b@pve", "groups": "ops", "tokens": "a@pve!x"}
    assert (await client.ask("PUT", "/access/acl", data=form, headers=BY_TOKEN))[0] == 200
    (request,) = agent.requests("UpdateAcl")
    assert list(request.subjects) == ["a@pve", "b@pve", "a@pve!x", "@ops"]
    assert (request.path, list(request.roles), request.propagate, request.delete) == (
        "/vms/100",
        ["PVEAuditor"],
        True,
        False,
    )
    assert (await client.ask("PUT", "/access/acl", data={"path": "/", "roles": "x"}, headers=BY_TOKEN))[0] == 400
    form = {"enable": "0", "groups": "ops", "append": "1"}
    assert (await client.ask("PUT", "/access/users/a@pve", data=form, headers=BY_TOKEN))[0] == 200
    (user,) = agent.requests("UpdateUser")
    assert (user.user, user.enabled, user.HasField("comment"), user.add_groups, user.set_groups) == (
        "a@pve", False, False, True, False,
    )  # fmt: skip
    agent.replies["CreateToken"] = access_pb2.CreateTokenResponse(
        token=access_pb2.Token(token="a@pve!ci", privilege_separation=True), secret="s"
    )
    _, _, body = await client.ask("POST", "/access/users/a@pve/token/ci", headers=BY_TOKEN)
    assert (body["data"]["full-tokenid"], body["data"]["value"]) == ("a@pve!ci", "s")
    form = {"vms": "100,101", "storage": "local", "delete": "1"}
    assert (await client.ask("PUT", "/pools/shop", data=form, headers=BY_TOKEN))[0] == 200
    (pool,) = agent.requests("UpdatePool")
    assert (pool.pool, list(pool.vmids), list(pool.storages), pool.delete) == ("shop", [100, 101], ["local"], True)


async def test_a_second_factor_takes_a_second_call(client: Front, agent: FakeAgent) -> None:
    agent.replies["Login"] = access_pb2.LoginResponse(user="a@pve", ticket="challenge", second_factors=["totp"])
    _, _, body = await client.ask("POST", "/access/ticket", data={"username": "a@pve", "password": "x"})
    assert body["data"] == {"username": "a@pve", "ticket": "challenge", "CSRFPreventionToken": "", "NeedTFA": 1}
    form = {"username": "a@pve", "password": "totp:123456", "tfa-challenge": "challenge"}
    await client.ask("POST", "/access/ticket", data=form)
    assert (agent.requests("Login")[-1].challenge, agent.requests("Login")[-1].password) == ("challenge", "totp:123456")


async def test_index_lists_child_paths(client: Front) -> None:
    _, _, body = await client.ask("GET", "/", headers=BY_TOKEN)
    assert {"subdir": "nodes"} in body["data"] and {"subdir": "version"} in body["data"]
    _, _, body = await client.ask("GET", "/nodes/n1", headers=BY_TOKEN)
    assert {"name": "qemu"} in body["data"]


async def test_openapi_document_is_public(client: Front) -> None:
    async with client._session.get(f"http://127.0.0.1:{client.port}/openapi.json") as response:
        described = await response.json(content_type=None)
    assert described["openapi"] == "3.1.0"
    for path, content_type in (("/events", "text/event-stream"), ("/metrics", "text/plain")):
        assert content_type in described["paths"][path]["get"]["responses"]["200"]["content"]
    assert {one["name"] for one in described["paths"]["/events"]["get"]["parameters"]} == {
        *("types", "after", "Last-Event-ID")
    }


async def test_unreachable_acme_server_is_not_reported_as_node_failure(client: Front, agent: FakeAgent) -> None:
    agent.replies["GetAcmeDirectory"] = errors.Unreachable("ca.example does not answer", details={"field": "directory"})
    status, _, body = await client.ask("GET", "/cluster/acme/tos", headers=BY_TOKEN)
    assert (status, body["errors"]) == (400, {"directory": "ca.example does not answer"})
    agent.replies["GetAcmeDirectory"] = errors.Unreachable("the agent does not answer")
    assert (await client.ask("GET", "/cluster/acme/tos", headers=BY_TOKEN))[0] == 595


# Extensions


async def test_wait_parameter_waits_for_task(client: Front, agent: FakeAgent) -> None:
    agent.replies["StopGuest"] = guest_pb2.StopGuestResponse(task=UPID)
    failed = task_pb2.Task(upid=UPID, state=task_pb2.TASK_STATE_FAILED, exit_status="no disk")
    agent.replies["WaitTask"] = task_pb2.WaitTaskResponse(task=failed)
    path = "/nodes/n1/qemu/100/status/stop"
    status, _, body = await client.ask("POST", f"{path}?wait=5", headers=BY_TOKEN)
    assert (status, body) == (200, {"data": UPID, "task": {"status": "stopped", "exitstatus": "no disk"}})
    agent.replies["WaitTask"] = errors.Timeout("still runs")
    _, _, body = await client.ask("POST", path, data={"wait": "1"}, headers=BY_TOKEN)
    assert body == {"data": UPID, "task": {"status": "running"}}
    assert [request.timeout_seconds for request in agent.requests("WaitTask")] == [5, 1]
    assert (await client.ask("POST", f"{path}?wait=3601", headers=BY_TOKEN))[0] == 400
    # `wait` must not be mistaken for a guest setting.
    agent.replies["UpdateGuest"] = guest_pb2.UpdateGuestResponse(task=UPID)
    await client.ask("POST", "/nodes/n1/qemu/100/config", data={"cores": "1", "wait": "1"}, headers=BY_TOKEN)
    assert dict(agent.requests("UpdateGuest")[-1].config) == {"cores": "1"}


async def test_request_id_and_idempotency_key_reach_agent(client: Front, agent: FakeAgent) -> None:
    url = f"http://127.0.0.1:{client.port}/api2/json/nodes/n1/qemu/100/status/stop"
    headers = {**BY_TOKEN, "Idempotency-Key": "once", "X-Request-Id": "abc-1"}
    async with client._session.post(url, headers=headers) as response:
        assert response.headers["X-Request-Id"] == "abc-1"
    assert agent.metadata["kvorum-request-id"] == "abc-1" and agent.metadata["kvorum-idempotency-key"] == "once"
    async with client._session.post(url, headers={**BY_TOKEN, "X-Request-Id": "a b"}) as response:
        assert len(response.headers["X-Request-Id"]) == 16


async def test_wait_returns_upid_despite_errors(client: Front, agent: FakeAgent) -> None:
    path = "/nodes/n1/qemu/100/status/stop?wait=5"
    agent.replies["StopGuest"] = guest_pb2.StopGuestResponse(task=UPID)
    ended = task_pb2.WaitTaskResponse(task=task_pb2.Task(state=task_pb2.TASK_STATE_OK, exit_status="OK"))
    answers = [errors.Unreachable("the agent restarts"), ended]
    agent.replies["WaitTask"] = lambda _request: answers.pop(0)
    status, _, body = await client.ask("POST", path, headers=BY_TOKEN)
    assert (status, body["data"], body["task"]["status"]) == (200, UPID, "stopped")
    agent.replies["WaitTask"] = errors.NotFound("there is no such task")
    status, _, body = await client.ask("POST", path, headers=BY_TOKEN)
    assert (status, body["data"]) == (200, UPID)


async def test_wait_stops_when_client_disconnects(
    client: Front, agent: FakeAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    ended, waited = asyncio.Event(), task_wait.wait_for_task

    async def watched(*arguments: Any) -> Any:
        try:
            return await waited(*arguments)
        finally:
            ended.set()

    monkeypatch.setattr(task_wait, "wait_for_task", watched)
    monkeypatch.setattr(task_wait, "RETRY_S", 0.05)
    agent.replies["StopGuest"] = guest_pb2.StopGuestResponse(task=UPID)
    agent.replies["WaitTask"] = errors.Timeout("it still runs")
    asking = asyncio.create_task(client.ask("POST", "/nodes/n1/qemu/100/status/stop?wait=3600", headers=BY_TOKEN))
    while not agent.requests("WaitTask"):
        await asyncio.sleep(0.01)
    asking.cancel()
    async with asyncio.timeout(20):
        await ended.wait()


async def test_event_stream_rejects_bad_token_before_queueing(client: Front) -> None:
    url = f"http://127.0.0.1:{client.port}/events"
    async with client._session.get(url, headers={"Authorization": "Bearer root@pam!ci=wrong"}) as response:
        assert response.status == 401


async def test_metrics_accept_bearer_token(client: Front, agent: FakeAgent) -> None:
    agent.replies["GetMetrics"] = metrics_pb2.GetMetricsResponse(
        content_type="text/plain; version=0.0.4", text="up 1\n"
    )
    url = f"http://127.0.0.1:{client.port}/metrics"
    async with client._session.get(url, headers={"Authorization": f"Bearer {TOKEN}"}) as response:
        assert (response.headers["Content-Type"], await response.text()) == ("text/plain; version=0.0.4", "up 1\n")
    for refused in ({}, {"Authorization": "Bearer root@pam!ci=wrong"}):
        async with client._session.get(url, headers=refused) as response:
            assert response.status == 401


async def test_graph_omits_missing_values(client: Front, agent: FakeAgent) -> None:
    from support.gateway_answers import ANSWERS

    agent.replies |= ANSWERS
    _, _, body = await client.ask("GET", "/nodes/n1/rrddata?timeframe=day&cf=MAX", headers=BY_TOKEN)
    assert body["data"] == [{"time": 60, "cpu": 0.5}, {"time": 120, "cpu": 0.5, "netin": 7.0}]
    (request,) = agent.requests("GetNodeGraph")
    assert (request.timeframe, request.maximum) == (metrics_pb2.TIMEFRAME_DAY, True)


async def test_notification_secret_is_sent_separately_from_options(client: Front, agent: FakeAgent) -> None:
    form = {"name": "phone", "server": "https://x", "token": "hush", "disable": "0"}
    path = "/cluster/notifications/endpoints/gotify"
    assert (await client.ask("POST", path, data=form, headers=BY_TOKEN))[0] == 200
    (request,) = agent.requests("CreateNotificationEntry")
    assert {one.key: list(one.values) for one in request.entry.options} == {"server": ["https://x"], "disable": ["0"]}
    assert [(one.key, list(one.values)) for one in request.secrets] == [("token", ["hush"])]


async def test_realm_password_is_sent_separately_from_options(client: Front, agent: FakeAgent) -> None:
    body = {"type": "ldap", "realm": "corp", "server1": "a", "port": 636, "verify": "yes", "password": "hunter22"}
    status, _, _ = await client.ask("POST", "/access/domains", headers=BY_TOKEN, data=body)
    assert status == 200
    (request,) = agent.requests("CreateRealm")
    assert dict(request.options) == {"server1": "a", "port": "636", "verify": "1"}
    assert (request.type, request.secret, request.check_connection) == ("ldap", "hunter22", False)
