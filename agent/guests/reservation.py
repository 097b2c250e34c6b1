"""Reservation of a new guest's ID with a locked placeholder config."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from agent.background import irreversibly
from agent.tasks import TaskHandle, UndoStep
from kvorum.config import GuestConfig
from kvorum.errors import AlreadyExists, NotFound, QuotaExceeded
from kvorum.ids import Vmid

from . import early_rules
from .context import OperationContext
from .inventory import GuestFile, GuestKind, guest_path

REMOVE_CONFIG = "remove-config"
_WAIT_S = 5.0


class Reservation:
    """A guest ID that a task reserves. Its request waits for the result, so the caller can retry with another ID.

    `on_reserved` runs once the placeholder exists, and adds it to its pool.
    """

    def __init__(
        self,
        context: OperationContext,
        vmid: Vmid,
        kind: GuestKind,
        on_reserved: Callable[[TaskHandle], Awaitable[None]] | None = None,
    ) -> None:
        self.vmid = vmid
        self._host, self._kind, self._on_reserved = context, kind, on_reserved
        self._done = asyncio.Event()
        self._conflict: AlreadyExists | QuotaExceeded | None = None
        self._has_early_rules = False

    async def check(self) -> None:
        """Raise AlreadyExists if the ID is taken."""
        try:
            node = (await self._host.inventory.find(self.vmid)).node
        except NotFound:
            if self.vmid not in self._host.reserving:
                return
            node = self._host.node()
        raise self._taken(node)

    async def wait(self) -> None:
        """Wait briefly for the task to reserve the ID. Raises AlreadyExists or QuotaExceeded if others were first."""
        self._host.reserving.add(self.vmid)
        try:
            async with asyncio.timeout(_WAIT_S):
                await self._done.wait()
        except TimeoutError:
            return  # the task reports the result
        finally:
            self._host.reserving.discard(self.vmid)
        if self._conflict is not None:
            raise self._conflict

    async def write(self, handle: TaskHandle, config: GuestConfig) -> None:
        """Write the placeholder, which is removed if the task fails. The caller holds the ID's queue slot."""
        host, path = self._host, self._path
        try:
            with suppress(NotFound):
                raise self._taken((await host.inventory.find_current(self.vmid)).node)
            # Register the undo first: the write may succeed without a response, and would then block the ID forever.
            handle.undo(lambda: remove_reserved(host, path), UndoStep(kind=REMOVE_CONFIG, arguments={"path": path}))
            content = config.set("lock", "create").to_bytes()
            await host.quotas.write_all({path: (content, 0)}, reason="create guest")
            self._has_early_rules = await early_rules.exist(host.store, self.vmid)
            if self._on_reserved is not None:
                await self._on_reserved(handle)
        except AlreadyExists as error:
            self._conflict = error
            raise
        except QuotaExceeded as error:
            # Free the ID before the request returns, so that it can be repeated at once.
            await remove_reserved(host, path)
            self._conflict = error
            raise
        finally:
            self._done.set()

    async def complete(self, handle: TaskHandle, config: GuestConfig, *, has_own_rules: bool = False) -> GuestFile:
        """Replace the placeholder with the final config and commit the task.

        `has_own_rules` says that the task has replaced any firewall settings that the ID had before.
        """
        if self._has_early_rules and not has_own_rules:
            handle.warn(
                f"firewall/{self.vmid}.fw is older than this guest and applies to it; "
                f"check it with 'kvorum firewall show {self.vmid}'"
            )
        placeholder = await self._host.inventory.at(self._path, linearizable=True)
        file = await irreversibly(self._host.rewrite(placeholder, config, reason="create guest"))
        handle.commit()
        handle.log(f"created {file.path}")
        return file

    @property
    def _path(self) -> str:
        return guest_path(self._host.node(), self._kind, self.vmid)

    def _taken(self, node: str) -> AlreadyExists:
        return AlreadyExists(f"guest id {self.vmid} is taken by a guest on {node}", remedy="use the next free guest ID")


async def remove_reserved(context: OperationContext, path: str) -> None:
    """Delete the placeholder config of an unfinished guest. A config without `lock: create` is left alone."""
    try:
        file = await context.inventory.at(path, linearizable=True)
    except NotFound:
        return
    if file.config.get("lock") == "create":
        await context.store.delete(path, expected_version=file.version, reason="undo create guest")
