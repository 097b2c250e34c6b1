"""`kvorum audit`: list, export and verify the audit log."""

from collections.abc import Iterator
from datetime import datetime
from typing import IO, TYPE_CHECKING

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.cli.output import output_option
from kvorum.cli.session import Session
from kvorum.errors import Refused

if TYPE_CHECKING:
    from kvorum.v1 import access_pb2 as pb

COLUMNS = ("number", "time", "author", "client", "method", "what", "result")


@click.group()
def audit() -> None:
    """List, export and verify the audit log.

    Each node logs the user, client address and result of every change request that its agent receives. Forwarded
    requests are logged on both nodes. Records are hash-chained, so later edits and deletions can be detected.

    \b
    Examples:
      kvorum audit list --last 20
      kvorum audit export --node n2 > n2.jsonl
      kvorum audit verify
    """


@audit.command("list")
@click.option("--node", default="", help="Node whose log to read. Default: the connected node.")
@click.option(
    "--last", default=50, show_default=True, type=click.IntRange(1, 100_000), help="Number of records to show."
)
@output_option
@click.pass_obj
def list_records(session: Session, node: str, last: int, output: str) -> None:
    """List the most recent audit records, oldest first.

    \b
    Example:
      kvorum audit list --node n1 -o json
    """
    found = list(records(session, node))[-last:]
    rows = (
        {
            "number": one.number,
            "time": datetime.fromtimestamp(one.time_ms / 1000).astimezone().strftime("%Y-%m-%d %H:%M:%S"),
            "author": one.author,
            "client": one.client,
            "method": one.method.rpartition("/")[2],
            "what": " ".join(f"{key}={value}" for key, value in sorted(one.what.items())),
            "result": f"task: {one.task_status or 'started'}" if one.task else one.result,
        }
        for one in found
    )
    print_result(output, found, rows=rows, columns=COLUMNS)


@audit.command()
@click.option("--node", default="", help="Node whose log to read. Default: the connected node.")
@click.pass_obj
def export(session: Session, node: str) -> None:
    """Export a node's audit log as JSON Lines.

    \b
    Example:
      kvorum audit export > audit.jsonl
    """
    for one in records(session, node):
        click.echo(one.line)


@audit.command()
@click.option("--node", default="", help="Node whose log to read. Default: the connected node.")
@click.option("--file", "file", type=click.File(), help="Verify an exported file (- for standard input).")
@click.pass_obj
def verify(session: Session, node: str, file: IO[str] | None) -> None:
    """Verify the audit log's hash chain.

    Exits with code 4 if a record was changed or removed.

    \b
    Examples:
      kvorum audit verify --node n2
      kvorum audit verify --file audit.jsonl
    """
    from kvorum.audit import verify as check

    lines = iter(file) if file is not None else (one.line for one in records(session, node))
    last, broken = check(lines)
    if broken is not None:
        raise Refused(
            f"the audit log is broken at line {broken.line}: {broken.why}", remedy="compare with an earlier export"
        )
    click.echo(
        f"verified up to record {last.number} with hash {last.hash}" if last is not None else "there are no records"
    )


def records(session: Session, node: str) -> "Iterator[pb.AuditRecord]":
    after = 0
    while page := session.client.access.audit(node=node, after=after):
        yield from page
        after = page[-1].number
