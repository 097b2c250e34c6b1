"""`kvorum metric-server`: the InfluxDB and Graphite servers that the nodes send metrics to."""

import sys
from typing import TYPE_CHECKING

import rich_click as click

from kvorum.cli import _text_files
from kvorum.cli._printing import print_result
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli.arguments import parse_settings
from kvorum.cli.output import output_option, print_options
from kvorum.cli.session import Session
from kvorum.errors import InvalidInput

if TYPE_CHECKING:
    from kvorum.v1.metric_server_pb2 import MetricServer

_kind = click.argument("kind", type=click.Choice(("influxdb", "graphite")))
_settings = click.argument("settings", nargs=-1, metavar="[KEY=VALUE]...")
_token = click.option(
    "--token", "asks_token", is_flag=True, help="Prompt for the token, or read it from standard input."
)


@click.group("metric-server", cls=SynonymGroup)
def metric_server() -> None:
    """Send metrics to InfluxDB and Graphite.

    \b
    Example:
      kvorum metric-server add graphite carbon server=192.0.2.9 proto=tcp
    """


@metric_server.command("list")
@output_option
@click.pass_obj
def list_servers(session: Session, output: str) -> None:
    """List the servers, and the nodes that cannot send to them."""
    servers = session.client.metric_servers.servers()
    rows = (
        {
            "name": one.id,
            "type": one.type,
            "settings": " ".join(f"{key}={value}" for key, value in sorted(one.options.items())),
            "state": _state(one),
        }
        for one in servers
    )
    print_result(output, servers, rows=rows, columns=("name", "type", "settings", "state"))


@metric_server.command()
@_kind
@output_option
def options(kind: str, output: str) -> None:
    """List the settings of a type of server.

    \b
    Example:
      kvorum metric-server options influxdb
    """
    from kvorum.config.metric_servers import TYPES

    print_options(TYPES[kind], output)


@metric_server.command()
@_kind
@click.argument("name")
@_settings
@_token
@click.pass_obj
def add(session: Session, kind: str, name: str, settings: tuple[str, ...], asks_token: bool) -> None:
    """Add a server.

    \b
    Example:
      kvorum metric-server add influxdb main server=influx.example.org port=8086 influxdbproto=https --token
    """
    session.client.metric_servers.add(name, kind, _parse(settings), token=_read_token() if asks_token else "")


@metric_server.command("set")
@click.argument("name")
@_settings
@click.option("--delete", "deleted", multiple=True, metavar="KEY", help="Reset a setting or the token (repeatable).")
@_token
@click.pass_obj
def change(session: Session, name: str, settings: tuple[str, ...], deleted: tuple[str, ...], asks_token: bool) -> None:
    """Change a server.

    \b
    Example:
      kvorum metric-server set main disable=1
    """
    found = dict.fromkeys(deleted, "") | _parse(settings)
    token = found.pop("token", None)
    session.client.metric_servers.update(name, found, token=_read_token() if asks_token else token)


@metric_server.command()
@click.argument("name")
@click.pass_obj
def delete(session: Session, name: str) -> None:
    """Delete a server and its token.

    \b
    Example:
      kvorum metric-server delete main
    """
    session.client.metric_servers.delete(name)


def _state(server: "MetricServer") -> str:
    if server.options.get("disable") == "1":
        return "disabled"
    return server.problem or "; ".join(f"{node}: {error}" for node, error in sorted(server.errors.items())) or "enabled"


def _parse(settings: tuple[str, ...]) -> dict[str, str]:
    found = parse_settings(settings)
    if "token" in found:
        raise InvalidInput("other users can see a token on the command line", field="token", remedy="use --token")
    return found


def _read_token() -> str:
    return str(click.prompt("Token", hide_input=True)) if sys.stdin.isatty() else _text_files.stdin().readline().strip()
