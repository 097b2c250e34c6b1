"""gRPC client for the local agent. Every RPC carries the caller's credential, which the agent verifies.

The gateway has no credential of its own. Without one, the agent's gateway socket allows only public RPCs such as login.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, Generic

import grpc
import grpc.aio

from gateway.credentials import Credential
from kvorum import logs, tracing
from kvorum._internal import dry_run
from kvorum._internal.calls import Request, Response, rpc_of
from kvorum.rpc import IDEMPOTENCY_KEY, RESPONSE_MAX_BYTES, from_rpc_error
from kvorum.streaming import send_stream

TIMEOUT_S = 30.0

AUTHORIZATION_KEY = "authorization"
CLIENT_KEY = "kvorum-client"


class AgentChannel:
    """The gRPC channel to the agent, shared by all requests.

    `target` is a gRPC address such as `unix:/run/kvorum/front.sock`. `secure` holds the TLS credentials of a remote
    caller; the gateway itself has none.
    """

    def __init__(
        self,
        target: str,
        *,
        secure: grpc.ChannelCredentials | None = None,
        options: Sequence[tuple[str, str | int]] = (),
    ) -> None:
        settings: list[tuple[str, str | int]] = [
            ("grpc.max_receive_message_length", RESPONSE_MAX_BYTES),
            ("grpc.enable_retries", 0),
            # Reconnect quickly after an agent restart.
            ("grpc.initial_reconnect_backoff_ms", 100),
            ("grpc.max_reconnect_backoff_ms", 1000),
            ("grpc.enable_http_proxy", 0),
            *options,
        ]
        if secure is None:
            self.channel = grpc.aio.insecure_channel(target, options=settings)
        else:
            self.channel = grpc.aio.secure_channel(target, secure, options=settings)
        self._stubs: dict[type, Any] = {}

    def method(self, request_type: type) -> Any:
        """Return the RPC that takes this message class. Stubs are cached, because creating one costs as much as an RPC."""
        stub, name = rpc_of(request_type)
        if stub not in self._stubs:
            self._stubs[stub] = stub(self.channel)
        return getattr(self._stubs[stub], name)

    def agent(self, credential: Credential | None, *, client: str, idempotency_key: str = "") -> "Agent":
        """Return an agent client that sends `credential` with every RPC.

        `client` is the request's source address, used for auditing and rate limits. A repeated request with the same
        `idempotency_key` returns the original task.
        """
        agent = Agent(self, credential, client)
        if request_id := logs.request_id():
            agent.add(logs.REQUEST_ID_KEY, request_id)
        for key, value in tracing.passed_on():
            agent.add(key, value)
        if idempotency_key:
            agent.add(IDEMPOTENCY_KEY, idempotency_key)
        return agent

    async def close(self) -> None:
        await self.channel.close()


class BidiStream(Generic[Response]):
    """A bidirectional gRPC stream."""

    def __init__(self, call: Any) -> None:
        self._call = call

    async def write(self, request: Request[Response]) -> None:
        """Send a message, waiting for flow control. Writes to a closed stream are dropped; `read` reports the closure."""
        with suppress(asyncio.InvalidStateError, grpc.aio.AioRpcError):
            await self._call.write(request)

    async def read(self) -> Response | None:
        """Return the next response, or None at the end of the stream. Raises KvorumError."""
        try:
            answer = await self._call.read()
        except grpc.aio.AioRpcError as error:
            raise from_rpc_error(error) from error
        return None if answer is grpc.aio.EOF else answer


class Agent:
    def __init__(self, link: AgentChannel, credential: Credential | None, client: str) -> None:
        self._link = link
        self._metadata = [(CLIENT_KEY, client)] if client else []
        if credential is not None:
            self._metadata.append((AUTHORIZATION_KEY, credential.metadata))

    def add(self, key: str, value: str) -> None:
        """Add a metadata entry to every subsequent RPC."""
        self._metadata.append((key, value))

    async def ask(self, request: Request[Response], *, timeout_s: float = TIMEOUT_S) -> Response:
        """Call the unary RPC that takes `request`. Raises KvorumError."""
        try:
            if dry_run.is_stopped_by(request):
                await dry_run.pass_on(self._link.channel, request, self._metadata, timeout_s)
            method = self._link.method(type(request))
            response: Response = await method(request, timeout=timeout_s, metadata=self._metadata)
            return response
        except grpc.aio.AioRpcError as error:
            raise from_rpc_error(error) from error

    async def send(self, request_type: type[Request[Response]], requests: AsyncIterator[Request[Response]]) -> Response:
        """Call a client-streaming RPC and return its response, which may arrive before all requests are sent.

        Raises KvorumError and propagates exceptions from `requests`.
        """
        call = self._link.method(request_type)(metadata=self._metadata)
        try:
            response: Response = await send_stream(call, requests)
            return response
        except grpc.aio.AioRpcError as error:
            raise from_rpc_error(error) from error

    async def stream(
        self, request: Request[Response], *, timeout_s: float | None = TIMEOUT_S
    ) -> AsyncGenerator[Response, None]:
        call = self._link.method(type(request))(request, timeout=timeout_s, metadata=self._metadata)
        try:
            async for answer in call:
                yield answer
        except grpc.aio.AioRpcError as error:
            raise from_rpc_error(error) from error
        finally:
            # The call has a reference cycle, so it would otherwise stay open until garbage collection.
            call.cancel()

    @asynccontextmanager
    async def duplex(self, request_type: type[Request[Response]]) -> AsyncIterator[BidiStream[Response]]:
        """Open a bidirectional stream without a deadline, and cancel it when the context exits."""
        call = self._link.method(request_type)(metadata=self._metadata)
        try:
            yield BidiStream(call)
        finally:
            call.cancel()
