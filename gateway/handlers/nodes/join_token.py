"""`/cluster/config/join-token`: tokens that admit a new node."""

from gateway.rpc_operation import rpc_operation
from gateway.schema import integer, record, text

OPERATIONS = (
    rpc_operation(
        "POST",
        "/cluster/config/join-token",
        "ClusterService/CreateJoinToken",
        "Create a single-use token for joining the cluster",
        parameters={"ttl": integer("Lifetime in seconds", default=3600, minimum=1, maximum=604800)},
        fields={"ttl": "ttl_seconds"},
        result=record({"token": text(), "expire": integer("Unix time in seconds").source("expire_time.seconds")}),
    ),
)
