"""Running a shell command: find its verb, parse the options, call the operation and print the result."""

import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import replace

import rich_click as click

from gateway.errors import ApiError
from gateway.parameters import MISSING, check
from gateway.shell import formats, guest_steps, inputs, this_node
from gateway.shell.native import guest_line, native_arguments, released_arguments, run_native, split_own_options
from gateway.shell.parser import REST, UNKNOWN_OPTION, HelpRequested, Syntax, UsageError, find_verb, next_words, parse
from gateway.shell.table import PROGRAMS
from gateway.shell.usage import help_text, synopsis
from gateway.shell.verb import Missing, Native, Parameters, Verb
from kvorum.cli.session import Session
from kvorum.errors import InvalidInput, KvorumError, Unsupported

FAILURE = 255
# Perl exits with errno, which is ENOENT after a failed read of a guest's config.
NO_SUCH_GUEST = 2
NO_HANDLER = 1

_HELP_WORDS = ("help", "-h", "--help")
_WAIT_WORDS = ("--wait", "--no-wait")


def run(session: Session, program: str, words: Sequence[str]) -> int:
    """Run a command line and return its exit code."""
    try:
        return _run_pvesh(session, words) if program == "pvesh" else _run_program(session, program, words)
    except ApiError as error:
        status = f"{error.status} " if error.status == 400 else ""
        _print([status + error.text.strip(), *(f"{name}: {why}" for name, why in error.errors.items())], err=True)
        return NO_SUCH_GUEST if error.text.startswith("Configuration file ") else FAILURE
    except KvorumError as error:
        _print(filter(None, (error.message, error.remedy)), err=True)
    except UnicodeError:
        _print(["the input is not valid UTF-8"], err=True)
    except BrokenPipeError:
        raise
    except OSError as error:
        _print([f"{error.filename}: {error.strerror}" if error.filename else str(error)], err=True)
    return FAILURE


def _run_program(session: Session, program: str, words: Sequence[str]) -> int:
    verbs, aliases = PROGRAMS[program].verbs, PROGRAMS[program].aliases
    wants_help = bool(words) and words[0] in _HELP_WORDS
    name, rest = find_verb(words[wants_help:], verbs, aliases)
    command = f"{program} {name}".rstrip()
    verb = verbs.get(name)
    if isinstance(verb, Missing):
        raise Unsupported(f"'{command}' is not available: {verb.reason}")
    if verb is not None:
        return _run_verb(session, command, verb, ["--help"] if wants_help else rest, words)
    wants_help |= bool(rest) and rest[0] in _HELP_WORDS
    if not wants_help:
        problem = f"unknown command '{command} {rest[0]}'" if rest else f"incomplete command '{command}'"
        _print([f"ERROR: {problem}"], err=True)
    lines = [f"USAGE: {command} <COMMAND> [ARGS] [OPTIONS]", ""]
    for key, one in sorted(verbs.items()):
        if key.startswith(f"{name} ".lstrip()) and not isinstance(one, Missing):
            lines.append(f"       {synopsis(f'{program} {key}', syntax_of(one))}")
    _print([*lines, "", f"See '{program} help <COMMAND>' for the options."], err=not wants_help)
    return 0 if wants_help else FAILURE


def _run_pvesh(session: Session, words: Sequence[str]) -> int:
    from gateway.shell import pvesh

    # Every call reaches the right node through the agent, so `--noproxy` changes nothing.
    words = [word for word in words if word != "--noproxy"]
    if words[:1] == ["--nooutput"]:
        words = [*words[1:], "--quiet"]
    name, rest = find_verb(words, pvesh.VERBS, {})
    path, rest = pvesh.split_path(rest)
    if not name or not path:
        wants_help = any(word in _HELP_WORDS for word in words)
        _print([f"USAGE: pvesh <{' | '.join(next_words('', pvesh.VERBS))}> <api_path> [OPTIONS]"], err=not wants_help)
        return 0 if wants_help else FAILURE
    try:
        if name != "usage":
            return _run_verb(session, f"pvesh {name} {path}", pvesh.verb_for(name, path), rest, words)
        for one, verb in pvesh.verbs_at(path).items():
            _print(help_text(f"pvesh {one} {path}", _summary(verb), syntax_of(verb)))
    except pvesh.NoHandlerError as error:
        _print([error.text], err=True)
        return NO_HANDLER
    return 0


def _run_verb(session: Session, command: str, verb: Verb | Native, rest: Sequence[str], words: Sequence[str]) -> int:
    program, syntax = command.partition(" ")[0], syntax_of(verb)
    # `--output` is a prefix of `--output-format`, but selects the JSON of Kvorum's own commands.
    has_output = not syntax.ends_with_command and any(word.partition("=")[0] in ("-o", "--output") for word in rest)
    others, own = ([*rest], []) if syntax.ends_with_command else split_own_options(rest)
    if program in this_node.DIRECTORIES and own and "--help" not in rest:
        # These options select the 0.2 command, which must not change what the rest of the line means.
        with suppress(UsageError, HelpRequested):
            if arguments := released_arguments(program, [*guest_line(command, others, syntax), *own]):
                return _run_released(session, program, arguments)
    if has_output and (arguments := released_arguments(program, words)):
        return _run_released(session, program, arguments)
    try:
        given = _parameters(rest, syntax, reads_inputs=program != "pvesh")
    except HelpRequested:
        _print(help_text(command, _summary(verb), syntax))
        return 0
    except UsageError as error:
        if MISSING not in error.errors.values() and (arguments := released_arguments(program, words, error.errors)):
            return _run_released(session, program, arguments)
        waits = [word for word in own if word in _WAIT_WORDS]
        if isinstance(verb, Verb) and waits and error.errors.get(waits[0].removeprefix("--")) == UNKNOWN_OPTION:
            verb = verb if waits[-1] == "--wait" else _without_waiting(command, verb)
            return _run_verb(session, command, verb, [word for word in rest if word not in waits], words)
        problems = (f"{name}: {why}" for name, why in error.errors.items())
        _print([f"400 {error}", *problems, synopsis(command, syntax)], err=True)
        return FAILURE
    if program in this_node.DIRECTORIES and "vmid" in given and command.split()[1] not in ("create", "restore"):
        this_node.require_here(session, program, given["vmid"])
    if command in ("pct exec", "pct enter") and this_node.can_attach(session, given["vmid"]):
        this_node.attach(given["vmid"], given.get("command", ()), keeps_environment=given.get("keep-env", True))
    if command in ("pct push", "pct pull"):
        given["attach"] = this_node.can_attach(session, given["vmid"])
    if isinstance(verb, Native):
        try:
            run_native(native_arguments(verb, given))
        except click.ClickException as error:
            # Click's exit code for a bad argument would mean that the guest does not exist.
            raise InvalidInput(error.format_message()) from None
    else:
        _call(session, verb, given)
    return 0


def _without_waiting(command: str, verb: Verb) -> Verb:
    if verb.run not in (None, *guest_steps.ENDING_WITH_TASK):
        raise Unsupported(f"'{command}' has to wait for each of its steps", remedy="leave out --no-wait")
    return replace(verb, waits=False)


def _run_released(session: Session, program: str, arguments: Sequence[str]) -> int:
    if program in this_node.DIRECTORIES and arguments[0] != "backup":
        # The ID follows the command's name, except for a guest that is being created.
        for vmid in _integers(arguments[2:3]):
            this_node.require_here(session, program, vmid)
    run_native(arguments)
    return 0


def _integers(words: Iterable[str]) -> Iterator[int]:
    """Yield the words that Click accepts as integers, which may have a sign or surrounding white space."""
    for word in words:
        with suppress(ValueError):
            yield int(word)


def syntax_of(verb: Verb | Native) -> Syntax:
    """Return what a verb accepts. The operations are loaded only if it needs one, since that takes time."""
    arguments = verb.arguments.split()
    if isinstance(verb, Native):
        return Syntax(verb.parameters, arguments, ends_with_command=verb.arguments.endswith(REST))
    from gateway.shell.api import operations

    operation = operations()[verb.route]
    # `wait` is of no use, since tasks are followed to their end.
    implied = {"wait", *verb.fixed, *({"node"} & set(operation.path_parameters) - set(arguments))}
    inherited = {name: one for name, one in operation.parameters.items() if verb.inherits and name not in implied}
    return Syntax(
        {**(formats.OPTIONS if verb.is_formatted else {}), **inherited, **verb.options}, arguments, inputs.BARE
    )


def _summary(verb: Verb | Native) -> str:
    if isinstance(verb, Native) or verb.summary:
        return verb.summary
    from gateway.shell.api import operations

    return operations()[verb.route].summary


def _parameters(words: Sequence[str], syntax: Syntax, *, reads_inputs: bool) -> Parameters:
    """Parse and validate a verb's words. Raises UsageError or HelpRequested."""
    values = parse(words, syntax if reads_inputs else Syntax(syntax.parameters, syntax.arguments, inputs.SWITCHES))
    if reads_inputs:
        values = inputs.resolve_inputs(values, syntax.parameters)
    try:
        return check(values, syntax.parameters)  # type: ignore[arg-type]  # list[str] is not a list[Raw]
    except ApiError as error:
        raise UsageError(error.text, error.errors) from None


def _call(session: Session, verb: Verb, given: Parameters) -> None:
    from gateway.shell.api import Api, operations

    operation = operations()[verb.route]
    names = formats.OPTIONS.keys() & given.keys() - operation.parameters.keys()
    is_piped = verb.pipes_json and not names and not is_terminal()
    with closing(Api(session, waits=verb.waits)) as api:
        if verb.is_formatted:
            api.output = {name: given.pop(name) for name in names}
            api.log_to = "stdout" if formats.is_text(api.output) and not is_piped else "stderr"
        given |= verb.fixed
        result = verb.run(api, verb, given) if verb.run else api.call(verb.route, given)
    if api.running_task:
        _print([api.running_task])
    elif is_piped:
        _print(formats.format_for_pipe(result))
    elif verb.is_formatted:
        _print(formats.format_result(result, api.output, path=operation.path, is_utf8=inputs.is_utf8()))
    elif verb.show:
        _print(verb.show(result))


def is_terminal() -> bool:
    return sys.stdout.isatty()


def _print(lines: Iterable[str], *, err: bool = False) -> None:
    click.echo("".join(f"{line}\n" for line in lines), nl=False, err=err)
