"""The `vm` subcommands for suspend to disk, cloud-init and desktop viewers."""

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.cli.arguments import wait_option
from kvorum.cli.guests.agent_verbs import agent
from kvorum.cli.guests.monitor import monitor
from kvorum.cli.output import output_option
from kvorum.cli.progress import finish
from kvorum.cli.session import Session


def add_vm_verbs(group: click.RichGroup) -> None:
    for command in (agent, hibernate, cloudinit, monitor, spice, vnc):
        group.add_command(command)


@click.command()
@click.argument("vmid", type=int)
@click.option(
    "--storage", default="", help="Storage for the memory. Default: vmstatestorage, or that of the first disk."
)
@wait_option
@output_option
@click.pass_obj
def hibernate(session: Session, vmid: int, storage: str, wait: bool, output: str) -> None:
    """Suspend a VM to disk. The next start resumes it.

    \b
    Example:
      kvorum vm hibernate 100
    """
    finish(session, session.client.vms.hibernate(vmid, storage=storage), wait=wait, output=output)


@click.group(cls=click.RichGroup)
def cloudinit() -> None:
    """Show or regenerate cloud-init data.

    \b
    Example:
      kvorum vm cloudinit dump 100 user
    """


@cloudinit.command()
@click.argument("vmid", type=int)
@click.argument("document", type=click.Choice(("user", "network", "meta")), default="user")
@click.pass_obj
def dump(session: Session, vmid: int, document: str) -> None:
    """Print a generated document, with the password masked.

    \b
    Example:
      kvorum vm cloudinit dump 100 network
    """
    click.echo(session.client.vms.cloudinit(vmid, document).rstrip())


@cloudinit.command()
@click.argument("vmid", type=int)
@wait_option
@output_option
@click.pass_obj
def update(session: Session, vmid: int, wait: bool, output: str) -> None:
    """Rewrite the cloud-init drive without restarting the VM.

    \b
    Example:
      kvorum vm cloudinit update 100
    """
    finish(session, session.client.vms.regenerate_cloudinit(vmid), wait=wait, output=output)


@click.command()
@click.argument("vmid", type=int)
@click.option("--proxy", default="", metavar="HOST", help="Connect through this node, at this address of it.")
@click.pass_obj
def spice(session: Session, vmid: int, proxy: str) -> None:
    """Print a .vv file for remote-viewer, valid for 30 seconds.

    \b
    Example:
      kvorum vm spice 100
    """
    settings = session.client.consoles.open_viewer(vmid, "spice", proxy=proxy).settings
    click.echo("\n".join(["[virt-viewer]", *(f"{key}={value}" for key, value in sorted(settings.items()))]))


@click.command()
@click.argument("vmid", type=int)
@output_option
@click.pass_obj
def vnc(session: Session, vmid: int, output: str) -> None:
    """Open an unencrypted port for one VNC viewer, for 30 seconds.

    \b
    Example:
      kvorum vm vnc 100
    """
    settings = session.client.consoles.open_viewer(vmid, "vnc").settings
    fields = {name: settings[name] for name in ("host", "port", "password")}
    print_result(output, fields, fields=fields)
