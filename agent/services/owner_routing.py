"""Routing of guest requests to the agent of the node that owns the guest."""

from agent.context import AgentContext
from agent.guests.inventory import GuestFile
from kvorum._internal.calls import NamedRequest, Response

from .forwarding import Forwarding
from .guest_rpc import find_guest
from .guest_runtime import GuestRuntime


class OwnerRouter:
    def __init__(self, context: AgentContext, runtime: GuestRuntime) -> None:
        self._forwarding = Forwarding(context)
        self._inventory = runtime.host.inventory

    async def ask(
        self, request: NamedRequest[Response], *, timeout_s: float = 30.0
    ) -> tuple[GuestFile, Response | None]:
        """Return the guest named by `request.name` and its owner's response, which is None if the guest is local.

        Raises NotFound, Unreachable, Refused (the guest has just moved), or the owner's error.
        """
        file = await find_guest(self._inventory, request.name)
        if self._forwarding.is_here(file.node):
            return file, None
        self._forwarding.require_first_hop(f"guest {file.vmid}")
        return file, await self._forwarding.call(file.node, request, timeout_s=timeout_s)
