"""Pure parsing of command lines in the syntax of Perl's Getopt::Long, which Proxmox VE uses.

An option has one or two dashes, any case and any unique prefix. Its value follows `=` or is the next word. Options and
arguments may alternate, and `--` ends the options.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from gateway.schema import Kind, Schema, find

# Ends the name of a last argument that takes all remaining words.
REST = "..."
UNKNOWN_OPTION = "unknown option"
_NUMBERED = "[n]"

Values = dict[str, str | list[str]]


class UsageError(Exception):
    """An invalid command line. `errors` has the problem of each option that is at fault."""

    def __init__(self, message: str, errors: Mapping[str, str] | None = None) -> None:
        super().__init__(message)
        self.errors = dict(errors or {})


class HelpRequested(Exception):
    """The command line contains `--help` or `-h` in the place of an option."""


@dataclass(frozen=True, slots=True)
class Syntax:
    """What a verb accepts. `arguments` names the parameters that are given by position."""

    parameters: Mapping[str, Schema]
    arguments: Sequence[str] = ()
    # The value of each non-boolean option that may be given without one.
    bare: Mapping[str, str] = field(default_factory=dict)
    # Options end where the last argument begins, because that is a command with options of its own.
    ends_with_command: bool = False


def parse(words: Sequence[str], syntax: Syntax) -> Values:
    """Return the unconverted value of each given parameter. Raises UsageError or HelpRequested."""
    values: Values = {}
    plain: list[str] = []
    left = list(reversed(words))
    while left and not (syntax.ends_with_command and len(plain) >= len(syntax.arguments)):
        word = left.pop()
        if word == "--":
            break
        if word in ("-h", "--help"):
            raise HelpRequested
        if not _is_option(word):
            plain.append(word)
            continue
        spelling, equals, value = word.removeprefix("-").removeprefix("-").partition("=")
        name, schema = _find_option(spelling, syntax.parameters)
        if not equals:
            bare = "1" if schema.kind is Kind.boolean else syntax.bare.get(name)
            if left and (bare is None or not _is_option(left[-1])):
                value = left.pop()
            elif bare is None:
                raise UsageError("unable to parse option", {name: "this option requires a value"})
            else:
                value = bare
        _add(values, name, schema, value)
    _assign([*plain, *reversed(left)], syntax, values)
    return values


def _is_option(word: str) -> bool:
    return word.startswith("-") and len(word) > 1


def _find_option(spelling: str, parameters: Mapping[str, Schema]) -> tuple[str, Schema]:
    wanted = spelling.lower()
    names = {name.lower(): name for name in parameters}
    if not wanted.endswith(_NUMBERED) and (schema := find(parameters, name := names.get(wanted, wanted))):
        return name, schema
    matches = sorted(name for lower, name in names.items() if wanted and lower.startswith(wanted))
    if len(matches) == 1 and not matches[0].endswith(_NUMBERED):
        return matches[0], parameters[matches[0]]
    problem = f"ambiguous option ({', '.join(matches)})" if matches else UNKNOWN_OPTION
    raise UsageError("unable to parse option", {spelling: problem})


def _add(values: Values, name: str, schema: Schema, value: str) -> None:
    """Store a value. Repeating an option extends a list and replaces any other value."""
    if schema.is_list or schema.kind is Kind.array:
        earlier = values.setdefault(name, [])
        assert isinstance(earlier, list)
        earlier.append(value)
    else:
        values[name] = value


def _assign(plain: list[str], syntax: Syntax, values: Values) -> None:
    for argument in syntax.arguments:
        name = argument.removesuffix(REST)
        schema, count = syntax.parameters[name], len(plain) if argument.endswith(REST) else 1
        for value in plain[:count]:
            _add(values, name, schema, value)
        plain = plain[count:]
        if name not in values and not schema.optional:
            raise UsageError("not enough arguments")
    if plain:
        # An empty shell variable makes an option consume the next one, whose value is then left over.
        suspects = (name for name, value in values.items() if isinstance(value, str) and _is_option(value))
        raise UsageError("too many arguments", dict.fromkeys(suspects, "the value seems to be missing"))


def find_verb(words: Sequence[str], verbs: Collection[str], aliases: Mapping[str, str]) -> tuple[str, list[str]]:
    """Return the verb, such as `user token add`, and the words after it. Each of its words may be a unique prefix.

    If the words name no verb, the result is the group that they do name, which may be empty.
    """
    found, rest = "", list(words)
    while found not in verbs and rest:
        if target := aliases.get(f"{found} {rest[0]}".lstrip()):
            return target, rest[1:]
        choices = next_words(found, verbs)
        matches = [rest[0]] if rest[0] in choices else [word for word in choices if word.startswith(rest[0])]
        if len(matches) != 1 or not rest[0]:
            break
        found, rest = f"{found} {matches[0]}".lstrip(), rest[1:]
    return found, rest


def next_words(group: str, verbs: Iterable[str]) -> list[str]:
    """Return the words that may follow `group`, sorted."""
    prefix = f"{group} ".lstrip()
    return sorted({verb.removeprefix(prefix).partition(" ")[0] for verb in verbs if verb.startswith(prefix)})
