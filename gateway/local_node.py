"""Resolves `/nodes/localhost` to the node that received the request, as Proxmox VE does."""

from dataclasses import replace

from gateway.call import Call
from gateway.handlers.shared_parameters import name_of
from gateway.operation import Operation
from gateway.schema import Value
from kvorum.v1 import cluster_pb2

_LOCALHOST = "localhost"


def with_local_node(operation: Operation) -> Operation:
    if not operation.path.startswith("/nodes/{node}"):
        return operation

    async def handle(call: Call) -> Value:
        if call.parameters.get("node") == _LOCALHOST:
            nodes = (await call.agent.ask(cluster_pb2.ListNodesRequest())).nodes
            # A member that really has this name keeps it.
            if all(name_of(node.name) != _LOCALHOST for node in nodes):
                here = next((name_of(node.name) for node in nodes if node.local), _LOCALHOST)
                call = replace(call, parameters={**call.parameters, "node": here})
        return await operation.handler(call)

    return replace(operation, handler=handle)
