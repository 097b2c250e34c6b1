"""`kvorum user`: manage users, passwords and second factors."""

import base64
import secrets
from collections.abc import Callable
from datetime import datetime
from typing import IO, TypeVar
from urllib.parse import quote

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli._references import naming_users
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli._text_files import TextFile
from kvorum.cli.output import output_option
from kvorum.cli.session import Session, dry_run_option
from kvorum.errors import InvalidInput

Answer = TypeVar("Answer")

COLUMNS = ("user", "enabled", "expires", "name", "email", "groups", "tokens", "comment")


@click.group(cls=SynonymGroup)
def user() -> None:
    """Manage users, passwords and second factors.

    User IDs have the form NAME@REALM. The pve realm holds cluster accounts; the pam realm uses the hosts' system
    accounts.

    \b
    Examples:
      kvorum user create alice@pve --groups ops --password
      kvorum user list
      kvorum user set alice@pve --disable
      kvorum acl grant /vms/100 alice@pve PVEVMUser
    """


@user.command("list")
@output_option
@click.pass_obj
def list_users(session: Session, output: str) -> None:
    """List the users that you have access to.

    \b
    Example:
      kvorum user list -o json
    """
    found = session.client.access.users()
    rows = (
        {
            "user": one.user,
            "enabled": one.enabled,
            "expires": moment(one.expires),
            "name": f"{one.first_name} {one.last_name}".strip(),
            "email": one.email,
            "groups": ",".join(one.groups),
            "tokens": len(one.tokens) or "",
            "comment": one.comment,
        }
        for one in found
    )
    print_result(output, found, rows=rows, columns=COLUMNS)


@user.command()
@click.argument("name", shell_complete=live_names.users)
@output_option
@click.pass_obj
def show(session: Session, name: str, output: str) -> None:
    """Show a user, with groups and API tokens.

    \b
    Example:
      kvorum user show alice@pve
    """
    one = session.client.access.user(name)
    print_result(
        output,
        one,
        fields={
            "user": one.user,
            "enabled": one.enabled,
            "expires": moment(one.expires),
            "name": f"{one.first_name} {one.last_name}".strip(),
            "email": one.email,
            "groups": ", ".join(one.groups),
            "tokens": ", ".join(token.token for token in one.tokens),
            "comment": one.comment,
        },
    )


@user.command()
@click.argument("name")
@click.option("--password", is_flag=True, help="Prompt for a password (pve realm only).")
@click.option("--password-file", type=TextFile(), help="Read the password from a file (- for standard input).")
@click.option("--groups", default="", metavar="GROUP,...", help="Add the user to these groups.")
@click.option("--first-name", default=None, help="First name.")
@click.option("--last-name", default=None, help="Last name.")
@click.option("--email", default=None, help="Email address.")
@click.option("--comment", default=None, help="Free-text comment.")
@click.option("--expires", default=None, metavar="DATE", help="Expiry date, such as 2027-01-31, or 'never'.")
@click.option("--disable", is_flag=True, help="Create the account as disabled.")
@dry_run_option
@click.pass_obj
def create(session: Session, /, name: str, password: bool, password_file: IO[str] | None, groups: str,
           expires: str | None, disable: bool, **texts: str | None) -> None:  # fmt: skip
    """Create a user, such as alice@pve.

    A new user has no privileges until you grant roles with 'kvorum acl grant'.

    \b
    Examples:
      kvorum user create alice@pve --password --groups ops
      kvorum user create bob@pam --comment "from the hosts" --expires 2027-01-31
    """
    fields: dict[str, object] = {key: text for key, text in texts.items() if text is not None}
    if expires is not None:
        fields["expires"] = parse_moment(expires)
    secret = read_password(password, password_file)
    session.client.access.create_user(name, password=secret, groups=split(groups), enabled=not disable, **fields)
    click.echo(f"created user {name}")


@user.command("set")
@click.argument("name", shell_complete=live_names.users)
@click.option(
    "--enable/--disable", "enabled", default=None, help="Allow or block logins. Disabling revokes all sessions."
)
@click.option("--groups", default=None, metavar="GROUP,...", help="Replace the user's groups (empty for none).")
@click.option("--add-groups", default=None, metavar="GROUP,...", help="Add the user to these groups.")
@click.option("--first-name", default=None, help="First name.")
@click.option("--last-name", default=None, help="Last name.")
@click.option("--email", default=None, help="Email address.")
@click.option("--comment", default=None, help="Free-text comment.")
@click.option("--expires", default=None, metavar="DATE", help="Expiry date, such as 2027-01-31, or 'never'.")
@dry_run_option
@click.pass_obj
def set_user(session: Session, /, name: str, enabled: bool | None, groups: str | None, add_groups: str | None,
             expires: str | None, **texts: str | None) -> None:  # fmt: skip
    """Change a user. Omitted options keep their values.

    \b
    Examples:
      kvorum user set alice@pve --disable
      kvorum user set alice@pve --add-groups night-shift --expires never
    """
    fields: dict[str, object] = {key: text for key, text in texts.items() if text is not None}
    if groups is not None and add_groups is not None:
        raise InvalidInput("--groups and --add-groups are mutually exclusive", field="--groups")
    if groups is not None:
        fields |= {"groups": split(groups), "set_groups": True}
    if add_groups is not None:
        fields |= {"groups": split(add_groups), "add_groups": True}
    if expires is not None:
        fields["expires"] = parse_moment(expires)
    if enabled is not None:
        fields["enabled"] = enabled
    if not fields:
        raise InvalidInput("there is nothing to change", remedy="specify --disable or another option; see --help")
    session.client.access.update_user(name, **fields)
    click.echo(f"updated user {name}")


@user.command()
@click.argument("name", shell_complete=live_names.users)
@click.pass_obj
def delete(session: Session, name: str) -> None:
    """Delete a user, including API tokens and ACL entries.

    \b
    Example:
      kvorum user delete alice@pve
    """
    with naming_users(session, "user", name):
        session.client.access.delete_user(name)
    click.echo(f"deleted user {name}")


@user.command()
@click.argument("name", shell_complete=live_names.users)
@click.option("--password-file", type=TextFile(), help="Read the password from a file (- for standard input).")
@click.pass_obj
def password(session: Session, name: str, password_file: IO[str] | None) -> None:
    """Set a password (pve realm only) and revoke the user's sessions.

    \b
    Examples:
      kvorum user password alice@pve
      kvorum user password alice@pve --password-file - < secret.txt
    """
    api, new = session.client.access, read_password(password_file is None, password_file)
    confirmed(lambda secret: api.set_password(name, new, confirmation_password=secret), field="confirmation-password")
    click.echo(f"changed the password for {name}")


@user.command()
@click.argument("name", shell_complete=live_names.users)
@click.pass_obj
def logout(session: Session, name: str) -> None:
    """Revoke a user's sessions on all nodes. API tokens stay valid.

    \b
    Example:
      kvorum user logout alice@pve
    """
    session.client.access.revoke_tickets(name)
    click.echo(f"{name} is logged out everywhere")


@user.command()
@click.argument("name", shell_complete=live_names.users)
@output_option
@click.pass_obj
def factors(session: Session, name: str, output: str) -> None:
    """List a user's second factors.

    \b
    Example:
      kvorum user factors alice@pve
    """
    found = session.client.access.second_factors(name)
    rows = (
        {"id": one.id, "kind": one.kind, "usable": one.usable, "since": moment(one.created) if one.created else "",
         "description": one.description}
        for one in found
    )  # fmt: skip
    print_result(output, found, rows=rows, columns=("id", "kind", "usable", "since", "description"))


@user.command("add-totp")
@click.argument("name", shell_complete=live_names.users)
@click.option("--description", default="", help="Label for the authenticator.")
@click.pass_obj
def add_totp(session: Session, name: str, description: str) -> None:
    """Add a TOTP authenticator for a user.

    Prints the secret and prompts for a code to verify the setup.

    \b
    Example:
      kvorum user add-totp alice@pve --description phone
    """
    secret = base64.b32encode(secrets.token_bytes(20)).decode()
    uri = f"otpauth://totp/Kvorum:{quote(name)}?secret={secret}&issuer=Kvorum"
    click.echo(f"Enter this into the authenticator, or show it as a QR code:\n{uri}")
    code = click.prompt("Current authenticator code")
    api, code = session.client.access, str(code).strip()
    made = confirmed(lambda secret: api.add_totp(name, uri, code, description=description, password=secret))
    click.echo(f"enabled TOTP for {name} ({made}); create recovery codes with 'kvorum user add-recovery {name}'")


@user.command("add-recovery")
@click.argument("name", shell_complete=live_names.users)
@click.pass_obj
def add_recovery(session: Session, name: str) -> None:
    """Generate single-use recovery codes for a user.

    They replace any previous codes and are shown only once.

    \b
    Example:
      kvorum user add-recovery alice@pve
    """
    api = session.client.access
    for code in confirmed(lambda secret: api.add_recovery_codes(name, password=secret)):
        click.echo(code)


@user.command("remove-factor")
@click.argument("name", shell_complete=live_names.users)
@click.argument("factor", metavar="ID|recovery|all")
@click.pass_obj
def remove_factor(session: Session, name: str, factor: str) -> None:
    """Remove one or all of a user's second factors.

    \b
    Example:
      kvorum user remove-factor alice@pve all
    """
    api = session.client.access
    confirmed(lambda secret: api.remove_second_factor(name, factor, password=secret))
    click.echo(f"removed {factor} from the second factors of {name}")


def confirmed(change: Callable[[str], Answer], *, field: str = "password") -> Answer:
    """Call `change`, and retry with the caller's password if the cluster requires it, as after `kvorum login`."""
    try:
        return change("")
    except InvalidInput as error:
        if error.field != field:
            raise
    return change(str(click.prompt("Your own password", hide_input=True, err=True)))


def read_password(is_asked: bool, file: IO[str] | None) -> str:
    """Read a password from a file or prompt. Arguments are not an option because other processes can read them."""
    if file is not None:
        return str(file.readline()).rstrip("\r\n")
    return str(click.prompt("Password", hide_input=True, confirmation_prompt=True)) if is_asked else ""


def split(text: str) -> list[str]:
    return [item.strip() for item in text.split(",") if item.strip()]


def parse_moment(text: str) -> int:
    """Convert a date to the Unix time of its local midnight, or `never` to 0. Raises InvalidInput."""
    if text in ("never", "0"):
        return 0
    try:
        return int(datetime.fromisoformat(text).astimezone().timestamp())
    except ValueError:
        raise InvalidInput(
            f"invalid date {text!r}", field="--expires", remedy="use a date such as 2027-01-31, or 'never'"
        ) from None


def moment(seconds: int) -> str:
    return datetime.fromtimestamp(seconds).astimezone().strftime("%Y-%m-%d %H:%M") if seconds else "never"
