"""Sends the small writes that a store client is given at the same moment in one RPC, which costs more than a write does."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from kvorum.errors import KvorumError
from kvorum.v1.store_pb2 import Entry, WriteEntryRequest

WRITES_MAX = 64
BYTES_MAX = 16 << 10

# The author, the source and the timeout, which the writes of a batch share.
Sender = tuple[str, str, float]
Send = Callable[[Sender, Sequence[WriteEntryRequest]], Awaitable[Sequence[Entry | KvorumError]]]
_Waiting = list[tuple[WriteEntryRequest, "asyncio.Future[Entry]"]]


class WriteBatches:
    def __init__(self, send: Send) -> None:
        self._send = send
        self._open: dict[Sender, _Waiting] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def write(self, sender: Sender, request: WriteEntryRequest) -> Entry:
        batch = self._open.get(sender)
        if batch is None or len(batch) == WRITES_MAX:
            batch = self._open[sender] = []
            # The task starts after those that are ready to run now, so nothing waits for a timer.
            task = asyncio.create_task(self._flush(sender, batch))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        result: asyncio.Future[Entry] = asyncio.get_running_loop().create_future()
        batch.append((request, result))
        return await result

    async def _flush(self, sender: Sender, batch: _Waiting) -> None:
        if self._open.get(sender) is batch:
            del self._open[sender]
        if not (batch := [(request, result) for request, result in batch if not result.cancelled()]):
            return
        outcomes: Sequence[Entry | Exception]
        try:
            outcomes = await self._send(sender, [request for request, _ in batch])
        except asyncio.CancelledError:
            for _, result in batch:
                result.cancel()
            raise
        except Exception as error:
            outcomes = [error] * len(batch)
        for (_, result), outcome in zip(batch, outcomes, strict=True):
            if result.cancelled():
                continue
            if isinstance(outcome, Exception):
                result.set_exception(outcome)
            else:
                result.set_result(outcome)
