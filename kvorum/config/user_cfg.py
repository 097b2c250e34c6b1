"""Proxmox VE's `user.cfg` format: one user, token, group, role, pool or ACL entry per line.

    user:alice@pve:1:0:Alice:Doe:alice@example.org:likes tea:x:
    token:alice@pve!ci:0:1:for builds:
    group:admins:alice@pve,bob@pam:on call:
    role:Starter:VM.Audit,VM.PowerMgmt:
    pool:web:the shop:100,101:local:
    acl:1:/vms/100:@admins,alice@pve!ci:Starter:

Free text is percent-encoded because colons separate fields. Invalid lines are preserved and reported as problems. The
last of several definitions wins. `agent.access.authz.permissions` computes the resulting permissions.
"""

import re
from collections.abc import Callable, Container, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import TypeVar
from urllib.parse import quote, unquote

from kvorum.config.lines import Line, encode, raw_lines
from kvorum.config.problems import did_you_mean
from kvorum.config.properties import split_list
from kvorum.errors import InvalidInput
from kvorum.ids import VMID_MIN
from kvorum.privileges import BUILT_IN_ROLES, PRIVILEGES

USER_CFG = "user.cfg"

T = TypeVar("T")

_NAME = r"[A-Za-z0-9._-]+"
_REALM = r"[A-Za-z][A-Za-z0-9._-]+"
# Excludes commas and semicolons, which separate list items, and a leading @, which marks a group.
_USER = r"[!-+\-.0-9<-?A-~][!-+\-.0-9<-~]*"
_USER_ID = re.compile(rf"({_USER})@({_REALM})")
_TOKEN_ID = re.compile(rf"({_USER}@{_REALM})!([A-Za-z][A-Za-z0-9._-]*)")
_PLAIN = re.compile(_NAME)
_POOL = re.compile(rf"{_NAME}(?:/{_NAME}){{0,2}}")
_PATH = re.compile(r"/[A-Za-z0-9._/-]*")
_KNOWN_PATH = re.compile(
    rf"/|/access(?:/(?:groups|realm)(?:/{_NAME})?)?|/(?:nodes|storage)(?:/{_NAME})?|/vms(?:/[1-9][0-9]{{2,8}})?"
    rf"|/pool(?:/{_NAME}){{0,3}}|/mapping(?:/(?:pci|usb|dir)(?:/{_NAME})?)?"
    rf"|/sdn(?:/zones(?:/{_NAME}){{0,3}}|/(?:controllers|dns|fabrics|ipams|prefix-lists|route-maps)(?:/{_NAME})?)?"
)
MAX_ID = 64
# Together with the defaults of `quote`, this leaves all printable ASCII unencoded except ':' and '%'.
_SAFE = " !\"#$&'()*+,/;<=>?@[\\]^`{|}"


@dataclass(frozen=True, slots=True)
class User:
    """A user. `expires` is a Unix time (0: never). `keys` is `x` if a second factor exists, as in Proxmox VE."""

    id: str
    is_enabled: bool = True
    expires: int = 0
    first_name: str = ""
    last_name: str = ""
    email: str = ""
    comment: str = ""
    keys: str = ""


@dataclass(frozen=True, slots=True)
class Token:
    """An API token, `user@realm!name`. If `is_separated`, it has only privileges granted to both it and its user."""

    id: str
    expires: int = 0
    is_separated: bool = True
    comment: str = ""

    @property
    def user(self) -> str:
        return self.id.rpartition("!")[0]


@dataclass(frozen=True, slots=True)
class Group:
    id: str
    members: tuple[str, ...] = ()
    comment: str = ""


@dataclass(frozen=True, slots=True)
class Role:
    id: str
    privileges: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Pool:
    id: str
    comment: str = ""
    guests: frozenset[int] = frozenset()
    storages: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Grant:
    """An ACL entry. `subject` is `user@realm`, `user@realm!token` or `@group`."""

    path: str
    subject: str
    role: str
    is_propagated: bool = True

    @property
    def key(self) -> tuple[str, str, str]:
        return self.path, self.subject, self.role


Item = User | Token | Group | Role | Pool


@dataclass(frozen=True, slots=True)
class Row:
    """A line's original text and its parsed item or grants, if any."""

    raw: str
    item: Item | None = None
    grants: tuple[Grant, ...] = ()
    # The parse error, if any.
    problem: str = ""


@dataclass(frozen=True, slots=True)
class UserConfig:
    """An immutable, parsed `user.cfg`. Editing methods return copies."""

    rows: tuple[Row, ...] = ()

    @classmethod
    def parse(cls, content: str | bytes, path: str = USER_CFG) -> "UserConfig":
        """Parse `user.cfg` without raising. Invalid lines are listed in `problems`."""
        return cls(_PARSER.rows(content))

    def render(self) -> str:
        """Render the file. Unchanged lines are preserved exactly, and `parse(config.render()) == config`."""
        return "".join(row.raw for row in self.rows)

    def to_bytes(self) -> bytes:
        """Render the file for storing, including any non-UTF-8 bytes that it had."""
        return encode(self.render())

    @property
    def users(self) -> dict[str, User]:
        return {row.item.id: row.item for row in self.rows if isinstance(row.item, User)}

    @property
    def tokens(self) -> dict[str, Token]:
        return {row.item.id: row.item for row in self.rows if isinstance(row.item, Token)}

    @property
    def groups(self) -> dict[str, Group]:
        return {row.item.id: row.item for row in self.rows if isinstance(row.item, Group)}

    @property
    def roles(self) -> dict[str, Role]:
        """Return the custom roles. Built-in roles are in `kvorum.privileges`."""
        return {row.item.id: row.item for row in self.rows if isinstance(row.item, Role)}

    @property
    def pools(self) -> dict[str, Pool]:
        return {row.item.id: row.item for row in self.rows if isinstance(row.item, Pool)}

    @property
    def grants(self) -> tuple[Grant, ...]:
        return tuple({grant.key: grant for row in self.rows for grant in row.grants}.values())

    @property
    def problems(self) -> tuple[str, ...]:
        return tuple(f"line {number}: {row.problem}" for number, row in enumerate(self.rows, start=1) if row.problem)

    def with_item(self, item: Item) -> "UserConfig":
        """Return a copy with the item replaced, or added after the last of its kind. Raises InvalidInput."""
        row = Row(_render(item), item)
        if _row(row.raw) != row:
            raise InvalidInput(f"{item.id!r} cannot be written to {USER_CFG}", field="id")
        same = [at for at, old in enumerate(self.rows) if type(old.item) is type(item) and old.item.id == item.id]
        if same:
            kept = [*self.rows[: same[-1]], row, *self.rows[same[-1] + 1 :]]
            for at in reversed(same[:-1]):
                del kept[at]
            return UserConfig(_terminated(kept))
        return self._inserted(row, lambda old: type(old.item) is type(item))

    def with_items(self, items: Iterable[Item]) -> "UserConfig":
        """Return a copy with several items replaced or added in one pass. Raises InvalidInput."""
        new = {(type(item), item.id): Row(_render(item), item) for item in items}
        for row in new.values():
            if _row(row.raw) != row:
                raise InvalidInput(f"{row.raw.strip()[:80]!r} cannot be written to {USER_CFG}", field="id")
        rows = [
            new.pop((type(row.item), row.item.id), row) if row.item is not None else row for row in reversed(self.rows)
        ]
        rows.reverse()
        return UserConfig(_terminated([*rows, *new.values()]))

    def without_item(self, kind: type[Item], name: str) -> "UserConfig":
        """Return a copy without the item. A missing item is ignored."""
        return self.without_items(kind, {name})

    def without_items(self, kind: type[Item], names: Container[str]) -> "UserConfig":
        kept = (row for row in self.rows if not (type(row.item) is kind and row.item.id in names))
        return UserConfig(tuple(kept))

    def with_grant(self, grant: Grant) -> "UserConfig":
        """Return a copy with the ACL entry added. Raises InvalidInput for an invalid field."""
        row = Row(_render_grant(grant), grants=(grant,))
        if _row(row.raw) != row:
            raise InvalidInput(f"invalid ACL entry: {row.raw.strip()}", field="path")
        if any(old == grant for old in self.grants):
            return self
        return self.without_grants(lambda old: old.key == grant.key)._inserted(row, lambda old: bool(old.grants))

    def without_grants(self, is_gone: Callable[[Grant], bool]) -> "UserConfig":
        """Return a copy without the matching ACL entries, splitting lines that also hold other entries."""
        rows: list[Row] = []
        for row in self.rows:
            kept = tuple(grant for grant in row.grants if not is_gone(grant)) if row.grants else ()
            if kept == row.grants:
                rows.append(row)
            else:
                if row.problem:
                    # Keep the part that did not parse visible to the administrator.
                    rows.append(Row(f"# {row.raw}"))
                rows += (Row(_render_grant(grant), grants=(grant,)) for grant in kept)
        return UserConfig(_terminated(rows))

    def _inserted(self, row: Row, is_like: Callable[[Row], bool]) -> "UserConfig":
        at = max((at + 1 for at, old in enumerate(self.rows) if is_like(old)), default=len(self.rows))
        return UserConfig(_terminated([*self.rows[:at], row, *self.rows[at:]]))


def parse_user_id(text: str, *, field: str = "user") -> tuple[str, str]:
    """Split a user ID such as `alice@pve` into name and realm. Raises InvalidInput."""
    match = _USER_ID.fullmatch(text) if len(text) <= MAX_ID else None
    if match is None:
        raise InvalidInput(
            f"invalid user ID {text[:80]!r}",
            field=field,
            remedy=f"use NAME@REALM, such as alice@pve, with at most {MAX_ID} characters",
        )
    return match[1], match[2]


def parse_token_id(text: str, *, field: str = "token") -> tuple[str, str]:
    """Split a token ID such as `alice@pve!ci` into user ID and token name. Raises InvalidInput."""
    match = _TOKEN_ID.fullmatch(text) if len(text) <= 2 * MAX_ID else None
    if match is None or len(match[1]) > MAX_ID:
        raise InvalidInput(
            f"invalid API token ID {text[:80]!r}", field=field, remedy="use USER@REALM!NAME, such as alice@pve!ci"
        )
    return match[1], match[2]


def user_of(subject: str) -> str:
    """Return the owner of an API token, or any other subject unchanged.

    An identity provider can issue a name such as `root@pam!x@sso`. That is a user, not a token of root@pam.
    """
    match = _TOKEN_ID.fullmatch(subject)
    return match[1] if match else subject


def parse_name(text: str, *, field: str) -> str:
    """Validate a group or role name. Raises InvalidInput."""
    if not _PLAIN.fullmatch(text) or len(text) > MAX_ID:
        raise InvalidInput(
            f"invalid {field} name {text[:80]!r}",
            field=field,
            remedy=f"use at most {MAX_ID} letters, digits, '.', '-' and '_'",
        )
    return text


def parse_pool_name(text: str, *, field: str = "pool") -> str:
    """Validate a pool name of up to three levels, such as `shop/web`. Raises InvalidInput."""
    if not _POOL.fullmatch(text) or len(text) > 2 * MAX_ID:
        raise InvalidInput(
            f"invalid pool name {text[:80]!r}", field=field, remedy="use NAME, or PARENT/NAME for a nested pool"
        )
    return text


def normal_path(text: str) -> str:
    """Normalize an ACL path, such as `//vms/100/` to `/vms/100`. Return an empty string if it is invalid."""
    path = "/" + "/".join(part for part in text.split("/") if part)
    return path if _PATH.fullmatch(path) and not {".", ".."} & set(path.split("/")) else ""


def parse_path(text: str, *, field: str = "path") -> str:
    """Normalize an ACL path and check that roles can be granted on it. Raises InvalidInput."""
    path = normal_path(text)
    if not path or not text.startswith("/") or not _KNOWN_PATH.fullmatch(path):
        raise InvalidInput(
            f"invalid ACL path {text[:80]!r}",
            field=field,
            remedy="use a path such as /, /vms/100, /nodes/n1, /storage/local, /pool/web, /access/groups/ops, "
            "/mapping/pci/gpu or /sdn/zones/localnetwork/vmbr0",
        )
    return path


def parse_subject(text: str, *, field: str = "subject") -> str:
    """Validate an ACL subject: `user@realm`, `user@realm!token` or `@group`. Raises InvalidInput."""
    if text.startswith("@"):
        return f"@{parse_name(text[1:], field='group')}"
    if _TOKEN_ID.fullmatch(text):
        parse_token_id(text, field=field)
    else:
        parse_user_id(text, field=field)
    return text


class _Parser:
    """Reuses the rows of the previous file. A large cluster's has thousands of lines, and an edit changes few of them."""

    def __init__(self) -> None:
        self._previous: tuple[str | bytes, tuple[Row, ...]] = ("", ())

    def rows(self, content: str | bytes) -> tuple[Row, ...]:
        before, rows = self._previous
        if type(content) is not type(before) or content != before:
            known = {row.raw: row for row in rows}
            rows = tuple(known.get(raw) or _row(raw) for raw in raw_lines(content))
            self._previous = content, rows
        return rows


_PARSER = _Parser()


def _row(raw: str) -> Row:
    line = Line(raw).text.strip()
    if not line or line.startswith("#"):
        return Row(raw)
    if "\0" in line:
        return Row(raw, problem="line contains a NUL character")
    kind, *fields = (field.strip() for field in line.split(":"))
    try:
        if kind == "acl":
            return _acl_row(raw, fields)
        if kind not in _READERS:
            return Row(raw, problem=f"unknown entry type {kind[:20]!r}{did_you_mean(kind, [*_READERS, 'acl'])}")
        item, problem = _READERS[kind]([*fields, *[""] * 8])
    except InvalidInput as error:
        return Row(raw, problem=error.message)
    return Row(raw, item, problem=problem)


def _user(fields: list[str]) -> tuple[Item, str]:
    name, is_enabled, expires, first, last, email, comment, keys, *_ = fields
    parse_user_id(name)
    user = User(name, is_enabled == "1", _seconds(expires), _text(first), _text(last), email, _text(comment), keys)
    return user, "" if is_enabled in ("", "0", "1") else "the enable flag must be 0 or 1; the user is disabled"


def _token(fields: list[str]) -> tuple[Item, str]:
    name, expires, separated, comment, *_ = fields
    parse_token_id(name)
    # Fail safe: only an explicit 0 disables privilege separation.
    return Token(name, _seconds(expires), separated != "0", _text(comment)), ""


def _group(fields: list[str]) -> tuple[Item, str]:
    name, members, comment, *_ = fields
    parse_name(name, field="group")
    found, problem = _parse_valid(split_list(members), _user_id)
    return Group(name, tuple(found), _text(comment)), problem


def _role(fields: list[str]) -> tuple[Item, str]:
    name, privileges, *_ = fields
    parse_name(name, field="role")
    if name in BUILT_IN_ROLES:
        raise InvalidInput(f"role {name} is built in and cannot be changed")
    wanted = split_list(privileges)
    unknown = [one for one in wanted if one not in PRIVILEGES]
    problem = f"unknown privilege {', '.join(unknown)}"[:200] if unknown else ""
    return Role(name, frozenset(wanted) & PRIVILEGES), problem


def _pool(fields: list[str]) -> tuple[Item, str]:
    name, comment, guests, storages, *_ = fields
    parse_pool_name(name)
    found, problem = _parse_valid(split_list(guests), _guest)
    names, trouble = _parse_valid(split_list(storages), lambda one: parse_name(one, field="storage"))
    return Pool(name, _text(comment), frozenset(found), frozenset(names)), problem or trouble


_READERS: Mapping[str, Callable[[list[str]], tuple[Item, str]]] = {
    "user": _user,
    "token": _token,
    "group": _group,
    "role": _role,
    "pool": _pool,
}


def _acl_row(raw: str, fields: list[str]) -> Row:
    is_propagated, text, subjects, roles, *_ = [*fields, *[""] * 4]
    path = normal_path(text)
    if is_propagated not in ("0", "1") or not subjects or not roles:
        return Row(raw, problem="expected 'acl:PROPAGATE:PATH:SUBJECTS:ROLES:', where PROPAGATE is 0 or 1")
    if not path or not text:
        return Row(raw, problem=f"invalid ACL path {text[:80]!r}")
    found, problem = _parse_valid(split_list(subjects), parse_subject)
    names, trouble = _parse_valid(split_list(roles), lambda one: parse_name(one, field="role"))
    grants = (Grant(path, subject, role, is_propagated == "1") for subject in found for role in names)
    return Row(raw, grants=tuple(grants), problem=trouble or problem)


def _parse_valid(texts: Iterable[str], read: Callable[[str], T]) -> tuple[list[T], str]:
    """Parse items and return the unique valid ones, with the first error message."""
    found: dict[T, None] = {}
    problem = ""
    for text in texts:
        try:
            found[read(text)] = None
        except InvalidInput as error:
            problem = problem or error.message
    return list(found), problem


def _user_id(text: str) -> str:
    parse_user_id(text)
    return text


def _seconds(text: str) -> int:
    if not text:
        return 0
    if not (text.isascii() and text.isdigit() and len(text) <= 12):
        raise InvalidInput(
            f"invalid expiry time {text[:20]!r}", field="expires", remedy="use a Unix timestamp, or 0 for never"
        )
    return int(text)


def _guest(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) <= 9 and int(text) >= VMID_MIN):
        raise InvalidInput(f"invalid guest ID {text[:20]!r}")
    return int(text)


def _text(field: str) -> str:
    return unquote(field, errors="replace").strip()


def _render(item: Item) -> str:
    match item:
        case User():
            names = f"{_quoted(item.first_name)}:{_quoted(item.last_name)}"
            rest = f"{item.email}:{_quoted(item.comment)}:{item.keys}"
            return f"user:{item.id}:{int(item.is_enabled)}:{item.expires}:{names}:{rest}:\n"
        case Token():
            return f"token:{item.id}:{item.expires}:{int(item.is_separated)}:{_quoted(item.comment)}:\n"
        case Group():
            return f"group:{item.id}:{','.join(item.members)}:{_quoted(item.comment)}:\n"
        case Role():
            return f"role:{item.id}:{','.join(sorted(item.privileges))}:\n"
        case Pool():
            guests = ",".join(str(vmid) for vmid in sorted(item.guests))
            return f"pool:{item.id}:{_quoted(item.comment)}:{guests}:{','.join(sorted(item.storages))}:\n"


def _render_grant(grant: Grant) -> str:
    return f"acl:{int(grant.is_propagated)}:{grant.path}:{grant.subject}:{grant.role}:\n"


def _quoted(text: str) -> str:
    return quote(text.strip(), safe=_SAFE)


def _terminated(rows: Iterable[Row]) -> tuple[Row, ...]:
    """Ensure that every line but the last ends with a newline."""
    kept = list(rows)
    ended = [row if row.raw.endswith("\n") else replace(row, raw=f"{row.raw}\n") for row in kept[:-1]]
    return (*ended, *kept[-1:])
