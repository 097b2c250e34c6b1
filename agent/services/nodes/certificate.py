"""CertificateService: manages the gateway's TLS certificate. Requests for another node are forwarded to its agent."""

# ruff: noqa: N802 - the methods are named by the proto

from contextlib import suppress
from typing import Any

from agent.context import AgentContext
from agent.membership.core import CA_CERTIFICATE, MembershipContext
from agent.pki import custom_certificate
from agent.pki.certificates import fingerprint
from agent.rpc import gateway_socket
from agent.services.forwarding import Forwarding
from agent.services.registry import Registry
from kvorum.errors import AlreadyExists, InvalidInput, KvorumError
from kvorum.v1 import certificate_pb2 as pb
from kvorum.v1 import certificate_pb2_grpc


class CertificateService(certificate_pb2_grpc.CertificateServiceServicer):
    def __init__(self, context: AgentContext, core: MembershipContext) -> None:
        self._core = core
        self._forwarding = Forwarding(context)

    async def ListCertificates(self, request: pb.ListCertificatesRequest, context: Any) -> pb.ListCertificatesResponse:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        paths = self._core.paths
        own = gateway_socket.read_custom(paths)
        served = paths.gateway_pem.read_bytes() if paths.gateway_pem.exists() else b""
        authority = await self._core.clusterfs.read(CA_CERTIFICATE)
        response = pb.ListCertificatesResponse()
        for pem, kind in (
            (authority.content if authority else b"", pb.CERTIFICATE_KIND_AUTHORITY),
            (served if served != own else b"", pb.CERTIFICATE_KIND_CLUSTER),
            (own, pb.CERTIFICATE_KIND_OWN),
        ):
            # Skip corrupt files: the gateway does not serve them either.
            with suppress(InvalidInput):
                response.certificates.append(to_message(pem, kind, is_served=pem == served))
        return response

    async def SetCertificate(self, request: pb.SetCertificateRequest, context: Any) -> pb.SetCertificateResponse:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        before = gateway_socket.read_custom(self._core.paths)
        if before and not request.force:
            raise AlreadyExists("a custom certificate already exists", remedy="use force to replace it")
        key = request.private_key.encode() or before
        if not key:
            raise InvalidInput("a private key is required because none is installed yet", field=custom_certificate.KEY)
        chain = request.certificate_chain.encode()
        bundle = custom_certificate.bundle(chain, key, now=self._core.now())
        gateway_socket.save_custom(self._core.paths, bundle)
        await gateway_socket.refresh_certificate(self._core)
        return pb.SetCertificateResponse(certificate=to_message(bundle, pb.CERTIFICATE_KIND_OWN, is_served=True))

    async def DeleteCertificate(
        self, request: pb.DeleteCertificateRequest, context: Any
    ) -> pb.DeleteCertificateResponse:
        if node := self._forwarding.elsewhere(request.node):
            return await self._forwarding.call(node, request)
        gateway_socket.custom_path(self._core.paths).unlink(missing_ok=True)
        # Issuing a replacement needs the store. If it is unavailable, `keep_certified` retries later.
        with suppress(KvorumError):
            await gateway_socket.refresh_certificate(self._core)
        return pb.DeleteCertificateResponse()


def to_message(pem: bytes, kind: "pb.CertificateKind.ValueType", *, is_served: bool = False) -> pb.Certificate:
    one = custom_certificate.describe(pem)
    message = pb.Certificate(
        kind=kind,
        served=is_served,
        subject=one.subject,
        issuer=one.issuer,
        names=one.names,
        fingerprint=fingerprint(one.pem),
        key_type=one.key_type,
        key_bits=one.key_bits,
        pem=one.pem.decode(),
    )
    message.not_before.FromDatetime(one.not_before)
    message.not_after.FromDatetime(one.not_after)
    return message


def register(registry: Registry) -> None:
    certificate_pb2_grpc.add_CertificateServiceServicer_to_server(
        CertificateService(registry.context, registry.core), registry.server
    )
