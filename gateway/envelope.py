"""Pure encoding of the `{"data": ...}` response envelope.

The status goes in the status line (`json`) or the body (`extjs`).
"""

from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass
from enum import StrEnum

import msgspec

from gateway.errors import ApiError
from gateway.schema import Value

# At least one client requires exactly this string.
CONTENT_TYPE = "application/json;charset=UTF-8"


class ResponseFormat(StrEnum):
    json = "json"
    extjs = "extjs"


@dataclass(frozen=True, slots=True)
class Listing:
    """One page of a list. `total` is the length of the full list."""

    data: list[Value]
    total: int


@dataclass(frozen=True, slots=True)
class TaskWaitResult:
    """The UPID of a task and its status after waiting for it."""

    data: str
    task: Mapping[str, Value]


@dataclass(frozen=True, slots=True)
class CookieResult:
    """A result that also sets an HttpOnly cookie."""

    data: str
    cookie: str


@dataclass(frozen=True, slots=True)
class Download:
    """A handler result that is sent as a file download."""

    name: str
    size_bytes: int | None
    pieces: AsyncIterator[bytes]


@dataclass(frozen=True, slots=True)
class EncodedResponse:
    """An encoded HTTP response. `cookie` is the Set-Cookie value, or empty."""

    status: int
    reason: str
    body: bytes
    cookie: str = ""


_UNCHANGED = (str, int)
_encoder = msgspec.json.Encoder()


def success(data: Value, form: ResponseFormat) -> EncodedResponse:
    body: dict[str, Value] = {"data": data}
    if isinstance(data, Listing):
        body = {"data": data.data, "total": data.total}
    elif isinstance(data, TaskWaitResult):
        body = {"data": data.data, "task": data.task}
    elif isinstance(data, CookieResult):
        body = {"data": data.data}
    if form is ResponseFormat.extjs:
        body["success"] = 1
    return EncodedResponse(
        200, "OK", _encoder.encode(whole_numbers(body)), data.cookie if isinstance(data, CookieResult) else ""
    )


def whole_numbers(value: Value) -> Value:
    """Replace floats such as 1.0 with integers, because Go clients cannot decode them into integer fields."""
    if isinstance(value, float):
        return int(value) if value.is_integer() and abs(value) < 2**63 else value
    # Skipping strings and integers avoids most calls on large lists.
    if isinstance(value, dict):
        return {key: item if type(item) in _UNCHANGED else whole_numbers(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [whole_numbers(item) for item in value]
    return value


def failure(problem: ApiError, form: ResponseFormat) -> EncodedResponse:
    message = problem.text if problem.text.endswith("\n") else f"{problem.text}\n"
    body: dict[str, Value] = {"data": None, "message": message}
    if problem.errors:
        body["errors"] = problem.errors
    # A 401 always goes in the status line, because clients rely on it to log in again.
    if form is ResponseFormat.extjs and problem.status != 401:
        body |= {"success": 0, "status": problem.status}
        return EncodedResponse(200, "OK", _encoder.encode(body))
    return EncodedResponse(problem.status, problem.reason, _encoder.encode(body))
