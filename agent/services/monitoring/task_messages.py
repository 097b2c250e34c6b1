"""Pure conversion of tasks to API messages and of list requests to filters."""

from agent.tasks import TaskFilter, TaskOutcome, TaskRecord, TaskState
from kvorum.errors import InvalidInput
from kvorum.ids import node_resource
from kvorum.v1 import task_pb2 as pb

DEFAULT_PAGE_SIZE = 50
MAX_PAGE_SIZE = 1000
# Page size limit between nodes. It exceeds the number of tasks that a node retains by default.
MAX_PEER_PAGE_SIZE = 5000

_STATES = {
    TaskState.running: pb.TASK_STATE_RUNNING,
    TaskState.ok: pb.TASK_STATE_OK,
    TaskState.failed: pb.TASK_STATE_FAILED,
    TaskState.cancelled: pb.TASK_STATE_CANCELLED,
    TaskState.interrupted: pb.TASK_STATE_INTERRUPTED,
    TaskState.unknown: pb.TASK_STATE_UNKNOWN,
}
_OUTCOMES = {
    pb.TASK_OUTCOME_RUNNING: TaskOutcome.running,
    pb.TASK_OUTCOME_OK: TaskOutcome.ok,
    pb.TASK_OUTCOME_WARNINGS: TaskOutcome.warnings,
    pb.TASK_OUTCOME_ERROR: TaskOutcome.error,
    pb.TASK_OUTCOME_UNKNOWN: TaskOutcome.unknown,
}


def to_message(record: TaskRecord) -> pb.Task:
    upid = record.id
    task = pb.Task(
        upid=record.upid,
        node=node_resource(upid.node),
        type=upid.type,
        subject=upid.subject,
        user=upid.user,
        state=_STATES[record.state],
        error=record.error,
        progress=record.progress,
        phase=record.phase,
        exit_status=record.exit_status,
        warnings=record.warnings,
        request_id=record.request_id,
    )
    task.start_time.FromMicroseconds(int(record.start_time_s * 1e6))
    if record.end_time_s:
        task.end_time.FromMicroseconds(int(record.end_time_s * 1e6))
    if record.turn_time_s:
        task.turn_time.FromMicroseconds(int(record.turn_time_s * 1e6))
    if waiting := record.waiting:
        task.waiting.subject, task.waiting.place, task.waiting.busy_with = (
            waiting.subject,
            waiting.place,
            waiting.busy_with,
        )
        task.waiting.deadline.FromMicroseconds(int(waiting.deadline_s * 1e6))
    return task


def task_filter_of(request: pb.ListTasksRequest) -> TaskFilter:
    """Convert a list request to a task filter. Raises InvalidInput for an unknown outcome."""
    unknown = [outcome for outcome in request.outcomes if outcome not in _OUTCOMES]
    if unknown:
        raise InvalidInput(f"unknown task outcome {unknown[0]}", field="outcomes")
    return TaskFilter(
        vmid=request.vmid,
        include_jobs=request.include_jobs,
        types=frozenset(request.types),
        user=request.user,
        outcomes=frozenset(_OUTCOMES[outcome] for outcome in request.outcomes),
        since_s=request.since.ToMicroseconds() / 1e6 if request.HasField("since") else 0.0,
        until_s=request.until.ToMicroseconds() / 1e6 if request.HasField("until") else 0.0,
        running_only=request.running_only,
    )


def page_size_of(request: pb.ListTasksRequest, *, is_node: bool) -> int:
    """Return the page size. Raises InvalidInput for negative values or an offset too large to merge across nodes."""
    if request.page_size < 0 or request.offset < 0:
        field = "page_size" if request.page_size < 0 else "offset"
        raise InvalidInput(f"{field} is negative", field=field)
    size = min(request.page_size or DEFAULT_PAGE_SIZE, MAX_PEER_PAGE_SIZE if is_node else MAX_PAGE_SIZE)
    if request.offset + size > MAX_PEER_PAGE_SIZE:
        raise InvalidInput(f"offset {request.offset} is too large", field="offset", remedy="use page_token or a filter")
    return size


def peer_request(node: str, request: pb.ListTasksRequest, *, size: int) -> pb.ListTasksRequest:
    """Build the request for one node, asking for enough tasks to merge the requested page."""
    asked = pb.ListTasksRequest()
    asked.CopyFrom(request)
    asked.node, asked.offset, asked.page_size = node_resource(node), 0, request.offset + size
    return asked


def token(task: pb.Task) -> str:
    """Return a page token that sorts by start time, with the UPID as a tie-breaker."""
    return f"{task.start_time.ToMicroseconds():020d} {task.upid}"
