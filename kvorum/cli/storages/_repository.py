"""`kvorum storage change-password` and `recovery-sheet`."""

from typing import TextIO

import rich_click as click

from kvorum._internal.recovery_sheet import recovery_sheet
from kvorum.cli import live_names
from kvorum.cli._text_files import TextFile
from kvorum.cli.arguments import wait_option
from kvorum.cli.output import output_option
from kvorum.cli.progress import finish
from kvorum.cli.session import Session

_name = click.argument("name", shell_complete=live_names.storages)


@click.command("change-password")
@_name
@click.option("--password-file", type=TextFile(), help="Read the new password from this file, or stdin with '-'.")
@click.option("--node", default="", shell_complete=live_names.nodes, help="A node that has the storage.")
@wait_option
@output_option
@click.pass_obj
def change_password(
    session: Session, name: str, password_file: TextIO | None, node: str, wait: bool, output: str
) -> None:
    """Change the password of a restic repository. The old one stops working.

    \b
    Example:
      kvorum storage change-password vault
    """
    if password_file:
        password = password_file.read()
    else:
        password = click.prompt("New password", hide_input=True, confirmation_prompt=True, err=True)
    finish(session, session.client.backups.change_password(name, password, node=node), wait=wait, output=output)
    click.echo("keep a copy of the new password outside the cluster", err=True)


@click.command("recovery-sheet")
@_name
@click.pass_obj
def show_recovery_sheet(session: Session, name: str) -> None:
    """Print how to read a storage's backups without this cluster.

    \b
    Example:
      kvorum storage recovery-sheet vault > vault.txt
    """
    found = session.client.storages.get(name)
    click.echo(recovery_sheet(name, found.type, found.options), nl=False)
