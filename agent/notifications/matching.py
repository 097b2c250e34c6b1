"""Evaluates matchers to select a notification's targets. Pure."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime

from kvorum._internal.notification_fields import FIELDS
from kvorum.errors import InvalidInput

from .calendar import parse_span
from .config import MATCHER, Entry, compile_pattern, read_field_rule


@dataclass(frozen=True, slots=True, kw_only=True)
class Notification:
    """A message to send.

    `fields` is for matchers and templates. It has `hostname`, `type` and perhaps others of `FIELDS`.
    """

    severity: str
    title: str
    message: str
    time_s: float
    fields: Mapping[str, str] = field(default_factory=dict)


def targets(entries: Mapping[str, Entry], notification: Notification, *, now: datetime) -> list[Entry]:
    """Return the enabled matching targets without duplicates.

    `now` is the local time for calendar rules. A matcher without rules matches everything.
    """
    chosen = [
        name
        for matcher in entries.values()
        if matcher.kind == MATCHER and matcher.is_enabled and matches(matcher, notification, now=now)
        for name in matcher.all("target")
    ]
    found = (entries.get(name) for name in dict.fromkeys(chosen))
    return [one for one in found if one is not None and one.kind != MATCHER and one.is_enabled]


def matches(matcher: Entry, notification: Notification, *, now: datetime) -> bool:
    if rule_error(matcher):
        return True  # an extra notification is better than a lost one
    results = list(_results(matcher, notification, now))
    is_met = (any(results) if matcher.one("mode") == "any" else all(results)) if results else True
    return is_met != (matcher.one("invert-match") in ("1", "true", "yes", "on"))


def rule_error(entry: Entry) -> str:
    """Return the error in a matcher's rules, or "" if they are valid."""
    try:
        for rule in entry.all("match-field"):
            read_field_rule(rule)
        for rule in entry.all("match-calendar"):
            parse_span(rule)
    except InvalidInput as error:
        return error.message
    return ""


def warnings(entries: Mapping[str, Entry], entry: Entry) -> list[str]:
    """Return why an enabled target or matcher sends nothing, or less than its rules suggest."""
    if not entry.is_enabled:
        return []
    enabled = {name: one for name, one in entries.items() if one.is_enabled}
    if entry.kind != MATCHER:
        is_used = any(entry.name in one.all("target") for one in enabled.values())
        return [] if is_used else ["no enabled matcher sends to this target"]
    found = [] if enabled.keys() & entry.all("target") else ["this matcher has no enabled target"]
    if error := rule_error(entry):
        return [*found, f"this matcher matches everything: {error}"]
    for mode, name, wanted in map(read_field_rule, entry.all("match-field")):
        if name not in FIELDS:
            found.append(f"no notification has the field '{name}'; use {', '.join(FIELDS)}")
        elif mode == "exact" and FIELDS[name] and (unknown := {*wanted.split(",")} - {*FIELDS[name]}):
            found.append(f"no notification has {name}={min(unknown)}; use {', '.join(FIELDS[name])}")
    return found


def _results(matcher: Entry, notification: Notification, now: datetime) -> Iterable[bool]:
    for rule in matcher.all("match-field"):
        mode, name, wanted = read_field_rule(rule)
        value = notification.fields.get(name)
        if value is None:
            yield False
        elif mode == "exact":
            yield value in wanted.split(",")
        else:
            yield compile_pattern(wanted).search(value) is not None
    for rule in matcher.all("match-severity"):
        yield notification.severity in rule.split(",")
    for rule in matcher.all("match-calendar"):
        yield parse_span(rule).holds(now)
