"""Prints a command's result in the format that `-o` asks for."""

from collections.abc import Iterable, Mapping, Sequence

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
) -> None:
    """Print `result` for scripts. For users, print the `fields`, the table of `rows` and the `lines` that are given."""
    if output == "json":
        print_json(result)
        return
    print_fields(fields or {})
    if columns:
        print_table(list(rows), columns=columns)
    for line in lines:
        click.echo(line)
