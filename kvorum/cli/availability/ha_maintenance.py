"""`kvorum ha maintenance`, `disarm`, `arm`, `profile` and `confirm-off`: node-level and cluster-wide HA commands."""

import time
from typing import TYPE_CHECKING

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli.availability.ha_moves import finish
from kvorum.cli.availability.ha_status import format_seconds
from kvorum.cli.durations import parse_time
from kvorum.cli.output import output_option, print_table, short
from kvorum.cli.session import Session
from kvorum.errors import InvalidInput, TaskFailed, Timeout

if TYPE_CHECKING:
    from kvorum.client.ha import HaApi
    from kvorum.v1 import ha_pb2 as pb

POLL_S = 0.5
PLAN_COLUMNS = ("sid", "node", "target", "why")
PROFILE_COLUMNS = ("profile", "chosen", "tolerates", "pause", "kill", "reset", "T")


@click.group()
def maintenance() -> None:
    """Drain a node for maintenance, or return it to service.

    \b
    Examples:
      kvorum ha maintenance enable n2
      kvorum ha maintenance disable n2
    """


@maintenance.command()
@click.argument("node", shell_complete=live_names.nodes)
@click.option("--dry-run", is_flag=True, help="Show the migration plan without running it.")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@click.option("--wait/--no-wait", default=True, show_default=True, help="Wait until the node is drained.")
@click.option(
    "--timeout", "timeout_s", default=600.0, show_default=True, metavar="SECONDS", help="Maximum time to wait."
)
@click.pass_obj
def enable(session: Session, node: str, dry_run: bool, yes: bool, wait: bool, timeout_s: float) -> None:
    """Move all HA guests off NODE and place no new ones on it.

    The plan is shown first. VMs migrate live; containers are restarted. A guest that cannot move is reported with the
    reason and keeps running, and the command fails.

    \b
    Examples:
      kvorum ha maintenance enable n2 --dry-run
      kvorum ha maintenance enable n2 --yes --no-wait
    """
    api = session.client.ha
    print_plan(api.plan_maintenance(node), node)
    if dry_run:
        return
    if not yes:
        click.confirm(f"Put {node} into maintenance?", abort=True)
    finish(session, api.set_maintenance(node, enabled=True), wait=True)
    if wait:
        _wait_empty(api, node, timeout_s)


@maintenance.command()
@click.argument("node", shell_complete=live_names.nodes)
@click.pass_obj
def disable(session: Session, node: str) -> None:
    """Return NODE to service.

    Guests that were drained from it move back if failback is enabled.

    \b
    Example:
      kvorum ha maintenance disable n2
    """
    finish(session, session.client.ha.set_maintenance(node, enabled=False), wait=True)


def print_plan(plan: "pb.PlanHaMaintenanceResponse", node: str) -> None:
    if plan.outcomes:
        print_table([outcome_row(outcome) for outcome in plan.outcomes], columns=PLAN_COLUMNS)
    else:
        click.echo(f"no HA guest is on {node}")
    if plan.unmanaged:
        click.echo(f"not managed by HA, so they stay on {node}: {', '.join(plan.unmanaged)}", err=True)


def outcome_row(outcome: "pb.HaOutcome") -> dict[str, object]:
    return {
        "sid": outcome.sid,
        "node": short(outcome.node),
        "target": short(outcome.target_node) or "stays",
        "why": outcome.cause,
    }


def _wait_empty(api: "HaApi", node: str, timeout_s: float) -> None:
    """Wait for a node to drain, printing progress. Raises TaskFailed or Timeout if guests remain."""
    deadline = time.monotonic() + timeout_s
    waiting: dict[str, str] = {}
    while True:
        resources = [one for one in api.status().resources if is_there(one, node)]
        there = {one.sid: one.cause for one in resources}
        for sid in sorted(set(waiting) - set(there)):
            click.echo(f"{sid} has left", err=True)
        for sid, cause in there.items():
            if waiting.get(sid) != cause:
                click.echo(f"{sid}: {cause}", err=True)
        waiting = there
        if not there:
            click.echo(f"no HA guest runs on {node}")
            return
        is_blocked = all(one.move_blocked for one in resources)
        if is_blocked or time.monotonic() > deadline:
            left = "; ".join(f"{sid}: {cause}" for sid, cause in there.items())
            raise (TaskFailed if is_blocked else Timeout)(
                f"{node} still has guests: {left}",
                remedy="the node stays in maintenance and keeps draining; cancel with 'kvorum ha maintenance disable "
                f"{node}'",
            )
        time.sleep(POLL_S)


def is_there(resource: "pb.HaResource", node: str) -> bool:
    return short(resource.node) == node and resource.state not in ("stopped", "error", "")


@click.command()
@click.argument("node")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@click.pass_obj
def confirm_off(session: Session, node: str, yes: bool) -> None:
    """Confirm that NODE is powered off so that its guests fail over.

    Use this when an unresponsive node also renews its lease on shared storage ('slot:' in ha/settings.cfg) and that
    storage is unavailable. No timeout can then prove that the node is down. Requires root.

    Verify the power state yourself first. If the node is still running, its guests will run twice and corrupt their
    disks.

    \b
    Example:
      kvorum ha confirm-off n2
    """
    api = session.client.ha
    text = api.confirm_off(node)
    if not yes:
        click.confirm(
            f"{text.node} has not renewed its lease for {text.silent_seconds:.0f} s. Have you verified that it is off?",
            abort=True,
        )
    api.confirm_off(node, text.incarnation)
    click.echo(f"marked {text.node} as powered off; its guests will start elsewhere")


@click.command()
@click.option("--for", "for_text", required=True, metavar="TIME", help="Time until HA re-arms, such as 90s, 30m or 2h.")
@click.option("--mode", type=click.Choice(["freeze", "ignore"]), default="freeze", show_default=True,
              help="Resource mode, as in Proxmox VE. Guests keep running in both.")  # fmt: skip
@click.option("--wait/--no-wait", default=True, show_default=True, help="Wait until all leases are released.")
@click.option(
    "--timeout", "timeout_s", default=120.0, show_default=True, metavar="SECONDS", help="Maximum time to wait."
)
@click.pass_obj
def disarm(session: Session, for_text: str, mode: str, wait: bool, timeout_s: float) -> None:
    """Temporarily disable fencing, failover and watchdogs.

    Use this before network maintenance that affects all nodes. Guests keep running. If a node fails, its guests stay
    down until HA is re-armed.

    \b
    Examples:
      kvorum ha disarm --for 30m
      kvorum ha arm                 re-arm early
    """
    api = session.client.ha
    finish(session, api.disarm(for_s=parse_time(for_text, field="--for"), mode=mode), wait=True)
    deadline = time.monotonic() + timeout_s
    seen = ""
    while wait:
        state = api.status()
        if state.disarm.cause != seen:
            seen = state.disarm.cause
            click.echo(f"{state.disarm.state}: {seen}", err=True)
        # A node that is down cannot release its lease, which expires instead.
        is_free = all(node.lease_age_seconds < 0 or node.fence_in_seconds == 0 for node in state.nodes)
        if state.disarm.state == "disarmed" and is_free:
            click.echo(f"HA is disarmed and re-arms in {format_seconds(state.disarm.arms_in_seconds)}")
            return
        if time.monotonic() > deadline or not state.HasField("disarm"):
            raise Timeout(f"HA is {state.disarm.state or 'armed'}: {seen}", remedy="see 'kvorum ha status'")
        time.sleep(POLL_S)


@click.command()
@click.pass_obj
def arm(session: Session) -> None:
    """Re-arm HA before the disarm period ends.

    Nodes reacquire their leases, then HA resumes.

    \b
    Example:
      kvorum ha arm
    """
    finish(session, session.client.ha.arm(), wait=True)


@click.command()
@click.argument("name", required=False, type=click.Choice(["fast", "normal", "patient"]))
@click.option("--watchdog", "watchdog_s", default=0, type=click.IntRange(0, 60), metavar="SECONDS",
              help="Minimum timeout that the hosts' watchdogs support. Default: unchanged.")  # fmt: skip
@output_option
@click.pass_obj
def profile(session: Session, name: str | None, watchdog_s: int, output: str) -> None:
    """List the HA timing profiles, or select one.

    A profile sets how long a stall is tolerated and when failover begins. It can be changed while guests run.

    Times count from a node's last lease renewal: the node pauses its guests, kills them, and is reset by its watchdog.
    After time T, other nodes start the guests.

    \b
    Examples:
      kvorum ha profile
      kvorum ha profile fast
    """
    if name is not None:
        session.client.ha.set_profile(name, watchdog_s=watchdog_s)
    elif watchdog_s:
        raise InvalidInput(
            "--watchdog requires a profile name", remedy=f"kvorum ha profile normal --watchdog {watchdog_s}"
        )
    found = session.client.ha.profiles()
    print_result(output, found, rows=(profile_row(one) for one in found), columns=PROFILE_COLUMNS)


def profile_row(one: "pb.HaProfile") -> dict[str, object]:
    return {
        "profile": one.name,
        "chosen": "*" if one.chosen else "",
        "tolerates": f"{one.tolerates_seconds:g} s",
        "pause": f"{one.pause_after_seconds:g} s",
        "kill": f"{one.kill_after_seconds:g} s",
        "reset": f"{one.reset_after_seconds:g} s",
        "T": f"{one.takeover_after_seconds:.1f} s",
    }


COMMANDS = (maintenance, disarm, arm, profile, confirm_off)
