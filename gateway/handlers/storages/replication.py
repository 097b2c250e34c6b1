"""Replication jobs and their status."""

from gateway.call import Call
from gateway.handlers.shared_parameters import DIGEST, GUEST_PATH, TASK, digest_of, version_of
from gateway.operation import HandlingNode, Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import Value, flag, integer, many, number, record, text, words
from kvorum.config.replication import COMMENT_MAX, FULL, JOB_ID, JOB_TYPE, LOCAL, no_such_job
from kvorum.ids import node_resource
from kvorum.v1 import replication_pb2 as pb


def _row(job: pb.ReplicationJob) -> dict[str, Value]:
    number = job.id.partition("-")[2]
    optional: dict[str, Value] = {
        "source": job.source,
        "schedule": job.schedule,
        "rate": job.rate,
        "disable": int(job.disabled),
        "comment": job.comment,
        "remove_job": job.remove_job,
        "problem": job.problem,
    }
    row: dict[str, Value] = {"id": job.id, "type": JOB_TYPE, "guest": job.vmid, "target": job.target}
    row |= {"jobnum": int(number) if job.vmid else 0, **{key: value for key, value in optional.items() if value}}
    if job.HasField("status"):
        status = job.status
        row |= {"state": status.state, "last_sync": status.replica_time, "last_try": status.last_try_time}
        row |= {"fail_count": status.failures, "duration": status.duration_seconds, "sent": status.sent_bytes}
        optional = {"next_sync": status.next_run_time, "error": status.error, "vmtype": job.guest_type}
        row |= {key: value for key, value in optional.items() if value}
    return row


async def _list(call: Call, *, with_status: bool, node: str = "") -> pb.ListReplicationJobsResponse:
    request = pb.ListReplicationJobsRequest(
        id=call.text("id"), vmid=call.integer("guest"), node=node and node_resource(node), with_status=with_status
    )
    response = await call.agent.ask(request)
    if request.id and not response.jobs:
        raise no_such_job(request.id)
    return response


async def list_jobs(call: Call) -> Value:
    return [_row(job) for job in (await _list(call, with_status=call.flag("status"))).jobs]


async def get_job(call: Call) -> Value:
    response = await _list(call, with_status=False)
    return _row(response.jobs[0]) | {"digest": digest_of(response.version)}


async def list_status(call: Call) -> Value:
    return [_row(job) for job in (await _list(call, with_status=True, node=call.text("node"))).jobs]


async def get_status(call: Call) -> Value:
    return _row((await _list(call, with_status=True)).jobs[0])


def _options(call: Call) -> dict[str, str]:
    options = {
        key: call.text(key) for key in ("target", "source", "schedule", "comment", "remove_job") if call.has(key)
    }
    if call.has("rate"):
        options["rate"] = f"{call.number('rate'):f}".rstrip("0").rstrip(".")
    if call.has("disable"):
        options["disable"] = str(int(call.flag("disable")))
    return options


async def create(call: Call) -> None:
    request = pb.CreateReplicationJobRequest(id=call.text("id"), options=_options(call))
    await call.agent.ask(request)


async def update(call: Call) -> None:
    request = pb.UpdateReplicationJobRequest(
        id=call.text("id"),
        options=_options(call),
        delete_keys=call.words("delete"),
        expected_version=version_of(call.text("digest")),
    )
    await call.agent.ask(request)


async def read_log(call: Call) -> Value:
    lines = (await call.agent.ask(pb.GetReplicationLogRequest(id=call.text("id")))).lines
    rows: list[Value] = [{"n": index, "t": line} for index, line in enumerate(lines, 1)]
    return rows[call.integer("start") :][: call.integer("limit") or None]


_JOBS, _ON_NODE, _RPC = "/cluster/replication", "/nodes/{node}/replication", "ReplicationService"
_ID = {"id": text("Job ID: GUEST-NUMBER", pattern=JOB_ID, max_length=19)}
_NODE = {"node": GUEST_PATH["node"]}
_GUEST = {"guest": integer("Only this guest's jobs", optional=True, minimum=100, maximum=999_999_999)}
_OPTIONS = {
    "schedule": text("Calendar event; the default is */15", optional=True, max_length=128),
    "rate": number("Bandwidth limit in MB/s", optional=True, minimum=1, maximum=999_999_999),
    "disable": flag("Do not run on schedule", optional=True),
    "comment": text(optional=True, max_length=COMMENT_MAX),
    "source": text("The guest's node; set automatically", optional=True, max_length=63),
    "remove_job": text("Mark the job for removal", optional=True, choices=(FULL, LOCAL)),
}
_JOB = record(
    {
        "id": text(),
        "type": text(),
        "guest": integer(),
        "jobnum": integer(),
        "target": text(),
        **{key: text(optional=True) for key in ("source", "schedule", "comment", "remove_job", "problem", "digest")},
        "rate": number(optional=True),
        "disable": flag(optional=True),
        # The status.
        "state": text("ok, new, running, failed, disabled, removing or unknown", optional=True),
        "last_sync": integer("Unix time of the replica; 0 if there is none", optional=True),
        **{key: integer(optional=True) for key in ("last_try", "next_sync", "fail_count", "sent")},
        "duration": number(optional=True),
        "error": text(optional=True),
        "vmtype": text(optional=True),
    }
)
OPERATIONS = (
    Operation(
        method="GET",
        path=_JOBS,
        summary="List replication jobs",
        handler=list_jobs,
        rpc="ReplicationService/ListReplicationJobs",
        parameters={**_GUEST, "status": flag("Include each job's status", optional=True)},
        result=many(_JOB),
    ),
    Operation(
        method="POST",
        path=_JOBS,
        summary="Create a replication job",
        handler=create,
        rpc=f"{_RPC}/CreateReplicationJob",
        parameters={**_ID, "type": text(choices=(JOB_TYPE,)), "target": text("Target node", max_length=63), **_OPTIONS},
    ),
    Operation(
        method="GET",
        path=f"{_JOBS}/{{id}}",
        summary="Get a replication job",
        handler=get_job,
        rpc="ReplicationService/ListReplicationJobs",
        parameters=_ID,
        result=_JOB,
    ),
    Operation(
        method="PUT",
        path=f"{_JOBS}/{{id}}",
        summary="Update a replication job",
        handler=update,
        rpc=f"{_RPC}/UpdateReplicationJob",
        parameters={**_ID, **_OPTIONS, "delete": words("Options to remove", optional=True), "digest": DIGEST},
    ),
    rpc_operation(
        "DELETE",
        f"{_JOBS}/{{id}}",
        f"{_RPC}/DeleteReplicationJob",
        "Mark a replication job for removal",
        parameters={
            **_ID,
            "keep": flag("Leave the replica on the target", optional=True),
            "force": flag("Remove the job now, without any cleanup", optional=True),
        },
    ),
    Operation(
        method="GET",
        path=_ON_NODE,
        summary="List the status of the replication jobs of a node's guests",
        handler=list_status,
        rpc="ReplicationService/ListReplicationJobs",
        parameters={**_NODE, **_GUEST},
        result=many(_JOB),
    ),
    Operation(
        method="GET",
        path=f"{_ON_NODE}/{{id}}/status",
        summary="Get a replication job's status",
        handler=get_status,
        rpc="ReplicationService/ListReplicationJobs",
        parameters={**_NODE, **_ID},
        result=_JOB,
    ),
    Operation(
        method="GET",
        path=f"{_ON_NODE}/{{id}}/log",
        summary="Read the log of a replication job's last run",
        handler=read_log,
        rpc=f"{_RPC}/GetReplicationLog",
        parameters={
            **_NODE,
            **_ID,
            "start": integer("Lines to skip", optional=True, minimum=0, maximum=10**9),
            "limit": integer("Maximum number of lines", optional=True, minimum=0, maximum=10**9),
        },
        result=many(record({"n": integer(), "t": text()})),
        place=HandlingNode.owner,
    ),
    rpc_operation(
        "POST",
        f"{_ON_NODE}/{{id}}/schedule_now",
        f"{_RPC}/RunReplicationJob",
        "Run a replication job now",
        parameters={**_NODE, **_ID},
        unsent=["node"],
        result=TASK,
        place=HandlingNode.owner,
    ),
)
