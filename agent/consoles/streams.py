"""Console byte streams, backed by a QEMU Unix socket or a process on a pseudo-terminal."""

import asyncio
import contextlib
import fcntl
import os
import struct
import termios
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Protocol

from agent.host import commands
from kvorum.errors import CommandFailed, Refused

CHUNK_BYTES = 64 * 1024
CONNECT_S = 5.0
CLOSE_S = 2.0
# How long a running program may keep its terminal closed.
REOPEN_S = 5.0
SIZE_MAX = 1000
# Terminal size until the client reports its own.
COLUMNS, ROWS = 80, 24

# Interactive programs get this environment instead of inheriting the agent's.
_ENVIRONMENT = {
    "HOME": "/root",
    "LANG": "C.UTF-8",
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "TERM": "xterm-256color",
}


class ConsoleStream(Protocol):
    """A bidirectional console stream. Transport errors raise OSError."""

    async def read(self) -> bytes:
        """Return the next chunk, or empty bytes at EOF."""

    async def write(self, data: bytes) -> None:
        """Write data, waiting until the stream can accept more."""

    def resize(self, columns: int, rows: int) -> None: ...

    async def close(self) -> None:
        """Close the stream and stop any process started for it. Idempotent."""


class SocketStream:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    @classmethod
    async def open(cls, path: Path) -> "SocketStream":
        """Connect to a Unix socket. Raises Refused on failure."""
        try:
            async with asyncio.timeout(CONNECT_S):
                return cls(*await asyncio.open_unix_connection(path, limit=CHUNK_BYTES))
        except (OSError, TimeoutError) as error:
            raise Refused(f"cannot connect to the console: {str(error) or 'timed out'}") from error

    async def read(self) -> bytes:
        return await self._reader.read(CHUNK_BYTES)

    async def write(self, data: bytes) -> None:
        self._writer.write(data)
        await self._writer.drain()

    def resize(self, columns: int, rows: int) -> None:
        """Do nothing: serial ports and VNC displays have no window size."""

    async def close(self) -> None:
        self._writer.close()
        with contextlib.suppress(OSError, TimeoutError):
            async with asyncio.timeout(CLOSE_S):
                await self._writer.wait_closed()
        # Discard unsent data, or a hung guest would keep the connection and its port occupied.
        self._writer.transport.abort()


class PtyStream:
    """A stream to a process on a pseudo-terminal. `terminal` is the master descriptor."""

    def __init__(self, terminal: int, process: asyncio.subprocess.Process) -> None:
        self._terminal = terminal
        self._process = process
        self._exit = asyncio.ensure_future(process.wait())

    @classmethod
    async def open(cls, command: Sequence[str], *, environment: Mapping[str, str] | None = None) -> "PtyStream":
        """Start a command on a new pseudo-terminal. Raises CommandFailed."""
        try:
            ours, theirs = os.openpty()
        except OSError as error:
            raise CommandFailed(f"cannot allocate a pseudo-terminal: {error}") from error
        try:
            os.set_blocking(ours, False)
            _set_size(ours, COLUMNS, ROWS)
            process = await commands.start_on_terminal(command, theirs, env={**_ENVIRONMENT, **(environment or {})})
        except BaseException:
            os.close(ours)
            raise
        finally:
            os.close(theirs)
        return cls(ours, process)

    async def read(self) -> bytes:
        loop = asyncio.get_running_loop()
        deadline = None
        while True:
            try:
                return os.read(self._terminal, CHUNK_BYTES)
            except BlockingIOError:
                # Background processes may keep the terminal open after the command exits.
                if self._exit.done():
                    return b""
                await self._until_ready(loop.add_reader, loop.remove_reader)
            except OSError:
                # EIO: the slave side is closed. That need not be the end: Debian 13's login opens it again.
                deadline = deadline or loop.time() + REOPEN_S
                if self._exit.done() or self._terminal < 0 or loop.time() > deadline:
                    return b""
                await asyncio.wait({self._exit}, timeout=0.02)

    async def write(self, data: bytes) -> None:
        loop, rest = asyncio.get_running_loop(), memoryview(data)
        while rest and not self._exit.done():
            try:
                rest = rest[os.write(self._terminal, rest) :]
            except BlockingIOError:
                await self._until_ready(loop.add_writer, loop.remove_writer)

    def resize(self, columns: int, rows: int) -> None:
        _set_size(self._terminal, min(columns, SIZE_MAX), min(rows, SIZE_MAX))

    async def close(self) -> None:
        if self._terminal >= 0:
            # Closing the master makes the kernel send SIGHUP.
            os.close(self._terminal)
            self._terminal = -1
        await commands.hang_up(self._process)

    async def _until_ready(
        self, watch: Callable[[int, Callable[[], None]], object], forget: Callable[[int], object]
    ) -> None:
        """Wait until the terminal is ready or the process exits."""
        ready = asyncio.Event()
        waiting = asyncio.ensure_future(ready.wait())
        watch(self._terminal, ready.set)
        try:
            await asyncio.wait({waiting, self._exit}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            forget(self._terminal)
            waiting.cancel()


def _set_size(terminal: int, columns: int, rows: int) -> None:
    fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))
