"""Finds mistakes in `user.cfg`, and the denials that keep them from widening access. Pure.

An ACL entry replaces inherited roles, so skipping a damaged one could grant more than the administrator intended.
"""

import re
from collections.abc import Iterator, Mapping

from kvorum.config.problems import Problem, did_you_mean
from kvorum.config.user_cfg import USER_CFG, Grant, Group, Row, Token, UserConfig, parse_path
from kvorum.errors import InvalidInput
from kvorum.privileges import BUILT_IN_ROLES, NO_ACCESS, ROOT_USER

_WORD = re.compile(r"[^:,;\s]+")
_PATH = re.compile(r"/[^:]*")
_MAX_PATH_PARTS = 6
_UNKNOWN_SUBJECT = "unknown user, group or token"


def check(content: bytes, path: str = USER_CFG) -> list[Problem]:
    """Return the problems of a `user.cfg` file."""
    return problems_of(UserConfig.parse(content), path)


def problems_of(config: UserConfig, path: str = USER_CFG) -> list[Problem]:
    """Return an error for each invalid line and a warning for each reference to something that does not exist."""
    subjects, roles = _subjects(config), {*BUILT_IN_ROLES, *config.roles}
    found = []
    for number, row in enumerate(config.rows, start=1):
        if row.problem:
            found.append(Problem(path, number, row.problem))
        causes = dict.fromkeys(_unknown_references(row, subjects, roles))
        found += (Problem(path, number, cause, is_warning=True) for cause in causes)
    return found


def acl_problems(config: UserConfig) -> list[str]:
    """Return what makes an ACL line have another effect than it seems to, as lines of text."""
    found = (one for one in problems_of(config) if not one.is_warning or not one.cause.startswith(_UNKNOWN_SUBJECT))
    return [f"line {one.line}: {one.cause}" for one in found]


def with_denials(config: UserConfig) -> UserConfig:
    """Add NoAccess wherever a damaged line may have restricted someone. For permission checks, not for storing."""
    roles = {*BUILT_IN_ROLES, *config.roles}
    denied = [
        Grant(grant.path, grant.subject, NO_ACCESS, grant.is_propagated)
        for grant in config.grants
        if grant.role not in roles and did_you_mean(grant.role, [NO_ACCESS])
    ]
    if damaged := [row for row in config.rows if row.problem]:
        known = _subjects(config)
        by_letters: dict[str, list[str]] = {}
        for subject in sorted(known):
            by_letters.setdefault(_letters(subject), []).append(subject)
        for row in damaged:
            denied += _denials(config, row, known, by_letters)
    return UserConfig((*config.rows, Row("", grants=tuple(denied)))) if denied else config


def _denials(config: UserConfig, row: Row, known: set[str], by_letters: Mapping[str, list[str]]) -> list[Grant]:
    words = _WORD.findall(row.raw)
    named = {one for word in words for one in ([word] if word in known else by_letters.get(_letters(word), ()))}
    kind = _letters(words[0]) if words else ""
    if isinstance(row.item, Group):
        named -= {*row.item.members, f"@{row.item.id}"}
        paths = {grant.path for grant in config.grants if grant.subject == f"@{row.item.id}"}
    elif row.item is not None or kind in ("user", "token", "role", "pool"):
        return []
    elif kind == "acl" or (kind != "group" and "/" in row.raw):
        if not row.problem.startswith("invalid role"):
            named -= {grant.subject for grant in row.grants}
        path = _PATH.search(row.raw)
        paths = {_valid_prefix(path[0].strip() if path else "")}
    else:
        # Probably a group, whose members would escape its ACL entries.
        paths = {one.path for one in config.grants if one.subject.startswith("@") and one.subject not in known}
    return [Grant(path, subject, NO_ACCESS) for path in sorted(paths) for subject in sorted(named)]


def _unknown_references(row: Row, subjects: set[str], roles: set[str]) -> Iterator[str]:
    named = [grant.subject for grant in row.grants]
    if isinstance(row.item, Group):
        named += row.item.members
    elif isinstance(row.item, Token):
        named.append(row.item.user)
    yield from (f"{_UNKNOWN_SUBJECT} '{name}'" for name in named if name not in subjects)
    for grant in row.grants:
        if grant.role not in roles:
            yield f"unknown role '{grant.role}'{did_you_mean(grant.role, roles)}"
        if _valid_prefix(grant.path) != grant.path:
            yield f"unknown ACL path '{grant.path}'"


def _subjects(config: UserConfig) -> set[str]:
    return {ROOT_USER, *config.users, *config.tokens, *(f"@{name}" for name in config.groups)}


def _letters(word: str) -> str:
    """Drop punctuation, so that `admins` matches `@admins`."""
    return re.sub(r"[^a-z0-9]", "", word.lower())


def _valid_prefix(path: str) -> str:
    parts = path.split("/")[:_MAX_PATH_PARTS]
    while len(parts) > 1:
        try:
            return parse_path("/".join(parts))
        except InvalidInput:
            parts.pop()
    return "/"
