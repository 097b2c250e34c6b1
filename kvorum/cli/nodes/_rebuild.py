"""`kvorum cluster rebuild`: bring back a lost cluster's settings and guests from a backup storage."""

import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli.output import as_json, output_option, short
from kvorum.cli.progress import finish
from kvorum.cli.session import Session
from kvorum.errors import KvorumError, Refused, TaskFailed

if TYPE_CHECKING:
    from kvorum.v1.backup_pb2 import RebuildGuest


@click.command()
@click.argument("storage", shell_complete=live_names.storages)
@click.option("--config", "archive", default="", help="The configuration backup. Default: the newest on STORAGE.")
@click.option("--target-storage", default="", help="Storage for restored disks. Default: their original storages.")
@click.option("--dry-run", is_flag=True, help="Only show the plan.")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@output_option
@click.pass_obj
def rebuild(
    session: Session, storage: str, archive: str, target_storage: str, dry_run: bool, yes: bool, output: str
) -> None:
    """Bring back a lost cluster's settings, users and guests from the backups on STORAGE.

    A guest keeps its disks if they have survived, and is otherwise restored from its latest good backup. Nothing that
    this cluster has is overwritten, so the command can be repeated.

    \b
    Example:
      kvorum cluster rebuild vault --dry-run
    """
    backups = session.client.backups
    nodes = _nodes(session, storage)
    guests: list[RebuildGuest] = []
    for node in nodes:
        plan = backups.plan_rebuild(storage, node=node, archive=archive, nodes=nodes, target_storage=target_storage)
        archive = plan.archive
        guests += plan.guests
    _show(archive, sorted(guests, key=lambda one: one.vmid), output)
    if dry_run:
        return
    if not yes:
        click.confirm("Are the old nodes off, and should this plan be carried out?", abort=True, err=True)
    step = partial(backups.rebuild, storage, archive=archive, nodes=nodes, target_storage=target_storage)
    _wait(session, step("settings", node=nodes[0]))
    for node in nodes:
        _wait(session, step("guests", node=node))
    errors = [f"guest {one.vmid}: {one.note}" for one in guests if one.action == "blocked"]
    for one in (one for one in guests if one.action == "restore"):
        if error := _restore(session, one, target_storage):
            errors.append(f"guest {one.vmid}: {error}")
    present = {one.vmid for one in session.client.guests.list().guests}
    errors += [
        f"guest {one.vmid}: its disks have gone" for one in guests if one.action == "adopt" and one.vmid not in present
    ]
    if errors:
        raise TaskFailed("; ".join(errors), remedy="remove the cause and repeat the command; HA and jobs come last")
    _wait(session, step("automation", node=nodes[0]))
    if lost := [str(one.vmid) for one in guests if one.action == "lost"]:
        raise TaskFailed(
            f"the cluster is rebuilt, but these guests have neither disks nor a good backup: {', '.join(lost)}"
        )
    click.echo("the cluster is rebuilt; start the guests that HA does not manage", err=True)


def _nodes(session: Session, storage: str) -> list[str]:
    """Return the nodes that take part: the connected one first, and the other online ones if they share the storage."""
    from kvorum.v1.cluster_pb2 import NODE_STATE_ONLINE

    found = session.client.storages.get(storage)
    allowed = found.options.get("nodes", "").split(",")
    names = [
        short(one.name)
        for one in sorted(session.client.cluster.nodes(), key=lambda one: not one.local)
        if not one.witness and (one.local or (found.shared and one.state == NODE_STATE_ONLINE))
    ]
    if not (names := [name for name in names if allowed == [""] or name in allowed]):
        raise Refused(f"this node cannot restore guests from {storage}", remedy="run the command on one that has it")
    return names


def _show(archive: str, guests: Sequence["RebuildGuest"], output: str) -> None:
    rows = (
        {
            "guest": one.vmid,
            "name": one.name,
            "node": one.node,
            "action": one.action,
            "data": _age(one),
            "note": one.note,
        }
        for one in guests
    )
    print_result(
        output,
        {"archive": archive, "guests": [as_json(one) for one in guests]},
        fields={"settings": archive or "none: the storage has no configuration backup"},
        rows=rows,
        columns=("guest", "name", "node", "action", "data", "note"),
    )


def _age(guest: "RebuildGuest") -> str:
    if guest.action != "restore":
        return "surviving disks" if guest.action == "adopt" else ""
    hours = max(0.0, time.time() - guest.backup_time) / 3600
    age = f"{hours:.1f} hours" if hours < 48 else f"{hours / 24:.0f} days"
    return f"{time.strftime('%F %R', time.localtime(guest.backup_time))} ({age} old)"


def _wait(session: Session, upid: str) -> None:
    # The log goes to standard error, so that standard output has only the plan.
    finish(session, upid, wait=True, output="table")


def _restore(session: Session, guest: "RebuildGuest", storage: str) -> str:
    """Restore a guest, and return the error or an empty string."""
    backups = session.client.backups
    try:
        # The plan has no failed backups. A suspect one is the best there is, and restic checks what it reads.
        upid = backups.restore(guest.archive, guest.vmid, node=guest.node, storage=storage, allow_damaged=True)
        _wait(session, upid)
    except TaskFailed as error:
        # If the backup is at fault, the next plan has the one before it.
        with suppress(KvorumError):
            _wait(session, backups.verify(archive=guest.archive, node=guest.node))
        return error.message
    except KvorumError as error:
        return error.message
    return ""
