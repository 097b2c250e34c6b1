"""The object passed to each service module's `register` function."""

from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from agent.access.authn.login import Authenticator
from agent.backup.jobs import DueRun
from agent.context import AgentContext
from agent.events.hub import EventHub
from agent.guests.delete import DeletionHook
from agent.health.monitor import HealthMonitor
from agent.membership.core import MembershipContext
from agent.tasks.runner import UndoHandler

from .guest_runtime import GuestRuntime

Loop = Callable[[], Coroutine[Any, Any, None]]


@dataclass(kw_only=True)
class Registry:
    """The agent's shared components, and the hooks that features attach to."""

    # An `agent.rpc.server.Services`, which the generated `add_*_to_server` functions accept in place of a server.
    server: Any
    context: AgentContext
    core: MembershipContext
    access: Authenticator
    events: EventHub
    loops: list[tuple[str, Loop]] = field(default_factory=list)
    # By section type in jobs.cfg: what the scheduler calls when a run is due. It may return the task.
    job_starters: dict[str, Callable[[DueRun], Awaitable[str | None]]] = field(default_factory=dict)

    @cached_property
    def guests(self) -> GuestRuntime:
        return GuestRuntime(self.context)

    @cached_property
    def health(self) -> HealthMonitor:
        return HealthMonitor(self.context, self.core.membership, self.events)

    async def online_nodes(self) -> dict[str, bool]:
        """Return whether each node other than a witness is online."""
        members, here = (await self.context.store.status()).members, self.context.require_identity().name
        return {one.name: one.connected or one.name == here for one in members if not one.witness}

    async def has_lost(self, uid: str) -> bool:
        """Return whether this node leads and has no link to a node. A link between two followers is not needed."""
        status = await self.context.store.status()
        is_connected = any(one.uid == uid and one.connected for one in status.members)
        return status.leader_uid == status.self_uid and not is_connected

    def add_loop(self, name: str, loop: Loop) -> None:
        """Run `loop()` from agent start-up to shutdown. It is not restarted, so it must handle its own errors."""
        self.loops.append((name, loop))

    def add_undo(self, kind: str, handler: UndoHandler, *, needs_quorum: bool = True) -> None:
        """Run `handler` at start-up for each undo step of this kind that an interrupted task left behind."""
        self.guests.add_undo(kind, handler, needs_quorum=needs_quorum)

    def on_guest_delete(self, hook: DeletionHook) -> None:
        """Run `hook` before a deleted guest's config is removed. It must be idempotent; an error fails the deletion."""
        self.guests.deletion_hooks.append(hook)
