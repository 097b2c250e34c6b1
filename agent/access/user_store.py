"""Writes users, permissions and secrets to the store, using compare-and-swap with retries.

The edits are defined in `agent.access.user_edits`. A user is created before their secrets are written, so a rejected name
cannot overwrite another user's secret. A secret without a user grants no access. Every change reloads the `AccessCache`.
"""

import secrets
import uuid
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace

from agent.store import edit as store_edit
from clusterfs import cluster_time
from kvorum.config.user_cfg import USER_CFG, UserConfig, parse_user_id
from kvorum.errors import AlreadyExists, InvalidInput, NotFound, Unsupported

from . import user_edits
from .authn import passwords, secret_files, sessions, tfa, tickets, webauthn
from .authn.secret_files import ENDED_SESSIONS, REVOKED_TICKETS, SHADOW_CFG, TOKEN_CFG
from .authn.tfa import TFA_CFG, FactorFile, Factors, Totp
from .cache import AccessCache
from .user_edits import Edit, TokenSpec, UserSpec

PVE_REALM = "pve"
REVOKED_AHEAD_S = 3
# The files of `without_secrets`.
SECRET_FILES = (TOKEN_CFG, TFA_CFG, REVOKED_TICKETS)


class UserStore:
    def __init__(self, register: AccessCache) -> None:
        self._register = register

    async def change(self, edit: Edit, *, reason: str) -> UserConfig:
        """Apply an edit to `user.cfg`. Raises the edit's errors, NoQuorum, or ConfigError for a corrupt file."""

        def apply(content: bytes) -> tuple[UserConfig, bytes]:
            before = UserConfig.parse(content)
            after = edit(before)
            return after, content if after == before else after.to_bytes()

        config, _ = await store_edit.change(self._register.files, USER_CFG, apply, reason=reason)
        await self._register.reload()
        return config

    async def create_user(self, name: str, spec: UserSpec, password: str, realms: list[str]) -> None:
        """Create a user. With an empty `password`, password login is not possible until one is set."""
        if password:
            passwords.check_new(password)
            _require_pve_realm(name)
        hashed = await passwords.hash_password(password) if password else ""
        await self.change(user_edits.create_user(name, spec, realms), reason=f"users: create {name}")
        if name.endswith(f"@{PVE_REALM}"):
            await self._write_hash(name, hashed)  # an empty hash clears any password left by a former user

    async def update_user(self, name: str, spec: UserSpec) -> None:
        await self.change(user_edits.update_user(name, spec), reason=f"users: change {name}")
        if spec.is_enabled is False:
            await self.revoke_tickets(name)

    async def delete_user(self, name: str) -> None:
        # Validate first, then delete the secrets before the user. A partial failure then leaves a user who cannot log
        # in, rather than a password for the next user of that name.
        edit = user_edits.delete_user(name)
        edit((await self._register.afresh()).config)
        if name.endswith(f"@{PVE_REALM}"):
            await self._write_hash(name, "")
        for path in SECRET_FILES:

            def forget(content: bytes, path: str = path) -> tuple[None, bytes]:
                return None, without_secrets(path, content, {name}, now=self._register.now())

            await store_edit.change(self._register.files, path, forget, reason=f"users: secrets of {name}")
        await self.change(edit, reason=f"users: delete {name}")

    async def set_password(self, name: str, password: str) -> None:
        """Set a password and revoke the user's tickets.

        Raises NotFound, InvalidInput, or Unsupported for an external realm.
        """
        user_edits.require_user((await self._register.afresh()).config, name)
        _require_pve_realm(name)
        passwords.check_new(password)
        await self._write_hash(name, await passwords.hash_password(password))
        await self.revoke_tickets(name)

    async def add_totp(self, name: str, uri: str, description: str, code: str) -> str:
        """Add a TOTP factor and return its ID.

        `code` must be a current code, to confirm that the authenticator has the secret. Raises InvalidInput or
        NotFound.
        """
        user_edits.require_user((await self._register.afresh()).config, name)
        tfa.parse_uri(uri)
        factor = Totp(f"totp-{uuid.uuid4()}", uri, description.strip(), int(self._register.now()))
        if tfa.check(Factors((factor,)), code, now=self._register.now(), last_steps={}) is None:
            raise InvalidInput(
                "the TOTP code is wrong or has expired", field="code", remedy="check the clocks and try the next code"
            )
        await self._change_factors(lambda file: file.with_totp(name, factor), f"users: an authenticator of {name}")
        await self._mark(name)
        return factor.id

    async def begin_key_registration(self, name: str) -> str:
        """Return WebAuthn registration options as JSON. Raises NotFound, or Refused if `webauthn` is not configured."""
        known = await self._register.afresh()
        user_edits.require_user(known.config, name)
        site, nonce = webauthn.require_relying_party(known.site), secrets.token_bytes(webauthn.RANDOM_BYTES)
        keys, ring, now = known.factors_of(name).keys, await self._register.ring(), self._register.now()
        return webauthn.registration_options(ring, site, name, keys, nonce=nonce, now=now)

    async def add_key(self, name: str, credential: str, description: str) -> str:
        """Register a security key and return its ID. Raises InvalidInput, NotFound or Refused."""
        known = await self._register.afresh()
        user_edits.require_user(known.config, name)
        site = webauthn.require_relying_party(known.site)
        made = webauthn.register(known.ring, site, name, credential, now=self._register.now())
        key = replace(made, id=f"webauthn-{uuid.uuid4()}", description=description.strip())
        if any(one.credential == key.credential for one in known.factors_of(name).keys):
            raise AlreadyExists("this security key is already registered", remedy=f"see 'kvorum user factors {name}'")
        await self._change_factors(lambda file: file.with_key(name, key), f"users: a security key of {name}")
        await self._mark(name)
        return key.id

    async def describe_factor(
        self, name: str, factor: str, *, description: str | None, is_enabled: bool | None
    ) -> None:
        """Update a factor's description and enabled flag; None means unchanged.

        Raises NotFound, also for recovery codes, which have neither field.
        """
        known = (await self._register.afresh()).factors_of(name)
        if factor not in known.ids:
            raise NotFound(f"{name} has no second factor {factor!r}", remedy=f"see 'kvorum user factors {name}'")
        await self._change_factors(
            lambda file: file.described(name, factor, description=description, is_enabled=is_enabled),
            f"users: change {factor} of {name}",
        )

    async def add_recovery_codes(self, name: str) -> list[str]:
        """Replace the user's recovery codes and return them. They cannot be retrieved later. Raises NotFound."""
        user_edits.require_user((await self._register.afresh()).config, name)
        codes = [secrets.token_hex(10) for _ in range(tfa.RECOVERY_CODES)]
        codes = ["-".join(code[at : at + 5] for at in range(0, len(code), 5)) for code in codes]
        hashes, now = [tfa.hash_recovery(code) for code in codes], int(self._register.now())
        await self._change_factors(
            lambda file: file.with_recovery(name, hashes, now=now), f"users: recovery codes of {name}"
        )
        await self._mark(name)
        return codes

    async def remove_factor(self, name: str, factor: str) -> None:
        """Remove a factor by ID, the `recovery` codes, or `all` factors including unsupported types. Raises NotFound."""
        if factor == "all":
            user_edits.require_user((await self._register.afresh()).config, name)
            await self._change_factors(lambda file: file.without_user(name), f"users: no second factor for {name}")
            await self._mark(name)
            return
        known = (await self._register.afresh()).factors
        there = known.of(name) if known is not None else Factors()
        if factor not in {*there.ids, *(("recovery",) if there.recovery else ())}:
            raise NotFound(f"{name} has no second factor {factor!r}", remedy=f"see 'kvorum user factors {name}'")
        await self._change_factors(lambda file: file.without(name, factor), f"users: remove {factor} of {name}")
        await self._mark(name)

    async def _change_factors(self, change: Callable[[FactorFile], FactorFile], reason: str) -> None:
        def edit(content: bytes) -> tuple[None, bytes]:
            before = FactorFile.parse(content)
            after = change(before)
            return None, content if after == before else after.render()

        await store_edit.change(self._register.files, TFA_CFG, edit, reason=reason)
        await self._register.reload()

    async def _mark(self, name: str) -> None:
        """Update the second-factor marker in `user.cfg`, for tools that read only that file."""
        factors = (await self._register.known()).factors
        is_there = factors is not None and factors.of(name).is_there
        await self.change(
            user_edits.mark_second_factor(name, is_there=is_there), reason=f"users: second factor of {name}"
        )

    async def revoke_tickets(self, *names: str) -> None:
        """Revoke all tickets issued to these users so far, cluster-wide."""
        for name in names:
            parse_user_id(name)

        def edit(content: bytes) -> tuple[None, bytes]:
            return None, _with_revocations(content, names, self._register.now())

        whose = names[0] if len(names) == 1 else f"{len(names)} users"
        await store_edit.change(
            self._register.files, REVOKED_TICKETS, edit, reason=f"users: revoke the tickets of {whose}"
        )
        await self._register.reload()

    async def end_session(self, user: str, session: str) -> None:
        """Revoke one login session cluster-wide. Idempotent."""
        parse_user_id(user)
        if not sessions.is_id(session):
            raise InvalidInput(
                f"invalid session ID {session[:40]!r}", field="session", remedy="see 'kvorum session list'"
            )
        now = int(cluster_time.not_in_the_past(self._register.now()))

        def edit(content: bytes) -> tuple[None, bytes]:
            # Revoked sessions cannot renew tickets.
            kept = _still_needed(secret_files.parse_revoked(content, ENDED_SESSIONS), now)
            return None, secret_files.render_revoked({f"{user}/{session}": now, **kept})

        await store_edit.change(self._register.files, ENDED_SESSIONS, edit, reason=f"users: end a session of {user}")
        await self._register.reload()

    async def create_token(self, token: str, spec: TokenSpec) -> str:
        """Create an API token and return its secret, which cannot be retrieved later."""
        await self.change(user_edits.create_token(token, spec), reason=f"users: create token {token}")
        return await self._new_secret(token)

    async def renew_token(self, token: str) -> str:
        """Replace the API token's secret and return the new one."""
        user_edits.require_token((await self._register.afresh()).config, token)
        return await self._new_secret(token)

    async def delete_token(self, token: str) -> None:
        await self.change(user_edits.delete_token(token), reason=f"users: delete token {token}")
        await self._forget_tokens(lambda one: one == token)

    async def _new_secret(self, token: str) -> str:
        secret = str(uuid.uuid4())

        def edit(content: bytes) -> tuple[None, bytes]:
            hashes = secret_files.parse_tokens(content)
            return None, secret_files.render_tokens({**hashes, token: secret_files.hash_token(secret)}, content)

        await store_edit.change(self._register.files, TOKEN_CFG, edit, reason=f"users: a secret for token {token}")
        await self._register.reload()
        return secret

    async def _forget_tokens(self, is_gone: Callable[[str], bool]) -> None:
        def edit(content: bytes) -> tuple[None, bytes]:
            return None, _without_tokens(content, is_gone)

        await store_edit.change(self._register.files, TOKEN_CFG, edit, reason="users: forget secrets of tokens")
        await self._register.reload()

    async def _write_hash(self, user: str, hashed: str) -> None:
        """Store the user's password hash. An empty hash removes the password."""
        name, _ = parse_user_id(user)

        def edit(content: bytes) -> tuple[None, bytes]:
            hashes = secret_files.parse_shadow(content)
            others = {one: old for one, old in hashes.items() if one != name}
            after = {**others, name: hashed} if hashed else others
            return None, content if after == hashes else secret_files.render_shadow(after, content)

        await store_edit.change(self._register.files, SHADOW_CFG, edit, reason=f"users: password of {user}")
        await self._register.reload()


def without_secrets(path: str, content: bytes, users: Collection[str], *, now: float) -> bytes:
    """Return one of SECRET_FILES without the users' API tokens, second factors or tickets."""
    if path == TOKEN_CFG:
        return _without_tokens(content, lambda token: token.rpartition("!")[0] in users)
    if path == REVOKED_TICKETS:
        return _with_revocations(content, users, now)
    before = after = FactorFile.parse(content)
    for user in before.content.get("users", {}).keys() & users:
        after = after.without_user(user)
    return content if after == before else after.render()


def _without_tokens(content: bytes, is_gone: Callable[[str], bool]) -> bytes:
    hashes = secret_files.parse_tokens(content)
    kept = {token: hashed for token, hashed in hashes.items() if not is_gone(token)}
    return content if kept == hashes else secret_files.render_tokens(kept, content)


def _with_revocations(content: bytes, users: Collection[str], now: float) -> bytes:
    # Also cover recent tickets from nodes whose clocks are slightly ahead.
    at = int(cluster_time.not_in_the_past(now)) + REVOKED_AHEAD_S
    kept = _still_needed(secret_files.parse_revoked(content), at)
    # Each revocation needs a time of its own, because tickets may have signed the previous one.
    return secret_files.render_revoked(kept | {user: max(at, kept.get(user, 0) + 1) for user in users})


def _still_needed(revoked: Mapping[str, int], now: int) -> dict[str, int]:
    """Drop the revocations that are older than any valid ticket."""
    is_trusted = cluster_time.is_clock_trusted()
    return {key: at for key, at in revoked.items() if not is_trusted or now - at < 2 * tickets.LIFETIME_S}


def _require_pve_realm(name: str) -> None:
    """Raise Unsupported unless the user is in the `pve` realm."""
    realm = parse_user_id(name)[1]
    if realm != PVE_REALM:
        raise Unsupported(
            f"Kvorum does not manage the passwords of realm {realm}",
            remedy=f"change the password of {name} in that realm (for PAM, run 'passwd' on each node)",
        )
