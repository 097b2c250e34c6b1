"""The options and tables that the commands for backups and jobs share."""

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any

import rich_click as click

from kvorum.cli._printing import print_result
from kvorum.config.options import APPLIED, Option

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
