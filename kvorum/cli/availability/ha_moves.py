"""`kvorum ha migrate`, `relocate` and `stop`, and the code that waits for an HA command."""

from typing import TYPE_CHECKING

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli.output import output_option
from kvorum.cli.session import Session
from kvorum.errors import Refused, TaskFailed

if TYPE_CHECKING:
    from kvorum.cli.output import Command
    from kvorum.v1 import ha_pb2 as pb


def wait_option(command: "Command") -> "Command":
    option = click.option("--wait/--no-wait", default=True, show_default=True, help="Wait for the command to finish.")
    return option(command)


@click.command()
@click.argument("sid", shell_complete=live_names.resources)
@click.argument("node", shell_complete=live_names.nodes)
@wait_option
@output_option
@click.pass_obj
def migrate(session: Session, sid: str, node: str, wait: bool, output: str) -> None:
    """Migrate an HA resource to NODE.

    Running VMs migrate live; containers are restarted. Resources that must run together move together. Fails if a
    strict rule forbids the move.

    \b
    Examples:
      kvorum ha migrate vm:100 n2
      kvorum ha migrate vm:100 n2 --no-wait
    """
    finish(session, session.client.ha.migrate(sid, node), wait=wait, output=output)


@click.command()
@click.argument("sid", shell_complete=live_names.resources)
@click.argument("node", shell_complete=live_names.nodes)
@wait_option
@output_option
@click.pass_obj
def relocate(session: Session, sid: str, node: str, wait: bool, output: str) -> None:
    """Stop an HA resource and start it on NODE.

    \b
    Example:
      kvorum ha relocate ct:101 n3
    """
    finish(session, session.client.ha.relocate(sid, node), wait=wait, output=output)


@click.command()
@click.argument("sid", shell_complete=live_names.resources)
@click.option("--timeout", "timeout_s", default=60, show_default=True, type=click.IntRange(0, 86400), metavar="SECONDS",
              help="Graceful shutdown timeout; 0 stops immediately.")  # fmt: skip
@wait_option
@output_option
@click.pass_obj
def stop(session: Session, sid: str, timeout_s: int, wait: bool, output: str) -> None:
    """Stop an HA resource and keep it stopped.

    \b
    Examples:
      kvorum ha stop vm:100
      kvorum ha stop vm:100 --timeout 0
      kvorum ha set vm:100 --state started      starts it again
    """
    finish(session, session.client.ha.stop(sid, timeout_s=timeout_s), wait=wait, output=output)


def finish(session: Session, command: "pb.HaCommand", *, wait: bool, output: str = "table") -> None:
    """Print an HA command's progress. Raises Refused or TaskFailed if it fails. Ctrl-C does not cancel the command."""
    last = command
    try:
        for last in session.client.ha.follow(command) if wait else (command,):
            if output != "json":
                click.echo(f"{last.state}: {last.cause}", err=last.state != "done")
    except KeyboardInterrupt:
        click.echo("\nthe command is still running; see 'kvorum ha status'", err=True)
        raise click.Abort from None
    print_result(output, last)
    if last.state == "refused":
        # A command that no manager picked up immediately can still be rejected later.
        raise Refused(f"{last.text}: {last.cause}", remedy="see 'kvorum ha status'")
    if last.state == "failed":
        raise TaskFailed(f"{last.text}: {last.cause}", remedy="see 'kvorum task list' for the failed task")


COMMANDS = (migrate, relocate, stop)
