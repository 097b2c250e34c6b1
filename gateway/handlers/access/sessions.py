"""`/access/sessions`: active logins and API tokens. This is a Kvorum extension to Proxmox VE's API."""

from gateway.call import Call
from gateway.handlers.shared_parameters import name_of
from gateway.operation import Operation
from gateway.schema import NULL, Value, flag, integer, many, record, text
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


async def end_session(call: Call) -> Value:
    request = pb.EndUserSessionRequest(user=call.text("userid"), session=call.text("session"))
    await call.agent.ask(request)
    return None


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
    Operation(
        method="DELETE",
        path="/access/sessions/{userid}/{session}",
        summary="Revoke a login session on all nodes",
        handler=end_session,
        rpc="AccessService/EndUserSession",
        parameters={"userid": text(max_length=64), "session": text(max_length=64)},
        result=NULL,
    ),
)
