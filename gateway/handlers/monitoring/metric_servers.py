"""`/cluster/metrics`: InfluxDB and Graphite servers, and the export of recent values."""

from gateway.call import Call
from gateway.handlers.shared_parameters import DIGEST, digest_of, version_of
from gateway.operation import Operation
from gateway.option_schemas import option_parameters, typed_value
from gateway.rpc_operation import rpc_operation
from gateway.schema import Schema, Value, flag, integer, many, number, record, text, words
from gateway.setting_maps import changes
from kvorum.config.metric_servers import ID, TOKEN, TYPES
from kvorum.config.options.values import by_key
from kvorum.errors import NotFound
from kvorum.v1 import metric_server_pb2 as pb

_OPTIONS = by_key(option for table in TYPES.values() for option in table)
_SETTINGS = option_parameters(_OPTIONS.values())


async def list_servers(call: Call) -> Value:
    return [{"disable": 0} | row for row in await _rows(call)]


async def show(call: Call) -> Value:
    for row in await _rows(call):
        if row["id"] == call.text("id"):
            return row
    raise NotFound(f"metric server '{call.text('id')}' does not exist")


async def create(call: Call) -> Value:
    options = changes(call, _SETTINGS)
    token = options.pop(TOKEN, "")
    request = pb.CreateMetricServerRequest(id=call.text("id"), type=call.text("type"), options=options, token=token)
    await call.agent.ask(request)
    return None


async def update(call: Call) -> Value:
    options = changes(call, _SETTINGS)
    # Forms send an empty secret when it is unchanged, so only `delete` removes it.
    token = options.pop(TOKEN, "") or ("" if TOKEN in call.words("delete") else None)
    request = pb.UpdateMetricServerRequest(
        id=call.text("id"), options=options, token=token, expected_version=version_of(call.text("digest"))
    )
    await call.agent.ask(request)
    return None


async def export(call: Call) -> Value:
    request = pb.ListMetricValuesRequest(
        nodes=call.words("node-list"),
        local_only=call.flag("local-only"),
        history=call.flag("history"),
        start_time=call.integer("start-time"),
    )
    answer = await call.agent.ask(request)
    rows = [
        {
            "id": one.id,
            "metric": one.metric,
            "timestamp": one.timestamp,
            "value": int(one.value) if one.value.is_integer() else one.value,
            "type": "derive" if one.counter else "gauge",
        }
        for one in answer.values
    ]
    return {"data": rows, **({"unreachable": list(answer.unreachable_nodes)} if answer.unreachable_nodes else {})}


async def _rows(call: Call) -> list[dict[str, Value]]:
    answer = await call.agent.ask(pb.ListMetricServersRequest())
    return [
        {
            "server": "",
            "port": 2003 if one.type == "graphite" else 0,
            **{key: typed_value(_OPTIONS.get(key), value) for key, value in one.options.items()},
            "id": one.id,
            "type": one.type,
            "digest": digest_of(answer.version),
            **({"problem": one.problem} if one.problem else {}),
            **({"errors": dict(sorted(one.errors.items()))} if one.errors else {}),
        }
        for one in answer.servers
    ]


_ID: dict[str, Schema] = {"id": text("Name of the metric server", pattern=ID)}
_SERVER = record(
    {
        "id": text(),
        "type": text(),
        "server": text(),
        "port": integer(),
        "disable": flag(optional=True),
        "problem": text("Why the entry is invalid", optional=True),
        "errors": record({}, "Why sending failed, by node", optional=True, is_open=True),
    },
    is_open=True,
)
_VALUE = record(
    {
        "id": text(),
        "metric": text(),
        "timestamp": integer(),
        "value": number(),
        "type": text(choices=("gauge", "derive")),
    }
)
_PATH, _SERVICE = "/cluster/metrics/server", "MetricServerService"

OPERATIONS = (
    Operation(method="GET", path=_PATH, summary="List metric servers", handler=list_servers,
              rpc=f"{_SERVICE}/ListMetricServers", result=many(_SERVER)),
    Operation(method="GET", path=f"{_PATH}/{{id}}", summary="Get a metric server", handler=show,
              rpc=f"{_SERVICE}/ListMetricServers", parameters=_ID, result=_SERVER),
    Operation(method="POST", path=f"{_PATH}/{{id}}", summary="Add a metric server", handler=create,
              rpc=f"{_SERVICE}/CreateMetricServer", parameters={**_ID, "type": text(choices=tuple(TYPES)), **_SETTINGS}),
    Operation(method="PUT", path=f"{_PATH}/{{id}}", summary="Change a metric server", handler=update,
              rpc=f"{_SERVICE}/UpdateMetricServer",
              parameters={**_ID, **_SETTINGS, "delete": words("Options to reset", optional=True), "digest": DIGEST}),
    rpc_operation("DELETE", f"{_PATH}/{{id}}", f"{_SERVICE}/DeleteMetricServer", "Delete a metric server", parameters=_ID),
    Operation(
        method="GET", path="/cluster/metrics/export", summary="Export recent metrics of nodes, guests and storages",
        handler=export, rpc=f"{_SERVICE}/ListMetricValues",
        parameters={
            "node-list": words("Only these nodes", optional=True),
            "local-only": flag("Only the node that receives the request", default=False),
            "history": flag("Include up to 30 minutes of values, recorded since the first such request", default=False),
            "start-time": integer("Only values after this Unix time", default=0, minimum=0, maximum=2**62),
        },
        result=record({"data": many(_VALUE), "unreachable": many(text(), "Nodes whose values are missing", optional=True)}),
    ),
)  # fmt: skip
