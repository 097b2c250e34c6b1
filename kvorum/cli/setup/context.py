"""`kvorum context`: manage saved cluster connections."""

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli.live_names import context_names
from kvorum.cli.output import output_option
from kvorum.errors import InvalidInput


@click.group(cls=SynonymGroup)
def context() -> None:
    """Manage saved cluster connections.

    Contexts are stored in ~/.config/kvorum/contexts.json, readable only by you. Set KVORUM_CONTEXTS to use another
    file.

    \b
    Examples:
      kvorum login n1,n2,n3 --name home
      kvorum context add lab --credentials admin.json
      kvorum context use home
      kvorum --context lab guest list
    """


@context.command("list")
@output_option
def list_contexts(output: str) -> None:
    """List contexts, without secrets; * marks the current one.

    \b
    Example:
      kvorum context list
    """
    from datetime import datetime

    from kvorum.client.contexts import load_contexts

    known = load_contexts()
    rows: list[dict[str, object]] = [
        {
            "context": name,
            "in_use": name == known.current,
            "user": one.user,
            "shows": "token" if one.token else "ticket" if one.ticket else "certificate",
            "addresses": one.addresses,
            "ends": datetime.fromtimestamp(one.ticket_ends).astimezone().isoformat() if one.ticket else "",
        }
        for name, one in sorted(known.contexts.items())
    ]
    shown = (
        {
            **row,
            "context": f"{name} *" if row["in_use"] else name,
            "addresses": ",".join(map(str, known.contexts[name].addresses)),
        }
        for name, row in zip(sorted(known.contexts), rows, strict=True)
    )
    print_result(output, rows, rows=shown, columns=("context", "user", "shows", "addresses", "ends"))


@context.command()
@click.argument("name", shell_complete=context_names)
def use(name: str) -> None:
    """Switch to context NAME, or to the local node with -.

    \b
    Examples:
      kvorum context use home
      kvorum context use -
    """
    import msgspec

    from kvorum.client.contexts import Contexts, change_contexts

    def used(known: Contexts) -> Contexts:
        if name != "-":
            known.get(name)
        return msgspec.structs.replace(known, current="" if name == "-" else name)

    change_contexts(used)
    click.echo("switched to the local node" if name == "-" else f"switched to context {name}")


@context.command()
@click.argument("name")
@click.option("--credentials", "path", required=True, metavar="FILE",
              help="File created by 'kvorum cluster credentials'.")  # fmt: skip
@click.option("--use/--no-use", "is_used", default=True, show_default=True, help="Switch to the new context.")
def add(name: str, path: str, is_used: bool) -> None:
    """Add a context from a credentials file.

    To use a password or API token instead, run 'kvorum login'.

    \b
    Example:
      kvorum context add home --credentials admin.json
    """
    from kvorum.client import Credentials
    from kvorum.client.contexts import change_contexts

    credentials = Credentials.load(path)
    if not credentials.addresses:
        raise InvalidInput(
            f"{path} contains no node address", field="--credentials", remedy="create it again with --address"
        )
    change_contexts(lambda known: known.with_context(name, credentials, is_current=is_used))
    click.echo(f"added context {name}" + (" and switched to it" if is_used else ""))


@context.command()
@click.argument("name", shell_complete=context_names)
def remove(name: str) -> None:
    """Remove a context and its saved credentials.

    \b
    Example:
      kvorum context remove lab
    """
    from kvorum.client.contexts import change_contexts

    change_contexts(lambda known: known.without(name))
    click.echo(f"removed context {name}")
