"""`kvorum role`: manage roles."""

from collections.abc import Sequence

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli.output import output_option
from kvorum.cli.session import Session, dry_run_option
from kvorum.errors import NotFound


@click.group(cls=SynonymGroup)
def role() -> None:
    """Manage roles (named sets of privileges).

    There are 17 built-in roles. 'kvorum role show Administrator' lists all privileges.

    \b
    Examples:
      kvorum role list
      kvorum role create Starter VM.Audit VM.PowerMgmt
      kvorum acl grant /vms/100 alice@pve Starter
    """


@role.command("list")
@output_option
@click.pass_obj
def list_roles(session: Session, output: str) -> None:
    """List roles and their privilege counts.

    \b
    Example:
      kvorum role list -o json
    """
    found = session.client.access.roles()
    rows = ({"role": one.role, "built in": one.built_in, "privileges": len(one.privileges)} for one in found)
    print_result(output, found, rows=rows, columns=("role", "built in", "privileges"))


@role.command()
@click.argument("name", shell_complete=live_names.roles)
@output_option
@click.pass_obj
def show(session: Session, name: str, output: str) -> None:
    """List a role's privileges, one per line.

    \b
    Example:
      kvorum role show PVEVMUser
    """
    found = next((one for one in session.client.access.roles() if one.role == name), None)
    if found is None:
        raise NotFound(f"role '{name}' does not exist", remedy="see 'kvorum role list'")
    print_result(output, found, lines=found.privileges)


@role.command()
@click.argument("name")
@click.argument("privileges", nargs=-1, required=True)
@dry_run_option
@click.pass_obj
def create(session: Session, name: str, privileges: Sequence[str]) -> None:
    """Create a role with the given privileges.

    \b
    Example:
      kvorum role create Starter VM.Audit VM.PowerMgmt
    """
    session.client.access.create_role(name, privileges)
    click.echo(f"created role {name}")


@role.command("set")
@click.argument("name", shell_complete=live_names.roles)
@click.argument("privileges", nargs=-1, required=True)
@click.option("--add", is_flag=True, help="Add to the current privileges instead of replacing them.")
@dry_run_option
@click.pass_obj
def set_role(session: Session, name: str, privileges: Sequence[str], add: bool) -> None:
    """Change a role's privileges, with immediate effect.

    \b
    Example:
      kvorum role set Starter VM.Console --add
    """
    session.client.access.update_role(name, privileges, add=add)
    click.echo(f"updated role {name}")


@role.command()
@click.argument("name", shell_complete=live_names.roles)
@dry_run_option
@click.pass_obj
def delete(session: Session, name: str) -> None:
    """Delete a role that no ACL entry uses.

    \b
    Example:
      kvorum role delete Starter
    """
    session.client.access.delete_role(name)
    click.echo(f"deleted role {name}")
