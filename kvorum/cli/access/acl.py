"""`kvorum acl`: manage and explain permissions."""

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli.access.user import split
from kvorum.cli.output import output_option
from kvorum.cli.session import Session, dry_run_option
from kvorum.errors import PermissionDenied


@click.group()
def acl() -> None:
    """Grant roles to users, groups and API tokens.

    Roles are granted on paths such as /, /vms/100, /nodes/n1, /storage/local, /pool/web, /access/groups/ops and
    /sdn/zones/localnetwork/vmbr0.

    Subpaths inherit a grant unless they have their own. On the same path, a user entry overrides group entries.
    NoAccess overrides all other roles.

    \b
    Examples:
      kvorum acl grant /vms/100 alice@pve PVEVMUser
      kvorum acl grant / @ops PVEAdmin
      kvorum acl explain alice@pve /vms/100
    """


@acl.command("list")
@click.argument("path", default="")
@output_option
@click.pass_obj
def list_acl(session: Session, path: str, output: str) -> None:
    """List all ACL entries, or those on PATH.

    Problems in user.cfg are printed to standard error.

    \b
    Example:
      kvorum acl list /vms/100
    """
    found = session.client.access.acl(path)
    rows = (
        {"path": one.path, "who": one.subject, "role": one.role, "propagate": one.propagate} for one in found.entries
    )
    notes = (f"user.cfg, {problem}" for problem in found.problems)
    print_result(output, found, rows=rows, columns=("path", "who", "role", "propagate"), notes=notes)


@acl.command()
@click.argument("path")
@click.argument("who", shell_complete=live_names.subjects)
@click.argument("roles", metavar="ROLE,...", shell_complete=live_names.roles)
@click.option("--propagate/--no-propagate", default=True, show_default=True, help="Also apply the roles to subpaths.")
@dry_run_option
@click.pass_obj
def grant(session: Session, path: str, who: str, roles: str, propagate: bool) -> None:
    """Grant roles on PATH to WHO.

    WHO is a comma-separated list of users (alice@pve), API tokens (alice@pve!token) and groups (@group).

    \b
    Examples:
      kvorum acl grant /pool/web @web,alice@pve PVEVMAdmin
      kvorum acl grant /vms/100 alice@pve NoAccess
    """
    session.client.access.grant(path, split(who), split(roles), propagate=propagate)
    click.echo(f"granted {roles} on {path} to {who}")


@acl.command()
@click.argument("path")
@click.argument("who", shell_complete=live_names.subjects)
@click.argument("roles", metavar="ROLE,...", shell_complete=live_names.roles)
@dry_run_option
@click.pass_obj
def revoke(session: Session, path: str, who: str, roles: str) -> None:
    """Revoke roles on PATH from WHO, with immediate effect.

    \b
    Example:
      kvorum acl revoke /vms/100 alice@pve PVEVMUser
    """
    session.client.access.revoke(path, split(who), split(roles))
    click.echo(f"revoked {roles} on {path} from {who}")


@acl.command()
@click.argument("user", shell_complete=live_names.users)
@click.argument("path")
@click.option("--privilege", default="", help="Exit with code 6 if the user lacks this privilege.")
@output_option
@click.pass_obj
def explain(session: Session, user: str, path: str, privilege: str, output: str) -> None:
    """Explain the privileges of a user or API token on PATH.

    \b
    Examples:
      kvorum acl explain alice@pve /vms/100
      kvorum acl explain 'alice@pve!ci' /storage/local --privilege Datastore.AllocateSpace
    """
    found = session.client.access.explain(user, path)
    lines = [*found.steps, f"privileges: {', '.join(sorted(found.privileges.propagated)) or 'none'}"]
    if found.inactive:
        lines.append(f"these privileges are inactive: {found.inactive}")
    print_result(output, found, lines=lines)
    if privilege and (found.inactive or privilege not in found.privileges.propagated):
        raise PermissionDenied(f"{user} lacks {privilege} on {path}")
