"""`kvorum network`: a node's interfaces, DNS and hosts file."""

import os
import subprocess
import sys
from typing import TextIO

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli.arguments import parse_settings
from kvorum.cli.output import output_option
from kvorum.cli.progress import finish
from kvorum.cli.session import Session
from kvorum.cli.storages.storage_disks import node_option
from kvorum.errors import PermissionDenied

ROLLBACK_S = 60
_STAGED = "staged; see 'kvorum network diff', then run 'kvorum network apply'"
_rollback_option = click.option(
    "--rollback",
    type=click.IntRange(0, 3600),
    help=f"Undo the change after this many seconds unless it is confirmed. Default: {ROLLBACK_S} on a terminal, else 0.",
)


@click.group(cls=SynonymGroup)
def network() -> None:
    """Manage a node's bridges, bonds and VLANs.

    Changes are staged until they are applied, and are rolled back if they disconnect the node.

    \b
    Example:
      kvorum network init
    """


def _apply(session: Session, node: str, rollback: int | None) -> None:
    if rollback is None:
        rollback = ROLLBACK_S if sys.stdin.isatty() else 0
    finish(session, session.client.network.apply(node=node, rollback_seconds=rollback), wait=True, output="table")
    if rollback:
        click.echo(f"It is rolled back in {rollback} s without 'kvorum network confirm{node and f' --node {node}'}'.")
        if sys.stdin.isatty() and click.confirm("Check that you can open a new connection. Confirm now?"):
            session.client.network.confirm(node=node)


@network.command("pin-names")
def _pin_names() -> None:
    """Name this host's NICs by MAC address from the next boot on.

    Run it on the node, as root. NICs with names like enp3s0, which change when a PCIe card is added, become nic0, nic1
    and so on, also in /etc/network/interfaces. Reboot afterwards.
    """
    if os.geteuid() != 0:
        raise PermissionDenied("pinning names requires root", remedy="use sudo")
    # The command line cannot import the agent. -P keeps the working directory off the module path.
    sys.exit(subprocess.run([sys.executable, "-P", "-m", "agent.network.pin"], check=False).returncode)


@network.command("list")
@node_option
@output_option
@click.pass_obj
def list_interfaces(session: Session, node: str, output: str) -> None:
    """List interfaces, including staged changes.

    \b
    Example:
      kvorum network list --node n2
    """
    found = session.client.network.get(node=node)
    rows = (
        {
            "name": one.name,
            "active": one.active,
            "ports": one.settings.get("bridge_ports") or one.settings.get("slaves") or one.details.get("ovs_ports"),
            "note": one.locked,
            **one.settings,
        }
        for one in found.interfaces
    )
    notes = [f"warning: {message}" for message in found.messages]
    if found.diff:
        notes.append("changes await confirmation" if found.phase == "unconfirmed" else f"changes are {_STAGED}")
    print_result(
        output,
        found,
        rows=rows,
        columns=("name", "type", "active", "method", "cidr", "gateway", "cidr6", "ports", "note"),
        notes=notes,
    )


@network.command()
@click.argument("nic", default="")
@click.option("--bridge", default="vmbr0", show_default=True, help="Name of the new bridge.")
@_rollback_option
@node_option
@click.pass_obj
def init(session: Session, nic: str, bridge: str, rollback: int | None, node: str) -> None:
    """Move a NIC's addresses to a new bridge for guests.

    The default NIC is that of the default route. This also applies all staged changes.

    \b
    Example:
      kvorum network init eno1
    """
    session.client.network.bridge(nic, bridge, node=node)
    _apply(session, node, rollback)


@network.command()
@click.argument("name")
@click.argument("settings", nargs=-1, metavar="KEY=VALUE...")
@node_option
@click.pass_obj
def create(session: Session, name: str, settings: tuple[str, ...], node: str) -> None:
    """Stage a new bridge, bond or VLAN.

    \b
    Examples:
      kvorum network create bond0 slaves=eno2,eno3 bond_mode=active-backup
      kvorum network create vmbr1 bridge_ports=bond0 bridge_vlan_aware=1
      kvorum network create vmbr1.10 cidr=192.0.2.11/24
    """
    session.client.network.create(name, {"autostart": "1", **parse_settings(settings)}, node=node)
    click.echo(_STAGED)


@network.command("set")
@click.argument("name")
@click.argument("settings", nargs=-1, metavar="KEY=VALUE...")
@node_option
@click.pass_obj
def update(session: Session, name: str, settings: tuple[str, ...], node: str) -> None:
    """Stage changed settings. An empty value removes one.

    \b
    Example:
      kvorum network set vmbr0 bridge_vlan_aware=1 mtu=
    """
    session.client.network.update(name, parse_settings(settings), node=node)
    click.echo(_STAGED)


@network.command()
@click.argument("name")
@node_option
@click.pass_obj
def delete(session: Session, name: str, node: str) -> None:
    """Stage the removal of an interface.

    \b
    Example:
      kvorum network delete vmbr1
    """
    session.client.network.delete(name, node=node)
    click.echo(_STAGED)


@network.command()
@node_option
@click.pass_obj
def diff(session: Session, node: str) -> None:
    """Show the staged changes.

    \b
    Example:
      kvorum network diff
    """
    click.echo(session.client.network.get(node=node).diff, nl=False)


@network.command()
@_rollback_option
@node_option
@click.pass_obj
def apply(session: Session, rollback: int | None, node: str) -> None:
    """Apply the staged changes.

    \b
    Example:
      kvorum network apply --rollback 120
    """
    _apply(session, node, rollback)


@network.command()
@node_option
@click.pass_obj
def confirm(session: Session, node: str) -> None:
    """Keep the change that was just applied.

    \b
    Example:
      kvorum network confirm
    """
    session.client.network.confirm(node=node)
    click.echo("confirmed")


@network.command()
@node_option
@click.pass_obj
def revert(session: Session, node: str) -> None:
    """Discard staged or unconfirmed changes.

    \b
    Example:
      kvorum network revert
    """
    session.client.network.revert(node=node)
    click.echo("reverted")


@network.command()
@click.argument("servers", nargs=-1, required=True)
@click.option("--search", default="", help="Search domains, separated by spaces. Default: none.")
@node_option
@click.pass_obj
def dns(session: Session, servers: tuple[str, ...], search: str, node: str) -> None:
    """Replace the name servers and search domains.

    \b
    Example:
      kvorum network dns 192.0.2.53 --search example.org
    """
    session.client.network.set_dns(servers, search, node=node)


@network.command()
@click.argument("file", type=click.File(errors="replace"), required=False)
@node_option
@click.pass_obj
def hosts(session: Session, file: TextIO | None, node: str) -> None:
    """Print the hosts file, or replace it with FILE.

    \b
    Example:
      kvorum network hosts --node n2
    """
    if file is None:
        click.echo(session.client.network.hosts(node=node).data, nl=False)
    else:
        session.client.network.set_hosts(file.read(), node=node)
