"""The gateway's unprivileged agent socket and its separate certificate."""

import asyncio
import datetime
import os
import ssl
import stat
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import grpc
import pytest
import pytest_asyncio
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from agent.access.authz.policy import POLICY, CallerClass, grants_of
from agent.access.caller import ANONYMOUS_CALLER, GATEWAY_CALLER
from agent.membership.core import CA_KEY
from agent.pki.certificates import CertificateAuthority, holder_of, make_authority
from agent.rpc import gateway_socket
from kvorum.errors import PermissionDenied
from kvorum.node import Identity
from kvorum.v1 import cluster_pb2
from kvorum.v1.cluster_pb2_grpc import ClusterServiceStub

NOW = datetime.datetime.now(datetime.UTC)
IDENTITY = Identity(uid="0" * 8 + "-0000-0000-0000-" + "0" * 12, name="n1", address="10.0.0.1", cluster_name="test")


@pytest.fixture(scope="module")
def ca() -> CertificateAuthority:
    return make_authority("test", now=NOW)


def certificate_in(pem: bytes) -> x509.Certificate:
    return x509.load_pem_x509_certificates(pem[pem.index(b"-----BEGIN CERTIFICATE") :])[0]


def test_gateway_certificate_has_node_names_and_no_client_identity(ca: CertificateAuthority) -> None:
    certificate = certificate_in(gateway_socket.make(ca, IDENTITY, now=NOW))
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["n1", "localhost"]
    assert [str(one) for one in names.get_values_for_type(x509.IPAddress)] == ["10.0.0.1", "127.0.0.1", "::1"]
    usages = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert list(usages) == [ExtendedKeyUsageOID.SERVER_AUTH]
    with pytest.raises(PermissionDenied):
        holder_of(certificate)


def test_expiring_or_mismatched_certificate_needs_reissue(ca: CertificateAuthority, monkeypatch) -> None:
    pem = gateway_socket.make(ca, IDENTITY, now=NOW)
    assert gateway_socket.is_good(pem, ca.certificate, IDENTITY, now=NOW)
    assert not gateway_socket.is_good(pem, ca.certificate, IDENTITY, now=NOW + datetime.timedelta(days=310))
    # The clock was ahead at issue time and was corrected.
    early = gateway_socket.make(ca, IDENTITY, now=NOW + datetime.timedelta(days=5000))
    assert not gateway_socket.is_good(early, ca.certificate, IDENTITY, now=NOW)
    # The clock is behind: it is older than the CA, or the other nodes disagree with it.
    assert gateway_socket.is_good(pem, ca.certificate, IDENTITY, now=datetime.datetime.fromtimestamp(0, datetime.UTC))
    monkeypatch.setattr(gateway_socket.cluster_time, "is_clock_trusted", lambda: False)
    assert gateway_socket.is_good(pem, ca.certificate, IDENTITY, now=NOW - datetime.timedelta(days=5000))
    moved = Identity(uid=IDENTITY.uid, name="n1", address="10.0.0.2", cluster_name="test")
    assert not gateway_socket.is_good(pem, ca.certificate, moved, now=NOW)
    assert not gateway_socket.is_good(pem, make_authority("test", now=NOW).certificate, IDENTITY, now=NOW)
    for broken in (b"", b"x", pem[:100], pem.replace(b"M", b"N")):
        assert not gateway_socket.is_good(broken, ca.certificate, IDENTITY, now=NOW)


async def test_certificate_maintenance_retries_while_ca_is_written(
    ca: CertificateAuthority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    reads = 0

    async def read(path: str) -> Any:
        nonlocal reads
        reads += 1
        whole = ca.key if path == CA_KEY else ca.certificate
        return SimpleNamespace(content=b"" if reads < 9 else whole)

    monkeypatch.setattr(gateway_socket, "gateway_group", os.getgid)
    monkeypatch.setattr(gateway_socket, "RETRY_S", 0.001)
    monkeypatch.setattr(gateway_socket, "WARN_AFTER_S", 0.0)
    paths = SimpleNamespace(gateway_pem=tmp_path / "gateway" / "gateway.pem")
    core: Any = SimpleNamespace(identity=IDENTITY, paths=paths, now=lambda: NOW, clusterfs=SimpleNamespace(read=read))
    core.is_setting_up, links = False, ("10.0.1.1",)
    core.membership = AsyncMock(**{"refresh.return_value": SimpleNamespace(own_extra_addresses=links)})
    caring = asyncio.create_task(gateway_socket.maintain_certificate(core))
    async with asyncio.timeout(10):
        while not paths.gateway_pem.exists():
            assert not caring.done()
            await asyncio.sleep(0.001)
    caring.cancel()
    pem = paths.gateway_pem.read_bytes()
    assert gateway_socket.is_good(pem, ca.certificate, IDENTITY, now=NOW, links=links)
    assert not gateway_socket.is_good(pem, ca.certificate, IDENTITY, now=NOW, links=("10.0.2.1",))
    assert "no certificate for the gateway yet" in caplog.text


def test_gateway_alone_may_only_use_login_events_and_console_tickets() -> None:
    assert grants_of(GATEWAY_CALLER) == {CallerClass.front}
    open_to_all = {method for method, rule in POLICY.items() if CallerClass.front in rule.grants}
    assert {method for method in open_to_all if "kvorum" in method} == {
        "/kvorum.v1.AccessService/Login",
        "/kvorum.v1.AccessService/LoginByOpenId",
        "/kvorum.v1.AccessService/GetOpenIdUrl",
        "/kvorum.v1.AccessService/ListRealms",
        "/kvorum.v1.EventService/WatchEventsForMany",
        "/kvorum.v1.ConsoleService/VerifyConsoleTicket",
        "/kvorum.v1.ConsoleService/AttachConsole",
        "/kvorum.v1.ClusterService/GetClusterCertificate",
        "/kvorum.v1.SetupService/GetSetupState",
    }


def test_anonymous_caller_is_limited_to_public_methods() -> None:
    assert grants_of(ANONYMOUS_CALLER) == {CallerClass.nobody}
    assert {method.rpartition("/")[2] for method, rule in POLICY.items() if CallerClass.nobody in rule.grants} == {
        *(
            "Login",
            "LoginByOpenId",
            "GetOpenIdUrl",
            "ListRealms",
            "GetClusterCertificate",
            "VerifyConsoleTicket",
            "AttachConsole",
        ),
        *("Check", "Watch", "List", "ServerReflectionInfo"),
    }


@pytest_asyncio.fixture
async def node(world: Any) -> Any:
    made = await world.node()
    await made.cluster.BootstrapCluster(cluster_pb2.BootstrapClusterRequest(cluster_name="test", address=made.address))
    return made


async def test_gateway_socket_rejects_calls_without_credential(node: Any) -> None:
    socket = node.paths.front_socket
    assert stat.S_IMODE(socket.stat().st_mode) == 0o660
    assert socket.stat().st_gid == gateway_socket.gateway_group()
    async with grpc.aio.insecure_channel(f"unix:{socket}") as channel:
        stub = ClusterServiceStub(channel)
        for metadata in ((), (("kvorum-caller", "ha"),), (("kvorum-on-behalf-of", "root@pam"),)):
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await stub.GetClusterStatus(cluster_pb2.GetClusterStatusRequest(), metadata=metadata)
            assert caught.value.code() in (grpc.StatusCode.PERMISSION_DENIED, grpc.StatusCode.UNAUTHENTICATED)


async def test_certificate_is_readable_only_by_gateway(node: Any) -> None:
    identity = node.agent.core.identity
    await gateway_socket.ensure_certificate(node.agent.core, identity, group=gateway_socket.gateway_group() or 0)
    path = node.paths.gateway_pem
    found = path.stat()
    assert (stat.S_IMODE(found.st_mode), found.st_uid, found.st_gid) == (0o640, 0, gateway_socket.gateway_group())
    assert stat.S_IMODE(path.parent.stat().st_mode) == 0o750
    ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(path)
    before = path.read_bytes()
    await gateway_socket.ensure_certificate(node.agent.core, identity, group=gateway_socket.gateway_group() or 0)
    assert path.read_bytes() == before
