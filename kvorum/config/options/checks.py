"""Pure validation and redaction of guest settings. `kind` is "vm" or "ct" throughout."""

import re
from collections.abc import Collection, Mapping

from kvorum.config.cloudinit import PASSWORD_MASK
from kvorum.config.guest import PENDING, GuestConfig
from kvorum.config.lines import read_lines
from kvorum.config.problems import Problem, did_you_mean
from kvorum.errors import InvalidInput

from .container import CONTAINER_OPTIONS
from .model import APPLIED, IGNORED, Option  # noqa: F401 - APPLIED is a released name
from .values import FALSE, MAX_SUGGESTIONS, by_key, check_value, findings
from .values import MAX_VALUE_LENGTH as MAX_VALUE_LENGTH  # noqa: PLC0414 - a released name
from .vm import VM_OPTIONS

OPTIONS: Mapping[str, tuple[Option, ...]] = {"vm": VM_OPTIONS, "ct": CONTAINER_OPTIONS}
_BY_KEY = {kind: by_key(options) for kind, options in OPTIONS.items()}
SECRETS = frozenset(key for options in _BY_KEY.values() for key, option in options.items() if option.secret)
_SECRET_LINE = re.compile(rf"(?m)^([ \t#]*(?:{'|'.join(sorted(SECRETS))})\b).*")


def find(kind: str, key: str) -> Option | None:
    """Return the declaration of a config key such as `net0`."""
    return _BY_KEY[kind].get(key)


def is_enabled(config: Mapping[str, str], key: str) -> bool:
    """Return whether a safety flag such as `protection` is set. An invalid value counts as set."""
    return config.get(key, "0").lower() not in FALSE


def check_key(kind: str, key: str) -> Option:
    """Return the declaration of a key that users may change. Raises InvalidInput."""
    option = find(kind, key)
    if option is None:
        raise InvalidInput(_unknown_key(kind, key), field=key, remedy=f"list the settings with 'kvorum {kind} options'")
    if option.internal:
        remedy = f"use 'kvorum {kind} unlock' to remove a stale lock" if key == "lock" else ""
        raise InvalidInput(f"{key} is managed by Kvorum and cannot be changed", field=key, remedy=remedy)
    return option


def check_setting(kind: str, key: str, value: str) -> list[str]:
    """Validate a setting from the API and return its warnings. Raises InvalidInput."""
    return check_value(check_key(kind, key), key, value)


def redact(settings: Mapping[str, str], secrets: Collection[str] = SECRETS) -> dict[str, str]:
    """Return the settings with their secret values masked. By default, these are a guest's secrets."""
    return {key: PASSWORD_MASK if key in secrets else value for key, value in settings.items()}


def redact_file(content: str | bytes) -> str:
    """Return a guest's config file with the secrets masked in every section, comment and invalid line."""
    return _SECRET_LINE.sub(rf"\1: {PASSWORD_MASK}", "".join(f"{line.text}\n" for line in read_lines(content)))


def config_problems(kind: str, config: GuestConfig, path: str = "") -> list[Problem]:
    """Return the problems of a guest's current and pending settings. Those that are not warnings block a start."""
    problems = []
    for block in (config, *config.sections):
        is_live = block is config or block is config.section(PENDING)
        problems += [Problem(path, one.number, one.error, is_warning=not is_live) for one in block.lines if one.error]
        effective = {line.key: line for line in block.lines}
        for line in block.lines if is_live else ():
            key, option = line.key, find(kind, line.key)
            if not key or (kind == "ct" and key.startswith("lxc.")) or (key == "delete" and block is not config):
                continue
            if effective[key] is not line:
                cause = f"{key} is set again on line {effective[key].number}, which takes precedence"
                problems.append(Problem(path, line.number, cause, key, is_warning=True))
            elif option is None:
                cause = _unknown_key(kind, key) if len(problems) < MAX_SUGGESTIONS else f"unknown setting {key[:60]!r}"
                problems.append(Problem(path, line.number, cause, key, is_warning=True))
            else:
                is_harmless = option.change == "immediate" or option.support == IGNORED
                for one in findings(option, key, line.value):
                    is_warning = is_harmless or one.kind not in ("invalid", "refused")
                    problems.append(Problem(path, line.number, one.message, key, is_warning, one.kind == "ignored"))
    return sorted(problems)


def check_file(content: bytes, path: str) -> list[Problem]:
    """Return the problems of the guest config stored at `path`."""
    kind = "ct" if path.split("/")[-2:-1] == ["lxc"] else "vm"
    return config_problems(kind, GuestConfig.load(content), path)


def _unknown_key(kind: str, key: str) -> str:
    stem = key.rstrip("0123456789")
    if (indexed := find(kind, f"{stem}0")) and indexed.count:
        return f"unknown setting {key[:60]!r}: use {stem}0 to {stem}{indexed.count - 1}"
    index = key[len(stem) :] or "0"
    known = (option.name + (index if option.count else "") for option in OPTIONS[kind] if not option.internal)
    return f"unknown setting {key[:60]!r}{did_you_mean(key, known)}"
