"""Fetches a cluster's CA certificate and verifies it against a fingerprint obtained out of band.

No secret is sent, and no response is trusted, until the fingerprint matches.
"""

import hashlib
import socket
import ssl

import grpc

from kvorum.client.endpoint import OPTIONS, parse_addresses
from kvorum.errors import InvalidInput, PermissionDenied, Unreachable
from kvorum.node import ANY_NODE_FOR_PEOPLE
from kvorum.rpc import from_rpc_error
from kvorum.v1 import cluster_pb2
from kvorum.v1.cluster_pb2_grpc import ClusterServiceStub

TIMEOUT_S = 10.0


def fingerprint_of(ca: str) -> str:
    """Return the first certificate's SHA-256 fingerprint, like `openssl x509` but without colons. Raises ValueError."""
    return hashlib.sha256(_first_certificate(ca)).hexdigest()


def _first_certificate(bundle: str) -> bytes:
    """Return the first certificate of a PEM bundle as DER. Raises ValueError."""
    # Imported here, because most clients never need it and it slows their start.
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding

    try:
        return x509.load_pem_x509_certificates(bundle.encode())[0].public_bytes(Encoding.DER)
    except (ValueError, x509.InvalidVersion) as error:
        raise ValueError("expected an X.509 certificate in PEM format") from error


def parse_fingerprint(text: str) -> str:
    """Normalize a fingerprint, ignoring colons and case. Raises InvalidInput."""
    digits = text.strip().lower().removeprefix("sha256:").removeprefix("sha256 fingerprint=").replace(":", "")
    if len(digits) != 64 or set(digits) - set("0123456789abcdef"):
        raise InvalidInput(
            f"invalid fingerprint {text!r}",
            field="fingerprint",
            remedy="run 'kvorum cluster fingerprint' on a node to get it",
        )
    return digits


def trusted_authority(target: str, fingerprint: str) -> str:
    """Fetch the PEM CA certificate from the first reachable address and verify its fingerprint.

    Raises PermissionDenied on a mismatch, or Unreachable.
    """
    wanted = parse_fingerprint(fingerprint)
    ca, address = shown_authority(target)
    if fingerprint_of(ca) != wanted:
        raise PermissionDenied(
            f"{address} belongs to a cluster whose CA has the fingerprint {fingerprint_of(ca)}",
            remedy="check the address and the fingerprint; if both are correct, the connection is being intercepted",
        )
    return ca


def shown_authority(target: str) -> tuple[str, str]:
    """Return the unverified CA certificate from the first reachable address, and that address. Raises Unreachable."""
    failure: Unreachable | None = None
    for address in parse_addresses(target):
        try:
            return _single_certificate(_fetch_ca(address), address), address
        except Unreachable as error:
            failure = error
    if failure is None:
        raise InvalidInput("no address specified", field="target", remedy="use HOST or HOST:PORT")
    raise failure


def _single_certificate(ca: str, address: str) -> str:
    """Re-encode only the certificate that `fingerprint_of` hashes. Raises Unreachable.

    gRPC trusts every certificate in a PEM bundle, including one that an attacker appended to the real CA.
    """
    try:
        return ssl.DER_cert_to_PEM_cert(_first_certificate(ca))
    except ValueError as error:
        raise Unreachable(
            f"{address} returned an invalid CA certificate",
            remedy="check the address; the connection may be intercepted",
        ) from error


def _fetch_ca(address: str) -> str:
    """Fetch the CA over a connection pinned to the certificate that the server just presented."""
    secure = grpc.ssl_channel_credentials(_server_certificate(address).encode())
    options = (*OPTIONS, ("grpc.ssl_target_name_override", ANY_NODE_FOR_PEOPLE))
    with grpc.secure_channel(address, secure, options=options) as channel:
        try:
            answer: cluster_pb2.GetClusterCertificateResponse = ClusterServiceStub(channel).GetClusterCertificate(
                cluster_pb2.GetClusterCertificateRequest(), timeout=TIMEOUT_S
            )
        except grpc.RpcError as error:
            raise Unreachable(f"cannot fetch the CA from {address}: {from_rpc_error(error).message}") from error
    return answer.ca_certificate


def _server_certificate(address: str) -> str:
    host, _, port = address.rpartition(":")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE  # nothing is sent over this connection
    context.set_alpn_protocols(["h2"])
    try:
        with (
            socket.create_connection((host.strip("[]"), int(port)), timeout=TIMEOUT_S) as plain,
            context.wrap_socket(plain, server_hostname=ANY_NODE_FOR_PEOPLE) as wrapped,
        ):
            der = wrapped.getpeercert(binary_form=True)
    except UnicodeError:
        raise InvalidInput(f"invalid host name {host!r}", field="target", remedy="use HOST or HOST:PORT") from None
    except OSError as error:  # includes TLS errors
        raise Unreachable(
            f"cannot reach {address}: {error.strerror or error}",
            remedy="check the address, and that kvorum-agent runs there and is in a cluster",
        ) from error
    if der is None:
        raise Unreachable(f"{address} presented no certificate", remedy="check the address and port")
    return ssl.DER_cert_to_PEM_cert(der)
