"""`/cluster/health`: the current problems and their acknowledgements. Results have the fields of their gRPC messages."""

from gateway.message_json import message_schema, message_value
from gateway.rpc_operation import rpc_operation
from gateway.schema import text, words
from kvorum.v1 import health_pb2 as pb

_IDS = words("Problem IDs, such as guest-paused/100")
_PRIVILEGES = "Sys.Modify on the object of each problem"

OPERATIONS = (
    rpc_operation(
        "GET",
        "/cluster/health",
        "HealthService/GetHealth",
        "List the problems of the objects that the caller may see",
        result=message_schema(pb.GetHealthResponse.DESCRIPTOR),
        respond=message_value,
    ),
    rpc_operation(
        "POST",
        "/cluster/health/acknowledge",
        "HealthService/AcknowledgeProblems",
        "Mark problems as known until they end or get worse",
        parameters={"ids": _IDS, "comment": text(optional=True, max_length=200)},
        privileges=_PRIVILEGES,
    ),
    rpc_operation(
        "POST",
        "/cluster/health/reopen",
        "HealthService/ReopenProblems",
        "Withdraw acknowledgements",
        parameters={"ids": _IDS},
        privileges=_PRIVILEGES,
    ),
    rpc_operation(
        "GET",
        "/cluster/ha/resources/{sid}/failover",
        "HealthService/GetFailoverCheck",
        "Check whether a guest could fail over, also before it is added to HA",
        parameters={"sid": text("Resource ID, such as vm:100", max_length=32)},
        result=message_schema(pb.GetFailoverCheckResponse.DESCRIPTOR),
        respond=message_value,
    ),
)
