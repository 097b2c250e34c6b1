"""Stages, applies and confirms changes to this node's interfaces."""

import asyncio
import logging
import sys
from collections.abc import Callable

import msgspec

from agent.host.commands import last_line, run
from agent.tasks import TaskHandle
from kvorum.errors import CommandFailed, KvorumError, NotFound, Refused

from . import links, preflight
from .host_config import HostConfig
from .host_files import HostFiles
from .reload import Plan

log = logging.getLogger(__name__)
_POLL_S = 0.1


class HostNetwork:
    def __init__(self, files: HostFiles) -> None:
        self.files = files
        self._lock = asyncio.Lock()

    async def edit(self, change: Callable[[HostConfig], None], *, is_checked: bool = False) -> None:
        """Stage a change. With `is_checked`, stage nothing unless it could also be applied."""
        async with self._lock:
            await self._require_idle()
            config = await asyncio.to_thread(self.files.load)
            await asyncio.to_thread(change, config)
            if is_checked:
                await preflight.check(self.files, await asyncio.to_thread(self.files.load, staged=False), config)
            await asyncio.to_thread(self.files.stage, config.main.to_bytes())

    async def bridge_nic(self, nic: str, bridge: str) -> None:
        """Stage a bridge on `nic`, by default the interface of the default route."""
        self.files.require_host()
        for family in () if nic else ("-4", "-6"):
            routes = await links.query(family, "route", "show", "default")
            nic = nic or next((route["dev"] for route in routes if "dev" in route), "")
        if not nic:
            raise NotFound("this node has no default route", remedy="name the interface to bridge")
        mac, mtu = (links.attribute(nic, name) for name in ("address", "mtu"))
        await self.edit(lambda config: config.bridge_nic(nic, bridge, mac, mtu), is_checked=True)

    async def apply(self, handle: TaskHandle, plan: Plan) -> None:
        """Start the reload and wait until it is applied, awaits confirmation or has been rolled back."""
        async with self._lock:
            await self._require_idle()
            old, new = await asyncio.to_thread(lambda: (self.files.load(staged=False), self.files.load()))
            await preflight.check(self.files, old, new)
            for line in (await asyncio.to_thread(self.files.diff)).splitlines():
                handle.log(line)
            for message in await preflight.warnings(old, new):
                handle.warn(message)
            await self._start(plan)
        while (status := self.files.status()).phase == "applying":  # noqa: ASYNC110 - set by another process
            await asyncio.sleep(_POLL_S)
        if status.phase == "failed":
            await self.recover()
            raise CommandFailed("; ".join(status.messages), remedy="correct or revert the staged changes")
        for message in status.messages:
            handle.warn(message)

    async def confirm(self) -> None:
        if self.files.status().phase == "unconfirmed":
            self.files.rollback.unlink(missing_ok=True)
            await self._wait()
            if self.files.status().phase == "applied":
                return
        raise Refused("; ".join(["no network change awaits confirmation", *self.files.status().messages]))

    async def revert(self) -> None:
        """Discard the staged changes, which also rolls back an unconfirmed change."""
        async with self._lock:
            if self.files.status().phase != "unconfirmed":
                await self._require_idle()
            self.files.discard()
            await self._wait()
            self.files.report("")

    async def recover(self) -> None:
        """Roll back a change whose reload process was killed."""
        try:
            async with self._lock:
                await self._recover()
        except KvorumError as error:
            log.error("cannot roll back the network change: %s", error)

    async def _recover(self) -> None:
        if not self.files.is_reloading() and self.files.rollback.exists():
            await self._start(Plan())
            await self._wait()

    async def _start(self, plan: Plan) -> None:
        self.files.require_host()
        command = [sys.executable, "-P", "-m", "agent.network.reload", msgspec.json.encode(plan).decode()]
        self.files.report("")
        done = await run(["setsid", "--fork", *command], timeout_s=120)
        if not self.files.status().phase:
            raise CommandFailed(f"cannot start the network reload: {last_line(done.stderr)}")

    async def _wait(self) -> None:
        while self.files.is_reloading():  # noqa: ASYNC110 - held by another process
            await asyncio.sleep(_POLL_S)

    async def _require_idle(self) -> None:
        if self.files.status().phase in ("applying", "unconfirmed"):
            raise Refused("a network change is in progress", remedy="wait for it, then confirm or revert it")
        await self._recover()
