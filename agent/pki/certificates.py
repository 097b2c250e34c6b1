"""Creation and inspection of CA, node and user certificates in PEM form, without file I/O.

One URI in the subject alternative names identifies the holder: `kvorum://node/<uid>`, `kvorum://user/<user@realm>` or
`kvorum://token/<id>`. DNS names and addresses are added for the gRPC and libvirt clients, which verify them. Leaf
certificates forbid certificate signing, so a trusted token or node key cannot act as an issuer. All keys are EC P-256,
which every TLS library supports.
"""

import datetime
import hashlib
import ipaddress
from collections.abc import Sequence
from dataclasses import dataclass

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kvorum.errors import InvalidInput, PermissionDenied
from kvorum.node import ANY_NODE

URI_SCHEME = "kvorum://"

AUTHORITY_LIFETIME = datetime.timedelta(days=20 * 365)
# Browsers reject certificates with a longer validity.
GATEWAY_LIFETIME = datetime.timedelta(days=365)
NODE_LIFETIME = datetime.timedelta(days=10 * 365)
# Some node's clock may be behind, or this one ahead. The CA and what the nodes use between them are valid from
# VALID_FROM. Browsers and users get certificates of limited length, which are only BACKDATED.
VALID_FROM = datetime.datetime(2000, 1, 1, tzinfo=datetime.UTC)
# A clock that shows an earlier time than this is wrong.
_EARLIEST_NOW = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)
BACKDATED = datetime.timedelta(hours=24)

# X.509's upper bound for a common name.
COMMON_NAME_MAX = 64


@dataclass(frozen=True, slots=True)
class CertificateAuthority:
    """The cluster CA's certificate and private key, in PEM."""

    certificate: bytes
    key: bytes


def new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def key_to_pem(key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey) -> bytes:
    """Encode the key as unencrypted PKCS #8. File permissions protect it."""
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def to_pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)


def fingerprint(certificate_pem: bytes) -> str:
    """Return the SHA-256 of the DER-encoded certificate, in hex."""
    der = x509.load_pem_x509_certificate(certificate_pem).public_bytes(serialization.Encoding.DER)
    return hashlib.sha256(der).hexdigest()


def make_authority(cluster_name: str, *, now: datetime.datetime) -> CertificateAuthority:
    return _authority(new_key(), _name(f"Kvorum CA {cluster_name}"), now)


def renew_authority(authority: CertificateAuthority, *, now: datetime.datetime) -> bytes:
    """Return the CA's certificate with a new period. Its key and name stay, so either one verifies all certificates."""
    key = serialization.load_pem_private_key(authority.key, password=None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    return _authority(key, x509.load_pem_x509_certificate(authority.certificate).subject, now).certificate


def _authority(key: ec.EllipticCurvePrivateKey, name: x509.Name, now: datetime.datetime) -> CertificateAuthority:
    since = min(VALID_FROM, now - BACKDATED)
    until = max(now, _EARLIEST_NOW) + AUTHORITY_LIFETIME
    builder = _builder(name, name, key.public_key(), since=since, until=until, serial=x509.random_serial_number())
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    builder = builder.add_extension(_usage(signs_certificates=True), critical=True)
    builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    return CertificateAuthority(certificate=to_pem(builder.sign(key, hashes.SHA256())), key=key_to_pem(key))


def make_request(key: ec.EllipticCurvePrivateKey, common_name: str) -> bytes:
    """Create a certificate signing request. The signer uses only its public key and chooses the names."""
    request = x509.CertificateSigningRequestBuilder().subject_name(_name(common_name)).sign(key, hashes.SHA256())
    return request.public_bytes(serialization.Encoding.PEM)


def sign_node(
    request: bytes, authority: CertificateAuthority, *, uid: str, name: str, address: str, now: datetime.datetime
) -> bytes:
    """Issue a node's server and client certificate. Raises InvalidInput for an invalid request or address."""
    names: list[x509.GeneralName] = [x509.UniformResourceIdentifier(f"{URI_SCHEME}node/{uid}")]
    names += [x509.DNSName(name), x509.DNSName(uid), x509.DNSName(ANY_NODE)]
    names.append(x509.IPAddress(parse_address(address)))
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    return _sign(request, authority, name, names, usages, now=min(now, VALID_FROM), until=now + NODE_LIFETIME)


def sign_user(
    request: bytes, authority: CertificateAuthority, *, user: str, ttl: datetime.timedelta, now: datetime.datetime
) -> bytes:
    """Issue a user's client certificate. The caller must validate `user` (`user@realm`)."""
    names: list[x509.GeneralName] = [x509.UniformResourceIdentifier(f"{URI_SCHEME}user/{user}")]
    return _sign(request, authority, user, names, [ExtendedKeyUsageOID.CLIENT_AUTH], now=now, until=now + ttl)


def sign_qemu(request: bytes, authority: CertificateAuthority, *, uid: str, now: datetime.datetime) -> bytes:
    """Issue the migration certificate of a node's QEMU. It has no holder URI, so it cannot authenticate to an agent."""
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    names: list[x509.GeneralName] = [x509.DNSName(uid)]
    return _sign(request, authority, "qemu", names, usages, now=min(now, VALID_FROM), until=now + NODE_LIFETIME)


def sign_gateway(
    request: bytes,
    authority: CertificateAuthority,
    *,
    names: Sequence[str],
    addresses: Sequence[str],
    now: datetime.datetime,
) -> bytes:
    """Issue the HTTPS server certificate for a node's gateway.

    It has no holder URI and no client usage, so it cannot authenticate to an agent.
    """
    found: list[x509.GeneralName] = [x509.DNSName(name) for name in names]
    found += [x509.IPAddress(ipaddress.ip_address(address)) for address in addresses]
    usages = [ExtendedKeyUsageOID.SERVER_AUTH]
    return _sign(request, authority, names[0], found, usages, now=now, until=now + GATEWAY_LIFETIME)


def matches_names(certificate_pem: bytes, *, names: Sequence[str], addresses: Sequence[str]) -> bool:
    """Return whether a gateway certificate covers exactly these names and addresses."""
    certificate = x509.load_pem_x509_certificate(certificate_pem)
    try:
        extension = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return False
    return set(extension.get_values_for_type(x509.DNSName)) == set(names) and {
        str(address) for address in extension.get_values_for_type(x509.IPAddress)
    } == set(addresses)


def valid_from(certificate_pem: bytes) -> datetime.datetime:
    return x509.load_pem_x509_certificate(certificate_pem).not_valid_before_utc


def expires(certificate_pem: bytes) -> datetime.datetime:
    return x509.load_pem_x509_certificate(certificate_pem).not_valid_after_utc


def self_sign(
    key: ec.EllipticCurvePrivateKey,
    *,
    name: str,
    uri: str,
    serial: int,
    since: datetime.datetime,
    until: datetime.datetime,
) -> bytes:
    """Create a self-signed leaf certificate. The output is deterministic (RFC 6979)."""
    subject = _name(name)
    builder = _builder(subject, subject, key.public_key(), since=since, until=until, serial=serial)
    builder = _leaf(builder, [x509.UniformResourceIdentifier(uri)], [ExtendedKeyUsageOID.CLIENT_AUTH])
    return to_pem(builder.sign(key, hashes.SHA256(), ecdsa_deterministic=True))


def is_issued_by(certificate_pem: bytes, authority_pem: bytes) -> bool:
    """Return whether the CA signed the certificate directly. Unlike TLS libraries, this accepts no intermediates."""
    certificate = x509.load_pem_x509_certificate(certificate_pem)
    try:
        certificate.verify_directly_issued_by(x509.load_pem_x509_certificate(authority_pem))
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True


def authority_named_in(certificate_pem: bytes) -> str:
    """Return the CA fingerprint stated in the certificate, or "". It is unverified: use it only for diagnostics."""
    try:
        extension = x509.load_pem_x509_certificate(certificate_pem).extensions.get_extension_for_class(
            x509.IssuerAlternativeName
        )
    except (ValueError, x509.ExtensionNotFound):
        return ""
    for uri in extension.value.get_values_for_type(x509.UniformResourceIdentifier):
        if uri.startswith(f"{URI_SCHEME}ca/"):
            return uri.removeprefix(f"{URI_SCHEME}ca/")
    return ""


def holder_of(certificate: x509.Certificate) -> tuple[str, str]:
    """Return the certificate's holder: `("node", uid)`, `("user", name)` or `("token", id)`.

    Raises PermissionDenied unless there is exactly one valid holder URI.
    """
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (ValueError, x509.ExtensionNotFound):
        raise PermissionDenied("the certificate has no identity URI") from None
    uris = [uri for uri in names.get_values_for_type(x509.UniformResourceIdentifier) if uri.startswith(URI_SCHEME)]
    if len(uris) != 1:
        raise PermissionDenied("the certificate must have exactly one identity URI")
    kind, slash, name = uris[0].removeprefix(URI_SCHEME).partition("/")
    if kind not in ("node", "user", "token") or not slash or not name:
        raise PermissionDenied("the certificate has an invalid identity URI")
    return kind, name


def parse_address(text: str, *, field: str = "address") -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """Parse a node's IP address, rejecting unspecified and multicast addresses."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        raise InvalidInput(f"invalid IP address {text!r}", field=field) from None
    if address.is_unspecified or address.is_multicast:
        raise InvalidInput(f"{text} is not a unicast address", field=field)
    return address


def _sign(
    request_pem: bytes,
    authority: CertificateAuthority,
    common_name: str,
    names: list[x509.GeneralName],
    usages: list[x509.ObjectIdentifier],
    *,
    now: datetime.datetime,
    until: datetime.datetime,
) -> bytes:
    try:
        request = x509.load_pem_x509_csr(request_pem)
        public = request.public_key()
        is_good = request.is_signature_valid
    except Exception as error:  # malformed ASN.1 and unknown curves raise unrelated exception types
        raise InvalidInput(f"cannot read the signing request: {error}", field="certificate_signing_request") from error
    if not is_good or not isinstance(public, ec.EllipticCurvePublicKey) or not isinstance(public.curve, ec.SECP256R1):
        raise InvalidInput("the signing request is not signed by a P-256 key", field="certificate_signing_request")
    issuer = x509.load_pem_x509_certificate(authority.certificate)
    key = serialization.load_pem_private_key(authority.key, password=None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    since, serial = now - BACKDATED, x509.random_serial_number()
    builder = _builder(_name(common_name), issuer.subject, public, since=since, until=until, serial=serial)
    builder = _leaf(builder, names, usages)
    hint = x509.UniformResourceIdentifier(f"{URI_SCHEME}ca/{fingerprint(authority.certificate)}")
    builder = builder.add_extension(x509.IssuerAlternativeName([hint]), critical=False)
    identifier = issuer.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    builder = builder.add_extension(
        x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier), critical=False
    )
    return to_pem(builder.sign(key, hashes.SHA256()))


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    public: ec.EllipticCurvePublicKey,
    *,
    since: datetime.datetime,
    until: datetime.datetime,
    serial: int,
) -> x509.CertificateBuilder:
    return x509.CertificateBuilder(
        issuer_name=issuer,
        subject_name=subject,
        public_key=public,
        serial_number=serial,
        not_valid_before=since,
        not_valid_after=until,
    )


def _leaf(
    builder: x509.CertificateBuilder, names: list[x509.GeneralName], usages: list[x509.ObjectIdentifier]
) -> x509.CertificateBuilder:
    # Key usage must forbid signing too: with only CA:FALSE, gRPC accepts a trusted self-signed leaf as an issuer.
    builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
    builder = builder.add_extension(_usage(signs_certificates=False), critical=True)
    builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=not signs_certificates,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name[:COMMON_NAME_MAX])])
