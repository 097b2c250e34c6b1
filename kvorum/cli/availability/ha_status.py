"""`kvorum ha status` and `watch`: the state of the manager, node leases and resources."""

import time
from typing import TYPE_CHECKING

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.cli.availability._ha_state import format_state
from kvorum.cli.output import output_option, print_fields, print_table, short
from kvorum.cli.session import Session

if TYPE_CHECKING:
    from kvorum.v1 import ha_pb2 as pb

POLL_S = 1.0
NODE_COLUMNS = ("node", "state", "lease age", "T", "fence in", "maintenance", "watchdog")
FENCE_COLUMNS = ("node", "fence method", "last verified", "problem")
NO_QUORUM = "NO: starts and fencing are suspended; showing the last known state"
RESOURCE_COLUMNS = ("sid", "requested", "state", "node", "target", "retry in", "cause")


@click.command()
@output_option
@click.pass_obj
def status(session: Session, output: str) -> None:
    """Show the HA manager, node leases, resources and problems.

    \b
    Examples:
      kvorum ha status
      kvorum ha status -o json | jq '.resources[] | select(.state == "error")'
    """
    state = session.client.ha.status(with_reserve=True)
    print_result(output, state, text=lambda: print_status(state))


@click.command()
@click.option("-n", "--count", default=0, metavar="TIMES", help="Exit after this many changes (0: run until Ctrl-C).")
@click.pass_obj
def watch(session: Session, count: int) -> None:
    """Print changes to HA nodes, resources and the armed state.

    \b
    Example:
      kvorum ha watch
    """
    seen: dict[str, str] = {}
    shown = 0
    while True:
        for name, text in lines_of(session.client.ha.status()).items():
            if seen.get(name) != text:
                seen[name] = text
                click.echo(f"{time.strftime('%H:%M:%S')}  {name}: {text}")
                shown += 1
                if shown == count:
                    return
        time.sleep(POLL_S)


def lines_of(state: "pb.GetHaStatusResponse") -> dict[str, str]:
    """Return the status lines that `watch` compares, without ages and timers."""
    found = {"manager": short(state.manager_node) or "none", "HA": state.disarm.state or "armed"}
    found |= {short(node.name): node.state for node in state.nodes}
    for resource in state.resources:
        where = " -> ".join(short(name) for name in (resource.node, resource.target) if name)
        cause = "start is hung in the hypervisor" if resource.start_hangs_seconds else resource.cause
        found[resource.sid] = f"{format_state(resource)} on {where or 'no node'} ({cause})"
    found |= {f"problem {number}": text for number, text in enumerate(state.problems, start=1)}
    return found


def print_status(state: "pb.GetHaStatusResponse") -> None:
    print_fields(
        {
            "quorum": "yes" if state.quorate else NO_QUORUM,
            "manager": short(state.manager_node),
            "profile": format_profile(state.profile),
            "HA": format_arming(state),
            **({"reserve": format_reserve(state.reserve)} if state.HasField("reserve") else {}),
        }
    )
    click.echo()
    # Show the slot column only if a node uses one.
    slots = ("slot",) if any(node.slot for node in state.nodes) else ()
    print_table([node_row(node) for node in state.nodes], columns=(*NODE_COLUMNS, *slots))
    if rows := fence_rows(state):
        click.echo()
        print_table(rows, columns=FENCE_COLUMNS)
    click.echo()
    print_table([resource_row(resource) for resource in state.resources], columns=RESOURCE_COLUMNS)
    for problem in state.problems:
        click.echo(f"problem: {problem}", err=True)
    for resource in state.resources:
        if (resource.state in ("error", "fence") or resource.start_hangs_seconds) and resource.remedies:
            click.echo(f"{resource.sid}: {'; '.join(resource.remedies)}", err=True)


def format_profile(profile: "pb.HaProfile") -> str:
    if not profile.name:
        return "unknown: the settings cannot be read"
    return (
        f"{profile.name}: tolerates {profile.tolerates_seconds:g} s stalls; failover after T = "
        f"{profile.takeover_after_seconds:.1f} s"
    )


def format_reserve(reserve: "pb.HaReserve") -> str:
    """Summarize the failover capacity, with the worst case if it is insufficient."""
    whichever = "any node" if reserve.nodes == 1 else f"any {reserve.nodes} nodes"
    if not reserve.every:
        return "unknown: too few nodes are available for guests"
    if reserve.loss_count:
        more = f" (and {reserve.loss_count - 1} more failure scenarios)" if reserve.loss_count > 1 else ""
        return f"INSUFFICIENT for the failure of {whichever}: {reserve.losses[0].message}{more}"
    if not reserve.survived:
        return f"sufficient for the {reserve.looked_at} most loaded of {reserve.every} sets of {reserve.nodes} nodes"
    return f"sufficient for the failure of {whichever}"


def format_arming(state: "pb.GetHaStatusResponse") -> str:
    if not state.HasField("disarm"):
        return "armed"
    left = format_seconds(state.disarm.arms_in_seconds)
    return f"{state.disarm.state.upper()} ({state.disarm.mode}): re-arms in {left}; {state.disarm.cause}"


def format_seconds(seconds: float) -> str:
    """Format a duration, such as 45 s, 12 min or 3 h 5 min."""
    if seconds < 120:
        return f"{seconds:.0f} s"
    minutes = round(seconds / 60)
    return f"{minutes} min" if minutes < 120 else f"{minutes // 60} h {minutes % 60} min"


def node_row(node: "pb.HaNode") -> dict[str, object]:
    return {
        "node": short(node.name),
        "state": node.state,
        "lease age": node.lease_age_seconds if node.lease_age_seconds >= 0 else "",
        "T": node.takeover_after_seconds if node.takeover_after_seconds >= 0 else "",
        "fence in": node.fence_in_seconds if node.fence_in_seconds >= 0 else "",
        "maintenance": "yes" if node.maintenance or node.mode == "maintenance" else "",
        "watchdog": node.watchdog,
        "slot": "in use" if node.slot else "",
    }


def fence_rows(state: "pb.GetHaStatusResponse") -> list[dict[str, object]]:
    return [
        {
            "node": short(node.name),
            "fence method": method.name,
            "last verified": f"{format_seconds(method.proven_seconds_ago)} ago"
            if method.proven_seconds_ago >= 0
            else "never",
            "problem": method.cause,
        }
        for node in state.nodes
        for method in node.fence_methods
    ]


def resource_row(resource: "pb.HaResource") -> dict[str, object]:
    from kvorum.v1 import ha_pb2 as pb

    return {
        "sid": resource.sid,
        "requested": pb.HaRequestState.Name(resource.request_state).removeprefix("HA_REQUEST_STATE_").lower(),
        "state": format_state(resource),
        "node": short(resource.node),
        "target": short(resource.target),
        "retry in": format_seconds(resource.retry_in_seconds) if resource.retry_in_seconds >= 0 else "",
        "cause": resource.cause,
    }


COMMANDS = (status, watch)


# Released names.
told_profile, told_reserve, told_arming, told_seconds = format_profile, format_reserve, format_arming, format_seconds
