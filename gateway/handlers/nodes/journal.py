"""`/nodes/{node}/journal` and `/nodes/{node}/syslog`: a node's system log."""

from typing import Any

from gateway.call import Call
from gateway.envelope import Listing
from gateway.handlers.shared_parameters import NODE_PATH
from gateway.operation import HandlingNode, Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import ANYTHING, Value, flag, integer, many, record, text
from kvorum.ids import node_resource
from kvorum.journal import lines_of
from kvorum.v1 import system_pb2 as pb

_COUNT_MAX = 2**32 - 1
_TRUNCATED = "-- Further entries were left out: continue from a cursor, or choose a shorter period --"


async def _journal(call: Call) -> Value:
    is_structured = call.flag("structured")
    request = pb.ListJournalEntriesRequest(
        node=node_resource(call.text("node")),
        since=call.integer("since"),
        until=call.integer("until"),
        last=call.integer("lastentries"),
        after_cursor=call.text("startcursor"),
        before_cursor=call.text("endcursor"),
        priority=call.text("priority"),
        unit=call.text("unit"),
        identifier=call.text("service"),
        kernel=call.flag("kernel"),
        search=call.text("search"),
        with_units=is_structured and call.flag("units"),
        with_identifiers=is_structured and call.flag("identifiers"),
    )
    response = await call.agent.ask(request)
    if is_structured:
        return _records(request, response)
    if not (entries := response.entries):
        return []
    return [entries[0].cursor, *lines_of(entries), *([_TRUNCATED] if response.truncated else []), entries[-1].cursor]


def _records(request: pb.ListJournalEntriesRequest, response: pb.ListJournalEntriesResponse) -> Value:
    rows: list[Value] = []
    if request.with_identifiers:
        rows.append({"ty": "identifiers", "ids": list(response.identifiers)})
    if request.with_units:
        rows.append({"ty": "units", "names": list(response.units)})
    if not (entries := response.entries):
        return rows
    rows += [{"ty": "cursor", "c": entries[0].cursor}, {"ty": "host", "h": entries[-1].host}]
    boot = entries[0].boot_id
    for one in entries:
        if one.boot_id != boot:
            rows.append({"ty": "reboot", "t": one.time_us})
        boot = one.boot_id
        row: dict[str, Value] = {"t": one.time_us, "id": one.identifier, "p": one.priority, "msg": one.message}
        rows.append(row | ({"pid": one.pid} if one.pid else {}))
    if response.truncated:
        rows.append({"ty": "truncated", "t": entries[-1].time_us, "msg": _TRUNCATED})
    return [*rows, {"ty": "cursor", "c": entries[-1].cursor}]


def _syslog(response: pb.GetSyslogResponse) -> Any:
    if not response.total:
        return Listing([{"n": 1, "t": "no content"}], 1)
    return Listing([{"n": n, "t": line} for n, line in enumerate(response.lines, response.first)], response.total)


_JOURNAL = {
    **NODE_PATH,
    "since": integer("Unix time of the first entry", optional=True, minimum=0, maximum=1 << 62),
    "until": integer("Unix time of the last entry", optional=True, minimum=0, maximum=1 << 62),
    "lastentries": integer("Only the newest entries. At most 10,000 are returned", optional=True, minimum=0, maximum=_COUNT_MAX),
    "startcursor": text("Start after this entry; instead of `since`", optional=True, max_length=400),
    "endcursor": text("End before this entry; instead of `until`", optional=True, max_length=400),
    "priority": text("0 (emergency) to 7 (debug) and all more severe, or a range such as 3..5", optional=True, max_length=4),
    "unit": text("A systemd unit, or a pattern such as kvorum-*", optional=True, max_length=256),
    "service": text("A syslog identifier, or a pattern such as postfix/*", optional=True, max_length=128),
    "kernel": flag("Only kernel messages", optional=True),
    "search": text("Text that the message must contain, in either case", optional=True, max_length=256),
    "structured": flag("Return objects instead of lines", optional=True),
    "units": flag("With `structured`: also list the journal's units", optional=True),
    "identifiers": flag("With `structured`: also list the journal's identifiers", optional=True),
}  # fmt: skip
_RESULT = (
    "The first entry's cursor, the lines, and the last entry's cursor; empty if nothing matches. With `structured`, entries "
    "have `t` (microseconds), `id`, `pid`, `p` and `msg`, and other objects have a type `ty`, such as `cursor`"
)
_DATE = text("YYYY-MM-DD [HH:MM[:SS]] in the node's time zone", optional=True, max_length=19)

OPERATIONS = (
    Operation(
        method="GET", path="/nodes/{node}/journal", summary="Read a node's journal", handler=_journal,
        rpc="SystemService/ListJournalEntries", parameters=_JOURNAL, place=HandlingNode.named,
        result=many(ANYTHING, _RESULT),
    ),
    rpc_operation(
        "GET", "/nodes/{node}/syslog", "SystemService/GetSyslog", "Read a page of a node's journal",
        parameters={"start": integer("Lines to skip", optional=True, minimum=0, maximum=_COUNT_MAX),
                    "limit": integer("Default 50. At most 10,000 are returned", optional=True, minimum=0, maximum=_COUNT_MAX),
                    "since": _DATE, "until": _DATE, "service": text("A systemd unit", optional=True, max_length=128)},
        result=many(record({"n": integer("Line number"), "t": text()})), respond=_syslog,
    ),
)  # fmt: skip
