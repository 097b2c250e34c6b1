"""Pure formatting of usage and help texts."""

from collections.abc import Iterator

from gateway.schema import Kind, Schema
from gateway.shell.parser import REST, Syntax


def synopsis(command: str, syntax: Syntax) -> str:
    """Return a line with the command's arguments and required options."""
    words, left = [command], dict(syntax.parameters)
    for argument in syntax.arguments:
        schema = left.pop(name := argument.removesuffix(REST))
        shown = f"<{name}>{REST if argument.endswith(REST) else ''}"
        words.append(f"[{shown}]" if schema.optional else shown)
    required = [name for name, schema in left.items() if not schema.optional and schema.default is None]
    words += [f"--{name} {_value(left[name])}" for name in required]
    return " ".join([*words, *(["[OPTIONS]"] if len(left) > len(required) else [])])


def help_text(command: str, summary: str, syntax: Syntax) -> Iterator[str]:
    yield from (f"USAGE: {synopsis(command, syntax)}", "", f"  {summary}.", "")
    arguments = [argument.removesuffix(REST) for argument in syntax.arguments]
    for name in (*arguments, *sorted(syntax.parameters.keys() - set(arguments))):
        schema = syntax.parameters[name]
        default = "" if schema.default is None else f" (default={schema.default})"
        yield f"  {f'<{name}>' if name in arguments else f'--{name}'} {_value(schema)}{default}"
        if schema.description:
            yield f"        {schema.description}"


def _value(schema: Schema) -> str:
    return f"<{' | '.join(schema.choices) or (Kind.string if schema.kind is Kind.array else schema.kind)}>"
