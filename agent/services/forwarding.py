"""Request forwarding between agents with the caller's identity, so that any node can serve any request.

A call is forwarded at most once. This prevents a loop between two nodes that disagree about which one owns a guest.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Any

import grpc

from agent.access.caller import current_caller, forwarded
from agent.context import AgentContext
from agent.rpc.errors import unreachable
from agent.tasks import unused_parameters
from kvorum._internal import dry_run
from kvorum._internal.calls import Request, Response, rpc_of
from kvorum.errors import KvorumError, NotFound, Refused
from kvorum.ids import NodeName, parse_node_resource
from kvorum.rpc import UNUSED_PARAMETERS_KEY
from kvorum.streaming import send_stream

from .idempotency import forwarded_key

log = logging.getLogger(__name__)

CALL_TIMEOUT_S = 30.0
# Short, so that an unreachable node does not stall list calls.
FAN_OUT_TIMEOUT_S = 2.0


class Forwarding:
    def __init__(self, context: AgentContext) -> None:
        self._context = context

    @property
    def node(self) -> NodeName:
        """Return this node's name. Raises NotFound if it is not in a cluster."""
        return self._context.require_identity().node_name

    def is_here(self, node: str) -> bool:
        return node == self.node

    def elsewhere(self, named: str) -> NodeName | None:
        """Return the node to forward to, or None if `named` is empty or names this node.

        Raises Refused if the call was already forwarded.
        """
        node = parse_node_resource(named) if named else self.node
        if self.is_here(node):
            return None
        self.require_first_hop(f"node {node}")
        return node

    def require_first_hop(self, subject: str) -> None:
        """Raise Refused if the call was already forwarded."""
        caller = current_caller()
        if caller.is_node:
            by = caller.via or caller.name
            raise Refused(f"{subject} is not on {self.node} (forwarded by {by})", remedy="try again; it has just moved")

    def require_guests_here(self) -> None:
        """Raise Refused if this node is a witness."""
        if self._context.require_identity().witness:
            raise Refused(
                f"node {self.node} is a witness and cannot run guests",
                remedy="choose another node from 'kvorum node list'",
            )

    async def call(self, node: str, request: Request[Response], *, timeout_s: float = CALL_TIMEOUT_S) -> Response:
        """Call another agent and return its response or raise its error. Raises Unreachable on timeout."""
        try:
            channel = await self._context.peers.reach(node)
            if dry_run.is_stopped_by(request):
                await dry_run.pass_on(channel, request, forwarded(), timeout_s)
            unused = [(UNUSED_PARAMETERS_KEY, names)] if (names := unused_parameters.get()) else []
            response: Response = await _method(channel, type(request))(
                request, timeout=timeout_s, metadata=(*forwarded(), *forwarded_key(), *unused)
            )
            return response
        except grpc.aio.AioRpcError as error:
            raise unreachable(error, node) from error

    def stream(self, node: str, request: Request[Response]) -> AsyncIterator[Response]:
        return self._stream(node, type(request), request)

    def duplex(
        self, node: str, request_type: type[Request[Response]], requests: AsyncIterator[Request[Response]]
    ) -> AsyncIterator[Response]:
        return self._stream(node, request_type, requests)

    async def _stream(self, node: str, request_type: type, request: object) -> AsyncIterator[Any]:
        call = None
        try:
            call = _method(await self._context.peers.reach(node), request_type)(request, metadata=forwarded())
            async for answer in call:
                yield answer
        except grpc.aio.AioRpcError as error:
            raise unreachable(error, node) from error
        finally:
            # The call has a reference cycle, so it would otherwise stay open until garbage collection.
            if call is not None:
                call.cancel()

    async def send(
        self,
        node: str,
        request_type: type[Request[Response]],
        requests: AsyncIterator[Request[Response]],
        *,
        opened: Callable[[], Awaitable[None]],
    ) -> Response:
        """Forward a client-streaming call without a timeout and return the response.

        `opened` is called when the node has accepted the first request and is ready for the rest.
        """
        try:
            call = _method(self._context.peers.agent(node), request_type)(metadata=forwarded())
            response: Response = await send_stream(call, requests, opened=opened)
            return response
        except grpc.aio.AioRpcError as error:
            raise unreachable(error, node) from error

    async def ask_all(
        self, nodes: Sequence[str], request_for: Callable[[str], Request[Response]]
    ) -> tuple[dict[str, Response], list[str]]:
        """Call nodes concurrently with a short timeout. Return the responses by node and the nodes that failed."""

        async def ask(node: str) -> Response:
            return await self.call(node, request_for(node), timeout_s=FAN_OUT_TIMEOUT_S)

        results = await asyncio.gather(*(ask(node) for node in nodes), return_exceptions=True)
        answers, silent = {}, []
        for node, result in zip(nodes, results, strict=True):
            if isinstance(result, KvorumError):
                log.debug("node %s did not respond: %s", node, result.message)
                silent.append(node)
            elif isinstance(result, BaseException):
                raise result
            else:
                answers[node] = result
        return answers, sorted(silent)

    async def nodes(self) -> list[NodeName]:
        """Return the sorted names of all nodes with a store directory, including former members that still own guests."""
        try:
            entries = await self._context.store.list("nodes")
        except NotFound:
            return []
        return sorted(NodeName(entry.path.rpartition("/")[2]) for entry in entries)


def _method(channel: object, request_type: type) -> Any:
    stub, name = rpc_of(request_type)
    return getattr(stub(channel), name)
