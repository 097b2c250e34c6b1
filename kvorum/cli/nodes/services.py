"""`kvorum node service`: list and control a node's services."""

import time

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.cli.nodes.packages import node_option
from kvorum.cli.output import output_option
from kvorum.cli.session import Session
from kvorum.errors import PASSING

# How long the agent may be away.
_RESTART_S = 420.0


@click.group()
def service() -> None:
    """List and control a node's services. An action that could harm guests or running tasks is refused.

    \b
    Example:
      kvorum node service restart kvorum-gateway --node n2
    """


@service.command("list")
@node_option
@output_option
@click.pass_obj
def list_services(session: Session, node: str, output: str) -> None:
    """List the services and their states."""
    found = session.client.system.services(node)
    rows = (
        {"service": one.service, "state": one.state, "boot": one.unit_state, "description": one.description}
        for one in found
        if one.unit_state != "not-found"
    )
    print_result(output, found, rows=rows, columns=("service", "state", "boot", "description"))


def _add_action(action: str, summary: str) -> None:
    @service.command(action, help=summary)
    @click.argument("name")
    @node_option
    @output_option
    @click.pass_obj
    def control(session: Session, name: str, node: str, output: str) -> None:
        from kvorum.client.tasks import require_success

        upid = session.client.system.control_service(name, action, node=node)
        deadline = time.monotonic() + _RESTART_S
        # Polled, because a restart of the agent or the store ends streams.
        while True:
            try:
                if (task := session.client.tasks.get(upid)).HasField("end_time"):
                    break
            except PASSING as error:
                if time.monotonic() > deadline:
                    error.remedy = f"check the result with 'kvorum task wait {upid}'"
                    raise
            time.sleep(0.5)
        print_result(output, task)
        require_success(task)
        if output != "json":
            click.echo(f"{action} of {name} finished")


_add_action("start", "Start a service.")
_add_action("stop", "Stop a service.")
_add_action("restart", "Restart a service.")
_add_action("reload", "Reload a service, or restart it if it cannot reload.")
