"""gRPC connection to the local clusterfs, with deadlines and error mapping.

It is meant for services that work with the protobuf messages directly. Use `AgentContext.store` for plain file access.
The connection is opened on first use, so the socket need not exist yet.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import grpc

from kvorum._internal import dry_run
from kvorum._internal.timeouts import WRITE_TIMEOUT_S
from kvorum.errors import Cancelled, NotFound, Unreachable
from kvorum.rpc import from_rpc_error
from kvorum.v1 import store_pb2
from kvorum.v1.history_pb2_grpc import HistoryServiceStub
from kvorum.v1.lock_pb2_grpc import LockServiceStub
from kvorum.v1.replica_pb2_grpc import ReplicaServiceStub
from kvorum.v1.settings_pb2_grpc import SettingsServiceStub
from kvorum.v1.status_pb2_grpc import StatusServiceStub
from kvorum.v1.store_pb2_grpc import StoreServiceStub

AUTHOR_KEY = "kvorum-author"
SOURCE_KEY = "kvorum-source"

READ_TIMEOUT_S = 5.0
# How long a call waits for clusterfs to start or restart.
CONNECT_WAIT_S = 3.0

CHANNEL_OPTIONS = [
    # clusterfs may start after the agent, so reconnect quickly.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.enable_http_proxy", 0),
]


class LocalClusterfs:
    def __init__(self, socket: Path) -> None:
        self._channel = grpc.aio.insecure_channel(f"unix:{socket}", options=CHANNEL_OPTIONS)
        self.store = StoreServiceStub(self._channel)
        self.replica = ReplicaServiceStub(self._channel)
        self.history = HistoryServiceStub(self._channel)
        self.locks = LockServiceStub(self._channel)
        self.settings = SettingsServiceStub(self._channel)
        self.status = StatusServiceStub(self._channel)

    @property
    def is_connected(self) -> bool:
        return self._channel.get_state() is grpc.ChannelConnectivity.READY

    async def ask(
        self,
        method: Callable[..., Any],
        request: object,
        *,
        timeout_s: float = WRITE_TIMEOUT_S,
        max_wait_s: float = CONNECT_WAIT_S,
        author: str = "",
    ) -> Any:
        """Make one RPC, waiting up to `max_wait_s` for the connection and then `timeout_s` for the response.

        Raises the error returned by clusterfs, or Unreachable if it is not running.
        """
        dry_run.stop_before(request)
        metadata = ((AUTHOR_KEY, author or "agent"), (SOURCE_KEY, "agent"))
        await self._wait_for_connection(max_wait_s)
        try:
            return await method(request, timeout=timeout_s, metadata=metadata)
        except grpc.aio.AioRpcError as error:
            raise explain(error) from error

    async def read(self, path: str, *, linearizable: bool = False) -> store_pb2.Entry | None:
        """Return the file or directory entry, or None if it does not exist."""
        request = store_pb2.GetEntryRequest(path=path, linearizable=linearizable)
        try:
            response: store_pb2.GetEntryResponse = await self.ask(
                self.store.GetEntry, request, timeout_s=READ_TIMEOUT_S
            )
        except NotFound:
            return None
        return response.entry

    async def entries(self, directory: str, *, with_content: bool = False) -> list[store_pb2.Entry]:
        """List a directory's entries, sorted by path. A missing directory is treated as empty."""
        request = store_pb2.ListEntriesRequest(path=directory, with_content=with_content)
        found: list[store_pb2.Entry] = []
        while True:
            try:
                page: store_pb2.ListEntriesResponse = await self.ask(
                    self.store.ListEntries, request, timeout_s=READ_TIMEOUT_S
                )
            except NotFound:
                return found
            found.extend(page.entries)
            if not page.next_page_token:
                return found
            request.page_token = page.next_page_token

    async def names(self, directory: str) -> list[str]:
        """List the names in a directory, sorted. A missing directory is treated as empty."""
        return sorted(entry.path.rpartition("/")[2] for entry in await self.entries(directory))

    async def watch(self, request: store_pb2.WatchEntriesRequest) -> AsyncIterator[store_pb2.WatchEntriesResponse]:
        """Yield changes, starting with a bookmark. Raises if clusterfs stops."""
        try:
            async for response in self.store.WatchEntries(request):
                yield response
        except grpc.aio.AioRpcError as error:
            raise explain(error) from error

    async def _wait_for_connection(self, max_wait_s: float) -> None:
        """Wait for the channel to connect.

        With gRPC's wait_for_ready, a timeout would not show whether the request was sent.
        """
        if self.is_connected:
            return
        try:
            async with asyncio.timeout(max_wait_s):
                while (state := self._channel.get_state(try_to_connect=True)) is not grpc.ChannelConnectivity.READY:
                    await self._channel.wait_for_state_change(state)
        except TimeoutError:
            return  # the call itself will fail, with the reason

    async def close(self) -> None:
        await self._channel.close()


def explain(error: grpc.aio.AioRpcError) -> Exception:
    """Convert a gRPC error from clusterfs to a Kvorum error, adding a remedy if clusterfs is unreachable."""
    mapped = from_rpc_error(error)
    if type(mapped) in (Cancelled, Unreachable) and not mapped.remedy:
        return Unreachable(
            "the config store of this node does not answer", remedy="see 'journalctl -u kvorum-clusterfs' on that node"
        )
    return mapped
