"""StoreService: the tree over gRPC, served from the local replica."""

# ruff: noqa: N802 - methods are named as in the proto

import threading
import time
from collections.abc import Iterable, Iterator

import grpc
from google.protobuf.timestamp_pb2 import Timestamp

from clusterfs.daemon import Daemon
from clusterfs.errors import to_error
from clusterfs.replica.state_machine import Compacted, StoreMachine
from clusterfs.runtime import ReplicaRuntime
from clusterfs.services.calls import author, deadline, streaming_handler, unary_handler
from clusterfs.state import path_rules
from clusterfs.state.commands import FILES_VERSION, Delete, Mkdir, Move, Op, Write, WriteAll
from clusterfs.state.results import Deleted, Done, Moved, Refusal, Written
from clusterfs.state.tree import Directory, File, Node, Parts, crosses_file, join, lookup, walk
from clusterfs.state.watch_filter import filter_event
from kvorum.errors import HistoryGone, InvalidInput, NotFound, QuotaExceeded, Refused, Unreachable
from kvorum.v1 import store_pb2, store_pb2_grpc

# Page limits, well below the maximum gRPC message size.
PAGE_ENTRIES = 5_000
PAGE_BYTES = 2 << 20
# Each watch occupies a thread. The pool (`clusterfs.services.server`) is larger than this limit.
MAX_WATCHES = 64
# Below the time after which `ha.runtime.store_cache` restarts a silent watch.
BOOKMARK_INTERVAL_S = 20.0

_Change = (
    store_pb2.WriteEntryRequest
    | store_pb2.WriteEntriesRequest
    | store_pb2.MoveEntryRequest
    | store_pb2.DeleteEntryRequest
)


class StoreService(store_pb2_grpc.StoreServiceServicer):
    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._watches = threading.BoundedSemaphore(MAX_WATCHES)

    @unary_handler
    def GetEntry(self, request: store_pb2.GetEntryRequest, context: grpc.ServicerContext) -> store_pb2.GetEntryResponse:
        running = self._daemon.running
        parts = path_parts(request.path)
        if request.linearizable:
            running.proposer.barrier(deadline_s=deadline(context))
        view = running.machine.view
        node = _find(view.state.root, parts)
        return store_pb2.GetEntryResponse(entry=entry(parts, node, with_content=True), applied_index=view.index)

    @unary_handler
    def ListEntries(
        self, request: store_pb2.ListEntriesRequest, _context: grpc.ServicerContext
    ) -> store_pb2.ListEntriesResponse:
        view, token, changed = self._daemon.running.machine.changes_since(request.sync_token)
        parts = path_parts(request.path)
        directory = _find(view.state.root, parts)
        if not isinstance(directory, Directory):
            raise Refused(f"{request.path} is a file", remedy="read the file instead of listing it")
        response = None
        if changed is not None and not request.page_token:
            response = _changes(view.state.root, parts, changed, request)
        if response is None:
            if request.recursive:
                below = [(at, node) for at, node in walk(directory, parts) if at != parts]
            else:
                below = [((*parts, name), node) for name, node in directory.entries.items()]
            response = _page(below, request)
        response.applied_index, response.sync_token = view.index, token
        return response

    @unary_handler
    def WriteEntry(
        self, request: store_pb2.WriteEntryRequest, context: grpc.ServicerContext
    ) -> store_pb2.WriteEntryResponse:
        return store_pb2.WriteEntryResponse(entry=self.write(request, context))

    def write(self, request: store_pb2.WriteEntryRequest, context: grpc.ServicerContext) -> store_pb2.Entry:
        write = _write(request.path, request.content, request.precondition, parents=request.parents)
        op: Mkdir | Write = write
        if request.directory:
            if write.expected_version is not None:
                raise InvalidInput("expected_version cannot be used with a directory", field="precondition")
            op = Mkdir(request.path, parents=request.parents, exist_ok=not write.absent)
        return done_entry(self._commit(op, request, context))

    @unary_handler
    def WriteEntries(
        self, request: store_pb2.WriteEntriesRequest, context: grpc.ServicerContext
    ) -> store_pb2.WriteEntriesResponse:
        # Request the format on first use. The proposer raises Unsupported until all members support it.
        self._daemon.running.may_write(FILES_VERSION)
        op = WriteAll(tuple(_write(file.path, file.content, file.precondition, parents=True) for file in request.files))
        return store_pb2.WriteEntriesResponse(index=self._commit(op, request, context).index)

    @unary_handler
    def MoveEntry(
        self, request: store_pb2.MoveEntryRequest, context: grpc.ServicerContext
    ) -> store_pb2.MoveEntryResponse:
        op = Move(request.path, request.new_path, request.expected_version, request.replace)
        return store_pb2.MoveEntryResponse(entry=done_entry(self._commit(op, request, context)))

    @unary_handler
    def DeleteEntry(
        self, request: store_pb2.DeleteEntryRequest, context: grpc.ServicerContext
    ) -> store_pb2.DeleteEntryResponse:
        self._commit(Delete(request.path, request.expected_version, request.recursive), request, context)
        return store_pb2.DeleteEntryResponse()

    def _commit(self, op: Op, request: _Change, context: grpc.ServicerContext) -> Done:
        by = author(context, request.reason, request.fencing)
        return self._daemon.running.proposer.execute(op, by, deadline_s=deadline(context))

    @streaming_handler
    def WatchEntries(
        self, request: store_pb2.WatchEntriesRequest, context: grpc.ServicerContext
    ) -> Iterator[store_pb2.WatchEntriesResponse]:
        running = self._daemon.running
        parts = path_parts(request.path)
        if not self._watches.acquire(blocking=False):
            raise QuotaExceeded(f"limit of {MAX_WATCHES} watches reached", remedy="share or close an existing watch")
        try:
            yield from _watch(running, parts, request, context)
        except Compacted as error:
            raise HistoryGone(
                str(error), oldest_index=error.oldest_index, remedy="list the entries again and start a new watch"
            ) from error
        finally:
            self._watches.release()


def _page(nodes: Iterable[tuple[Parts, Node]], request: store_pb2.ListEntriesRequest) -> store_pb2.ListEntriesResponse:
    response = store_pb2.ListEntriesResponse()
    limit = min(request.page_size or PAGE_ENTRIES, PAGE_ENTRIES)
    size = 0
    for path, at, node in sorted(((join(at), at, node) for at, node in nodes), key=lambda item: item[0]):
        if path <= request.page_token:
            continue
        if len(response.entries) >= limit or size > PAGE_BYTES:
            response.next_page_token = response.entries[-1].path
            break
        response.entries.append(entry(at, node, with_content=request.with_content))
        if request.with_content and isinstance(node, File):
            size += len(node.content)
    return response


def _changes(
    root: Directory, listed: Parts, changed: Iterable[str], request: store_pb2.ListEntriesRequest
) -> store_pb2.ListEntriesResponse | None:
    """Return the current state of the changed paths in a listing, or None if a full listing is needed instead."""
    nodes: dict[Parts, Node] = {}
    deleted = []
    for path in changed:
        parts = tuple(path.split("/"))
        if listed[: len(parts)] == parts:
            return None
        if parts[: len(listed)] != listed or not (request.recursive or len(parts) == len(listed) + 1):
            continue
        if (node := lookup(root, parts)) is None:
            deleted.append(path)
        else:
            nodes.update(walk(node, parts) if request.recursive else [(parts, node)])
    response = _page(nodes.items(), request)
    response.deleted.extend(sorted(deleted))
    response.incremental = True
    return None if response.next_page_token or sum(map(len, deleted)) > PAGE_BYTES // 4 else response


def _write(path: str, content: bytes, demanded: store_pb2.Precondition, *, parents: bool) -> Write:
    condition = demanded.WhichOneof("condition")
    return Write(
        path,
        content,
        expected_version=demanded.expected_version if condition == "expected_version" else None,
        absent=condition == "absent" and demanded.absent,
        parents=parents,
    )


def _watch(
    running: ReplicaRuntime, parts: Parts, request: store_pb2.WatchEntriesRequest, context: grpc.ServicerContext
) -> Iterator[store_pb2.WatchEntriesResponse]:
    machine: StoreMachine = running.machine
    index = request.from_index or machine.view.index
    machine.events_after(index, timeout_s=0.0)
    yield store_pb2.WatchEntriesResponse(index=index, bookmark=True)
    cancelled = threading.Event()
    context.add_callback(lambda: machine.cancel_wait(cancelled))
    bookmark_at = _next_bookmark_at()
    while context.is_active():
        if machine.is_closed:
            raise Unreachable("the replica has been stopped")
        batches, index = machine.events_after(index, timeout_s=bookmark_at - time.monotonic(), cancelled=cancelled)
        for batch in batches:
            for event in batch.events:
                for change in filter_event(event, parts):
                    yield _response(batch.index, change, with_content=request.with_content)
                    bookmark_at = _next_bookmark_at()
        if time.monotonic() >= bookmark_at:
            yield store_pb2.WatchEntriesResponse(index=index, bookmark=True)
            bookmark_at = _next_bookmark_at()


def _next_bookmark_at() -> float:
    """Return a monotonic time up to one interval away. Watches share it, because gRPC's threads then wake only once."""
    half_s = BOOKMARK_INTERVAL_S / 2
    return time.monotonic() + BOOKMARK_INTERVAL_S - time.time() % half_s


def _response(index: int, change: Written | Deleted | Moved, *, with_content: bool) -> store_pb2.WatchEntriesResponse:
    match change:
        case Written(path=path, node=node):
            written = entry(tuple(path.split("/")), node, with_content=with_content)
            return store_pb2.WatchEntriesResponse(index=index, written=written)
        case Deleted(path=path):
            return store_pb2.WatchEntriesResponse(index=index, deleted=path)
        case Moved(path=path, new_path=new_path, node=node):
            moved = entry(tuple(new_path.split("/")), node, with_content=with_content)
            return store_pb2.WatchEntriesResponse(
                index=index, moved=store_pb2.WatchEntriesResponse.Move(path=path, entry=moved)
            )


def entry(parts: Parts, node: Node, *, with_content: bool) -> store_pb2.Entry:
    """Convert a tree node to an Entry message."""
    message = store_pb2.Entry(
        path=join(parts),
        kind=store_pb2.ENTRY_KIND_DIRECTORY if isinstance(node, Directory) else store_pb2.ENTRY_KIND_FILE,
        version=node.version,
        modify_time=Timestamp(seconds=node.mtime),
        placement=node.placement,
    )
    if isinstance(node, File):
        message.size_bytes = len(node.content)
        if with_content:
            message.content = node.content
    return message


def done_entry(done: Done) -> store_pb2.Entry:
    """Convert a command's result to an Entry as of its log index. Omits the content, which the caller already has."""
    return store_pb2.Entry(
        path=done.path,
        kind=store_pb2.ENTRY_KIND_DIRECTORY if done.is_directory else store_pb2.ENTRY_KIND_FILE,
        size_bytes=done.size,
        version=done.version,
        modify_time=Timestamp(seconds=done.mtime),
        placement=done.placement,
    )


def path_parts(path: str) -> Parts:
    parts = path_rules.split(path)
    if isinstance(parts, Refusal):
        raise to_error(parts)
    return parts


def _find(root: Directory, parts: Parts) -> Node:
    node = lookup(root, parts)
    if node is None:
        if crosses_file(root, parts):
            raise Refused(f"a component of {join(parts)} is a file")
        raise NotFound(f"{join(parts)} does not exist", details={"path": join(parts)})
    return node
