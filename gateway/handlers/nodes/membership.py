"""`/cluster/config/nodes/{node}`: removing a node, renaming it and changing its address."""

from gateway.handlers.shared_parameters import NODE
from gateway.rpc_operation import rpc_operation
from gateway.schema import flag, text

_NODE = "/cluster/config/nodes/{node}"

OPERATIONS = (
    rpc_operation(
        "DELETE",
        _NODE,
        "ClusterService/RemoveNode",
        "Remove another node from the cluster",
        parameters={"force": flag("Also if the node is online or owns guests", optional=True)},
        fields={"node": "name"},
    ),
    rpc_operation(
        "PUT",
        f"{_NODE}/name",
        "ClusterService/RenameNode",
        "Rename a node",
        parameters={"new-name": NODE},
        fields={"node": "name"},
    ),
    rpc_operation(
        "PUT",
        f"{_NODE}/address",
        "ClusterService/SetNodeAddress",
        "Change a node's cluster address",
        parameters={"address": text("An IP address that the host already has", max_length=64)},
        fields={"node": "name"},
    ),
)
