"""Task progress output: a progress bar on a terminal, plain log lines otherwise."""

import sys
from typing import TYPE_CHECKING

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.cli.escaping import printable
from kvorum.errors import Timeout, Unreachable

if TYPE_CHECKING:
    from kvorum.cli.session import Session
    from kvorum.client import Client
    from kvorum.v1 import task_pb2 as pb


def finish(session: "Session", upid: str, *, wait: bool, output: str, timeout_s: float | None = None) -> None:
    """Follow a task until it finishes, or just print its UPID if `wait` is false.

    Raises Timeout if it is still running after `timeout_s`. Ctrl-C leaves the task running and prints how to cancel it.
    """
    if not wait:
        print_result(output, {"task": upid}, lines=[upid])
        return
    try:
        task = _follow(session.client, upid, quiet=output == "json", timeout_s=timeout_s)
    except Timeout:
        if timeout_s is None:
            raise
        remedy = "wait longer, or cancel it"
        raise Timeout(f"the task is still running after {timeout_s:g} s", remedy=remedy) from None
    except Unreachable as error:  # the connected node may not be the one running the task
        error.remedy = f"the task may still be running; check with 'kvorum task wait {upid}'"
        raise
    except KeyboardInterrupt:
        click.echo(f"\nthe task is still running; cancel it with 'kvorum task cancel {upid}'", err=True)
        raise click.Abort from None
    print_result(output, task)
    from kvorum.client.tasks import require_success

    require_success(task)


def _follow(client: "Client", upid: str, *, quiet: bool, timeout_s: float | None) -> "pb.Task":
    """Follow a task and return its final state.

    Prefer the last streamed state: the session may expire during a long task, so another call could fail.
    """
    if quiet or not sys.stderr.isatty():
        last = None
        for last in client.tasks.follow(upid, timeout_s=timeout_s):
            if last.line and not quiet:
                click.echo(last.text, err=True)
    else:
        last = _follow_with_bar(client, upid, timeout_s=timeout_s)
    return last.task if last is not None and last.task.HasField("end_time") else client.tasks.get(upid)


def _follow_with_bar(client: "Client", upid: str, *, timeout_s: float | None) -> "pb.StreamTaskLogResponse | None":
    from rich.console import Console
    from rich.progress import BarColumn, Progress, SpinnerColumn, TextColumn, TimeElapsedColumn

    columns = (
        SpinnerColumn(),
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        TextColumn("{task.fields[phase]}", markup=False),
        TimeElapsedColumn(),
    )
    with Progress(*columns, console=Console(file=sys.__stderr__), transient=True) as progress:
        bar = progress.add_task(printable(" ".join(upid.split(":")[5:7])), total=None, phase="")
        answer = None
        for answer in client.tasks.follow(upid, timeout_s=timeout_s):
            if answer.line:
                progress.console.print(printable(answer.text.expandtabs()), markup=False, highlight=False)
            if answer.HasField("task"):
                known = answer.task.progress >= 0
                progress.update(
                    bar,
                    total=1.0 if known else None,
                    completed=max(answer.task.progress, 0.0),
                    phase=printable(_phase(answer.task)),
                )
    return answer


def _phase(task: "pb.Task") -> str:
    if not task.HasField("waiting"):
        return task.phase
    return f"waiting for {task.waiting.subject}: queue position {task.waiting.place}"
