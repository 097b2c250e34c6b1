"""Datacenter and node settings through REST and the CLI, against a real gateway and agent."""

import asyncio
import json

import aiohttp
import pytest
import pytest_asyncio
from click.testing import CliRunner

from agent.access.audit_log import request_fields
from gateway.agent import AgentChannel
from gateway.routes import OPERATIONS, ROUTER
from gateway.schema import schema_violation
from gateway.server import Gateway
from kvorum.cli.main import root
from kvorum.config.options.datacenter import DATACENTER
from kvorum.config.options.node import NODE
from kvorum.errors import InvalidInput, NotFound
from kvorum.v1 import access_pb2, cluster_pb2, options_pb2, store_pb2
from kvorum.v1.access_pb2_grpc import AccessServiceStub

from support.gateway_agent import Front

CLUSTER, N1 = "/cluster/options", "/nodes/n1/config"
PROXY = "http://user:hunter2@proxy.example:3128"
# Values for the options whose declaration does not suggest one.
TEXTS = {
    "description": "Rack 4: 100% ünïcode\nsecond line\n", "network": "10.1.0.0/24", "mac_prefix": "02:AA:B",
    "http_proxy": PROXY, "mac": "02:00:00:00:00:01", "domains": "a.example;b.example", "account": "corp",
    "plugin": "standalone", "lower": "200", "channels": "4", "origin": "https://n1.example.org:8006",
    "color-map": "Prod:FF0000:ffffff;c++:00ff00",
}  # fmt: skip


def example(option):
    """Return a value that sets the option and all of its sub-options."""
    if option.properties:
        return ",".join(f"{one.name}={example(one)}" for one in option.properties)
    by_type = {"boolean": "1", "string": "one;two" if option.separator else "text"}.get(
        option.type, str(option.maximum)
    )
    return TEXTS.get(option.name) or (option.choices[-1] if option.choices else by_type)


def as_text(value):
    if isinstance(value, dict):
        return ",".join(f"{key}={as_text(one)}" for key, one in value.items())
    return ";".join(value) if isinstance(value, list) else str(value)


class Site:
    def __init__(self, node, front):
        self.node, self.front, self.tokens = node, front, {}

    async def put_file(self, path, content):
        await self.node.files.WriteEntry(store_pb2.WriteEntryRequest(path=path, content=content))

    async def add_user(self, name, role):
        access = AccessServiceStub(self.node.channel)
        await access.CreateUser(access_pb2.CreateUserRequest(user=f"{name}@pve"))
        await access.UpdateAcl(access_pb2.UpdateAclRequest(path="/", subjects=[f"{name}@pve"], roles=[role]))
        token = await access.CreateToken(
            access_pb2.CreateTokenRequest(token=f"{name}@pve!t", privilege_separation=False)
        )
        self.tokens[name] = {"Authorization": f"PVEAPIToken={name}@pve!t={token.secret}"}

    async def get(self, path, user="admin"):
        status, reason, body = await self.front.ask("GET", path, headers=self.tokens[user])
        assert status == 200, reason
        assert schema_violation(body["data"], ROUTER.find("GET", path.partition("?")[0]).operation.result) == ""
        return body["data"]

    async def put(self, path, data, user="admin", status=200):
        found, reason, body = await self.front.ask("PUT", path, data=data, headers=self.tokens[user])
        assert found == status, (reason, body)
        return body.get("errors") or reason

    async def cli(self, *words):
        words = ["--connect", f"unix:{self.node.paths.socket}", *words]
        return await asyncio.to_thread(CliRunner().invoke, root, words, catch_exceptions=False)


@pytest_asyncio.fixture
async def site(world):
    node = await world.node()
    await node.cluster.BootstrapCluster(cluster_pb2.BootstrapClusterRequest(cluster_name="test", address=node.address))
    link = AgentChannel(f"unix:{node.paths.front_socket}")
    server = Gateway(link, ROUTER, OPERATIONS, refusal_delay_s=0.0).server()
    listener = await asyncio.get_running_loop().create_server(server, "127.0.0.1", 0)
    async with aiohttp.ClientSession() as session:
        made = Site(node, Front(session, listener.sockets[0].getsockname()[1]))
        await made.add_user("admin", "Administrator")
        yield made
    listener.close()
    await server.shutdown(0.05)
    await link.close()


@pytest.mark.parametrize(
    ("file", "path", "noun", "names"), [(DATACENTER, CLUSTER, "cluster", ()), (NODE, N1, "node", ("n1",))]
)
async def test_every_option_is_set_and_deleted_through_rest_and_the_cli(site, file, path, noun, names):
    await site.put_file("priv/acme/corp", b"{}")
    values = {key: example(option) for key, option in file.options.items()}

    async def stored():
        by_cli = json.loads((await site.cli(noun, "config", *names, "-o", "json")).stdout)
        assert {key: as_text(value) for key, value in (await site.get(path)).items() if key in values} == by_cli
        return by_cli

    await site.put(path, values)
    assert await stored() == values
    await site.cli(noun, "set", *names, *(f"--delete={key}" for key in values))
    assert await stored() == {}
    done = await site.cli(noun, "set", *names, *(f"{key}={value}" for key, value in values.items()))
    assert await stored() == values
    ignored = [key for key, option in file.options.items() if option.support == "ignored"]
    assert [key for key in ignored if f"warning: {key} is not supported" not in done.stderr] == []
    await site.put(path, {"delete": ",".join(values)})
    assert await stored() == {}

    listed = json.loads((await site.cli(noun, "options", "-o", "json")).stdout)
    assert listed == await site.get(f"/cluster/option-definitions/{'node' if names else 'datacenter'}")
    assert [row["name"] for row in listed] == [option.name for option in file.table]


async def test_responses_have_the_shapes_of_proxmox_ve(site):
    await site.put_file(
        "datacenter.cfg",
        b"#notes\nbwlimit: default=10\nmax_workers: 4\nmigration: secure,network=10.1.0.0/24\nnext-id: lower=500\n"
        b"crs: ha=static,ha-rebalance-on-start=yes\nregistered-tags: a;b\nuser-tag-access: user-allow=list,user-allow-list=c\n"
        b"tag-style: color-map=a:ff0000;b:00ff00,case-sensitive=1\n",
    )
    found = await site.get(CLUSTER)
    assert {key: found[key] for key in found if key in DATACENTER.options} == {
        "description": "notes",
        "bwlimit": "default=10",
        "max_workers": 4,
        "migration": {"type": "secure", "network": "10.1.0.0/24"},
        "next-id": {"lower": 500},
        "crs": {"ha": "static", "ha-rebalance-on-start": 1},
        "registered-tags": ["a", "b"],
        "user-tag-access": {"user-allow": "list", "user-allow-list": ["c"]},
        "tag-style": {"color-map": "a:ff0000;b:00ff00", "case-sensitive": 1},
    }
    assert "warnings" not in found
    await site.put_file("nodes/n1/config", b"acme: domains=a.example\nballooning-target: 70\n")
    assert await site.get(f"{N1}?property=acme") == {"acme": "account=default,domains=a.example"}
    assert (await site.get(N1))["ballooning-target"] == 70


async def test_a_refused_change_names_its_field_and_changes_nothing(site):
    before = await site.get(CLUSTER)
    assert "use one of basic" in (await site.put(CLUSTER, {"crs": "ha=psychic", "max_workers": "3"}, status=400))["crs"]
    assert "delete" in await site.put(CLUSTER, {"max_workers": "3", "delete": "max_workers"}, status=400)
    assert "needs a DNS plugin" in (await site.put(N1, {"acmedomain0": "*.example"}, status=400))["acmedomain0"]
    with pytest.raises(InvalidInput, match="did you mean 'max_workers'"):
        await site.cli("cluster", "set", "max-workers=3")
    with pytest.raises(NotFound, match="ACME account 'default'"):
        await site.cli("node", "set", "n1", "acmedomain0=a.example")
    with pytest.raises(NotFound, match="node n9"):
        await site.cli("node", "set", "n9", "ballooning-target=5")
    assert await site.get(CLUSTER) == before
    assert not [path for path in site.node.store.entries if path.endswith("/config")]

    await site.put(CLUSTER, {"max_workers": "3", "digest": before["digest"]})
    assert site.node.store.authors["datacenter.cfg"] == "admin@pve!t"
    assert "file change by other user" in await site.put(
        CLUSTER, {"max_workers": "4", "digest": before["digest"]}, status=500
    )


async def test_the_digest_of_a_missing_file_allows_only_the_first_change(site):
    digest = (await site.get(N1))["digest"]
    await site.put(N1, {"ballooning-target": "70", "digest": digest})
    assert "file change by other user" in await site.put(N1, {"ballooning-target": "60", "digest": digest}, status=500)


async def test_users_see_what_their_privileges_allow(site):
    await site.add_user("auditor", "PVEAuditor")
    await site.add_user("user", "PVEVMUser")
    await site.put(CLUSTER, {"http_proxy": PROXY, "console": "html5", "max_workers": "3"})
    audited = await site.get(CLUSTER, "auditor")
    assert audited["max_workers"] == 3 and "hunter2" not in str(audited)
    assert (await site.get(CLUSTER, "user")).keys() & {*DATACENTER.options, "warnings"} == {"console"}
    await site.put(CLUSTER, {"max_workers": "4"}, "auditor", status=403)
    await site.put(N1, {"ballooning-target": "4"}, "auditor", status=403)
    assert "hunter2" not in str(request_fields(options_pb2.UpdateClusterOptionsRequest(settings={"http_proxy": PROXY})))


async def test_allowed_tags_depend_on_the_caller(site):
    await site.add_user("user", "PVEVMUser")
    await site.put_file("nodes/n1/qemu-server/100.conf", b"tags: web;pci\n")
    await site.put(CLUSTER, {"registered-tags": "pci", "user-tag-access": "user-allow=existing,user-allow-list=dev"})
    assert (await site.get(CLUSTER))["allowed-tags"] == ["dev", "pci", "web"]
    assert (await site.get(CLUSTER, "user"))["allowed-tags"] == ["dev", "web"]


@pytest.mark.parametrize("colors", ["a", "a:red", "a:#ff0000", "a:f00", "a:ff0000:0", "a:ff0000 b:00ff00", ":ff0000"])
async def test_an_invalid_color_map_is_refused(site, colors):
    await site.put(CLUSTER, {"tag-style": f"color-map={colors}"}, status=400)
