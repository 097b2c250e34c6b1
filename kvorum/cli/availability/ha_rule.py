"""`kvorum ha rule`: node affinity, resource affinity and start order rules."""

from collections.abc import Mapping
from typing import TYPE_CHECKING

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli.output import output_option
from kvorum.cli.session import Session, dry_run_option
from kvorum.errors import InvalidInput, KvorumError, Refused

if TYPE_CHECKING:
    from kvorum.cli.output import Command
    from kvorum.v1 import ha_pb2 as pb

COLUMNS = ("rule", "kind", "resources", "constraint", "strength", "enabled", "comment")
KINDS = ("node-affinity", "resource-affinity", "start-order")
# Options that apply to only one rule type.
OWN = {"nodes": "node-affinity", "affinity": "resource-affinity", "after": "start-order", "delay_seconds": "start-order",
       "deadline_seconds": "start-order"}  # fmt: skip


@click.group(cls=SynonymGroup)
def rule() -> None:
    """Manage affinity and start order rules.

    A strict rule is always enforced, even if a guest must stay stopped. A soft rule (--soft) is a weighted preference.

    A start-order rule starts resources after their dependencies have run for a delay, and stops them first. If it is
    soft, resources wait only for dependencies that are already due to start, and only until the deadline. Running
    guests are not affected.

    \b
    Examples:
      kvorum ha rule add node-affinity near-san --resources vm:100,vm:101 --nodes n1:2,n2
      kvorum ha rule add resource-affinity dbs-apart --resources vm:200,vm:201 --affinity negative
      kvorum ha rule add start-order web-after-db --resources vm:101,ct:102 --after vm:100 --delay 20
      kvorum ha rule check
    """


def rule_options(command: "Command") -> "Command":
    """Add the options shared by `add` and `set`. They are listed in reverse order."""
    for option in (
        click.option("--comment", default=None, help="Free-text comment."),
        click.option("--enable/--disable", "enabled", default=None, help="Enable or disable the rule."),
        click.option("--weight", type=click.IntRange(1, 1000), default=None, help="Weight of a soft rule. Default: 100."),
        click.option("--strict/--soft", default=None,
                     help="Enforce or only prefer. Default: strict for resource-affinity, otherwise soft."),
        click.option("--deadline", "deadline_seconds", type=click.IntRange(1, 86400), default=None, metavar="SECONDS",
                     help="Maximum wait (start-order). Default: unlimited if strict, delay + 300 s if soft."),
        click.option("--delay", "delay_seconds", type=click.IntRange(0, 3600), default=None, metavar="SECONDS",
                     help="How long the --after resources must have run. Default: 0."),
        click.option("--after", default=None, metavar="SID,...", help="Resources that start first (start-order)."),
        click.option("--affinity", type=click.Choice(["positive", "negative"]), default=None,
                     help="Keep resources together (positive) or apart (negative); for resource-affinity."),
        click.option("--nodes", default=None, metavar="NODE[:PRIORITY],...",
                     help="Nodes to run on; higher priorities are preferred (node-affinity)."),
    ):  # fmt: skip
        command = option(command)
    return command


@rule.command()
@click.argument("kind", type=click.Choice(KINDS))
@click.argument("name")
@click.option("--resources", required=True, metavar="SID,...", help="Resource IDs, such as vm:100,ct:101.")
@rule_options
@click.option("--dry-run", is_flag=True, help="Check for conflicts without adding the rule.")
@click.pass_obj
def add(session: Session, /, kind: str, name: str, dry_run: bool, **options: object) -> None:
    """Add an HA rule.

    If the rule conflicts with others, the command fails and lists the smallest conflicting set.

    \b
    Examples:
      kvorum ha rule add node-affinity near-san --resources vm:100 --nodes n1:2,n2 --strict
      kvorum ha rule add resource-affinity web-spread --resources vm:1000,vm:1001 --affinity negative --soft --weight
      200
      kvorum ha rule add start-order web-after-db --resources vm:101 --after vm:100 --delay 20 --deadline 120
    """
    from kvorum.v1 import ha_pb2 as pb

    spec = pb.HaRule(id=name, kind=kind, enabled=True, strict=kind == "resource-affinity")
    changed(spec, options)
    session.client.ha.add_rule(spec, dry_run=dry_run)
    click.echo(f"rule {name} has no conflicts" if dry_run else f"added rule {name}")
    if not dry_run:
        warn(session, name)


@rule.command("set")
@click.argument("name", shell_complete=live_names.rules)
@click.option("--resources", default=None, metavar="SID,...", help="Resource IDs, such as vm:100,ct:101.")
@rule_options
@dry_run_option
@click.pass_obj
def set_rule(session: Session, /, name: str, **options: object) -> None:
    """Change an HA rule. Omitted options keep their values.

    \b
    Examples:
      kvorum ha rule set near-san --nodes n1:2,n2,n3
      kvorum ha rule set dbs-apart --disable
    """
    if all(value is None for value in options.values()):
        raise InvalidInput("there is nothing to change", remedy="specify --nodes or another option; see --help")
    spec = session.client.ha.rule(name)
    changed(spec, options)
    session.client.ha.replace_rule(spec)
    click.echo(f"updated rule {name}")
    warn(session, name)


@rule.command()
@click.argument("name", shell_complete=live_names.rules)
@dry_run_option
@click.pass_obj
def remove(session: Session, name: str) -> None:
    """Remove an HA rule. Guests are not moved.

    \b
    Example:
      kvorum ha rule remove near-san
    """
    session.client.ha.remove_rule(name)
    click.echo(f"removed rule {name}")


@rule.command("list")
@output_option
@click.pass_obj
def list_rules(session: Session, output: str) -> None:
    """List HA rules in file order.

    Conflicts and parse errors are printed to standard error.

    \b
    Example:
      kvorum ha rule list -o json
    """
    found = session.client.ha.rules()
    rows = (rule_row(one) for one in found.rules)
    print_result(output, found, rows=rows, columns=COLUMNS, notes=troubles(found))


@rule.command()
@click.pass_obj
def check(session: Session) -> None:
    """Check HA rules for conflicts and parse errors.

    Exits with code 4 if any are found.

    \b
    Example:
      kvorum ha rule check
    """
    found = session.client.ha.rules()
    for text in (*troubles(found), *found.remarks):
        click.echo(text)
    if found.conflicts or found.problems:
        raise Refused(
            "the rules have conflicts or errors",
            remedy="change or remove one rule in each conflict: kvorum ha rule set NAME",
        )
    click.echo(f"{len(found.rules)} rules, no conflicts")


def warn(session: Session, name: str) -> None:
    """Warn about unknown nodes and guests in a rule. A typo in a strict rule can keep guests stopped."""
    try:
        remarks = session.client.ha.rules().remarks
    except KvorumError:
        return  # the rule is saved, but the caller may lack permission to read rules
    for remark in remarks:
        if remark.startswith(f"rule {name} "):
            click.echo(f"warning: {remark}", err=True)


def changed(wish: "pb.HaRule", options: Mapping[str, object]) -> None:
    """Apply command-line options to a rule message in place. Raises InvalidInput."""
    resources, nodes, after = options.get("resources"), options.get("nodes"), options.get("after")
    if isinstance(resources, str):
        del wish.resources[:]
        wish.resources.extend(split(resources))
    if isinstance(nodes, str):
        wish.nodes.clear()
        wish.nodes.update(parse_nodes(nodes))
    if isinstance(after, str):
        del wish.after[:]
        wish.after.extend(split(after))
    for key in ("affinity", "strict", "weight", "enabled", "comment", "delay_seconds", "deadline_seconds"):
        value = options.get(key)
        if value is not None:
            setattr(wish, key, value)
    for key, kind in (*OWN.items(), ("weight", "" if wish.kind == "start-order" else wish.kind)):
        if options.get(key) is not None and wish.kind != kind:
            name = key.removesuffix("_seconds")
            raise InvalidInput(
                f"a {wish.kind} rule has no {name} option", field=f"--{name}", remedy="see 'kvorum ha rule --help'"
            )


def parse_nodes(text: str) -> dict[str, int]:
    """Parse a node list such as `n1:2,n2` into {"n1": 2, "n2": 0}."""
    found: dict[str, int] = {}
    for item in split(text):
        name, colon, priority = item.partition(":")
        if colon and not (priority.isascii() and priority.isdigit() and int(priority) <= 1000):
            raise InvalidInput(
                f"invalid node priority {priority!r}", field="--nodes", remedy="use 0 to 1000, as in n1:2"
            )
        found[name] = int(priority) if colon else 0
    return found


def split(text: str) -> list[str]:
    return [item.strip() for item in text.split(",") if item.strip()]


def troubles(found: "pb.ListHaRulesResponse") -> list[str]:
    return [*(conflict.message for conflict in found.conflicts), *found.problems]


def rule_row(one: "pb.HaRule") -> dict[str, object]:
    ranked = sorted(one.nodes.items(), key=lambda item: (-item[1], item[0]))
    nodes = ", ".join(f"{name}:{priority}" if priority else name for name, priority in ranked)
    asks = f"on {nodes}" if one.kind == "node-affinity" else {"positive": "together"}.get(one.affinity, "apart")
    spec = f"soft, {one.weight}"
    if one.kind == "start-order":
        delay = f" + {one.delay_seconds} s" if one.delay_seconds else ""
        most = f", at most {one.deadline_seconds} s" if one.HasField("deadline_seconds") else ""
        asks, spec = f"after {', '.join(one.after)}{delay}{most}", "soft"
    return {
        "rule": one.id,
        "kind": one.kind,
        "resources": ",".join(one.resources),
        "constraint": asks,
        "strength": "strict" if one.strict else spec,
        "enabled": one.enabled,
        "comment": one.comment,
    }


COMMANDS = (rule,)
