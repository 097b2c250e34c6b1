"""`/nodes/{node}/startall` and `stopall`: start or shut down all guests of a node."""

from gateway.call import Call
from gateway.handlers.shared_parameters import NODE_PATH, TASK
from gateway.operation import HandlingNode, Operation
from gateway.schema import Value, flag, integer, text
from kvorum.ids import node_resource, parse_vmid
from kvorum.v1 import node_pb2 as pb


async def start_all(call: Call) -> Value:
    request = pb.StartAllGuestsRequest(
        node=node_resource(call.text("node")),
        vmids=_vmids(call),
        force=call.flag("force"),
        max_workers=call.integer("max-workers"),
    )
    return (await call.agent.ask(request)).task


async def stop_all(call: Call) -> Value:
    request = pb.StopAllGuestsRequest(
        node=node_resource(call.text("node")),
        vmids=_vmids(call),
        timeout_seconds=call.integer("timeout") if call.has("timeout") else None,
        force_stop=call.flag("force-stop") if call.has("force-stop") else None,
        max_workers=call.integer("max-workers"),
    )
    return (await call.agent.ask(request)).task


def _vmids(call: Call) -> list[int]:
    return [parse_vmid(word, field="vms") for word in call.words("vms")]


_COMMON = {
    **NODE_PATH,
    "vms": text("Only consider these guest IDs, separated by commas", optional=True, max_length=65536),
    "max-workers": integer("Maximum number of guests to handle concurrently", optional=True, minimum=1, maximum=64),
}

OPERATIONS = (
    Operation(
        method="POST",
        path="/nodes/{node}/startall",
        summary="Start a node's onboot guests in startup order",
        handler=start_all,
        rpc="NodeService/StartAllGuests",
        parameters={**_COMMON, "force": flag("Also start guests without onboot", optional=True)},
        result=TASK,
        place=HandlingNode.named,
    ),
    Operation(
        method="POST",
        path="/nodes/{node}/stopall",
        summary="Shut down a node's guests, except HA guests",
        handler=stop_all,
        rpc="NodeService/StopAllGuests",
        parameters={
            **_COMMON,
            "force-stop": flag("Stop guests that exceed the timeout", optional=True, default=True),
            "timeout": integer("Shutdown timeout in seconds", optional=True, default=180, minimum=0, maximum=7200),
        },
        result=TASK,
        place=HandlingNode.named,
    ),
)
