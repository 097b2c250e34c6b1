"""Validation and normalisation of a value against its declaration. Pure."""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Literal

from kvorum.config.problems import did_you_mean
from kvorum.config.properties import parse_bool, parse_properties, split_list
from kvorum.errors import ConfigError, InvalidInput

from .model import APPLIED, IGNORED, Option

MAX_VALUE_LENGTH = 64 * 1024
# Suggestions are slow to compute, so a file full of mistakes gets them only for the first few.
MAX_SUGGESTIONS = 20
FALSE = ("0", "off", "no", "false")
_NUMBERS = {"integer": r"-?[0-9]{1,19}", "number": r"-?([0-9]{1,19}(\.[0-9]*)?|\.[0-9]+)"}


@dataclass(frozen=True, slots=True)
class Finding:
    kind: Literal["unknown", "invalid", "tolerated", "ignored", "refused", "doubtful"]
    message: str
    # Empty if the finding concerns the whole value.
    sub_option: str = ""


def by_key(table: Iterable[Option]) -> dict[str, Option]:
    return {key: option for option in table for key in option.keys}


def list_items(option: Option, value: str) -> list[str]:
    return [line for line in value.split("\n") if line] if option.separator == "\n" else split_list(value)


def normalise(option: Option, value: str) -> str:
    """Return the stored form of a valid value: 1 or 0 for a boolean, no leading zeros, no repeated list items."""
    if option.type == "boolean":
        return str(int(parse_bool(value)))
    if option.type == "integer":
        return str(int(value))
    return option.separator.join(dict.fromkeys(list_items(option, value))) if option.separator else value


def check_value(option: Option, key: str, value: str) -> list[str]:
    """Validate a value from the API and return its warnings. Raises InvalidInput."""
    if len(value) > MAX_VALUE_LENGTH:
        raise InvalidInput(f"{key} is longer than {MAX_VALUE_LENGTH} characters", field=key)
    if not option.multiline and option.separator != "\n" and re.search(r"[\n\r\0]", value):
        raise InvalidInput(f"{key} must be one line", field=key)
    if not value and not option.multiline:
        raise InvalidInput(f"{key} has no value", field=key, remedy="use the delete option to remove a setting")
    found = list(findings(option, key, value))
    if errors := [finding.message for finding in found if finding.kind not in ("ignored", "doubtful")]:
        raise ConfigError("; ".join(errors), field=key)
    return [finding.message for finding in found]


def findings(option: Option, label: str, value: str) -> Iterator[Finding]:
    """Yield what is wrong with a value and its sub-options. `label` names the option in messages."""
    if not value:
        return
    for item in list_items(option, value) if option.separator else [value]:
        if expected := _expected(option, item):
            message = f"invalid {label}{'' if option.secret else f' {item[:60]!r}'}: use {option.hint or expected}"
            yield Finding("tolerated" if option.tolerant or option.support == IGNORED else "invalid", message)
            return
    try:
        if option.check is not None:
            option.check(value)
        properties = parse_properties(value, default_key=option.default_key) if option.properties else {}
    except InvalidInput as error:
        message = ": ".join(filter(None, (label, error.message, error.remedy)))
        yield Finding("tolerated" if option.tolerant else "invalid", message)
        return
    if option.cautions is not None:
        yield from (Finding("doubtful", f"{label}: {text}") for text in option.cautions(value))
    if option.support != APPLIED and normalise(option, value) != option.default:
        reason = f"; {option.reason}" if option.reason else ""
        if option.support == IGNORED:
            yield Finding("ignored", f"{label} is not supported and has no effect{reason}")
        else:
            yield Finding(
                "refused", f"{label}={value[:60]} is not supported and is unsafe to ignore: remove it{reason}"
            )
    for one in option.properties:
        if one.required and not properties.get(one.name):
            yield Finding("invalid", f"{label} needs a value for {one.name}")
    for position, (name, text) in enumerate(properties.items()):
        if sub_option := option.sub_options.get(name):
            is_whole = name == option.default_key and sub_option.support == APPLIED
            found = findings(sub_option, label if is_whole else f"{label} {name}", text)
            yield from (replace(finding, sub_option=name) for finding in found)
        else:
            suggestion = did_you_mean(name, option.sub_options) if position < MAX_SUGGESTIONS else ""
            yield Finding("unknown", f"{label}: unknown option {name[:60]!r}{suggestion}", name)


def _expected(option: Option, value: str) -> str:
    """Describe the valid values if `value` is not one of them, or return an empty string."""
    if option.type == "boolean":
        return "" if value.lower() in (*FALSE, "1", "on", "yes", "true") else "1 or 0"
    if option.type in _NUMBERS:
        low, high = option.minimum, option.maximum
        if (
            re.fullmatch(_NUMBERS[option.type], value)
            and (low is None or float(value) >= low)
            and (high is None or float(value) <= high)
        ):
            return ""
        limits = ("" if low is None else f" from {low}") + ("" if high is None else f" up to {high}")
        return f"a {'whole ' if option.type == 'integer' else ''}number{limits}"
    if option.choices and value not in option.choices:
        return f"one of {', '.join(option.choices)}"
    if option.pattern and not re.fullmatch(option.pattern, value):
        return f"a value that matches {option.pattern}"
    return ""


def stored_value(option: Option, value: str) -> str:
    """Validate a value of a section config file and return its stored form. Raises InvalidInput.

    A key without a value is true if it is a boolean, and otherwise valid only if it takes free text.
    """
    value = normalise(option, value) if option.separator else value or ("1" if option.type == "boolean" else "")
    if "\0" in value:
        raise InvalidInput(f"{option.name} contains a NUL character", field=option.name)
    if value or option.type == "integer" or option.choices or option.separator or not re.fullmatch(option.pattern, ""):
        try:
            check_value(option, option.name, value)
        except ConfigError as error:
            raise InvalidInput(error.message, field=option.name) from None
    return normalise(option, value)
