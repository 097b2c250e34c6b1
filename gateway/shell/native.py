"""Running `kvorum` commands on behalf of a shell command."""

from collections.abc import Collection, Sequence

import rich_click as click
from click import Group, get_current_context
from click.exceptions import ClickException

from gateway.shell.inputs import with_unit
from gateway.shell.parser import REST, Syntax, parse
from gateway.shell.verb import Native, Parameters
from kvorum.cli.setup.alias_translation import translate
from kvorum.errors import KvorumError

_OWN_FLAGS = ("--wait", "--no-wait", "--dry-run")
_OWN_VALUES = ("-o", "--output")


def native_arguments(verb: Native, given: Parameters) -> list[str]:
    """Return the `kvorum` arguments for a verb. Arguments that the command takes as options become options."""
    values = verb.adapt(given)
    positional: list[str] = []
    options = {name for parameter in find_command(verb.command.split()).params for name in parameter.opts}
    for argument in verb.arguments.split():
        if (name := argument.removesuffix(REST)) in values and f"--{name}" not in options:
            value = values.pop(name)
            positional += value if isinstance(value, list) else [str(value)]
    pairs = ((name, one) for name, value in values.items() for one in (value if isinstance(value, list) else [value]))
    flags = [f"--{name}" if value is True else f"--{name}={value}" for name, value in pairs if value is not False]
    return [*verb.command.split(), *flags, "--", *positional]


def split_own_options(words: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return a line's other words, and the options that change only waiting and output."""
    others: list[str] = []
    own: list[str] = []
    for word in words:
        is_value = bool(own) and own[-1] in _OWN_VALUES
        is_own = word in _OWN_FLAGS or word.partition("=")[0] in _OWN_VALUES
        (own if is_value or is_own else others).append(word)
    return others, own


def guest_line(command: str, words: Sequence[str], syntax: Syntax) -> list[str]:
    """Return a `qm` or `pct` line without abbreviations or implied units. Raises what `parse` does."""
    values = {name: [value] if isinstance(value, str) else value for name, value in parse(words, syntax).items()}
    if command.endswith(" resize"):
        values["size"] = [with_unit(values["size"][0])]
    positional = [value for name in syntax.arguments for value in values.pop(name.removesuffix(REST), ())]
    options = [f"--{name}={value}" for name, repeated in values.items() for value in repeated]
    return [*command.split()[1:], *positional, *options]


def released_arguments(program: str, words: Sequence[str], invalid: Collection[str] = ()) -> list[str] | None:
    """Return the `kvorum` arguments for a line that only Kvorum 0.2 accepts, such as `qm start 100 --no-wait`, or None.

    That release passed on any unknown option as a setting, which does not make the `invalid` ones valid.
    """
    # REST operations have parameters named `wait` and `dry-run`.
    own = _OWN_VALUES if program == "pvesh" else _OWN_VALUES + _OWN_FLAGS
    invalid = {*invalid, *(option.lstrip("-") for option in own)}
    try:
        arguments = translate(program, words)
        if "--help" in arguments or any(word.partition("=")[0] in invalid for word in arguments if "=" in word):
            return None
        with find_command(arguments).make_context(arguments[1], arguments[2:], parent=get_current_context()):
            return arguments
    except (KvorumError, ClickException):
        return None


def run_native(arguments: Sequence[str]) -> None:
    """Run a `kvorum` command with the current session. Raises KvorumError."""
    root = get_current_context().find_root()
    group = find_command(arguments[:1])
    with group.make_context(arguments[0], list(arguments[1:]), parent=root) as context:
        group.invoke(context)


def find_command(arguments: Sequence[str]) -> click.Command:
    """Return the `kvorum` command that the first two arguments name."""
    root = get_current_context().find_root()
    command = root.command
    for name in arguments[:2]:
        assert isinstance(command, Group)
        found = command.get_command(root, name)
        assert found is not None, arguments
        command = found
    return command
