"""`kvorum node drain`: migrate all guests off a node."""

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli.output import output_option, short
from kvorum.cli.progress import finish
from kvorum.cli.session import Session


@click.command()
@click.argument("name", shell_complete=live_names.nodes)
@click.option("--target", default="", metavar="NODE", help="Destination for guests that HA does not place.")
@click.option("--with-local-disks/--without-local-disks", default=True, help="Copy running VMs' local disks (default).")
@click.option("--maintenance/--no-maintenance", default=True, help="Enable HA maintenance if HA is in use (default).")
@click.option("--dry-run", is_flag=True, help="Show the plan without running it.")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@click.option("--wait/--no-wait", default=True, show_default=True, help="Wait until the node is drained.")
@output_option
@click.pass_obj
def drain(
    session: Session,
    name: str,
    target: str,
    with_local_disks: bool,
    maintenance: bool,
    dry_run: bool,
    yes: bool,
    wait: bool,
    output: str,
) -> None:
    """Migrate all guests off a node.

    Running VMs migrate live and running containers restart. A guest that cannot move keeps running, and the command
    fails with the reason.

    \b
    Examples:
      kvorum node drain n2 --dry-run
      kvorum node drain n2 --yes
    """
    client = session.client
    maintenance = maintenance and any(resource.state for resource in client.ha.status().resources)
    steps = client.drain.plan(name, target=target, with_local_disks=with_local_disks, maintenance=maintenance)
    if dry_run or output != "json":
        rows = [
            {"vmid": step.vmid, "target": short(step.target_node) or "stays", "mode": step.mode, "why": step.cause}
            for step in steps
        ]
        print_result(output, steps, rows=rows, columns=("vmid", "target", "mode", "why"))
    if dry_run:
        return
    if not yes:
        click.confirm(f"Drain {name}?", abort=True, err=True)
    if maintenance:
        client.ha.set_maintenance(name, enabled=True)
        click.echo(f"{name} stays in maintenance until you run: kvorum ha maintenance disable {name}", err=True)
    finish(
        session, client.drain.start(name, target=target, with_local_disks=with_local_disks), wait=wait, output=output
    )
