"""Runs commands connected by pipes.

Unlike in a shell, a command sees the end of its input only after the previous command has succeeded. It therefore never
mistakes the output of a failed command for complete data. All commands are killed on failure or if the agent dies.
"""

import asyncio
import contextlib
import fcntl
import os
import shutil
import signal
import subprocess
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from io import FileIO
from pathlib import Path

from kvorum.errors import CommandFailed, Timeout

from .commands import KILLED, STALL_S, CommandAborted

_PIPE_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class Stage:
    argv: Sequence[str | Path]
    env: Mapping[str, str] = field(default_factory=dict, repr=False)
    ok_codes: Collection[int] = (0,)
    # Receives each line of stderr, and returns True if the line is not part of an error message.
    on_line: Callable[[str], bool] = lambda line: False
    # Open files that the command inherits.
    descriptors: Collection[int] = ()


async def run_pipeline(
    parts: Sequence[Stage | Path],
    *,
    on_output: Callable[[bytes], Awaitable[None]] | None = None,
    stops_early: bool = False,
    stall_s: float = STALL_S,
) -> None:
    """Run the stages. A path at the start is the input, and one at the end is the output.

    With `stops_early`, the last stage need not read all its input. Raises CommandFailed with the first failing command's
    message, or Timeout after `stall_s` without I/O.
    """
    stages = [_as_stage(part, is_input=index == 0) for index, part in enumerate(parts)]
    async with contextlib.AsyncExitStack() as stack:
        source = stack.enter_context(FileIO(os.devnull))
        tasks, pids = [], []
        for index, stage in enumerate(stages, 1):
            if index < len(stages) or on_output:
                # The read end also stays open here, so that a broken pipe cannot hide the failure that caused it.
                following, sink = map(stack.enter_context, _pipe())
            else:
                following = sink = stack.enter_context(FileIO(os.devnull, "w"))
            process = await _start(stage, source, sink)
            stack.push_async_callback(_kill, process)
            pids.append(process.pid)
            tasks.append(asyncio.create_task(_finish(stage, process, sink)))
            stack.push_async_callback(_cancel, tasks[-1])
            source = following
        if on_output:
            tasks.append(asyncio.create_task(_forward(source, on_output)))
            stack.push_async_callback(_cancel, tasks[-1])
        pending, before = set(tasks), None
        while pending and not (stops_early and tasks[-1].done()):
            done, pending = await asyncio.wait(pending, timeout=stall_s / 2, return_when=asyncio.FIRST_COMPLETED)
            for task in sorted(done, key=tasks.index):
                task.result()
            if not done and before == (before := _io_counters(pids)):
                raise Timeout("the transfer makes no progress", remedy="check that the storage is responding")


def _as_stage(part: Stage | Path, *, is_input: bool) -> Stage:
    # The agent must not hold a file on a network mount: closing it, also in any new child process, waits for the server.
    if isinstance(part, Stage):
        return part
    return Stage(["dd", f"{'if' if is_input else 'of'}={part}", "bs=1M", "status=none"])


def _pipe() -> tuple[FileIO, FileIO]:
    reader, writer = os.pipe()
    with contextlib.suppress(OSError):
        fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, _PIPE_BYTES)
    return FileIO(reader), FileIO(writer, "w")


async def _start(stage: Stage, source: FileIO, sink: FileIO) -> asyncio.subprocess.Process:
    if not shutil.which(stage.argv[0]):
        raise CommandAborted(f"{stage.argv[0]} is not installed on this node", remedy="install its package")
    return await asyncio.create_subprocess_exec(
        *("setpriv", "--pdeathsig", "KILL", *stage.argv),
        stdin=source,
        stdout=sink,
        stderr=subprocess.PIPE,
        env={**os.environ, "LC_ALL": "C", **stage.env},
        start_new_session=True,
        pass_fds=stage.descriptors,
    )


async def _finish(stage: Stage, process: asyncio.subprocess.Process, sink: FileIO) -> None:
    assert process.stderr is not None
    lines: list[str] = []
    while not process.stderr.at_eof():
        with contextlib.suppress(ValueError):  # an overlong line
            line = (await process.stderr.readline()).decode(errors="replace").strip()[:300]
            if line and not stage.on_line(line):
                lines = [*lines[:2], *lines[2:][-1:], line]
    status = await process.wait()
    if status in KILLED:
        raise CommandAborted(f"{stage.argv[0]} was killed", remedy="check whether the node ran out of memory")
    if status not in stage.ok_codes:
        raise CommandFailed("; ".join(lines) or f"{stage.argv[0]} exited with status {status}")
    sink.close()


async def _forward(source: FileIO, on_output: Callable[[bytes], Awaitable[None]]) -> None:
    reader = asyncio.StreamReader()
    transport, _ = await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(reader), source
    )
    with contextlib.closing(transport):
        while data := await reader.read(_PIPE_BYTES):
            await on_output(data)


async def _cancel(task: asyncio.Task[None]) -> None:
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


async def _kill(process: asyncio.subprocess.Process) -> None:
    if process.returncode is None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        # A process that is stuck on a dead mount cannot exit.
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(process.wait(), 5)


def _io_counters(pids: Sequence[int]) -> list[str]:
    counters = []
    for pid in pids:
        with contextlib.suppress(OSError):
            counters.append(Path(f"/proc/{pid}/io").read_text())
    return counters
