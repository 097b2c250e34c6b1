"""The asyncio client: awaitable versions of the synchronous client's methods.

    async with kvorum.connect_aio("n1,n2", token=...) as client:
        upid = await client.guests.start(100)
        async for answer in client.tasks.follow(upid): ...

Each synchronous method runs unchanged in a greenlet that yields to the event loop instead of blocking. Calls share one
thread, run concurrently and can be cancelled. `locks.hold` is unavailable because it renews the lock from a thread.
`make dev` generates the type stub `aio.pyi` from the synchronous client.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from collections.abc import Iterator as IteratorType
from functools import wraps
from pathlib import Path
from types import TracebackType
from typing import Any, get_origin

import grpc
from greenlet import getcurrent, greenlet

from kvorum.client.client import Client
from kvorum.client.connection import DEFAULT_TIMEOUT_S, Connection, choose
from kvorum.client.credentials import Credentials
from kvorum.client.endpoint import Endpoint
from kvorum.errors import Unsupported

_END = object()
# Methods that need a thread.
_MISSING = frozenset({"hold"})


def wait_for(awaitable: Awaitable[Any]) -> Any:
    """Wait for an awaitable from inside a greenlet without blocking the event loop, and return its result."""
    return getcurrent().parent.switch(awaitable)


async def run(method: Callable[..., Any], *args: Any, **options: Any) -> Any:
    """Run a method in a greenlet, awaiting whatever it passes to `wait_for`."""
    one = greenlet(method)
    outcome = one.switch(*args, **options)
    while not one.dead:
        try:
            given = await outcome
        except BaseException as error:  # includes cancellation, so that the method can clean up
            outcome = one.throw(error)
        else:
            outcome = one.switch(given)
    return outcome


class AioConnection(Connection):
    def open(self, endpoint: Endpoint) -> Any:
        return endpoint.open_aio()

    def send(self, method: Callable[..., Any], request: object, *, timeout_s: float, metadata: object) -> Any:
        return wait_for(method(request, timeout=timeout_s, metadata=metadata))

    def answers(self, call: Any) -> Iterator[Any]:
        while (answer := wait_for(call.read())) is not grpc.aio.EOF:
            yield answer

    def pause(self, seconds: float) -> None:
        wait_for(asyncio.sleep(seconds))


class AioClient:
    """The asyncio counterpart of `Client`. Use it as an async context manager, or await `close()`."""

    def __init__(self, connection: AioConnection) -> None:
        self._connection = connection
        self._client = Client(connection)

    def __getattr__(self, name: str) -> Any:
        return _Api(getattr(self._client, name))

    @property
    def target(self) -> str:
        return self._client.target

    async def close(self) -> None:
        channel: Any = self._connection.channel  # an asyncio channel, unlike the base class's
        await channel.close()

    async def __aenter__(self) -> "AioClient":
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()


class _Api:
    """An async proxy for one service's API class."""

    def __init__(self, api: object) -> None:
        self._api = api

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._api, name)
        if name.startswith("_") or name in _MISSING or not callable(method):
            raise Unsupported(
                f"{name} is not available in the asyncio client", remedy="use kvorum.connect() in a thread instead"
            )
        if get_origin(method.__annotations__.get("return")) is IteratorType:

            @wraps(method)
            def stream(*args: Any, **options: Any) -> AsyncIterator[Any]:
                return _stream(method(*args, **options))

            return stream

        @wraps(method)
        async def call(*args: Any, **options: Any) -> Any:
            return await run(method, *args, **options)

        return call


async def _stream(answers: Any) -> AsyncIterator[Any]:
    try:
        while (answer := await run(next, answers, _END)) is not _END:
            yield answer
    finally:
        await run(answers.close)


def connect_aio(
    target: str = "",
    *,
    token: str = "",
    ca: str = "",
    fingerprint: str = "",
    credentials: Credentials | Path | str | None = None,
    timeout_s: float = DEFAULT_TIMEOUT_S,
) -> AioClient:
    """Create an asyncio client; see `kvorum.connect`. Fetching the CA for a `fingerprint` blocks."""
    return AioClient(AioConnection(choose(target, token, ca, fingerprint, credentials), timeout_s=timeout_s))
