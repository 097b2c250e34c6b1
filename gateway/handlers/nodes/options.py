"""`/cluster/options` and `/nodes/{node}/config`, derived from their option tables."""

from dataclasses import replace
from typing import Any

from gateway.call import Call
from gateway.handlers.shared_parameters import DIGEST, NODE_PATH, digest_of, version_of
from gateway.operation import Operation
from gateway.option_schemas import DEFINITIONS, option_parameters, option_schema, typed_value
from gateway.parameters import as_settings
from gateway.schema import Schema, Value, find, many, number, record, text, words
from kvorum.acme import DEFAULT_ACCOUNT
from kvorum.config.options import Option
from kvorum.config.options.datacenter import DATACENTER
from kvorum.config.options.node import NODE
from kvorum.config.properties import parse_properties, render_properties, split_list
from kvorum.errors import ConfigError, InvalidInput
from kvorum.ids import node_resource
from kvorum.v1 import options_pb2 as pb

_FILES = {"datacenter": DATACENTER, "node": NODE}
_CLUSTER_PARAMETERS, _NODE_PARAMETERS = option_parameters(DATACENTER.table), option_parameters(NODE.table)
# Proxmox VE returns the datacenter's other property strings as objects, and a node's as text.
_RETURNED_AS_TEXT = ("bwlimit", "location")


def _properties(option: Option, value: str) -> dict[str, str]:
    try:
        return parse_properties(value, default_key=option.default_key)
    except ConfigError:
        return {}  # reported in `warnings`


def _expanded(option: Option | None, value: str) -> Value:
    if option is not None and option.properties and option.name not in _RETURNED_AS_TEXT:
        return {name: _expanded(option.sub_options.get(name), one) for name, one in _properties(option, value).items()}
    return split_list(value) if option is not None and option.separator else typed_value(option, value)


def _expanded_schema(option: Option) -> Schema:
    if option.properties and option.name not in _RETURNED_AS_TEXT:
        properties = {one.name: _expanded_schema(one) for one in option.properties}
        return record(properties, option.help, optional=True, is_open=True)
    if option.type == "number":
        return number(option.help, optional=True)
    return many(text(), option.help, optional=True) if option.separator else replace(option_schema(option), choices=())


def _state(response: Any) -> dict[str, Value]:
    found: dict[str, Value] = {"digest": digest_of(response.version)}
    return found | ({"warnings": list(response.warnings)} if response.warnings else {})


def _update_fields(call: Call, parameters: dict[str, Schema]) -> dict[str, Any]:
    settings = as_settings(call.parameters, [name for name in call.parameters if find(parameters, name)])
    for key in call.words("delete"):
        if settings.setdefault(key, ""):
            raise InvalidInput(f"{key} cannot be both set and deleted", field="delete")
    # The digest of a missing file is all zeros.
    version = version_of(call.text("digest").lstrip("0")) if call.has("digest") else None
    return {"settings": settings, "expected_version": version}


async def show_cluster(call: Call) -> Value:
    request = pb.GetClusterOptionsRequest(with_allowed_tags=True)
    response = await call.agent.ask(request)
    settings = {key: _expanded(DATACENTER.options.get(key), value) for key, value in response.settings.items()}
    return settings | _state(response) | {"allowed-tags": list(response.allowed_tags)}


async def update_cluster(call: Call) -> Value:
    request = pb.UpdateClusterOptionsRequest(**_update_fields(call, _CLUSTER_PARAMETERS))
    await call.agent.ask(request)
    return None


async def show_node(call: Call) -> Value:
    request = pb.GetNodeOptionsRequest(node=node_resource(call.text("node")))
    response = await call.agent.ask(request)
    settings = {key: typed_value(NODE.options.get(key), value) for key, value in response.settings.items()}
    # Clients expect the account, and its name.
    if acme := _properties(NODE.options["acme"], response.settings.get("acme", "")):
        settings["acme"] = render_properties({"account": DEFAULT_ACCOUNT, **acme})
    if call.has("property"):
        return {key: value for key, value in settings.items() if key == call.text("property")}
    return settings | _state(response)


async def update_node(call: Call) -> Value:
    request = pb.UpdateNodeOptionsRequest(
        node=node_resource(call.text("node")), **_update_fields(call, _NODE_PARAMETERS)
    )
    await call.agent.ask(request)
    return None


async def list_definitions(call: Call) -> Value:
    return [option.as_dict() for option in _FILES[call.text("file")].table]


_STATE = {
    "digest": text("Absent only with `property`", optional=True),
    "warnings": many(text(), "Lines that are invalid or have no effect", optional=True),
}
_TAGS = {"allowed-tags": many(text(), "Known tags that the caller may use")}
_UPDATE = {"delete": words("Settings to remove", optional=True), "digest": DIGEST}

OPERATIONS = (
    Operation(
        method="GET", path="/cluster/options", summary="Get the datacenter's settings", handler=show_cluster,
        rpc="OptionsService/GetClusterOptions",
        result=record({option.name: _expanded_schema(option) for option in DATACENTER.table} | _STATE | _TAGS, is_open=True),
    ),
    Operation(
        method="PUT", path="/cluster/options", summary="Change the datacenter's settings", handler=update_cluster,
        rpc="OptionsService/UpdateClusterOptions", parameters=_CLUSTER_PARAMETERS | _UPDATE,
    ),
    Operation(
        method="GET", path="/nodes/{node}/config", summary="Get a node's settings", handler=show_node,
        rpc="OptionsService/GetNodeOptions", result=record(_NODE_PARAMETERS | _STATE, is_open=True),
        parameters={**NODE_PATH, "property": text("Return only this setting", optional=True, choices=tuple(NODE.options))},
    ),
    Operation(
        method="PUT", path="/nodes/{node}/config", summary="Change a node's settings", handler=update_node,
        rpc="OptionsService/UpdateNodeOptions", parameters=NODE_PATH | _NODE_PARAMETERS | _UPDATE,
    ),
    Operation(
        method="GET", path="/cluster/option-definitions/{file}", summary="List the available datacenter or node settings",
        handler=list_definitions, is_local=True,
        parameters={"file": text(choices=tuple(_FILES))}, result=DEFINITIONS,
    ),
)  # fmt: skip
