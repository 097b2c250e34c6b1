"""Shares a node's unconfirmed or rolled-back network change with the other nodes, as a status value."""

import asyncio
import contextlib
import time

import msgspec

from clusterfs.client import StoreClient
from kvorum.errors import KvorumError

from .host_files import HostFiles, ReloadStatus

KEY = "network-change"
# The reload process reports only through a file.
_POLL_S = 0.5
# Status values are lost when clusterfs restarts.
_REPEAT_S = 30.0
# An unconfirmed change this far past its deadline is from a node that has failed.
_STALE_S = 300.0


class Publisher:
    def __init__(self, files: HostFiles, store: StoreClient) -> None:
        self._files, self._store = files, store
        self._changed, self._lock = asyncio.Event(), asyncio.Lock()

    async def publish(self) -> None:
        """Publish the status after a change, and follow it until it is final."""
        await self._send()
        self._changed.set()

    async def run(self) -> None:
        while True:
            self._changed.clear()
            pause_s = await self._send()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self._changed.wait()

    async def _send(self) -> float | None:
        """Publish the status, and return the time after which to do so again."""
        async with self._lock:
            status = self._files.status()
            status.messages = [message[:500] for message in status.messages[:5]]
            value = msgspec.json.encode(status) if status.phase in ("unconfirmed", "failed") else b""
            try:
                await self._store.set_status({KEY: value})
            except KvorumError:
                return _POLL_S if status.phase == "unconfirmed" else _REPEAT_S
        return _POLL_S if status.phase in ("applying", "unconfirmed") else _REPEAT_S if value else None


def remaining_s(status: ReloadStatus) -> float:
    """Return the time until an unconfirmed change is rolled back. It is negative after the deadline."""
    return min(status.confirm_s, status.time + status.confirm_s - time.time())


async def read(store: StoreClient) -> dict[str, ReloadStatus]:
    """Return the status of each member whose last change is `unconfirmed` or has `failed`."""
    found = {}
    for node in (await store.list_status(prefix=KEY, with_values=True)).nodes:
        for value in node.values if node.node != node.uid else ():
            with contextlib.suppress(msgspec.DecodeError):
                status = msgspec.json.decode(value.value, type=ReloadStatus)
                if status.phase == "failed" or remaining_s(status) > -_STALE_S:
                    found[node.node] = status
    return found
