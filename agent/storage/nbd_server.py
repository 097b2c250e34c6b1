"""Access to the content of any VM disk, whatever its format and storage, through qemu-nbd."""

import asyncio
import os
import signal
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from agent.host.pipeline import Stage, run_pipeline
from kvorum.ids import Volid

from . import images
from .manager import Storages
from .naming import ImageFormat
from .snapshot_view import opened_at
from .sources import NetworkSource, Source

_EXIT_S = 10.0


@asynccontextmanager
async def serve(socket: Path, source: Source, image_format: str, *, is_writable: bool) -> AsyncIterator[None]:
    """Serve a disk that no VM has open, or a snapshot, on a Unix socket in a private directory."""
    ready = socket.with_suffix(".pid")
    command = ["qemu-nbd", "--persistent", f"--socket={socket}", f"--pid-file={ready}"]
    command += ["--cache=writeback", "--discard=unmap"] if is_writable else ["--read-only"]
    # The server is idle while other disks are copied.
    stage = Stage([*command, *images.qemu_options(source, image_format)])
    server = asyncio.create_task(run_pipeline([stage], stall_s=1e9))
    try:
        while not ready.exists() and not server.done():
            await asyncio.wait([server], timeout=0.02)
        if server.done():
            server.result()
        yield
    finally:
        await asyncio.shield(_stop(server, ready))


async def _stop(server: "asyncio.Task[None]", pid_file: Path) -> None:
    """Let the server close the disk before it is killed. Otherwise an RBD image would stay locked."""
    if not server.done():
        with suppress(OSError, ValueError):
            os.kill(int(await asyncio.to_thread(pid_file.read_text)), signal.SIGTERM)
            await asyncio.wait([server], timeout=_EXIT_S)
    server.cancel()
    await asyncio.gather(server, return_exceptions=True)


@asynccontextmanager
async def raw_content(
    storages: Storages, volid: Volid, snapshot: str = "", *, is_writable: bool = False
) -> AsyncIterator[Path]:
    """Yield the file, block device or NBD socket that has a volume's content as its guest sees it."""
    async with opened_at(storages, volid, snapshot) as source:
        if storages.format(volid) == ImageFormat.raw and not isinstance(source, NetworkSource):
            yield source.path
            return
        with tempfile.TemporaryDirectory(prefix="kvorum-nbd-") as directory:
            async with serve(socket := Path(directory, "nbd"), source, storages.format(volid), is_writable=is_writable):
                yield socket
