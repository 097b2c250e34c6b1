"""Creation and parsing of single-use join tokens.

A token is one line of text with a secret, an expiry time and the hash of the cluster CA. Both sides derive the same
P-256 key and certificate from these (HKDF, RFC 5869). The issuer stores only the certificate and the joining node
authenticates in the TLS handshake, so the secret is never sent. Editing the expiry or CA hash changes the key and
invalidates the token. `agent.services.nodes.cluster` stores and redeems tokens.
"""

import base64
import datetime
import hashlib
import re
from dataclasses import dataclass

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from kvorum.errors import InvalidInput, PermissionDenied, Refused

from .certificates import URI_SCHEME, key_to_pem, self_sign

DEFAULT_TTL_S = 3600
MAX_TTL_S = 604_800
TOKENS_DIRECTORY = "priv/join-tokens"

ID_BYTES = 5
SECRET_BYTES = 20

NEW_TOKEN = "create a new token on a member with 'kvorum cluster token'"  # noqa: S105 - a remedy, not a secret

_TEXT = re.compile(r"kv1\.([a-z2-7]{8})\.([a-z2-7]{32})\.([0-9a-f]{8})\.([0-9a-f]{64})")
# Order of the group of P-256 (FIPS 186-5).
_P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551


@dataclass(frozen=True, slots=True)
class JoinToken:
    id: str
    secret: bytes
    # Seconds since the epoch.
    expires: int
    # SHA-256 of the CA's certificate (DER), hex.
    ca_hash: str

    def __repr__(self) -> str:
        return f"JoinToken({self.id})"  # the secret must not reach a log


class StoredToken(msgspec.Struct, frozen=True, kw_only=True):
    """The stored record of an unused token, at `priv/join-tokens/<id>.json`."""

    id: str
    # PEM certificate whose private key the joining node must hold.
    certificate: str
    expires: int
    author: str


def make_token(*, ca_hash: str, ttl_s: int, now: datetime.datetime, random: bytes) -> JoinToken:
    """Create a token from ID_BYTES + SECRET_BYTES secure random bytes. Raises InvalidInput for an invalid TTL."""
    if not 0 < ttl_s <= MAX_TTL_S:
        raise InvalidInput(
            f"the join token lifetime must be 1 to {MAX_TTL_S} seconds, not {ttl_s}", field="ttl_seconds"
        )
    assert len(random) == ID_BYTES + SECRET_BYTES
    return JoinToken(
        id=base64.b32encode(random[:ID_BYTES]).decode().lower(),
        secret=random[ID_BYTES:],
        expires=int(now.timestamp()) + ttl_s,
        ca_hash=ca_hash,
    )


def render_token(token: JoinToken) -> str:
    secret = base64.b32encode(token.secret).decode().lower()
    return f"kv1.{token.id}.{secret}.{token.expires:08x}.{token.ca_hash}"


def parse_token(text: str) -> JoinToken:
    """Parse a token, raising InvalidInput if it is malformed. Only the cluster can check that it is valid."""
    match = _TEXT.fullmatch(text.strip())
    if match is None:
        raise InvalidInput(
            "malformed join token", field="token", remedy="copy the complete token printed by 'kvorum cluster token'"
        )
    name, secret, expires, ca_hash = match.groups()
    return JoinToken(id=name, secret=base64.b32decode(secret.upper()), expires=int(expires, 16), ca_hash=ca_hash)


def token_credentials(token: JoinToken) -> tuple[bytes, bytes]:
    """Derive the token's private key and self-signed certificate, in PEM."""
    key = _derive_key(token)
    until = datetime.datetime.fromtimestamp(token.expires, datetime.UTC)
    certificate = self_sign(
        key,
        name=f"join token {token.id}",
        uri=f"{URI_SCHEME}token/{token.id}",
        serial=int.from_bytes(hashlib.sha256(token.id.encode()).digest()[:16]) | 1,
        since=until - datetime.timedelta(seconds=2 * MAX_TTL_S),
        until=until,
    )
    return key_to_pem(key), certificate


def stored(token: JoinToken, *, author: str) -> StoredToken:
    _, certificate = token_credentials(token)
    return StoredToken(id=token.id, certificate=certificate.decode(), expires=token.expires, author=author)


def entry_path(token_id: str) -> str:
    return f"{TOKENS_DIRECTORY}/{token_id}.json"


def parse_stored(content: bytes) -> StoredToken:
    """Parse a stored token record. Raises PermissionDenied if it is corrupt."""
    try:
        token = msgspec.json.decode(content, type=StoredToken)
        # gRPC would ignore every trusted root that follows a malformed one.
        x509.load_pem_x509_certificate(token.certificate.encode())
    except (msgspec.DecodeError, ValueError, x509.InvalidVersion) as error:
        raise PermissionDenied(f"the join token's entry is damaged: {error}", remedy=NEW_TOKEN) from error
    return token


def require_unexpired(expires: int, *, now: datetime.datetime) -> None:
    """Raise Refused if the token has expired."""
    if now.timestamp() >= expires:
        moment = datetime.datetime.fromtimestamp(expires, datetime.UTC)
        raise Refused(
            f"the join token has expired, at {moment:%Y-%m-%d %H:%M:%S} UTC",
            remedy=f"{NEW_TOKEN}; if it is not {now:%Y-%m-%d %H:%M} UTC now, correct the node's clock instead",
            details={"field": "token"},
        )


def unknown_token() -> PermissionDenied:
    """Return the error for a well-formed token that is not in the store."""
    return PermissionDenied(
        "unknown join token: it has been used already or was revoked",
        remedy=f"{NEW_TOKEN}; if this one is new, join through a member that has quorum",
        details={"field": "token"},
    )


def wrong_authority(address: str) -> Refused:
    return Refused(
        f"{address} does not belong to the cluster that issued the join token: CA mismatch",
        remedy="check the address. If the cluster's CA was renewed, wait a minute; otherwise the connection may be "
        "intercepted. " + NEW_TOKEN.capitalize(),
        details={"field": "address"},
    )


def _derive_key(token: JoinToken) -> ec.EllipticCurvePrivateKey:
    info = f"kvorum join token 1|{token.id}|{token.expires}|{token.ca_hash}".encode()
    # Reducing 48 bytes modulo a 32-byte order leaves negligible bias (FIPS 186-5, A.2.1).
    material = HKDF(algorithm=hashes.SHA256(), length=48, salt=None, info=info).derive(token.secret)
    return ec.derive_private_key(int.from_bytes(material) % (_P256_ORDER - 1) + 1, ec.SECP256R1())
