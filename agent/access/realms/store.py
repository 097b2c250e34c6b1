"""Writes realm changes to the store and runs directory syncs.

The edits themselves are in `agent.access.realms.config` and `agent.access.realms.ldap_sync`.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from agent.access.authn.login import Authenticator
from agent.access.user_store import SECRET_FILES, without_secrets
from agent.store import edit as store_edit
from agent.store import transaction
from kvorum.config.sections import SectionConfig
from kvorum.config.user_cfg import USER_CFG, UserConfig
from kvorum.errors import AlreadyExists, InvalidInput, QuotaExceeded, StaleVersion, Unsupported

from . import config
from .config import DOMAINS_CFG, Edit, RealmConfig, Realms, secret_path
from .ldap import LdapRealm
from .ldap_sync import SyncOptions, SyncResult, sync
from .openid_provider import check_provider

if TYPE_CHECKING:
    from agent.tasks import TaskHandle

DIRECTORIES = ("ldap", "ad")
SECRET_MAX = 1024
# Options that decide who receives the realm's secret, or who can read it in transit.
_DESTINATION = ("server1", "server2", "port", "mode", "secure", "verify", "capath", "sslversion", "issuer-url")


class RealmStore:
    def __init__(self, access: Authenticator) -> None:
        self._access = access
        self._register = access.register

    async def create(
        self, name: str, type_: str, options: Mapping[str, str], *, secret: str = "", is_checked: bool = False
    ) -> None:
        """Create a realm. `secret` is the bind password or OpenID client secret.

        With `is_checked`, test the connection to the directory or provider first. Raises AlreadyExists, InvalidInput or
        the errors of `LdapRealm.read`.
        """
        await self._change(
            name, config.create(name, type_, options), secret, f"realms: create {name}", is_checked=is_checked
        )
        if not secret:  # delete any secret left by a former realm of this name
            await self._register.files.delete(secret_path(name), reason=f"realms: secret of {name}")

    async def update(
        self,
        name: str,
        options: Mapping[str, str],
        *,
        delete: Sequence[str] = (),
        secret: str = "",
        is_checked: bool = False,
        expected_version: int = 0,
    ) -> None:
        """Update a realm.

        `expected_version` refers to `domains.cfg`, and `is_checked` works as in `create`. Raises NotFound, InvalidInput
        or StaleVersion.
        """
        if expected_version and expected_version != await self.version():
            raise StaleVersion(f"{DOMAINS_CFG} has changed since it was read", remedy="read it again")
        edit = config.update(name, options, delete)
        content, _ = await store_edit.load(self._register.files, DOMAINS_CFG, linearizable=True)
        stored, _ = await store_edit.load(
            self._register.files, secret_path(config.parse_realm(name)), linearizable=True
        )
        moved = _changed_destination(SectionConfig.load(content, DOMAINS_CFG), edit, name) if stored else ""
        if moved and not secret:
            raise InvalidInput(
                f"changing {moved} of realm {name} requires its bind password or client secret",
                field="password",
                remedy="give it again with this change",
            )
        await self._change(
            name, edit, secret, f"realms: change {name}", is_checked=is_checked, drops_secret=bool(moved)
        )

    async def delete(self, name: str) -> None:
        """Delete a realm. Its users remain in `user.cfg` and are treated as disabled."""
        await self._change(name, config.delete(name), "", f"realms: delete {name}")
        await self._register.files.delete(secret_path(name), reason=f"realms: secret of {name}")

    async def version(self) -> int:
        """Return the version of `domains.cfg`, or 0 if it does not exist."""
        return (await store_edit.load(self._register.files, DOMAINS_CFG, linearizable=True))[1]

    async def directory(self, name: str) -> RealmConfig:
        """Return an LDAP or AD realm. Raises NotFound, or Unsupported for other types."""
        return directory_of((await self._register.afresh()).realms, name)

    async def sync_options(
        self, name: str, *, scope: str, is_new_enabled: bool | None, vanished: str | None
    ) -> SyncOptions:
        """Complete the given options with the realm's defaults. Raises InvalidInput or the errors of `directory`."""
        defaults = SyncOptions.parse((await self.directory(name)).options.get("sync-defaults-options", ""))
        return defaults.but(scope=scope or defaults.scope or "both", is_new_enabled=is_new_enabled, vanished=vanished)

    async def sync(
        self, name: str, spec: SyncOptions, handle: "TaskHandle", *, is_dry_run: bool = False
    ) -> Sequence[str]:
        """Sync the realm's users and groups, and return the warnings.

        An error leaves them unchanged.
        """
        realm = await self.directory(name)
        handle.progress(-1, f"reading {spec.scope} of realm {name}")
        found = await self._ldap(realm).read(spec.scope)
        others = [other for other in (await self._register.known()).realms.by_name if other != name]
        is_exact = realm.is_case_sensitive
        edit = partial(sync, realm=name, found=found, options=spec, other_realms=others, is_case_sensitive=is_exact)
        outcome = await self._take_over(edit, reason=f"realms: sync {name}", is_dry_run=is_dry_run)
        for line in outcome.lines:
            handle.log(line)
        for line in outcome.warnings:
            handle.warn(line)
        done = "would be changed" if is_dry_run else "changed"
        handle.log(f"{len(outcome.lines)} users and groups {done}" if outcome.lines else "no changes")
        return outcome.warnings

    async def _take_over(
        self, edit: Callable[[UserConfig], SyncResult], *, reason: str, is_dry_run: bool
    ) -> SyncResult:
        """Write the users, and delete the secrets of those that are removed, in one commit."""
        files = self._register.files
        limit = await files.max_file_bytes()
        for _ in range(store_edit.TRIES):
            stored = {path: await store_edit.load(files, path, linearizable=True) for path in (USER_CFG, *SECRET_FILES)}
            outcome, changed = await asyncio.to_thread(_synced_files, stored, edit, limit, self._register.now())
            if is_dry_run or not changed:
                return outcome
            with suppress(StaleVersion, AlreadyExists):
                await self._write(changed, reason)
                await self._register.reload()
                return outcome
        raise StaleVersion(f"cannot update {USER_CFG}: too many concurrent changes", remedy="try again")

    async def _write(self, changed: Mapping[str, tuple[bytes, int]], reason: str) -> None:
        files = self._register.files
        # A cluster's first commit of several files needs all nodes online.
        with suppress(Unsupported):
            if len(changed) > 1:
                await transaction.write_all(files, changed, reason=reason)
                return
        # The secrets go first, so that an interruption leaves none for the next user of that name.
        for path, (content, version) in sorted(changed.items(), key=lambda item: item[0] == USER_CFG):
            await files.write(
                path, content, expected_version=version or None, absent=not version, parents=True, reason=reason
            )

    async def _change(
        self, name: str, edit: Edit, secret: str, reason: str, *, is_checked: bool = False, drops_secret: bool = False
    ) -> None:
        """Apply the edit before writing the secret, so that a rejected name cannot overwrite another realm's secret."""
        _check_secret(secret)
        if is_checked:
            content, _ = await store_edit.load(self._register.files, DOMAINS_CFG, linearizable=True)
            planned = Realms.parse(edit(SectionConfig.load(content, DOMAINS_CFG)).to_bytes()).get(name)
            if planned.type in DIRECTORIES:
                await self._ldap(planned, secret).check()
            elif planned.type == "openid":
                await check_provider(planned)

        def apply(content: bytes) -> tuple[None, bytes]:
            return None, edit(SectionConfig.load(content, DOMAINS_CFG)).to_bytes()

        if drops_secret:
            # A login between the next two writes must not send the old secret to the new server.
            await self._register.files.delete(secret_path(name), reason=f"realms: secret of {name}")
        await store_edit.change(self._register.files, DOMAINS_CFG, apply, reason=reason)
        if secret:
            await self._register.files.write(
                secret_path(name), f"{secret}\n".encode(), parents=True, reason=f"realms: secret of {name}"
            )
        await self._register.reload()

    def _ldap(self, realm: RealmConfig, secret: str = "") -> LdapRealm:
        async def read() -> str:
            return secret or await self._access.realm_secret(realm.name)

        return LdapRealm(realm, read)


def _synced_files(
    stored: Mapping[str, tuple[bytes, int]], edit: Callable[[UserConfig], SyncResult], limit: int, now: float
) -> tuple[SyncResult, dict[str, tuple[bytes, int]]]:
    """Return a sync's result, and the files that it changes with their versions. Raises QuotaExceeded."""
    before = UserConfig.parse(stored[USER_CFG][0])
    outcome = edit(before)
    contents = {} if outcome.config == before else {USER_CFG: outcome.config.to_bytes()}
    if gone := frozenset(outcome.removed_users):
        contents |= {path: without_secrets(path, stored[path][0], gone, now=now) for path in SECRET_FILES}
    changed = {path: (content, stored[path][1]) for path, content in contents.items() if content != stored[path][0]}
    for path, (content, _) in changed.items():
        if len(content) > limit:
            raise QuotaExceeded(
                f"the sync would make {path} {len(content)} bytes long, but the store allows {limit}",
                remedy="narrow the realm's filter, or raise the file size limit with 'kvorum store limits'",
            )
    return outcome, changed


def directory_of(realms: Realms, name: str) -> RealmConfig:
    """Return an LDAP or AD realm. Raises NotFound, or Unsupported for other types."""
    if (realm := realms.get(name)).type not in DIRECTORIES:
        raise Unsupported(f"realm {name} is of type {realm.type}: there is nothing to sync")
    return realm


def _changed_destination(sections: SectionConfig, edit: Edit, name: str) -> str:
    """Return the first connection option of the realm that `edit` changes, or an empty string."""
    before = next((dict(one) for one in sections if one.id == name), {})
    after = next((dict(one) for one in edit(sections) if one.id == name), {})
    return next((key for key in _DESTINATION if before.get(key) != after.get(key)), "")


def _check_secret(secret: str) -> None:
    if len(secret) > SECRET_MAX or not secret.isprintable():
        raise InvalidInput("the realm password is too long or contains unprintable characters", field="password")
