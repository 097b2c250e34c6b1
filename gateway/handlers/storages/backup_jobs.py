"""Backup jobs and the guests that they cover."""

import re
from contextlib import suppress
from typing import Any

from gateway.call import Call
from gateway.errors import invalid_parameters
from gateway.handlers.shared_parameters import DIGEST, VMID, digest_of, version_of
from gateway.handlers.storages.backups import option_values, typed_options
from gateway.operation import Operation
from gateway.option_schemas import DEFINITIONS, option_parameters
from gateway.rpc_operation import rpc_operation
from gateway.schema import Value, flag, integer, many, record, text, words
from kvorum.config.backup import (
    BACKUP_JOB_OPTIONS,
    BACKUP_OPTIONS,
    COPY_OPTIONS,
    JOB_TYPE,
    SCHEDULE_OPTIONS,
    VERIFY_OPTIONS,
)
from kvorum.config.properties import parse_properties
from kvorum.errors import InvalidInput
from kvorum.v1 import backup_job_pb2 as pb
from kvorum.v1.realm_sync_pb2 import RealmSyncJob


def result_fields(one: pb.BackupJob | pb.BackupCoverage | RealmSyncJob) -> dict[str, Value]:
    last = one.last_result
    fields: dict[str, Value] = {
        "last-run": last.time,
        "last-status": last.status,
        "last-message": last.message,
        "last-task": last.task,
        "last-success": one.success_time,
    }
    return {name: value for name, value in fields.items() if value}


def _rows(response: pb.ListBackupJobsResponse) -> list[Value]:
    rows: list[Value] = []
    for job in response.jobs:
        row = typed_options(
            {**{key: BACKUP_JOB_OPTIONS[key].default for key in ("enabled", "mode", "storage")}, **job.options}
        )
        if "prune-backups" in row and not job.problem:
            row["prune-backups"] = parse_properties(job.options["prune-backups"])
        for key in {"fleecing", "performance"} & row.keys():
            with suppress(InvalidInput):
                parts = parse_properties(job.options[key], default_key="enabled")
                row[key] = {name: int(one) if re.fullmatch("[0-9]{1,9}", one) else one for name, one in parts.items()}
        row |= {key: value for key, value in (("next-run", job.next_run_time), ("problem", job.problem)) if value}
        row |= result_fields(job)
        rows.append(
            row | {"id": job.id, "type": JOB_TYPE, "guests": list(job.vmids), "digest": digest_of(response.version)}
        )
    return rows


def _options(call: Call) -> dict[str, str]:
    options = option_values(call, BACKUP_JOB_OPTIONS)
    if call.has("starttime") or call.has("dow"):
        if call.has("schedule") or not call.has("starttime"):
            raise invalid_parameters({"starttime": "use either schedule, or starttime with an optional dow"})
        options["schedule"] = f"{','.join(call.words('dow'))} {call.text('starttime')}"
    return options


async def create(call: Call) -> None:
    await call.agent.ask(pb.CreateBackupJobRequest(id=call.text("id"), options=_options(call)))


async def update(call: Call) -> None:
    request = pb.UpdateBackupJobRequest(
        id=call.text("id"),
        options=_options(call),
        delete_keys=call.words("delete"),
        expected_version=version_of(call.text("digest")),
    )
    await call.agent.ask(request)


async def _coverage(call: Call) -> Any:
    return (await call.agent.ask(pb.ListBackupCoverageRequest())).guests


async def included_volumes(call: Call) -> Value:
    jobs = (await call.agent.ask(pb.ListBackupJobsRequest(id=call.text("id")))).jobs
    vmids, guests = {vmid for job in jobs for vmid in job.vmids}, []
    for one in (one for one in await _coverage(call) if one.vmid in vmids):
        disks = [
            {"id": f"{one.vmid}:{key}", "name": key, "included": int(not reason), "reason": reason or "enabled"}
            for key, reason in sorted(one.disks.items())
        ]
        guests.append({"id": one.vmid, "name": one.name, "type": one.type, "children": disks})
    return {"children": guests}


async def not_backed_up(call: Call) -> Value:
    await call.require("/", "Sys.Audit")
    return [{"vmid": one.vmid, "name": one.name, "type": one.type} for one in await _coverage(call) if not one.jobs]


async def list_options(_call: Call) -> Value:
    tables = {"schedule": SCHEDULE_OPTIONS, "backup": BACKUP_OPTIONS, "verify": VERIFY_OPTIONS, "copy": COPY_OPTIONS}
    return {name: [option.as_dict() for option in table.values()] for name, table in tables.items()}


def _guest_rows(response: pb.ListBackupCoverageResponse) -> Value:
    return [
        {
            "vmid": one.vmid,
            "name": one.name,
            "type": one.type,
            "jobs": list(one.jobs),
            "tested": one.test_time,
            "error": one.test_error,
            "restored": one.restored_time,
            **result_fields(one),
        }
        for one in response.guests
    ]


_JOBS, _INFO, _RPC = "/cluster/backup", "/cluster/backup-info", "BackupJobService"
_ID = {"id": text("Job ID", max_length=50)}
_PARAMETERS = {
    **option_parameters(BACKUP_JOB_OPTIONS.values()),
    "starttime": text("HH:MM; older form of schedule", optional=True),
    "dow": words("Weekdays for starttime", optional=True),
}
RESULT_FIELDS = {
    "last-run": integer("Time of the last result", optional=True),
    "last-status": text(optional=True, choices=("ok", "warning", "skipped", "failed")),
    "last-message": text(optional=True),
    "last-task": text(optional=True),
    "last-success": integer("Time of the last success", optional=True),
}
RUN = record({"tasks": many(text("UPID")), "errors": many(text("Why a node did not start its part"))})
_JOB = record(
    {
        "id": text(),
        "guests": many(integer()),
        "next-run": integer(optional=True),
        "problem": text(optional=True),
        **RESULT_FIELDS,
    },
    is_open=True,
)
_GUEST = {"vmid": integer(), "name": text(optional=True), "type": text(choices=("qemu", "lxc"))}
_DISK = record({"id": text(), "name": text(), "included": flag(), "reason": text()})
OPERATIONS = (
    rpc_operation("GET", _JOBS, f"{_RPC}/ListBackupJobs", "List backup jobs", result=many(_JOB), respond=_rows),
    Operation(
        method="POST",
        path=_JOBS,
        summary="Create a backup job",
        handler=create,
        rpc=f"{_RPC}/CreateBackupJob",
        parameters={"id": _ID["id"].as_optional(), **_PARAMETERS},
    ),
    rpc_operation(
        "GET",
        f"{_JOBS}/{{id}}",
        f"{_RPC}/ListBackupJobs",
        "Get a backup job",
        parameters=_ID,
        result=_JOB,
        respond=lambda response: _rows(response)[0],
    ),
    Operation(
        method="PUT",
        path=f"{_JOBS}/{{id}}",
        summary="Update a backup job",
        handler=update,
        rpc=f"{_RPC}/UpdateBackupJob",
        parameters={**_ID, **_PARAMETERS, "delete": words("Options to remove", optional=True), "digest": DIGEST},
    ),
    rpc_operation("DELETE", f"{_JOBS}/{{id}}", f"{_RPC}/DeleteBackupJob", "Delete a backup job", parameters=_ID),
    rpc_operation(
        "POST", f"{_JOBS}/{{id}}/run", f"{_RPC}/RunBackupJob", "Run a backup job now", parameters=_ID, result=RUN
    ),
    Operation(
        method="GET",
        path=f"{_JOBS}/{{id}}/included_volumes",
        summary="List a job's guests and disks",
        handler=included_volumes,
        rpc=f"{_RPC}/ListBackupCoverage",
        privileges="Sys.Audit on /",
        parameters=_ID,
        result=record(
            {"children": many(record({"id": integer(), "name": text(), "type": text(), "children": many(_DISK)}))}
        ),
    ),
    Operation(
        method="GET",
        path=f"{_INFO}/not-backed-up",
        summary="List guests that no enabled backup job includes",
        handler=not_backed_up,
        rpc=f"{_RPC}/ListBackupCoverage",
        privileges="Sys.Audit on /; the response keeps the guests with VM.Audit",
        result=many(record(_GUEST)),
    ),
    Operation(
        method="GET",
        path=f"{_INFO}/options",
        summary="List the options of backups, schedules, and verification and copy jobs",
        handler=list_options,
        result=record(dict.fromkeys(("backup", "schedule", "verify", "copy"), DEFINITIONS)),
        is_local=True,
    ),
    rpc_operation(
        "GET",
        f"{_INFO}/guests",
        f"{_RPC}/ListBackupCoverage",
        "List each guest's jobs, backup results and restore test result",
        parameters={"vmid": VMID.as_optional()},
        result=many(
            record(
                {
                    **_GUEST,
                    "jobs": many(text()),
                    "tested": integer(),
                    "error": text(),
                    "restored": integer(),
                    **RESULT_FIELDS,
                }
            )
        ),
        respond=_guest_rows,
    ),
)
