"""`kvorum guest`: commands that work on both VMs and containers."""

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli.guests.disk_verbs import add_disk_verbs
from kvorum.cli.guests.guest_verbs import add_verbs
from kvorum.cli.output import output_option
from kvorum.cli.session import Session


@click.group(cls=SynonymGroup)
def guest() -> None:
    """Manage both VMs and containers.

    \b
    Examples:
      kvorum guest list
      kvorum guest migrate 100 n2
    """


@guest.command()
@click.argument("words", nargs=-1, required=True)
@click.option("--limit", type=click.IntRange(1, 1000), default=50, show_default=True, help="Maximum number of guests.")
@output_option
@click.pass_obj
def search(session: Session, words: tuple[str, ...], limit: int, output: str) -> None:
    """Find guests by name, tag, configured IP address, MAC address or notes.

    \b
    Examples:
      kvorum guest search 10.0.0.5
      kvorum guest search billing database
    """
    matches = session.client.guests.search(" ".join(words), limit=limit)
    rows = ({"vmid": one.vmid, "name": one.name, "field": one.field, "match": one.text} for one in matches)
    print_result(output, matches, rows=rows, columns=("vmid", "name", "field", "match"))


add_verbs(guest)
add_disk_verbs(guest)
