"""`/nodes/{node}/services`: the state of a node's services, and starting, stopping, restarting and reloading them."""

from gateway.call import Call
from gateway.handlers.shared_parameters import NODE_PATH, TASK
from gateway.operation import HandlingNode, Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import Value, many, record, text
from kvorum.ids import node_resource
from kvorum.v1 import system_pb2 as pb

_ONE = "/nodes/{node}/services/{service}"
INDEX_KEYS = {_ONE: "subdir"}
_ACTIONS = {
    "start": "Start a service",
    "stop": "Stop a service",
    "restart": "Restart a service",
    "reload": "Reload a service, or restart it if it cannot reload",
}
_NAME = {"service": text("A listed service, or a Proxmox VE name such as pveproxy", max_length=128)}
_SERVICE = record(
    {
        "service": text(),
        "name": text(),
        "desc": text(),
        "state": text("systemd's SubState, such as running or dead"),
        "active-state": text("systemd's ActiveState"),
        "unit-state": text("systemd's UnitFileState, or not-found"),
        "refusals": record(dict.fromkeys(_ACTIONS, text(optional=True)), "Why an action would be refused now"),
    }
)


def _service(one: pb.SystemServiceState) -> Value:
    return {
        "service": one.service,
        "name": one.service,
        "desc": one.description,
        "state": one.state,
        "active-state": one.active_state,
        "unit-state": one.unit_state,
        "refusals": {action: one.refusals[action] for action in _ACTIONS if action in one.refusals},
    }


def _control(action: str, summary: str) -> Operation:
    async def handle(call: Call) -> Value:
        node, service = node_resource(call.text("node")), call.text("service")
        request = pb.ControlSystemServiceRequest(node=node, service=service, action=action)
        return (await call.agent.ask(request)).task

    return Operation(
        method="POST", path=f"{_ONE}/{action}", summary=summary, handler=handle, rpc="SystemService/ControlSystemService",
        parameters={**NODE_PATH, **_NAME}, place=HandlingNode.named, result=TASK,
    )  # fmt: skip


OPERATIONS = (
    rpc_operation(
        "GET", "/nodes/{node}/services", "SystemService/ListSystemServices", "List a node's services",
        result=many(_SERVICE), respond=lambda response: [_service(one) for one in response.services],
    ),
    rpc_operation(
        "GET", f"{_ONE}/state", "SystemService/ListSystemServices", "Get a service's state",
        parameters=_NAME, result=_SERVICE, respond=lambda response: _service(response.services[0]),
    ),
    *(_control(action, summary) for action, summary in _ACTIONS.items()),
)  # fmt: skip
