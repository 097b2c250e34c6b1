"""Access to QEMU's human monitor."""

import asyncio
import io
import os
import stat
from collections import defaultdict
from collections.abc import Awaitable, Callable

from kvorum.errors import CommandFailed, Timeout
from kvorum.ids import Vmid

from . import nbd
from .connection import Connection, LibvirtConnection
from .domain_xml import domain_name
from .monitor_commands import Command, Screendump, parse_screendump, shown_output
from .screenshot import take_screenshot

# Shorter than the timeout of a forwarded call.
TIMEOUT_S = 25.0
# Each unanswered command occupies a worker of libvirtd.
COMMANDS_MAX = 4
SCREEN_MAX_BYTES = 64 << 20


class HumanMonitor:
    """Runs one command per VM at a time. `link` is used for nothing else, so a hung QEMU delays no other operation."""

    def __init__(self, link: LibvirtConnection) -> None:
        self.link = link
        self._slots = asyncio.Semaphore(COMMANDS_MAX)
        self._locks: defaultdict[Vmid, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._calls: set[asyncio.Task[str]] = set()

    async def run(self, vmid: Vmid, command: Command) -> str:
        """Return the command's output. Raises Timeout, or NotFound if the VM is not running."""

        def send(connection: Connection) -> str:
            domain = connection.lookupByName(domain_name(vmid))
            return str(nbd.execute(domain, "human-monitor-command", **{"command-line": command.line}))

        if command.name == "screendump":
            target = parse_screendump(command)
            return await self._in_turn(vmid, lambda: self._screendump(vmid, target))
        output = await self._in_turn(vmid, lambda: self.link.call(send, subject=f"guest {vmid}", to_the_end=True))
        return shown_output(command, output)

    async def _in_turn(self, vmid: Vmid, work: Callable[[], Awaitable[str]]) -> str:
        async def locked() -> str:
            async with self._locks[vmid], self._slots:
                return await work()

        # A call that libvirt has received keeps its lock after the timeout, so that a hung VM occupies one thread.
        call = asyncio.create_task(locked())
        self._calls.add(call)
        call.add_done_callback(self._finished)
        try:
            await asyncio.wait([call], timeout=TIMEOUT_S)
        finally:
            is_late = call.cancel()
        if is_late:
            raise Timeout(
                f"the monitor of guest {vmid} did not answer within {TIMEOUT_S:.0f} s",
                remedy="the command may still take effect; check that the VM's storage responds",
            )
        return call.result()

    def _finished(self, call: "asyncio.Task[str]") -> None:
        self._calls.discard(call)
        if not call.cancelled():
            # Retrieve the error of an abandoned call, so that asyncio does not log it.
            call.exception()

    async def _screendump(self, vmid: Vmid, target: Screendump) -> str:
        # A confined QEMU cannot create the file itself.
        png = await take_screenshot(self.link, vmid, size_max=SCREEN_MAX_BYTES)
        try:
            await asyncio.to_thread(_save, png, target)
        except OSError as error:
            raise CommandFailed(f"cannot write {target.path}: {error.strerror or error}") from None
        return ""


def _save(png: bytes, target: Screendump) -> None:
    content = png
    if not target.is_png:
        from PIL import Image  # large, and rarely needed

        Image.open(io.BytesIO(png)).convert("RGB").save(ppm := io.BytesIO(), "PPM")
        content = ppm.getvalue()
    # Scripts name files in /tmp, where another user may have put a link or a pipe.
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW | os.O_NONBLOCK
    with os.fdopen(os.open(target.path, flags, 0o644), "wb") as file:
        if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
            raise OSError("not a regular file")
        file.write(content)
