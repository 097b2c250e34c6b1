"""`kvorum replication`: keep copies of guests' ZFS volumes on other nodes."""

import time

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli.escaping import printable
from kvorum.cli.output import Command, output_option
from kvorum.cli.progress import finish
from kvorum.cli.session import Session
from kvorum.errors import InvalidInput
from kvorum.ids import VMID_MAX, VMID_MIN

_VMID = click.IntRange(VMID_MIN, VMID_MAX)


@click.group(cls=SynonymGroup)
def replication() -> None:
    """Replicate guests' ZFS volumes to other nodes.

    A replica shortens migration to its node, and lets HA recover the guest there.
    """


def _job_options(command: Command) -> Command:
    for option in (
        click.option("--comment", help="A note; empty to remove it."),
        click.option("--disable/--enable", default=None, help="Stop or resume scheduled runs."),
        click.option("--rate", metavar="MB/S", help="Bandwidth limit; empty for none."),
        click.option("--schedule", help="When to run, such as */5 or 'mon..fri 22:00'. The default is */15."),
    ):
        command = option(command)
    return command


def _values(given: dict[str, str | bool | None]) -> dict[str, str]:
    return {key: str(int(one) if isinstance(one, bool) else one) for key, one in given.items() if one is not None}


def _span(seconds: float) -> str:
    size, unit = next(
        ((size, unit) for size, unit in ((86400, "d"), (3600, "h"), (60, "min")) if seconds >= 2 * size), (1, "s")
    )
    return f"{max(0, int(seconds // size))} {unit}"


@replication.command("list")
@click.argument("vmid", type=_VMID, required=False)
@output_option
@click.pass_obj
def list_jobs(session: Session, vmid: int | None, output: str) -> None:
    """List replication jobs with the age of each replica.

    \b
    Example:
      kvorum replication list
    """
    jobs, now = session.client.replication.jobs(vmid or 0), time.time()
    rows = (
        {
            "job": job.id,
            "source": job.source,
            "target": job.target,
            "schedule": job.schedule,
            "state": job.status.state,
            "age": _span(now - job.status.replica_time) if job.status.replica_time else "no replica",
            "next": f"in {_span(job.status.next_run_time - now)}" if job.status.next_run_time else "",
            "error": job.status.error,
        }
        for job in jobs
    )
    print_result(
        output, jobs, rows=rows, columns=("job", "source", "target", "schedule", "state", "age", "next", "error")
    )


@replication.command()
@click.argument("vmid", type=_VMID)
@click.argument("target", shell_complete=live_names.nodes)
@_job_options
@click.pass_obj
def create(session: Session, /, vmid: int, target: str, **given: str | bool | None) -> None:
    """Replicate a guest to the node TARGET, and print the job's ID. The first run starts immediately.

    \b
    Example:
      kvorum replication create 100 n2 --schedule '*/5'
    """
    click.echo(session.client.replication.create(vmid, target, _values(given)))


@replication.command("set")
@click.argument("job")
@_job_options
@click.pass_obj
def set_job(session: Session, /, job: str, **given: str | bool | None) -> None:
    """Change a replication job.

    \b
    Example:
      kvorum replication set 100-0 --rate 50
    """
    if not (values := _values(given)):
        raise InvalidInput("nothing to change", remedy="see 'kvorum replication set --help'")
    session.client.replication.update(job, values)


@replication.command()
@click.argument("job")
@click.option("--keep", is_flag=True, help="Leave the replica's volumes on the target.")
@click.option("--force", is_flag=True, help="Remove the job now, and leave its snapshots and replica.")
@click.pass_obj
def delete(session: Session, job: str, keep: bool, force: bool) -> None:
    """Delete a replication job and its replica. The job is listed until both nodes have cleaned up.

    \b
    Example:
      kvorum replication delete 100-0
    """
    session.client.replication.delete(job, keep=keep, force=force)


@replication.command()
@click.argument("job")
@click.option("--wait/--no-wait", default=True, show_default=True, help="Wait until the replica is complete.")
@output_option
@click.pass_obj
def run(session: Session, job: str, wait: bool, output: str) -> None:
    """Run a replication job now, even if it is disabled.

    \b
    Example:
      kvorum replication run 100-0
    """
    finish(session, session.client.replication.run(job), wait=wait, output=output)


@replication.command()
@click.argument("job")
@click.pass_obj
def log(session: Session, job: str) -> None:
    """Print the log of a job's last run.

    \b
    Example:
      kvorum replication log 100-0
    """
    for line in session.client.replication.log(job):
        click.echo(printable(line))
