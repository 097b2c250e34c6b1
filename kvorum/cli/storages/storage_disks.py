"""The `kvorum storage` subcommands that inspect and prepare a node's disks and servers."""

from collections.abc import Iterable, Iterator
from typing import Any

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli.arguments import parse_settings, wait_option
from kvorum.cli.output import output_option
from kvorum.cli.progress import finish
from kvorum.cli.session import Session
from kvorum.config.sizes import GIB

node_option = click.option("--node", default="", shell_complete=live_names.nodes, help="Default: the connected node.")


@click.command()
@click.argument("kind", metavar="TYPE", type=click.Choice(["nfs", "cifs", "iscsi", "lvm", "lvmthin", "zfs"]))
@click.argument("server", default="")
@click.option("--username", default="", help="Log in to an SMB server. Prompts for the password.")
@node_option
@output_option
@click.pass_obj
def scan(session: Session, kind: str, server: str, username: str, node: str, output: str) -> None:
    """List exports, shares, targets or pools.

    TYPE is nfs, cifs or iscsi with a SERVER, or lvm, lvmthin or zfs.

    \b
    Example:
      kvorum storage scan nfs nas.example.org
    """
    password = click.prompt("Password", hide_input=True, err=True) if username else ""
    found = session.client.storages.scan(kind, server, node=node, username=username, password=password)
    print_result(
        output, found, rows=({"name": one.name, "detail": one.detail} for one in found), columns=("name", "detail")
    )


@click.command()
@node_option
@output_option
@click.pass_obj
def disks(session: Session, node: str, output: str) -> None:
    """List a node's disks and their SMART health.

    \b
    Example:
      kvorum storage disks --node n2
    """
    found = session.client.storages.disks(node=node)
    columns = ("path", "type", "usage", "health", "model", "serial", "mirror")
    rows = (
        {
            "size gib": one.size_bytes / GIB,
            "wear": f"{one.wear_percent}%" if one.HasField("wear_percent") else "",
            **{name: getattr(one, name) for name in columns},
        }
        for one in found
    )
    print_result(output, found, rows=rows, columns=(*columns, "wear", "size gib"))


@click.command()
@node_option
@output_option
@click.pass_obj
def pools(session: Session, node: str, output: str) -> None:
    """List a node's volume groups and pools.

    \b
    Example:
      kvorum storage pools --node n2
    """
    found = session.client.storages.pools(node=node)
    rows = (
        {
            "name": one.name,
            "type": one.type,
            "on": one.volume_group or ", ".join(device.path for device in one.devices),
            "health": one.health,
            "size gib": one.size_bytes / GIB if one.size_bytes else "",
            "used gib": one.used_bytes / GIB if one.size_bytes else "",
        }
        for one in found
    )
    print_result(output, found, rows=rows, columns=("name", "type", "on", "health", "size gib", "used gib"))


@click.command()
@click.argument("name")
@node_option
@output_option
@click.pass_obj
def zpool(session: Session, name: str, node: str, output: str) -> None:
    """Show the state and devices of a ZFS pool.

    \b
    Example:
      kvorum storage zpool tank --node n2
    """
    found = session.client.storages.zfs_pool(name, node=node)
    headings = ("pool", "state", "status", "action", "scan", "errors")
    print_result(
        output,
        found,
        fields={key: found.fields[key] for key in headings if key in found.fields},
        rows=list(_device_rows(found.devices)),
        columns=("device", "state", "errors", "note"),
    )


def _device_rows(devices: Iterable[Any], depth: int = 0) -> Iterator[dict[str, str]]:
    for one in devices:
        counts = f"read {one.read}, write {one.write}, checksum {one.checksum}"
        errors = counts if one.read or one.write or one.checksum else ""
        yield {"device": "  " * depth + one.name, "state": one.state, "errors": errors, "note": one.message}
        yield from _device_rows(one.children, depth + 1)


@click.command("init-disk")
@click.argument("name")
@click.argument("devices", nargs=-1, required=True)
@click.option(
    "--type", "kind", required=True, type=click.Choice(["lvm", "lvmthin", "zfs", "directory"]), help="What to create."
)
@click.option(
    "--set", "settings", multiple=True, metavar="KEY=VALUE", help="filesystem, raidlevel, ashift or compression."
)
@node_option
@wait_option
@output_option
@click.pass_obj
def init_disk(
    session: Session,
    name: str,
    devices: tuple[str, ...],
    kind: str,
    settings: tuple[str, ...],
    node: str,
    wait: bool,
    output: str,
) -> None:
    """Create a storage on empty disks.

    \b
    Example:
      kvorum storage init-disk fast /dev/nvme1n1 --type lvmthin
    """
    upid = session.client.storages.initialize(name, kind, devices, parse_settings(settings), node=node)
    finish(session, upid, wait=wait, output=output)


@click.command()
@click.argument("name", shell_complete=live_names.storages)
@node_option
@output_option
@click.pass_obj
def orphans(session: Session, name: str, node: str, output: str) -> None:
    """List the guest volumes that no guest refers to.

    \b
    Example:
      kvorum storage orphans local
    """
    found = session.client.storages.orphans(name, node=node)
    print_result(
        output,
        found,
        rows=({"volid": one.volid, "size gib": one.size_bytes / GIB} for one in found),
        columns=("volid", "size gib"),
    )


COMMANDS = (scan, disks, pools, zpool, init_disk, orphans)
