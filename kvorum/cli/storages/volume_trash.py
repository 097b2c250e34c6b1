"""`kvorum volume trash`: list, recover and purge deleted guests and volumes."""

import time

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli.arguments import wait_option
from kvorum.cli.output import asked_format, output_option
from kvorum.cli.progress import finish
from kvorum.cli.session import Session


@click.group()
def trash() -> None:
    """Recover deleted guests and volumes from storages that have trash-days set.

    \b
    Examples:
      kvorum storage set local trash-days=2
      kvorum volume trash list
      kvorum volume trash recover 1f2e3d4c
    """


@trash.command("list")
@click.argument("storage", default="", shell_complete=live_names.storages)
@click.option("--vmid", type=click.IntRange(0, 999_999_999), default=0, help="Filter by guest ID.")
@output_option
@click.pass_obj
def list_entries(session: Session, storage: str, vmid: int, output: str) -> None:
    """List the trash of all storages, or of STORAGE.

    \b
    Example:
      kvorum volume trash list --vmid 100
    """
    entries = session.client.trash.list(storage=storage, vmid=vmid)
    rows = (
        {
            "entry": one.id,
            "type": one.type,
            "guest": f"{one.vmid} {one.guest_name}".strip(),
            "pool": one.pool,
            "node": one.node,
            "deleted": _time(one.delete_time.seconds),
            "expires": _time(min(volume.expire_time.seconds for volume in one.volumes)),
            "volumes": ", ".join(volume.volid for volume in one.volumes),
        }
        for one in entries
    )
    # An entry also has its guest's ID, which `recover` and `purge` do not take.
    result = [{"id": one.id} for one in entries] if asked_format() == "name" else entries
    print_result(
        output, result, rows=rows, columns=("entry", "type", "guest", "pool", "node", "deleted", "expires", "volumes")
    )


@trash.command()
@click.argument("entry")
@click.option("--vmid", type=click.IntRange(0, 999_999_999), default=0, help="Guest ID. Default: the one that it had.")
@click.option("--node", default="", shell_complete=live_names.nodes, help="Another node, if all volumes are shared.")
@click.option("--pool", default="", shell_complete=live_names.pools, help="Add the recreated guest to this pool.")
@wait_option
@output_option
@click.pass_obj
def recover(session: Session, entry: str, vmid: int, node: str, pool: str, wait: bool, output: str) -> None:
    """Recreate a deleted guest, or give a deleted volume to a guest as an unused disk.

    \b
    Example:
      kvorum volume trash recover 1f2e3d4c --vmid 120
    """
    finish(session, session.client.trash.recover(entry, vmid=vmid, node=node, pool=pool), wait=wait, output=output)


@trash.command()
@click.argument("entry")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@wait_option
@output_option
@click.pass_obj
def purge(session: Session, entry: str, yes: bool, wait: bool, output: str) -> None:
    """Delete the volumes of ENTRY permanently.

    \b
    Example:
      kvorum volume trash purge 1f2e3d4c
    """
    if not yes:
        click.confirm(f"Delete the data of trash entry {entry} permanently?", abort=True)
    finish(session, session.client.trash.purge(entry), wait=wait, output=output)


def _time(seconds: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M", time.localtime(seconds))
