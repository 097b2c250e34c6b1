"""`kvorum node`: manage cluster nodes."""

import time

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli.nodes.cluster import NODE_COLUMNS, node_row
from kvorum.cli.nodes.drain import drain
from kvorum.cli.nodes.journal import journal
from kvorum.cli.nodes.options import NODE_COMMANDS
from kvorum.cli.nodes.packages import PACKAGE_COMMANDS
from kvorum.cli.nodes.services import service
from kvorum.cli.output import local_time, output_option, short
from kvorum.cli.progress import finish
from kvorum.cli.session import Session
from kvorum.cli.terminal import connect, console_options
from kvorum.errors import PASSING, NotFound

_BOOT_RETRY_S = 2.0
_guests_option = click.option(
    "--guest", "vmids", type=int, multiple=True, metavar="ID", help="Only consider this guest (repeatable)."
)


@click.group()
def node() -> None:
    """Manage cluster nodes."""


for _command in (drain, *NODE_COMMANDS, *PACKAGE_COMMANDS, service, journal):
    node.add_command(_command)


@node.command("list")
@output_option
@click.pass_obj
def list_nodes(session: Session, output: str) -> None:
    """List nodes; * marks the connected node."""
    nodes = session.client.cluster.nodes()
    print_result(output, nodes, rows=(node_row(member) for member in nodes), columns=NODE_COLUMNS)


@node.command()
@click.argument("name", shell_complete=live_names.nodes)
@output_option
@click.pass_obj
def show(session: Session, name: str, output: str) -> None:
    """Show a node and its guests.

    \b
    Example:
      kvorum node show n1
    """
    for member in session.client.cluster.nodes():
        if short(member.name) == name:
            break
    else:
        raise NotFound(f"node {name} does not exist", remedy="see 'kvorum node list'")
    guests = session.client.guests.list(node=name).guests
    row = node_row(member)
    print_result(
        output,
        [member, list(guests)],
        fields={
            **row,
            "joined": local_time(member.join_time),
            "guests": ", ".join(str(guest.vmid) for guest in guests),
        },
    )


@node.command()
@click.argument("name", default="", shell_complete=live_names.nodes)
@output_option
@click.pass_obj
def facts(session: Session, name: str, output: str) -> None:
    """Show a node's version, kernel, processors and boot mode. NAME defaults to the connected node."""
    found = session.client.nodes.facts(name)
    cpu = found.cpu
    print_result(
        output,
        found,
        fields={
            "version": found.version,
            "kernel": f"{found.kernel.release} ({found.kernel.machine})",
            "cpu": cpu.model,
            "sockets": cpu.sockets,
            "cores": cpu.cores,
            "threads": cpu.threads,
            "boot": "EFI with Secure Boot" if found.secure_boot else "EFI" if found.efi else "BIOS",
        },
    )


@node.command("time")
@click.argument("name", default="", shell_complete=live_names.nodes)
@click.option("--zone", help="Set the time zone, such as Europe/Vienna.")
@output_option
@click.pass_obj
def show_time(session: Session, name: str, zone: str | None, output: str) -> None:
    """Show a node's time, or set its time zone. NAME defaults to the connected node.

    \b
    Example:
      kvorum node time n2 --zone Europe/Vienna
    """
    if zone is not None:
        session.client.nodes.set_time_zone(name, zone)
    found = session.client.nodes.time(name)
    local = time.strftime("%F %T", time.gmtime(found.time + found.utc_offset_seconds))
    is_synchronized = found.synchronized if found.HasField("synchronized") else None
    print_result(
        output,
        found,
        fields={"time": local, "zone": found.timezone, "synchronized": is_synchronized, "service": found.time_service},
    )


@node.command()
@click.argument("old", shell_complete=live_names.nodes)
@click.argument("new")
@click.pass_obj
def rename(session: Session, old: str, new: str) -> None:
    """Rename a node. Its guests keep running.

    Fails if the node has HA-managed guests. Past tasks keep the old name.

    \b
    Example:
      kvorum node rename n3 rack2
    """
    session.client.cluster.rename_node(old, new)
    click.echo(f"renamed {old} to {new}")


@node.command("set-address")
@click.argument("name", shell_complete=live_names.nodes)
@click.argument("address")
@click.pass_obj
def set_address(session: Session, name: str, address: str) -> None:
    """Change a node's cluster IP address.

    ADDRESS must already be configured on the host, and the other nodes must reach it. The change is rolled back if
    the node loses its quorum.

    \b
    Example:
      kvorum node set-address n3 192.168.1.33
    """
    session.client.cluster.set_node_address(name, address)
    click.echo(f"switching {name} to {address}")


@node.command()
@click.argument("name")
@console_options
@click.pass_obj
def shell(session: Session, name: str, read_only: bool) -> None:
    """Open a login shell on any node.

    root@pam needs no password. Press Ctrl+] to disconnect.

    \b
    Example:
      kvorum node shell n2
    """
    connect(session, session.client.consoles.open_node(name, read_only=read_only), f"node {name}")


@node.command()
@click.argument("name")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@click.pass_obj
def reboot(session: Session, name: str, yes: bool) -> None:
    """Reboot a node.

    The 'shutdown_policy' setting controls what happens to its HA guests.
    """
    if not yes:
        click.confirm(f"Reboot node {name}?", abort=True)
    session.client.nodes.shutdown(name, reboot=True)
    click.echo(f"rebooting {name}")


@node.command()
@click.argument("name")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@click.pass_obj
def shutdown(session: Session, name: str, yes: bool) -> None:
    """Power off a node.

    The 'shutdown_policy' setting controls what happens to its HA guests.
    """
    if not yes:
        click.confirm(f"Power off node {name}?", abort=True)
    session.client.nodes.shutdown(name)
    click.echo(f"shutting down {name}")


@node.command()
@click.argument("name", default="", shell_complete=live_names.nodes)
@_guests_option
@click.option("--force", is_flag=True, help="Also start guests without 'onboot'.")
@click.option(
    "--boot", is_flag=True, help="Wait for the agent, the address, quorum and storage. Used when the host boots."
)
@output_option
@click.pass_obj
def startall(session: Session, name: str, vmids: tuple[int, ...], force: bool, boot: bool, output: str) -> None:
    """Start a node's 'onboot' guests in 'startup' order.

    NAME defaults to the connected node. Templates and HA guests are skipped.
    """
    reported = ""
    while True:
        try:
            if upid := session.client.nodes.start_all(name, vmids=vmids, force=force, boot=boot):
                finish(session, upid, wait=True, output=output)
            return
        except PASSING as error:
            if not boot:
                raise
            if error.message != reported:
                click.echo(f"waiting: {error.message}", err=True)
                reported = error.message
        time.sleep(_BOOT_RETRY_S)


@node.command()
@click.argument("name", default="", shell_complete=live_names.nodes)
@_guests_option
@click.option("--timeout", "timeout_s", type=click.IntRange(0, 7200), metavar="SECONDS",
              help="Shutdown timeout for guests without a 'down' value. Default: 180.")  # fmt: skip
@click.option("--force-stop/--no-force-stop", default=True, help="Stop guests that exceed the timeout (default).")
@click.option("--shutdown", "is_shutdown", is_flag=True,
              help="Cancel the guests' tasks and ignore their locks. Used when the host shuts down.")  # fmt: skip
@output_option
@click.pass_obj
def stopall(
    session: Session,
    name: str,
    vmids: tuple[int, ...],
    timeout_s: int | None,
    force_stop: bool,
    is_shutdown: bool,
    output: str,
) -> None:
    """Shut down a node's guests in reverse 'startup' order.

    NAME defaults to the connected node. HA guests are skipped. Works without quorum.
    """
    nodes = session.client.nodes
    if upid := nodes.stop_all(name, vmids=vmids, timeout_s=timeout_s, force_stop=force_stop, shutdown=is_shutdown):
        finish(session, upid, wait=True, output=output)
