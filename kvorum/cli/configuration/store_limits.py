"""`kvorum store limits` and `usage`: the config store's size limits and current usage."""

import re

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.cli.output import output_option
from kvorum.cli.session import Session
from kvorum.errors import InvalidInput

_SIZE = re.compile(r"(\d+)\s*(?:([KMG])(?:iB)?|B)?", re.IGNORECASE)
_SHIFT = {"": 0, "K": 10, "M": 20, "G": 30}


@click.command("limits")
@click.option("--file-bytes", "max_file_bytes", metavar="SIZE", help="Maximum size of one file.")
@click.option("--tree-bytes", "max_tree_bytes", metavar="SIZE", help="Maximum total size of all files.")
@click.option("--entries", "max_entries", metavar="NUMBER", help="Maximum number of files and directories.")
@click.option("--history-days", metavar="DAYS", help="Number of days of history to keep.")
@click.option("--history-bytes", metavar="SIZE", help="Maximum total size of old file versions.")
@click.option("--history-changes", metavar="NUMBER", help="Number of changes to keep.")
@click.option("--reason", default="", help="Reason to record with the change.")
@output_option
@click.pass_obj
def limits(session: Session, /, reason: str, output: str, **wanted: str | None) -> None:
    """Show or change the store's cluster-wide limits.

    Sizes accept the suffixes K, M and G.

    \b
    Examples:
      kvorum store limits
      kvorum store limits --file-bytes 2M --history-days 365
    """
    given = {name: parse_size(text, name) for name, text in wanted.items() if text is not None}
    settings = (
        session.client.settings.update(reason=reason, **given) if given else session.client.settings.get().settings
    )
    rows = ({"limit": field.name, "value": getattr(settings, field.name)} for field in settings.DESCRIPTOR.fields)
    print_result(output, settings, rows=rows, columns=("limit", "value"))


@click.command("usage")
@output_option
@click.pass_obj
def usage(session: Session, output: str) -> None:
    """Show the store's usage against its limits.

    At 80% of a limit, a warning appears here and in the cluster log.

    \b
    Example:
      kvorum store usage -o json
    """
    answer = session.client.settings.get()
    rows = (
        {"limit": use.name, "used": use.used, "of": use.limit, "share": f"{use.used * 100 // max(1, use.limit)} %"}
        for use in answer.uses
    )
    lines = [f"every change after index {answer.oldest_index} is kept"]
    notes = (f"{click.style('warning:', fg='yellow')} {warning}" for warning in answer.warnings)
    print_result(output, answer, rows=rows, columns=("limit", "used", "of", "share"), lines=lines, notes=notes)


def parse_size(text: str, field: str) -> int:
    """Parse a number with an optional binary suffix, such as `2M`. Raises InvalidInput."""
    match = _SIZE.fullmatch(text.strip())
    if match is None:
        raise InvalidInput(f"invalid number {text!r}", field=f"--{field.removeprefix('max_').replace('_', '-')}")
    return int(match[1]) << _SHIFT[(match[2] or "").upper()]
