"""`/cluster/update`: rolling updates. Results have the fields of their gRPC messages."""

from typing import Any

from gateway.call import Call
from gateway.message_json import message_schema, message_value
from gateway.operation import Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import Value, flag, integer, text, words
from kvorum.v1 import update_pb2 as pb

# Every node asks apt and checks its guests.
_PLAN_TIMEOUT_S = 120.0
_PERMISSIONS = {
    "restart-containers": flag("Move running containers, which restarts them", optional=True),
    "stop-guests": flag("Shut down guests that cannot move, and start them after the reboot", optional=True),
    "allow-removals": flag("Let apt remove packages other than kvorum", optional=True),
    "allow-degraded": flag("Continue with a node offline, or without failover capacity or quorum", optional=True),
}
_FLAGS = {**_PERMISSIONS, "with-local-disks": flag("Copy running VMs' local disks. Default: 1", optional=True)}
_PARAMETERS = {
    "nodes": words("Nodes to update, in order. Default: all", optional=True),
    "reboot": text("Default: auto, only if needed", optional=True, choices=("auto", "always", "never")),
    "timeout": integer("Seconds to wait for a node. Default: 1800", optional=True, minimum=60, maximum=86400),
    **_FLAGS,
}
_UPDATE = message_schema(pb.GetClusterUpdateResponse.DESCRIPTOR)


def _arguments(call: Call) -> dict[str, Any]:
    options: dict[str, Any] = {name.replace("-", "_"): call.flag(name) for name in _FLAGS if call.has(name)}
    options["reboot"] = call.text("reboot") if call.has("reboot") else ""
    options["timeout_seconds"] = call.integer("timeout") if call.has("timeout") else 0
    return {"nodes": call.words("nodes") if call.has("nodes") else [], "options": options}


async def _plan(call: Call) -> Value:
    request = pb.PlanClusterUpdateRequest(**_arguments(call))
    return message_value(await call.agent.ask(request, timeout_s=_PLAN_TIMEOUT_S))


async def _start(call: Call) -> Value:
    request = pb.StartClusterUpdateRequest(**_arguments(call))
    return message_value(await call.agent.ask(request, timeout_s=_PLAN_TIMEOUT_S))


OPERATIONS = (
    Operation(
        method="GET",
        path="/cluster/update/plan",
        rpc="UpdateService/PlanClusterUpdate",
        summary="Predict a rolling update from the nodes' current package lists",
        handler=_plan,
        parameters=_PARAMETERS,
        result=message_schema(pb.PlanClusterUpdateResponse.DESCRIPTOR),
    ),
    Operation(
        method="POST",
        path="/cluster/update",
        rpc="UpdateService/StartClusterUpdate",
        summary="Upgrade one node at a time, and drain and reboot it if needed",
        handler=_start,
        parameters=_PARAMETERS,
        result=_UPDATE,
    ),
    rpc_operation(
        "GET",
        "/cluster/update",
        "UpdateService/GetClusterUpdate",
        "Read the current or latest update",
        result=_UPDATE,
        respond=message_value,
    ),
    rpc_operation(
        "POST",
        "/cluster/update/pause",
        "UpdateService/PauseClusterUpdate",
        "Stop before the next upgrade or drain",
        result=_UPDATE,
        respond=message_value,
    ),
    rpc_operation(
        "POST",
        "/cluster/update/resume",
        "UpdateService/ResumeClusterUpdate",
        "Continue a paused or failed update, optionally with more options turned on",
        parameters=_PERMISSIONS,
        result=_UPDATE,
        respond=message_value,
    ),
    rpc_operation(
        "POST",
        "/cluster/update/cancel",
        "UpdateService/CancelClusterUpdate",
        "End the update once the current node has its guests back",
        parameters={"force": flag("End it now, and leave guests and HA maintenance as they are", optional=True)},
        result=_UPDATE,
        respond=message_value,
    ),
    rpc_operation(
        "GET",
        "/nodes/{node}/update-log",
        "UpdateService/GetNodeUpdateLog",
        "Read the end of the node's log of its latest update",
        result=message_schema(pb.GetNodeUpdateLogResponse.DESCRIPTOR),
        respond=message_value,
    ),
)
