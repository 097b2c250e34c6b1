"""`kvorum selftest`: check a cluster with temporary guests."""

from collections import Counter
from typing import TYPE_CHECKING

import rich_click as click
from click.exceptions import Exit

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli.output import local_time, output_option, print_table
from kvorum.cli.session import Session
from kvorum.errors import NotFound, Unreachable
from kvorum.upid import Upid

if TYPE_CHECKING:
    from kvorum.client import Client
    from kvorum.v1.selftest_pb2 import SelftestReport


@click.command()
@click.option("--node", "nodes", multiple=True, metavar="NODE", shell_complete=live_names.nodes,
              help="Check only this node (repeatable).")  # fmt: skip
@click.option("--storage", "storages", multiple=True, metavar="ID", shell_complete=live_names.storages,
              help="Put guests only on this storage (repeatable).")  # fmt: skip
@click.option("--backup-storage", "backup_storages", multiple=True, metavar="ID", shell_complete=live_names.storages,
              help="Back up only to this storage (repeatable).")  # fmt: skip
@click.option("--type", "guest_type", type=click.Choice(["vm", "ct"]), help="Check only VMs or only containers.")
@click.option("--failover", default="", metavar="NODE", shell_complete=live_names.nodes,
              help="Also run a failover drill, which RESETS this node. It must have no guests.")  # fmt: skip
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt of --failover.")
@click.option("--check-timeout", type=click.IntRange(1), metavar="SECONDS", help="Limit for each check. Default: 300.")
@click.option("--last", is_flag=True, help="Print the connected node's latest report instead of running a test.")
@output_option
@click.pass_obj
def selftest(
    session: Session,
    nodes: tuple[str, ...],
    storages: tuple[str, ...],
    backup_storages: tuple[str, ...],
    guest_type: str | None,
    failover: str,
    yes: bool,
    check_timeout: int | None,
    last: bool,
    output: str,
) -> None:
    """Check KVM, watchdogs, storages, backups and live migration with small temporary guests.

    Existing guests and backups are not touched. Exits with 1 if a check fails.

    \b
    Examples:
      kvorum selftest
      kvorum selftest --node n1 --node n2 --storage shared --type vm
      kvorum selftest -o json > report.json
    """
    client, upid, is_interrupted = session.client, "", False
    if last and (nodes or storages or backup_storages or guest_type or failover or check_timeout):
        raise click.UsageError("--last runs no test, so it can only be combined with --output")
    if failover and not yes:
        click.confirm(f"The drill resets {failover} without a shutdown. Continue?", abort=True, err=True)
    if not last:
        upid = client.selftest.start(
            nodes=nodes,
            storages=storages,
            backup_storages=backup_storages,
            guest_type=guest_type or "",
            failover_node=failover,
            check_timeout_s=check_timeout or 0,
        )
        is_interrupted = _follow(client, upid)
    report = client.selftest.report(Upid.parse(upid).node if upid else "")
    if report is None or (upid and report.task != upid):
        if upid:
            client.tasks.wait(upid)  # raises the reason why the task wrote no report
        raise NotFound("this node has no self-test report", remedy="run 'kvorum selftest'")
    print_result(output, report, text=lambda: _print_report(report))
    if is_interrupted:
        raise click.Abort
    if report.result in ("failed", "interrupted"):
        raise Exit(1)


def _follow(client: "Client", upid: str) -> bool:
    """Print the task's log until it finishes. On Ctrl-C, cancel it, wait for its cleanup and return True."""
    next_line = 1

    def print_log() -> None:
        nonlocal next_line
        for answer in client.tasks.follow(upid, from_line=next_line):
            if answer.line:
                next_line = answer.line + 1
                click.echo(answer.text, err=True)

    try:
        print_log()
    except Unreachable as error:
        error.remedy = "the test may still be running; see 'kvorum selftest --last'"
        raise
    except KeyboardInterrupt:
        client.tasks.cancel(upid)
        click.echo("\nremoving the test guests; this continues if you press Ctrl-C again", err=True)
        print_log()
        return True
    return False


def _print_report(report: "SelftestReport") -> None:
    click.echo(f"Kvorum {report.version} self-test, started {local_time(report.start_time)}\n")
    rows = [
        {"status": one.status, "node": one.node, "storage": one.storage, "check": one.name, "details": one.message}
        for one in report.checks
    ]
    print_table(rows, columns=("status", "node", "storage", "check", "details"))
    count = Counter(one.status for one in report.checks)
    click.echo(
        f"\nresult: {report.result} ({count['passed']} passed, {count['failed']} failed, "
        f"{count['warning']} with a warning, {count['skipped']} skipped)"
    )
