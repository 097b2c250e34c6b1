"""Pure logic for syncing LDAP and Active Directory users and groups into `user.cfg`.

`agent.access.realms.ldap` reads the directory. Synced groups are named NAME-REALM to avoid clashes with local groups. A
sync preserves the enabled flag, expiry and second factors of existing users, and group members from other realms.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace

from agent.access import user_edits
from kvorum.config.properties import parse_bool, parse_properties, split_list
from kvorum.config.user_cfg import Group, User, UserConfig, parse_name, parse_user_id, user_of
from kvorum.errors import InvalidInput, Refused

SCOPES = ("users", "groups", "both")
VANISHED = ("acl", "entry", "properties")
# The flags that Proxmox VE wrote before it had `remove-vanished`, which takes precedence.
_FORMER_FLAGS = {"full": "entry;properties", "purge": "acl"}


@dataclass(frozen=True, slots=True)
class SyncOptions:
    """Options of a directory sync.

    `vanished` selects what to remove when something disappears from the directory: `entry` (the user or group),
    `acl` (its grants) and `properties` (user attributes that are no longer set).
    """

    scope: str = ""
    is_new_enabled: bool = True
    vanished: frozenset[str] = frozenset()

    @property
    def keeps_grants(self) -> bool:
        """True if grants outlive their subject, so that one that is missing only for a while loses nothing."""
        return "acl" not in self.vanished

    @classmethod
    def parse(cls, text: str) -> "SyncOptions":
        """Parse options such as `scope=both,enable-new=1,remove-vanished=acl;entry`. Raises InvalidInput."""
        given = parse_properties(text, field="sync-defaults-options")
        if unknown := sorted(set(given) - {"scope", "enable-new", "remove-vanished", *_FORMER_FLAGS}):
            raise InvalidInput(f"unknown sync option {unknown[0][:40]!r}", field="sync-defaults-options")
        former = [_FORMER_FLAGS[flag] for flag in _FORMER_FLAGS if parse_bool(given.get(flag, "0"), field=flag)]
        return cls().but(
            scope=given.get("scope", ""),
            is_new_enabled=parse_bool(given["enable-new"], field="enable-new") if "enable-new" in given else None,
            vanished=given.get("remove-vanished", ";".join(former)),
        )

    def but(self, *, scope: str = "", is_new_enabled: bool | None = None, vanished: str | None = None) -> "SyncOptions":
        """Return a copy with the given options overridden. Raises InvalidInput."""
        if scope and scope not in SCOPES:
            raise InvalidInput(f"invalid sync scope {scope[:40]!r}", field="scope", remedy=f"use {', '.join(SCOPES)}")
        gone = frozenset(split_list(vanished or "")) - {"none"}
        if strange := sorted(gone - set(VANISHED)):
            raise InvalidInput(
                f"invalid remove-vanished value {strange[0][:40]!r}",
                field="remove-vanished",
                remedy=f"use {';'.join(VANISHED)} or none",
            )
        return SyncOptions(
            scope or self.scope,
            self.is_new_enabled if is_new_enabled is None else is_new_enabled,
            self.vanished if vanished is None else gone,
        )


@dataclass(frozen=True, slots=True)
class DirectoryEntries:
    """Entries read from a directory. A field is None if it was not queried.

    `users` maps names to attributes (`email`, `firstname`, `lastname`, `comment`), and `groups` maps names to members.
    """

    users: Mapping[str, Mapping[str, str]] | None = None
    groups: Mapping[str, frozenset[str]] | None = None
    # Users are searched for in every scope, because only those that are found count as members.
    has_users: bool = True
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class SyncResult:
    config: UserConfig
    removed_users: tuple[str, ...] = ()
    # One line per change, and one warning per item that could not be imported.
    lines: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


@dataclass(slots=True)
class _SyncLog:
    lines: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def sync(
    config: UserConfig,
    realm: str,
    found: DirectoryEntries,
    options: SyncOptions,
    *,
    other_realms: Collection[str] = (),
    is_case_sensitive: bool = True,
) -> SyncResult:
    """Merge directory entries into the configuration. Idempotent.

    Groups of `other_realms` are left alone, such as `x-old-corp` when syncing `corp`. Raises Refused if every user
    would be removed, from the realm or from its groups, which indicates a wrong filter or an empty response.
    """
    sync_log = _SyncLog(warnings=[*found.warnings])
    if not is_case_sensitive:
        found = _match_case(config, realm, found)
    removed: list[str] = []
    if found.users is not None:
        config, removed = _sync_users(config, realm, found.users, options, sync_log)
    if not found.has_users:
        _require_no_members(config, realm, found.groups or ())
        sync_log.warnings.append("the directory returned no users")
    if found.groups is not None:
        foreign = foreign_group_suffixes(realm, other_realms)
        config = _sync_groups(config, realm, found.groups, options, sync_log, foreign=foreign)
    return SyncResult(config, tuple(removed), tuple(sync_log.lines), tuple(sync_log.warnings))


def _require_no_members(config: UserConfig, realm: str, groups: Collection[str]) -> None:
    """Refuse to empty groups, which would take away the permissions that they grant."""
    known = filter(None, (config.groups.get(f"{name}-{realm}") for name in groups))
    if any(member.endswith(f"@{realm}") for group in known for member in group.members):
        raise Refused(
            f"the directory returned no users of realm {realm}: refusing to empty its groups",
            remedy="check base_dn, filter, user_attr and user_classes",
        )


def foreign_group_suffixes(realm: str, other_realms: Collection[str]) -> tuple[str, ...]:
    """Return other realms' group suffixes that end in this realm's: `x-old-corp` belongs to `old-corp`, not `corp`."""
    return tuple(f"-{other}" for other in other_realms if other.endswith(f"-{realm}"))


def _match_case(config: UserConfig, realm: str, found: DirectoryEntries) -> DirectoryEntries:
    """Match the case of user names to `user.cfg`, so that `Alice` is not removed when the directory returns `alice`."""
    names = sorted((parse_user_id(id_)[0] for id_ in config.users if id_.endswith(f"@{realm}")), key=str.islower)
    written = {name.lower(): name for name in names}

    def own(name: str) -> str:
        return written.get(name.lower(), name)

    users, groups = found.users, found.groups
    return replace(
        found,
        users=None if users is None else {own(name): texts for name, texts in users.items()},
        groups=None if groups is None else {group: frozenset(map(own, members)) for group, members in groups.items()},
    )


def _sync_users(
    config: UserConfig, realm: str, found: Mapping[str, Mapping[str, str]], options: SyncOptions, sync_log: _SyncLog
) -> tuple[UserConfig, list[str]]:
    present = {name: user for name, user in config.users.items() if name.endswith(f"@{realm}")}
    # A sole user may really be gone. If all users vanish together, a wrong name attribute is more likely.
    is_nobody_left = not found or (len(present) > 1 and present.keys().isdisjoint(f"{name}@{realm}" for name in found))
    if present and is_nobody_left and options.vanished & {"acl", "entry"}:
        raise Refused(
            f"the directory has none of the {len(present)} users of realm {realm}: refusing to remove users or grants",
            remedy="check base_dn, filter, user_attr and user_classes; or delete the users yourself",
        )
    wanted: dict[str, User] = {}
    for name, texts in sorted(found.items()):
        id_ = f"{name}@{realm}"
        try:
            parse_user_id(id_)
        except InvalidInput as error:
            sync_log.warnings.append(f"skipped: {error.message}")
            continue
        old = present.get(id_, User(id_, is_enabled=options.is_new_enabled))
        wanted[id_] = _with_attributes(old, texts, sync_log, is_whole="properties" in options.vanished)
        if id_ not in present:
            sync_log.lines.append(f"user {id_}: new{'' if options.is_new_enabled else ', disabled'}")
        elif wanted[id_] != old:
            sync_log.lines.append(f"user {id_}: changed")
    config = config.with_items(user for id_, user in wanted.items() if present.get(id_) != user)
    vanished = sorted(set(present) - set(wanted))
    if "entry" in options.vanished:
        sync_log.lines += [f"user {id_}: {_removal(options)}" for id_ in vanished]
        return user_edits.without_users(config, frozenset(vanished), keeps_access=options.keeps_grants), vanished
    return _without_grants(config, frozenset(vanished), options, sync_log), []


def _removal(options: SyncOptions) -> str:
    return "removed; any grants are kept" if options.keeps_grants else "removed, including all grants"


def _with_attributes(user: User, texts: Mapping[str, str], sync_log: _SyncLog, *, is_whole: bool) -> User:
    """Copy directory attributes to the user. Truncate long values and skip an invalid email instead of failing."""
    email = texts.get("email", "")
    if email and not user_edits.is_email(email):
        sync_log.warnings.append(f"user {user.id}: invalid email address {email[:80]!r}")
        email = ""

    def taken(name: str, old: str) -> str:
        text = email if name == "email" else " ".join(texts.get(name, "").split())[: user_edits.TEXT_MAX]
        return text if text or is_whole else old

    return replace(
        user,
        email=taken("email", user.email),
        first_name=taken("firstname", user.first_name),
        last_name=taken("lastname", user.last_name),
        comment=taken("comment", user.comment),
    )


def _sync_groups(
    config: UserConfig,
    realm: str,
    found: Mapping[str, frozenset[str]],
    options: SyncOptions,
    sync_log: _SyncLog,
    *,
    foreign: tuple[str, ...],
) -> UserConfig:
    ending = f"-{realm}"
    users, groups = config.users, config.groups
    changed: list[Group] = []
    seen: set[str] = set()
    for name, members in sorted(found.items()):
        id_ = f"{name}{ending}"
        try:
            parse_name(id_, field="group")
        except InvalidInput as error:
            sync_log.warnings.append(f"skipped: {error.message}")
            continue
        if id_.endswith(foreign):
            sync_log.warnings.append(f"skipped: group {id_} belongs to another realm")
            continue
        seen.add(id_)
        old = groups.get(id_)
        others = [one for one in old.members if not one.endswith(f"@{realm}")] if old is not None else []
        theirs = sorted(id_of for one in members if (id_of := f"{one}@{realm}") in users)
        group = replace(old or Group(id_, comment=f"of realm {realm}"), members=(*others, *theirs))
        if old is None or set(group.members) != set(old.members):
            changed.append(group)
            sync_log.lines.append(f"group {id_}: {'new' if old is None else 'changed'}, {len(group.members)} members")
    config = config.with_items(changed)
    vanished = sorted(id_ for id_ in groups if id_.endswith(ending) and id_ not in seen and not id_.endswith(foreign))
    if vanished and not found and options.vanished & {"acl", "entry"}:
        sync_log.warnings.append(f"the directory returned no groups: keeping the {len(vanished)} existing ones")
        return config
    if "entry" in options.vanished:
        sync_log.lines += [f"group {id_}: {_removal(options)}" for id_ in vanished]
        subjects = set() if options.keeps_grants else {f"@{id_}" for id_ in vanished}
        return config.without_items(Group, {*vanished}).without_grants(lambda grant: grant.subject in subjects)
    return _without_grants(config, frozenset(f"@{id_}" for id_ in vanished), options, sync_log)


def _without_grants(
    config: UserConfig, subjects: frozenset[str], options: SyncOptions, sync_log: _SyncLog
) -> UserConfig:
    """Remove the grants of vanished subjects and their API tokens, if the `acl` option is set."""
    if options.keeps_grants:
        return config
    gone = {grant.subject for grant in config.grants if user_of(grant.subject) in subjects}
    sync_log.lines += [f"{subject}: grants revoked" for subject in sorted(gone)]
    return config.without_grants(lambda grant: grant.subject in gone)
