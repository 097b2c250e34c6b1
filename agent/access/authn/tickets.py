"""Login tickets, which clients send instead of a password. Pure: the caller supplies keys, randomness and time.

    PVE:alice@pve:65F0C2AB::hQ8…=

A ticket holds the user, issue time (hex seconds), session and signature, in the format that Proxmox VE clients expect.
It is valid for two hours and signed with HMAC-SHA-256 under a cluster-wide key. The key rotates daily, and the previous
one is still accepted so that no ticket expires early. CSRF tokens use the same keys and sign only the user and time.

A revocation ends the tickets dated up to its time. If a wrong clock has put that time in the future, a new ticket also
signs it, which proves that the ticket is the later one.
"""

import base64
import hashlib
import hmac
import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from urllib.parse import quote

import msgspec

from kvorum.config.user_cfg import parse_user_id
from kvorum.errors import ConfigError, InvalidInput, Unauthenticated

LIFETIME_S = 2 * 3600
KEY_LIFETIME_S = 24 * 3600
# Tolerated clock skew between nodes.
CLOCK_SKEW_S = 300
# A ticket is dated at most this far ahead to get past a revocation.
POSTDATED_MAX_S = 60
KEY_BYTES = 32
SIGNATURE_BYTES = 32
SESSION_RANDOM_BYTES = 9
# Time allowed between the password and the second factor.
CHALLENGE_LIFETIME_S = 300

_TICKET = re.compile(r"(PVE:([^:\s]{1,64}):([0-9A-F]{8,9}))::([A-Za-z0-9+/=]{1,100})")
_CHALLENGE = re.compile(r"(PVE:!tfa![^:\s]{1,16000}:([0-9A-F]{8,9}))::([A-Za-z0-9+/=]{1,100})")
_CSRF = re.compile(r"([0-9A-F]{8,9}):([A-Za-z0-9+/=]{1,100})")


class Key(msgspec.Struct, frozen=True, kw_only=True):
    """A ticket signing key. `made_at` is in Unix seconds, and `secret` is base64 in JSON."""

    secret: bytes
    made_at: int


class KeyRing(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The current signing key, followed by the previous one."""

    keys: tuple[Key, ...] = ()

    def is_due(self, now: float) -> bool:
        """Return whether the key is due for rotation."""
        return not self.keys or abs(now - self.keys[0].made_at) >= KEY_LIFETIME_S

    def rotated(self, secret: bytes, *, now: float) -> "KeyRing":
        assert len(secret) == KEY_BYTES
        return KeyRing(keys=(Key(secret=secret, made_at=int(now)), *self.keys[:1]))

    def render(self) -> bytes:
        return msgspec.json.encode(self) + b"\n"

    @classmethod
    def parse(cls, content: bytes, path: str) -> "KeyRing":
        """Parse the key file, or raise ConfigError."""
        try:
            ring = msgspec.json.decode(content, type=cls) if content else cls()
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise ConfigError(
                f"invalid ticket key file: {error}", path=path, remedy="remove the file to generate a new key"
            ) from error
        if any(len(key.secret) != KEY_BYTES for key in ring.keys):
            raise ConfigError(
                "a ticket signing key has the wrong length", path=path, remedy="remove the file to generate a new key"
            )
        return ring


@dataclass(frozen=True, slots=True)
class Ticket:
    """A parsed ticket. `session` identifies the original login and is kept across renewals."""

    user: str
    issued_at: int
    session: str = ""


def new_session(nonce: bytes, *, now: float) -> str:
    """Return a unique session ID that starts with its creation time."""
    assert len(nonce) == SESSION_RANDOM_BYTES
    return f"{int(now):08x}{nonce.hex()}"


def session_began(session: str) -> int:
    """Return the session's start in Unix seconds, or 0 for a ticket issued without a session."""
    return int(session[:8] or "0", 16)


def issue(ring: KeyRing, user: str, *, now: float, session: str = "", not_before: int = 0) -> str:
    """Issue a ticket. It outlasts `not_before`, the user's last revocation time."""
    if not_before >= now + POSTDATED_MAX_S:
        claim = f"PVE:{user}:{int(now):08X}"
        return f"{claim}::{_seal(ring.keys[0], _after(claim, not_before), bytes.fromhex(session))}"
    claim = f"PVE:{user}:{max(int(now), not_before + 1):08X}"
    return f"{claim}::{_seal(ring.keys[0], claim, bytes.fromhex(session))}"


def read(text: str, *, now: float) -> Ticket:
    """Parse a ticket without verifying its signature. Raises Unauthenticated if it is malformed or expired."""
    match = _TICKET.fullmatch(text)
    if match is None or not _is_fresh(int(match[3], 16), now):
        raise invalid_ticket()
    try:
        parse_user_id(match[2])
        session = base64.b64decode(match[4], validate=True)[:-SIGNATURE_BYTES]
    except (InvalidInput, ValueError):
        raise invalid_ticket() from None
    return Ticket(match[2], int(match[3], 16), session.hex())


def verify(ring: KeyRing, text: str, *, now: float, revoked: Mapping[str, int]) -> Ticket:
    """Verify and return a ticket. Raises the same Unauthenticated error whether it is forged, expired or revoked."""
    ticket = read(text, now=now)
    claim, _, seal = text.partition("::")
    session = bytes.fromhex(ticket.session)
    if ticket.issued_at <= (revoked_at := revoked.get(ticket.user, 0)):
        claim = _after(claim, revoked_at)
        ticket = replace(ticket, issued_at=revoked_at + 1)
    # Compare the encoded text, because several base64 strings can decode to the same bytes.
    if not any(hmac.compare_digest(_seal(key, claim, session), seal) for key in ring.keys):
        raise invalid_ticket()
    return ticket


def challenge(ring: KeyRing, user: str, asked: str, *, now: float, not_before: int = 0) -> str:
    """Create a signed second-factor challenge, which confirms the password but is not a ticket.

    `asked` lists the accepted factors in Proxmox VE's JSON format.
    """
    claim = f"PVE:!tfa!{quote(asked, safe='')}:{int(now):08X}"
    return f"{claim}::{sign(ring.keys[0], 'tfa', _challenge_claim(claim, user, int(now), not_before))}"


def is_challenge(ring: KeyRing, text: str, user: str, *, now: float, revoked: Mapping[str, int]) -> bool:
    match = _CHALLENGE.fullmatch(text)
    if match is None:
        return False
    issued_at = int(match[2], 16)
    claim = _challenge_claim(match[1], user, issued_at, revoked.get(user, 0))
    return _is_signed(ring, "tfa", claim, match[3]) and -CLOCK_SKEW_S <= now - issued_at < CHALLENGE_LIFETIME_S


def _challenge_claim(claim: str, user: str, issued_at: int, revoked_at: int) -> str:
    return f"{claim}:{user}" if issued_at > revoked_at else _after(f"{claim}:{user}", revoked_at)


def _after(claim: str, revoked_at: int) -> str:
    return f"{claim} after {revoked_at}"


def challenged_at(text: str) -> int:
    """Return when a verified challenge was issued, in Unix seconds."""
    return int(text.rpartition("::")[0].rpartition(":")[2], 16)


def csrf_token(ring: KeyRing, user: str, *, now: float) -> str:
    stamp = f"{int(now):08X}"
    return f"{stamp}:{sign(ring.keys[0], 'csrf', f'{stamp}:{user}')}"


def is_csrf_token(ring: KeyRing, text: str, user: str, *, now: float) -> bool:
    match = _CSRF.fullmatch(text)
    if match is None:
        return False
    return _is_fresh(int(match[1], 16), now) and _is_signed(ring, "csrf", f"{match[1]}:{user}", match[2])


def invalid_ticket() -> Unauthenticated:
    return Unauthenticated("permission denied - invalid PVE ticket", remedy="log in again")


def _is_fresh(issued_at: int, now: float) -> bool:
    return -CLOCK_SKEW_S <= now - issued_at < LIFETIME_S


def _is_signed(ring: KeyRing, purpose: str, claim: str, signature: str) -> bool:
    return any(hmac.compare_digest(sign(key, purpose, claim), signature) for key in ring.keys)


def _seal(key: Key, claim: str, session: bytes) -> str:
    signature = base64.b64decode(sign(key, "ticket", f"{claim}:{session.hex()}" if session else claim))
    return base64.b64encode(session + signature).decode()


def sign(key: Key, purpose: str, claim: str) -> str:
    """Sign a claim with HMAC-SHA-256. `purpose` prevents reusing a signature in another context."""
    digest = hmac.new(key.secret, f"kvorum {purpose}\0{claim}".encode(), hashlib.sha256).digest()
    return base64.b64encode(digest).decode()
