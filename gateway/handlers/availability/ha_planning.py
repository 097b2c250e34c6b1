"""Detailed HA status, failure simulation and operator commands. Results have the fields of their gRPC messages."""

from typing import Any

from gateway.message_json import message_schema, message_value
from gateway.operation import Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import Schema, flag, integer, text, words
from kvorum.v1 import ha_pb2 as pb


def _operation(method: str, path: str, rpc: str, summary: str, parameters: dict[str, Schema], **more: Any) -> Operation:
    result = message_schema(pb.DESCRIPTOR.message_types_by_name[f"{rpc}Response"])
    return rpc_operation(
        method, path, f"HaService/{rpc}", summary, parameters=parameters, result=result, respond=message_value, **more
    )


OPERATIONS = (
    _operation(
        "GET",
        "/cluster/ha/status/details",
        "GetHaStatus",
        "Get the HA status with causes and remedies",
        {"with-reserve": flag("Also check the failover capacity", optional=True)},
    ),
    _operation(
        "GET",
        "/cluster/ha/what-if",
        "SimulateHa",
        "Predict the result of a node failure",
        {"nodes": words("Nodes to treat as failed")},
        fields={"nodes": "killed_nodes"},
    ),
    _operation(
        "GET",
        "/cluster/ha/resources/{sid}/explain",
        "ExplainHaResource",
        "Explain an HA resource's state and placement",
        {"sid": text("Resource ID, such as vm:100", max_length=32)},
    ),
    _operation("GET", "/nodes/{node}/maintenance", "PlanHaMaintenance", "Preview a node's maintenance mode", {}),
    _operation(
        "PUT",
        "/nodes/{node}/maintenance",
        "SetHaMaintenance",
        "Start or end a node's maintenance mode",
        {"enabled": flag()},
    ),
    _operation("GET", "/cluster/ha/rule-check", "ListHaRules", "Check the HA rules for conflicts and errors", {}),
    _operation("GET", "/cluster/ha/records", "ListHaRecords", "List the nodes' self-fencing incidents", {}),
    _operation("GET", "/cluster/ha/profile", "ListHaProfiles", "List the HA timing profiles", {}),
    _operation(
        "PUT",
        "/cluster/ha/profile",
        "SetHaProfile",
        "Select the HA timing profile",
        {
            "name": text(max_length=64),
            "watchdog": integer("Shortest timeout of the hosts' watchdogs", optional=True, minimum=1, maximum=3600),
        },
        fields={"watchdog": "watchdog_seconds"},
    ),
    _operation(
        "POST",
        "/cluster/ha/confirm-off",
        "ConfirmHaNodeOff",
        "Confirm that an unresponsive node is powered off",
        {
            "name": text("Name or UUID of the node", max_length=64),
            "incarnation": integer("Call first without it, to obtain it", optional=True, minimum=1, maximum=2**53),
        },
        fields={"name": "node"},
    ),
    rpc_operation("POST", "/cluster/ha/status/arm-ha", "HaService/ArmHa", "Re-arm HA before the disarm period ends"),
    rpc_operation(
        "POST",
        "/cluster/ha/status/disarm-ha",
        "HaService/DisarmHa",
        "Temporarily disable fencing, failover and watchdogs",
        parameters={
            "resource-mode": text(choices=("freeze", "ignore")),
            "duration": integer("Seconds until HA re-arms by itself", default=86400, minimum=1, maximum=86400),
        },
        fields={"resource-mode": "mode", "duration": "for_seconds"},
    ),
)
