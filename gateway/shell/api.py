"""Synchronous calls of REST operations in this process, and the output of the tasks that they start."""

import asyncio
from collections.abc import Mapping
from functools import cache, cached_property
from typing import Any

import rich_click as click

from gateway.direct import open_channel, run_operation
from gateway.envelope import CookieResult, Listing, TaskWaitResult, whole_numbers
from gateway.errors import no_such_guest
from gateway.handlers.shared_parameters import DIRECTORIES, name_of
from gateway.operation import Operation
from gateway.routes import OPERATIONS
from kvorum.cli.session import Session
from kvorum.client.tasks import require_success
from kvorum.errors import NotFound, Unreachable
from kvorum.ids import guest_resource
from kvorum.v1 import guest_pb2, task_pb2


@cache
def operations() -> dict[str, Operation]:
    """Return all operations by `METHOD /path`."""
    return {f"{one.method} {one.path}": one for one in OPERATIONS}


class Api:
    """The connection of one command. Task logs go to standard output, unless `log_to` is `stderr` or empty."""

    def __init__(self, session: Session, *, waits: bool = True) -> None:
        self.session = session
        self._waits = waits
        # The task that was not waited for.
        self.running_task = ""
        self.log_to = "stdout"
        # What to print instead of a task's log lines, by their beginning.
        self.replaced_lines: dict[str, str] = {}
        # The given options of `formats.OPTIONS`.
        self.output: Mapping[str, Any] = {}
        self._runner = asyncio.Runner()
        self._link, self._credential = self._runner.run(self._open())
        self._owners: dict[int, str] = {}

    async def _open(self) -> Any:
        # The channel belongs to the event loop that creates it.
        return open_channel(self.session)

    def close(self) -> None:
        self._runner.run(self._link.close())
        self._runner.close()

    @cached_property
    def node(self) -> str:
        """The name of the connected node."""
        return next(name_of(one.name) for one in self.session.client.cluster.nodes() if one.local)

    def call(self, route: str, parameters: Mapping[str, Any] | None = None) -> Any:
        """Call an operation, wait for its task if it starts one, and return its result.

        Raises `ApiError`, or KvorumError if the task fails.
        """
        operation, given = operations()[route], dict(parameters or {})
        if "node" in operation.path_parameters and "node" not in given:
            is_guest = "vmid" in operation.path_parameters
            given["node"] = self._owner(int(given["vmid"]), operation.path.split("/")[3]) if is_guest else self.node
        result = self._runner.run(run_operation(operation, given, self._link.agent(self._credential, client="")))
        if isinstance(result, TaskWaitResult):
            return {"upid": result.data, **result.task}
        if operation.method != "GET" and "wait" not in given and isinstance(result, str) and result.startswith("UPID:"):
            if self._waits:
                self._follow(result)
            else:
                self.running_task = result
        return whole_numbers(result.data if isinstance(result, Listing | CookieResult) else result)

    def forget_owners(self) -> None:
        """Look up each guest's node again in the next call."""
        self._owners.clear()

    def _owner(self, vmid: int, kind: str) -> str:
        if vmid not in self._owners:
            request = guest_pb2.GetGuestRequest(name=guest_resource(vmid), view=guest_pb2.GUEST_VIEW_BASIC)
            asking = self._link.agent(self._credential, client="").ask(request)
            try:
                self._owners[vmid] = name_of(self._runner.run(asking).guest.node)
            except NotFound:
                raise no_such_guest(self.node, DIRECTORIES[kind], vmid) from None
        return self._owners[vmid]

    def _follow(self, upid: str) -> None:
        """Print a task's log until it finishes. Ctrl-C cancels the task, as in Proxmox VE."""
        tasks, task = self.session.client.tasks, task_pb2.Task()
        try:
            for update in tasks.follow(upid):
                task = update.task if update.HasField("task") else task
                if update.line:
                    self._log(update.text)
        except KeyboardInterrupt:
            tasks.cancel(upid)
            click.echo(f"cancelling the task; follow it with 'kvorum task wait {upid}'", err=True)
            raise
        except Unreachable as error:
            error.remedy = f"the task may still be running; check with 'kvorum task wait {upid}'"
            raise
        require_success(task if task.HasField("end_time") else tasks.get(upid))

    def _log(self, line: str) -> None:
        line = next((new for start, new in self.replaced_lines.items() if line.startswith(start)), line)
        if line.startswith(("WARNING: ", "WARN: ")):
            click.echo(line, err=True)
        elif self.log_to and not line.startswith(("TASK OK", "TASK WARNINGS: ", "TASK ERROR: ")):
            click.echo(line, err=self.log_to == "stderr")
