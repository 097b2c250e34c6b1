"""`kvorum sdn`: cluster-wide guest networks."""

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli.arguments import parse_settings, wait_option
from kvorum.cli.output import output_option
from kvorum.cli.progress import finish
from kvorum.cli.session import Session

_PENDING = "pending until 'kvorum sdn apply'"


@click.group(cls=SynonymGroup)
def sdn() -> None:
    """Manage cluster-wide guest networks.

    NAME is ZONE, ZONE/VNET or ZONE/VNET/CIDR. Guests use a vnet as their bridge.
    A routed network between nodes is fabric:FABRIC, and each node in it fabric:FABRIC/NODE.

    \b
    Example:
      kvorum sdn list
    """


@sdn.command("list")
@output_option
@click.pass_obj
def list_objects(session: Session, output: str) -> None:
    """List zones, vnets, subnets and fabrics.

    \b
    Example:
      kvorum sdn list
    """
    found = session.client.sdn.list()
    rows = (
        {
            "name": one.name,
            "state": one.state or "applied",
            "settings": " ".join(map("=".join, sorted(one.settings.items()))),
        }
        for one in (*found.objects, *found.fabrics)
    )
    notes = (f"warning: {problem}" for problem in found.problems)
    print_result(output, found, rows=rows, columns=("name", "state", "settings"), notes=notes)


@sdn.command()
@click.argument("name")
@click.argument("settings", nargs=-1, metavar="KEY=VALUE...")
@click.pass_obj
def create(session: Session, name: str, settings: tuple[str, ...]) -> None:
    """Add a zone, vnet, subnet or fabric, or a node of a fabric.

    \b
    Examples:
      kvorum sdn create nat type=simple dhcp=dnsmasq
      kvorum sdn create nat/web
      kvorum sdn create nat/web/10.10.0.0/24 gateway=10.10.0.1 snat=1
      kvorum sdn create fabric:mesh protocol=openfabric ip_prefix=10.15.0.0/24
      kvorum sdn create fabric:mesh/n1 ip=10.15.0.1 'interfaces=nic1 nic2'
    """
    session.client.sdn.create(name, parse_settings(settings))
    click.echo(_PENDING)


@sdn.command("set")
@click.argument("name")
@click.argument("settings", nargs=-1, metavar="KEY=VALUE...")
@click.pass_obj
def update(session: Session, name: str, settings: tuple[str, ...]) -> None:
    """Change settings. An empty value removes one.

    \b
    Example:
      kvorum sdn set nat/web/10.10.0.0/24 dhcp-range=10.10.0.50-10.10.0.99
    """
    session.client.sdn.update(name, parse_settings(settings))
    click.echo(_PENDING)


@sdn.command()
@click.argument("name")
@click.pass_obj
def delete(session: Session, name: str) -> None:
    """Remove a subnet or a fabric's node, or an empty vnet, zone or fabric.

    \b
    Example:
      kvorum sdn delete nat/web
    """
    session.client.sdn.delete(name)
    click.echo(_PENDING)


@sdn.command()
@wait_option
@output_option
@click.pass_obj
def apply(session: Session, wait: bool, output: str) -> None:
    """Apply the pending changes on all nodes.

    \b
    Example:
      kvorum sdn apply
    """
    finish(session, session.client.sdn.apply(), wait=wait, output=output)


@sdn.command()
@click.pass_obj
def revert(session: Session) -> None:
    """Discard the pending changes.

    \b
    Example:
      kvorum sdn revert
    """
    session.client.sdn.revert()
    click.echo("reverted")


@sdn.command()
@click.pass_obj
def unlock(session: Session) -> None:
    """Release the SDN lock of a REST client that has failed.

    \b
    Example:
      kvorum sdn unlock
    """
    session.client.sdn.unlock()
    click.echo("unlocked")


@sdn.command()
@output_option
@click.pass_obj
def status(session: Session, output: str) -> None:
    """Show the state of each vnet and fabric on each node.

    \b
    Example:
      kvorum sdn status
    """
    found = session.client.sdn.status()
    rows = [{"node": one.node, "vnet": one.name, "status": one.error or "available"} for one in found.vnets]
    for one in found.fabrics:
        state = f"no route to {', '.join(one.unreachable)}" if one.unreachable else "available"
        rows.append({"node": one.node, "vnet": one.name, "status": one.error or state})
    print_result(output, found, rows=rows, columns=("node", "vnet", "status"))


@sdn.command()
@output_option
@click.pass_obj
def addresses(session: Session, output: str) -> None:
    """List assigned and reserved addresses.

    \b
    Example:
      kvorum sdn addresses
    """
    found = session.client.sdn.addresses()
    rows = ({"vnet": one.name, "ip": one.ip, "mac": one.mac, "guest": one.vmid or None} for one in found.addresses)
    print_result(output, found, rows=rows, columns=("vnet", "ip", "mac", "guest"))


@sdn.command()
@click.argument("name")
@click.argument("ip")
@click.argument("mac", default="")
@click.pass_obj
def reserve(session: Session, name: str, ip: str, mac: str) -> None:
    """Reserve an address, optionally for a MAC address.

    \b
    Example:
      kvorum sdn reserve nat/web 10.10.0.5 BC:24:11:00:00:01
    """
    session.client.sdn.reserve(name, ip, mac)


@sdn.command()
@click.argument("name")
@click.argument("ip")
@click.pass_obj
def release(session: Session, name: str, ip: str) -> None:
    """Free an address.

    \b
    Example:
      kvorum sdn release nat/web 10.10.0.5
    """
    session.client.sdn.release(name, ip)
