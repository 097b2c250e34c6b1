"""`kvorum ha explain`, `simulate` and `records`: placement explanations, what-if analysis and incident history."""

import time
from datetime import datetime
from typing import TYPE_CHECKING

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli.availability._ha_state import format_state
from kvorum.cli.availability.ha_maintenance import outcome_row
from kvorum.cli.availability.ha_status import format_reserve, format_seconds
from kvorum.cli.output import output_option, print_table, short
from kvorum.cli.session import Session
from kvorum.errors import InvalidInput, Refused

if TYPE_CHECKING:
    from kvorum.v1 import ha_pb2 as pb

POLL_S = 1.0
RESERVE_COLUMNS = ("without", "sid", "node", "why")
RECORD_COLUMNS = ("time", "node", "what")


@click.command()
@click.argument("sid", shell_complete=live_names.resources)
@click.option("--follow", is_flag=True, help="Count down until a pending failover or retry completes.")
@output_option
@click.pass_obj
def explain(session: Session, sid: str, follow: bool, output: str) -> None:
    """Explain an HA resource's placement and failover.

    Shows why SID is on its node instead of another, what would happen if that node failed now, and suggested actions.

    \b
    Examples:
      kvorum ha explain vm:100
      kvorum ha explain vm:100 --follow
    """
    answer = session.client.ha.explain(sid)
    print_result(output, answer, text=lambda: _print_explanation(session, sid, answer, follow=follow))


def _print_explanation(session: Session, sid: str, answer: "pb.ExplainHaResourceResponse", *, follow: bool) -> None:
    for line in explained(answer):
        click.echo(line)
    while follow and (count := countdown(answer)):
        click.echo(count)
        time.sleep(POLL_S)
        answer = session.client.ha.explain(sid)
    if follow:
        click.echo(_state_line(answer.resource))


def explained(answer: "pb.ExplainHaResourceResponse") -> list[str]:
    resource = answer.resource
    lines = [_state_line(resource)]
    if count := countdown(answer):
        lines.append(f"  {count}")
    if answer.placement:
        lines += ["", "Placement:", *(f"  {line}" for line in answer.placement)]
    if answer.if_lost:
        where = short(resource.node)
        is_well = answer.fence_in_seconds < 0 and resource.state != "fence"
        lines += ["", f"If {where} fails now:" if is_well else "Next:"]
        lines += [f"  {line}" for line in answer.if_lost]
    if resource.remedies:
        lines += ["", "Suggested actions:", *(f"  {line}" for line in resource.remedies)]
    return lines


def countdown(answer: "pb.ExplainHaResourceResponse") -> str:
    """Describe the pending fence, dependency or retry timer. Return an empty string if there is none."""
    node = short(answer.resource.node)
    if answer.resource.state == "fence" and answer.fence_in_seconds == 0:
        return f"{node} is being fenced now"
    if answer.fence_in_seconds > 0:
        return f"{node} is not responding; its guests may start elsewhere in {answer.fence_in_seconds:.1f} s"
    if answer.resource.waits_for:
        most = answer.resource.waits_at_most_seconds
        ends = f"timeout in {format_seconds(most)}" if most > 0 else "no timeout"
        return f"waiting for {', '.join(answer.resource.waits_for)}; {ends}"
    if answer.resource.retry_in_seconds > 0:
        return f"retrying in {format_seconds(answer.resource.retry_in_seconds)}"
    return ""


def _state_line(resource: "pb.HaResource") -> str:
    where = f" on {short(resource.node)}" if resource.node else ""
    target = f", moving to {short(resource.target)}" if resource.target else ""
    return f"{resource.sid} is {format_state(resource)}{where}{target}: {resource.cause or 'no details'}"


@click.command()
@click.option("--kill", "killed", multiple=True, metavar="NODE", shell_complete=live_names.nodes,
              help="Node that fails. Repeat for simultaneous failures.")  # fmt: skip
@click.option("--any", "any_nodes", type=click.IntRange(1, 3), default=None, metavar="N",
              help="Test the failure of any N nodes. Exit code 4 if one is not tolerated.")  # fmt: skip
@output_option
@click.pass_obj
def simulate(session: Session, killed: tuple[str, ...], any_nodes: int | None, output: str) -> None:
    """Preview the failover after a node failure.

    Runs the HA manager's own logic on the current cluster state to show where and when guests would start. Nothing is
    changed.

    \b
    Examples:
      kvorum ha simulate --kill n2
      kvorum ha simulate --kill n2 --kill n3
      kvorum ha simulate --any 1      check capacity for any single failure
    """
    if bool(killed) is (any_nodes is not None):
        raise InvalidInput(
            "specify exactly one of --kill and --any", field="--kill", remedy="use --kill NODE or --any 1"
        )
    answer = session.client.ha.simulate(killed, any_nodes=any_nodes or 0)
    if any_nodes is None:
        print_result(output, answer, text=lambda: _print_outcomes(answer, " and ".join(killed)))
        return
    print_result(output, answer, text=lambda: print_reserve(answer.reserve))
    if not answer.reserve.every:
        raise Refused(
            "no failures were simulated: too few nodes are available for guests", remedy="see 'kvorum ha status'"
        )
    if answer.reserve.loss_count:
        raise Refused(
            f"{answer.reserve.loss_count} of {answer.reserve.looked_at} failure scenarios are not tolerated",
            remedy="add capacity, relax a rule, or raise the priority of important guests",
        )


def _print_outcomes(answer: "pb.SimulateHaResponse", names: str) -> None:
    if not answer.keeps_quorum:
        click.echo(
            f"without {names} there is no majority: no failover happens, and the remaining nodes stop their HA "
            "guests until quorum returns"
        )
    elif answer.outcomes:
        print_table([killed_row(outcome) for outcome in answer.outcomes], columns=("sid", "node", "target", "why"))
        if answer.starts_after_seconds >= 0:
            click.echo(f"the guests start about {answer.starts_after_seconds:.0f} s after the failure of {names}")
    else:
        click.echo(f"no HA guest is on {names}")
    for note in answer.storage_notes:
        click.echo(note)
    if answer.unmanaged:
        click.echo(f"not managed by HA, so they stay down: {', '.join(answer.unmanaged)}", err=True)


def print_reserve(reserve: "pb.HaReserve") -> None:
    click.echo(format_reserve(reserve))
    rows: list[dict[str, object]] = []
    for loss in reserve.losses:
        without = " ".join(short(name) for name in loss.nodes)
        if not loss.keeps_quorum:
            rows.append({"without": without, "sid": "all", "node": "", "why": "no majority"})
        rows += [
            {"without": without, "sid": one.sid, "node": short(one.node), "why": one.cause} for one in loss.homeless
        ]
    if rows:
        print_table(rows, columns=RESERVE_COLUMNS)


def killed_row(outcome: "pb.HaOutcome") -> dict[str, object]:
    stays = "-" if outcome.state == "stopped" else "NOWHERE"
    row = {**outcome_row(outcome), "target": short(outcome.target_node) or stays}
    if outcome.waits_for and outcome.target_node:
        later = f", {outcome.later_seconds:.0f} s later" if outcome.later_seconds >= 1 else ""
        row["why"] = f"{row['why']}; starts after {', '.join(outcome.waits_for)}{later}"
    return row


@click.command()
@click.option("--node", default="", metavar="NODE", shell_complete=live_names.nodes, help="Filter by node.")
@output_option
@click.pass_obj
def records(session: Session, node: str, output: str) -> None:
    """List self-fencing incidents and their causes.

    Includes guest pauses and kills, watchdog resets and unexpected host restarts.

    \b
    Examples:
      kvorum ha records
      kvorum ha records --node n2
    """
    answer = session.client.ha.records(node=node)
    rows = (record_row(record) for record in answer.records)
    silent = ", ".join(short(name) for name in answer.silent_nodes)
    notes = [f"no keeper status from {silent}"] if silent else []
    print_result(output, answer, rows=rows, columns=RECORD_COLUMNS, notes=notes)


def record_row(record: "pb.HaRecord") -> dict[str, object]:
    stamp = datetime.fromtimestamp(record.time).astimezone().strftime("%Y-%m-%d %H:%M:%S")
    return {"time": stamp, "node": short(record.node), "what": record.text}


COMMANDS = (explain, simulate, records)
