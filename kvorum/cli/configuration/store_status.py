"""`kvorum store status` and `clusterlog`: the in-memory node status and cluster log."""

import sys
import time
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.cli.output import local_time, output_option
from kvorum.cli.session import Session

if TYPE_CHECKING:
    from kvorum.client.status import StatusApi
    from kvorum.v1 import status_pb2 as pb

# Poll interval for --follow.
POLL_S = 1.0
FOLLOW_LINES = 500
_PRIORITIES = ("emerg", "alert", "crit", "err", "warning", "notice", "info", "debug")


@click.command("status")
@click.argument("node", default="")
@click.argument("key", default="")
@click.option("--prefix", default="", help="Filter by key prefix.")
@output_option
@click.pass_obj
def status(session: Session, node: str, key: str, prefix: str, output: str) -> None:
    """List the status values that nodes publish.

    These include load, tasks and addresses. With NODE and KEY, print that value. AGE is the time since the node last
    reported.
    """
    api = session.client.status
    if key:
        sys.stdout.buffer.write(api.get(key, node=node).value.value)
        return
    answer = api.list(node=node, prefix=prefix, with_values=output == "json")
    rows = (
        {"node": one.node, "age": f"{one.age_seconds:.0f} s", "size": value.size_bytes, "key": value.key}
        for one in answer.nodes
        for value in one.values
    )
    print_result(output, answer, rows=rows, columns=("node", "age", "size", "key"))


@click.command("clusterlog")
@click.option(
    "-n", "--lines", default=50, show_default=True, type=click.IntRange(1, 5000), help="Number of lines to show."
)
@click.option("--user", default="", help="Filter by user.")
@click.option("-f", "--follow", is_flag=True, help="Print oldest first and follow new lines until interrupted.")
@output_option
@click.pass_obj
def cluster_log(session: Session, lines: int, user: str, follow: bool, output: str) -> None:
    """Show the cluster log, newest first."""
    api = session.client.status
    if follow:
        for line in followed(api, lines, user):
            _print_line(line, output)
        return
    found = list(api.log(limit=lines, user=user))
    rows = (
        {
            "time": local_time(line.time),
            "node": line.node,
            "priority": _PRIORITIES[line.priority % 8],
            "tag": line.tag,
            "user": line.user,
            "message": line.message,
        }
        for line in found
    )
    print_result(output, found, rows=rows, columns=("time", "node", "priority", "tag", "user", "message"))


def followed(
    api: "StatusApi", lines: int, user: str, *, pause: Callable[[float], None] = time.sleep
) -> "Iterator[pb.LogLine]":
    """Yield the most recent log lines, oldest first, and then each new line once."""
    limit = max(lines, FOLLOW_LINES)
    found = api.log(limit=limit, user=user)
    yield from reversed(found[:lines])
    seen = _ids(found)
    while True:
        pause(POLL_S)
        found = api.log(limit=limit, user=user)
        # Lines from a reconnected node arrive late and sort between older ones.
        yield from (line for line in reversed(found) if _id(line) not in seen)
        # Limit the set's size. A line that has left the polled window never returns.
        seen = _ids(found) | (seen if len(seen) < 20 * limit else set())


def _ids(lines: "Sequence[pb.LogLine]") -> set[tuple[int, str, int]]:
    return {_id(line) for line in lines}


def _id(line: "pb.LogLine") -> tuple[int, str, int]:
    return line.time.seconds, line.node, line.uid


def _print_line(line: "pb.LogLine", output: str) -> None:
    priority = _PRIORITIES[line.priority % 8]
    print_result(
        output,
        line,
        lines=[f"{local_time(line.time)} {line.node} {line.tag}[{line.pid}] {priority}: <{line.user}> {line.message}"],
    )
