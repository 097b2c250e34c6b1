"""REST operations that map their parameters directly to the fields of one RPC and need no handler."""

import pkgutil
import re
from collections.abc import Callable, Collection, Mapping
from functools import cache
from importlib import import_module
from typing import Any

from google.protobuf.message_factory import GetMessageClass

import kvorum.v1
from gateway.agent import TIMEOUT_S
from gateway.call import Call
from gateway.errors import no_such_guest
from gateway.handlers.shared_parameters import DIRECTORIES, GUEST_PATH, TASK, version_of
from gateway.operation import HandlingNode, Operation
from gateway.schema import NULL, Schema, Value, value_of
from kvorum._internal.calls import NamedRequest, Response
from kvorum.errors import NotFound
from kvorum.ids import node_resource, placed_guest_resource

_GUEST_PATH = re.compile(r"/nodes/\{node\}/(qemu|lxc)/\{vmid\}")
_COLLECTIONS = {"qemu": "vms", "lxc": "containers"}


def rpc_operation(
    method: str,
    path: str,
    rpc: str,
    summary: str,
    *,
    parameters: Mapping[str, Schema] | None = None,
    fields: Mapping[str, str] | None = None,
    unsent: Collection[str] = (),
    result: Schema = NULL,
    respond: Callable[[Any], Value] | None = None,
    **more: Any,
) -> Operation:
    """Define an operation that calls `rpc`, given as `Service/Method`.

    Each parameter sets the request field of the same name (with `_` for `-`), or the one that `fields` gives. A guest
    path sets `name`, `node` is sent as `nodes/NAME`, and `digest` sets `expected_version`. The `unsent` parameters
    are only validated. `result` declares how the response is converted (`gateway.schema.value_of`), unless `respond`
    does that.
    """
    request_type = _request_types()[rpc]
    kind = match[1] if (match := _GUEST_PATH.match(path)) else ""
    schemas = {name: one for name, one in GUEST_PATH.items() if f"{{{name}}}" in path} | dict(parameters or {})
    renamed = {"digest": "expected_version", **(fields or {})}
    sent = [name for name in schemas if name not in unsent and not (kind and name in GUEST_PATH)]
    targets = {name: renamed.get(name, name.replace("-", "_")) for name in sent}
    unknown = set(targets.values()) - set(request_type.DESCRIPTOR.fields_by_name)
    assert not unknown, f"{method} {path}: {rpc} has no field {unknown}"

    async def handle(call: Call) -> Value:
        values = {
            field: _field_value(call, name, field, schemas[name]) for name, field in targets.items() if call.has(name)
        }
        request = request_type(**values)
        response = await (ask_guest(call, kind, request) if kind else call.agent.ask(request))
        if respond is not None:
            return respond(response)
        if result is TASK:
            return response.task
        return None if result is NULL else value_of(result, response)

    place = HandlingNode.owner if kind else HandlingNode.named if "{node}" in path else HandlingNode.any
    more.setdefault("place", place)
    return Operation(
        method=method,
        path=path,
        summary=summary,
        handler=handle,
        rpc=rpc,
        parameters=schemas,
        result=result,
        **more,
    )


async def ask_guest(
    call: Call, kind: str, request: NamedRequest[Response], *, timeout_s: float = TIMEOUT_S
) -> Response:
    """Call an RPC with `request.name` set to the guest in the request path.

    Raises `ApiError`, with the message that clients match, unless the guest is of this kind and on the named node.
    """
    node, vmid = call.text("node"), call.integer("vmid")
    request.name = placed_guest_resource(node, _COLLECTIONS[kind], vmid)
    try:
        return await call.agent.ask(request, timeout_s=timeout_s)
    except NotFound as error:
        if "guest" not in error.details:
            raise
        raise no_such_guest(node, DIRECTORIES[kind], vmid) from None


def _field_value(call: Call, name: str, field: str, schema: Schema) -> Value:
    if name == "node":
        return node_resource(call.text(name))
    if field == "expected_version":
        return version_of(call.text(name))
    return call.words(name) if schema.is_list else call.parameters[name]


@cache
def _request_types() -> dict[str, Any]:
    """Map each `Service/Method` to its request class."""
    return {
        f"{service.name}/{method.name}": GetMessageClass(method.input_type)
        for module in pkgutil.iter_modules(kvorum.v1.__path__, "kvorum.v1.")
        if module.name.endswith("_pb2")
        for service in import_module(module.name).DESCRIPTOR.services_by_name.values()
        for method in service.methods
    }
