"""A command group in which `add` and `create`, and `remove` and `delete`, mean the same."""

import rich_click as click

_SYNONYMS = {"add": "create", "create": "add", "remove": "delete", "delete": "remove"}


class SynonymGroup(click.RichGroup):
    """Accepts a verb's synonym. Help and completion show only the command's own name."""

    group_class = type

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return super().get_command(ctx, cmd_name) or super().get_command(ctx, _SYNONYMS.get(cmd_name, cmd_name))
