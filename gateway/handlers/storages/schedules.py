"""`/cluster/jobs/schedule-analyze`: the times at which a schedule would run."""

import asyncio
import time
from datetime import UTC, datetime

from gateway.call import Call
from gateway.operation import Operation
from gateway.schema import Value, integer, many, record, text
from kvorum.config.calendar import parse_schedule

# The end of 2199, the last year that a schedule can name.
_LAST_TIME = 7_258_118_399


def next_runs(schedule: str, after_s: int, count: int) -> list[Value]:
    """Return up to `count` runs after the Unix time `after_s`, in this node's time zone. Raises InvalidInput."""
    parsed = parse_schedule(schedule)
    runs: list[Value] = []
    while len(runs) < count and (run := parsed.next_after(after_s)) is not None:
        runs.append({"timestamp": run, "utc": datetime.fromtimestamp(run, UTC).ctime()})
        after_s = run
    return runs


async def analyze(call: Call) -> Value:
    start = call.integer("starttime") if call.has("starttime") else int(time.time())
    return await asyncio.to_thread(next_runs, call.text("schedule"), start, call.integer("iterations"))


OPERATIONS = (
    Operation(
        method="GET",
        path="/cluster/jobs/schedule-analyze",
        summary="List the next runs of a schedule",
        handler=analyze,
        parameters={
            "schedule": text("A calendar event, such as 'mon..fri 2:30'", max_length=128),
            "starttime": integer("Unix time to start from; default: now", optional=True, minimum=0, maximum=_LAST_TIME),
            "iterations": integer("Number of runs", default=10, minimum=1, maximum=100),
        },
        result=many(record({"timestamp": integer(), "utc": text()})),
        is_local=True,
    ),
)
