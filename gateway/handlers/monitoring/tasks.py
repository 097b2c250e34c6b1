"""`/cluster/tasks` and `/nodes/{node}/tasks`: task lists, status, logs and cancellation."""

from google.protobuf.timestamp_pb2 import Timestamp

from gateway.call import Call
from gateway.envelope import Listing
from gateway.errors import ApiError
from gateway.handlers.shared_parameters import NODE_PATH, UPID, name_of
from gateway.operation import HandlingNode, Operation
from gateway.schema import NULL, Schema, Value, flag, integer, many, number, record, text, words
from kvorum.errors import InvalidInput
from kvorum.upid import Upid
from kvorum.v1 import task_pb2 as pb

RECENT = 100
LOG_MAX = 5000
_OUTCOMES = {
    "ok": pb.TASK_OUTCOME_OK,
    "warning": pb.TASK_OUTCOME_WARNINGS,
    "error": pb.TASK_OUTCOME_ERROR,
    "unknown": pb.TASK_OUTCOME_UNKNOWN,
}


async def recent(call: Call) -> Value:
    answer = await call.agent.ask(pb.ListTasksRequest(page_size=RECENT))
    return [_row(task) for task in answer.tasks]


async def list_node_tasks(call: Call) -> Value:
    """List a node's tasks. Running tasks are omitted unless requested, as clients expect."""
    source = call.text("source")
    outcomes = [_OUTCOMES[word] for word in call.words("statusfilter") if word in _OUTCOMES]
    if call.flag("errors"):
        outcomes = [pb.TASK_OUTCOME_ERROR]
    if not outcomes and source == "archive":
        outcomes = list(_OUTCOMES.values())
    request = pb.ListTasksRequest(
        node=f"nodes/{call.text('node')}",
        vmid=call.integer("vmid"),
        include_jobs=call.flag("include-jobs"),
        running_only=source == "active",
        page_size=max(1, min(call.integer("limit"), 1000)),
        offset=call.integer("start"),
        types=call.words("typefilter"),
        user=call.text("userfilter"),
        outcomes=[] if source == "active" else outcomes,
        since=_timestamp(call, "since"),
        until=_timestamp(call, "until"),
    )
    answer = await call.agent.ask(request)
    return Listing([_row(task) for task in answer.tasks], answer.total_size)


async def status(call: Call) -> Value:
    answer = await call.agent.ask(pb.GetTaskRequest(upid=_upid(call)))
    return _base_fields(answer.task) | task_status(answer.task)


async def log(call: Call) -> Value:
    limit = call.integer("limit") or LOG_MAX
    request = pb.GetTaskLogRequest(upid=_upid(call), start=call.integer("start"), limit=min(limit, LOG_MAX))
    answer = await call.agent.ask(request)
    if not answer.lines:
        # Clients read the first line without checking that it exists.
        return Listing([{"n": 1, "t": "no content"}], answer.total_size)
    return Listing([{"n": line.number, "t": line.text} for line in answer.lines], answer.total_size)


async def stop(call: Call) -> Value:
    await call.agent.ask(pb.CancelTaskRequest(upid=_upid(call)))
    return None


def task_status(task: pb.Task) -> dict[str, Value]:
    if task.state == pb.TASK_STATE_RUNNING:
        return {"status": "running"}
    return {"status": "stopped", "exitstatus": _exit_status(task)}


def _upid(call: Call) -> str:
    """Return the UPID from the request path. Raises `ApiError` if it is malformed or belongs to another node."""
    upid = call.text("upid")
    try:
        node = Upid.parse(upid).node
    except InvalidInput as error:
        raise ApiError(400, f"unable to parse worker upid '{upid[:200]}'\n{error.remedy}") from error
    if node != call.text("node"):
        raise ApiError(500, f"no such task: it does not exist on node '{call.text('node')}'")
    return upid


def _timestamp(call: Call, name: str) -> Timestamp | None:
    return Timestamp(seconds=call.integer(name)) if call.has(name) else None


def _row(task: pb.Task) -> dict[str, Value]:
    if task.state in (pb.TASK_STATE_RUNNING, pb.TASK_STATE_UNKNOWN):
        return _base_fields(task)
    return _base_fields(task) | {"endtime": int(task.end_time.seconds), "status": _exit_status(task)}


def _exit_status(task: pb.Task) -> str:
    return task.exit_status or task.error or "unexpected status"


def _base_fields(task: pb.Task) -> dict[str, Value]:
    parts = Upid.parse(task.upid)
    return {
        "upid": task.upid,
        "node": name_of(task.node),
        "pid": parts.pid,
        "pstart": parts.pstart,
        "starttime": int(task.start_time.seconds),
        "type": task.type,
        "id": task.subject,
        "user": task.user,
        **_progress(task),
    }


def _progress(task: pb.Task) -> dict[str, Value]:
    fields: dict[str, Value] = {}
    if task.state == pb.TASK_STATE_RUNNING:
        if task.progress > 0:
            fields["progress"] = task.progress
        if task.phase:
            fields["phase"] = task.phase
    return fields


_ROW: dict[str, Schema] = {
    "upid": text(),
    "node": text(),
    "pid": integer(),
    "pstart": integer(),
    "starttime": integer("Unix time in seconds"),
    "type": text(),
    "id": text(),
    "user": text(),
    "progress": number("Completed fraction of a running task, if known", optional=True),
    "phase": text("Current step of a running task", optional=True),
}
_LISTED = many(record({**_ROW, "endtime": integer(optional=True), "status": text(optional=True)}))
_PATH: dict[str, Schema] = {**NODE_PATH, "upid": UPID}
_COUNT = integer(optional=True, minimum=0, maximum=2**31 - 1)

OPERATIONS = (
    Operation(
        method="GET",
        path="/cluster/tasks",
        summary="List the cluster's most recent tasks",
        handler=recent,
        rpc="TaskService/ListTasks",
        result=_LISTED,
    ),
    Operation(
        method="GET",
        path="/nodes/{node}/tasks",
        summary="List a node's tasks, newest first",
        handler=list_node_tasks,
        rpc="TaskService/ListTasks",
        parameters={
            **NODE_PATH,
            "include-jobs": flag("With vmid, also list the backups that included the guest", optional=True),
            "vmid": integer(optional=True, minimum=100, maximum=999_999_999),
            "start": integer(default=0, minimum=0, maximum=2**31 - 1),
            "limit": integer(default=50, minimum=0, maximum=2**31 - 1),
            "source": text(
                "Finished tasks (archive), running tasks (active) or both (all)",
                default="archive",
                choices=("archive", "active", "all"),
            ),
            "errors": flag(default=False),
            "typefilter": words("Filter by task type, such as qmstart", optional=True),
            "userfilter": text(optional=True),
            "statusfilter": words("Filter by result: ok, warning, error, unknown", optional=True),
            "since": _COUNT,
            "until": _COUNT,
        },
        result=_LISTED,
        place=HandlingNode.named,
    ),
    Operation(
        method="GET",
        path="/nodes/{node}/tasks/{upid}/status",
        summary="Get a task's status and result",
        handler=status,
        rpc="TaskService/GetTask",
        parameters=_PATH,
        result=record({**_ROW, "status": text(choices=("running", "stopped")), "exitstatus": text(optional=True)}),
        place=HandlingNode.named,
    ),
    Operation(
        method="GET",
        path="/nodes/{node}/tasks/{upid}/log",
        summary="Get lines from a task's log",
        handler=log,
        rpc="TaskService/GetTaskLog",
        parameters={
            **_PATH,
            "start": integer(default=0, minimum=0, maximum=2**31 - 1),
            "limit": integer(
                "Maximum number of lines, capped at 5000; 0 means 5000", default=50, minimum=0, maximum=2**31 - 1
            ),
            "download": flag(optional=True),
        },
        result=many(record({"n": integer(), "t": text()})),
        place=HandlingNode.named,
    ),
    Operation(
        method="DELETE",
        path="/nodes/{node}/tasks/{upid}",
        summary="Cancel a task",
        handler=stop,
        rpc="TaskService/CancelTask",
        parameters=_PATH,
        result=NULL,
        place=HandlingNode.named,
    ),
)
