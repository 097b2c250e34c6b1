"""`kvorum pool`: manage resource pools."""

from collections.abc import Sequence
from contextlib import suppress

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli._references import naming_users
from kvorum.cli.access.user import split
from kvorum.cli.arguments import parse_settings
from kvorum.cli.output import output_option
from kvorum.cli.session import Session, dry_run_option
from kvorum.config.quotas import RESOURCES
from kvorum.errors import KvorumError, NotFound


@click.group()
def pool() -> None:
    """Manage resource pools.

    A pool groups guests and storages so that you can grant roles on all of them at /pool/NAME.

    \b
    Examples:
      kvorum pool create web
      kvorum pool add web 100 101 --storage local
      kvorum acl grant /pool/web @web PVEVMAdmin
      kvorum pool quota web guests=10 memory=64G
    """


@pool.command("list")
@output_option
@click.pass_obj
def list_pools(session: Session, output: str) -> None:
    """List the pools that you have access to, with their members.

    \b
    Example:
      kvorum pool list
    """
    found = session.client.access.pools()
    rows = (
        {
            "pool": one.pool,
            "guests": ",".join(map(str, one.vmids)),
            "storages": ",".join(one.storages),
            "comment": one.comment,
        }
        for one in found
    )
    print_result(output, found, rows=rows, columns=("pool", "guests", "storages", "comment"))


@pool.command()
@click.argument("name")
@click.option("--comment", default="", help="Free-text comment.")
@dry_run_option
@click.pass_obj
def create(session: Session, name: str, comment: str) -> None:
    """Create a pool. Use PARENT/NAME for a nested pool.

    \b
    Example:
      kvorum pool create web --comment "the shop"
    """
    session.client.access.create_pool(name, comment=comment)
    click.echo(f"created pool {name}")


@pool.command("set")
@click.argument("name", shell_complete=live_names.pools)
@click.option("--comment", required=True, help="Free-text comment.")
@dry_run_option
@click.pass_obj
def set_pool(session: Session, name: str, comment: str) -> None:
    """Change a pool's comment.

    \b
    Example:
      kvorum pool set web --comment "the shop, old"
    """
    session.client.access.update_pool(name, comment=comment)
    click.echo(f"updated pool {name}")


@pool.command()
@click.argument("name", shell_complete=live_names.pools)
@click.argument("limits", nargs=-1, required=True, metavar="RESOURCE=LIMIT...")
@dry_run_option
@click.pass_obj
def quota(session: Session, name: str, limits: tuple[str, ...]) -> None:
    """Limit a pool's guests, vcpus, memory or disk.

    Without a suffix, memory is in MiB and disk in GiB. An empty value removes a limit.

    \b
    Examples:
      kvorum pool quota web guests=10 vcpus=24 memory=64G disk=1T
      kvorum pool quota web disk=
    """
    given = parse_settings(limits)
    removed = [key for key, value in given.items() if not value]
    session.client.quotas.update(name, {key: value for key, value in given.items() if value}, delete=removed)
    click.echo(f"updated the quota of pool {name}")


@pool.command()
@click.argument("name", default="", shell_complete=live_names.pools)
@output_option
@click.pass_obj
def usage(session: Session, name: str, output: str) -> None:
    """Show the usage and limits of a pool, or of all pools that have a quota.

    \b
    Example:
      kvorum pool usage web
    """
    found = session.client.quotas.list(name)
    rows = (
        {
            "pool": one.pool,
            "resource": key,
            "used": resource.display(one.used[key]),
            "limit": resource.display(one.limits[key]) if key in one.limits else "unlimited",
        }
        for one in found
        for key, resource in RESOURCES.items()
    )
    notes = (f"warning: {quota.pool}: {warning}" for quota in found for warning in quota.warnings)
    print_result(output, found, rows=rows, columns=("pool", "resource", "used", "limit"), notes=notes)


@pool.command()
@click.argument("name", shell_complete=live_names.pools)
@click.argument("vmids", nargs=-1, type=int)
@click.option("--storage", default="", metavar="NAME,...", help="Storages to add.")
@click.option("--move", is_flag=True, help="Allow moving guests from another pool.")
@dry_run_option
@click.pass_obj
def add(session: Session, name: str, vmids: Sequence[int], storage: str, move: bool) -> None:
    """Add guests and storages to a pool.

    A guest can belong to only one pool.

    \b
    Example:
      kvorum pool add web 100 101
    """
    session.client.access.update_pool(name, vmids=vmids, storages=split(storage), allow_move=move)
    for vmid in vmids:
        with suppress(KvorumError):
            try:
                session.client.guests.get(vmid)
            except NotFound:
                click.echo(
                    f"warning: there is no guest {vmid}; the next guest with this ID will be in the pool", err=True
                )
    click.echo(f"updated pool {name}")


@pool.command()
@click.argument("name", shell_complete=live_names.pools)
@click.argument("vmids", nargs=-1, type=int)
@click.option("--storage", default="", metavar="NAME,...", help="Storages to remove.")
@dry_run_option
@click.pass_obj
def remove(session: Session, name: str, vmids: Sequence[int], storage: str) -> None:
    """Remove guests and storages from a pool without deleting them.

    \b
    Example:
      kvorum pool remove web 101
    """
    session.client.access.update_pool(name, vmids=vmids, storages=split(storage), delete=True)
    click.echo(f"updated pool {name}")


@pool.command()
@click.argument("name", shell_complete=live_names.pools)
@dry_run_option
@click.pass_obj
def delete(session: Session, name: str) -> None:
    """Delete an empty pool.

    \b
    Example:
      kvorum pool delete web
    """
    with naming_users(session, "pool", name):
        session.client.access.delete_pool(name)
    click.echo(f"deleted pool {name}")
