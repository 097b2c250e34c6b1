"""The audit log, and the explanation of a user's privileges."""

from gateway.message_json import message_schema, message_value
from gateway.rpc_operation import rpc_operation
from gateway.schema import flag, integer, many, record, text
from kvorum.v1 import access_pb2 as pb

OPERATIONS = (
    rpc_operation(
        "GET",
        "/access/explain",
        "AccessService/ExplainPermissions",
        "Explain how a user or API token gets its privileges on a path",
        parameters={"userid": text("Default: the caller", optional=True, max_length=160), "path": text(max_length=255)},
        fields={"userid": "user"},
        result=record(
            {
                "steps": many(text()),
                "privileges": many(text()).source("privileges.propagated", sorted),
                "inactive": text(),
            }
        ),
    ),
    rpc_operation(
        "GET",
        "/nodes/{node}/audit",
        "AccessService/ListAuditRecords",
        "List a node's audit records, oldest first",
        parameters={
            "after": integer("Only records with a higher number", optional=True, minimum=0, maximum=2**53),
            "limit": integer(default=500, minimum=1, maximum=2000),
            "latest": flag("Return the last records instead of the first", optional=True),
        },
        fields={"limit": "page_size"},
        result=many(message_schema(pb.AuditRecord.DESCRIPTOR)),
        respond=lambda response: [message_value(entry) for entry in response.records],
    ),
)
