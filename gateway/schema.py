"""Schemas for request parameters and responses. This module is pure and independent of HTTP.

The same schemas validate and convert parameters (`gateway.parameters`), check responses in tests, and generate the
OpenAPI document. Descriptions must be original text.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from operator import attrgetter
from typing import Any

# A string, number, flag (1 or 0) or None, or a list or object of these.
Value = object


class Kind(StrEnum):
    string = "string"
    integer = "integer"
    number = "number"
    boolean = "boolean"
    array = "array"
    object = "object"
    null = "null"
    anything = "anything"


@dataclass(frozen=True, slots=True, kw_only=True)
class Schema:
    """The type and constraints of a value. `pattern` must match the whole string; `is_list` marks a delimited list."""

    kind: Kind
    description: str = ""
    optional: bool = False
    default: Value = None
    choices: tuple[str, ...] = ()
    pattern: str = ""
    minimum: float | None = None
    maximum: float | None = None
    max_length: int | None = None
    is_list: bool = False
    items: "Schema | None" = None
    properties: Mapping[str, "Schema"] = field(default_factory=dict)
    # For objects: allow additional properties.
    is_open: bool = False
    # For parameters that the agent validates: returns the error in a name and value, or "". See `parameters.check`.
    error_of: Callable[[str, str], str] | None = None
    # For results: how `value_of` reads this value from the enclosing message.
    read: Callable[[Any], Any] | None = None

    def source(self, path: str, convert: Callable[[Any], Any] = lambda value: value) -> "Schema":
        """Return this result schema, read from the message's field at the dotted `path`."""
        get = attrgetter(path)
        return replace(self, read=lambda message: convert(get(message)))

    def as_optional(self) -> "Schema":
        return replace(self, optional=True)


NULL = Schema(kind=Kind.null)
ANYTHING = Schema(kind=Kind.anything)


def text(
    description: str = "",
    *,
    optional: bool = False,
    default: str | None = None,
    choices: Sequence[str] = (),
    pattern: str = "",
    max_length: int | None = None,
) -> Schema:
    return Schema(
        kind=Kind.string,
        description=description,
        optional=optional,
        default=default,
        choices=tuple(choices),
        pattern=pattern,
        max_length=max_length,
    )


def words(description: str = "", *, optional: bool = False) -> Schema:
    """Define a string that holds a list separated by commas, semicolons, whitespace or NUL.

    Repeated parameters are joined.
    """
    return Schema(kind=Kind.string, description=description, optional=optional, is_list=True)


def integer(
    description: str = "",
    *,
    optional: bool = False,
    default: int | None = None,
    minimum: int | None = None,
    maximum: int | None = None,
) -> Schema:
    return Schema(
        kind=Kind.integer,
        description=description,
        optional=optional,
        default=default,
        minimum=minimum,
        maximum=maximum,
    )


def number(
    description: str = "",
    *,
    optional: bool = False,
    default: float | None = None,
    minimum: float | None = None,
    maximum: float | None = None,
) -> Schema:
    return Schema(
        kind=Kind.number,
        description=description,
        optional=optional,
        default=default,
        minimum=minimum,
        maximum=maximum,
    )


def flag(description: str = "", *, optional: bool = False, default: bool | None = None) -> Schema:
    """Define a boolean. Responses use 1 or 0; parameters also accept yes, no, on, off, true and false."""
    value = None if default is None else int(default)
    return Schema(kind=Kind.boolean, description=description, optional=optional, default=value)


def many(items: Schema, description: str = "", *, optional: bool = False) -> Schema:
    return Schema(kind=Kind.array, description=description, optional=optional, items=items)


def record(
    properties: Mapping[str, Schema], description: str = "", *, optional: bool = False, is_open: bool = False
) -> Schema:
    return Schema(
        kind=Kind.object, description=description, optional=optional, properties=dict(properties), is_open=is_open
    )


def value_of(schema: Schema, message: Any, name: str = "") -> Value:
    """Convert a response to the result that `schema` declares. A property without a source is the field of its name."""
    value = schema.read(message) if schema.read else getattr(message, name) if name else message
    if schema.kind is Kind.object:
        return {key: value_of(inner, value, key) for key, inner in schema.properties.items()}
    if schema.items:
        return [value_of(schema.items, item) for item in value]
    return int(value) if schema.kind is Kind.boolean else value


def find(schemas: Mapping[str, Schema], name: str) -> Schema | None:
    """Return the schema for `name`, or None. The key `net[n]` matches net0, net1 and so on."""
    found = schemas.get(name)
    if found is not None:
        return found
    stem = name.rstrip("0123456789")
    digits = name[len(stem) :]
    if not digits or (digits[0] == "0" and len(digits) > 1) or len(digits) > 4:
        return None
    return schemas.get(f"{stem}[n]")


def schema_violation(value: Value, schema: Schema, *, where: str = "data") -> str:
    """Return the first schema violation in a response, or "". Only tests validate responses."""
    match schema.kind:
        case Kind.anything:
            return ""
        case Kind.null:
            return "" if value is None else f"{where} is {value!r}, expected null"
        case Kind.string:
            return _string_violation(value, schema, where)
        case Kind.boolean:
            is_flag = isinstance(value, int) and not isinstance(value, bool) and value in (0, 1)
            return "" if is_flag else f"{where} is {value!r}, expected 1 or 0"
        case Kind.integer | Kind.number:
            allowed = int if schema.kind is Kind.integer else (int, float)
            is_number = isinstance(value, allowed) and not isinstance(value, bool)
            return "" if is_number else f"{where} is {value!r}, expected {schema.kind}"
        case Kind.array:
            if not isinstance(value, list):
                return f"{where} is {value!r}, expected array"
            items = schema.items or ANYTHING
            flaws = (schema_violation(item, items, where=f"{where}[{index}]") for index, item in enumerate(value))
            return next((one for one in flaws if one), "")
        case Kind.object:
            return _object_violation(value, schema, where)


def _string_violation(value: Value, schema: Schema, where: str) -> str:
    if not isinstance(value, str):
        return f"{where} is {value!r}, expected string"
    if schema.choices and value not in schema.choices:
        return f"{where} is {value!r}, expected one of {', '.join(schema.choices)}"
    return ""


def _object_violation(value: Value, schema: Schema, where: str) -> str:
    if not isinstance(value, dict):
        return f"{where} is {value!r}, expected object"
    for name, described in schema.properties.items():
        if name not in value and not described.optional and not name.endswith("[n]"):
            return f"{where} lacks {name}"
    for name, item in value.items():
        described_as = find(schema.properties, name)
        if described_as is None:
            if not schema.is_open:
                return f"{where} has undeclared property {name}"
        elif found := schema_violation(item, described_as, where=f"{where}.{name}"):
            return found
    return ""
