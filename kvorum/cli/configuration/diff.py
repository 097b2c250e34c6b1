"""`kvorum diff`: preview the changes that `kvorum apply` would make."""

import rich_click as click
from click.exceptions import Exit

from kvorum.cli._printing import print_result
from kvorum.cli.output import output_option
from kvorum.cli.session import Session

# Exit code for --exit-code, distinct from all error codes.
DIFFERS = 11

files_option = click.option(
    "-f", "--filename", "paths", multiple=True, required=True, metavar="FILE|DIR|-",
    help="YAML file or directory, or - for standard input (repeatable).",
)  # fmt: skip


@click.command()
@files_option
@click.option("--exit-code", is_flag=True, help=f"Exit with code {DIFFERS} if there are differences.")
@output_option
@click.pass_obj
def diff(session: Session, paths: tuple[str, ...], exit_code: bool, output: str) -> None:
    """Preview the changes that apply would make.

    \b
    Examples:
      kvorum diff -f cluster/
      kvorum get user alice@pve -o yaml | kvorum --context other diff -f -
    """
    from kvorum.cli.configuration.applying import as_rows, show, steps_of

    steps = steps_of(session.client, paths)
    print_result(output, as_rows(steps), text=lambda: show(steps) if steps else click.echo("no difference"))
    if steps and exit_code:
        raise Exit(DIFFERS)
