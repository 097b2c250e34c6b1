"""`kvorum ha`: the command group and its resource subcommands. The `ha_*` modules provide the rest."""

from typing import TYPE_CHECKING

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli.availability import ha_explain, ha_maintenance, ha_moves, ha_rule, ha_status
from kvorum.cli.output import output_option
from kvorum.cli.session import Session, dry_run_option
from kvorum.errors import InvalidInput

if TYPE_CHECKING:
    from kvorum.v1 import ha_pb2 as pb

STATES = ("started", "stopped", "disabled", "ignored")

state_type = click.Choice(STATES)
tries_type = click.IntRange(0, 10)
priority_type = click.IntRange(-1000, 1000)


@click.group(cls=SynonymGroup)
def ha() -> None:
    """Manage high availability.

    HA restarts guests on another node when their node fails.

    \b
    Examples:
      kvorum ha add vm:100               keep VM 100 running
      kvorum ha status                   show nodes, resources and problems
      kvorum ha explain vm:100           explain placement and failover
      kvorum ha simulate --kill n2       preview a node failure
      kvorum ha maintenance enable n2    drain a node
      kvorum ha disarm --for 30m         suspend HA for network maintenance
    """


def request_state(word: str) -> "pb.HaRequestState.ValueType":
    from kvorum.v1 import ha_pb2 as pb

    return pb.HaRequestState.Value(f"HA_REQUEST_STATE_{word.upper()}")


@ha.command()
@click.argument("sid", shell_complete=live_names.guests)
@click.option("--state", type=state_type, default="started", show_default=True, help="Requested state.")
@click.option("--max-restart", type=tries_type, default=None, help="Restart attempts before relocating. Default: 1.")
@click.option(
    "--max-relocate", type=tries_type, default=None, help="Relocation attempts after failed starts. Default: 1."
)
@click.option("--failback/--no-failback", default=None, help="Return to a preferred node automatically. Default: yes.")
@click.option(
    "--priority", type=priority_type, default=None, help="Failover priority; higher is placed first. Default: 0."
)
@click.option("--comment", default="", help="Free-text comment.")
@click.option(
    "--force", is_flag=True, help="Add the guest even if it uses reserved failover capacity (crs: reserve-nodes)."
)
@output_option
@dry_run_option
@click.pass_obj
def add(
    session: Session,
    sid: str,
    state: str,
    max_restart: int | None,
    max_relocate: int | None,
    failback: bool | None,
    priority: int | None,
    comment: str,
    force: bool,
    output: str,
) -> None:
    """Add a guest to HA.

    SID is a resource ID such as vm:100 or ct:101. Prints a warning if the failure of one node would leave a guest with
    no node to run on.

    \b
    Examples:
      kvorum ha add vm:100
      kvorum ha add ct:101 --state stopped --max-relocate 2 --comment "the mail server"
    """
    answer = session.client.ha.add(
        sid,
        state=request_state(state),
        comment=comment,
        max_restart=max_restart,
        max_relocate=max_relocate,
        failback=failback,
        priority=priority,
        force=force,
    )
    print_result(output, answer.resource, lines=[f"added {sid} to HA, requested state: {state}"])
    for warning in answer.warnings:
        click.echo(f"warning: {warning}", err=True)


@ha.command("set")
@click.argument("sid", shell_complete=live_names.resources)
@click.option("--state", type=state_type, default=None, help="Requested state. 'disabled' also clears an error.")
@click.option("--max-restart", type=tries_type, default=None, help="Restart attempts before relocating.")
@click.option("--max-relocate", type=tries_type, default=None, help="Relocation attempts after failed starts.")
@click.option("--failback/--no-failback", default=None, help="Return to a preferred node automatically.")
@click.option("--priority", type=priority_type, default=None, help="Failover priority; higher is placed first.")
@click.option("--comment", default=None, help="Comment. An empty value removes it.")
@output_option
@dry_run_option
@click.pass_obj
def set_resource(
    session: Session,
    sid: str,
    state: str | None,
    max_restart: int | None,
    max_relocate: int | None,
    failback: bool | None,
    priority: int | None,
    comment: str | None,
    output: str,
) -> None:
    """Change an HA resource. Omitted options keep their values.

    \b
    Examples:
      kvorum ha set vm:100 --state stopped
      kvorum ha set vm:100 --max-restart 3 --no-failback
      kvorum ha set vm:100 --state disabled      clear the error state
    """
    if all(value is None for value in (state, max_restart, max_relocate, failback, priority, comment)):
        raise InvalidInput("there is nothing to change", remedy="specify --state or another option; see --help")
    resource = session.client.ha.update(
        sid,
        state=request_state(state or "unspecified"),
        comment=comment,
        max_restart=max_restart,
        max_relocate=max_relocate,
        failback=failback,
        priority=priority,
    )
    requested = "" if state is None else f", requested state: {state}"
    print_result(output, resource, lines=[f"updated {sid}{requested}"])


@ha.command()
@click.argument("sid", shell_complete=live_names.resources)
@click.option(
    "--purge", is_flag=True, help="Also remove it from the HA rules, and delete those with too few guests left."
)
@dry_run_option
@click.pass_obj
def remove(session: Session, sid: str, purge: bool = False) -> None:
    """Remove a guest from HA without starting or stopping it.

    \b
    Example:
      kvorum ha remove vm:100
    """
    session.client.ha.remove(sid, purge=purge)
    click.echo(f"removed {sid} from HA{' and its rules' if purge else ''}")


for command in (
    *ha_status.COMMANDS,
    *ha_moves.COMMANDS,
    *ha_rule.COMMANDS,
    *ha_maintenance.COMMANDS,
    *ha_explain.COMMANDS,
):
    ha.add_command(command)
