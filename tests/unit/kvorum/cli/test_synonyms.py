"""Both spellings of a verb work wherever they mean the same."""

import click

from kvorum.cli.main import root

# In a pool, add and remove concern members. `cluster remove` concerns a node, and `api` mirrors pvesh.
EXEMPT = ("kvorum pool", "kvorum cluster", "kvorum api")


def groups(path, command):
    if isinstance(command, click.Group):
        yield path, command
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from groups(f"{path} {name}", command.get_command(context, name))


def test_add_is_create_and_remove_is_delete():
    different = {
        path
        for path, group in groups("kvorum", root)
        for first, second in (("add", "create"), ("remove", "delete"))
        if group.get_command(click.Context(group), first) is not group.get_command(click.Context(group), second)
    }
    assert different == set(EXEMPT)
