"""CA fingerprint pinning protects against a man in the middle."""

import datetime
import itertools
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest

import kvorum
from agent.pki.certificates import fingerprint, key_to_pem, make_authority, make_request, new_key, sign_node
from kvorum.errors import Unreachable
from kvorum.v1 import access_pb2, cluster_pb2
from kvorum.v1.access_pb2_grpc import AccessServiceServicer, add_AccessServiceServicer_to_server
from kvorum.v1.cluster_pb2_grpc import ClusterServiceServicer, add_ClusterServiceServicer_to_server

NOW = datetime.datetime.now(datetime.UTC)


class Thief(ClusterServiceServicer, AccessServiceServicer):
    """Serve the real, public CA followed by a rogue CA, and record any token."""

    def __init__(self, shown: bytes) -> None:
        self.shown = shown.decode()
        self.heard: list[str] = []

    def GetClusterCertificate(self, request: Any, context: Any) -> cluster_pb2.GetClusterCertificateResponse:
        return cluster_pb2.GetClusterCertificateResponse(ca_certificate=self.shown)

    def Verify(self, request: Any, context: Any) -> access_pb2.VerifyResponse:
        self.heard += [str(value) for key, value in context.invocation_metadata() if key == "authorization"]
        return access_pb2.VerifyResponse(user="root@pam")


@pytest.fixture(params=["padded", "unpadded"])
def right_ca(request) -> bytes:
    """Return a CA whose base64 does or does not end in `=`, where a lenient decoder stops."""
    candidates = (make_authority(name, now=NOW).certificate for name in itertools.cycle(("a", "ab", "abc")))
    return next(ca for ca in candidates if (b"=\n-----END" in ca) == (request.param == "padded"))


@pytest.fixture
def thief(right_ca: bytes) -> Iterator[tuple[Thief, str]]:
    """Yield it and its address."""
    own, key = make_authority("home", now=NOW), new_key()
    certificate = sign_node(
        make_request(key, "n1"), own, uid=str(uuid.uuid4()), name="n1", address="127.0.0.1", now=NOW
    )
    one = Thief(right_ca + own.certificate)
    server = grpc.server(ThreadPoolExecutor(2))
    add_ClusterServiceServicer_to_server(one, server)
    add_AccessServiceServicer_to_server(one, server)
    secure = grpc.ssl_server_credentials([(key_to_pem(key), certificate)])
    port = server.add_secure_port("127.0.0.1:0", secure)
    server.start()
    yield one, f"127.0.0.1:{port}"
    server.stop(None)


def test_only_the_certificate_with_the_fingerprint_is_trusted(thief: tuple[Thief, str], right_ca: bytes) -> None:
    one, address = thief
    with (
        kvorum.connect(address, token="a@pve!ci=SECRET", fingerprint=fingerprint(right_ca), timeout_s=3) as client,
        pytest.raises(Unreachable),
    ):
        client.access.verify()
    assert one.heard == []
