"""Notifications about updates, through a real agent and gateway with the real apt."""

import asyncio

import aiohttp
import pytest
from aiohttp import web

from agent.services.nodes import system
from agent.update import notices
from gateway.agent import AgentChannel
from gateway.routes import OPERATIONS, ROUTER
from gateway.server import Gateway
from kvorum.v1 import access_pb2, cluster_pb2, store_pb2
from kvorum.v1.access_pb2_grpc import AccessServiceStub

from support.apt_root import AptRoot
from support.gateway_agent import Front

# The body is "{{ message }}".
CONFIG = """\
webhook: chat
\turl http://127.0.0.1:{port}
\tmethod post
\tbody e3sgbWVzc2FnZSB9fQ==

matcher: updates
\tmatch-field exact:type=package-updates
\ttarget chat
"""


@pytest.fixture
def root(tmp_path, monkeypatch):
    root = AptRoot(tmp_path / "apt")
    for name, value in root.env.items():
        monkeypatch.setenv(name, value)
    return root


async def write(node, path, text):
    await node.files.WriteEntry(store_pb2.WriteEntryRequest(path=path, content=text.encode()))


@pytest.fixture
async def site(world, monkeypatch):
    """A node, the messages that its webhook gets, and a function that refreshes its lists through REST."""
    heard = asyncio.Queue()

    async def handle(request):
        heard.put_nowait(await request.text())
        return web.Response()

    async def refresh(**parameters):
        _, reason, body = await front.ask("POST", "/nodes/n1/apt/update", data=parameters, headers=headers)
        assert body["data"], reason
        while any(one.is_running for one in node.tasks.unsettled()):
            await asyncio.sleep(0.02)

    monkeypatch.setattr(notices, "CHECK_INTERVAL_S", 0.05)
    node = await world.node(system)
    await node.cluster.BootstrapCluster(cluster_pb2.BootstrapClusterRequest(cluster_name="test", address=node.address))
    request = access_pb2.CreateTokenRequest(token="root@pam!t", privilege_separation=False)
    secret = (await AccessServiceStub(node.channel).CreateToken(request)).secret
    headers, link = (
        {"Authorization": f"PVEAPIToken=root@pam!t={secret}"},
        AgentChannel(f"unix:{node.paths.front_socket}"),
    )
    servers = web.Server(handle, access_log=None), Gateway(link, ROUTER, OPERATIONS).server()
    listeners = [await asyncio.get_running_loop().create_server(one, "127.0.0.1", 0) for one in servers]
    hook, port = (one.sockets[0].getsockname()[1] for one in listeners)
    await write(node, "notifications.cfg", CONFIG.format(port=hook))
    async with aiohttp.ClientSession() as session:
        front = Front(session, port)
        yield node, heard, refresh
    for listener, server in zip(listeners, servers, strict=True):
        listener.close()
        await server.shutdown(0.05)
    await link.close()


async def test_each_new_version_is_announced_once(root, site):
    node, heard, refresh = site
    for name in ("app", "held"):
        root.publish(name, "1.0")
    root.install("app", "held")
    root.run("apt-mark", "hold", "held")
    for name in ("app", "held"):
        root.publish(name, "2.0")
    await refresh(notify=1, quiet=1)
    message = await asyncio.wait_for(heard.get(), 10)
    assert "app: 1.0 -> 2.0\n" in message and "held" not in message

    await node.restart_agent()
    await write(node, "datacenter.cfg", "notify: package-updates=always\n")
    await asyncio.sleep(0.2)
    root.publish("app", "3.0")
    # As Debian's daily timer does.
    await asyncio.to_thread(root.run, "apt-get", "update")
    assert "app: 1.0 -> 3.0\n" in await asyncio.wait_for(heard.get(), 10)
