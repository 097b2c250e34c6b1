"""`/cluster/config/links`: redundant cluster networks."""

from gateway.call import Call
from gateway.errors import invalid_parameters
from gateway.handlers.shared_parameters import name_of
from gateway.operation import Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import Value, flag, integer, many, record, text, words
from kvorum.cluster_links import MAX_NUMBER, MAX_PRIORITY
from kvorum.v1 import cluster_pb2 as pb

_STATES = {pb.LINK_STATE_UP: "up", pb.LINK_STATE_DOWN: "down", pb.LINK_STATE_UNSPECIFIED: "unknown"}
_LINK = {"link": integer("Link number", minimum=0, maximum=MAX_NUMBER)}


def _rows(status: pb.GetClusterStatusResponse) -> Value:
    pairs = sorted(((link, node) for node in status.nodes for link in node.links), key=lambda pair: pair[0].number)
    return [
        {
            "link": link.number,
            "priority": link.priority,
            "node": name_of(node.name),
            "address": link.address,
            "state": _STATES[link.state],
            "active": int(link.active),
        }
        for link, node in pairs
    ]


async def update(call: Call) -> Value:
    addresses: dict[str, str] = {}
    for word in call.words("addresses"):
        node, _, address = word.partition("=")
        if not address or node in addresses:
            raise invalid_parameters({"addresses": "write NODE=IP, once for each node"})
        addresses[node] = address
    priority = call.integer("priority") if call.has("priority") else None
    request = pb.UpdateClusterLinkRequest(number=call.integer("link"), addresses=addresses, priority=priority)
    await call.agent.ask(request)
    return None


OPERATIONS = (
    rpc_operation(
        "GET",
        "/cluster/config/links",
        "ClusterService/GetClusterStatus",
        "List each node's cluster links, as seen from the responding node",
        result=many(
            record(
                {
                    "link": integer(),
                    "priority": integer(),
                    "node": text(),
                    "address": text(),
                    "state": text(choices=tuple(_STATES.values())),
                    "active": flag("The responding node sends to this node on this link"),
                }
            )
        ),
        respond=_rows,
    ),
    Operation(
        method="PUT",
        path="/cluster/config/links/{link}",
        summary="Add a cluster link, or change its addresses or priority",
        handler=update,
        rpc="ClusterService/UpdateClusterLink",
        parameters={
            **_LINK,
            "addresses": words("NODE=IP for each node to add or change", optional=True),
            "priority": integer("The highest working one is used", optional=True, minimum=0, maximum=MAX_PRIORITY),
        },
    ),
    rpc_operation(
        "DELETE",
        "/cluster/config/links/{link}",
        "ClusterService/DeleteClusterLink",
        "Remove a cluster link, or some nodes from it",
        parameters={**_LINK, "nodes": words("Remove only these nodes", optional=True)},
        fields={"link": "number"},
    ),
)
