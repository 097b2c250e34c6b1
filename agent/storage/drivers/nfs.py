"""The `nfs` storage driver.

A server keeps a dead node's file locks, which stop QEMU from opening the images on another node. NFSv3 can keep locks
on the client, so it is tried first. NFSv4 cannot, and releases them only when the dead node's lease expires.
"""

import contextlib
import re
from dataclasses import replace

from agent.storage.driver import Status
from agent.storage.mounts import Mount
from agent.storage.naming import Content
from kvorum.errors import CommandFailed, Timeout

from . import directory
from .mounted import MountedStorage


class NfsStorage(MountedStorage):
    @property
    def _source(self) -> str:
        server = self.section["server"].strip("[]")
        return f"{f'[{server}]' if ':' in server else server}:{self.section['export']}"

    def _is_ours(self, mount: Mount) -> bool:
        return mount.source.rstrip("/") == self._source.rstrip("/")

    async def _mount(self) -> None:
        options = ["nolock", "retry=0"]
        if not re.search(r"(?:^|,)(?:nfsvers=|vers=|v)[0-9]", self.section.get("options", "")):
            with contextlib.suppress(CommandFailed, Timeout):
                await self._run_mount("nfs", self._source, [*options, "vers=3"])
                return
        await self._run_mount("nfs", self._source, options)

    async def status(self) -> Status:
        status, mount = await super().status(), self._current()
        if mount and "local_lock=all" not in mount.options and Content.images in self.options.content:
            warning = "the server holds file locks, which delays HA recovery; NFSv3 avoids this"
            return replace(status, warning=warning, severity="notice")
        return status


TYPE = replace(directory.TYPE, name="nfs", factory=NfsStorage)
