"""Authentication: exchanges passwords for tickets, and resolves tickets and API tokens to callers.

Errors do not reveal whether the user exists or why the login failed. Users and keys come from `agent.access.cache`,
and authorization is in `agent.access.authz.policy`.
"""

import asyncio
import json
import logging
import secrets
from collections import defaultdict
from collections.abc import Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, TypeVar
from urllib.parse import unquote

from agent.access.audit_log import AuditLog
from agent.access.authz.permissions import why_inactive
from agent.access.authz.requirements import Principal
from agent.access.cache import AccessCache, AccessSnapshot
from agent.access.caller import Caller, CallerKind
from agent.access.realms.builtin import PamRealm, PveRealm, Realm
from agent.access.realms.config import secret_path
from agent.access.realms.ldap import LdapRealm
from agent.store import edit as store_edit
from kvorum.config.user_cfg import parse_token_id, parse_user_id
from kvorum.errors import (
    PASSING,
    ConfigError,
    InvalidInput,
    KvorumError,
    PermissionDenied,
    Unauthenticated,
)
from kvorum.privileges import ROOT_USER

from . import secret_files, tfa, tickets, webauthn
from .secret_files import USED_CODES, is_token_secret
from .sessions import Sessions
from .setup import SetupTickets, only_root
from .tfa import TFA_CFG, FactorFile, MatchedCode
from .throttle import LoginThrottle
from .tickets import KeyRing
from .webauthn import SecurityKey

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

log = logging.getLogger(__name__)
Found = TypeVar("Found")

TICKET_SCHEME = "PVEAuthCookie="
TOKEN_SCHEME = "PVEAPIToken="  # noqa: S105 - the scheme's name
# Prefix of a security key's JSON response when it is sent as the code.
KEY_SCHEME = "webauthn:"
# Longer than any TOTP code is valid: three steps of at most two minutes.
CODES_KEPT_S = 600
# How long a login stands in for the password when credentials are changed.
RECENT_LOGIN_S = 600
# Maximum concurrent logins per user and address.
WAITING_MAX = 32


@dataclass(frozen=True, slots=True)
class LoginResult:
    """The result of a login. If `factors` is set, `ticket` is only a challenge and one of the factors is required."""

    user: str
    ticket: str
    csrf_token: str = ""
    expires_at: int = 0
    factors: tuple[str, ...] = ()


@dataclass(slots=True)
class _LoginQueue:
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    waiting: int = 0


class Authenticator:
    """The node's authenticator. `realms` holds the password backends other than `pve`, and `audit` is the audit log."""

    def __init__(
        self,
        register: AccessCache,
        *,
        audit: AuditLog | None = None,
        realms: Mapping[str, Realm] | None = None,
        needs_setup: Callable[[], bool] = lambda: False,
    ) -> None:
        self.register = register
        self.audit = audit
        self._realms = dict(realms) if realms is not None else {"pam": PamRealm()}
        self.sessions = Sessions()
        self.setup = SetupTickets(needs_setup)
        self._attempts = LoginThrottle()
        # The last accepted time step per TOTP factor on this node, to prevent replay.
        self._steps: dict[str, dict[str, int]] = {}
        self._answered: dict[bytes, float] = {}
        self._lines: defaultdict[tuple[str, str], _LoginQueue] = defaultdict(_LoginQueue)

    def _realm(self, known: AccessSnapshot, name: str) -> Realm:
        """Return the realm's password backend. Unknown and passwordless realms get one that rejects every login."""
        config = known.realms.by_name.get(name)
        if config is not None and config.type in ("ldap", "ad"):
            return LdapRealm(config, lambda: self.realm_secret(name))
        return self._realms.get(name) or PveRealm(known.hashes if name == "pve" else {})

    async def realm_secret(self, realm: str) -> str:
        """Return the realm's bind password or client secret, or "" if it has none. Store errors propagate."""
        content, _ = await store_edit.load(self.register.files, secret_path(realm))
        return content.decode(errors="replace").rstrip("\r\n")

    async def login(self, user: str, password: str, *, client: str, code: str = "", challenge: str = "") -> LoginResult:
        """Authenticate a user and return a ticket or a second-factor challenge.

        `user` is `alice@pve`, or `alice` for the default realm. `password` may be a ticket to renew. `client` is the
        remote address. `code` is a second factor, sent with the password or later with the returned `challenge`. Raises
        Unauthenticated, Timeout if the realm is unavailable, or a store error.
        """
        session = ""
        user = _canonical_user(await self.register.known(), user)
        try:
            name, realm = parse_user_id(user)
        except InvalidInput:
            raise _failure() from None
        if challenge:
            known = await self._check_challenge(user, challenge, code or password, client)
            revoked = known.revoked.get(user, 0)
            # The session counts from when the password was given.
            nonce = secrets.token_bytes(tickets.SESSION_RANDOM_BYTES)
            session = tickets.new_session(nonce, now=max(tickets.challenged_at(challenge), revoked + 1))
        elif password.startswith("PVE:"):
            ticket = await self._ticket(password)
            if ticket.user != user:
                raise _failure()
            session, revoked = ticket.session, ticket.issued_at - 1
        else:
            known = await self._check_password(user, name=name, realm=realm, password=password, client=client)
            revoked = known.revoked.get(user, 0)
            factors = known.factors_of(user)
            if factors.is_there and not code:
                ring = await self.register.ring()
                asked = _challenge_json(ring, known, user, now=self.register.now())
                found = tickets.challenge(ring, user, asked, now=self.register.now(), not_before=revoked)
                return LoginResult(user=user, ticket=found, factors=factors.kinds)
            if factors.is_there:
                await self._check_code(known, user, code, client)
        # Reset the throttle only now, or a correct password would allow unlimited code guesses.
        self._attempts.succeeded(user, client)
        return await self.let_in(user, session, revoked=revoked)

    async def login_for_setup(self, user: str, password: str, *, client: str) -> LoginResult:
        """Authenticate root on a node that is in no cluster, by PAM or a set-up ticket. Raises as `login` does."""
        name, realm = parse_user_id(ROOT_USER)
        if user not in (ROOT_USER, name):
            raise only_root()
        if password.startswith("PVE:"):
            self.setup.verify(password)
        else:
            async with self.queue_slot(ROOT_USER, client):
                self._attempts.require_not_throttled(ROOT_USER, client, now=self.register.now())
                if not await self._is_password(AccessSnapshot(), name, realm, password):
                    self._attempts.failed(ROOT_USER, client, now=self.register.now())
                    log.warning("login of %s from %s failed", ROOT_USER, client or "an unknown address")
                    raise _failure()
                self._attempts.succeeded(ROOT_USER, client)
        ticket, csrf_token = self.setup.issue()
        return LoginResult(ROOT_USER, ticket, csrf_token, int(self.register.now()) + tickets.LIFETIME_S)

    async def authenticate(self, authorization: str, proved: Caller) -> Caller:
        """Resolve a ticket or API token to a caller. `proved` is the connection's identity. Raises Unauthenticated."""
        if not (proved.is_anonymous or proved.kind is CallerKind.user) or proved.via:
            raise PermissionDenied(f"{proved.author} may not present another user's credentials")
        if self.setup.applies_to(proved):
            if not authorization.startswith(TICKET_SCHEME):
                raise only_root()
            return self.setup.authenticate(authorization.removeprefix(TICKET_SCHEME), proved)
        if authorization.startswith(TOKEN_SCHEME):
            token = await self._token(authorization)
            self.sessions.saw(token, "", proved.client, now=self.register.now())
            return replace(proved, kind=CallerKind.user, name=token, is_local=False)
        if not authorization.startswith(TICKET_SCHEME):
            raise Unauthenticated("No ticket", remedy=f"send {TICKET_SCHEME}TICKET or {TOKEN_SCHEME}TOKEN=SECRET")
        text = authorization.removeprefix(TICKET_SCHEME)
        ticket = await self._ticket(unquote(text) if "%" in text else text)
        self.sessions.saw(ticket.user, ticket.session, proved.client, now=self.register.now())
        return replace(
            proved,
            kind=CallerKind.user,
            name=ticket.user,
            is_local=False,
            ticket_issued_at=ticket.issued_at,
            session=ticket.session,
        )

    async def principal(self, caller: Caller, *, bypass_cache: bool = False) -> Principal:
        """Return the caller with their current permissions. `bypass_cache` bypasses the cache to see recent changes.

        Raises Unauthenticated if the caller's ticket has been revoked.
        """
        known = await (self.register.afresh() if bypass_cache else self.register.known())
        is_ended = bool(caller.session) and f"{caller.name}/{caller.session}" in known.ended
        if is_ended or 0 < caller.ticket_issued_at <= known.revoked.get(caller.name, 0):
            raise tickets.invalid_ticket()
        return Principal(caller, known.acl_index, self.register.now())

    async def require_login(self, caller: Caller) -> None:
        """Raise Unauthenticated if an unrestricted caller's ticket was revoked. Passes if the store is unavailable."""
        if caller.ticket_issued_at:
            try:
                await self.principal(caller)
            except Unauthenticated:
                raise
            except KvorumError as error:
                log.info("cannot check whether the ticket of %s was revoked: %s", caller.author, error)

    async def is_csrf_token(self, text: str, caller: Caller) -> bool:
        if caller.kind is CallerKind.setup:
            return self.setup.is_csrf_token(text)
        known = await self.register.known()
        return tickets.is_csrf_token(known.ring, text, caller.name, now=self.register.now())

    async def judged(self, judge: Callable[[AccessSnapshot], Found]) -> Found:
        """Run `judge` on the cached data, and again on fresh data if it raises Unauthenticated.

        Another node may have just created the user, token or key.
        """
        try:
            return judge(await self.register.known())
        except Unauthenticated:
            return judge(await self.register.afresh())

    async def _ticket(self, text: str) -> tickets.Ticket:
        now = self.register.now()
        tickets.read(text, now=now)  # reject malformed and expired tickets without reading the store

        def judge(known: AccessSnapshot) -> tickets.Ticket:
            ticket = tickets.verify(known.ring, text, now=now, revoked=known.revoked)
            if f"{ticket.user}/{ticket.session}" in known.ended or why_inactive(known.acl_index, ticket.user, now=now):
                raise tickets.invalid_ticket()
            return ticket

        return await self.judged(judge)

    async def _token(self, authorization: str) -> str:
        token, _, secret = authorization.removeprefix(TOKEN_SCHEME).rpartition("=")
        failure = Unauthenticated("no such API token", remedy="see 'kvorum token list'")
        try:
            parse_token_id(token)
        except InvalidInput:
            raise failure from None

        def judge(known: AccessSnapshot) -> str:
            # A token is valid only if it is in both user.cfg and priv/token.cfg.
            if token not in known.acl_index.tokens or not is_token_secret(known.tokens.get(token, ""), secret):
                raise failure
            if reason := why_inactive(known.acl_index, token, now=self.register.now()):
                log.info("rejected API token %s: %s", token, reason)
                raise failure
            return token

        return await self.judged(judge)

    async def _check_password(self, user: str, *, name: str, realm: str, password: str, client: str) -> AccessSnapshot:
        """Verify the password and return the snapshot that it was checked against."""
        async with self.queue_slot(user, client):
            self._attempts.require_not_throttled(user, client, now=self.register.now())
            known = await self.register.known()
            reason = self._why_not(known, user)
            if await self._is_password(known, "" if reason else name, realm, password):
                return known
            # Another node may have just set the user or password. Always refresh, so that timing reveals nothing.
            fresh = await self.register.afresh()
            reason_now = self._why_not(fresh, user)
            is_other = (reason, known.hashes.get(name)) != (reason_now, fresh.hashes.get(name))
            if is_other and not reason_now and await self._is_password(fresh, name, realm, password):
                return fresh
            self._attempts.failed(user, client, now=self.register.now())
        why = f": {reason_now}" if reason_now else ""
        log.warning("login of %s from %s failed%s", user, client or "an unknown address", why)
        raise _failure()

    def _why_not(self, known: AccessSnapshot, user: str) -> str:
        """Return why the user cannot log in even with the right password, or "" if they can."""
        if reason := why_inactive(known.acl_index, user, now=self.register.now()):
            return reason
        # Never fall back to password-only login for a user who has a second factor.
        if _has_unverifiable_factors(known, user):
            return "the user's second factor cannot be verified"
        realm = known.realms.by_name.get(user.rpartition("@")[2])
        if realm is not None and realm.needs_second_factor and not known.factors_of(user).kinds:
            return f"realm {realm.name} requires a second factor, and the user has none"
        return ""

    async def _is_password(self, known: AccessSnapshot, name: str, realm: str, password: str) -> bool:
        """Check a password. An unknown user (empty `name`) is checked too, so that timing does not reveal who exists."""
        return await self._realm(known, realm).is_password(name, password) and bool(name)

    async def _check_challenge(self, user: str, challenge: str, code: str, client: str) -> AccessSnapshot:
        def judge(known: AccessSnapshot) -> AccessSnapshot:
            now = self.register.now()
            is_good = tickets.is_challenge(known.ring, challenge, user, now=now, revoked=known.revoked)
            if not is_good or self._why_not(known, user):
                raise _failure()
            return known

        known = await self.judged(judge)
        await self._check_code(known, user, code, client)
        return known

    async def _check_code(self, known: AccessSnapshot, user: str, code: str, client: str) -> None:
        """Verify a second factor. Failures are throttled like wrong passwords."""
        async with self.queue_slot(user, client):
            now = self.register.now()
            self._attempts.require_not_throttled(user, client, now=now)
            if code.startswith(KEY_SCHEME):
                if await self._is_key(known, user, code.removeprefix(KEY_SCHEME), now):
                    return
                code = ""
            steps = self._steps.setdefault(user, {})
            used = tfa.check(known.factors_of(user), code, now=now, last_steps=steps)
            if used is not None:
                is_first = (
                    self._consume_recovery_code(user, used.recovery)
                    if used.recovery
                    else self._is_first(user, used, now)
                )
                used = used if await is_first else None
            if used is None:
                self._attempts.failed(user, client, now=now)
                log.warning("login of %s from %s failed: wrong code", user, client or "an unknown address")
                raise _failure()
            if used.totp:
                steps[used.totp] = used.step

    async def _is_key(self, known: AccessSnapshot, user: str, credential: str, now: float) -> bool:
        """Verify a security key's response, accepting each challenge only once."""
        keys = known.factors_of(user).keys
        found = (
            webauthn.verify_assertion(known.ring, known.site, user, keys, credential, now=now) if known.site else None
        )
        if found is None:
            return False
        key, challenge, counter = found
        self._answered = {one: at for one, at in self._answered.items() if now - at < tickets.CHALLENGE_LIFETIME_S * 2}
        if challenge in self._answered:
            return False
        self._answered[challenge] = now
        if counter != key.counter:
            await self._count(user, replace(key, counter=counter))
        return True

    async def _count(self, user: str, key: SecurityKey) -> None:
        """Store the signature counter that detects cloned keys. Best effort, so that login works without quorum."""

        def edit(content: bytes) -> tuple[None, bytes]:
            file = FactorFile.parse(content)
            is_there = any(one.id == key.id for one in file.of(user).keys)
            return None, file.with_key(user, key).render() if is_there else content

        try:
            await store_edit.change(
                self.register.files, TFA_CFG, edit, reason=f"users: a security key of {user} was used"
            )
        except KvorumError as error:
            log.warning("cannot update the security key counter of %s: %s", user, error)
        await self.register.reload()

    async def confirm(self, caller: Caller, password: str, *, field: str = "password") -> None:
        """Re-check the caller's password before a credential change, in case their ticket was stolen.

        root@pam is exempt, and others may omit the password shortly after their login. `field` names it in errors.
        Raises InvalidInput or PermissionDenied.
        """
        if caller.is_root:
            return
        # A session keeps its start time when its ticket is renewed.
        age_s = self.register.now() - tickets.session_began(caller.session)
        is_recent = -tickets.CLOCK_SKEW_S <= age_s < RECENT_LOGIN_S
        name, realm = parse_user_id(caller.name)
        found = (await self.register.known()).realms.by_name.get(realm)
        has_password = found is None or found.type != "openid"
        if is_recent and not (password and has_password):
            return
        if not has_password:
            raise PermissionDenied("this change requires a login within the last ten minutes", remedy="log in again")
        if not password:
            raise InvalidInput(
                "this change requires your own password", field=field, remedy="include it in the request"
            )
        try:
            await self._check_password(caller.name, name=name, realm=realm, password=password, client=caller.client)
        except Unauthenticated as error:
            raise PermissionDenied(f"wrong password for {caller.name}", remedy=error.remedy) from None

    async def _is_first(self, user: str, used: MatchedCode, now: float) -> bool:
        """Mark a TOTP code as used cluster-wide, and return whether this is its first use.

        Login must work without quorum, so in that case only this node's in-memory record prevents a replay.
        """
        code = f"{user}/{used.totp}/{used.step}"

        def edit(content: bytes) -> tuple[bool, bytes]:
            try:
                codes = secret_files.parse_revoked(content, USED_CODES)
            except ConfigError:
                codes = {}  # the lost entries would expire within minutes
            if code in codes:
                return False, content
            recent = {one: at for one, at in codes.items() if now - at < CODES_KEPT_S}
            return True, secret_files.render_revoked({**recent, code: int(now)})

        try:
            return (await store_edit.change(self.register.files, USED_CODES, edit, reason=f"users: a code of {user}"))[
                0
            ]
        except PASSING as error:
            log.warning("cannot mark the TOTP code of %s as used on other nodes: %s", user, error)
            return True

    async def _consume_recovery_code(self, user: str, hashed: str) -> bool:
        """Consume a recovery code atomically, and return whether it was still unused."""

        def edit(content: bytes) -> tuple[bool, bytes]:
            file = FactorFile.parse(content)
            if hashed not in file.of(user).recovery:
                return False, content
            return True, file.without_recovery_code(user, hashed).render()

        is_used, _ = await store_edit.change(
            self.register.files, TFA_CFG, edit, reason=f"users: a recovery code of {user}"
        )
        await self.register.reload()
        return is_used

    @asynccontextmanager
    async def queue_slot(self, user: str, client: str) -> "AsyncIterator[None]":
        """Serialize login attempts per user and address, so that parallel attempts cannot bypass throttling."""
        line = self._lines[user, client]
        if line.waiting >= WAITING_MAX:
            raise Unauthenticated("too many concurrent logins", remedy="wait a second", details={"retry_after": "1"})
        line.waiting += 1
        try:
            async with line.lock:
                yield
        finally:
            line.waiting -= 1
            if not line.waiting:
                del self._lines[user, client]

    async def let_in(self, user: str, session: str = "", *, revoked: int | None = None) -> LoginResult:
        """Issue a ticket to an authenticated user, continuing `session` or starting a new one.

        `revoked` is the user's revocation time as seen during authentication. Raises Unauthenticated if it has advanced
        since, for example because the password changed while the old one was being checked.
        """
        ring, known = await self.register.ring(), await self.register.known()
        now = self.register.now()
        not_before = known.revoked.get(user, 0)
        if revoked is not None and not_before > revoked:
            raise _failure()
        began = max(now, not_before + 1)  # the session must start after the last revocation
        session = session or tickets.new_session(secrets.token_bytes(tickets.SESSION_RANDOM_BYTES), now=began)
        ticket = tickets.issue(ring, user, now=now, session=session, not_before=not_before)
        return LoginResult(
            user=user,
            ticket=ticket,
            csrf_token=tickets.csrf_token(ring, user, now=now),
            expires_at=int(now) + tickets.LIFETIME_S,
        )


def _canonical_user(known: AccessSnapshot, user: str) -> str:
    """Return the user ID as written in `user.cfg`, adding the default realm and ignoring case if the realm does."""
    if "@" not in user:
        user = f"{user}@{known.realms.default}"
    realm = known.realms.by_name.get(user.rpartition("@")[2])
    if realm is None or realm.is_case_sensitive or user in known.acl_index.users:
        return user
    same = [one for one in known.acl_index.users if one.lower() == user.lower() and one.endswith(f"@{realm.name}")]
    return same[0] if len(same) == 1 else user


def _challenge_json(ring: KeyRing, known: AccessSnapshot, user: str, *, now: float) -> str:
    """Return the second-factor challenge in the JSON format that Proxmox VE clients expect."""
    factors = known.factors_of(user)
    asked: dict[str, object] = {}
    if "totp" in factors.kinds:
        asked["totp"] = True
    if "recovery" in factors.kinds:
        asked["recovery"] = list(range(len(factors.recovery)))
    if "webauthn" in factors.kinds and known.site is not None:
        nonce = secrets.token_bytes(webauthn.RANDOM_BYTES)
        asked["webauthn"] = json.loads(
            webauthn.authentication_options(ring, known.site, user, factors.keys, nonce=nonce, now=now)
        )
    return json.dumps(asked, separators=(",", ":"))


def _has_unverifiable_factors(known: AccessSnapshot, user: str) -> bool:
    """Return whether the user has only unusable second factors, or the factor file is corrupt."""
    if known.factors is None:
        return True
    factors, entry = known.factors_of(user), known.acl_index.users.get(user)
    return (factors.is_there or (entry is not None and bool(entry.keys))) and not factors.kinds


def _failure() -> Unauthenticated:
    return Unauthenticated("authentication failure", remedy="check user, realm and password")
