"""`kvorum vm agent`: queries, files, passwords and file system freezes through a VM's guest agent."""

import sys
from typing import BinaryIO

import rich_click as click

from kvorum.cli import _text_files
from kvorum.cli.output import print_json
from kvorum.cli.session import Session

_FACTS = ("os", "host-name", "network-interfaces", "file-systems", "users", "time", "time-zone", "vcpus", "agent")
# The node's limit. One more byte is read, so that the node refuses a longer file.
_WRITE_MAX = 1 << 20
_vmid = click.argument("vmid", type=int)


@click.group(cls=click.RichGroup)
def agent() -> None:
    """Use a VM's guest agent.

    \b
    Example:
      kvorum vm agent get 100 network-interfaces
    """


@agent.command()
@_vmid
@click.pass_obj
def ping(session: Session, vmid: int) -> None:
    """Check that the guest agent responds."""
    session.client.guest_agent.facts(vmid)


@agent.command()
@_vmid
@click.argument("facts", type=click.Choice(_FACTS))
@click.pass_obj
def get(session: Session, vmid: int, facts: str) -> None:
    """Print information about the guest as JSON.

    \b
    Example:
      kvorum vm agent get 100 os
    """
    from kvorum.v1.guest_agent_pb2 import GuestAgentFacts

    query = GuestAgentFacts.Value(f"GUEST_AGENT_FACTS_{facts.upper().replace('-', '_')}")
    print_json(session.client.guest_agent.facts(vmid, query))


@agent.command()
@_vmid
@click.argument("path")
@click.option("--offset", type=click.IntRange(0, 2**62), default=0, help="First byte to read.")
@click.pass_obj
def read(session: Session, vmid: int, path: str, offset: int) -> None:
    """Copy a file in the guest to standard output.

    \b
    Example:
      kvorum vm agent read 100 /etc/os-release
    """
    while True:
        part = session.client.guest_agent.read_file(vmid, path, offset=offset)
        sys.stdout.buffer.write(part.content)
        offset += len(part.content)
        if not part.truncated:
            return


@agent.command()
@_vmid
@click.argument("path")
@click.argument("source", type=click.File("rb"), default="-")
@click.pass_obj
def write(session: Session, vmid: int, path: str, source: BinaryIO) -> None:
    """Replace the guest's file PATH with SOURCE or standard input, up to 1 MiB.

    \b
    Example:
      kvorum vm agent write 100 /etc/motd motd.txt
    """
    session.client.guest_agent.write_file(vmid, path, source.read(_WRITE_MAX + 1))


@agent.command()
@_vmid
@click.argument("user")
@click.option("--crypted", is_flag=True, help="The password is a crypt(3) hash.")
@click.pass_obj
def passwd(session: Session, vmid: int, user: str, crypted: bool) -> None:
    """Set the password of a user in the guest. It is prompted for, or read from standard input.

    \b
    Example:
      kvorum vm agent passwd 100 root
    """
    if sys.stdin.isatty():
        password = click.prompt("New password", hide_input=True, confirmation_prompt=True)
    else:
        password = _text_files.stdin().readline().rstrip("\r\n")
    session.client.guest_agent.set_password(vmid, user, password, crypted=crypted)


def _manage(session: Session, vmid: int, action: str) -> object:
    from kvorum.v1.guest_agent_pb2 import GuestFileSystemAction

    value = GuestFileSystemAction.Value(f"GUEST_FILE_SYSTEM_ACTION_{action}")
    return session.client.guest_agent.manage_file_systems(vmid, value)


@agent.command()
@_vmid
@click.pass_obj
def freeze(session: Session, vmid: int) -> None:
    """Freeze the guest's file systems. Its writes block until 'thaw'."""
    click.echo(f"file systems frozen: {_manage(session, vmid, 'FREEZE')}")


@agent.command()
@_vmid
@click.pass_obj
def thaw(session: Session, vmid: int) -> None:
    """Thaw the guest's file systems."""
    click.echo(f"file systems thawed: {_manage(session, vmid, 'THAW')}")


@agent.command("freeze-status")
@_vmid
@click.pass_obj
def freeze_status(session: Session, vmid: int) -> None:
    """Print 'frozen' or 'thawed'."""
    click.echo("frozen" if session.client.guest_agent.is_frozen(vmid) else "thawed")


@agent.command()
@_vmid
@click.pass_obj
def trim(session: Session, vmid: int) -> None:
    """Discard the unused blocks of the guest's file systems. The disks need 'discard=on'."""
    print_json(_manage(session, vmid, "TRIM"))
