"""Setting, replacing and removing a custom gateway certificate. An invalid one changes nothing."""

import datetime
import json
import stat
from typing import Any

import pytest
import pytest_asyncio

from agent.pki import certificates
from agent.rpc import gateway_socket
from kvorum import errors
from kvorum.node import GATEWAY_USER
from kvorum.v1 import certificate_pb2 as pb
from kvorum.v1 import cluster_pb2
from kvorum.v1.certificate_pb2_grpc import CertificateServiceStub

NOW = datetime.datetime.now(datetime.UTC)
SOMEBODY = certificates.make_authority("somebody", now=NOW)


def brought(name: str, *, since: datetime.datetime = NOW) -> tuple[str, str]:
    """Chain and key."""
    key = certificates.new_key()
    request = certificates.make_request(key, name)
    leaf = certificates.sign_gateway(request, SOMEBODY, names=[name], addresses=[], now=since)
    return (leaf + SOMEBODY.certificate).decode(), certificates.key_to_pem(key).decode()


@pytest_asyncio.fixture
async def node(world: Any) -> Any:
    made = await world.node()
    await made.cluster.BootstrapCluster(cluster_pb2.BootstrapClusterRequest(cluster_name="test", address=made.address))
    return made


async def kinds(stub: Any) -> list[tuple[int, bool]]:
    answer = await stub.ListCertificates(pb.ListCertificatesRequest(node="nodes/n1"))
    return [(one.kind, one.served) for one in answer.certificates]


async def test_custom_certificate_is_served_until_removed(node: Any, raises: Any) -> None:
    stub, paths = CertificateServiceStub(node.channel), node.paths
    chain, key = brought("web.example")
    answer = await stub.SetCertificate(pb.SetCertificateRequest(certificate_chain=chain, private_key=key))
    assert list(answer.certificate.names) == ["web.example"]
    assert paths.gateway_pem.read_text() == key + chain, f"is there a user {GATEWAY_USER}?"
    assert stat.S_IMODE(gateway_socket.custom_path(paths).stat().st_mode) == 0o600
    assert await kinds(stub) == [(pb.CERTIFICATE_KIND_AUTHORITY, False), (pb.CERTIFICATE_KIND_OWN, True)]

    other, other_key = brought("other.example")
    with raises(errors.AlreadyExists, "already exists"):
        await stub.SetCertificate(pb.SetCertificateRequest(certificate_chain=other, private_key=other_key))
    # The stored key does not match.
    with raises(errors.InvalidInput, "does not belong"):
        await stub.SetCertificate(pb.SetCertificateRequest(certificate_chain=other, force=True))
    assert paths.gateway_pem.read_text() == key + chain
    await stub.SetCertificate(pb.SetCertificateRequest(certificate_chain=other, private_key=other_key, force=True))
    assert paths.gateway_pem.read_text() == other_key + other

    await stub.DeleteCertificate(pb.DeleteCertificateRequest())
    assert await kinds(stub) == [(pb.CERTIFICATE_KIND_AUTHORITY, False), (pb.CERTIFICATE_KIND_CLUSTER, True)]
    assert not gateway_socket.custom_path(paths).exists()
    with raises(errors.InvalidInput, "private key is required"):
        await stub.SetCertificate(pb.SetCertificateRequest(certificate_chain=other))

    recorded = (paths.audit / "audit.log").read_text()
    assert "CertificateService/SetCertificate" in recorded
    for secret in (*key.splitlines()[1:-1], *other_key.splitlines()[1:-1]):
        assert json.dumps(secret)[1:-1] not in recorded


@pytest.mark.parametrize("is_damaged", [True, False])
async def test_expired_or_corrupt_custom_certificate_falls_back(node: Any, is_damaged: bool) -> None:
    core, own = node.agent.core, gateway_socket.custom_path(node.paths)
    chain, key = brought("web.example", since=NOW if is_damaged else NOW - datetime.timedelta(days=400))
    own.parent.mkdir(parents=True, exist_ok=True)
    own.write_text(chain if is_damaged else key + chain)
    await gateway_socket.ensure_certificate(core, core.identity, group=gateway_socket.gateway_group() or 0)
    served = node.paths.gateway_pem.read_bytes()
    assert gateway_socket.is_good(
        served, (await gateway_socket.authority(core.clusterfs)).certificate, core.identity, now=NOW
    )
