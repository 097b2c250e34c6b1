"""`kvorum backup copy`, `copy-job` and `verify-job`: copy and verify stored backups."""

from typing import Any

import rich_click as click

from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli.arguments import wait_option
from kvorum.cli.output import output_option
from kvorum.cli.progress import finish
from kvorum.cli.session import Session
from kvorum.cli.storages.backup_common import _run_as_job, given_values, result_texts, setting_options, show, time_text
from kvorum.cli.storages.volume import node_option
from kvorum.config.backup import COPY_JOB, COPY_OPTIONS, JOB_TYPES, VERIFY_JOB
from kvorum.errors import Refused


@click.command("copy")
@click.argument("storage")
@click.argument("target")
@setting_options({name: one for name, one in COPY_OPTIONS.items() if not one.required})
@node_option
@wait_option
@output_option
@click.pass_obj
def copy(session: Session, /, node: str, wait: bool, output: str, **given: Any) -> None:
    """Copy the backups that TARGET lacks from STORAGE, and prune TARGET. Both are restic storages.

    \b
    Example:
      kvorum backup copy vault offsite --prune-backups keep-monthly=12
    """
    finish(session, session.client.backups.copy(given_values(given), node=node), wait=wait, output=output)


def _job_group(job_type: str, noun: str, settings: str) -> click.Group:
    """Return the commands for one type of job. `settings` are those of the example."""

    def described(summary: str, example: str) -> str:
        return f"{summary}\n\n\b\nExample:\n  kvorum backup {job_type}-job {example}"

    @click.group(f"{job_type}-job", help=described(f"Manage {noun} jobs.", "list"), cls=SynonymGroup)
    def group() -> None:
        pass

    @group.command("list", help=described(f"List {noun} jobs.", "list"))
    @output_option
    @click.pass_obj
    def list_jobs(session: Session, output: str) -> None:
        jobs = session.client.backups.jobs(job_type=job_type)
        rows = [
            (
                one.id,
                one.options.get("schedule", ""),
                " -> ".join(one.options[key] for key in ("storage", "target") if key in one.options),
                one.problem or time_text(one.next_run_time),
                *result_texts(one),
                one.last_result.message,
            )
            for one in jobs
        ]
        show(jobs, output, "job schedule storage next last success error", rows)

    @group.command("create", help=described(f"Create a {noun} job.", f"create weekly --schedule 'sat 6:00' {settings}"))
    @click.argument("name")
    @setting_options(JOB_TYPES[job_type])
    @click.pass_obj
    def create_job(session: Session, /, name: str, **given: Any) -> None:
        session.client.backups.create_job(name, given_values(given), job_type=job_type)
        click.echo(f"next run: {time_text(session.client.backups.jobs(name, job_type=job_type)[0].next_run_time)}")

    @group.command("set", help=described(f"Change a {noun} job.", "set weekly --enabled 0"))
    @click.argument("name")
    @setting_options(JOB_TYPES[job_type])
    @click.option("--delete", multiple=True, help="Option to remove (repeatable).")
    @click.pass_obj
    def set_job(session: Session, /, name: str, delete: tuple[str, ...], **given: Any) -> None:
        session.client.backups.update_job(name, given_values(given), delete=delete, job_type=job_type)

    @group.command("delete", help=described(f"Delete a {noun} job.", "delete weekly"))
    @click.argument("name")
    @click.pass_obj
    def delete_job(session: Session, name: str) -> None:
        session.client.backups.delete_job(name, job_type=job_type)

    @group.command("run", help=described(f"Run a {noun} job now, and record the result as its last run.", "run weekly"))
    @click.argument("name")
    @node_option
    @wait_option
    @output_option
    @click.pass_obj
    def run_job(session: Session, name: str, node: str, wait: bool, output: str) -> None:
        if not _run_as_job(session, name, job_type, node, wait=wait, output=output):
            finish(session, _start(session, job_type, name, node), wait=wait, output=output)

    return group


def _start(session: Session, job_type: str, name: str, node: str) -> str:
    backups = session.client.backups
    if (job := backups.jobs(name, job_type=job_type)[0]).problem:
        raise Refused(job.problem)
    node = node or job.options.get("node", "")
    if job_type == COPY_JOB:
        return backups.copy({key: value for key, value in job.options.items() if key in COPY_OPTIONS}, node=node)
    return backups.verify(storage=job.options["storage"], node=node)


verify_job = _job_group(VERIFY_JOB, "verification", "--storage vault")
copy_job = _job_group(COPY_JOB, "copy", "--storage vault --target offsite")
