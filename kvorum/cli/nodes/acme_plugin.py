"""`kvorum certificate plugin`: the DNS providers that answer ACME challenges."""

from typing import IO

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.cli._references import naming_users
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli._text_files import TextFile
from kvorum.cli.arguments import parse_settings
from kvorum.cli.output import output_option
from kvorum.cli.session import Session
from kvorum.errors import InvalidInput

_settings = click.argument("settings", nargs=-1, metavar="[KEY=VALUE]...")
_data = click.option(
    "--data", type=TextFile(), help="File with the provider's NAME=VALUE lines (- for standard input)."
)


@click.group(cls=SynonymGroup)
def plugin() -> None:
    """Manage DNS plugins, for hosts that the CA cannot reach.

    \b
    Example:
      kvorum certificate plugin add office api=rfc2136 --data credentials.txt
    """


@plugin.command("list")
@output_option
@click.pass_obj
def list_plugins(session: Session, output: str) -> None:
    """List the plugins, without their credentials."""
    plugins = session.client.acme.plugins()
    rows = (
        {
            "name": one.id,
            "type": one.type,
            "settings": " ".join(f"{key}={value}" for key, value in sorted(one.options.items())),
            "problem": one.problem,
        }
        for one in plugins
    )
    print_result(output, plugins, rows=rows, columns=("name", "type", "settings", "problem"))


@plugin.command()
@output_option
@click.pass_obj
def providers(session: Session, output: str) -> None:
    """List the DNS providers. 'lego dnshelp -c NAME' shows the variables of one."""
    rows = [{"name": name} for name in session.client.acme.dns_providers()]
    print_result(output, rows, rows=rows, columns=("name",))


@plugin.command()
@click.argument("name")
@_settings
@_data
@click.pass_obj
def add(session: Session, name: str, settings: tuple[str, ...], data: IO[str] | None) -> None:
    """Add a plugin. Its settings are api, validation-delay, resolvers, nodes and disable.

    \b
    Example:
      kvorum certificate plugin add office api=rfc2136 validation-delay=10 --data credentials.txt
    """
    session.client.acme.add_plugin(name, _parse(settings), data.read() if data else "")


@plugin.command("set")
@click.argument("name")
@_settings
@click.option("--delete", "deleted", multiple=True, metavar="KEY", help="Reset a setting (repeatable).")
@_data
@click.pass_obj
def change(
    session: Session, name: str, settings: tuple[str, ...], deleted: tuple[str, ...], data: IO[str] | None
) -> None:
    """Change a plugin. --data replaces all its variables.

    \b
    Example:
      kvorum certificate plugin set office validation-delay=120
    """
    options = dict.fromkeys(deleted, "") | _parse(settings)
    cleared = options.pop("data", None)
    session.client.acme.update_plugin(name, options, data.read() if data else cleared)


@plugin.command()
@click.argument("name")
@click.pass_obj
def delete(session: Session, name: str) -> None:
    """Delete a plugin. Certificates that need it are no longer renewed.

    \b
    Example:
      kvorum certificate plugin delete office
    """
    with naming_users(session, "acme-plugin", name):
        session.client.acme.delete_plugin(name)


def _parse(settings: tuple[str, ...]) -> dict[str, str]:
    if "data" in (found := parse_settings(settings)):
        raise InvalidInput("other users can see credentials on the command line", field="data", remedy="use --data")
    return found
