"""`kvorum node journal`: read and follow a node's journal."""

import json
import time
from datetime import datetime

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.cli.durations import parse_time
from kvorum.cli.escaping import printable
from kvorum.cli.nodes.packages import node_argument
from kvorum.cli.output import as_json, output_option
from kvorum.cli.session import Session
from kvorum.errors import PASSING, InvalidInput
from kvorum.ids import node_resource
from kvorum.journal import lines_of

_PRIORITIES = ("emerg", "alert", "crit", "err", "warning", "notice", "info", "debug")
_LINES = 100
_POLL_S = 1.0


@click.command()
@node_argument
@click.option("-u", "--unit", default="", help="Only this systemd unit, or those matching a pattern.")
@click.option("-t", "--identifier", default="", help="Only this syslog identifier, or those matching a pattern.")
@click.option(
    "-p", "--priority", default="", help=f"Only this level and more severe: 0 to 7, or {', '.join(_PRIORITIES)}."
)
@click.option("-k", "--kernel", is_flag=True, help="Only kernel messages.")
@click.option("--search", default="", metavar="TEXT", help="Only messages that contain this text, in either case.")
@click.option(
    "--since", default="", metavar="TIME", help="A local time such as '2026-03-01 14:00', or an age such as 2h."
)
@click.option("--until", default="", metavar="TIME", help="Like --since.")
@click.option(
    "-n", "--lines", type=click.IntRange(1, 10_000), help="Only the newest entries. Default: 100, or all --since."
)
@click.option("-f", "--follow", is_flag=True, help="Keep printing new entries. JSON is then one object per line.")
@output_option
@click.pass_obj
def journal(
    session: Session,
    name: str,
    unit: str,
    identifier: str,
    priority: str,
    kernel: bool,
    search: str,
    since: str,
    until: str,
    lines: int | None,
    follow: bool,
    output: str,
) -> None:
    """Print a node's journal, in its time zone. NAME defaults to the connected node.

    \b
    Examples:
      kvorum node journal n2 --unit 'kvorum-*' --follow
      kvorum node journal --priority err --since 1d
    """
    from kvorum.v1.system_pb2 import JournalEntry, ListJournalEntriesRequest

    if follow and until:
        raise click.UsageError("--follow cannot be combined with --until")
    request = ListJournalEntriesRequest(
        node=name and node_resource(name),
        unit=unit,
        identifier=identifier,
        priority="..".join(str(_PRIORITIES.index(one)) if one in _PRIORITIES else one for one in priority.split("..")),
        kernel=kernel,
        search=search,
        since=_unix_time(since, "--since"),
        until=_unix_time(until, "--until"),
        last=lines or (0 if since else _LINES),
    )
    collected: list[JournalEntry] = []
    response = session.client.system.journal(request)
    while True:
        if output != "json":
            for line in lines_of(response.entries):
                click.echo(printable(line.expandtabs()))
        elif follow:
            for entry in response.entries:
                click.echo(json.dumps(as_json(entry)))
        else:
            collected += response.entries
        if response.entries:
            request.after_cursor, request.since, request.last = response.entries[-1].cursor, 0, 0
        if not response.truncated:
            if not follow:
                break
            time.sleep(_POLL_S)
        try:
            response = session.client.system.journal(request)
        except PASSING:
            # The node may be restarting, which is when its journal is of most interest.
            if not follow:
                raise
            response.Clear()
    print_result(output, collected)


def _unix_time(text: str, field: str) -> int:
    if not text:
        return 0
    try:
        moment = (
            datetime.fromisoformat(text).timestamp() if "-" in text else time.time() - parse_time(text, field=field)
        )
    except (ValueError, OverflowError):
        raise InvalidInput(f"invalid time {text!r}", field=field, remedy="use '2026-03-01 14:00' or 2h") from None
    return max(1, int(moment))
