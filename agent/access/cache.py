"""The node's cache of users, permissions and secrets, updated by a store watch.

The cache saves several reads per call, and the watch makes revocations take effect promptly on every node. While the
watch is down, such as during a clusterfs restart, each lookup re-reads the files and fails rather than use stale data.
Invalid entries deny access.

The watch lags by a few milliseconds, so call `afresh` before rejecting a user, token or key as unknown.
"""

import asyncio
import logging
import secrets
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from agent.guests import former_guests
from agent.store import edit as store_edit
from agent.store.connection import LocalClusterfs
from clusterfs import cluster_time
from kvorum.config import sdn
from kvorum.config.datacenter import DATACENTER_CFG
from kvorum.config.user_cfg import USER_CFG, UserConfig
from kvorum.config.user_cfg_check import with_denials
from kvorum.errors import ConfigError, InvalidInput, KvorumError, NoQuorum, Timeout
from kvorum.v1 import store_pb2

from .authn import secret_files
from .authn.secret_files import ENDED_SESSIONS, REVOKED_TICKETS, SHADOW_CFG, TICKET_KEYS, TOKEN_CFG
from .authn.tfa import TFA_CFG, FactorFile, Factors
from .authn.tickets import KEY_BYTES, KeyRing
from .authn.webauthn import RelyingParty
from .authz.permissions import AclIndex, build_acl_index
from .realms.config import DOMAINS_CFG, Realms
from .store_files import StoreFiles

log = logging.getLogger(__name__)

RETRY_S = 1.0
# Minimum interval between forced refreshes, regardless of the number of failed logins.
REFRESH_INTERVAL_S = 0.1
FILES = frozenset(
    {
        USER_CFG,
        DOMAINS_CFG,
        DATACENTER_CFG,
        SHADOW_CFG,
        TOKEN_CFG,
        TICKET_KEYS,
        REVOKED_TICKETS,
        ENDED_SESSIONS,
        TFA_CFG,
        sdn.RUNNING,
        former_guests.PATH,
    }
)


@dataclass(frozen=True, slots=True)
class AccessSnapshot:
    """A parsed snapshot of the access control files.

    `hashes` holds password hashes by `pve` user name, `tokens` secret hashes by token ID, and `revoked` each user's
    ticket revocation time.
    """

    config: UserConfig = field(default_factory=UserConfig)
    acl_index: AclIndex = field(default_factory=AclIndex)
    hashes: Mapping[str, str] = field(default_factory=dict)
    tokens: Mapping[str, str] = field(default_factory=dict)
    ring: KeyRing = field(default_factory=KeyRing)
    revoked: Mapping[str, int] = field(default_factory=dict)
    # Revocation time by `user/session`.
    ended: Mapping[str, int] = field(default_factory=dict)
    # None if the file is corrupt, in which case it is unknown who needs a second factor.
    factors: FactorFile | None = field(default_factory=FactorFile)
    realms: Realms = field(default_factory=Realms)
    # The WebAuthn relying party, or None if not configured.
    site: RelyingParty | None = None

    def factors_of(self, user: str) -> Factors:
        """Return the user's second factors. Security keys are unusable while WebAuthn is not configured."""
        found = self.factors.of(user) if self.factors is not None else Factors()
        return found if self.site is not None else found.without_relying_party()


class AccessCache:
    """Cache of the access control files. It watches the store only while `is_member` returns true."""

    def __init__(
        self,
        clusterfs: LocalClusterfs,
        *,
        is_member: Callable[[], bool],
        now: Callable[[], float] = cluster_time.now,
    ) -> None:
        self._clusterfs = clusterfs
        self._is_member = is_member
        self.now = now
        self.files = StoreFiles(clusterfs)
        self._known: AccessSnapshot | None = None
        # The files that `_known` was parsed from.
        self._contents: Mapping[str, bytes] = {}
        self.is_followed = False
        # Serializes reloads so that an older snapshot cannot replace a newer one.
        self._reading = asyncio.Lock()
        self._asking = asyncio.Lock()
        self._questions = 0
        self._answered = 0
        self._answer: AccessSnapshot | KvorumError = AccessSnapshot()
        self._asked_at = -REFRESH_INTERVAL_S

    async def known(self) -> AccessSnapshot:
        """Return the cached snapshot, reloading it if the watch is down. Raises store errors such as Unreachable."""
        if self._known is None or not self.is_followed:
            await self._catch_up()
            return await self.reload()
        return self._known

    async def reload(self) -> AccessSnapshot:
        async with self._reading:
            contents = {path: await self._content(path) for path in sorted(FILES)}
            if self._known is None or contents != self._contents:
                self._known, self._contents = read(contents), contents
            return self._known

    async def afresh(self) -> AccessSnapshot:
        """Return a snapshot with all changes committed before this call, or the local replica's state without quorum.

        Waiting callers share one read and reads are rate-limited, so failed logins cannot overload the store. Raises
        the same errors as `known`.
        """
        self._questions += 1
        question = self._questions
        async with self._asking:
            if self._answered < question:
                await asyncio.sleep(self._asked_at + REFRESH_INTERVAL_S - time.monotonic())
                self._asked_at, covered = time.monotonic(), self._questions
                try:
                    await self._catch_up()
                    self._answer = await self.reload()
                except KvorumError as error:
                    self._answer = error
                self._answered = covered
            answer = self._answer
        if isinstance(answer, KvorumError):
            raise answer
        return answer

    async def ring(self) -> KeyRing:
        """Return the ticket signing keys, rotating them daily. Raises NoQuorum if no key exists and none can be written."""
        known = await self.known()
        # Two rotations end every ticket, so a clock that is in doubt causes none.
        if not known.ring.is_due(self.now()) or (known.ring.keys and not cluster_time.is_clock_trusted()):
            return known.ring

        def edit(content: bytes) -> tuple[KeyRing, bytes]:
            ring = _ring(content)
            if ring.is_due(self.now()):  # another node may have rotated already
                ring = ring.rotated(secrets.token_bytes(KEY_BYTES), now=self.now())
                return ring, ring.render()
            return ring, content

        try:
            ring, _ = await store_edit.change(self.files, TICKET_KEYS, edit, reason="tickets: rotate the signing key")
        except KvorumError as error:
            if not known.ring.keys:
                raise
            # Administrators must be able to log in to diagnose a lost quorum.
            log.warning("cannot rotate the ticket signing keys: %s", error)
            return known.ring
        await self.reload()
        return ring

    async def run(self) -> None:
        """Watch the store until cancelled, reconnecting after errors."""
        while True:
            try:
                if self._is_member():
                    await self._follow()
            except KvorumError as error:
                log.debug("access: store watch ended: %s", error)
            finally:
                self.is_followed = False
            await asyncio.sleep(RETRY_S)

    async def _follow(self) -> None:
        """Reload on relevant changes.

        One watch covers the whole store, because each watch uses a store thread while events without content are cheap.
        """
        async for change in self._clusterfs.watch(store_pb2.WatchEntriesRequest()):
            # The first response is a bookmark. Read the current state now; later changes arrive as events.
            if not self.is_followed:
                # A replica that has just started may be missing recent revocations.
                await self._catch_up()
            if not self.is_followed or touched(change):
                await self.reload()
                self.is_followed = True

    async def _catch_up(self) -> None:
        """Do one linearizable read so that later local reads are up to date."""
        try:
            await self._clusterfs.read(USER_CFG, linearizable=True)
        except (NoQuorum, Timeout) as error:
            log.debug("access: the cache may be stale: %s", error)

    async def _content(self, path: str) -> bytes:
        entry = await self._clusterfs.read(path)
        return b"" if entry is None else entry.content


def read(contents: Mapping[str, bytes]) -> AccessSnapshot:
    """Parse the contents of all FILES, keyed by path. Corrupt files fail closed instead of raising."""
    config = UserConfig.parse(contents[USER_CFG])
    realms = Realms.parse(contents[DOMAINS_CFG])
    if realms.problem:
        log.warning("%s", realms.problem)
    ring, revoked, ended = _ring(contents[TICKET_KEYS]), {}, {}
    try:
        revoked = secret_files.parse_revoked(contents[REVOKED_TICKETS])
        ended = secret_files.parse_revoked(contents[ENDED_SESSIONS], ENDED_SESSIONS)
    except ConfigError as error:
        log.warning("rejecting all tickets: %s (%s)", error, error.remedy)
        ring = KeyRing()
    acl_index = build_acl_index(with_denials(_disable_orphaned_users(config, realms)))
    return AccessSnapshot(
        config=config,
        acl_index=replace(
            acl_index, zones=_zones(contents[sdn.RUNNING]), former=former_guests.parse(contents[former_guests.PATH])
        ),
        hashes=secret_files.parse_shadow(contents[SHADOW_CFG]),
        tokens=secret_files.parse_tokens(contents[TOKEN_CFG]),
        ring=ring,
        revoked=revoked,
        ended=ended,
        factors=_factors(contents[TFA_CFG]),
        realms=realms,
        site=_site(contents[DATACENTER_CFG]),
    )


def _zones(content: bytes) -> dict[str, str] | None:
    try:
        return sdn.zones_by_vnet(sdn.parse_running(content))
    except ConfigError as error:
        log.warning("%s", error)
        return None


def _disable_orphaned_users(config: UserConfig, realms: Realms) -> UserConfig:
    """Disable the users of deleted realms, which also disables their API tokens."""
    lost = [user for user in config.users.values() if user.id.rpartition("@")[2] not in realms.by_name]
    return config.with_items(replace(user, is_enabled=False) for user in lost) if lost else config


def touched(change: store_pb2.WatchEntriesResponse) -> set[str]:
    """Return the files of `FILES` that a change affects, also by deleting or moving their directory."""
    changed = {change.written.path, change.deleted, change.moved.path, change.moved.entry.path} - {""}
    return {path for path in FILES for one in changed if f"{path}/".startswith(f"{one}/")}


def _factors(content: bytes) -> FactorFile | None:
    try:
        return FactorFile.parse(content)
    except ConfigError as error:
        log.warning("%s cannot be read, password login is disabled: %s", TFA_CFG, error)
        return None


def _site(content: bytes) -> RelyingParty | None:
    try:
        return RelyingParty.parse(content)
    except InvalidInput as error:
        log.warning("%s cannot be read, security keys are disabled: %s", DATACENTER_CFG, error)
        return None


def _ring(content: bytes) -> KeyRing:
    try:
        return KeyRing.parse(content, TICKET_KEYS)
    except ConfigError as error:
        log.warning("%s: %s", TICKET_KEYS, error)
        return KeyRing()
