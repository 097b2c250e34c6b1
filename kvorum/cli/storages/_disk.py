"""`kvorum disk`: a node's physical disks."""

import sys

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.cli.arguments import wait_option
from kvorum.cli.output import output_option
from kvorum.cli.progress import finish
from kvorum.cli.session import Session
from kvorum.cli.storages.storage_disks import disks, node_option
from kvorum.errors import InvalidInput

_confirm_option = click.option("--confirm", default="", metavar="NAME", help="Repeat the name instead of being asked.")


@click.group()
def disk() -> None:
    """Inspect, wipe and replace a node's disks.

    'kvorum storage init-disk' creates a pool, and 'kvorum storage pools' lists them.

    \b
    Example:
      kvorum disk replace /dev/sdc
    """


disk.add_command(disks, "list")


def _require_name(name: str, typed: str, warning: str) -> None:
    if not typed and sys.stdin.isatty():
        typed = click.prompt(f"{warning} Type {name} to continue", err=True)
    if typed.strip() != name:
        raise InvalidInput(f"not confirmed: {name}", field="confirm", remedy=f"add --confirm {name}")


@disk.command()
@click.argument("device")
@node_option
@output_option
@click.pass_obj
def smart(session: Session, device: str, node: str, output: str) -> None:
    """Show a disk's SMART report.

    \b
    Example:
      kvorum disk smart /dev/sda
    """
    found = session.client.storages.smart_report(device, node=node)
    print_result(output, found, lines=found.text.splitlines())


@disk.command()
@click.argument("device")
@_confirm_option
@node_option
@wait_option
@output_option
@click.pass_obj
def wipe(session: Session, device: str, confirm: str, node: str, wait: bool, output: str) -> None:
    """Erase a disk or partition, so that it can be used again.

    Refuses one that the host, a guest or a storage uses. This is not a secure erase.

    \b
    Example:
      kvorum disk wipe /dev/sdb --node n2
    """
    _require_name(device, confirm, f"All data on {device} of {node or 'the connected node'} will be lost.")
    finish(session, session.client.storages.wipe_disk(device, node=node), wait=wait, output=output)


@disk.command()
@click.argument("device")
@click.option("--old", default="", metavar="DEVICE", help="The disk to take out. Default: the one that has failed.")
@click.option("--pool", default="", help="A ZFS pool. Default: the system mirror.")
@_confirm_option
@node_option
@wait_option
@output_option
@click.pass_obj
def replace(
    session: Session, device: str, old: str, pool: str, confirm: str, node: str, wait: bool, output: str
) -> None:
    """Put the empty disk DEVICE into the system mirror or a ZFS pool.

    A system disk is partitioned, rebuilt and made bootable, and the old one is then wiped. With --old, confirm that
    disk's name.

    \b
    Example:
      kvorum disk replace /dev/sdc
      kvorum disk replace /dev/sdf --pool tank --old /dev/sdd
    """
    if old:
        _require_name(old, confirm, f"{old} will no longer hold a copy of the data.")
    finish(
        session, session.client.storages.replace_disk(device, old=old, pool=pool, node=node), wait=wait, output=output
    )


@disk.command("remove-pool")
@click.argument("name")
@click.option(
    "--type", "kind", required=True, type=click.Choice(["lvm", "lvmthin", "zfs", "directory"]), help="What to remove."
)
@click.option("--wipe", "wipes", is_flag=True, help="Also wipe its disks.")
@_confirm_option
@node_option
@wait_option
@output_option
@click.pass_obj
def remove_pool(
    session: Session, name: str, kind: str, wipes: bool, confirm: str, node: str, wait: bool, output: str
) -> None:
    """Destroy a volume group, thin pool, ZFS pool or directory, and remove its storages from the node.

    Write a thin pool as GROUP/POOL. Refuses a pool on which guests have volumes.

    \b
    Example:
      kvorum disk remove-pool tank --type zfs --wipe
    """
    _require_name(name, confirm, f"All data in {name} of {node or 'the connected node'} will be lost.")
    finish(session, session.client.storages.remove_pool(name, kind, wipe=wipes, node=node), wait=wait, output=output)


@disk.command("install-zfs")
@node_option
@wait_option
@output_option
@click.pass_obj
def install_zfs(session: Session, node: str, wait: bool, output: str) -> None:
    """Install ZFS with the kernel's headers, and compile its module.

    With Secure Boot, this asks for a password, which you type once more at the next boot to enrol the module's key.

    \b
    Example:
      kvorum disk install-zfs --node n2
    """
    try:
        upid = session.client.storages.install_zfs(node=node)
    except InvalidInput as error:
        if error.field != "password":
            raise
        click.echo(f"{error.message}: {error.remedy}", err=True)
        password = click.prompt("Password", hide_input=True, confirmation_prompt=True, err=True)
        upid = session.client.storages.install_zfs(password=password, node=node)
    finish(session, upid, wait=wait, output=output)
