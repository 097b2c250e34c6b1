"""Orders against Pebble, Let's Encrypt's ACME test server, which verifies signatures and challenges."""

import asyncio
import datetime
import json
import os
import socket
import ssl
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from agent.acme.orders import AcmeManager
from agent.pki import certificates, custom_certificate
from agent.rpc import gateway_socket
from agent.tasks import TaskState
from kvorum import errors
from kvorum.config.acme_plugins import encode_data
from kvorum.v1 import acme_pb2 as pb
from kvorum.v1 import certificate_pb2, cluster_pb2
from kvorum.v1.acme_pb2_grpc import AcmeServiceStub
from kvorum.v1.certificate_pb2_grpc import CertificateServiceStub

from support import knot
from support.ports import free_port

NOW = datetime.datetime.now(datetime.UTC)
START_S = TASK_S = 60.0
BINDING = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W"


@dataclass
class Acme:
    """A node, its service, and the address of the ACME server."""

    node: Any
    stub: Any
    directory: str

    async def ended(self, upid: str) -> Any:
        return await self.node.tasks.wait(upid, timeout_s=TASK_S)

    async def log_of(self, upid: str) -> str:
        return "\n".join(line for _, line in (await self.node.tasks.log_page(upid, limit=50)).lines)

    async def register(self) -> None:
        meta = await self.stub.GetAcmeDirectory(pb.GetAcmeDirectoryRequest(directory=self.directory))
        assert meta.external_account_required
        request = pb.CreateAcmeAccountRequest(
            directory=self.directory,
            contact=["a@example.org"],
            tos_url=meta.tos_url,
            binding_id="us",
            binding_secret=BINDING,
        )
        ended = await self.ended((await self.stub.CreateAcmeAccount(request)).upid)
        assert ended.state is TaskState.ok, ended.error

    def served(self) -> custom_certificate.CertificateDetails:
        return custom_certificate.describe(self.node.paths.gateway_pem.read_bytes())


@pytest.fixture
def dns_server() -> str:
    """The DNS server that Pebble asks. Empty means the machine's."""
    return ""


@pytest_asyncio.fixture
async def acme(world: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, dns_server: str) -> AsyncIterator[Acme]:
    ca, key = certificates.make_authority("pebble", now=NOW), certificates.new_key()
    request = certificates.make_request(key, "localhost")
    leaf = certificates.sign_gateway(request, ca, names=["localhost"], addresses=["127.0.0.1"], now=NOW)
    files = {"ca.pem": ca.certificate, "pebble.pem": leaf, "pebble.key": certificates.key_to_pem(key)}
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    # Trust it like a private CA installed on the host.
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    ports = [free_port() for _ in range(3)]
    settings = {
        "listenAddress": f"127.0.0.1:{ports[0]}",
        "managementListenAddress": f"127.0.0.1:{ports[1]}",
        "certificate": str(tmp_path / "pebble.pem"),
        "privateKey": str(tmp_path / "pebble.key"),
        "httpPort": world.http_port,
        "tlsPort": ports[2],
        "externalAccountBindingRequired": True,
        "externalAccountMACKeys": {"us": BINDING},
    }
    (tmp_path / "pebble.json").write_text(json.dumps({"pebble": settings}))
    environment = {**os.environ, "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "5", "PEBBLE_AUTHZREUSE": "0"}
    with (tmp_path / "pebble.log").open("wb") as log:
        server = await asyncio.create_subprocess_exec(
            "pebble",
            "-config",
            str(tmp_path / "pebble.json"),
            f"-dnsserver={dns_server}",
            stdout=log,
            stderr=log,
            env=environment,
        )
    try:
        async with asyncio.timeout(START_S):
            while True:
                try:
                    _, writer = await asyncio.open_connection("127.0.0.1", ports[0])
                    writer.close()
                    break
                except OSError:
                    assert server.returncode is None, (tmp_path / "pebble.log").read_text()
                    await asyncio.sleep(0.05)
        node = await world.node()
        await node.cluster.BootstrapCluster(
            cluster_pb2.BootstrapClusterRequest(cluster_name="test", address=node.address)
        )
        yield Acme(node, AcmeServiceStub(node.channel), f"https://localhost:{ports[0]}/dir")
    finally:
        if server.returncode is None:
            server.terminate()
        await server.wait()


async def test_a_certificate_is_ordered_renewed_and_revoked(acme: Acme, raises: Any) -> None:
    stub, paths = acme.stub, acme.node.paths
    with raises(errors.NotFound, "ACME account 'default' does not exist"):
        await stub.UpdateAcmeSettings(pb.UpdateAcmeSettingsRequest(names=["localhost"]))
    await acme.register()
    with raises(errors.InvalidInput, "no ACME domains"):
        await stub.OrderCertificate(pb.OrderCertificateRequest())
    await stub.UpdateAcmeSettings(pb.UpdateAcmeSettingsRequest(names=["localhost", "127.0.0.1"]))

    ended = await acme.ended((await stub.OrderCertificate(pb.OrderCertificateRequest())).upid)
    assert ended.state is TaskState.ok, f"{ended.error}\n{await acme.log_of(ended.upid)}"
    first = acme.served()
    assert set(first.names) == {"localhost", "127.0.0.1"} and "Pebble" in first.issuer
    ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(paths.gateway_pem)
    with raises(errors.AlreadyExists):
        await stub.OrderCertificate(pb.OrderCertificateRequest())

    # Automatic renewal happens only when due.
    with raises(errors.Refused, "renewed automatically"):
        await stub.RenewCertificate(pb.RenewCertificateRequest())
    ordering = AcmeManager(acme.node.agent.core, acme.node.tasks, port=acme.node.world.http_port)
    assert await ordering.renew_if_due() and acme.served() == first
    core = acme.node.agent.core
    core.now = lambda: first.not_after - datetime.timedelta(days=1)
    path = "nodes/n1/config"
    valid = acme.node.store.entries[path].content
    acme.node.store.entries[path].content = b"acme: domains=not_a_name\n"
    assert not await ordering.renew_if_due(), "an invalid line fails a task, which the administrator sees"
    acme.node.store.entries[path].content = valid
    assert await ordering.renew_if_due()
    core.now = lambda: datetime.datetime.now(datetime.UTC)
    second = acme.served()
    assert second.pem != first.pem and second.names == first.names
    ended = await acme.ended((await stub.RenewCertificate(pb.RenewCertificateRequest(force=True))).upid)
    assert ended.state is TaskState.ok, ended.error
    assert acme.served().pem != second.pem

    ended = await acme.ended((await stub.RevokeCertificate(pb.RevokeCertificateRequest())).upid)
    assert ended.state is TaskState.ok, ended.error
    assert "Kvorum CA" in acme.served().issuer
    changed = await stub.UpdateAcmeAccount(pb.UpdateAcmeAccountRequest(contact=["b@example.org"]))
    ended = await acme.ended(changed.upid)
    assert ended.state is TaskState.ok, ended.error
    assert list((await stub.GetAcmeAccount(pb.GetAcmeAccountRequest())).contact) == ["b@example.org"]
    ended = await acme.ended((await stub.DeleteAcmeAccount(pb.DeleteAcmeAccountRequest())).upid)
    assert ended.state is TaskState.ok and not ended.warnings, await acme.log_of(ended.upid)
    assert not (await stub.ListAcmeAccounts(pb.ListAcmeAccountsRequest())).names


async def test_failed_order_reports_cause_and_keeps_certificate(acme: Acme, raises: Any) -> None:
    stub = acme.stub
    request = pb.CreateAcmeAccountRequest(directory=acme.directory, contact=["a@example.org"])
    ended = await acme.ended((await stub.CreateAcmeAccount(request)).upid)
    assert ended.state is TaskState.failed and "terms of service have not been accepted" in ended.error
    await acme.register()
    await gateway_socket.refresh_certificate(acme.node.agent.core)
    before = acme.served()

    await stub.UpdateAcmeSettings(pb.UpdateAcmeSettingsRequest(names=["nowhere.invalid"]))
    ended = await acme.ended((await stub.OrderCertificate(pb.OrderCertificateRequest())).upid)
    assert ended.state is TaskState.failed and "could not validate nowhere.invalid" in ended.error

    await stub.UpdateAcmeSettings(pb.UpdateAcmeSettingsRequest(names=["localhost"]))
    with socket.socket() as other:
        other.bind(("0.0.0.0", acme.node.world.http_port))
        other.listen()
        ended = await acme.ended((await stub.OrderCertificate(pb.OrderCertificateRequest())).upid)
    assert ended.state is TaskState.failed and "cannot listen on port" in ended.error
    assert acme.served() == before
    with raises(errors.NotFound, "has no ACME certificate"):
        await stub.RenewCertificate(pb.RenewCertificateRequest())

    # Uploaded certificates cannot be renewed.
    ca, key = certificates.make_authority("somebody", now=NOW), certificates.new_key()
    leaf = certificates.sign_gateway(certificates.make_request(key, "x"), ca, names=["x"], addresses=[], now=NOW)
    await CertificateServiceStub(acme.node.channel).SetCertificate(
        certificate_pb2.SetCertificateRequest(
            certificate_chain=leaf.decode(), private_key=certificates.key_to_pem(key).decode()
        )
    )
    with raises(errors.NotFound, "has no ACME certificate"):
        await stub.RenewCertificate(pb.RenewCertificateRequest(force=True))


class TestDnsChallenge:
    """lego publishes the records on a Knot server, which checks their signatures."""

    @pytest.fixture
    def dns_server(self, tmp_path):
        with knot.serving(tmp_path / "knot") as address:
            yield address

    async def add_plugin(self, acme, server, *, secret=knot.SECRET, api="rfc2136", data=None):
        text = knot.credentials(server, secret) if data is None else data
        options = {"api": api, "validation-delay": "1", "resolvers": server}
        request = pb.CreateAcmePluginRequest(id="office", type="dns", options=options, data=encode_data(text))
        await acme.stub.CreateAcmePlugin(request)

    async def order(self, acme, *names):
        await acme.stub.UpdateAcmeSettings(pb.UpdateAcmeSettingsRequest(names=names, plugin="office"))
        return await acme.ended((await acme.stub.OrderCertificate(pb.OrderCertificateRequest())).upid)

    async def test_a_wildcard_and_a_delegated_name_are_ordered_renewed_and_revoked(self, acme, dns_server):
        await acme.register()
        await self.add_plugin(acme, dns_server)
        assert list((await acme.stub.ListAcmeAccounts(pb.ListAcmeAccountsRequest())).names) == ["default"]
        ended = await self.order(acme, "*.lab.example.test", "n1.example.test")
        assert ended.state is TaskState.ok, f"{ended.error}\n{await acme.log_of(ended.upid)}"
        first, core = acme.served(), acme.node.agent.core
        assert set(first.names) == {"*.lab.example.test", "n1.example.test"} and "Pebble" in first.issuer
        assert not list(core.paths.socket.parent.glob("lego-*"))

        core.now = lambda: first.not_after - datetime.timedelta(days=1)
        assert await AcmeManager(core, acme.node.tasks).renew_if_due() and acme.served().pem != first.pem
        core.now = lambda: datetime.datetime.now(datetime.UTC)
        # Only the account that ordered a certificate may revoke it.
        ended = await acme.ended((await acme.stub.RevokeCertificate(pb.RevokeCertificateRequest())).upid)
        assert ended.state is TaskState.ok, ended.error

    async def test_wrong_credentials_fail_the_order(self, acme, dns_server, raises):
        await acme.register()
        with raises(errors.NotFound, "plugin 'office' does not exist"):
            await self.order(acme, "n1.example.test")
        await self.add_plugin(acme, dns_server, secret=(wrong := "d3Jvbmcgc2VjcmV0"))
        ended = await self.order(acme, "n1.example.test")
        assert ended.state is TaskState.failed and "DNS update failed" in ended.error
        assert wrong not in await acme.log_of(ended.upid)
        for options, cause in (({"nodes": "n2"}, "not available on n1"), ({"disable": "1"}, "is disabled")):
            await acme.stub.UpdateAcmePlugin(pb.UpdateAcmePluginRequest(id="office", options=options))
            with raises(errors.Refused, cause):
                await acme.stub.OrderCertificate(pb.OrderCertificateRequest())

    async def test_a_plugin_cannot_run_programs_or_read_files(self, acme, dns_server, raises):
        for api, data, cause in (
            ("exec", "EXEC_PATH=/bin/true", "unknown DNS provider"),
            ("rfc2136", "LD_PRELOAD=/x.so", "does not take the variable LD_PRELOAD"),
            ("rfc2136", "RFC2136_TSIG_SECRET_FILE=/x", "does not take the variable"),
            ("aws", "AWS_SHARED_CREDENTIALS_FILE=/x", "does not take the variable"),
        ):
            with raises(errors.InvalidInput, cause):
                await self.add_plugin(acme, dns_server, api=api, data=data)
