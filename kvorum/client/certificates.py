"""Client for CertificateService: the TLS certificate that a node serves on port 8006."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from kvorum.ids import node_resource
from kvorum.v1 import certificate_pb2 as pb
from kvorum.v1.certificate_pb2_grpc import CertificateServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection


class CertificateApi:
    """Node certificate management. `node` defaults to the connected node."""

    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = CertificateServiceStub(connection.channel)

    def list(self, node: str = "") -> Sequence[pb.Certificate]:
        request = pb.ListCertificatesRequest(node=_resource(node))
        return self._call(self._stub.ListCertificates, request).certificates

    def set(self, chain: str, key: str = "", *, node: str = "", force: bool = False) -> pb.Certificate:
        """Install a PEM certificate chain and key. An empty `key` reuses the installed key.

        Raises InvalidInput, or AlreadyExists unless `force` is set.
        """
        request = pb.SetCertificateRequest(node=_resource(node), certificate_chain=chain, private_key=key, force=force)
        return self._call(self._stub.SetCertificate, request).certificate

    def delete(self, node: str = "") -> None:
        """Remove the custom certificate, if there is one."""
        self._call(self._stub.DeleteCertificate, pb.DeleteCertificateRequest(node=_resource(node)))

    def renew_authority(self) -> pb.Certificate:
        """Give the cluster CA a new period and fingerprint, and return it. Its key stays the same."""
        return self._call(self._stub.RenewAuthority, pb.RenewAuthorityRequest()).certificate


def _resource(node: str) -> str:
    return node_resource(node) if node else ""
