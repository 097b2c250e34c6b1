"""OpenID Connect login: maps the provider's claims to a user, creating the user if the realm sets `autocreate`.

Second factors are left to the provider. `agent.access.realms.openid_provider` implements the protocol.
"""

import logging
import secrets
from collections.abc import Sequence
from urllib.parse import urlsplit

from agent.access import user_edits
from agent.access.authn.login import Authenticator, LoginResult
from agent.access.authz.permissions import why_inactive
from agent.access.user_edits import UserSpec
from agent.access.user_store import UserStore
from kvorum.config.user_cfg import UserConfig, parse_name, parse_user_id
from kvorum.errors import (
    AlreadyExists,
    ConfigError,
    InvalidInput,
    KvorumError,
    NotFound,
    Timeout,
    Unauthenticated,
    Unreachable,
)

from . import openid_state
from .config import RealmConfig
from .ldap_sync import foreign_group_suffixes
from .openid_provider import Claims, Providers

log = logging.getLogger(__name__)

# Proxmox VE's aliases for standard claims.
_CLAIMS = {"subject": "sub", "username": "preferred_username"}
CODE_MAX = 4096


class OpenId:
    def __init__(self, access: Authenticator) -> None:
        self._access = access
        self._register = access.register
        self._user_store = UserStore(access.register)
        self._providers = Providers()

    async def login_url(self, realm_name: str, redirect_url: str) -> tuple[str, str]:
        """Return the provider's login URL and a key that the browser keeps until it returns to `redirect_url`.

        Raises NotFound, InvalidInput or Timeout.
        """
        realm = await self._realm(realm_name)
        if not _is_redirect_url(redirect_url):
            raise InvalidInput("invalid redirect URL", field="redirect-url", remedy="write https://HOST:8006")
        nonce, now = secrets.token_bytes(openid_state.RANDOM_BYTES), self._register.now()
        attempt = openid_state.begin(await self._register.ring(), realm.name, redirect_url, nonce=nonce, now=now)
        try:
            return await self._providers.login_url(realm, attempt, redirect_url), attempt.browser_key
        except (Unreachable, Unauthenticated) as error:
            raise _unavailable(realm, error) from None

    async def login(self, state: str, code: str, redirect_url: str, browser_key: str, *, client: str) -> LoginResult:
        """Complete an OpenID login. Raises Unauthenticated, or Timeout if the provider is unavailable."""
        async with self._access.queue_slot(f"openid from {client}", client):
            now = self._register.now()
            attempt = await self._access.judged(
                lambda known: openid_state.resume(known.ring, state, redirect_url, browser_key, now=now)
            )
            if not 0 < len(code) <= CODE_MAX:
                raise Unauthenticated("the authorization code is missing or too long", remedy="log in again")
            realm = await self._realm(attempt.realm)
            secret = await self._access.realm_secret(realm.name) or realm.options.get("client-key", "")
            try:
                claims = await self._providers.claims(realm, attempt, code, redirect_url, secret)
            except Unreachable as error:
                raise _unavailable(realm, error) from None
            user = await self._user(realm, claims)
        return await self._access.let_in(user)

    async def _realm(self, name: str) -> RealmConfig:
        realm = (await self._register.known()).realms.by_name.get(name)
        if realm is None:
            realm = (await self._register.afresh()).realms.by_name.get(name)
        if realm is None or realm.type != "openid":
            raise NotFound(f"there is no OpenID realm '{name[:64]}'", remedy="see 'kvorum realm list'")
        if not {"issuer-url", "client-id"} <= realm.options.keys():
            raise _unavailable(realm, ConfigError("'issuer-url' or 'client-id' is not set"))
        return realm

    async def _user(self, realm: RealmConfig, claims: Claims) -> str:
        """Map the claims to a user and sync their groups. Raises Unauthenticated if the user may not log in."""
        user = _user_of(realm, claims)
        known = await self._register.known()
        if user not in known.config.users:
            known = await self._register.afresh()
        if user not in known.config.users and realm.flag("autocreate", False):
            email = str(claims.get("email") or "")
            spec = UserSpec(
                first_name=_text(claims, "given_name"),
                last_name=_text(claims, "family_name"),
                email=email if user_edits.is_email(email) else None,
                groups=(),
            )
            try:
                await self._user_store.create_user(user, spec, "", [realm.name])
                log.info("created user %s on first login", user)
            except AlreadyExists:
                pass  # created by a concurrent login
            known = await self._register.afresh()
        if reason := why_inactive(known.acl_index, user, now=self._register.now()):
            log.warning("login of %s by OpenID failed: %s", user, reason)
            raise Unauthenticated("authentication failure", remedy="ask an administrator to check your account")
        if "groups-claim" in realm.options:
            await self._join(realm, user, claims.get(realm.options["groups-claim"]))
        return user

    async def _join(self, realm: RealmConfig, user: str, claimed: object) -> None:
        """Update the user's memberships from the groups claim. Groups are named GROUP-REALM, as in a directory sync."""
        if not isinstance(claimed, list):
            # Providers omit the claim for a user without groups, and some send a single group as a string.
            log.info("realm %s: %s has no list of groups in '%s'", realm.name, user, realm.options["groups-claim"])
            claimed = [claimed] if isinstance(claimed, str) else []
        known = await self._register.known()
        foreign = foreign_group_suffixes(realm.name, known.realms.by_name)
        wanted = [name for name in _groups_of(realm, claimed) if not name.endswith(foreign)]
        is_made, is_whole = realm.flag("groups-autocreate", False), realm.flag("groups-overwrite", False)

        def edit(config: UserConfig) -> UserConfig:
            for name in wanted if is_made else ():
                if name not in config.groups:
                    config = user_edits.create_group(name, f"of realm {realm.name}")(config)
            there = tuple(name for name in wanted if name in config.groups)
            return user_edits.update_user(user, UserSpec(groups=there, is_added=not is_whole))(config)

        if edit(known.config) != known.config:  # avoid a write on every login
            await self._user_store.change(edit, reason=f"users: groups of {user} by realm {realm.name}")


def _is_redirect_url(url: str) -> bool:
    try:
        parts = urlsplit(url)
    except ValueError:
        return False
    return parts.scheme in ("https", "http") and bool(parts.hostname) and not parts.fragment


def _user_of(realm: RealmConfig, claims: Claims) -> str:
    name = realm.options.get("username-claim", "sub")
    name = _CLAIMS.get(name, name)
    value = claims.get(name)
    user = f"{value}@{realm.name}"
    try:
        parse_user_id(user)
    except InvalidInput:
        log.warning("realm %s: claim '%s' is not a valid user name: %r", realm.name, name, str(value)[:80])
        raise Unauthenticated("the provider returned an invalid user name", remedy="ask an administrator") from None
    if not isinstance(value, str) or (name == "email" and not is_verified(claims)):
        # An unverified address would allow impersonation.
        log.warning("realm %s: the provider has not verified %s", realm.name, user)
        raise Unauthenticated("the provider has not verified your address", remedy="verify it with the provider")
    return user


def is_verified(claims: Claims) -> bool:
    """Return whether the email is verified. Some providers omit the claim (taken as true) or send a string."""
    return str(claims.get("email_verified", True)).lower() == "true"


def _groups_of(realm: RealmConfig, claimed: Sequence[object]) -> list[str]:
    found: list[str] = []
    for one in claimed:
        try:
            found.append(parse_name(f"{one}-{realm.name}", field="group"))
        except InvalidInput:
            log.info("realm %s: skipping invalid group name %r", realm.name, str(one)[:80])
    return found


def _text(claims: Claims, name: str) -> str | None:
    value = claims.get(name)
    return " ".join(value.split())[: user_edits.TEXT_MAX] if isinstance(value, str) else None


def _unavailable(realm: RealmConfig, error: KvorumError) -> Timeout:
    """Log the error and return a generic one, because the client is not yet authenticated."""
    log.warning("realm %s: %s", realm.name, error)
    return Timeout(f"realm {realm.name} is unavailable", remedy="see the kvorum-agent log")
