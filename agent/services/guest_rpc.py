"""Decorators for RPCs that run on the node that owns the guest in `request.name`."""

from collections.abc import Awaitable, Callable, Coroutine, Mapping
from dataclasses import dataclass, field
from functools import wraps
from typing import Any

from agent.access.caller import CallerKind, current_caller
from agent.context import AgentContext
from agent.guests.inventory import GuestFile, Inventory
from agent.tasks import TaskHandle
from kvorum._internal.calls import Request, Response
from kvorum.errors import Refused
from kvorum.ids import parse_guest_place, parse_guest_resource

from .forwarding import Forwarding
from .guest_messages import COLLECTIONS
from .guest_runtime import GuestRuntime
from .idempotency import IdempotencyGuard, current_idempotency_key, idempotent, response_type

Work = Callable[[TaskHandle], Awaitable[None]]
Rpc = Callable[..., Coroutine[Any, Any, Any]]


@dataclass(frozen=True, slots=True)
class GuestTask:
    """A task to start. `type` is the worker type in its UPID, and `response` holds response fields other than `task`."""

    type: str
    work: Work
    response: Mapping[str, object] = field(default_factory=dict)


class GuestRpcService:
    """Base class of services that use `on_owner` or `guest_task`."""

    def __init__(self, context: AgentContext, runtime: GuestRuntime) -> None:
        self._tasks = context.tasks
        self._runtime = runtime
        self._host = runtime.host
        self._inventory = runtime.host.inventory
        self._forwarding = Forwarding(context)
        self.once = IdempotencyGuard(context)

    async def find(self, name: str) -> GuestFile:
        return await find_guest(self._inventory, name)

    async def forward(self, file: GuestFile, request: Request[Response]) -> Response | None:
        """Return the response of the guest's owner, or None if this node is the owner."""
        if self._forwarding.is_here(file.node):
            return None
        if current_caller().kind is CallerKind.ha:
            # HA commands are node-local: a stop must not follow a guest that has moved to another node.
            raise Refused(f"guest {file.vmid} belongs to {file.node}")
        self._forwarding.require_first_hop(f"guest {file.vmid}")
        return await self._forwarding.call(file.node, request)

    def start_task(self, vmid: int, task: GuestTask) -> str:
        """Start a task as the caller, with the request's idempotency key, and return its UPID."""
        return self._tasks.start(
            task.type, str(vmid), task_user(), task.work, idempotency_key=current_idempotency_key()
        )


async def find_guest(inventory: Inventory, name: str) -> GuestFile:
    """Find a guest in the cluster, or only on the node that `name` specifies. Raises NotFound."""
    vmid, place = parse_guest_resource(name), parse_guest_place(name)
    if place is None:
        return await inventory.find(vmid)
    node, collection = place
    # The forwarding node saw the guest on this node, but the local replica may lag.
    return await inventory.placed(node, COLLECTIONS[collection], vmid, is_explicit=bool(current_caller().via))


def on_owner(method: Callable[[Any, Any, Any, GuestFile], Awaitable[Any]]) -> Rpc:
    """Forward the RPC to the guest's owner, and call `method(self, request, context, file)` there."""

    @wraps(method)
    async def rpc(self: GuestRpcService, request: Any, context: Any) -> Any:
        file = await self.find(request.name)
        response = await self.forward(file, request)
        return await method(self, request, context, file) if response is None else response

    return rpc


def guest_task(method: Callable[[Any, Any, Any, GuestFile], Awaitable[GuestTask | None]]) -> Rpc:
    """Check the idempotency key, run `method` as `on_owner` does, and start the task that it returns.

    The UPID goes in the response's `task` field. Return None to start nothing, as for `validate_only`.
    """

    @wraps(method)
    async def start(self: GuestRpcService, request: Any, context: Any, file: GuestFile) -> Any:
        task = await method(self, request, context, file)
        fields = {} if task is None else {**task.response, "task": self.start_task(file.vmid, task)}
        return response_type(request)(**fields)

    return idempotent(on_owner(start))


def task_user() -> str:
    """Return the `name@realm` user for a task's UPID. HA and nodes appear as root@pam, as in Proxmox VE."""
    caller = current_caller()
    return caller.name if caller.kind is CallerKind.user else "root@pam"
