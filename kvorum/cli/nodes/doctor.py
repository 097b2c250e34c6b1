"""`kvorum doctor`: diagnose a node."""

import json
import os
import subprocess
import sys

import rich_click as click
from click.exceptions import Exit

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli.output import output_option
from kvorum.cli.session import Session
from kvorum.errors import CommandFailed, PermissionDenied
from kvorum.node import AGENT_SOCKET

_COLORS = {"ok": "green", "warning": "yellow", "failure": "red"}


@click.command()
@click.argument("node", default="", shell_complete=live_names.nodes)
@output_option
@click.pass_obj
def doctor(session: Session, node: str, output: str) -> None:
    """Check a node's hardware, services and cluster state, and suggest fixes.

    NODE defaults to the connected node. On the node itself, this also works while the daemons are down.
    Exits with 1 if a check fails.
    """
    if node or session.endpoint().target != f"unix:{AGENT_SOCKET}":
        found = session.client.nodes.diagnose(node)
        checks = [{"name": one.name, "status": one.status, "message": one.message, "fix": one.fix} for one in found]
    else:
        checks = _check_this_host()
    lines = []
    for check in checks:
        status = click.style(f"{check['status']:8}", fg=_COLORS.get(check["status"]))
        lines.append(f"{status} {check['name']:18} {check['message']}")
        if check["fix"]:
            lines.append(f"{'':27} fix: {check['fix']}")
    print_result(output, checks, lines=lines)
    if any(check["status"] == "failure" for check in checks):
        raise Exit(1)


def _check_this_host() -> list[dict[str, str]]:
    if os.geteuid() != 0:
        raise PermissionDenied("checking this host requires root", remedy="use sudo, or log in with 'kvorum login'")
    # -P keeps the working directory off the module path.
    done = subprocess.run([sys.executable, "-P", "-m", "agent.doctor"], stdout=subprocess.PIPE, check=False)
    if done.returncode:
        raise CommandFailed(f"the checks exited with status {done.returncode}")
    checks: list[dict[str, str]] = json.loads(done.stdout)
    return checks
