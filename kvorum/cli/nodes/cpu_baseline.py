"""`kvorum cluster cpu`: the CPU types that allow live migration between all nodes."""

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.cli.output import output_option
from kvorum.cli.session import Session


@click.command("cpu")
@output_option
@click.pass_obj
def cpu_baseline(session: Session, output: str) -> None:
    """Show the CPU types with which a VM can migrate live to every node.

    \b
    Example:
      kvorum cluster cpu
    """
    found = session.client.drain.cpu_baseline()
    rows = (
        {"node": one.name, "model": one.model, "level": one.level, "extra": one.problem or " ".join(one.extra_features)}
        for one in found.nodes
    )
    print_result(
        output,
        found,
        rows=rows,
        columns=("node", "model", "level", "extra"),
        lines=[f"baseline: {found.level}", f"named models: {' '.join(found.models) or 'none'}"],
    )
