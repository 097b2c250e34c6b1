"""`kvorum cluster update`: upgrade the nodes one at a time."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import rich_click as click
from click.core import ParameterSource
from click.exceptions import Exit

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli.durations import parse_time
from kvorum.cli.escaping import printable
from kvorum.cli.output import Row, output_option, print_table, short
from kvorum.cli.session import Session
from kvorum.errors import NotFound, Refused, Unreachable, Unsupported

if TYPE_CHECKING:
    from kvorum.client import Client
    from kvorum.v1.update_pb2 import ClusterUpdate, NodeUpdatePlan

_PERMISSIONS = {
    "--restart-containers": "Move running containers, which restarts them.",
    "--stop-guests": "Shut down guests that cannot move, and start them after the reboot. Also restarts containers.",
    "--allow-removals": "Let apt remove packages other than kvorum.",
    "--allow-degraded": "Continue with a node offline, without failover capacity, or without quorum during a reboot.",
}
_wait_option = click.option(
    "--wait/--no-wait", default=True, show_default=True, help="Follow the update until it stops."
)


def _permission_options(command: Callable[..., Any]) -> Callable[..., Any]:
    for name, text in reversed(_PERMISSIONS.items()):
        command = click.option(name, is_flag=True, help=text)(command)
    return command


@click.group(invoke_without_command=True)
@click.option("--node", "nodes", multiple=True, metavar="NODE", shell_complete=live_names.nodes,
              help="Update only this node (repeatable, in order).")  # fmt: skip
@click.option("--reboot", type=click.Choice(["auto", "always", "never"]), default="auto", show_default=True,
              help="auto reboots a node only if it needs it.")  # fmt: skip
@click.option("--with-local-disks/--without-local-disks", default=True, help="Copy running VMs' local disks (default).")
@_permission_options
@click.option("--node-timeout", default="30m", show_default=True, metavar="TIME",
              help="How long to wait for running tasks, and for a node to return.")  # fmt: skip
@click.option("--refresh/--no-refresh", default=True, help="Download package lists for the plan (default).")
@click.option("--dry-run", is_flag=True, help="Show the plan without running it.")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@_wait_option
@output_option
@click.pass_context
def update(
    ctx: click.Context,
    /,
    nodes: tuple[str, ...],
    node_timeout: str,
    refresh: bool,
    dry_run: bool,
    yes: bool,
    wait: bool,
    output: str,
    **settings: Any,
) -> None:
    """Upgrade the packages of one node at a time, and drain and reboot it if needed.

    The update runs in the cluster, so it continues if this command or its node stops. It stops at the first failure.

    \b
    Examples:
      kvorum cluster update --dry-run
      kvorum cluster update --restart-containers
      kvorum cluster update status
    """
    if ctx.invoked_subcommand:
        if any(ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE for name in ctx.params):
            raise click.UsageError(f"put the options of '{ctx.invoked_subcommand}' after it")
        return
    from kvorum.v1.update_pb2 import ClusterUpdateOptions

    client = ctx.obj.client
    options = ClusterUpdateOptions(timeout_seconds=parse_time(node_timeout, field="--node-timeout"), **settings)
    if refresh:
        _refresh(client, nodes)
    plans = client.updates.plan(nodes, options)
    if dry_run or output != "json":
        print_result(output, plans, text=lambda: _print_plan(plans))
    if blockers := [f"{plan.name}: {one}" for plan in plans for one in plan.blockers]:
        raise Refused("the update cannot start" + (f": {'; '.join(blockers)}" if output == "json" else ""))
    if dry_run:
        return
    if not yes:
        click.confirm(f"Update {', '.join(plan.name for plan in plans)}?", abort=True, err=True)
    _finish(client, client.updates.start([plan.name for plan in plans], options), wait=wait, output=output)


@update.command()
@click.option("--follow", "-f", is_flag=True, help="Follow the update until it stops.")
@output_option
@click.pass_obj
def status(session: Session, follow: bool, output: str) -> None:
    """Show the current or latest update. Exits with 1 if it has failed.

    \b
    Example:
      kvorum cluster update status --follow
    """
    if (latest := session.client.updates.get()) is None:
        raise NotFound("there is no cluster update", remedy="start one with 'kvorum cluster update'")
    _finish(session.client, latest, wait=follow, output=output)


@update.command()
@output_option
@click.pass_obj
def pause(session: Session, output: str) -> None:
    """Stop before the next upgrade or drain. A node that has begun to drain is finished first.

    \b
    Example:
      kvorum cluster update pause
    """
    _finish(session.client, session.client.updates.pause(), wait=False, output=output)


@update.command()
@_permission_options
@_wait_option
@output_option
@click.pass_obj
def resume(session: Session, /, wait: bool, output: str, **permissions: bool) -> None:
    """Continue a paused or failed update.

    \b
    Example:
      kvorum cluster update resume --stop-guests
    """
    _finish(session.client, session.client.updates.resume(**permissions), wait=wait, output=output)


@update.command()
@click.option("--force", is_flag=True, help="End it now, and leave guests and HA maintenance as they are.")
@_wait_option
@output_option
@click.pass_obj
def cancel(session: Session, force: bool, wait: bool, output: str) -> None:
    """End the update once the current node has its guests back. A running upgrade or reboot is completed first.

    \b
    Example:
      kvorum cluster update cancel
    """
    if (cancelled := session.client.updates.cancel(force=force)).id:
        _finish(session.client, cancelled, wait=wait, output=output, is_cancel=True)


@update.command()
@click.argument("node", default="", shell_complete=live_names.nodes)
@click.pass_obj
def log(session: Session, node: str) -> None:
    """Print a node's log of its latest update, with apt's output.

    \b
    Example:
      kvorum cluster update log n2
    """
    for line in session.client.updates.log(node).splitlines():
        click.echo(printable(line))


def _refresh(client: "Client", nodes: Sequence[str]) -> None:
    click.echo("downloading package lists", err=True)
    upids = []
    for name in nodes or [short(node.name) for node in client.cluster.nodes()]:
        # The plan reports these nodes.
        with suppress(Unreachable, Unsupported, NotFound):
            upids.append(client.system.refresh(name))
    for upid in upids:
        client.tasks.wait(upid, timeout_s=1200)


def _print_plan(plans: Sequence["NodeUpdatePlan"]) -> None:
    packages: dict[tuple[str, ...], list[str]] = {}
    for plan in plans:
        for one in plan.packages:
            version = "" if one.action == "remove" else one.version
            packages.setdefault((one.name, one.action, one.old_version, version), []).append(plan.name)
    columns = ("package", "action", "installed", "new", "nodes")
    package_rows = [dict(zip(columns, (*key, ",".join(names)), strict=True)) for key, names in sorted(packages.items())]
    guest_rows = [
        {"node": plan.name, "vmid": one.vmid, "action": one.action, "target": one.target, "why": one.cause}
        for plan in plans
        for one in plan.guests
        if plan.reboot
    ]
    node_rows = [
        {
            "node": plan.name,
            "packages": sum(one.action != "keep" for one in plan.packages),
            "reboot": "yes" if plan.reboot else "no",
            "why": "; ".join(plan.reboot_reasons),
        }
        for plan in plans
    ]
    tables: list[Sequence[Row]] = [package_rows, guest_rows, node_rows]
    for rows in filter(None, tables):
        print_table(rows, columns=list(rows[0]))
        click.echo()
    for plan in plans:
        lines = [f"blocked: {one}" for one in plan.blockers] + [f"warning: {one}" for one in plan.warnings]
        lines += [f"VMs with an old QEMU: {', '.join(map(str, plan.old_qemu_vmids))}"] if plan.old_qemu_vmids else []
        for line in lines:
            click.echo(printable(f"{plan.name}: {line}"))


def _finish(client: "Client", latest: "ClusterUpdate", *, wait: bool, output: str, is_cancel: bool = False) -> None:
    if wait:
        latest = _follow(client, latest)
    print_result(output, latest, text=lambda: _print_status(latest))
    if latest.state == "failed" or (wait and latest.state != ("cancelled" if is_cancel else "finished")):
        raise Exit(1)


def _follow(client: "Client", first: "ClusterUpdate") -> "ClusterUpdate":
    latest, shown = first, ""
    try:
        for latest in client.updates.follow(first):
            node = next((one for one in latest.nodes if one.step not in ("done", "pending")), None)
            if node and (line := ": ".join(filter(None, (node.name, node.step, node.detail)))) != shown:
                click.echo(printable(shown := line), err=True)
    except KeyboardInterrupt:
        click.echo("\nthe update continues; see 'kvorum cluster update status'", err=True)
        raise click.Abort from None
    return latest


def _print_status(latest: "ClusterUpdate") -> None:
    rows = [
        {
            "node": node.name,
            "step": node.step,
            "packages": node.package_count,
            "rebooted": "yes" if node.rebooted else "no",
            "details": "; ".join(filter(None, (node.detail, *node.remarks))),
        }
        for node in latest.nodes
    ]
    print_table(rows, columns=list(rows[0]))
    click.echo(f"\nstate: {latest.state}")
    if latest.error:
        click.echo(printable(f"error: {latest.error}"))
    if latest.state == "failed":
        name = next(node.name for node in latest.nodes if node.step != "done")
        click.echo(f"see 'kvorum cluster update log {name}', then 'kvorum cluster update resume' or 'cancel'")
