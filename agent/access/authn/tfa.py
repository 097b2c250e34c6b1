"""TOTP (RFC 6238), single-use recovery codes and the second-factor file. Pure.

`priv/tfa.cfg` uses Proxmox VE's JSON format. Entries that Kvorum cannot verify (U2F, Yubico, and recovery codes or
WebAuthn keys created by Proxmox VE) are preserved, and a user with only those cannot log in. WebAuthn verification is
in `agent.access.authn.webauthn`.
"""

import base64
import hashlib
import hmac
import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import pyotp

from kvorum.config.limits import check_comment
from kvorum.errors import ConfigError, InvalidInput, Refused

from .webauthn import SecurityKey

TFA_CFG = "priv/tfa.cfg"
# Time steps accepted before and after the current one, to allow for clock skew.
WINDOW = 1
RECOVERY_CODES = 10
# All users share one file, and each may edit their own part of it.
FACTORS_MAX, DESCRIPTION_MAX, URI_MAX = 32, 255, 1024
_HASHED = "sha256:"
_CODE = re.compile(r"[0-9]{6,8}")


@dataclass(frozen=True, slots=True)
class Totp:
    """A TOTP factor. `uri` is the `otpauth://totp/…` URI, including the secret."""

    id: str
    uri: str
    description: str = ""
    created: int = 0
    is_enabled: bool = True


@dataclass(frozen=True, slots=True)
class Factors:
    """One user's second factors. `recovery` holds hashes of unused codes, and `others` the unsupported types."""

    totp: tuple[Totp, ...] = ()
    recovery: tuple[str, ...] = ()
    others: tuple[str, ...] = ()
    keys: tuple[SecurityKey, ...] = ()

    @property
    def is_there(self) -> bool:
        return bool(self.totp or self.keys or self.recovery or self.others)

    @property
    def kinds(self) -> tuple[str, ...]:
        """The factor types that can be used to log in."""
        totp = ("totp",) if any(totp.is_enabled for totp in self.totp) else ()
        keys = ("webauthn",) if any(key.is_enabled for key in self.keys) else ()
        return (*totp, *keys, *(("recovery",) if self.recovery else ()))

    @property
    def ids(self) -> frozenset[str]:
        """The IDs of the TOTP factors and security keys."""
        return frozenset({*(totp.id for totp in self.totp), *(key.id for key in self.keys)})

    def without_relying_party(self) -> "Factors":
        """Return a copy with security keys marked unusable, for when no relying party is configured."""
        return replace(self, keys=(), others=(*self.others, "webauthn")) if self.keys else self


@dataclass(frozen=True, slots=True)
class MatchedCode:
    """The factor that a code matched: a TOTP ID and time step, or a recovery code hash."""

    totp: str = ""
    step: int = 0
    recovery: str = ""


@dataclass(frozen=True, slots=True)
class FactorFile:
    """The parsed `priv/tfa.cfg`. `content` is never modified in place."""

    content: Mapping[str, Any] = field(default_factory=dict)

    @classmethod
    def parse(cls, content: bytes) -> "FactorFile":
        """Parse the file, or raise ConfigError."""
        if not content.strip():
            return cls()
        try:
            found = json.loads(content)
        except ValueError as error:
            raise ConfigError(
                f"invalid second-factor file: {error}", path=TFA_CFG, remedy="restore the previous version"
            ) from error
        users = found.get("users", {}) if isinstance(found, dict) else None
        if not isinstance(users, dict) or not all(isinstance(kinds, dict) for kinds in users.values()):
            raise ConfigError(
                "invalid second-factor file: 'users' must map user IDs to objects",
                path=TFA_CFG,
                remedy="restore the previous version",
            )
        return cls(found)

    def render(self) -> bytes:
        return json.dumps(self.content, indent=1, ensure_ascii=False).encode() + b"\n"

    def of(self, user: str) -> Factors:
        kinds = self.content.get("users", {}).get(user, {})
        totp = tuple(one for entry in _rows(kinds.get("totp")) if (one := _totp(entry)) is not None)
        recovery = kinds.get("recovery")
        hashes = recovery.get("entries", []) if isinstance(recovery, dict) else []
        own = tuple(digest for digest in hashes if isinstance(digest, str) and digest.startswith(_HASHED))
        rows = _rows(kinds.get("webauthn"))
        keys = tuple(key for entry in rows if (key := _security_key(entry)) is not None)
        others = [kind for kind, value in kinds.items() if value and kind not in ("totp", "webauthn", "recovery")]
        if len(keys) < len(rows):
            others.append("webauthn")
        if any(digest for digest in hashes) and not own:
            others.append("recovery")
        if len(totp) < len(_rows(kinds.get("totp"))):
            others.append("totp")
        return Factors(totp, own, tuple(sorted(others)), keys)

    def with_totp(self, user: str, added: Totp) -> "FactorFile":
        check_comment(added.uri, field="uri", limit=URI_MAX)
        self._check_new(user, added.description)
        kinds = self._kinds(user)
        info = {"id": added.id, "description": added.description, "created": added.created, "enable": added.is_enabled}
        return self._with(user, {**kinds, "totp": [*_rows(kinds.get("totp")), {"info": info, "entry": added.uri}]})

    def with_key(self, user: str, key: SecurityKey) -> "FactorFile":
        """Return a copy with the key added, replacing any key with the same ID."""
        if key.id not in self.of(user).ids:
            self._check_new(user, key.description)
        kinds = self._kinds(user)
        info = {"id": key.id, "description": key.description, "created": key.created, "enable": key.is_enabled}
        entry = {
            "credential": base64.b64encode(key.credential).decode(),
            "public-key": base64.b64encode(key.public_key).decode(),
            "counter": key.counter,
        }
        others = [row for row in _rows(kinds.get("webauthn")) if row.get("info", {}).get("id") != key.id]
        return self._with(user, {**kinds, "webauthn": [*others, {"info": info, "entry": entry}]})

    def _check_new(self, user: str, description: str) -> None:
        check_comment(description, field="description", limit=DESCRIPTION_MAX)
        if len(self.of(user).ids) >= FACTORS_MAX:
            raise Refused(f"a user can have at most {FACTORS_MAX} second factors", remedy="remove one first")

    def described(self, user: str, factor: str, *, description: str | None, is_enabled: bool | None) -> "FactorFile":
        """Return a copy with a factor's description and enabled flag updated. None means unchanged."""
        factors = self.of(user)
        stored = {totp.id: totp.description for totp in factors.totp} | {
            key.id: key.description for key in factors.keys
        }
        check_comment(description or "", stored.get(factor, ""), field="description", limit=DESCRIPTION_MAX)
        given = {"description": description, "enable": is_enabled}
        change = {name: value for name, value in given.items() if value is not None}
        kinds = dict(self._kinds(user))
        for kind in ("totp", "webauthn"):
            if kind in kinds:
                kinds[kind] = [
                    {**row, "info": {**row["info"], **change}} if row.get("info", {}).get("id") == factor else row
                    for row in _rows(kinds[kind])
                ]
        return self._with(user, kinds)

    def with_recovery(self, user: str, hashes: Sequence[str], *, now: int) -> "FactorFile":
        """Return a copy with the user's recovery codes replaced."""
        return self._with(user, {**self._kinds(user), "recovery": {"entries": list(hashes), "created": now}})

    def without(self, user: str, factor: str) -> "FactorFile":
        """Return a copy without the given factor ID or `recovery`. A missing factor is ignored."""
        kinds = dict(self._kinds(user))
        if factor == "recovery":
            kinds.pop("recovery", None)
        else:
            for kind in ("totp", "webauthn"):
                kinds[kind] = [row for row in _rows(kinds.get(kind)) if row.get("info", {}).get("id") != factor]
        return self._with(user, {kind: value for kind, value in kinds.items() if value})

    def without_user(self, user: str) -> "FactorFile":
        return self._with(user, {})

    def without_recovery_code(self, user: str, hashed: str) -> "FactorFile":
        kinds = self._kinds(user)
        recovery = kinds.get("recovery", {})
        kept = [entry for entry in recovery.get("entries", []) if entry != hashed]
        return self._with(user, {**kinds, "recovery": {**recovery, "entries": kept}})

    def _kinds(self, user: str) -> Mapping[str, Any]:
        found: Mapping[str, Any] = self.content.get("users", {}).get(user, {})
        return found

    def _with(self, user: str, kinds: Mapping[str, Any]) -> "FactorFile":
        users = {name: value for name, value in self.content.get("users", {}).items() if name != user}
        return FactorFile({**self.content, "users": {**users, user: dict(kinds)} if kinds else users})


def check(factors: Factors, code: str, *, now: float, last_steps: Mapping[str, int]) -> MatchedCode | None:
    """Match `totp:123456`, `recovery:…` or a bare code against the factors. Return None if it is wrong.

    `last_steps` holds the last accepted time step per TOTP ID, to prevent replay.
    """
    kind, colon, rest = code.partition(":")
    text = (rest if colon else code).strip()
    if kind != "recovery" or not colon:
        for one in factors.totp:
            step = _step_of(one, text, now) if one.is_enabled else None
            if step is not None and step > last_steps.get(one.id, -1):
                return MatchedCode(totp=one.id, step=step)
    if kind != "totp" or not colon:
        wanted = hash_recovery(text)
        for hashed in factors.recovery:
            if hmac.compare_digest(hashed, wanted):
                return MatchedCode(recovery=hashed)
    return None


def parse_uri(uri: str) -> pyotp.TOTP:
    """Parse a TOTP URI. Raises InvalidInput if it is invalid or its secret is shorter than 80 bits."""
    try:
        found = pyotp.parse_uri(uri)
        if isinstance(found, pyotp.TOTP) and len(found.byte_secret()) >= 10 and 15 <= found.interval <= 120:
            return found
    except (ValueError, TypeError) as error:
        cause = f": {error}"
    else:
        cause = ""
    raise InvalidInput(
        f"invalid TOTP URI{cause}",
        field="uri",
        remedy="use otpauth://totp/NAME?secret=BASE32 with a secret of at least 16 characters",
    )


def hash_recovery(code: str) -> str:
    """Hash a recovery code with SHA-256. Codes have 80 random bits, so a slow hash is unnecessary."""
    plain = "".join(character for character in code.lower() if character.isalnum())
    return _HASHED + hashlib.sha256(f"kvorum recovery\0{plain}".encode()).hexdigest()


def _step_of(one: Totp, code: str, now: float) -> int | None:
    if not _CODE.fullmatch(code):
        return None
    try:
        totp = parse_uri(one.uri)
    except InvalidInput:
        return None
    present = int(now) // totp.interval
    matching = [
        step
        for step in range(present - WINDOW, present + WINDOW + 1)
        if hmac.compare_digest(totp.generate_otp(step), code)
    ]
    return max(matching, default=None)


def _totp(entry: Mapping[str, Any]) -> Totp | None:
    info, uri = entry.get("info"), entry.get("entry")
    if not isinstance(info, dict) or not isinstance(uri, str) or not isinstance(info.get("id"), str):
        return None
    created = info.get("created", 0)
    return Totp(
        id=info["id"],
        uri=uri,
        description=str(info.get("description", "")),
        created=created if isinstance(created, int) else 0,
        is_enabled=info.get("enable", True) is not False,
    )


def _security_key(entry: Mapping[str, Any]) -> SecurityKey | None:
    """Parse a security key entry. Return None if it is malformed or was created by Proxmox VE."""
    info, found = entry.get("info"), entry.get("entry")
    if not isinstance(info, dict) or not isinstance(found, dict) or not isinstance(info.get("id"), str):
        return None
    try:
        return SecurityKey(
            id=info["id"],
            credential=base64.b64decode(found["credential"], validate=True),
            public_key=base64.b64decode(found["public-key"], validate=True),
            counter=int(found.get("counter", 0)),
            description=str(info.get("description", "")),
            created=int(info.get("created", 0)),
            is_enabled=info.get("enable", True) is not False,
        )
    except (KeyError, ValueError, TypeError):
        return None


def _rows(value: object) -> list[dict[str, Any]]:
    return [item for item in value if isinstance(item, dict)] if isinstance(value, list) else []
