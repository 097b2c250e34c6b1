"""Pure edits of `user.cfg`. Each edit maps the old configuration to the new one.

Edits reject input that would leave a dangling reference or an unparsable file. `agent.access.authz.policy` authorizes them,
and `agent.access.user_store` writes them atomically.
"""

import re
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, replace

from kvorum.config.user_cfg import (
    Grant,
    Group,
    Pool,
    Role,
    Token,
    User,
    UserConfig,
    parse_name,
    parse_path,
    parse_pool_name,
    parse_subject,
    parse_token_id,
    parse_user_id,
)
from kvorum.errors import AlreadyExists, InvalidInput, NotFound, Refused
from kvorum.ids import parse_vmid
from kvorum.privileges import BUILT_IN_ROLES, PRIVILEGES, ROOT_USER

_EMAIL = re.compile(r"[^@\s:]{1,64}@[^@\s:]{1,190}")
# These keep one user's API tokens to a tenth of the largest `user.cfg`, which stores a non-ASCII byte as three.
TEXT_MAX = 512
TOKENS_MAX = 64
# Subjects times roles in one request. Adding each entry takes a pass over the file.
NEW_GRANTS_MAX = 500
EXPIRES_MAX = 10**11

Edit = Callable[[UserConfig], UserConfig]


@dataclass(frozen=True, slots=True)
class UserSpec:
    """Requested user fields; None means unchanged. `groups` replaces the memberships, or extends them if `is_added`."""

    is_enabled: bool | None = None
    expires: int | None = None
    first_name: str | None = None
    last_name: str | None = None
    email: str | None = None
    comment: str | None = None
    groups: tuple[str, ...] | None = None
    is_added: bool = False


@dataclass(frozen=True, slots=True)
class TokenSpec:
    expires: int | None = None
    is_separated: bool | None = None
    comment: str | None = None


# Users


def create_user(name: str, spec: UserSpec, realms: Collection[str]) -> Edit:
    def edit(config: UserConfig) -> UserConfig:
        _, realm = parse_user_id(name)
        if realm not in realms:
            raise InvalidInput(
                f"realm {realm} does not exist", field="user", remedy=f"use {' or '.join(sorted(realms))}"
            )
        if name in config.users or name == ROOT_USER:
            raise AlreadyExists(f"user '{name}' already exists", remedy=f"change it: kvorum user set {name}")
        return _with_user(config, User(name), spec)

    return edit


def update_user(name: str, spec: UserSpec) -> Edit:
    def edit(config: UserConfig) -> UserConfig:
        user = require_user(config, name)
        if name == ROOT_USER and (spec.is_enabled is False or spec.expires):
            raise Refused(f"{ROOT_USER} cannot be disabled or set to expire", remedy="it is the nodes' root account")
        return _with_user(config, user, spec)

    return edit


def delete_user(name: str, *, keeps_access: bool = False) -> Edit:
    """Delete a user and their tokens, memberships and grants, so that a new user of that name inherits nothing.

    With `keeps_access`, the user's own memberships and grants remain.
    """

    def edit(config: UserConfig) -> UserConfig:
        require_user(config, name)
        if name == ROOT_USER:
            raise Refused(f"{ROOT_USER} cannot be deleted", remedy="it is the nodes' root account")
        return without_users(config, frozenset({name}), keeps_access=keeps_access)

    return edit


def without_users(config: UserConfig, names: frozenset[str], *, keeps_access: bool) -> UserConfig:
    """Do what `delete_user` does for any number of users, in time that does not grow with that number."""
    tokens = {token.id for token in config.tokens.values() if token.user in names}
    subjects = tokens if keeps_access else tokens | names
    groups = [] if keeps_access else [one for one in config.groups.values() if not names.isdisjoint(one.members)]
    smaller = (replace(group, members=tuple(one for one in group.members if one not in names)) for group in groups)
    config = config.with_items(smaller).without_grants(lambda grant: grant.subject in subjects)
    return config.without_items(Token, tokens).without_items(User, names)


def require_user(config: UserConfig, name: str) -> User:
    """Return the user, or raise NotFound."""
    parse_user_id(name)
    user = config.users.get(name, User(ROOT_USER) if name == ROOT_USER else None)
    if user is None:
        raise NotFound(f"no such user ('{name}')", remedy="see 'kvorum user list'", details={"user": name})
    return user


def _with_user(config: UserConfig, user: User, spec: UserSpec) -> UserConfig:
    changed = replace(
        user,
        is_enabled=user.is_enabled if spec.is_enabled is None else spec.is_enabled,
        expires=_expires(user.expires, spec.expires),
        first_name=_text(user.first_name, spec.first_name, "first_name"),
        last_name=_text(user.last_name, spec.last_name, "last_name"),
        email=_email(user.email, spec.email),
        comment=_text(user.comment, spec.comment, "comment"),
    )
    config = config.with_item(changed)
    if spec.groups is None:
        return config
    kept = [group.id for group in config.groups.values() if user.id in group.members] if spec.is_added else []
    return _in_groups(config, user.id, {*kept, *spec.groups})


def _in_groups(config: UserConfig, user: str, wanted: Collection[str]) -> UserConfig:
    groups = config.groups
    for name in sorted(wanted):
        if name not in groups:
            raise InvalidInput(
                f"group '{name}' does not exist", field="groups", remedy=f"create it: kvorum group create {name}"
            )
    for group in groups.values():
        if (user in group.members) is (group.id in wanted):
            continue
        others = tuple(member for member in group.members if member != user)
        config = config.with_item(replace(group, members=(*others, user) if group.id in wanted else others))
    return config


def mark_second_factor(name: str, *, is_there: bool) -> Edit:
    """Set or clear Proxmox VE's second-factor marker in the user's line, adding a line for root@pam if needed."""

    def edit(config: UserConfig) -> UserConfig:
        user = require_user(config, name)
        return config if bool(user.keys) is is_there else config.with_item(replace(user, keys="x" if is_there else ""))

    return edit


# Groups and roles


def create_group(name: str, comment: str) -> Edit:
    def edit(config: UserConfig) -> UserConfig:
        parse_name(name, field="group")
        if name in config.groups:
            raise AlreadyExists(f"group '{name}' already exists", remedy="see 'kvorum group list'")
        return config.with_item(Group(name, (), _text("", comment, "comment")))

    return edit


def update_group(name: str, comment: str | None) -> Edit:
    def edit(config: UserConfig) -> UserConfig:
        group = require_group(config, name)
        return config.with_item(replace(group, comment=_text(group.comment, comment, "comment")))

    return edit


def delete_group(name: str) -> Edit:
    def edit(config: UserConfig) -> UserConfig:
        require_group(config, name)
        return config.without_item(Group, name).without_grants(lambda grant: grant.subject == f"@{name}")

    return edit


def require_group(config: UserConfig, name: str) -> Group:
    """Return the group, or raise NotFound."""
    group = config.groups.get(name)
    if group is None:
        raise NotFound(f"group '{name}' does not exist", remedy="see 'kvorum group list'", details={"group": name})
    return group


def create_role(name: str, privileges: Iterable[str]) -> Edit:
    def edit(config: UserConfig) -> UserConfig:
        parse_name(name, field="role")
        if name in config.roles or name in BUILT_IN_ROLES:
            raise AlreadyExists(f"role '{name}' already exists", remedy=f"change it: kvorum role set {name}")
        return config.with_item(Role(name, _privileges(privileges)))

    return edit


def update_role(name: str, privileges: Iterable[str], *, is_added: bool) -> Edit:
    def edit(config: UserConfig) -> UserConfig:
        role = require_custom_role(config, name)
        kept = role.privileges if is_added else frozenset()
        return config.with_item(Role(name, kept | _privileges(privileges)))

    return edit


def delete_role(name: str) -> Edit:
    def edit(config: UserConfig) -> UserConfig:
        require_custom_role(config, name)
        for grant in config.grants:
            if grant.role == name:
                # Removing the entry could let inherited roles apply, so it must be revoked explicitly.
                raise Refused(
                    f"role '{name}' is still granted to {grant.subject} on {grant.path}",
                    remedy=f"kvorum acl revoke {grant.path} {grant.subject} {name}",
                )
        return config.without_item(Role, name)

    return edit


def require_custom_role(config: UserConfig, name: str) -> Role:
    """Return a custom role. Raises NotFound, or Refused for a built-in role."""
    if name in BUILT_IN_ROLES:
        raise Refused(f"role '{name}' is built in", remedy="create a custom role: kvorum role create NAME PRIVILEGE...")
    role = config.roles.get(name)
    if role is None:
        raise NotFound(f"role '{name}' does not exist", remedy="see 'kvorum role list'", details={"role": name})
    return role


def _privileges(names: Iterable[str]) -> frozenset[str]:
    wanted = frozenset(names)
    if unknown := sorted(wanted - PRIVILEGES):
        raise InvalidInput(
            f"unknown privilege {unknown[0][:60]!r}",
            field="privileges",
            remedy="list all privileges with 'kvorum role show Administrator'",
        )
    return wanted


# Access lists


def grant(path: str, subjects: Iterable[str], roles: Iterable[str], *, is_propagated: bool) -> Edit:
    def edit(config: UserConfig) -> UserConfig:
        place = parse_path(path)
        for subject, role in _pairs(config, subjects, roles):
            config = config.with_grant(Grant(place, subject, role, is_propagated))
        return config

    return edit


def revoke(path: str, subjects: Iterable[str], roles: Iterable[str]) -> Edit:
    """Revoke roles from subjects on a path, ignoring grants that do not exist."""

    def edit(config: UserConfig) -> UserConfig:
        place = parse_path(path)
        gone = {(place, subject, role) for subject in subjects for role in roles}
        return config.without_grants(lambda one: one.key in gone)

    return edit


def _pairs(config: UserConfig, subjects: Iterable[str], roles: Iterable[str]) -> list[tuple[str, str]]:
    known = {*BUILT_IN_ROLES, *config.roles}
    names, wanted = list(dict.fromkeys(subjects)), list(dict.fromkeys(roles))
    if len(names) * len(wanted) > NEW_GRANTS_MAX:
        raise InvalidInput(f"more than {NEW_GRANTS_MAX} ACL entries at once", field="subjects", remedy="use a group")
    for role in wanted:
        if role not in known:
            raise InvalidInput(f"role '{role[:60]}' does not exist", field="roles", remedy="see 'kvorum role list'")
    for subject in names:
        _require_subject(config, subject)
    if not names or not wanted:
        field = "roles" if names else "subjects"
        raise InvalidInput(f"no {field} given", field=field, remedy="specify at least one subject and one role")
    return [(subject, role) for subject in names for role in wanted]


def _require_subject(config: UserConfig, subject: str) -> None:
    parse_subject(subject, field="subjects")
    if subject.startswith("@"):
        is_known, word = subject[1:] in config.groups, "group"
    elif subject in config.tokens:
        return
    else:
        is_known, word = subject in config.users or subject == ROOT_USER, "user or token"
    if not is_known:
        raise InvalidInput(
            f"{word} '{subject}' does not exist", field="subjects", remedy=f"see 'kvorum {word.split()[0]} list'"
        )


# Tokens


def create_token(token: str, spec: TokenSpec) -> Edit:
    def edit(config: UserConfig) -> UserConfig:
        user, _ = parse_token_id(token)
        require_user(config, user)
        if token in config.tokens:
            raise AlreadyExists(
                f"token '{token}' already exists", remedy=f"to get a new secret, run: kvorum token renew {token}"
            )
        if len(tokens_of(config, user)) >= TOKENS_MAX:
            raise Refused(f"a user can have at most {TOKENS_MAX} API tokens", remedy=f"delete a token of {user} first")
        return _with_token(config, Token(token), spec)

    return edit


def update_token(token: str, spec: TokenSpec) -> Edit:
    def edit(config: UserConfig) -> UserConfig:
        return _with_token(config, require_token(config, token), spec)

    return edit


def delete_token(token: str) -> Edit:
    def edit(config: UserConfig) -> UserConfig:
        require_token(config, token)
        return config.without_item(Token, token).without_grants(lambda one: one.subject == token)

    return edit


def require_token(config: UserConfig, token: str) -> Token:
    """Return the API token, or raise NotFound."""
    parse_token_id(token)
    found = config.tokens.get(token)
    if found is None:
        raise NotFound(f"no such token '{token}'", remedy="see 'kvorum token list'", details={"token": token})
    return found


def tokens_of(config: UserConfig, user: str) -> list[Token]:
    return [token for token in config.tokens.values() if token.user == user]


def _with_token(config: UserConfig, token: Token, spec: TokenSpec) -> UserConfig:
    return config.with_item(
        replace(
            token,
            expires=_expires(token.expires, spec.expires),
            is_separated=token.is_separated if spec.is_separated is None else spec.is_separated,
            comment=_text(token.comment, spec.comment, "comment"),
        )
    )


# Pools


def create_pool(name: str, comment: str) -> Edit:
    def edit(config: UserConfig) -> UserConfig:
        parse_pool_name(name)
        if name in config.pools:
            raise AlreadyExists(f"pool '{name}' already exists", remedy="see 'kvorum pool list'")
        parent = name.rpartition("/")[0]
        if parent and parent not in config.pools:
            raise InvalidInput(
                f"parent '{parent}' of pool '{name}' does not exist",
                field="pool",
                remedy=f"kvorum pool create {parent}",
            )
        return config.with_item(Pool(name, _text("", comment, "comment")))

    return edit


@dataclass(frozen=True, slots=True)
class PoolMemberChange:
    """Guests and storages to add to or remove from a pool."""

    guests: tuple[int, ...] = ()
    storages: tuple[str, ...] = ()
    is_removed: bool = False
    # Allow moving guests that belong to another pool.
    is_moved: bool = False


def update_pool(name: str, *, comment: str | None = None, members: PoolMemberChange = PoolMemberChange()) -> Edit:
    def edit(config: UserConfig) -> UserConfig:
        pool = require_pool(config, name)
        guests = frozenset(parse_vmid(vmid, field="guests") for vmid in members.guests)
        storages = frozenset(parse_name(storage, field="storage") for storage in members.storages)
        if members.is_removed:
            if strange := sorted(map(str, (guests - pool.guests) | (storages - pool.storages))):
                raise InvalidInput(f"'{strange[0]}' is not a member of pool '{name}'", field="members")
            pool = replace(pool, guests=pool.guests - guests, storages=pool.storages - storages)
        else:
            config = _remove_from_other_pools(config, guests, stays=name, is_moved=members.is_moved)
            pool = replace(pool, guests=pool.guests | guests, storages=pool.storages | storages)
        return config.with_item(replace(pool, comment=_text(pool.comment, comment, "comment")))

    return edit


def delete_pool(name: str) -> Edit:
    def edit(config: UserConfig) -> UserConfig:
        pool = require_pool(config, name)
        inner = [other for other in config.pools if other.startswith(f"{name}/")]
        held = [
            *(f"guest {vmid}" for vmid in sorted(pool.guests)),
            *(f"storage {one}" for one in sorted(pool.storages)),
        ]
        held += [f"pool {other}" for other in inner]
        if held:
            raise Refused(
                f"pool '{name}' is not empty: it contains {held[0]}", remedy=f"remove its {len(held)} members first"
            )
        return config.without_item(Pool, name).without_grants(lambda one: one.path == f"/pool/{name}")

    return edit


def require_pool(config: UserConfig, name: str) -> Pool:
    """Return the pool, or raise NotFound."""
    parse_pool_name(name)
    pool = config.pools.get(name)
    if pool is None:
        raise NotFound(f"no such pool '{name}'", remedy="see 'kvorum pool list'", details={"pool": name})
    return pool


def pool_of(config: UserConfig, vmid: int) -> str:
    """Return the name of the guest's pool, or "" if it has none."""
    return next((pool.id for pool in config.pools.values() if vmid in pool.guests), "")


def forget_guest(vmid: int) -> Edit:
    """Remove a guest's grants and pool membership, so that a new guest with the same ID does not inherit them."""

    def edit(config: UserConfig) -> UserConfig:
        for pool in config.pools.values():
            if vmid in pool.guests:
                config = config.with_item(replace(pool, guests=pool.guests - {vmid}))
        return config.without_grants(lambda one: one.path == f"/vms/{vmid}")

    return edit


def forget_storage(name: str) -> Edit:
    """Remove a storage's grants and pool memberships, so that a new storage of that name does not inherit them."""

    def edit(config: UserConfig) -> UserConfig:
        for pool in config.pools.values():
            if name in pool.storages:
                config = config.with_item(replace(pool, storages=pool.storages - {name}))
        return config.without_grants(lambda one: one.path == f"/storage/{name}")

    return edit


def _remove_from_other_pools(config: UserConfig, guests: Collection[int], *, stays: str, is_moved: bool) -> UserConfig:
    for vmid in sorted(guests):
        other = pool_of(config, vmid)
        if other in ("", stays):
            continue
        if not is_moved:
            raise Refused(f"guest {vmid} already belongs to pool '{other}'", remedy="use --move to move it")
        pool = config.pools[other]
        config = config.with_item(replace(pool, guests=pool.guests - {vmid}))
    return config


# Fields


def _text(old: str, new: str | None, field: str) -> str:
    if new is None or new == old:
        return old
    if len(new.encode()) > TEXT_MAX or "\0" in new:
        raise InvalidInput(
            f"{field} is too long or contains a NUL character",
            field=field,
            remedy=f"use at most {TEXT_MAX} bytes of UTF-8",
        )
    return new.strip()


def is_email(text: str) -> bool:
    return _EMAIL.fullmatch(text) is not None


def _email(old: str, new: str | None) -> str:
    if new is None:
        return old
    if new and not is_email(new):
        raise InvalidInput(
            f"invalid email address {new[:80]!r}", field="email", remedy="write NAME@HOST, or leave it empty"
        )
    return new


def _expires(old: int, new: int | None) -> int:
    if new is None:
        return old
    if not 0 <= new <= EXPIRES_MAX:
        raise InvalidInput(
            f"invalid expiry time: {new}", field="expires", remedy="give seconds since 1970, or 0 for never"
        )
    return new
