"""`kvorum realm job`: sync realms on a schedule."""

from typing import Any

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli.arguments import wait_option
from kvorum.cli.output import output_option
from kvorum.cli.progress import finish
from kvorum.cli.session import Session
from kvorum.cli.storages.backup_common import given_values, result_texts, setting_options, show, time_text
from kvorum.config.backup import REALM_SYNC_OPTIONS

_options = setting_options({name: one for name, one in REALM_SYNC_OPTIONS.items() if not one.fixed})


@click.group(cls=SynonymGroup)
def job() -> None:
    """Manage jobs that sync LDAP and Active Directory realms on a schedule.

    \b
    Example:
      kvorum realm job create nightly corp --schedule 3:00 --remove-vanished 'entry;acl'
    """


@job.command("list")
@output_option
@click.pass_obj
def list_jobs(session: Session, output: str) -> None:
    """List realm sync jobs.

    \b
    Example:
      kvorum realm job list
    """
    jobs = session.client.realms.jobs()
    rows = [
        (
            one.id,
            *(one.options.get(key, "") for key in ("realm", "schedule", "remove-vanished")),
            one.problem or time_text(one.next_run_time),
            *result_texts(one),
            one.last_result.message,
        )
        for one in jobs
    ]
    show(jobs, output, "job realm schedule removes next last success message", rows)


@job.command()
@click.argument("name")
@click.argument("realm", shell_complete=live_names.realms)
@_options
@click.pass_obj
def create(session: Session, /, name: str, realm: str, **given: Any) -> None:
    """Create a realm sync job.

    \b
    Example:
      kvorum realm job create nightly corp --schedule 3:00 --scope both
    """
    session.client.realms.create_job(name, realm, given_values(given))
    click.echo(f"next run: {time_text(session.client.realms.jobs(name)[0].next_run_time)}")


@job.command("set")
@click.argument("name")
@_options
@click.option("--delete", multiple=True, help="Option to remove (repeatable).")
@click.pass_obj
def set_job(session: Session, /, name: str, delete: tuple[str, ...], **given: Any) -> None:
    """Change a realm sync job.

    \b
    Example:
      kvorum realm job set nightly --enabled 0
    """
    session.client.realms.update_job(name, given_values(given), delete=delete)


@job.command()
@click.argument("name")
@click.pass_obj
def delete(session: Session, name: str) -> None:
    """Delete a realm sync job. Users and groups are kept.

    \b
    Example:
      kvorum realm job delete nightly
    """
    session.client.realms.delete_job(name)


@job.command()
@click.argument("name")
@wait_option
@output_option
@click.pass_obj
def run(session: Session, name: str, wait: bool, output: str) -> None:
    """Run a realm sync job now.

    \b
    Example:
      kvorum realm job run nightly
    """
    finish(session, session.client.realms.run_job(name), wait=wait, output=output)
