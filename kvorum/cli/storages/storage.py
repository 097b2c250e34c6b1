"""`kvorum storage`: manage the storage configuration."""

from typing import TYPE_CHECKING, TextIO

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli._references import naming_users
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli._text_files import TextFile
from kvorum.cli.arguments import parse_settings
from kvorum.cli.output import output_option, short
from kvorum.cli.session import Session, dry_run_option
from kvorum.cli.storages._repository import change_password, show_recovery_sheet
from kvorum.cli.storages.storage_disks import COMMANDS
from kvorum.config.options.storage import STORAGE_SCHEMAS

if TYPE_CHECKING:
    from kvorum.v1 import storage_pb2 as pb

_GIB = 1 << 30
_LOCATION = sorted(
    dict.fromkeys(one.name for schema in STORAGE_SCHEMAS.values() for one in schema.own_options if one.fixed),
    key=lambda name: name == "path",
)
_MAIN_SETTINGS = "\n".join(
    f"  {name:9}{', '.join(one.name for one in schema.own_options if not one.advanced and one.support == 'applied')}"
    for name, schema in STORAGE_SCHEMAS.items()
)
_ADD_HELP = f"""Add a storage.

\b
Types and their main settings ('kvorum storage options TYPE' lists all):
{_MAIN_SETTINGS}

\b
Example:
  kvorum storage add fast path=/srv/fast content=images,rootdir nodes=n1,n2
"""
_secret_option = click.option(
    "--secret",
    "secrets",
    type=(str, TextFile()),
    multiple=True,
    metavar="KEY FILE",
    help="Read a setting such as password or keyring from FILE, or from stdin with '-'.",
)


@click.group(commands=[*COMMANDS, change_password, show_recovery_sheet], cls=SynonymGroup)
def storage() -> None:
    """Configure storage and show its usage.

    To manage the contents of a storage, use 'kvorum volume'.

    \b
    Examples:
      kvorum storage status
      kvorum storage add fast path=/srv/fast content=images,rootdir
      kvorum storage add nas --type nfs server=nas.example.org export=/srv/vms content=images,iso
    """


@storage.command("list")
@output_option
@click.pass_obj
def list_storages(session: Session, output: str) -> None:
    """List the configured storages.

    \b
    Example:
      kvorum storage list
    """
    found = session.client.storages.list()
    _warn(*session.client.storages.problems())
    rows = (
        {
            "storage": one.storage,
            "type": one.type,
            "path": " ".join(one.options[key] for key in _LOCATION if key in one.options),
            "content": one.options.get("content", ""),
            "nodes": one.options.get("nodes", "all"),
            "shared": one.shared or one.options.get("shared", "0") != "0",
            "enabled": one.options.get("disable", "0") == "0",
        }
        for one in found
    )
    print_result(output, found, rows=rows, columns=("storage", "type", "path", "content", "nodes", "shared", "enabled"))


@storage.command()
@click.argument("name", default="", shell_complete=live_names.storages)
@output_option
@click.pass_obj
def status(session: Session, name: str, output: str) -> None:
    """Show usage per node, for all storages or only NAME.

    \b
    Example:
      kvorum storage status local
    """
    found = [one for one in session.client.storages.status() if name in ("", one.storage)]
    problems = session.client.storages.problems()
    _warn(*problems)
    for one in found:
        messages = (text for text in (one.error, *one.warnings) if text and text not in problems)
        _warn(*(f"{one.storage} on {short(one.node)}: {text}" for text in messages))
    rows = (
        {
            "storage": one.storage,
            "node": short(one.node),
            "active": one.active,
            "total gib": one.total_bytes / _GIB if one.active else None,
            "used gib": one.used_bytes / _GIB if one.active else None,
            "free gib": one.available_bytes / _GIB if one.active else None,
            "used %": 100 * one.used_bytes / one.total_bytes if one.total_bytes else None,
        }
        for one in found
    )
    print_result(
        output, found, rows=rows, columns=("storage", "node", "active", "total gib", "used gib", "free gib", "used %")
    )


@storage.command("options")
@click.argument("kind", metavar="TYPE", type=click.Choice(list(STORAGE_SCHEMAS)))
@output_option
def list_options(kind: str, output: str) -> None:
    """List the settings of a storage type.

    \b
    Example:
      kvorum storage options nfs
    """
    rows = [one.as_dict() for one in STORAGE_SCHEMAS[kind].options.values() if not one.internal]
    print_result(output, rows, rows=rows, columns=("name", "type", "required", "default", "support", "description"))


@storage.command(help=_ADD_HELP)
@click.argument("name")
@click.argument("settings", nargs=-1, metavar="KEY=VALUE...")
@click.option("--type", "kind", default="dir", show_default=True, help="Storage type.")
@_secret_option
@output_option
@dry_run_option
@click.pass_obj
def add(
    session: Session,
    name: str,
    settings: tuple[str, ...],
    kind: str,
    secrets: tuple[tuple[str, TextIO], ...],
    output: str,
) -> None:
    added = session.client.storages.add(name, kind, _settings(settings, secrets))
    _warn(added.caution)
    _show(added, output)


@storage.command("set")
@click.argument("name", shell_complete=live_names.storages)
@click.argument("settings", nargs=-1, metavar="[KEY=VALUE]...")
@click.option("--delete", "delete_keys", multiple=True, metavar="KEY", help="Remove a setting (repeatable).")
@_secret_option
@output_option
@dry_run_option
@click.pass_obj
def set_storage(
    session: Session,
    name: str,
    settings: tuple[str, ...],
    delete_keys: tuple[str, ...],
    secrets: tuple[tuple[str, TextIO], ...],
    output: str,
) -> None:
    """Change a storage's settings.

    \b
    Examples:
      kvorum storage set local content=images,rootdir,iso
      kvorum storage set fast disable=1
      kvorum storage set fast --delete nodes
    """
    _show(session.client.storages.update(name, _settings(settings, secrets), delete_keys=delete_keys), output)


@storage.command()
@click.argument("name", shell_complete=live_names.storages)
@click.option("--force", is_flag=True, help="Remove it even if guests have volumes on it. They will fail to start.")
@click.pass_obj
def remove(session: Session, name: str, force: bool) -> None:
    """Remove a storage from the configuration, keeping its data.

    \b
    Example:
      kvorum storage remove fast
    """
    with naming_users(session, "storage", name):
        session.client.storages.remove(name, force=force)
    click.echo(f"removed storage {name}; its data was not deleted")


def _settings(settings: tuple[str, ...], secrets: tuple[tuple[str, TextIO], ...]) -> dict[str, str]:
    return parse_settings(settings) | {key: file.read().rstrip("\r\n") for key, file in secrets}


def _warn(*messages: str) -> None:
    for message in filter(None, messages):
        click.echo(f"warning: {message}", err=True)


def _show(changed: "pb.Storage", output: str) -> None:
    print_result(
        output,
        changed,
        fields={"storage": changed.storage, "type": changed.type, **dict(sorted(changed.options.items()))},
    )
