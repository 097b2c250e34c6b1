"""A decorator for RPCs that run on the node in `request.node`."""

from functools import wraps
from typing import Any

from .forwarding import Forwarding
from .guest_rpc import Rpc, Work, task_user
from .idempotency import IdempotencyGuard, current_idempotency_key
from .registry import Registry


class NodeRpcService:
    """Base class of services that use `on_node`."""

    def __init__(self, registry: Registry) -> None:
        self._host = registry.guests.host
        self._context = registry.context
        self.forwarding = Forwarding(registry.context)
        self.once = IdempotencyGuard(registry.context)

    def start_task(self, type_: str, subject: str, work: Work) -> str:
        return self._context.tasks.start(type_, subject, task_user(), work, idempotency_key=current_idempotency_key())


def on_node(method: Rpc) -> Rpc:
    @wraps(method)
    async def rpc(self: NodeRpcService, request: Any, context: Any) -> Any:
        if node := self.forwarding.elsewhere(request.node):
            return await self.forwarding.call(node, request)
        return await method(self, request, context)

    return rpc
