"""The options and tables that the commands for backups and jobs share."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING, Any

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.cli.progress import finish
from kvorum.cli.session import Session
from kvorum.config.options import APPLIED, Option
from kvorum.errors import KvorumError, PermissionDenied, TaskFailed, Timeout, Unsupported

if TYPE_CHECKING:
    from kvorum.v1.backup_job_pb2 import BackupCoverage, BackupJob
    from kvorum.v1.realm_sync_pb2 import RealmSyncJob


def setting_options(settings: Mapping[str, Option]) -> Callable[[Any], Any]:
    def decorate(command: Any) -> Any:
        for name, one in reversed([*settings.items()]):
            more: dict[str, Any] = (
                {"is_flag": False, "flag_value": "1", "metavar": "[0|1]"}
                if one.type == "boolean"
                else {"metavar": "|".join(one.choices) or None}
            )
            text = one.description + (f" Default: {one.default}." if one.default else "")
            command = click.option(
                f"--{name}", multiple=one.separator == "\n", hidden=one.support != APPLIED, help=text, **more
            )(command)
        return command

    return decorate


def given_values(given: Mapping[str, Any]) -> dict[str, str]:
    return {
        key.replace("_", "-"): value if isinstance(value, str) else "\n".join(value)
        for key, value in given.items()
        if value not in (None, ())
    }


def _finish_all(
    session: Session, tasks: Sequence[str], errors: list[KvorumError], *, wait: bool, output: str, quiet: bool = False
) -> None:
    """Follow several tasks, and then raise their errors together with the given ones."""
    for upid in filter(None, tasks):
        try:
            if wait and quiet:
                _wait_quietly(session, upid)
            else:
                finish(session, upid, wait=wait, output=output)
        except TaskFailed as error:
            errors.append(error)
    if errors:
        raise errors[0] if len(errors) == 1 else TaskFailed("; ".join(one.message for one in errors))


def _wait_quietly(session: Session, upid: str) -> None:
    while True:
        with suppress(Timeout):
            session.client.tasks.wait(upid)
            return


def _run_as_job(session: Session, name: str, job_type: str, node: str, **options: Any) -> bool:
    """Run a job on the server. Returns False if the user may not, or if the cluster is too old for that."""
    try:
        started = session.client.backups.run_job(name, job_type=job_type, node=node)
    except (PermissionDenied, Unsupported) as error:
        click.echo(f"warning: this run is not recorded as the job's: {error.message}", err=True)
        return False
    _finish_all(session, started.tasks, [TaskFailed(text) for text in started.errors], **options)
    return True


def time_text(time_s: int) -> str:
    return f"{datetime.fromtimestamp(time_s).astimezone():%F %R}" if time_s else "never"


def show(found: object, output: str, columns: str, rows: Sequence[Sequence[object]]) -> None:
    print_result(
        output, found, rows=(dict(zip(columns.split(), row, strict=True)) for row in rows), columns=columns.split()
    )


def result_texts(one: "BackupJob | BackupCoverage | RealmSyncJob") -> tuple[str, str]:
    """Return the last result and the last success."""
    last = one.last_result
    return f"{last.status} {time_text(last.time)}" if last.status else "-", time_text(
        one.success_time
    ) if one.success_time else "-"
