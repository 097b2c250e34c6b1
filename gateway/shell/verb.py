"""The declarative definition of a shell command and its verbs."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import KW_ONLY, dataclass, field
from typing import TYPE_CHECKING, Any

from gateway.schema import Schema

if TYPE_CHECKING:
    from gateway.shell.api import Api

# Validated parameters by name.
Parameters = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Verb:
    """A verb that calls the operation `route` (`METHOD /path`), and follows the task if one starts.

    The operation's parameters are the verb's options, and `arguments` names those given by position. The node is
    implied: it is the guest's node, or else the local one.
    """

    route: str
    arguments: str = ""
    # Formats the result as lines. By default nothing is printed.
    show: Callable[[Any], Iterable[str]] | None = None
    _: KW_ONLY
    # Print the result in the format that `--output-format` selects.
    is_formatted: bool = False
    # Without an output option, print lists and objects as JSON unless standard output is a terminal.
    pipes_json: bool = False
    # Parameters that the user cannot set.
    fixed: Mapping[str, str] = field(default_factory=dict)
    # Replaces the single call, and returns the result.
    run: Callable[["Api", "Verb", Parameters], Any] | None = None
    # Further parameters, for `run`. With `inherits` false, they are the only ones.
    options: Mapping[str, Schema] = field(default_factory=dict)
    inherits: bool = True
    # Replaces the operation's summary.
    summary: str = ""
    # If false, print the ID of a task instead of following it.
    waits: bool = True


@dataclass(frozen=True, slots=True)
class Native:
    """A verb that runs a `kvorum` command, because it needs a terminal, a stream or something else that REST lacks."""

    command: str
    arguments: str
    summary: str
    parameters: Mapping[str, Schema] = field(default_factory=dict)
    # Converts the parameters to those of the command.
    adapt: Callable[[Parameters], Parameters] = dict


@dataclass(frozen=True, slots=True)
class Missing:
    """A Proxmox VE verb that Kvorum lacks, with the reason or the alternative."""

    reason: str


@dataclass(frozen=True, slots=True)
class Program:
    """A command. One without verbs, such as `vzdump`, has a single entry with an empty name."""

    verbs: Mapping[str, Verb | Native | Missing]
    aliases: Mapping[str, str] = field(default_factory=dict)


def missing(reason: str, *verbs: str) -> dict[str, Missing]:
    return dict.fromkeys(verbs, Missing(reason))
