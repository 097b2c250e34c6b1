"""The declarative definition of an API operation. Pure.

`gateway.routes` collects all operations for routing, validation, index endpoints, the OpenAPI document and the tests.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING

from gateway.schema import NULL, Schema, Value, many, record, text

if TYPE_CHECKING:
    from gateway.call import Call
    from gateway.websocket import WebSocketConnection

Handler = Callable[["Call"], Awaitable[Value]]
WebSocketHandler = Callable[["Call", "WebSocketConnection"], Awaitable[None]]

METHODS = ("GET", "POST", "PUT", "DELETE")


class HandlingNode(StrEnum):
    """The node that handles an operation. The gateway always calls its local agent, which forwards the RPC."""

    any = "any"
    named = "named"  # the node named in the path
    owner = "owner"  # the node that owns the guest


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """One REST operation: its route, schemas and handler.

    `path` is a template such as `/nodes/{node}/qemu`; `{volume...}` matches the rest of the path, including slashes.
    `rpc` (`Service/Method`) names the call whose policy rule gives the documented privileges; `privileges` adds what a
    handler's other calls need. `is_public` operations need no ticket or token.
    """

    method: str
    path: str
    summary: str
    handler: Handler
    rpc: str = ""
    privileges: str = ""
    parameters: Mapping[str, Schema] = field(default_factory=dict)
    result: Schema = NULL
    place: HandlingNode = HandlingNode.any
    is_public: bool = False
    # Accept undeclared parameters, such as the filters of an empty collection.
    is_open: bool = False
    # The request is a file upload of any size, passed to the handler as `call.file` (see `gateway.files`).
    takes_file: bool = False
    # The handler returns a `Download`.
    returns_file: bool = False
    # The handler does not call the agent, so the credential must be verified separately.
    is_local: bool = False
    # WebSocket handler. If set, `handler` only rejects requests that lack the upgrade.
    talk: WebSocketHandler | None = None
    # An always-empty collection for an unimplemented feature.
    is_empty: bool = False

    @property
    def path_parameters(self) -> tuple[str, ...]:
        return tuple(variable(part)[0] for part in self.path.split("/") if is_variable(part))


def is_variable(part: str) -> bool:
    return part.startswith("{")


def variable(part: str) -> tuple[str, bool]:
    """Return the name in `{name}` or `{name...}`, and whether it matches the rest of the path."""
    name = part[1:-1]
    return name.removesuffix("..."), name.endswith("...")


async def _empty_list(_call: "Call") -> Value:
    return []


def empty(path: str, summary: str) -> Operation:
    """Define an empty collection for an unimplemented feature, for clients that list before they act."""
    names = {name: text() for part in path.split("/") if is_variable(part) for name, _ in [variable(part)]}
    return Operation(
        method="GET",
        path=path,
        summary=summary,
        handler=_empty_list,
        parameters=names,
        result=many(record({}, is_open=True)),
        is_open=True,
        is_local=True,
        is_empty=True,
    )
