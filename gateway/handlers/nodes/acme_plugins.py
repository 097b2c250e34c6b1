"""`/cluster/acme/plugins` and `challenge-schema`: DNS providers for ACME challenges."""

from gateway.call import Call
from gateway.handlers.shared_parameters import DIGEST, digest_of, version_of
from gateway.operation import Operation
from gateway.option_schemas import option_parameters, typed_value
from gateway.rpc_operation import rpc_operation
from gateway.schema import Schema, Value, flag, integer, many, record, text, words
from gateway.setting_maps import changes
from kvorum.acme import ACCOUNT_NAME, STANDALONE
from kvorum.config.acme_plugins import DNS, OPTIONS
from kvorum.errors import NotFound
from kvorum.v1 import acme_pb2 as pb

_SETTINGS = option_parameters(OPTIONS.values())


async def list_plugins(call: Call) -> Value:
    return [row for row in await _rows(call) if call.text("type") in ("", row["type"])]


async def show(call: Call) -> Value:
    for row in await _rows(call):
        if row["plugin"] == call.text("id"):
            return row
    raise NotFound(f"ACME plugin '{call.text('id')}' not defined")


async def create(call: Call) -> Value:
    options, data = _settings(call)
    request = pb.CreateAcmePluginRequest(id=call.text("id"), type=call.text("type"), options=options, data=data or "")
    await call.agent.ask(request)
    return None


async def update(call: Call) -> Value:
    options, data = _settings(call)
    request = pb.UpdateAcmePluginRequest(
        id=call.text("id"), options=options, data=data, expected_version=version_of(call.text("digest"))
    )
    await call.agent.ask(request)
    return None


def _settings(call: Call) -> tuple[dict[str, str], str | None]:
    options = changes(call, _SETTINGS)
    return options, options.pop("data", None)


def _challenges(response: pb.ListDnsProvidersResponse) -> Value:
    return [{"id": name, "name": name, "type": DNS, "schema": {}} for name in response.names]


async def _rows(call: Call) -> list[dict[str, Value]]:
    answer = await call.agent.ask(pb.ListAcmePluginsRequest(with_data=True))
    return [
        {
            **{key: typed_value(OPTIONS.get(key), value) for key, value in one.options.items()},
            **{key: value for key, value in (("data", one.data), ("problem", one.problem)) if value},
            "plugin": one.id,
            "type": one.type,
            "digest": digest_of(answer.version),
        }
        for one in answer.plugins
    ]


_PATH = "/cluster/acme/plugins"
_ID: dict[str, Schema] = {"id": text("Name of the plugin", pattern=ACCOUNT_NAME)}
_TYPE = text(choices=(DNS, STANDALONE))
_PLUGIN = record(
    {
        "plugin": text(),
        "type": text(),
        **{key: text(optional=True) for key in ("api", "nodes", "resolvers", "digest")},
        "data": text("NAME=VALUE lines, not encoded", optional=True),
        "validation-delay": integer(optional=True),
        "disable": flag(optional=True),
        "problem": text("Why the entry is invalid", optional=True),
    }
)

OPERATIONS = (
    Operation(method="GET", path=_PATH, summary="List ACME challenge plugins", handler=list_plugins,
              rpc="AcmeService/ListAcmePlugins", parameters={"type": _TYPE.as_optional()}, result=many(_PLUGIN)),
    Operation(method="GET", path=f"{_PATH}/{{id}}", summary="Get an ACME plugin", handler=show,
              rpc="AcmeService/ListAcmePlugins", parameters=_ID, result=_PLUGIN),
    Operation(method="POST", path=_PATH, summary="Add a DNS plugin", handler=create,
              rpc="AcmeService/CreateAcmePlugin", parameters={**_ID, "type": _TYPE, **_SETTINGS}),
    Operation(method="PUT", path=f"{_PATH}/{{id}}", summary="Change a DNS plugin", handler=update,
              rpc="AcmeService/UpdateAcmePlugin",
              parameters={**_ID, **_SETTINGS, "delete": words("Options to reset", optional=True), "digest": DIGEST}),
    rpc_operation("DELETE", f"{_PATH}/{{id}}", "AcmeService/DeleteAcmePlugin", "Delete a DNS plugin", parameters=_ID),
    rpc_operation("GET", "/cluster/acme/challenge-schema", "AcmeService/ListDnsProviders", "List the DNS providers",
                  respond=_challenges,
                  result=many(record({"id": text(), "name": text(), "type": text(), "schema": record({}, is_open=True)}))),
)  # fmt: skip
