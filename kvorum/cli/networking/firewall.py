"""`kvorum firewall`: the datacenter, node and guest firewalls."""

import sys
from collections.abc import Callable, Iterable
from functools import partial
from typing import BinaryIO

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli.arguments import parse_settings
from kvorum.cli.output import Command, output_option, print_table
from kvorum.cli.session import Session, dry_run_option
from kvorum.config.properties import parse_bool
from kvorum.firewall.document import FirewallFile
from kvorum.firewall.scope import DEFAULTS, Scope
from kvorum.firewall.syntax import parse_line

ROLLBACK_S = 60


@click.group(cls=SynonymGroup)
def firewall() -> None:
    """Manage the firewall.

    TARGET is 'cluster', a node name, a guest ID or vnets/NAME. Nothing is filtered until the cluster's firewall is
    enabled.

    \b
    Examples:
      kvorum firewall set cluster enable=1
      kvorum firewall add 100 'IN SSH(ACCEPT) -source 192.0.2.0/24'
    """


def _scope(_ctx: click.Context, _param: click.Parameter, text: str) -> Scope:
    if text == "cluster" or "/" in text:
        return Scope.parse(text)
    return Scope.parse(f"guests/{text}" if text.isdigit() else f"nodes/{text}")


_target = click.argument("target", callback=_scope)
_section = click.option(
    "--section", default="rules", show_default=True, help="rules, aliases, 'ipset NAME' or 'group NAME'."
)


def _change_options(command: Command) -> Command:
    text = "Undo the change after this many seconds unless it is confirmed. "
    text += f"Default: {ROLLBACK_S} on a terminal if a node's rules change, else 0 (never)."
    return dry_run_option(click.option("--rollback", type=click.IntRange(0, 3600), help=text)(command))


def _change(
    session: Session, target: Scope, rollback: int | None, call: Callable[..., list[str]], enable: str | None = None
) -> None:
    """Make a change and offer to confirm it. `enable` is the option's new value, if the change sets it."""
    client = session.client.firewall
    if rollback is None and target.level in ("cluster", "node") and sys.stdin.isatty():
        if enable is None:
            enable = FirewallFile(target, client.get(target.name).content).options["enable"]
        rollback = ROLLBACK_S if parse_bool(enable or DEFAULTS[target.level]["enable"], field="enable") else 0
    for warning in call(rollback_seconds=rollback or 0):
        click.echo(f"warning: {warning}", err=True)
    click.echo(f"updated {target.path}")
    if rollback:
        name = target.id if target.level in ("node", "guest") else target.name
        click.echo(f"It is rolled back in {rollback} s without 'kvorum firewall confirm {name}'.")
        if sys.stdin.isatty() and click.confirm("Check that you can open a new connection. Confirm now?"):
            client.confirm(target.name)


@firewall.command()
@_target
@output_option
@click.pass_obj
def show(session: Session, target: Scope, output: str) -> None:
    """Show a firewall's status, options and entries.

    \b
    Example:
      kvorum firewall show cluster
    """
    file = FirewallFile(target, session.client.firewall.get(target.name).content)
    status = session.client.firewall.status(target.name)
    names = ["rules", "aliases", *(f"{kind} {name}" for kind in ("ipset", "group") for name in file.names(kind))]
    sections = {name: [entry.fields for entry in file.entries(name)] for name in names}
    state = {"active": status.active, "unconfirmed": status.unconfirmed}
    result = {**state, "problems": list(status.problems), "options": file.options, "sections": sections}
    print_result(
        output, result, fields={**state, **file.options}, text=lambda: _print_entries(file, names, status.problems)
    )


def _print_entries(file: FirewallFile, names: list[str], problems: Iterable[str]) -> None:
    click.echo()
    rows = [
        {
            "section": name,
            "pos": position,
            "entry": entry.raw.partition("#")[0].strip(),
            "comment": entry.fields.get("comment"),
        }
        for name in names
        for position, entry in enumerate(file.entries(name))
    ]
    print_table(rows, columns=("section", "pos", "entry", "comment"))
    for problem in problems:
        click.echo(f"warning: {problem}", err=True)


@firewall.command("set")
@_target
@click.argument("options", nargs=-1, required=True, metavar="KEY=VALUE...")
@_change_options
@click.pass_obj
def set_options(session: Session, target: Scope, options: tuple[str, ...], rollback: int | None) -> None:
    """Set options. An empty value restores the default.

    \b
    Example:
      kvorum firewall set 100 enable=1 policy_in=REJECT
    """
    changes = parse_settings(options)
    call = partial(session.client.firewall.update_entry, target.name, "options", "", changes)
    _change(session, target, rollback, call, changes.get("enable"))


@firewall.command()
@_target
@click.argument("line")
@_section
@click.option("--pos", type=click.IntRange(0), help="Position, counted from 0. Default: the end.")
@_change_options
@click.pass_obj
def add(session: Session, target: Scope, line: str, section: str, pos: int | None, rollback: int | None) -> None:
    """Add a rule, alias or address, written as in the file. A missing IP set or group is created.

    \b
    Examples:
      kvorum firewall add cluster 192.0.2.0/24 --section 'ipset office'
      kvorum firewall add n1 'IN ACCEPT -source +office -p tcp -dport 9100 # metrics'
    """
    text, _, comment = (part.strip() for part in line.partition("#"))
    fields = parse_line(target.level, section.lower().partition(" ")[0], text) | {"comment": comment}
    call = partial(session.client.firewall.create_entry, target.name, section, fields, position=pos, parents=True)
    _change(session, target, rollback, call)


@firewall.command()
@_target
@click.argument("key", required=False)
@_section
@_change_options
@click.pass_obj
def delete(session: Session, target: Scope, key: str | None, section: str, rollback: int | None) -> None:
    """Delete a rule by position, an alias by name, or an address. Without KEY, delete an empty IP set or group.

    \b
    Example:
      kvorum firewall delete 100 0
    """
    kind, _, name = section.lower().partition(" ")
    if not key and not name:
        raise click.UsageError("KEY is required")
    entry = (section, key) if key else (kind, name)
    _change(session, target, rollback, partial(session.client.firewall.delete_entry, target.name, *entry))


@firewall.command()
@_target
@click.argument("file", type=click.File("rb"))
@_change_options
@click.pass_obj
def load(session: Session, target: Scope, file: BinaryIO, rollback: int | None) -> None:
    """Validate FILE and replace the whole firewall with it.

    \b
    Example:
      kvorum firewall load cluster cluster.fw
    """
    client, content = session.client.firewall, file.read()
    call = partial(client.update, target.name, content, expected_version=client.get(target.name).version)
    _change(session, target, rollback, call, FirewallFile(target, content).options["enable"])


@firewall.command()
@_target
@click.pass_obj
def confirm(session: Session, target: Scope) -> None:
    """Keep a change that would otherwise be rolled back.

    \b
    Example:
      kvorum firewall confirm cluster
    """
    session.client.firewall.confirm(target.name)
    click.echo(f"confirmed {target.path}")


@firewall.command()
@_target
@click.pass_obj
def revert(session: Session, target: Scope) -> None:
    """Undo an unconfirmed change without waiting for its rollback.

    \b
    Example:
      kvorum firewall revert cluster
    """
    session.client.firewall.revert(target.name)
    click.echo(f"reverted {target.path}")


@firewall.command()
@_target
@click.argument("direction", type=click.Choice(["in", "out", "forward"]))
@click.argument("source")
@click.argument("dest")
@click.option("--proto", default="tcp", show_default=True, help="Protocol name or number.")
@click.option("--dport", default="", help="Destination port.")
@click.option("--sport", default="", help="Source port. Default: 49152.")
@click.option("--icmp-type", default="", help="ICMP type. Default: echo-request.")
@click.option("--iface", default="", help="The node's interface, or the guest's NIC (default: net0).")
@output_option
@click.pass_obj
def explain(session: Session, /, target: Scope, direction: str, output: str, **packet: str) -> None:
    """Show the verdict on a new connection, and the file and line that decide it.

    \b
    Example:
      kvorum firewall explain 100 in 192.0.2.7 10.0.0.5 --dport 22
    """
    verdict = session.client.firewall.explain(target.name, direction, **packet)
    print_result(output, verdict, lines=[f"{verdict.action} ({verdict.origin})"])


@firewall.command()
@_target
@click.pass_obj
def log(session: Session, target: Scope) -> None:
    """Print the packets that a node's or guest's rules have logged.

    \b
    Example:
      kvorum firewall log 100
    """
    for line in session.client.firewall.log(target.name):
        click.echo(line)
