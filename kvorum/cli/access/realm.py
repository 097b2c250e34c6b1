"""`kvorum realm`: manage authentication realms."""

from typing import IO

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli._references import naming_users
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli._text_files import TextFile
from kvorum.cli.access.realm_job import job
from kvorum.cli.access.user import read_password
from kvorum.cli.arguments import parse_settings, wait_option
from kvorum.cli.output import output_option
from kvorum.cli.progress import finish
from kvorum.cli.session import Session
from kvorum.errors import InvalidInput

SECURE = {"ldap": {"mode": "ldaps"}, "ad": {"mode": "ldaps"}}


@click.group(cls=SynonymGroup)
def realm() -> None:
    """Manage authentication realms.

    A realm authenticates users against the cluster (pve), the host (pam), LDAP, Active Directory or an OpenID provider.

    \b
    Examples:
      kvorum realm add corp ldap server1=ldap.example.org base_dn=ou=people,dc=example,dc=org user_attr=uid
      kvorum realm sync corp --dry-run
      kvorum realm set corp default=1
    """


realm.add_command(job)


@realm.command("list")
@output_option
@click.pass_obj
def list_realms(session: Session, output: str) -> None:
    """List realms.

    \b
    Example:
      kvorum realm list -o json
    """
    found = session.client.realms.list()
    rows = (
        {"realm": one.name, "type": one.type, "default": "yes" if one.default else "", "second factor": one.tfa,
         "comment": one.comment}
        for one in found
    )  # fmt: skip
    print_result(output, found, rows=rows, columns=("realm", "type", "default", "second factor", "comment"))


@realm.command()
@click.argument("name", shell_complete=live_names.realms)
@output_option
@click.pass_obj
def show(session: Session, name: str, output: str) -> None:
    """Show a realm's settings, without its password.

    \b
    Example:
      kvorum realm show corp
    """
    one = session.client.realms.get(name)
    secret = {"password": "is set"} if one.has_secret else {}
    print_result(
        output, one, fields={"realm": one.name, "type": one.type, **dict(sorted(one.options.items())), **secret}
    )


@realm.command()
@click.argument("name")
@click.argument("kind", metavar="TYPE", type=click.Choice(("ldap", "ad", "openid")))
@click.argument("settings", nargs=-1, metavar="[KEY=VALUE]...")
@click.option("--password", is_flag=True, help="Prompt for the bind_dn password or OpenID client secret.")
@click.option("--password-file", type=TextFile(), help="Read the password from a file (- for standard input).")
@click.option("--check/--no-check", default=True, show_default=True, help="Test the connection first (ldap, ad).")
@click.pass_obj
def add(session: Session, /, name: str, kind: str, settings: tuple[str, ...], password: bool,
        password_file: IO[str] | None, check: bool) -> None:  # fmt: skip
    """Add a realm.

    KEY=VALUE settings use the same keys as domains.cfg. LDAP uses TLS unless you set another 'mode'.

    \b
    Examples:
      kvorum realm add corp ldap server1=ldap.example.org base_dn=dc=example,dc=org user_attr=uid \\
          bind_dn=cn=kvorum,dc=example,dc=org --password
      kvorum realm add office ad server1=dc1.office.example domain=office.example
      kvorum realm add sso openid issuer-url=https://id.example.org client-id=kvorum autocreate=1 --password
    """
    options = {**SECURE.get(kind, {}), **parse_settings(settings)}
    secret = read_password(password, password_file)
    session.client.realms.create(name, kind, options, secret=secret, check_connection=check)
    click.echo(f"added realm {name}")


@realm.command("set")
@click.argument("name", shell_complete=live_names.realms)
@click.argument("settings", nargs=-1, metavar="[KEY=VALUE]...")
@click.option("--delete", default="", metavar="KEY,...", help="Settings to remove.")
@click.option("--password", is_flag=True, help="Prompt for a new bind_dn password or OpenID client secret.")
@click.option("--password-file", type=TextFile(), help="Read the password from a file (- for standard input).")
@click.option("--check", is_flag=True, help="Test the connection first (ldap, ad).")
@click.pass_obj
def set_realm(session: Session, /, name: str, settings: tuple[str, ...], delete: str, password: bool,
              password_file: IO[str] | None, check: bool) -> None:  # fmt: skip
    """Change a realm. Omitted settings keep their values.

    \b
    Examples:
      kvorum realm set corp server2=ldap2.example.org
      kvorum realm set pve tfa=type=oath    require a second factor
      kvorum realm set corp default=1       use for logins without a realm
    """
    gone = [key.strip() for key in delete.split(",") if key.strip()]
    secret = read_password(password, password_file)
    if not settings and not gone and not secret:
        raise InvalidInput("there is nothing to change", remedy="specify KEY=VALUE, --delete or --password")
    options = parse_settings(settings)
    session.client.realms.update(name, options, delete=gone, secret=secret, check_connection=check)
    click.echo(f"updated realm {name}")


@realm.command()
@click.argument("name", shell_complete=live_names.realms)
@click.pass_obj
def remove(session: Session, name: str) -> None:
    """Remove a realm.

    Its users and their API tokens are kept but lose all access. Its sync jobs fail until you delete them.

    \b
    Example:
      kvorum realm remove corp
    """
    with naming_users(session, "realm", name):
        session.client.realms.delete(name)
    click.echo(f"removed realm {name}")


@realm.command()
@click.argument("name", shell_complete=live_names.realms)
@click.option(
    "--scope", type=click.Choice(("users", "groups", "both")), default=None, help="What to sync. Default: both."
)
@click.option("--enable-new/--disable-new", default=None, help="Enable newly synced users. Default: enabled.")
@click.option("--remove-vanished", default=None, metavar="WHAT;...",
              help="What to remove if missing from the directory: entry, acl, properties, none (default).")  # fmt: skip
@click.option("--dry-run", is_flag=True, help="Show the changes without applying them.")
@wait_option
@output_option
@click.pass_obj
def sync(session: Session, /, name: str, scope: str | None, enable_new: bool | None, remove_vanished: str | None,
         dry_run: bool, wait: bool, output: str) -> None:  # fmt: skip
    """Sync users and groups from LDAP or Active Directory.

    Synced groups are named GROUP-REALM. The realm's sync-defaults-options setting overrides the option defaults.

    \b
    Examples:
      kvorum realm sync corp --dry-run
      kvorum realm sync corp --scope users --remove-vanished 'entry;acl'
    """
    upid = session.client.realms.sync(
        name, scope=scope or "", enable_new=enable_new, remove_vanished=remove_vanished, dry_run=dry_run
    )
    finish(session, upid, wait=wait, output=output)
