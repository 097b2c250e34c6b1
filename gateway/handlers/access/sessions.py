"""`/access/sessions`: active logins and API tokens. This is a Kvorum extension to Proxmox VE's API."""

from gateway.call import Call
from gateway.handlers.shared_parameters import name_of
from gateway.operation import Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import Value, flag, integer, many, record, text
from kvorum.v1 import access_pb2 as pb


async def list_sessions(call: Call) -> Value:
    request = pb.ListUserSessionsRequest()
    answer = await call.agent.ask(request)
    rows: list[Value] = []
    for one in answer.sessions:
        row: dict[str, Value] = {
            "userid": one.user,
            "type": "ticket" if one.id else "token",
            "from": one.client,
            "node": name_of(one.node),
            "last-used": one.last_use_time.seconds,
            "current": int(one.current),
        }
        if one.id:
            row |= {"session": one.id, "since": one.login_time.seconds}
        rows.append(row)
    return rows


OPERATIONS = (
    Operation(
        method="GET",
        path="/access/sessions",
        summary="List active logins and API tokens, most recently used first (may lag by a few seconds)",
        handler=list_sessions,
        rpc="AccessService/ListUserSessions",
        result=many(
            record(
                {
                    "userid": text("User ID, or USER!TOKEN for an API token"),
                    "type": text(choices=("ticket", "token")),
                    "session": text("Session ID, shared by all tickets renewed from one login", optional=True),
                    "from": text("Source address of the latest request"),
                    "node": text("Node that handled the latest request"),
                    "since": integer("Unix time in seconds", optional=True),
                    "last-used": integer("Unix time in seconds"),
                    "current": flag("1 for the session that made this request"),
                }
            )
        ),
    ),
    rpc_operation(
        "DELETE",
        "/access/sessions/{userid}/{session}",
        "AccessService/EndUserSession",
        "Revoke a login session on all nodes",
        parameters={"userid": text(max_length=64), "session": text(max_length=64)},
        fields={"userid": "user"},
    ),
)
