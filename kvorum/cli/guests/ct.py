"""`kvorum ct`: containers."""

from typing import IO

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli._text_files import TextFile
from kvorum.cli.access.user import read_password
from kvorum.cli.arguments import parse_settings, wait_option
from kvorum.cli.guests import ct_exec
from kvorum.cli.guests.common import check_kind
from kvorum.cli.guests.disk_verbs import add_disk_verbs
from kvorum.cli.guests.guest_verbs import add_verbs
from kvorum.cli.output import output_option, short
from kvorum.cli.progress import finish
from kvorum.cli.session import Session, dry_run_option
from kvorum.cli.terminal import connect, console_options
from kvorum.errors import Refused
from kvorum.ids import parse_vmid


@click.group(cls=SynonymGroup)
def ct() -> None:
    """Create and manage containers."""


add_verbs(ct)
add_disk_verbs(ct)
for _command in (ct_exec.execute, ct_exec.push, ct_exec.pull):
    ct.add_command(_command)


@ct.command()
@click.argument("template")
@click.argument("settings", nargs=-1, metavar="[KEY=VALUE]...")
@click.option("--id", "vmid", type=int, default=0, help="Guest ID. Default: the lowest free ID.")
@click.option("--node", default="", shell_complete=live_names.nodes, help="Target node. Default: the connected node.")
@click.option("--pool", default="", help="Pool to add the guest to.")
@click.option("--start", is_flag=True, help="Start the container after creating it.")
@click.option("--password", is_flag=True, help="Prompt for root's password.")
@click.option("--password-file", type=TextFile(), help="Read root's password from a file, or from stdin with '-'.")
@click.option(
    "--ssh-public-keys", type=click.File(errors="replace"), help="File with SSH keys that may log in as root."
)
@dry_run_option
@wait_option
@output_option
@click.pass_obj
def create(
    session: Session,
    template: str,
    settings: tuple[str, ...],
    vmid: int,
    node: str,
    pool: str,
    start: bool,
    password: bool,
    password_file: IO[str] | None,
    ssh_public_keys: IO[str] | None,
    wait: bool,
    output: str,
) -> None:
    """Create a container from TEMPLATE.

    KEY=VALUE settings use the same keys as the container's config file.

    \b
    Example:
      kvorum ct create local:vztmpl/debian-12.tar.zst hostname=web rootfs=local:8 unprivileged=1 --password --start
    """
    from kvorum.v1 import guest_pb2 as pb

    upid = session.client.guests.create(
        vmid,
        pb.GUEST_KIND_CONTAINER,
        parse_settings(settings),
        node=node,
        template=template,
        pool=pool,
        start=start,
        password=read_password(password, password_file),
        ssh_public_keys=ssh_public_keys.read() if ssh_public_keys else "",
    )
    finish(session, upid, wait=wait, output=output)


@ct.command()
@click.argument("vmid", type=int)
@console_options
@click.pass_obj
def console(session: Session, vmid: int, read_only: bool) -> None:
    """Open a container's console.

    The 'cmode' setting selects the console type (default: a login terminal). Press Ctrl+] to disconnect.

    \b
    Example:
      kvorum ct console 101
    """
    check_kind(session, parse_vmid(vmid), "ct")
    connect(session, session.client.consoles.open_guest(vmid, read_only=read_only), f"container {vmid}")


@ct.command()
@click.argument("vmid", type=int)
@click.pass_obj
def enter(session: Session, vmid: int) -> None:
    """Open a root shell in a running container, without a login.

    Exit the shell or press Ctrl+] to disconnect.

    \b
    Examples:
      kvorum ct enter 101
      echo 'ip address' | kvorum ct enter 101
    """
    from kvorum.v1 import console_pb2 as pb

    check_kind(session, parse_vmid(vmid), "ct")
    connect(session, session.client.consoles.open_guest(vmid, pb.CONSOLE_KIND_SHELL), f"a shell in container {vmid}")


@ct.command()
@click.argument("vmid", type=int)
@click.pass_obj
def mount(session: Session, vmid: int) -> None:
    """Mount a stopped container's volumes on this node, for repairs.

    The container is locked until 'kvorum ct unmount'.

    \b
    Example:
      kvorum ct mount 101
    """
    client = session.client
    node = client.guests.get(vmid).node
    # A script would go on to edit files in an empty directory.
    if not any(one.local and one.name == node for one in client.cluster.nodes()):
        raise Refused(f"guest {vmid} is on {short(node)}", remedy="run the command there")
    _print_log(session, client.guests.mount(vmid))


@ct.command()
@click.argument("vmid", type=int)
@click.pass_obj
def unmount(session: Session, vmid: int) -> None:
    """Unmount a container's volumes, and remove its lock.

    \b
    Example:
      kvorum ct unmount 101
    """
    _print_log(session, session.client.guests.unmount(vmid))


@ct.command("trim")
@click.argument("vmid", type=int)
@click.option("--ignore-mountpoints", is_flag=True, help="Trim only the root file system.")
@click.pass_obj
def _trim(session: Session, vmid: int, ignore_mountpoints: bool) -> None:
    """Return the free space in a container's volumes to their storages.

    \b
    Example:
      kvorum ct trim 101
    """
    _print_log(session, session.client.guests.trim(vmid, root_only=ignore_mountpoints))


def _print_log(session: Session, upid: str) -> None:
    """Print a task's log on standard output, where scripts look for the mount's path. Raises TaskFailed."""
    for update in session.client.tasks.follow(upid):
        if update.line and not update.text.startswith("TASK "):
            click.echo(update.text)
    session.client.tasks.wait(upid)


@ct.command("update-image")
@click.argument("vmid", type=int)
@click.argument("template", default="")
@click.option("--rollback", is_flag=True, help="Return to the root file system from before the last update.")
@wait_option
@output_option
@click.pass_obj
def _update_image(session: Session, vmid: int, template: str, rollback: bool, wait: bool, output: str) -> None:
    """Replace the root file system with the OCI image TEMPLATE. Mount points are kept, and a running container restarts.

    \b
    Examples:
      kvorum ct update-image 100 local:vztmpl/nginx_1.28.tar
      kvorum ct update-image 100 --rollback
    """
    finish(session, session.client.containers.update_image(vmid, template, rollback=rollback), wait=wait, output=output)
