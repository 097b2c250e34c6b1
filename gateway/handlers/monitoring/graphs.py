"""`rrddata`: usage history of nodes, guests and storages, from the last hour to the last ten years."""

import math
from functools import partial

from gateway.call import Call
from gateway.handlers.guests.guests import find
from gateway.handlers.shared_parameters import GUEST_PATH, NODE_PATH, STORAGE
from gateway.operation import HandlingNode, Operation
from gateway.schema import Schema, Value, integer, many, record, text
from kvorum.ids import node_resource
from kvorum.v1 import metrics_pb2 as pb

TIMEFRAMES = ("hour", "day", "week", "month", "year")
_MAXIMUM = "MAX"


async def node_graph(call: Call) -> Value:
    request = pb.GetNodeGraphRequest(
        name=node_resource(call.text("node")), timeframe=_frame(call), maximum=call.text("cf") == _MAXIMUM
    )
    answer = await call.agent.ask(request)
    return rows(answer.graph)


async def cluster_graph(call: Call) -> Value:
    request = pb.GetClusterGraphRequest(timeframe=_frame(call))
    answer = await call.agent.ask(request)
    return rows(answer.graph)


async def guest_graph(call: Call, kind: str) -> Value:
    guest = await find(call, kind)
    request = pb.GetGuestGraphRequest(name=guest.name, timeframe=_frame(call), maximum=call.text("cf") == _MAXIMUM)
    answer = await call.agent.ask(request)
    return rows(answer.graph)


async def storage_graph(call: Call) -> Value:
    request = pb.GetStorageGraphRequest(
        node=node_resource(call.text("node")),
        storage=call.text("storage"),
        timeframe=_frame(call),
        maximum=call.text("cf") == _MAXIMUM,
    )
    answer = await call.agent.ask(request)
    return rows(answer.graph)


def _frame(call: Call) -> "pb.Timeframe.ValueType":
    return pb.Timeframe.Value(f"TIMEFRAME_{call.text('timeframe').upper()}")


def rows(graph: pb.Graph) -> list[Value]:
    """Convert a graph to one row per time step. Missing values are omitted, as clients expect."""
    width = len(graph.columns)
    columns, values = list(graph.columns), list(graph.values)
    found: list[Value] = []
    for number, start in enumerate(range(0, len(values), width or 1)):
        row: dict[str, Value] = {"time": graph.start_seconds + number * graph.step_seconds}
        for name, value in zip(columns, values[start : start + width], strict=True):
            if not math.isnan(value):
                row[name] = value
        found.append(row)
    return found


_RESULT = many(record({"time": integer("Unix time in seconds")}, is_open=True))


def _graph_parameters(*more: str) -> dict[str, Schema]:
    return {
        "timeframe": text(
            "Period to return; longer periods have lower resolution", default="hour", choices=(*TIMEFRAMES, *more)
        ),
        "cf": text("Aggregation per time step: average or maximum", default="AVERAGE", choices=("AVERAGE", _MAXIMUM)),
    }


OPERATIONS = (
    Operation(
        method="GET",
        path="/cluster/rrddata",
        summary="Get the CPU and memory usage history of all online nodes together",
        handler=cluster_graph,
        rpc="MetricsService/GetClusterGraph",
        parameters={"timeframe": _graph_parameters()["timeframe"]},
        result=_RESULT,
    ),
    Operation(
        method="GET",
        path="/nodes/{node}/rrddata",
        summary="Get a node's usage history",
        handler=node_graph,
        rpc="MetricsService/GetNodeGraph",
        parameters={**NODE_PATH, **_graph_parameters("decade")},
        result=_RESULT,
        place=HandlingNode.named,
    ),
    Operation(
        method="GET",
        path="/nodes/{node}/storage/{storage}/rrddata",
        summary="Get a storage's usage history",
        handler=storage_graph,
        rpc="MetricsService/GetStorageGraph",
        parameters={**NODE_PATH, "storage": STORAGE, **_graph_parameters()},
        result=_RESULT,
        place=HandlingNode.named,
    ),
    *(
        Operation(
            method="GET",
            path=f"/nodes/{{node}}/{kind}/{{vmid}}/rrddata",
            summary=f"Get a {word}'s usage history",
            handler=partial(guest_graph, kind=kind),
            rpc="MetricsService/GetGuestGraph",
            parameters={**GUEST_PATH, **_graph_parameters()},
            result=_RESULT,
            place=HandlingNode.owner,
        )
        for kind, word in (("qemu", "virtual machine"), ("lxc", "container"))
    ),
)
