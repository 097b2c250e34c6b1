"""What makes `qm` and `pct` commands of one node: they leave other nodes' guests alone, and enter containers directly."""

import os
import sys
from collections.abc import Sequence

import rich_click as click

from gateway.errors import no_such_guest
from kvorum.cli.session import Session
from kvorum.errors import NotFound, PermissionDenied
from kvorum.node import AGENT_SOCKET
from kvorum.v1.guest_pb2 import GUEST_KIND_CONTAINER, GUEST_KIND_VM, GUEST_STATE_RUNNING

DIRECTORIES = {"qm": "qemu-server", "pct": "lxc"}
SCOPE = "qm-scope"
_OTHER_KIND = {"qm": GUEST_KIND_CONTAINER, "pct": GUEST_KIND_VM}


def _node_of(session: Session) -> str:
    return next(node.name for node in session.client.cluster.nodes() if node.local)


def require_here(session: Session, program: str, vmid: int) -> None:
    """Raise ApiError unless the guest is on the connected node, or the cluster lets `program` reach other nodes.

    Scripts rely on this: their error handlers destroy the ID that they could not create.
    """
    node = _node_of(session)
    absent = no_such_guest(node.removeprefix("nodes/"), DIRECTORIES[program], vmid)
    try:
        guest = session.client.guests.get(vmid)
        if guest.kind == _OTHER_KIND[program]:
            raise absent
        owner = guest.node
        is_wide = owner != node and session.client.options.get().settings.get(SCOPE) != "node"
    except NotFound:
        raise absent from None
    except PermissionDenied:
        # The command may need other privileges than these questions.
        return
    where = f"guest {vmid} is on node {owner.removeprefix('nodes/')}"
    if is_wide:
        click.echo(f"warning: {where}; 'kvorum cluster set {SCOPE}=node' keeps {program} to this node", err=True)
    elif owner != node:
        absent.text += f"\n{where}: run {program} there, or use kvorum"
        raise absent


def can_attach(session: Session, vmid: int) -> bool:
    """Return whether this process runs as root on the node of a running container, and so can use lxc-attach."""
    if os.geteuid() or session.endpoint().target != f"unix:{AGENT_SOCKET}":
        return False
    guest = session.client.guests.get(vmid)
    return guest.state == GUEST_STATE_RUNNING and guest.node == _node_of(session)


def attach(vmid: int, command: Sequence[str], *, keeps_environment: bool) -> None:
    """Replace this process by lxc-attach. The command has this terminal and environment, and depends on no daemon."""
    if sys.stdin is None:
        # lxc-attach fails if the caller has closed it.
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        os.set_inheritable(0, True)
    environment = "--keep-env" if keeps_environment else "--clear-env"
    os.execvp("lxc-attach", ["lxc-attach", "--name", str(vmid), environment, "--", *command])  # noqa: S606
