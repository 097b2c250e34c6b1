"""Store clients for other processes on the node: `StoreClient` (asyncio) and `SyncStoreClient` (lease keeper).

Calls have a deadline and raise `kvorum.errors` exceptions. The channel connects on first use and reconnects after a
daemon restart. Responses are plain kvorum.v1 messages with no reference to the client. Every call asks the daemon.
"""

import asyncio
import os
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Self, TypeVar

import grpc
import grpc.aio

from clusterfs import write_batches
from clusterfs.listing import Listing as Listing  # noqa: PLC0414 - re-exported
from clusterfs.listing import ListingCopy
from clusterfs.state.path_rules import guest_at
from kvorum._internal import dry_run
from kvorum._internal.timeouts import WRITE_TIMEOUT_S
from kvorum.errors import Cancelled, KvorumError, NotFound, Unreachable, Unsupported
from kvorum.node import CLUSTERFS_SOCKET
from kvorum.rpc import _CLASSES, from_rpc_error
from kvorum.v1 import (
    batch_pb2,
    batch_pb2_grpc,
    replica_pb2,
    replica_pb2_grpc,
    status_pb2,
    status_pb2_grpc,
    store_pb2,
    store_pb2_grpc,
)

READ_S = 5.0
WRITE_S = WRITE_TIMEOUT_S
# Adding a member includes waiting for it to connect and catch up.
MEMBER_S = 60.0
ACTIVATE_S = 30.0
RENEW_S = 3.0
# How long a call waits for the daemon to start or restart.
CONNECT_TIMEOUT_S = 3.0
# Default lease terms.
DEFAULT_LEASE_TERMS = replica_pb2.LeaseTerms(pause_after_ms=3500, takeover_after_ms=9509)

_OPTIONS = (
    ("grpc.max_receive_message_length", 16 << 20),
    ("grpc.max_send_message_length", 16 << 20),
    # The daemon is local and restarts within a second.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.enable_retries", 0),
)


_Request = TypeVar("_Request")
_Response = TypeVar("_Response")


class StoreClient:
    """Async store client, bound to one event loop.

    `author` and `source` are recorded with each change and can be overridden per call.
    """

    def __init__(self, socket: Path = CLUSTERFS_SOCKET, *, author: str = "root@pam", source: str = "") -> None:
        self._socket = socket
        self._author = author
        self._source = source
        self._channel: grpc.aio.Channel | None = None
        self._stubs: dict[type, Any] = {}
        self._batches = write_batches.WriteBatches(self._write_each)
        # By path and `recursive`.
        self._copies: dict[tuple[str, bool], ListingCopy] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, _kind: type[BaseException] | None, _error: BaseException | None, _trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        if self._channel is not None:
            await self._channel.close()
            self._channel = None
            self._stubs.clear()

    # Entries

    async def get(self, path: str, *, linearizable: bool = False, deadline_s: float = READ_S) -> store_pb2.Entry:
        """Return an entry with its content. Raises NotFound."""
        return (await self.get_at(path, linearizable=linearizable, deadline_s=deadline_s)).entry

    async def get_at(
        self, path: str, *, linearizable: bool = False, deadline_s: float = READ_S
    ) -> store_pb2.GetEntryResponse:
        """Return an entry and the replica's applied index at the time of the read."""
        request = store_pb2.GetEntryRequest(path=path, linearizable=linearizable)
        return await self._call(self._store.GetEntry, request, deadline_s)

    async def read(self, path: str, *, linearizable: bool = False, deadline_s: float = READ_S) -> bytes:
        """Return the content of a file. Raises NotFound."""
        return (await self.get(path, linearizable=linearizable, deadline_s=deadline_s)).content

    async def list(
        self, path: str = "", *, recursive: bool = False, with_content: bool = False, deadline_s: float = READ_S
    ) -> Listing:
        """List the entries of a directory, fetching all pages. Raises NotFound.

        With content, the client keeps a copy of any directory but the root, and fetches only what has changed since.
        Unchanged entries are then the same objects as before, and must not be modified.
        """
        request = store_pb2.ListEntriesRequest(path=path, recursive=recursive, with_content=with_content)
        known = self._copies.get((path, recursive)) if with_content else None
        copy, index = await self._refreshed(known or ListingCopy(), request, deadline_s)
        if with_content and path:
            self._copies[path, recursive] = copy
        return Listing(tuple(copy.entries.values()), index)

    async def _refreshed(
        self, copy: ListingCopy, request: store_pb2.ListEntriesRequest, deadline_s: float
    ) -> tuple[ListingCopy, int]:
        """Return an up-to-date copy and its log index."""
        index = 0
        # An entry can move between two pages and be missing from both. The second pass fetches such changes.
        for _ in range(2):
            request.sync_token, request.page_token = copy.sync_token, ""
            pages = [await self._call(self._store.ListEntries, request, deadline_s)]
            if pages[0].incremental:
                return copy.updated(pages[0]), pages[0].applied_index
            while pages[-1].next_page_token:
                request.page_token = pages[-1].next_page_token
                pages.append(await self._call(self._store.ListEntries, request, deadline_s))
            copy = ListingCopy.of((entry for page in pages for entry in page.entries), pages[0].sync_token)
            # The oldest index: a watch from there may repeat changes seen in later pages, but misses none.
            index = min(page.applied_index for page in pages)
            if len(pages) == 1 or not copy.sync_token:
                break
        return copy, index

    async def write(
        self,
        path: str,
        content: bytes = b"",
        *,
        expected_version: int | None = None,
        absent: bool = False,
        directory: bool = False,
        parents: bool = False,
        reason: str = "",
        author: str = "",
        source: str = "",
        deadline_s: float = WRITE_S,
    ) -> store_pb2.Entry:
        """Create or replace a file, or create a directory. Returns the entry without its content.

        Raises StaleVersion, AlreadyExists, NoQuorum, OutcomeUnknown or QuotaExceeded, among others.
        """
        request = store_pb2.WriteEntryRequest(
            path=path, content=content, directory=directory, parents=parents, reason=reason
        )
        if expected_version is not None:
            request.precondition.expected_version = expected_version
        elif absent:
            request.precondition.absent = True
        dry_run.stop_before(request)
        # A batch that waited for the daemon would send its writes even after their callers had cancelled them.
        if self.is_connected and request.ByteSize() <= write_batches.BYTES_MAX:
            return await self._batches.write((author, source, deadline_s), request)
        answer = await self._call(self._store.WriteEntry, request, deadline_s, author=author, source=source)
        return answer.entry

    async def _write_each(
        self, sender: write_batches.Sender, writes: Sequence[store_pb2.WriteEntryRequest]
    ) -> Sequence[store_pb2.Entry | KvorumError]:
        author, source, deadline_s = sender
        # A daemon of an older release has no batches.
        with suppress(Unsupported):
            if len(writes) > 1:
                method = self._stub(batch_pb2_grpc.BatchServiceStub).BatchWriteEntries
                request = batch_pb2.BatchWriteEntriesRequest(writes=writes)
                answer = await self._call(method, request, deadline_s, author=author, source=source)
                return [_error_of(one.failure) if one.HasField("failure") else one.entry for one in answer.outcomes]

        async def alone(write: store_pb2.WriteEntryRequest) -> store_pb2.Entry | KvorumError:
            try:
                return (await self._call(self._store.WriteEntry, write, deadline_s, author=author, source=source)).entry
            except KvorumError as error:
                return error

        return [await alone(writes[0])] if len(writes) == 1 else await asyncio.gather(*map(alone, writes))

    async def write_all(
        self,
        files: Mapping[str, tuple[bytes, int]],
        *,
        reason: str = "",
        author: str = "",
        source: str = "",
        deadline_s: float = WRITE_S,
    ) -> int:
        """Write several files atomically. `files` maps paths to (content, expected version or 0 for a new file).

        Returns the new version of the files that changed. Raises the same errors as `write`. With more than one file,
        raises Unsupported while any node runs an older release.
        """
        if len(files) == 1:
            ((path, (content, version)),) = files.items()
            entry = await self.write(
                path, content, expected_version=version or None, absent=not version, parents=True,
                reason=reason, author=author, source=source, deadline_s=deadline_s,
            )  # fmt: skip
            return entry.version
        request = store_pb2.WriteEntriesRequest(reason=reason)
        for path, (content, version) in files.items():
            file = request.files.add(path=path, content=content)
            if version:
                file.precondition.expected_version = version
            else:
                file.precondition.absent = True
        response = await self._call(self._store.WriteEntries, request, deadline_s, author=author, source=source)
        return response.index

    async def move(
        self,
        path: str,
        new_path: str,
        *,
        expected_version: int = 0,
        replace: bool = False,
        reason: str = "",
        author: str = "",
        source: str = "",
        deadline_s: float = WRITE_S,
    ) -> store_pb2.Entry:
        """Rename an entry and return it with its new path.

        For a guest's config, this recreates the node's `qemu-server` or `lxc` directory if it has been removed.
        """
        request = store_pb2.MoveEntryRequest(
            path=path, new_path=new_path, expected_version=expected_version, replace=replace, reason=reason
        )
        send = partial(self._call, self._store.MoveEntry, request, deadline_s, author=author, source=source)
        try:
            return (await send()).entry
        except NotFound:
            if guest_at(tuple(new_path.split("/"))) is None:
                raise
        directory = new_path.rpartition("/")[0]
        await self.write(directory, directory=True, reason=reason, author=author, source=source, deadline_s=deadline_s)
        return (await send()).entry

    async def delete(
        self,
        path: str,
        *,
        expected_version: int = 0,
        recursive: bool = False,
        reason: str = "",
        author: str = "",
        source: str = "",
        deadline_s: float = WRITE_S,
    ) -> None:
        request = store_pb2.DeleteEntryRequest(
            path=path, expected_version=expected_version, recursive=recursive, reason=reason
        )
        await self._call(self._store.DeleteEntry, request, deadline_s, author=author, source=source)

    async def watch(
        self, path: str = "", *, from_index: int = 0, with_content: bool = False
    ) -> AsyncIterator[store_pb2.WatchEntriesResponse]:
        """Yield a bookmark, then every change after `from_index`, until the caller stops iterating.

        Raises HistoryGone, or Unreachable if the daemon stops; in that case watch again from the last index.
        """
        request = store_pb2.WatchEntriesRequest(path=path, from_index=from_index, with_content=with_content)
        await self._wait_for_daemon(CONNECT_TIMEOUT_S)
        call = self._store.WatchEntries(request, metadata=self._metadata("", ""))
        try:
            async for answer in call:
                yield answer
        except grpc.aio.AioRpcError as error:
            raise _convert_error(error) from error
        finally:
            call.cancel()

    # Status and cluster log (in memory only, no quorum required)

    async def set_status(self, values: Mapping[str, bytes], *, deadline_s: float = READ_S) -> None:
        """Set status keys of this node. An empty value deletes its key. Raises QuotaExceeded or InvalidInput."""
        await self._call(self._status.SetStatus, status_pb2.SetStatusRequest(values=dict(values)), deadline_s)

    async def get_status(self, key: str, *, node: str = "", deadline_s: float = READ_S) -> bytes:
        """Return a status value. Raises NotFound."""
        request = status_pb2.GetStatusRequest(node=node, key=key)
        return (await self._call(self._status.GetStatus, request, deadline_s)).value.value

    async def list_status(
        self, *, node: str = "", prefix: str = "", with_values: bool = False, deadline_s: float = READ_S
    ) -> status_pb2.ListStatusResponse:
        request = status_pb2.ListStatusRequest(node=node, prefix=prefix, with_values=with_values)
        return await self._call(self._status.ListStatus, request, deadline_s)

    async def status_keys(self, prefix: str, *, deadline_s: float = READ_S) -> Sequence[str]:
        """Return this node's status keys that start with `prefix`."""
        me = (await self.status(deadline_s=deadline_s)).self_uid
        answer = await self.list_status(node=me, prefix=prefix, deadline_s=deadline_s)
        return [value.key for node in answer.nodes for value in node.values]

    async def watch_status(self, *, node: str = "", prefix: str = "") -> AsyncIterator[status_pb2.WatchStatusResponse]:
        """Yield the current status values, then each change. Raises Unreachable if the daemon stops."""
        await self._wait_for_daemon(CONNECT_TIMEOUT_S)
        call = self._status.WatchStatus(status_pb2.WatchStatusRequest(node=node, prefix=prefix))
        try:
            async for answer in call:
                yield answer
        except grpc.aio.AioRpcError as error:
            raise _convert_error(error) from error
        finally:
            call.cancel()

    async def log_message(
        self, message: str, *, priority: int = 6, tag: str = "cluster", user: str = "root", deadline_s: float = READ_S
    ) -> None:
        """Add a line from this node to the cluster log. `priority` is a syslog level."""
        request = status_pb2.LogMessageRequest(priority=priority, tag=tag, user=user, message=message, pid=os.getpid())
        await self._call(self._status.LogMessage, request, deadline_s)

    async def list_log(
        self, *, limit: int = 50, user: str = "", deadline_s: float = READ_S
    ) -> Sequence[status_pb2.LogLine]:
        """Return cluster log lines from all nodes, newest first."""
        request = status_pb2.ListLogRequest(limit=limit, user=user)
        return (await self._call(self._status.ListLog, request, deadline_s)).lines

    # Replica management

    async def activate(
        self, members: Sequence[replica_pb2.Member], cluster_name: str, *, deadline_s: float = ACTIVATE_S
    ) -> None:
        """Create a cluster if this node is the only one in `members`; otherwise join them."""
        request = replica_pb2.ActivateReplicaRequest(members=members, cluster_name=cluster_name)
        await self._call(self._replica.ActivateReplica, request, deadline_s)

    async def retire(self, *, deadline_s: float = ACTIVATE_S) -> str:
        """Stop the replica, archive its data and return the archive path."""
        answer = await self._call(self._replica.RetireReplica, replica_pb2.RetireReplicaRequest(), deadline_s)
        return answer.archive_path

    async def status(self, *, deadline_s: float = READ_S) -> replica_pb2.GetReplicaStatusResponse:
        return await self._call(self._replica.GetReplicaStatus, replica_pb2.GetReplicaStatusRequest(), deadline_s)

    async def rename_member(self, uid: str, name: str, *, deadline_s: float = WRITE_S) -> None:
        await self._call(self._replica.RenameMember, replica_pb2.RenameMemberRequest(uid=uid, name=name), deadline_s)

    async def move_member(self, uid: str, address: str, *, deadline_s: float = WRITE_S) -> None:
        """Change a member's address. The member switches to it automatically."""
        request = replica_pb2.MoveMemberRequest(uid=uid, address=address)
        await self._call(self._replica.MoveMember, request, deadline_s)

    async def readdress(self, address: str) -> None:
        """Restart the replica after this node's address has changed. Raises Refused."""
        request = replica_pb2.ReaddressReplicaRequest(address=address)
        await self._call(self._replica.ReaddressReplica, request, ACTIVATE_S)

    async def plan_recovery(self) -> replica_pb2.PlanRecoveryResponse:
        return await self._call(self._replica.PlanRecovery, replica_pb2.PlanRecoveryRequest(), READ_S)

    async def recover(self, confirm: str, *, force: bool = False) -> replica_pb2.RecoverReplicaResponse:
        """Recover the cluster from this node alone. Raises InvalidInput or Refused."""
        request = replica_pb2.RecoverReplicaRequest(confirm=confirm, force=force)
        return await self._call(self._replica.RecoverReplica, request, ACTIVATE_S)

    async def rejoin(self) -> str:
        """Rejoin a cluster that was recovered without this node, and return the old data's path. Raises Refused."""
        response = await self._call(self._replica.RejoinReplica, replica_pb2.RejoinReplicaRequest(), ACTIVATE_S)
        return response.archive_path

    async def add_member(
        self, member: replica_pb2.Member, *, author: str = "", source: str = "", deadline_s: float = MEMBER_S
    ) -> replica_pb2.Member:
        """Add a member, wait until it votes and return it with its number.

        A failure changes nothing, except that the number is not reused.
        """
        request = replica_pb2.AddMemberRequest(member=member)
        return (await self._call(self._replica.AddMember, request, deadline_s, author=author, source=source)).member

    async def remove_member(
        self, uid: str, *, author: str = "", source: str = "", deadline_s: float = MEMBER_S
    ) -> None:
        request = replica_pb2.RemoveMemberRequest(uid=uid)
        await self._call(self._replica.RemoveMember, request, deadline_s, author=author, source=source)

    async def acquire_lease(
        self, uid: str, terms: replica_pb2.LeaseTerms = DEFAULT_LEASE_TERMS, *, deadline_s: float = WRITE_S
    ) -> int:
        """Acquire a node's lease and return the new incarnation."""
        request = replica_pb2.AcquireLeaseRequest(uid=uid, terms=terms)
        return (await self._call(self._replica.AcquireLease, request, deadline_s)).incarnation

    async def renew_lease(
        self,
        uid: str,
        incarnation: int,
        terms: replica_pb2.LeaseTerms = DEFAULT_LEASE_TERMS,
        *,
        deadline_s: float = RENEW_S,
    ) -> int:
        """Renew a node's lease and return the renewal count. Raises Fenced."""
        request = replica_pb2.RenewLeaseRequest(uid=uid, incarnation=incarnation, terms=terms)
        return (await self._call(self._replica.RenewLease, request, deadline_s)).renewal

    async def fence_lease(
        self, uid: str, incarnation: int, renewal: int, *, confirmed: str = "", deadline_s: float = WRITE_S
    ) -> None:
        """Fence a node's lease.

        Raises StaleVersion if it has since been renewed or, with `confirmed`, if its incarnation has changed.
        """
        request = replica_pb2.FenceLeaseRequest(uid=uid, incarnation=incarnation, renewal=renewal, confirmed=confirmed)
        await self._call(self._replica.FenceLease, request, deadline_s)

    async def list_leases(self, *, deadline_s: float = READ_S) -> replica_pb2.ListLeasesResponse:
        return await self._call(self._replica.ListLeases, replica_pb2.ListLeasesRequest(), deadline_s)

    # Connection handling

    @property
    def is_connected(self) -> bool:
        return self._open.get_state() is grpc.ChannelConnectivity.READY

    @property
    def _open(self) -> grpc.aio.Channel:
        if self._channel is None:
            self._channel = grpc.aio.insecure_channel(f"unix:{self._socket}", options=_OPTIONS)
        return self._channel

    @property
    def _store(self) -> "store_pb2_grpc.StoreServiceAsyncStub":
        stub: store_pb2_grpc.StoreServiceAsyncStub = self._stub(store_pb2_grpc.StoreServiceStub)
        return stub

    @property
    def _status(self) -> "status_pb2_grpc.StatusServiceAsyncStub":
        stub: status_pb2_grpc.StatusServiceAsyncStub = self._stub(status_pb2_grpc.StatusServiceStub)
        return stub

    @property
    def _replica(self) -> "replica_pb2_grpc.ReplicaServiceAsyncStub":
        stub: replica_pb2_grpc.ReplicaServiceAsyncStub = self._stub(replica_pb2_grpc.ReplicaServiceStub)
        return stub

    def _stub(self, kind: type) -> Any:
        """Return a cached stub, because creating one costs as much as a call."""
        made = self._stubs.get(kind)
        if made is None:
            made = self._stubs[kind] = kind(self._open)
        return made

    def _metadata(self, author: str, source: str) -> tuple[tuple[str, str], ...]:
        return (("kvorum-author", author or self._author), ("kvorum-source", source or self._source))

    async def _call(
        self,
        method: "grpc.aio.UnaryUnaryMultiCallable[_Request, _Response]",
        request: _Request,
        deadline_s: float,
        *,
        author: str = "",
        source: str = "",
    ) -> _Response:
        dry_run.stop_before(request)
        names = self._metadata(author, source)
        await self._wait_for_daemon(min(deadline_s, CONNECT_TIMEOUT_S))
        try:
            return await method(request, timeout=deadline_s, metadata=names)
        except grpc.aio.AioRpcError as error:
            raise _convert_error(error) from error

    async def _wait_for_daemon(self, max_wait_s: float) -> None:
        """Wait up to `max_wait_s` for a connection.

        gRPC's wait_for_ready is not used, because its timeout looks like a request that was sent but not answered. Here
        a connection failure means that nothing was sent.
        """
        channel = self._open
        if self.is_connected:
            return
        try:
            async with asyncio.timeout(max_wait_s):
                while (state := channel.get_state(try_to_connect=True)) is not grpc.ChannelConnectivity.READY:
                    await channel.wait_for_state_change(state)
        except TimeoutError:
            return  # the call itself reports the error


class SyncStoreClient:
    """Minimal blocking store client for processes without an event loop. Fails immediately if the daemon is down."""

    def __init__(self, socket: Path = CLUSTERFS_SOCKET) -> None:
        self._channel = grpc.insecure_channel(f"unix:{socket}", options=list(_OPTIONS))
        self._store = store_pb2_grpc.StoreServiceStub(self._channel)
        self._replica = replica_pb2_grpc.ReplicaServiceStub(self._channel)

    def close(self) -> None:
        self._channel.close()

    def status(self, *, deadline_s: float = READ_S) -> replica_pb2.GetReplicaStatusResponse:
        return _sync(self._replica.GetReplicaStatus, replica_pb2.GetReplicaStatusRequest(), deadline_s)

    def read(self, path: str, *, deadline_s: float = READ_S) -> bytes:
        """Return the content of a file. Raises NotFound."""
        return _sync(self._store.GetEntry, store_pb2.GetEntryRequest(path=path), deadline_s).entry.content

    def write(self, path: str, content: bytes, *, parents: bool = False, deadline_s: float = WRITE_S) -> int:
        """Write a file and return its new version."""
        request = store_pb2.WriteEntryRequest(path=path, content=content, parents=parents)
        return _sync(self._store.WriteEntry, request, deadline_s).entry.version

    def acquire_lease(
        self, uid: str, terms: replica_pb2.LeaseTerms = DEFAULT_LEASE_TERMS, *, deadline_s: float = WRITE_S
    ) -> int:
        """Acquire a node's lease and return the new incarnation."""
        request = replica_pb2.AcquireLeaseRequest(uid=uid, terms=terms)
        return _sync(self._replica.AcquireLease, request, deadline_s).incarnation

    def renew_lease(
        self,
        uid: str,
        incarnation: int,
        terms: replica_pb2.LeaseTerms = DEFAULT_LEASE_TERMS,
        *,
        deadline_s: float = RENEW_S,
    ) -> int:
        """Renew a node's lease and return the renewal count. Raises Fenced."""
        request = replica_pb2.RenewLeaseRequest(uid=uid, incarnation=incarnation, terms=terms)
        return _sync(self._replica.RenewLease, request, deadline_s).renewal

    def list_leases(self, *, deadline_s: float = READ_S) -> replica_pb2.ListLeasesResponse:
        return _sync(self._replica.ListLeases, replica_pb2.ListLeasesRequest(), deadline_s)


def _sync(
    method: "grpc.UnaryUnaryMultiCallable[_Request, _Response]", request: _Request, deadline_s: float
) -> _Response:
    try:
        return method(request, timeout=deadline_s)
    except grpc.RpcError as error:
        raise _convert_error(error) from error


def _error_of(failure: batch_pb2.WriteFailure) -> KvorumError:
    kind = _CLASSES.get(failure.reason, KvorumError)
    return kind(failure.message, remedy=failure.remedy, details=dict(failure.details))


def _convert_error(error: grpc.RpcError) -> KvorumError:
    """Convert a gRPC error to a `KvorumError`, adding a remedy if the daemon is unreachable."""
    found = from_rpc_error(error)
    # A daemon that stops cancels the calls in progress.
    if isinstance(found, Cancelled | Unreachable) and not found.remedy:
        return Unreachable(
            "the config store of this node does not answer",
            remedy="see 'journalctl -u kvorum-clusterfs' on this node",
        )
    return found
