"""Pure decoding, merging and validation of request parameters from the path, query and body.

All input is untrusted until it passes this module, which limits parameter count, nesting and length. Handlers receive
typed values (int, float, bool, str, list) and never parse.
"""

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from urllib.parse import parse_qsl

import msgspec

from gateway.errors import ApiError, invalid_parameters
from gateway.schema import Kind, Schema, Value, find

FORM = "application/x-www-form-urlencoded"
JSON = "application/json"

BODY_MAX_BYTES = 512 * 1024
NAMES_MAX = 2000
# Cache-busting parameter.
IGNORED = frozenset({"_dc"})

UNKNOWN = "property is not defined in schema and the schema does not allow additional properties"
MISSING = "property is missing and it is not optional"

_TRUE = frozenset({"1", "on", "yes", "true"})
_FALSE = frozenset({"0", "off", "no", "false"})
_INTEGER = re.compile(r"[+-]?[0-9]{1,19}")
_NUMBER = re.compile(r"[+-]?[0-9]{1,30}(?:\.[0-9]{0,30})?(?:[eE][+-]?[0-9]{1,3})?")
# Largest value of a protobuf int64.
_INTEGER_MAX = 2**63 - 1
_SEPARATORS = re.compile(r"[,; \t\r\n\0]+")

# A decoded value: a string, or a JSON number or boolean. Repeated parameters become a list.
Raw = str | int | float | bool
RawParameter = Raw | list[Raw]


def split_words(value: str) -> list[str]:
    """Split a string on commas, semicolons, whitespace and NUL."""
    return [word for word in _SEPARATORS.split(value) if word]


def decode_pairs(encoded: str) -> list[tuple[str, Raw]]:
    """Decode a query string or URL-encoded form. Raises `ApiError` for invalid UTF-8 or too many fields."""
    try:
        pairs = parse_qsl(
            encoded, keep_blank_values=True, encoding="utf-8", errors="strict", max_num_fields=NAMES_MAX, separator="&"
        )
    except UnicodeDecodeError:
        raise ApiError(400, "parameters are not valid UTF-8") from None
    except ValueError:
        raise ApiError(400, "too many parameters") from None
    return [(name, value) for name, value in pairs]


def decode_body(content_type: str, body: bytes) -> list[tuple[str, Raw]]:
    """Decode the parameters in a request body. Raises `ApiError`: 400 if malformed, 501 for an unsupported content type."""
    kind = content_type.partition(";")[0].strip().lower()
    if not body:
        return []
    # Ansible's inventory plugin sends its login form without a content type.
    if kind in (FORM, ""):
        try:
            return decode_pairs(body.decode("ascii"))
        except UnicodeDecodeError:
            # Forms should be ASCII, but some clients send unescaped UTF-8.
            try:
                return decode_pairs(body.decode("utf-8"))
            except UnicodeDecodeError:
                raise ApiError(400, "parameters are not valid UTF-8") from None
    if kind == JSON:
        return _decode_json(body)
    raise ApiError(501, f"Unexpected content type {kind[:80]!r}")


def _decode_json(body: bytes) -> list[tuple[str, Raw]]:
    try:
        decoded = msgspec.json.decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        raise ApiError(400, "the request body is not valid JSON") from None
    if decoded is None:
        # go-proxmox sends null for a request without parameters.
        return []
    if not isinstance(decoded, dict):
        raise ApiError(400, "the request body must be a JSON object")
    pairs: list[tuple[str, Raw]] = []
    errors: dict[str, str] = {}
    for name, value in decoded.items():
        for one in value if isinstance(value, list) else [value]:
            if one is None:
                continue
            if isinstance(one, str | int | float | bool):
                pairs.append((name, one))
            else:
                errors[name] = "objects and nested lists are not supported"
        if len(pairs) > NAMES_MAX:
            raise ApiError(400, "too many parameters")
    if errors:
        raise invalid_parameters(errors)
    return pairs


def merge(path: Mapping[str, str], pairs: Iterable[tuple[str, Raw]]) -> dict[str, RawParameter]:
    """Merge path parameters with query and body parameters. Raises `ApiError` if one conflicts with the path."""
    merged: dict[str, RawParameter] = dict(path)
    for name, value in pairs:
        if name in IGNORED:
            continue
        if name in path:
            if _as_text(value) != path[name]:
                raise invalid_parameters({name: "value conflicts with the one in the path"})
            continue
        before = merged.get(name)
        if before is None:
            merged[name] = value
        elif isinstance(before, list):
            before.append(value)
        else:
            merged[name] = [before, value]
    return merged


def check(
    given: Mapping[str, RawParameter], schemas: Mapping[str, Schema], *, is_open: bool = False
) -> dict[str, Value]:
    """Validate and convert parameters, and fill in defaults. Raises `ApiError` (400) with one error per invalid
    parameter.

    With `is_open`, undeclared parameters pass through unchanged, to be validated elsewhere.
    """
    values: dict[str, Value] = {}
    errors: dict[str, str] = {}
    for name, value in given.items():
        schema = find(schemas, name)
        if schema is not None:
            converted, error = convert(value, schema)
            if error:
                errors[name] = error
            else:
                values[name] = converted
        elif is_open:
            values[name] = value
        else:
            errors[name[:100]] = UNKNOWN
    for name, schema in schemas.items():
        if name in given or name.endswith("[n]"):
            continue
        if schema.default is not None:
            values[name] = bool(schema.default) if schema.kind is Kind.boolean else schema.default
        elif not schema.optional:
            errors[name] = MISSING
    if errors:
        # The request will not reach the agent, so name the values that the agent would refuse as well.
        for name, converted in values.items():
            if (schema := find(schemas, name)) and schema.error_of and (error := schema.error_of(name, str(converted))):
                errors[name] = error
        raise invalid_parameters(errors)
    return values


def convert(value: RawParameter, schema: Schema) -> tuple[Value, str]:
    """Convert a value to its schema's type. Return it with an error message, which is empty on success."""
    if schema.kind is Kind.array:
        return _convert_many(value, schema)
    if isinstance(value, list):
        if not schema.is_list:
            return None, f"type check ('{schema.kind}') failed - got a list of {len(value)} values"
        value = ",".join(_as_text(one) for one in value)
    match schema.kind:
        case Kind.boolean:
            return _convert_flag(value, schema)
        case Kind.integer:
            return _convert_integer(value, schema)
        case Kind.number:
            return _convert_number(value, schema)
        case _:
            return _convert_text(_as_text(value), schema)


def _convert_many(value: RawParameter, schema: Schema) -> tuple[Value, str]:
    items = schema.items or Schema(kind=Kind.string)
    found: list[Value] = []
    for one in value if isinstance(value, list) else [value]:
        converted, error = convert(one, items)
        if error:
            return None, error
        found.append(converted)
    return found, ""


def _convert_flag(value: Raw, schema: Schema) -> tuple[Value, str]:
    word = _as_text(value).lower()
    if word in _TRUE:
        return True, ""
    if word in _FALSE:
        return False, ""
    return None, _type_error(schema, value)


def _convert_integer(value: Raw, schema: Schema) -> tuple[Value, str]:
    text = _as_text(value)
    if not _INTEGER.fullmatch(text) or abs(int(text)) > _INTEGER_MAX:
        return None, _type_error(schema, value)
    return _within(int(text), schema)


def _convert_number(value: Raw, schema: Schema) -> tuple[Value, str]:
    text = _as_text(value)
    if not _NUMBER.fullmatch(text) or not math.isfinite(float(text)):
        return None, _type_error(schema, value)
    return _within(float(text), schema)


def _within(value: float, schema: Schema) -> tuple[Value, str]:
    if schema.minimum is not None and value < schema.minimum:
        return None, f"value must have a minimum value of {schema.minimum:.15g}"
    if schema.maximum is not None and value > schema.maximum:
        return None, f"value must have a maximum value of {schema.maximum:.15g}"
    return value, ""


def _convert_text(value: str, schema: Schema) -> tuple[Value, str]:
    if schema.choices and value not in schema.choices:
        return None, f"value '{value[:80]}' does not have a value in the enumeration '{', '.join(schema.choices)}'"
    if schema.max_length is not None and len(value) > schema.max_length:
        return None, f"value may only be {schema.max_length} characters long"
    if schema.pattern and not re.fullmatch(schema.pattern, value):
        return None, f"value does not match the regex pattern: {_pattern_rule(schema)}"
    return value, ""


def _pattern_rule(schema: Schema) -> str:
    """State the rule of a name's pattern in words. Other values are explained by their description."""
    if not (name := re.search(r"\[(?:A-Za-z|a-zA-Z)0-9([-_.\\]+)\]", schema.pattern)):
        return f"the expected format is: {schema.description or schema.pattern}"
    rule = f"use only letters, digits and '{''.join(mark for mark in '-_.' if mark in name[1])}'"
    if re.match(r"\[(?:A-Za-z|a-zA-Z)\]", schema.pattern):
        rule += ", starting with a letter"
    if re.search(r"0-9\](\)\?)?$", schema.pattern):
        rule += ", ending with a letter or digit"
    if length := re.search(r"\]\{([0-9]+),([0-9]+)\}$", schema.pattern):
        rule += f" ({int(length[1]) + 1} to {int(length[2]) + 1} characters)"
    elif re.fullmatch(r"(\[[^]]+\]){2}\*\[[^]]+\]", schema.pattern):
        rule += " (at least 2 characters)"
    return rule


def _type_error(schema: Schema, value: Raw) -> str:
    return f"type check ('{schema.kind}') failed - got '{_as_text(value)[:80]}'"


def _as_text(value: RawParameter) -> str:
    """Format a value as it would appear in a form field."""
    if isinstance(value, bool):
        return "1" if value else "0"
    if isinstance(value, list):
        return ",".join(_as_text(one) for one in value)
    if isinstance(value, float):
        return f"{value:.15g}"
    return str(value)


def as_settings(values: Mapping[str, Value], names: Sequence[str]) -> dict[str, str]:
    """Format the named parameters as config file values, with booleans as 1 and 0."""
    settings = {}
    for name in names:
        value = values[name]
        assert isinstance(value, str | int | float | bool), name
        settings[name] = _as_text(value)
    return settings
