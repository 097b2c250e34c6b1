"""`kvorum token`: manage API tokens."""

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli.access.user import moment, parse_moment
from kvorum.cli.output import output_option
from kvorum.cli.session import Session, dry_run_option
from kvorum.errors import InvalidInput


@click.group(cls=SynonymGroup)
def token() -> None:
    """Manage API tokens.

    Programs authenticate with a token, named USER@REALM!NAME, instead of a password. With privilege separation (the
    default), a token has only the privileges granted to both it and its user. Without it, the token has all of the
    user's privileges.

    \b
    Examples:
      kvorum token create 'alice@pve!ci' --expires 2027-01-31
      kvorum acl grant /vms 'alice@pve!ci' PVEVMUser
    """


@token.command("list")
@click.argument("user", default="", shell_complete=live_names.users)
@output_option
@click.pass_obj
def list_tokens(session: Session, user: str, output: str) -> None:
    """List API tokens, without secrets.

    Without USER, list the tokens of all users that you have access to.

    \b
    Example:
      kvorum token list alice@pve
    """
    access = session.client.access
    found = list(access.tokens(user)) if user else [one for owner in access.users() for one in owner.tokens]
    rows = (
        {
            "token": one.token,
            "expires": moment(one.expires),
            "separated": one.privilege_separation,
            "comment": one.comment,
        }
        for one in found
    )
    print_result(output, found, rows=rows, columns=("token", "expires", "separated", "comment"))


@token.command()
@click.argument("name")
@click.option("--expires", default=None, metavar="DATE", help="Expiry date, such as 2027-01-31, or 'never'.")
@click.option(
    "--separate/--no-separate", "separated", default=True, show_default=True, help="Use privilege separation."
)
@click.option("--comment", default=None, help="Free-text comment.")
@output_option
@click.pass_obj
def create(session: Session, name: str, expires: str | None, separated: bool, comment: str | None, output: str) -> None:
    """Create an API token and print its secret.

    NAME is a full token ID, such as alice@pve!ci. The secret is shown only once.

    \b
    Example:
      kvorum token create 'alice@pve!ci' --comment builds
    """
    fields: dict[str, object] = {"privilege_separation": separated}
    if expires is not None:
        fields["expires"] = parse_moment(expires)
    if comment is not None:
        fields["comment"] = comment
    made = session.client.access.create_token(name, **fields)
    print_secret(made, name, made.secret, output)


@token.command("set")
@click.argument("name", shell_complete=live_names.tokens)
@click.option("--expires", default=None, metavar="DATE", help="Expiry date, such as 2027-01-31, or 'never'.")
@click.option("--separate/--no-separate", "separated", default=None, help="Use privilege separation.")
@click.option("--comment", default=None, help="Free-text comment.")
@dry_run_option
@click.pass_obj
def set_token(session: Session, name: str, expires: str | None, separated: bool | None, comment: str | None) -> None:
    """Change an API token. Its secret and omitted options are kept.

    \b
    Example:
      kvorum token set 'alice@pve!ci' --expires never
    """
    fields: dict[str, object] = {}
    if expires is not None:
        fields["expires"] = parse_moment(expires)
    if separated is not None:
        fields["privilege_separation"] = separated
    if comment is not None:
        fields["comment"] = comment
    if not fields:
        raise InvalidInput("there is nothing to change", remedy="specify --expires or another option; see --help")
    session.client.access.update_token(name, **fields)
    click.echo(f"updated token {name}")


@token.command()
@click.argument("name", shell_complete=live_names.tokens)
@output_option
@click.pass_obj
def renew(session: Session, name: str, output: str) -> None:
    """Generate and print a new secret for an API token.

    The old secret stops working immediately.

    \b
    Example:
      kvorum token renew 'alice@pve!ci'
    """
    made = session.client.access.update_token(name, renew=True)
    print_secret(made, name, made.secret, output)


@token.command()
@click.argument("name", shell_complete=live_names.tokens)
@click.pass_obj
def delete(session: Session, name: str) -> None:
    """Delete an API token, with immediate effect on all nodes.

    \b
    Example:
      kvorum token delete 'alice@pve!ci'
    """
    session.client.access.delete_token(name)
    click.echo(f"deleted token {name}")


def print_secret(made: object, name: str, secret: str, output: str) -> None:
    note = f"save this secret: it is not shown again. Use: Authorization: PVEAPIToken={name}=SECRET"
    print_result(output, made, lines=[secret], notes=[note])
