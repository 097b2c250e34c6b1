"""Copying backups, and the jobs that verify and copy them."""

from collections.abc import Iterator

from gateway.call import Call
from gateway.handlers.shared_parameters import DIGEST, NODE_PATH, TASK, digest_of, version_of
from gateway.handlers.storages.backup_jobs import RESULT_FIELDS, RUN, result_fields
from gateway.handlers.storages.backups import option_values
from gateway.operation import HandlingNode, Operation
from gateway.option_schemas import option_parameters, typed_value
from gateway.rpc_operation import rpc_operation
from gateway.schema import Value, integer, many, record, text, words
from kvorum._internal.recovery_sheet import recovery_sheet
from kvorum.config.backup import COPY_JOB, COPY_OPTIONS, JOB_TYPES, VERIFY_JOB
from kvorum.ids import node_resource
from kvorum.v1 import backup_job_pb2 as pb
from kvorum.v1 import backup_pb2

_ID = text("Job ID", max_length=50)
_JOB = record(
    {"id": text(), "next-run": integer(optional=True), "problem": text(optional=True), **RESULT_FIELDS}, is_open=True
)


async def copy_backups(call: Call) -> Value:
    options = option_values(call, COPY_OPTIONS)
    request = backup_pb2.CopyBackupsRequest(node=node_resource(call.text("node")), options=options)
    return (await call.agent.ask(request)).task


def _run_operation(job_type: str, noun: str) -> Operation:
    async def run(call: Call) -> Value:
        started = await call.agent.ask(pb.RunBackupJobRequest(id=call.text("id"), type=job_type))
        return {"tasks": [*started.tasks], "errors": [*started.errors]}

    return Operation(
        method="POST",
        path=f"/cluster/jobs/{job_type}/{{id}}/run",
        summary=f"Run a {noun} job now",
        handler=run,
        rpc="BackupJobService/RunBackupJob",
        parameters={"id": _ID},
        result=RUN,
    )


def _job_operations(job_type: str, noun: str) -> Iterator[Operation]:
    table = JOB_TYPES[job_type]

    async def list_jobs(call: Call) -> list[Value]:
        request = pb.ListBackupJobsRequest(id=call.text("id"), type=job_type)
        response = await call.agent.ask(request)
        return [
            {
                name: typed_value(table.get(name), value)
                for name, value in sorted({"enabled": "1", **job.options}.items())
            }
            | {key: value for key, value in (("next-run", job.next_run_time), ("problem", job.problem)) if value}
            | result_fields(job)
            | {"id": job.id, "type": job_type, "digest": digest_of(response.version)}
            for job in response.jobs
        ]

    async def get_job(call: Call) -> Value:
        return (await list_jobs(call))[0]

    async def create(call: Call) -> None:
        request = pb.CreateBackupJobRequest(id=call.text("id"), options=option_values(call, table), type=job_type)
        await call.agent.ask(request)

    async def update(call: Call) -> None:
        request = pb.UpdateBackupJobRequest(
            id=call.text("id"),
            options=option_values(call, table),
            delete_keys=call.words("delete"),
            expected_version=version_of(call.text("digest")),
            type=job_type,
        )
        await call.agent.ask(request)

    async def delete(call: Call) -> None:
        await call.agent.ask(pb.DeleteBackupJobRequest(id=call.text("id"), type=job_type))

    path, options = f"/cluster/jobs/{job_type}", option_parameters(table.values())
    item, edits = f"{path}/{{id}}", {"delete": words("Options to remove", optional=True), "digest": DIGEST}
    for method, route, summary, handler, rpc, more in (
        ("GET", path, f"List {noun} jobs", list_jobs, "ListBackupJobs", {"result": many(_JOB)}),
        ("GET", item, f"Get a {noun} job", get_job, "ListBackupJobs", {"parameters": {"id": _ID}, "result": _JOB}),
        (
            "POST",
            path,
            f"Create a {noun} job",
            create,
            "CreateBackupJob",
            {"parameters": {"id": _ID.as_optional(), **options}},
        ),
        (
            "PUT",
            item,
            f"Update a {noun} job",
            update,
            "UpdateBackupJob",
            {"parameters": {"id": _ID, **options, **edits}},
        ),
        ("DELETE", item, f"Delete a {noun} job", delete, "DeleteBackupJob", {"parameters": {"id": _ID}}),
    ):
        yield Operation(
            method=method, path=route, summary=summary, handler=handler, rpc=f"BackupJobService/{rpc}", **more
        )


OPERATIONS = (
    Operation(
        method="POST",
        path="/nodes/{node}/storage/{storage}/copybackups",
        summary="Copy backups to another restic storage",
        handler=copy_backups,
        rpc="BackupService/CopyBackups",
        place=HandlingNode.named,
        parameters={**NODE_PATH, **option_parameters(COPY_OPTIONS.values()), "storage": text()},
        result=TASK,
    ),
    rpc_operation(
        "POST",
        "/nodes/{node}/storage/{storage}/password",
        "BackupService/ChangeRepositoryPassword",
        "Change the password of a restic repository",
        parameters={"storage": text(), "password": text("The new password", max_length=1024)},
        result=TASK,
    ),
    rpc_operation(
        "GET",
        "/storage/{storage}/recovery-sheet",
        "StorageService/GetStorage",
        "Get the commands that read a storage's backups without the cluster",
        parameters={"storage": text()},
        result=text(),
        respond=lambda found: recovery_sheet(found.storage.storage, found.storage.type, found.storage.options),
    ),
    *_job_operations(VERIFY_JOB, "verification"),
    *_job_operations(COPY_JOB, "copy"),
    _run_operation(VERIFY_JOB, "verification"),
    _run_operation(COPY_JOB, "copy"),
)
