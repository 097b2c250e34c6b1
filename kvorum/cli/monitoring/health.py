"""`kvorum health`: list and acknowledge the cluster's problems."""

from datetime import datetime
from typing import TYPE_CHECKING

import rich_click as click
from click.exceptions import Exit

from kvorum.cli._printing import print_result
from kvorum.cli.escaping import printable
from kvorum.cli.output import asked_format, output_option
from kvorum.cli.session import Session

if TYPE_CHECKING:
    from kvorum.v1 import health_pb2 as pb

_COLORS = {"error": "red", "warning": "yellow"}


@click.group(invoke_without_command=True)
@click.option("-a", "--all", "show_all", is_flag=True, help="Also list acknowledged problems.")
@click.option("--check", is_flag=True, help="Exit with 1 if a warning or an error is not acknowledged.")
@output_option
@click.pass_context
def health(ctx: click.Context, show_all: bool, check: bool, output: str) -> None:
    """List the cluster's problems, each with its cause and remedy.

    \b
    Examples:
      kvorum health
      kvorum health acknowledge guest-paused/100 --comment "paused for debugging"
    """
    if ctx.invoked_subcommand:
        return
    found = ctx.obj.client.health.get()
    listed = [one for one in found.problems if show_all or not one.HasField("acknowledgement")]
    print_result(output, listed if asked_format() == "name" else found, text=lambda: _print(found, listed))
    if check and found.status != "ok":
        raise Exit(1)


def _print(found: "pb.GetHealthResponse", listed: list["pb.HealthProblem"]) -> None:
    for one in listed:
        severity = click.style(f"{one.severity:8}", fg=_COLORS.get(one.severity))
        click.echo(f"{severity} {printable(one.id)}, since {_time(one.start_time)}")
        lines = [one.cause, f"fix: {one.remedy}", one.task and f"log: kvorum task log {one.task}"]
        if one.HasField("acknowledgement"):
            known = one.acknowledgement
            by, comment = known.user and f" by {known.user}", known.comment and f": {known.comment}"
            lines.append(f"acknowledged{by} on {_time(known.time)}{comment}")
        for line in filter(None, lines):
            click.echo(f"{'':8} {printable(line)}")
    if not listed:
        click.echo("Nothing needs attention.")
    if hidden := len(found.problems) - len(listed):
        click.echo(f"{hidden} acknowledged; list them with --all")
    if found.omitted:
        click.echo(f"{found.omitted} more are not listed because there are too many")
    if found.unchecked_nodes:
        click.echo(f"no report from {', '.join(found.unchecked_nodes)}: offline, starting or of an older release")


def _time(seconds: int) -> str:
    return f"{datetime.fromtimestamp(seconds).astimezone():%F %R %Z}"


@health.command()
@click.argument("ids", nargs=-1, required=True)
@click.option("--comment", default="", help="A note for other administrators.")
@click.pass_obj
def acknowledge(session: Session, ids: tuple[str, ...], comment: str) -> None:
    """Mark problems as known, for all users, until they end or get worse."""
    session.client.health.acknowledge(*ids, comment=comment)


@health.command()
@click.argument("ids", nargs=-1, required=True)
@click.pass_obj
def reopen(session: Session, ids: tuple[str, ...]) -> None:
    """Withdraw the acknowledgement of problems."""
    session.client.health.reopen(*ids)
