"""`kvorum group`: manage user groups."""

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli._references import naming_users
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli.output import output_option
from kvorum.cli.session import Session, dry_run_option


@click.group(cls=SynonymGroup)
def group() -> None:
    """Manage user groups.

    ACLs refer to a group as @GROUP.

    \b
    Examples:
      kvorum group create ops --comment "on call"
      kvorum user set alice@pve --add-groups ops
      kvorum acl grant / @ops PVEAdmin
    """


@group.command("list")
@output_option
@click.pass_obj
def list_groups(session: Session, output: str) -> None:
    """List the groups that you have access to, with their members.

    \b
    Example:
      kvorum group list
    """
    found = session.client.access.groups()
    rows = ({"group": one.group, "members": ",".join(one.members), "comment": one.comment} for one in found)
    print_result(output, found, rows=rows, columns=("group", "members", "comment"))


@group.command()
@click.argument("name")
@click.option("--comment", default="", help="Free-text comment.")
@dry_run_option
@click.pass_obj
def create(session: Session, name: str, comment: str) -> None:
    """Create an empty group.

    \b
    Example:
      kvorum group create ops --comment "on call"
    """
    session.client.access.create_group(name, comment=comment)
    click.echo(f"created group {name}")


@group.command("set")
@click.argument("name", shell_complete=live_names.groups)
@click.option("--comment", required=True, help="Free-text comment.")
@dry_run_option
@click.pass_obj
def set_group(session: Session, name: str, comment: str) -> None:
    """Change a group's comment.

    To change its members, use 'kvorum user set USER --groups'.

    \b
    Example:
      kvorum group set ops --comment "on call at night"
    """
    session.client.access.update_group(name, comment=comment)
    click.echo(f"updated group {name}")


@group.command()
@click.argument("name", shell_complete=live_names.groups)
@dry_run_option
@click.pass_obj
def delete(session: Session, name: str) -> None:
    """Delete a group and its ACL entries. Its users are kept.

    \b
    Example:
      kvorum group delete ops
    """
    with naming_users(session, "group", name):
        session.client.access.delete_group(name)
    click.echo(f"deleted group {name}")
