"""`config`, `set` and `options` for the datacenter (`kvorum cluster`) and for a node (`kvorum node`)."""

from typing import Any

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli.arguments import parse_settings
from kvorum.cli.output import config_line, output_option, print_options
from kvorum.cli.session import Session
from kvorum.errors import InvalidInput

_node_argument = click.argument("name", shell_complete=live_names.nodes)
_settings_argument = click.argument("settings", nargs=-1, metavar="[KEY=VALUE]...")
_delete_option = click.option("--delete", multiple=True, metavar="KEY", help="Remove a setting (repeatable).")


@click.command("config")
@output_option
@click.pass_obj
def show_cluster(session: Session, output: str) -> None:
    """Print the datacenter's settings."""
    _show(session.client.options.get(), output)


@click.command("set")
@_settings_argument
@_delete_option
@click.pass_obj
def set_cluster(session: Session, settings: tuple[str, ...], delete: tuple[str, ...]) -> None:
    """Change the datacenter's settings, which 'kvorum cluster options' lists. A value replaces all sub-options.

    \b
    Example:
      kvorum cluster set ha=shutdown_policy=migrate bwlimit=default=51200
    """
    _warn(session.client.options.update(_changes(settings, delete)))


@click.command("config")
@_node_argument
@output_option
@click.pass_obj
def show_node(session: Session, name: str, output: str) -> None:
    """Print a node's settings."""
    _show(session.client.options.get_node(name), output)


@click.command("set")
@_node_argument
@_settings_argument
@_delete_option
@click.pass_obj
def set_node(session: Session, name: str, settings: tuple[str, ...], delete: tuple[str, ...]) -> None:
    """Change a node's settings, which 'kvorum node options' lists.

    \b
    Example:
      kvorum node set n1 startall-onboot-delay=30
    """
    _warn(session.client.options.update_node(name, _changes(settings, delete)))


@click.command("options")
@click.argument("key", default="")
@output_option
@click.pass_context
def list_options(ctx: Any, key: str, output: str) -> None:
    """List the available settings, or the sub-options of KEY."""
    from kvorum.config.options.datacenter import DATACENTER
    from kvorum.config.options.node import NODE

    file = NODE if ctx.parent.command.name == "node" else DATACENTER
    option = file.options.get(f"{key}0") or file.option(key) if key else None
    print_options(file.table if option is None else option.properties or (option,), output)


def _changes(settings: tuple[str, ...], delete: tuple[str, ...]) -> dict[str, str]:
    changes = parse_settings(settings)
    if both := changes.keys() & delete:
        raise InvalidInput(f"{min(both)} cannot be both set and deleted", field="--delete")
    if not changes and not delete:
        raise InvalidInput("nothing to change", remedy="give KEY=VALUE or --delete KEY")
    return changes | dict.fromkeys(delete, "")


def _show(response: Any, output: str) -> None:
    settings = dict(sorted(response.settings.items()))
    print_result(output, settings, lines=(config_line(key, value) for key, value in settings.items()))
    _warn(response.warnings)


def _warn(warnings: list[str]) -> None:
    for warning in warnings:
        click.echo(f"warning: {warning}", err=True)


CLUSTER_COMMANDS = (show_cluster, set_cluster, list_options)
NODE_COMMANDS = (show_node, set_node, list_options)
