"""The gRPC interceptor that authenticates, authorizes and audits calls, and converts errors to statuses.

Each server has one. Services can rely on `current_caller()` and raise `KvorumError`, and never see a call that the
policy denies.
"""

import asyncio
import logging
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import replace
from typing import Any

import grpc

from agent.access.audit_log import is_recorded, note_task, notes
from agent.access.authn.login import Authenticator
from agent.access.authz.authorizer import serve_with
from agent.access.authz.policy import POLICY, need_of, require, require_setup_method
from agent.access.authz.requirements import Principal
from agent.access.caller import AUTHORIZATION_KEY, CLIENT_KEY, Caller, CallerKind, current_caller, serve_as, with_claims
from agent.tasks import unused_parameters
from kvorum import logs, tracing
from kvorum._internal import dry_run
from kvorum.errors import KvorumError, PermissionDenied
from kvorum.rpc import UNUSED_PARAMETERS_KEY, from_rpc_error, to_status

from .sni_proxy import client_address

log = logging.getLogger(__name__)

Identify = Callable[[Any], Awaitable[Caller]]
CLIENT_MAX = 64
FIRST_REQUEST_S = 10.0
# Key added to the details of every error.
REQUEST_ID = "request_id"


class AuthInterceptor(grpc.aio.ServerInterceptor):
    """Server interceptor that enforces the access policy.

    `identify` returns the connection's caller or raises PermissionDenied, and `explain` adjusts errors before they are
    sent. `access` checks credentials and permissions; without it only root, nodes and join tokens are authorized.
    """

    def __init__(
        self, identify: Identify, explain: Callable[[KvorumError], KvorumError], access: Authenticator | None = None
    ) -> None:
        self._identify = identify
        self._explain = explain
        self._access = access
        # Wrapped handlers, cached by method because a server's handlers never change.
        self._guards: dict[str, Any] = {}

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable["grpc.RpcMethodHandler[Any, Any] | None"]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> Any:
        method = handler_call_details.method
        if method.rpartition("/")[2] in dry_run.METHODS and any(
            key == dry_run.KEY for key, _ in handler_call_details.invocation_metadata or ()
        ):
            handler = await continuation(handler_call_details)
            return handler and self._dry_run(method, handler)
        if method not in self._guards:
            handler = await continuation(handler_call_details)
            if handler is None:
                return handler
            self._guards[method] = self._guard(method, handler)
        return self._guards[method]

    def _dry_run(self, method: str, handler: Any) -> Any:
        """Wrap a handler so that it stops before its first change, with an empty response."""

        async def answer(data: bytes, context: Any) -> bytes:
            request = handler.request_deserializer(data.removeprefix(dry_run.PREFIX))
            async with self._guarded(method, request, context, is_audited=False):
                dry_run.is_active.set(True)
                with suppress(dry_run.Accepted):
                    await handler.unary_unary(request, context)
            return b""

        return grpc.unary_unary_rpc_method_handler(answer)

    def _guard(self, method: str, handler: "grpc.RpcMethodHandler[Any, Any]") -> Any:
        """Wrap a handler with access checks and response filtering."""
        maker, inner = _parts(handler)
        rule = POLICY.get(method)
        prune = rule.prune if rule is not None else None
        # A request stream is authorized by its first message.
        is_opened = handler.request_streaming and rule is not None and rule.need is not None

        async def answer(request: Any, context: Any) -> Any:
            subject = request
            if is_opened:
                subject, request = await _peek_first(request, context)
            async with self._guarded(method, subject, context) as principal:
                response = await inner(request, context)
                note_task(response)
                if principal is not None and prune is not None:
                    prune(response, principal)
                return response

        async def stream(request: Any, context: Any) -> AsyncIterator[Any]:
            subject = request
            if is_opened:
                subject, request = await _peek_first(request, context)
            async with self._guarded(method, subject, context) as principal:
                responses = inner(request, context)
                if hasattr(responses, "__aiter__"):
                    async for response in responses:
                        # Check again, since permissions may be revoked during a stream.
                        still = principal and await self._admit(principal.caller, method, subject)
                        if principal is None and self._access is not None:
                            await self._access.require_login(current_caller())
                        if still is not None and prune is not None:
                            prune(response, still)
                        yield response
                else:
                    await responses  # writes to the context itself

        wrapped = stream if handler.response_streaming else answer
        return maker(
            wrapped,
            request_deserializer=handler.request_deserializer,
            response_serializer=handler.response_serializer,
        )

    @asynccontextmanager
    async def _guarded(
        self, method: str, request: Any, context: Any, *, is_audited: bool = True
    ) -> AsyncIterator[Principal | None]:
        """Authorize and audit the call, and convert any error to a gRPC status.

        Yields the permissions to filter responses by, or None if the caller may see everything.
        """
        metadata = _metadata(context)
        request_id = logs.serve_request(metadata.get(logs.REQUEST_ID_KEY, ""))
        unused_parameters.set(metadata.get(UNUSED_PARAMETERS_KEY, ""))
        with tracing.serving(method.removeprefix("/"), metadata):
            try:
                try:
                    caller = await self._caller(context, metadata)
                    principal = await self._admit(caller, method, request)
                except KvorumError:
                    # A grpc.aio client loses a refusal that races with its first write.
                    if isinstance(request, AsyncIterable):
                        with suppress(TimeoutError):
                            await asyncio.wait_for(anext(aiter(request), None), FIRST_REQUEST_S)
                    raise
                serve_as(caller)
                serve_with(self._access)
                async with self._recorded(caller, method, request) if is_audited else nullcontext():
                    yield principal
            except (grpc.aio.AbortError, asyncio.CancelledError, GeneratorExit):
                raise
            except grpc.aio.AioRpcError as error:  # from a call that the service forwarded
                await self._abort(context, method, from_rpc_error(error))
            except KvorumError as error:
                await self._abort(context, method, error)
            except Exception:
                log.exception("%s: unexpected error", method)
                await context.abort(
                    grpc.StatusCode.INTERNAL, f"internal error; see the kvorum-agent log for request {request_id}"
                )

    @asynccontextmanager
    async def _recorded(self, caller: Caller, method: str, request: Any) -> AsyncIterator[None]:
        """Write a mutating call to the audit log before responding, whether it succeeds or fails."""
        audit = self._access.audit if self._access is not None else None
        if audit is None or not is_recorded(method, caller):
            yield
            return
        index_before, result = await audit.index(), "OK"
        notes.set({})
        try:
            yield
        except KvorumError as error:
            result = error.reason
            raise
        except grpc.aio.AioRpcError as error:
            result = from_rpc_error(error).reason
            raise
        except asyncio.CancelledError:
            result = "CANCELLED"
            raise
        except Exception:
            result = "INTERNAL"
            raise
        finally:
            # Skip failed logins, which are logged elsewhere. Password guessing could otherwise flush the audit log.
            if result == "OK" or not caller.is_anonymous:
                # Write the record even if the caller has disconnected.
                adding = audit.add(caller, method, request, result=result, index_before=index_before)
                await asyncio.shield(adding)

    async def _caller(self, context: Any, metadata: Mapping[str, str]) -> Caller:
        """Authenticate the call. Raises PermissionDenied or Unauthenticated."""
        proved = await self._identify(context)
        caller = with_claims(proved, metadata)
        # Trust a reported client address only on the local and gateway sockets.
        is_trusted = proved.kind is CallerKind.front or proved.is_local
        client = metadata.get(CLIENT_KEY, "")[:CLIENT_MAX] if is_trusted else client_address(str(context.peer()))
        caller = replace(caller, client=client if client.isprintable() else "")
        authorization = metadata.get(AUTHORIZATION_KEY, "")
        if not authorization:
            return caller
        if self._access is None:
            raise PermissionDenied("this server does not accept tickets or API tokens")
        return await self._access.authenticate(authorization, caller)

    async def _admit(self, caller: Caller, method: str, request: Any) -> Principal | None:
        """Authorize the call, or raise PermissionDenied. Return None if no ACL check applies."""
        if self._access is not None and self._access.setup.applies_to(caller):
            require_setup_method(method)
        need = need_of(caller, method)
        if need is None:
            return None
        if self._access is None:
            raise PermissionDenied(f"{caller.author} may not call {method.rpartition('.')[2]}")
        principal = await self._access.principal(caller)
        try:
            require(need, request, principal)
        except PermissionDenied:
            # The permission may have just been granted on another node.
            principal = await self._access.principal(caller, bypass_cache=True)
            require(need, request, principal)
        return principal

    async def _abort(self, context: Any, method: str, error: KvorumError) -> None:
        log.debug("%s: %s: %s", method, error.reason, error)
        tracing.tell({"error.type": error.reason})
        error.details.setdefault(REQUEST_ID, logs.request_id())
        await context.abort_with_status(to_status(self._explain(error)))


async def _peek_first(requests: AsyncIterator[Any], context: Any) -> tuple[Any, AsyncIterator[Any]]:
    """Peek at a request stream, returning its first message and an iterator over all messages."""
    requests = aiter(requests)
    try:
        async with asyncio.timeout(FIRST_REQUEST_S):
            first = await anext(requests)
    except (StopAsyncIteration, TimeoutError):
        await context.abort(grpc.StatusCode.INVALID_ARGUMENT, "no request was received on the stream")
        raise AssertionError("abort() never returns") from None

    async def whole() -> AsyncIterator[Any]:
        yield first
        async for request in requests:
            yield request

    return first, whole()


def _metadata(context: Any) -> dict[str, str]:
    return {key: value for key, value in context.invocation_metadata() or () if isinstance(value, str)}


def _parts(handler: Any) -> tuple[Callable[..., Any], Callable[[Any, Any], Any]]:
    """Return the handler factory for this RPC type and the handler's function."""
    match (handler.request_streaming, handler.response_streaming):
        case (False, False):
            return grpc.unary_unary_rpc_method_handler, handler.unary_unary
        case (False, True):
            return grpc.unary_stream_rpc_method_handler, handler.unary_stream
        case (True, False):
            return grpc.stream_unary_rpc_method_handler, handler.stream_unary
        case _:
            return grpc.stream_stream_rpc_method_handler, handler.stream_stream
