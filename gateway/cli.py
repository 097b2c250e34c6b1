"""`kvorum api`: run REST operations directly against the agent, with the same routes, validation and responses.

Root on a node needs no login. Remote callers need credentials, as for every other command.
"""

import asyncio
from collections.abc import Sequence
from functools import partial

import rich_click as click

from gateway.direct import open_channel, run_operation
from gateway.envelope import CookieResult, Listing, TaskWaitResult
from gateway.errors import ApiError, not_implemented
from gateway.parameters import Raw, merge
from gateway.schema import Value
from kvorum.cli.output import output_option, print_json, print_table
from kvorum.cli.session import Session
from kvorum.cli.setup.aliases import PROGRAMS


@click.group()
def api() -> None:
    """Call a REST API operation by path.

    \b
    Examples:
      kvorum api get /cluster/resources type=vm
      kvorum api get /nodes -o table
      kvorum api create /nodes/n1/qemu/100/status/start
      kvorum api set /nodes/n1/qemu/100/config memory=1024 delete=net1
      kvorum api delete /nodes/n1/qemu/100 purge=1
    """


def _command(name: str, method: str, help_text: str) -> None:
    @api.command(name, help=help_text)
    @click.argument("path")
    @click.argument("parameters", nargs=-1, metavar="[NAME=VALUE]...")
    @partial(output_option, default="json")
    @click.pass_obj
    def run(session: Session, path: str, parameters: Sequence[str], output: str) -> None:
        try:
            answer = asyncio.run(run_request(session, method, path, parse(parameters)))
        except ApiError as problem:
            raise _to_click_error(problem) from problem
        show(answer, output)


_command("get", "GET", "Read a resource (GET).")
_command("create", "POST", "Create a resource or run an action (POST).")
_command("set", "PUT", "Update a resource (PUT).")
_command("delete", "DELETE", "Delete a resource (DELETE).")


@api.command(hidden=True)
@click.argument("program", type=click.Choice(sorted(PROGRAMS)))
@click.argument("words", nargs=-1)
@click.pass_context
def pve(ctx: click.Context, program: str, words: Sequence[str]) -> None:
    """Run a Proxmox VE command. The links that 'kvorum aliases' creates lead here."""
    from gateway.shell.engine import run

    ctx.exit(run(ctx.obj, program, words))


async def run_request(session: Session, method: str, path: str, pairs: Sequence[tuple[str, Raw]]) -> Value:
    """Route, validate and run one API request, and return its result. Raises `ApiError`."""
    from gateway.routes import ROUTER

    route = ROUTER.find(method, path)
    if route is None:
        raise not_implemented(method, path)
    link, credential = open_channel(session)
    try:
        return await run_operation(route.operation, merge(route.parameters, pairs), link.agent(credential, client=""))
    finally:
        await link.close()


def parse(words: Sequence[str]) -> list[tuple[str, Raw]]:
    """Parse NAME=VALUE arguments. Raises UsageError for any other format."""
    pairs: list[tuple[str, Raw]] = []
    for word in words:
        name, equals, value = word.partition("=")
        if not equals or not name:
            raise click.UsageError(f"invalid parameter {word!r}: use NAME=VALUE")
        pairs.append((name.lstrip("-"), value))
    return pairs


def show(answer: Value, output: str) -> None:
    data = answer.data if isinstance(answer, Listing | CookieResult) else answer
    if isinstance(answer, TaskWaitResult):
        data = {"upid": answer.data, **answer.task}
    if output == "table" and isinstance(data, list) and all(isinstance(row, dict) for row in data):
        columns = list(dict.fromkeys(key for row in data if isinstance(row, dict) for key in row))
        print_table([row for row in data if isinstance(row, dict)], columns=columns)
    elif data is not None:
        print_json(data)


def _to_click_error(problem: ApiError) -> click.ClickException:
    lines = [problem.text.strip(), *(f"  {name}: {text}" for name, text in sorted(problem.errors.items()))]
    return click.ClickException(f"{problem.status} " + "\n".join(lines))
