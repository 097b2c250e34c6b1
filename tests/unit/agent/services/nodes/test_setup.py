"""A node that is in no cluster, through its real gateway socket and a real gateway with TLS."""

import asyncio
import datetime
import hashlib
import re
import ssl
from contextlib import AsyncExitStack, asynccontextmanager

import aiohttp
import grpc
import msgspec
import pytest

from agent.access.authn import throttle
from agent.access.realms import builtin
from agent.app import Agent
from agent.host.paths import Paths
from agent.membership import address, join
from agent.rpc import gateway_socket
from agent.rpc.server import Listener
from agent.services.access import access
from agent.services.nodes import cluster, setup
from agent.services.nodes.setup import usable_addresses
from gateway import peer_login, static_files, tls
from gateway.agent import AgentChannel
from gateway.routes import OPERATIONS, ROUTER
from gateway.server import Gateway
from ha.keeper import processes
from kvorum import errors
from kvorum.node import Pki, save_identity
from kvorum.rpc import from_rpc_error
from kvorum.v1 import access_pb2, cluster_pb2
from kvorum.v1.access_pb2_grpc import AccessServiceStub

from support.gateway_rights import name, sample
from support.protos import METHODS, REQUESTS, SERVICES

PASSWORD = "correct horse"


@pytest.fixture(autouse=True)
def host(monkeypatch):
    """A host without guests, whose PAM accepts PASSWORD for every user."""
    monkeypatch.setattr(builtin, "_ask_pam", lambda _name, password, _service: password == PASSWORD)
    monkeypatch.setattr(processes, "running_guests", list)
    monkeypatch.setattr(gateway_socket, "RETRY_S", 0.02)
    monkeypatch.setattr(tls, "POLL_INTERVAL_S", 0.02)
    monkeypatch.setattr(tls, "RETRY_S", 0.02)
    monkeypatch.setattr(join, "TOKEN_RETRY_S", 0.01)


class Browser:
    def __init__(self, session, address, port):
        self.session, self.address, self.port, self.headers = session, address, port, {}

    async def ask(self, method, path, parameters=None, prefix="/api2/json"):
        sent = {"data" if method in ("POST", "PUT") else "params": parameters}
        url = f"https://{self.address}:{self.port}{prefix}{path}"
        async with self.session.request(method, url, headers=self.headers, **sent) as response:
            return response.status, await response.json()

    async def log_in(self, user="root@pam", password=PASSWORD):
        status, body = await self.ask("POST", "/access/ticket", {"username": user, "password": password})
        if login := body["data"]:
            ticket, csrf = login["ticket"], login["CSRFPreventionToken"]
            self.headers = {"Cookie": f"PVEAuthCookie={ticket}", "CSRFPreventionToken": csrf}
        return status, body

    async def state(self):
        return (await self.ask("GET", "/cluster/config/setup"))[1]["data"]

    async def served(self):
        pem = await asyncio.to_thread(ssl.get_server_certificate, (self.address, self.port))
        return hashlib.sha256(ssl.PEM_cert_to_DER_cert(pem)).digest().hex(":").upper()

    async def until_served(self, fingerprint):
        async with asyncio.timeout(20):
            while await self.served() != fingerprint:
                await asyncio.sleep(0.02)


@asynccontextmanager
async def gateway(paths, address):
    link, context = AgentChannel(f"unix:{paths.front_socket}"), tls.make_context()
    loaded = await asyncio.wait_for(tls.wait_for_certificate(context, paths.gateway_pem), 20)
    watching = asyncio.create_task(tls.watch_certificate(context, paths.gateway_pem, loaded))
    server = Gateway(link, ROUTER, OPERATIONS, refusal_delay_s=0.0).server()
    listener = await asyncio.get_running_loop().create_server(server, address, 0, ssl=context)
    try:
        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=False)) as session:
            yield Browser(session, address, listener.sockets[0].getsockname()[1])
    finally:
        watching.cancel()
        listener.close()
        await server.shutdown(0.05)
        await link.close()


@pytest.fixture
async def fresh(world):
    """Return a function that starts a node and its gateway."""
    async with AsyncExitStack() as stack:

        async def start(address=""):
            node = await world.node()
            return node, await stack.enter_async_context(gateway(node.paths, address or node.address))

        yield start


async def not_guarded(_self, _request, _context):
    raise errors.Refused("the call reached its service")


@pytest.fixture
async def complete(tmp_path):
    """The paths of an agent in no cluster that has every service. Those that must not be reached are empty."""
    names = ("identity", "socket", "clusterfs_socket", "tasks", "keeper", "mount", "log")
    paths = Paths(pki=Pki(tmp_path / "pki"), **{one: tmp_path / one for one in names})
    agent = Agent(paths=paths, name=lambda: "n1", modules=[access, cluster, setup])
    for service, module in SERVICES.items():
        if service.full_name not in agent.services.names:
            empty = type(service.name, (), {method.name: not_guarded for method in service.methods})
            getattr(module, f"add_{service.name}Servicer_to_server")(empty(), agent.services)
    await agent.start()
    yield paths
    await agent.stop()


async def found(node):
    await node.cluster.BootstrapCluster(cluster_pb2.BootstrapClusterRequest(cluster_name="test", address=node.address))
    return (await node.cluster.CreateJoinToken(cluster_pb2.CreateJoinTokenRequest())).token


async def outcomes(channel, authorization, service=""):
    """Call every RPC, or those of one service, and return its error or None by name."""
    found = {}
    for path, method in METHODS.items():
        if service not in path:
            continue
        metadata = [("authorization", authorization)] if authorization else []
        call = channel.stream_stream(path)(iter([REQUESTS[path]().SerializeToString()]), metadata=metadata, timeout=20)
        try:
            await call.read()
            await call.read()
            found[method.name] = None
        except grpc.aio.AioRpcError as error:
            found[method.name] = from_rpc_error(error)
    return found


async def test_only_root_may_call_rpcs_and_only_those_of_the_set_up(complete):
    async with grpc.aio.insecure_channel(f"unix:{complete.front_socket}") as channel:
        login = await AccessServiceStub(channel).Login(access_pb2.LoginRequest(user="root", password=PASSWORD))
        assert (login.user, login.cluster_name) == ("root@pam", "")
        anonymous, root = await outcomes(channel, ""), await outcomes(channel, f"PVEAuthCookie={login.ticket}")
        for credential in (f"PVEAuthCookie={login.ticket.replace('root@', 'alice@')}", "PVEAPIToken=root@pam!ci=x"):
            refusals = await outcomes(channel, credential, ".ClusterService/")
            assert {type(one) for one in refusals.values()} == {errors.Unauthenticated}

    def reached(found):
        return {name: error for name, error in found.items() if str(error) != "this node is not in a cluster"}

    public = {"ListRealms", "GetSetupState"}
    for_root = {"Verify", "GetSetupHost", "GetClusterStatus"}
    assert (
        set(reached(root))
        == set(reached(anonymous))
        == {"Login", "BootstrapCluster", "JoinCluster"} | public | for_root
    )
    assert {name for name, error in root.items() if error is None} == public | for_root
    assert {name for name, error in reached(anonymous).items() if type(error) is not errors.Unauthenticated} == public


async def test_a_stream_is_refused_only_after_its_first_request(complete):
    """An earlier refusal can race with the client's write, and grpc.aio then reports an internal error."""
    async with grpc.aio.insecure_channel(f"unix:{complete.front_socket}") as channel:
        calls = [channel.stream_stream(path)(timeout=20) for path, method in METHODS.items() if method.client_streaming]
        await asyncio.sleep(0.2)
        assert calls and not any(call.done() for call in calls)
        for call in calls:
            await call.write(b"")
            assert await call.details() == "this node is not in a cluster"


@pytest.mark.soak
async def test_routes_reveal_nothing_before_roots_login_and_change_nothing_after_it(complete):
    async def answers():
        found = {name(one): await browser.ask(one.method, *sample(one)) for one in OPERATIONS}
        return found | {path: await browser.ask("GET", path, prefix="") for path in ("/events", "/metrics")}

    async with gateway(complete, "127.0.0.1") as browser:
        status, body = await browser.log_in("alice@pam")
        assert (status, body["data"]) == (401, None)
        assert "only root@pam can log in" in body["message"]
        anonymous = await answers()
        assert (await browser.log_in())[0] == 200
        root = await answers()
    public = {"GET /access/ticket", "GET /access/domains", "GET /cluster/config/setup"}
    assert {route for route, (status, _) in anonymous.items() if status == 200} == public
    for route, (status, body) in anonymous.items():
        assert status in (200, 401) or re.match("this (node is not in a cluster|is a websocket)", body["message"]), (
            route
        )
    constant = {name(one) for one in OPERATIONS if one.is_local}
    about_this_node = {
        f"GET /cluster/{path}" for path in ("status", "config/nodes", "config/links", "config/setup/host")
    }
    assert {route for route, (status, _) in root.items() if status == 200} - constant - public == about_this_node
    unclear = {
        route: body
        for route, (status, body) in root.items()
        if status not in (200, 400, 501) and "not in a cluster" not in body["message"]
    }
    assert unclear == {}
    assert not complete.identity.exists()


async def test_wrong_passwords_are_throttled(fresh):
    node, browser = await fresh()
    node.agent.access.register.now = lambda: 1000.0
    for _ in range(throttle.FREE_BY_ADDRESS + 1):
        assert (await browser.log_in(password="wrong"))[1]["message"] == "authentication failure\n"
    assert (await browser.log_in())[1]["message"] == "too many failed logins\n"


async def test_creating_a_cluster_replaces_the_certificate_and_the_login_until_the_node_leaves(fresh):
    node, browser = await fresh()
    before = await browser.state()
    assert before == {"needed": 1, "fingerprint": await browser.served()}
    await browser.log_in()
    for_setup = dict(browser.headers)
    assert (await browser.log_in(password=for_setup["Cookie"].partition("=")[2]))[0] == 200
    [row] = (await browser.ask("GET", "/cluster/status"))[1]["data"]
    assert (row["type"], row["name"], row["nodeid"]) == ("node", "n1", 0)
    assert (await browser.ask("GET", "/cluster/config/join"))[0] == 424
    request = {"clustername": "home", "link0": f"address={node.address}", "votes": "1"}
    browser.headers["CSRFPreventionToken"] = "00000000:x"
    assert (await browser.ask("POST", "/cluster/config", request))[0] == 401
    browser.headers = for_setup
    assert await browser.ask("POST", "/cluster/config", request) == (200, {"data": None})

    after = await browser.state()
    assert (after["needed"], node.agent.identity.address) == (0, node.address)
    assert after["fingerprint"] != before["fingerprint"]
    await browser.until_served(after["fingerprint"])
    assert (await browser.ask("GET", "/version"))[0] == 401
    assert (await browser.log_in())[1]["data"]["clustername"] == "home"
    assert "already in cluster home" in (await browser.ask("POST", "/cluster/config", request))[1]["message"]

    await node.cluster.LeaveCluster(cluster_pb2.LeaveClusterRequest())
    await browser.until_served(before["fingerprint"])
    assert (await browser.state())["needed"] == 1
    for headers in (browser.headers, for_setup):
        browser.headers = headers
        assert (await browser.ask("GET", "/cluster/config/setup/host"))[0] == 401


@pytest.mark.parametrize("event", ["new address", "restart"])
async def test_member_stays_out_of_the_set_up_while_its_cluster_port_closes(fresh, monkeypatch, event):
    monkeypatch.setattr(address, "FOLLOW_S", 0.02)
    node, browser = await fresh()
    await found(node)
    before, close, seen = await browser.state(), Listener.close, asyncio.Queue()

    async def close_slowly(listener):
        # Calls in progress get a second to finish.
        await asyncio.sleep(0.06)
        seen.put_nowait(node.agent.core.needs_setup)
        await close(listener)

    with monkeypatch.context() as patch:
        patch.setattr(Listener, "close", close_slowly)
        if event == "restart":
            await node.restart_agent()
        else:
            save_identity(msgspec.structs.replace(node.agent.identity, address="127.0.0.40"), node.paths.identity)
        assert not await asyncio.wait_for(seen.get(), 20)
    assert gateway_socket.served_fingerprint(node.paths) == before["fingerprint"]


async def test_agent_with_an_unreadable_identity_does_not_offer_the_set_up(world):
    node = await world.node()
    await found(node)
    node.paths.identity.write_text("")
    with pytest.raises(errors.ConfigError):
        await node.restart_agent()
    with pytest.raises(OSError):
        await asyncio.open_unix_connection(node.paths.front_socket)


async def test_start_page_is_not_served_on_a_connection_with_the_old_certificate(fresh, monkeypatch, tmp_path):
    (tmp_path / "index.html").write_text("page")
    monkeypatch.setattr(static_files, "ROOT", tmp_path)
    node, browser = await fresh()
    await browser.state()
    await found(node)
    await browser.until_served((await browser.state())["fingerprint"])
    async with browser.session.get(f"https://{browser.address}:{browser.port}/?a=b") as response:
        assert [(one.status, one.headers["Connection"]) for one in response.history] == [(307, "close")]
        assert (await response.text(), response.url.query_string) == ("page", "a=b")


async def test_bad_parameters_of_a_new_cluster_are_named(fresh):
    node, browser = await fresh()
    await browser.log_in()
    for parameter, value, problem in [
        ("clustername", "my cluster", "letters, digits"),
        ("link0", "192.0.2.1", "not an address of this node"),
        ("link0", "n1", "invalid IP address"),
        ("link3", "192.0.2.1", "not an address of this node"),
        ("link1", node.address, "another link has the address"),
        ("link0", f"{node.address},priority=5", "'priority' is not supported"),
        ("nodeid", "5", "not supported"),
        ("token-coefficient", "125", "not supported"),
        ("votes", "0", "minimum"),
    ]:
        request = {"clustername": "home", "link0": node.address, parameter: value}
        status, body = await browser.ask("POST", "/cluster/config", request)
        assert status == 400 and problem in body["errors"][parameter], body
    assert node.is_untouched()


async def test_failed_joins_name_the_parameter_and_keep_login_token_and_certificate(world, fresh, monkeypatch):
    first = await world.node()
    token = await found(first)
    node, browser = await fresh()
    before = await browser.state()
    await browser.log_in()
    good = {"hostname": first.target, "token": f" {token}\n", "link0": node.address}

    async def refusal(**changes):
        return (await browser.ask("POST", "/cluster/config/join", good | changes))[1]

    for parameter, value, problem in [
        ("token", token[:-1], "malformed"),
        ("token", re.sub(r"kv1\.\w+", "kv1.aaaaaaaa", token), "unknown join token"),
        ("token", "", "give a join token"),
        ("password", PASSWORD, "cannot be used with a token"),
        ("hostname", f"127.0.0.99:{world.port}", "cannot reach"),
        ("hostname", f"{first.address}:8006", "port of the web UI"),
        ("hostname", "a..b", "invalid address"),
        ("nodename", "n1", "in the cluster already"),
        ("link0", first.address, "already used by node n1"),
    ]:
        assert problem in (await refusal(**{parameter: value}))["errors"][parameter]
    now = node.agent.core.now
    node.agent.core.now = lambda: now() + datetime.timedelta(hours=2)
    assert re.search("has expired.*correct the node's clock", (await refusal())["errors"]["token"])
    node.agent.core.now = lambda: now().replace(year=1996)
    assert "clock is behind" in (await refusal())["message"]
    node.agent.core.now = now
    monkeypatch.setattr(processes, "running_guests", lambda: ["vm:100"])
    assert "vm:100" in (await refusal())["errors"]["force"]
    assert node.is_untouched()

    node.clusterfs.fail["ActivateReplica"] = errors.CommandFailed("cannot mount")
    assert "cannot mount" in (await refusal(force="1"))["message"]
    async with asyncio.timeout(20):
        while await browser.state() != before:
            await asyncio.sleep(0.02)
    token = (await first.cluster.CreateJoinToken(cluster_pb2.CreateJoinTokenRequest())).token
    assert await refusal(force="1", token=token, nodename="third", witness="1") == {"data": None}
    assert (node.agent.identity.name, node.agent.identity.witness) == ("third", True)


async def test_join_with_the_peers_password_and_fingerprint_as_in_proxmox_ve(fresh, monkeypatch):
    # A script joins right after it has created the cluster, before the gateway polls its certificate.
    monkeypatch.setattr(tls, "POLL_INTERVAL_S", 60)
    # The member's web UI is on a management network, where its agent does not listen.
    (first, peer), (node, browser) = await fresh("127.0.0.50"), await fresh()
    await found(first)
    monkeypatch.setattr(peer_login, "GATEWAY_PORT", peer.port)
    await peer.log_in()
    [member] = (await peer.ask("GET", "/cluster/config/join"))[1]["data"]["nodelist"]
    assert await peer.served() == member["pve_fp"]
    await browser.log_in()
    good = {"hostname": peer.address, "password": PASSWORD, "fingerprint": member["pve_fp"], "link0": node.address}
    for parameter, value, problem in [
        ("fingerprint", ":".join(["00"] * 32), "another certificate"),
        ("password", "wrong", "refused the login"),
        ("hostname", "127.0.0.99", "cannot reach"),
        ("hostname", f"{first.address}/x", "host name or IP address"),
    ]:
        _, body = await browser.ask("POST", "/cluster/config/join", good | {parameter: value})
        assert problem in body["errors"][parameter]
    assert await browser.ask("POST", "/cluster/config/join", good) == (200, {"data": None})
    assert node.agent.identity.cluster_name == "test"


@pytest.mark.parametrize("text", ["fd00::1", "[fd00::1]", "[fd00::1]:8005"])
def test_members_ipv6_address_may_have_brackets(text):
    assert join.parse_target(text, 8005) == ("fd00::1", 8005)


def test_only_lasting_global_addresses_are_offered():
    def link(name, *addresses):
        return {"ifname": name, "addr_info": [{"scope": "global"} | one for one in addresses]}

    links = [
        link("lo", {"local": "127.0.0.1", "scope": "host"}),
        link("lxcbr0", {"local": "10.0.3.1"}) | {"operstate": "DOWN"},
        link(
            "vmbr0",
            {"local": "fd00::1"},
            {"local": "fd00::2", "temporary": True},
            {"local": "fe80::1", "scope": "link"},
        ),
        link("eno2", {"local": "10.0.0.5", "dynamic": True}),
        {"ifname": "eno3"},
    ]
    found = [(one.address, one.interface, one.dynamic) for one in usable_addresses(links)]
    assert found == [("10.0.0.5", "eno2", True), ("10.0.3.1", "lxcbr0", False), ("fd00::1", "vmbr0", False)]
