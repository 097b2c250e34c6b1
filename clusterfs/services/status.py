"""StatusService: volatile node status and the cluster log, served from memory."""

# ruff: noqa: N802 - methods are named as in the proto

import threading
from collections.abc import Iterable, Iterator

import grpc
from google.protobuf.timestamp_pb2 import Timestamp

from clusterfs.daemon import Daemon
from clusterfs.runtime import ReplicaRuntime
from clusterfs.services.calls import streaming_handler, unary_handler
from clusterfs.status import clusterlog
from clusterfs.status.gossip import StatusChange
from kvorum.errors import InvalidInput, NotFound, QuotaExceeded, Unreachable
from kvorum.v1 import status_pb2, status_pb2_grpc

LOG_LINES = 50
MAX_LOG_LINES = 5_000
# Response size limit, below gRPC's default of 4 MiB.
MAX_RESPONSE_BYTES = 3 << 20
# Each watch holds a thread of the pool.
MAX_STATUS_WATCHES = 16
BATCH_BYTES = 256 << 10


class StatusService(status_pb2_grpc.StatusServiceServicer):
    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._watches = threading.BoundedSemaphore(MAX_STATUS_WATCHES)

    @unary_handler
    def SetStatus(
        self, request: status_pb2.SetStatusRequest, _context: grpc.ServicerContext
    ) -> status_pb2.SetStatusResponse:
        self._daemon.running.gossip.set(request.values)
        return status_pb2.SetStatusResponse()

    @unary_handler
    def GetStatus(
        self, request: status_pb2.GetStatusRequest, _context: grpc.ServicerContext
    ) -> status_pb2.GetStatusResponse:
        running = self._daemon.running
        uid = _uid_of(running, request.node) if request.node else running.identity.uid
        value = running.gossip.get(uid, request.key)
        if value is None:
            raise NotFound(f"{request.node or running.identity.name} has set no status {request.key!r:.80}")
        version = running.gossip.versions(uid).get(request.key, 0)
        return status_pb2.GetStatusResponse(
            value=_value(request.key, value, version, with_value=True), age_seconds=running.gossip.age_s(uid)
        )

    @unary_handler
    def ListStatus(
        self, request: status_pb2.ListStatusRequest, _context: grpc.ServicerContext
    ) -> status_pb2.ListStatusResponse:
        running = self._daemon.running
        response = status_pb2.ListStatusResponse()
        left = MAX_RESPONSE_BYTES if request.with_values else 0
        for name, uid in _nodes(running, request.node):
            node = response.nodes.add(node=name, uid=uid, age_seconds=running.gossip.age_s(uid))
            versions = running.gossip.versions(uid)
            for key, value in running.gossip.status_tables[uid].with_prefix(request.prefix):
                is_shown = len(value) <= left
                left -= len(value) if is_shown else 0
                response.truncated |= request.with_values and not is_shown
                shown = value if is_shown else b""
                node.values.add(key=key, value=shown, size_bytes=len(value), version=versions.get(key, 0))
        return response

    @streaming_handler
    def WatchStatus(
        self, request: status_pb2.WatchStatusRequest, context: grpc.ServicerContext
    ) -> Iterator[status_pb2.WatchStatusResponse]:
        running = self._daemon.running
        wanted = _uid_of(running, request.node) if request.node else ""
        if not self._watches.acquire(blocking=False):
            raise QuotaExceeded(
                f"limit of {MAX_STATUS_WATCHES} status watches reached", remedy="share or close an existing watch"
            )
        try:
            for responses in _watch(running, wanted, request.prefix, context):
                yield from _batches(responses) if request.allow_batches else responses
        finally:
            self._watches.release()

    @unary_handler
    def LogMessage(
        self, request: status_pb2.LogMessageRequest, _context: grpc.ServicerContext
    ) -> status_pb2.LogMessageResponse:
        if request.priority > 7:
            raise InvalidInput("priority must be a syslog level from 0 to 7", field="priority")
        if not request.message:
            raise InvalidInput("message must not be empty", field="message")
        line = self._daemon.running.gossip.log(
            priority=request.priority,
            tag=request.tag,
            user=request.user or "root",
            message=request.message,
            pid=request.pid % (1 << 32),
        )
        return status_pb2.LogMessageResponse(line=_line(line))

    @unary_handler
    def ListLog(self, request: status_pb2.ListLogRequest, _context: grpc.ServicerContext) -> status_pb2.ListLogResponse:
        limit = min(request.limit or LOG_LINES, MAX_LOG_LINES)
        lines = clusterlog.newest(self._daemon.running.gossip.rings, limit, user=request.user)
        return status_pb2.ListLogResponse(lines=[_line(line) for line in lines])


def _watch(
    running: ReplicaRuntime, wanted: str, prefix: str, context: grpc.ServicerContext
) -> Iterator[Iterable[status_pb2.WatchStatusResponse]]:
    """Yield the responses in groups, each of which is ready without waiting."""
    gossip = running.gossip
    version = gossip.version
    yield _current_values(running, wanted, prefix)
    cancelled = threading.Event()
    context.add_callback(lambda: gossip.cancel_wait(cancelled))
    while context.is_active():
        if gossip.is_stopping:
            raise Unreachable("the replica has been stopped")
        changes = gossip.changes_after(version, timeout_s=None, cancelled=cancelled)
        if changes is None:
            version = gossip.version
            yield [status_pb2.WatchStatusResponse(reset=True)]
            yield _current_values(running, wanted, prefix)
            continue
        if changes:
            version = changes[-1].version
        # Send only the latest change of each key.
        latest = {(change.uid, change.key): change for change in changes}
        names = _names(running)
        yield (
            _changed(running, names.get(change.uid, change.uid), change)
            for change in latest.values()
            if change.key.startswith(prefix) and change.uid == (wanted or change.uid)
        )


def _batches(responses: Iterable[status_pb2.WatchStatusResponse]) -> Iterator[status_pb2.WatchStatusResponse]:
    message, size = status_pb2.WatchStatusResponse(), 0
    for response in responses:
        message.batch.responses.append(response)
        size += response.ByteSize()
        if size > BATCH_BYTES:
            yield message
            message, size = status_pb2.WatchStatusResponse(), 0
    if size:
        yield message


def _current_values(running: ReplicaRuntime, wanted: str, prefix: str) -> Iterator[status_pb2.WatchStatusResponse]:
    names = _names(running)
    for uid, status_table in running.gossip.status_tables.items():
        versions = running.gossip.versions(uid)
        for key, value in sorted(status_table.values.items()):
            if key.startswith(prefix) and uid == (wanted or uid):
                message = _value(key, value, versions.get(key, 0), with_value=True)
                yield status_pb2.WatchStatusResponse(
                    set=status_pb2.WatchStatusResponse.Set(node=names.get(uid, uid), value=message)
                )
    yield status_pb2.WatchStatusResponse(current=True)


def _changed(running: ReplicaRuntime, node: str, change: StatusChange) -> status_pb2.WatchStatusResponse:
    value = running.gossip.get(change.uid, change.key)
    if value is None:
        deleted = status_pb2.WatchStatusResponse.Deleted(node=node, key=change.key)
        return status_pb2.WatchStatusResponse(deleted=deleted)
    message = _value(change.key, value, change.version, with_value=True)
    return status_pb2.WatchStatusResponse(set=status_pb2.WatchStatusResponse.Set(node=node, value=message))


def _names(running: ReplicaRuntime) -> dict[str, str]:
    return {running.identity.uid: running.identity.name} | {member.uid: member.name for member in running.members()}


def _nodes(running: ReplicaRuntime, name: str) -> list[tuple[str, str]]:
    """Return (name, uid) for the named node, or for all nodes that have a status, sorted by name."""
    if name:
        return [(name, _uid_of(running, name))]
    names = _names(running)
    return sorted((names.get(uid, uid), uid) for uid in running.gossip.status_tables)


def _uid_of(running: ReplicaRuntime, name: str) -> str:
    for uid, known in _names(running).items():
        if name in (known, uid) and uid in running.gossip.status_tables:
            return uid
    raise NotFound(f"no status is available for node {name!r:.80}", remedy="see 'kvorum node list'")


def _value(key: str, value: bytes, version: int, *, with_value: bool) -> status_pb2.StatusValue:
    shown = value if with_value else b""
    return status_pb2.StatusValue(key=key, value=shown, size_bytes=len(value), version=version)


def _line(line: clusterlog.LogLine) -> status_pb2.LogLine:
    return status_pb2.LogLine(
        time=Timestamp(seconds=min(line.time, 253_402_300_799)),
        node=line.node,
        priority=line.priority,
        tag=line.tag,
        pid=line.pid,
        user=line.user,
        message=line.message,
        uid=line.uid,
    )
