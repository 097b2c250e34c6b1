"""The `dry-run` parameter of removals, a Kvorum extension: the error of the real request, or null. Nothing changes."""

from dataclasses import replace

from gateway.call import Call
from gateway.operation import Operation
from gateway.schema import Value, flag
from kvorum._internal import dry_run

NAME = "dry-run"
_PARAMETER = flag("Only check whether the request would be refused", optional=True)


def with_dry_run(row: Operation) -> Operation:
    if row.method != "DELETE" or row.rpc.rpartition("/")[2] not in dry_run.METHODS:
        return row

    async def handle(call: Call) -> Value:
        token = dry_run.is_active.set(call.flag(NAME))
        try:
            return await row.handler(replace(call, parameters={k: v for k, v in call.parameters.items() if k != NAME}))
        except dry_run.Accepted:
            return None
        finally:
            dry_run.is_active.reset(token)

    return replace(row, handler=handle, parameters={**row.parameters, NAME: _PARAMETER})
