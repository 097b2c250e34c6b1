"""Prints a command's result in the format that `-o` asks for."""

from collections.abc import Callable, Iterable, Mapping, Sequence

import rich_click as click

from kvorum.cli.output import Row, print_fields, print_json, print_table


def print_result(
    output: str,
    result: object,
    *,
    fields: Mapping[str, object] | None = None,
    rows: Iterable[Row] = (),
    columns: Sequence[str] = (),
    lines: Iterable[str] = (),
    notes: Iterable[str] = (),
    text: Callable[[], object] | None = None,
) -> None:
    """Print `result` for scripts. For users, print the `fields`, the table of `rows` and the `lines` that are given.

    `notes` follow on standard error. `text` prints a layout that these cannot describe.
    """
    if output == "json":
        print_json(result)
        return
    print_fields(fields or {})
    if columns:
        print_table(list(rows), columns=columns)
    for line in lines:
        click.echo(line)
    for note in notes:
        click.echo(note, err=True)
    if text:
        text()
