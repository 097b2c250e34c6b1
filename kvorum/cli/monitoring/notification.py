"""`kvorum notification`: manage notification targets and matchers."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

import rich_click as click

from kvorum.cli import _text_files
from kvorum.cli._printing import print_result
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli.output import output_option
from kvorum.cli.session import Session
from kvorum.errors import KvorumError

SECRET_KEYS = ("password", "token", "secret")
if TYPE_CHECKING:
    from kvorum.v1 import notification_pb2 as pb

KINDS = ("sendmail", "smtp", "gotify", "webhook", "matcher")


@click.group(cls=SynonymGroup)
def notification() -> None:
    """Manage notification targets and matchers.

    Notifications report failed tasks, lost nodes, HA actions and a nearly full config store. Targets define how they
    are delivered, and matchers route them to targets. Both are stored in /etc/kvorum/notifications.cfg.
    """


@notification.command("list")
@output_option
@click.pass_obj
def list_entries(session: Session, output: str) -> None:
    """List targets and matchers, without secrets."""
    found = session.client.notifications.list()
    rows = (
        {
            "name": one.name,
            "kind": one.kind,
            "options": " ".join(f"{option.key}={value}" for option in one.options for value in option.values),
        }
        for one in found
    )
    print_result(output, found, rows=rows, columns=("name", "kind", "options"))
    _warn(found)


@notification.command()
@click.argument("kind", type=click.Choice(KINDS))
@click.argument("name")
@click.argument("options", nargs=-1, metavar="OPTION=VALUE...")
@click.option(
    "--secret-stdin", metavar="OPTION", default="", help="Read this option from standard input, one value per line."
)
@click.pass_obj
def create(session: Session, kind: str, name: str, options: Sequence[str], secret_stdin: str) -> None:
    """Create a target or matcher.

    Repeat an option to give it several values.

    \b
    Examples:
      kvorum notification create smtp post server=mail.example.com from-address=kvorum@example.com
      mailto=ops@example.com
      kvorum notification create gotify phone server=https://push.example.com --secret-stdin token <token.txt
      kvorum notification create matcher trouble target=post target=phone match-severity=warning,error
    """
    session.client.notifications.create(kind, name, _options(options, secret_stdin))
    _warn_about(session, name)


@notification.command("set")
@click.argument("kind", type=click.Choice(KINDS))
@click.argument("name")
@click.argument("options", nargs=-1, metavar="OPTION=VALUE...")
@click.option("--delete", "delete_keys", multiple=True, metavar="OPTION", help="Remove an option (repeatable).")
@click.option(
    "--secret-stdin", metavar="OPTION", default="", help="Read this option from standard input, one value per line."
)
@click.pass_obj
def change(
    session: Session, kind: str, name: str, options: Sequence[str], delete_keys: Sequence[str], secret_stdin: str
) -> None:
    """Change a target or matcher. Omitted options keep their values.

    \b
    Example:
      kvorum notification set matcher trouble match-severity=error --delete comment
    """
    session.client.notifications.update(kind, name, _options(options, secret_stdin), delete_keys=delete_keys)
    _warn_about(session, name)


@notification.command()
@click.argument("name")
@click.pass_obj
def delete(session: Session, name: str) -> None:
    """Delete a matcher, or a target that no matcher uses."""
    session.client.notifications.delete(name)


@notification.command()
@click.argument("target")
@click.pass_obj
def test(session: Session, target: str) -> None:
    """Send a test notification to TARGET.

    \b
    Example:
      kvorum notification test phone
    """
    session.client.notifications.test(target)
    click.echo(f"sent a test notification to {target}")


def _warn(entries: "Iterable[pb.NotificationEntry]") -> None:
    for entry in entries:
        for warning in entry.warnings:
            click.echo(f"warning: {entry.name}: {warning}", err=True)


def _warn_about(session: Session, name: str) -> None:
    # The change is made, so a failure to list it must not fail the command.
    with suppress(KvorumError):
        _warn(one for one in session.client.notifications.list() if one.name == name)


def _options(words: Sequence[str], secret_stdin: str) -> dict[str, list[str]]:
    """Parse OPTION=VALUE arguments. Raises UsageError for a missing value or a secret on the command line."""
    found: dict[str, list[str]] = {}
    for word in words:
        key, equals, value = word.partition("=")
        if not equals or not key:
            raise click.UsageError(f"invalid option {word!r}: use OPTION=VALUE")
        if key in SECRET_KEYS:
            raise click.UsageError(
                f"secrets in arguments are visible to other users on this host; use --secret-stdin {key}"
            )
        found.setdefault(key, []).append(value)
    if secret_stdin:
        found[secret_stdin] = [line for line in _text_files.stdin().read().splitlines() if line]
    return found
