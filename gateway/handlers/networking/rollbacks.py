"""`/cluster/rollbacks`: firewall and network changes that await confirmation or were rolled back."""

from typing import Any

from gateway.call import Call
from gateway.operation import Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import Value, integer, many, number, record, text
from kvorum.v1.firewall_pb2 import ListFirewallRollbacksRequest
from kvorum.v1.network_pb2 import ListNetworkRollbacksRequest

_NAME = text("cluster, nodes/NODE, guests/VMID or vnets/VNET", max_length=80)


def _row(kind: str, name: str, one: Any, cause: str = "") -> Value:
    if one.HasField("remaining_seconds"):
        return {"type": kind, "name": name, "remaining": round(one.remaining_seconds, 1)}
    return {"type": kind, "name": name, "time": int(one.time), **({"cause": cause} if cause else {})}


async def _list(call: Call) -> Value:
    firewalls = await call.agent.ask(ListFirewallRollbacksRequest())
    networks = await call.agent.ask(ListNetworkRollbacksRequest())
    return [
        *(_row("firewall", one.name, one) for one in firewalls.rollbacks),
        *(_row("network", one.node, one, "; ".join(one.messages)) for one in networks.rollbacks),
    ]


_ROLLBACK = record(
    {
        "type": text(choices=("firewall", "network")),
        "name": _NAME,
        "remaining": number("Seconds until an unconfirmed change is rolled back", optional=True),
        "time": integer("Unix time at which the change was rolled back", optional=True),
        "cause": text(optional=True),
    }
)

OPERATIONS = (
    Operation(
        method="GET",
        path="/cluster/rollbacks",
        summary="List the unconfirmed and rolled-back changes that the caller may see",
        handler=_list,
        rpc="FirewallService/ListFirewallRollbacks",
        result=many(_ROLLBACK),
    ),
    *(
        rpc_operation("POST", f"/cluster/rollbacks/firewall/{verb}", rpc, summary, parameters={"name": _NAME})
        for verb, rpc, summary in (
            ("confirm", "FirewallService/ConfirmFirewall", "Keep an unconfirmed firewall change"),
            ("revert", "FirewallService/RevertFirewall", "Undo an unconfirmed firewall change"),
        )
    ),
)
