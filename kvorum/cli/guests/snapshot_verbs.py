"""The snapshot, clone and template subcommands shared by `guest`, `vm` and `ct`."""

from collections.abc import Iterator
from datetime import datetime
from typing import Any

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli.arguments import wait_option
from kvorum.cli.guests.config_verbs import guest_argument
from kvorum.cli.output import output_option
from kvorum.cli.progress import finish
from kvorum.cli.session import Session, dry_run_option

_yes_option = click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")


@click.command()
@guest_argument
@click.argument("name")
@click.option("--description", default="", help="Notes about the snapshot.")
@click.option("--ram", is_flag=True, help="Also save the RAM of a running VM, which is paused meanwhile.")
@dry_run_option
@wait_option
@output_option
@click.pass_obj
def snapshot(session: Session, vmid: int, name: str, description: str, ram: bool, wait: bool, output: str) -> None:
    """Take a snapshot of a guest's disks and settings.

    \b
    Example:
      kvorum vm snapshot 100 before-upgrade --ram
    """
    finish(
        session,
        session.client.snapshots.create(vmid, name, description=description, with_ram=ram),
        wait=wait,
        output=output,
    )


@click.command()
@guest_argument
@click.option("--pve", is_flag=True, hidden=True, help="Use the output format of qm and pct.")
@output_option
@click.pass_obj
def snapshots(session: Session, vmid: int, pve: bool, output: str) -> None:
    """List a guest's snapshots."""
    found = session.client.snapshots.list(vmid)
    rows = [
        {
            "name": one.name,
            "parent": one.parent,
            "time": str(datetime.fromtimestamp(one.time_seconds)),
            "ram": one.has_ram,
            "state": one.state,
            "description": one.description.partition("\n")[0],
        }
        for one in found.snapshots
    ]
    rows.append({"name": "current", "parent": found.current_parent, "time": "", "description": "You are here!"})
    if pve:
        print_result(output, found, lines=snapshot_tree(rows))
    else:
        print_result(output, found, rows=rows, columns=("name", "parent", "time", "ram", "state", "description"))


def snapshot_tree(rows: list[dict[str, Any]]) -> Iterator[str]:
    """Draw snapshots as Proxmox VE does. Each row has a name, parent, time and description."""
    names = {row["name"] for row in rows}
    stack, left = [(0, row) for row in reversed(rows) if row["parent"] not in names], list(rows)
    while left:
        # A manual edit can make a cycle, which no root leads to.
        depth, row = stack.pop() if stack else (0, left[0])
        left.remove(row)
        yield f"{' ' * depth + '`-> ' + row['name']:<31} {row['time']:<23} {row['description'] or 'no-description'}"
        stack += [(depth + 1, child) for child in reversed(left) if child["parent"] == row["name"]]


@click.command()
@guest_argument
@click.argument("name")
@click.option("--start", is_flag=True, help="Start the guest afterwards. Implied by a snapshot with RAM.")
@_yes_option
@dry_run_option
@wait_option
@output_option
@click.pass_obj
def rollback(session: Session, vmid: int, name: str, start: bool, yes: bool, wait: bool, output: str) -> None:
    """Stop a guest and return it to a snapshot."""
    if not yes and not session.is_dry_run:
        click.confirm(f"Discard the current state of guest {vmid} and return to '{name}'?", abort=True)
    finish(session, session.client.snapshots.rollback(vmid, name, start=start), wait=wait, output=output)


@click.command("delete-snapshot")
@guest_argument
@click.argument("name")
@click.option("--force", is_flag=True, help="Remove it from the config even if its data cannot be removed.")
@dry_run_option
@wait_option
@output_option
@click.pass_obj
def delete_snapshot(session: Session, vmid: int, name: str, force: bool, wait: bool, output: str) -> None:
    """Delete one snapshot. Other snapshots and the current state are kept."""
    finish(session, session.client.snapshots.delete(vmid, name, force=force), wait=wait, output=output)


@click.command()
@guest_argument
@click.argument("new_vmid", type=int, default=0)
@click.option("--name", default="", help="VM name or container host name.")
@click.option("--full/--linked", default=None, help="Default: linked for a template, otherwise full.")
@click.option("--snapshot", default="", help="Clone this snapshot instead of the current state.")
@click.option("--storage", default="", shell_complete=live_names.storages, help="Storage for a full clone.")
@click.option("--format", "image_format", default="", help="Disk format for a full clone.")
@click.option("--node", default="", shell_complete=live_names.nodes, help="Target node. Default: the source's node.")
@click.option("--pool", default="", help="Pool to add the clone to.")
@click.option("--description", default="", help="Notes. Default: those of the source.")
@dry_run_option
@wait_option
@output_option
@click.pass_obj
def clone(session: Session, /, wait: bool, output: str, **request: Any) -> None:
    """Clone a guest to NEW_VMID, or to the next free ID.

    \b
    Examples:
      kvorum vm clone 9000 --name web1
      kvorum vm clone 100 101 --snapshot before-upgrade --storage shared --node n2
    """
    finish(session, session.client.guests.clone(**request), wait=wait, output=output)


@click.command()
@guest_argument
@_yes_option
@dry_run_option
@wait_option
@output_option
@click.pass_obj
def template(session: Session, vmid: int, yes: bool, wait: bool, output: str) -> None:
    """Convert a stopped guest to a template, which can be cloned but not started."""
    if not yes and not session.is_dry_run:
        click.confirm(f"Convert guest {vmid} to a template? It cannot be started again.", abort=True)
    finish(session, session.client.guests.make_template(vmid), wait=wait, output=output)


COMMANDS = (snapshot, snapshots, rollback, delete_snapshot, clone, template)
