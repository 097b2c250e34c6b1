"""Holds a shared restic lock across several commands.

restic has no command that only locks. `key list` takes a shared lock and then prints a table, line by line. Its output is
a pipe with room for one line, so restic keeps and renews the lock until the pipe is read.
"""

import asyncio
import fcntl
import os
import termios
from contextlib import AsyncExitStack, suppress
from io import FileIO

from agent.background import uninterrupted
from agent.host.pipeline import Stage
from kvorum.errors import CommandFailed

_RELEASE_S = 20


async def hold(stack: AsyncExitStack, key_list: Stage) -> None:
    """Lock the repository until the stack is closed. Raises CommandFailed, also instead of letting restic retry."""
    reader, writer = os.pipe2(os.O_DIRECT | os.O_CLOEXEC)
    async with AsyncExitStack() as attempt:
        output = attempt.enter_context(FileIO(reader))
        with FileIO(writer, "w") as sink:
            fcntl.fcntl(sink, fcntl.F_SETPIPE_SZ, 1)
            process = await asyncio.create_subprocess_exec(
                *("setpriv", "--pdeathsig", "KILL", *key_list.argv),
                stdin=asyncio.subprocess.DEVNULL,
                stdout=sink,
                stderr=asyncio.subprocess.PIPE,
                env={**os.environ, **key_list.env},
            )
        attempt.push_async_callback(_kill, process)
        await _wait_for_output(process, output)
        stack.push_async_exit(attempt.pop_all())
    stack.push_async_callback(uninterrupted, lambda: _release(process, output))


async def _wait_for_output(process: asyncio.subprocess.Process, output: FileIO) -> None:
    assert process.stderr is not None
    said = b""
    while not any(fcntl.ioctl(output, termios.FIONREAD, bytes(4))):
        with suppress(TimeoutError):
            said += (data := await asyncio.wait_for(process.stderr.read(4096), 0.02))
            # From 0.17 on, restic tries for 15 minutes to write its lock to a read-only repository.
            if not data or b"Save(<lock/" in said:
                raise CommandFailed(" ".join(said.decode(errors="replace").split())[:500])


async def _release(process: asyncio.subprocess.Process, output: FileIO) -> None:
    os.set_blocking(output.fileno(), False)
    with suppress(TimeoutError):
        async with asyncio.timeout(_RELEASE_S):
            while process.returncode is None:
                output.read(4096)
                await asyncio.sleep(0.005)


async def _kill(process: asyncio.subprocess.Process) -> None:
    with suppress(ProcessLookupError, TimeoutError):
        process.kill()
        await asyncio.wait_for(process.wait(), 5)
