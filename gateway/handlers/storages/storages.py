"""`/storage`: the cluster's storage definitions in storage.cfg."""

from dataclasses import replace

from gateway.call import Call
from gateway.handlers.shared_parameters import DIGEST, STORAGE, digest_of, version_of
from gateway.operation import Operation
from gateway.option_schemas import DEFINITIONS, option_schema
from gateway.parameters import as_settings
from gateway.rpc_operation import rpc_operation
from gateway.schema import Schema, Value, many, record, text, words
from kvorum.config.options import Option
from kvorum.config.options.storage import STORAGE_SCHEMAS, STORAGE_SECRETS, UNSUPPORTED_TYPES
from kvorum.v1 import storage_pb2 as pb

_TYPES = sorted((*STORAGE_SCHEMAS, *UNSUPPORTED_TYPES))
_FLAGS = {name for schema in STORAGE_SCHEMAS.values() for name, one in schema.options.items() if one.type == "boolean"}


async def show_all(call: Call) -> Value:
    answer = await call.agent.ask(pb.ListStoragesRequest(type=call.text("type")))
    return [_row(storage, answer.version) for storage in answer.storages]


async def show(call: Call) -> Value:
    answer = await call.agent.ask(pb.GetStorageRequest(storage=call.text("storage")))
    return _row(answer.storage, answer.version)


async def create(call: Call) -> Value:
    request = pb.CreateStorageRequest(storage=call.text("storage"), type=call.text("type"), options=_options(call))
    answer = await call.agent.ask(request)
    caution: dict[str, Value] = {"caution": answer.storage.caution} if answer.storage.caution else {}
    return {"storage": answer.storage.storage, "type": answer.storage.type, **caution}


async def change(call: Call) -> Value:
    request = pb.UpdateStorageRequest(
        storage=call.text("storage"),
        options=_options(call),
        delete_keys=[*call.words("delete"), *_empty(call)],
        expected_version=version_of(call.text("digest")),
    )
    answer = await call.agent.ask(request)
    return {"storage": answer.storage.storage, "type": answer.storage.type}


async def list_types(_call: Call) -> Value:
    return [
        {
            "type": name,
            "label": schema.label,
            "options": [one.as_dict() for one in schema.options.values() if not one.internal],
        }
        for name, schema in STORAGE_SCHEMAS.items()
    ]


def _empty(call: Call) -> list[str]:
    """Return the options that are sent without a value, which unsets them. Proxmox VE's forms rely on this."""
    return [name for name in _SETTINGS.keys() - STORAGE_SECRETS if call.parameters.get(name) == ""]


def _options(call: Call) -> dict[str, str]:
    others = {"storage", "type", "delete", "digest", *_empty(call)}
    return as_settings(call.parameters, [name for name in call.parameters if name not in others])


def _row(storage: pb.Storage, version: int) -> dict[str, Value]:
    row: dict[str, Value] = dict(storage.options)
    # A key without a value means true.
    row |= {key: int(row[key] in ("", "1", "yes", "on", "true")) for key in _FLAGS & row.keys()}
    if storage.shared:
        row["shared"] = 1
    if storage.problems:
        row["problems"] = list(storage.problems)
    return row | {"storage": storage.storage, "type": storage.type, "digest": digest_of(version)}


def _settings() -> dict[str, Schema]:
    """Return one parameter for each option name. The agent applies the limits that depend on the type."""
    uses: dict[str, dict[str, Option]] = {}
    for type_, schema in STORAGE_SCHEMAS.items():
        for name, option in schema.options.items():
            uses.setdefault(name, {})[type_] = option
    found = {}
    for name, by_type in uses.items():
        helps = dict.fromkeys(one.help for one in by_type.values())
        lines = (f"{', '.join(key for key, one in by_type.items() if one.help == line)}: {line}" for line in helps)
        found[name] = replace(option_schema(next(iter(by_type.values()))), description=" ".join(lines), choices=())
    return found


_ROW = record({"storage": text(), "type": text(), "digest": text()}, is_open=True)
_CHANGED = record({"storage": text(), "type": text(), "caution": text(optional=True)})
_SETTINGS = _settings()

OPERATIONS = (
    Operation(
        method="GET",
        path="/storage",
        summary="List the cluster's storages",
        handler=show_all,
        rpc="StorageService/ListStorages",
        parameters={"type": text(optional=True, choices=_TYPES)},
        result=many(_ROW),
    ),
    Operation(
        method="GET",
        path="/cluster/storage-types",
        summary="List the storage types and their options",
        handler=list_types,
        result=many(record({"type": text(), "label": text(), "options": DEFINITIONS})),
        is_local=True,
    ),
    Operation(
        method="POST",
        path="/storage",
        summary="Add a storage",
        handler=create,
        rpc="StorageService/CreateStorage",
        parameters={"storage": STORAGE, "type": text(choices=_TYPES), **_SETTINGS},
        result=_CHANGED,
    ),
    Operation(
        method="GET",
        path="/storage/{storage}",
        summary="Get a storage's settings",
        handler=show,
        rpc="StorageService/GetStorage",
        parameters={"storage": STORAGE},
        result=_ROW,
    ),
    Operation(
        method="PUT",
        path="/storage/{storage}",
        summary="Update a storage's settings",
        handler=change,
        rpc="StorageService/UpdateStorage",
        parameters={"storage": STORAGE, **_SETTINGS, "delete": words("Options to remove", optional=True),
                    "digest": DIGEST},
        result=_CHANGED,
    ),
    rpc_operation(
        "DELETE", "/storage/{storage}", "StorageService/DeleteStorage",
        "Remove a storage from the configuration, keeping its data", parameters={"storage": STORAGE},
    ),
)  # fmt: skip
