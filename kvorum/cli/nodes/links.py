"""`kvorum cluster link`: redundant cluster networks."""

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli.output import output_option, print_table, short
from kvorum.cli.session import Session
from kvorum.errors import InvalidInput
from kvorum.v1 import cluster_pb2

_STATES = {cluster_pb2.LINK_STATE_UP: "up", cluster_pb2.LINK_STATE_DOWN: "down"}
_number_argument = click.argument("number", type=click.IntRange(0, 7))


def _pairs(texts: tuple[str, ...], form: str) -> dict[str, str]:
    pairs: dict[str, str] = {}
    for text in texts:
        key, _, address = text.partition("=")
        if not key or not address:
            raise InvalidInput(f"invalid argument {text!r}", remedy=f"write {form}")
        if key in pairs:
            raise InvalidInput(f"{key} is given twice")
        pairs[key] = address
    return pairs


def _own_links(_context: click.Context, _parameter: click.Parameter, texts: tuple[str, ...]) -> dict[int, str]:
    pairs = _pairs(texts, "NUMBER=IP")
    if not pairs.keys() <= set("1234567"):
        raise click.BadParameter("link numbers are 1 to 7; link 0 is set with --address")
    return {int(number): address for number, address in pairs.items()}


link_option = click.option(
    "--link",
    "links",
    multiple=True,
    metavar="NUMBER=IP",
    callback=_own_links,
    help="IP address of this node on an additional cluster link (repeatable).",
)


def print_links(nodes: list[cluster_pb2.Node]) -> None:
    rows = [
        {
            "link": one.number,
            "priority": one.priority,
            "node": short(node.name) + (" *" if node.local else ""),
            "address": one.address,
            "state": _STATES.get(one.state, "") + (", in use" if one.active else ""),
        }
        for node in nodes
        for one in node.links
    ]
    print_table(
        sorted(rows, key=lambda row: str(row["link"])), columns=("link", "priority", "node", "address", "state")
    )


@click.group(cls=SynonymGroup)
def link() -> None:
    """Manage redundant cluster links."""


@link.command("list")
@output_option
@click.pass_obj
def list_links(session: Session, output: str) -> None:
    """List each node's links, as seen from the connected node (*)."""
    nodes = list(session.client.cluster.nodes())
    print_result(output, nodes, text=lambda: print_links(nodes))


@link.command("set")
@_number_argument
@click.argument("addresses", nargs=-1, metavar="[NODE=IP]...")
@click.option(
    "--priority", type=click.IntRange(0, 255), help="The working link with the highest priority is used. Default: 0."
)
@click.pass_obj
def set_link(session: Session, number: int, addresses: tuple[str, ...], priority: int | None) -> None:
    """Add a link, or change its addresses or priority.

    Each address must already be configured on its host. Nodes that are not named keep theirs. A change that
    would break a working link is refused.

    \b
    Examples:
      kvorum cluster link set 1 n1=10.0.1.1 n2=10.0.1.2 n3=10.0.1.3
      kvorum cluster link set 1 --priority 10
    """
    session.client.cluster.set_link(number, _pairs(addresses, "NODE=IP"), priority=priority)
    click.echo(f"link {number} is set; check it with 'kvorum cluster link list'")


@link.command("remove")
@_number_argument
@click.argument("nodes", nargs=-1, metavar="[NODE]...")
@click.pass_obj
def remove_link(session: Session, number: int, nodes: tuple[str, ...]) -> None:
    """Remove a link, or only some nodes from it.

    Fails if it is the only working link between two nodes.

    \b
    Example:
      kvorum cluster link remove 1
    """
    session.client.cluster.remove_link(number, nodes)
    click.echo(f"removed {', '.join(nodes)} from link {number}" if nodes else f"removed link {number}")
