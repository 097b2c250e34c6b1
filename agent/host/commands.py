"""Runs external commands. No other agent module may start a process.

A command is an argument list, never a shell string. It runs with a deadline, in its own session and the C locale,
without a terminal or inherited descriptors. On timeout or cancellation, its whole process group is killed. The last
line of stderr becomes the error message.

Commands are started with vfork and no pre-exec hooks, to avoid gRPC's threads and fork handlers.
"""

import asyncio
import contextlib
import logging
import os
import shlex
import signal
import subprocess
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO

from kvorum.errors import CommandFailed, Timeout

log = logging.getLogger(__name__)

# A process that survives SIGKILL for this long is stuck in the kernel.
_REAP_TIMEOUT_S = 5.0
_HANG_UP_S = 2.0
# A long command is killed after this long without any I/O.
STALL_S = 600.0
# Maximum stderr characters in error details, which must fit in gRPC metadata.
STDERR_KEPT = 1000
# Return codes of a command that was stopped from outside, for example for lack of memory.
KILLED = (-signal.SIGKILL, -signal.SIGTERM)
# Runs the command that it reads from stdin, or nothing if stdin closes empty because the agent died. See xargs(1).
_GATE = ("xargs", "--null", "--no-run-if-empty", "--exit", "env", "--")
_CLOSING_REMARKS = ("--help' for more", "tar: Exiting with failure status", "tar: Error is not recoverable")


class CommandAborted(CommandFailed):
    """A command is missing or was killed, so its failure says nothing about its input."""


@dataclass(frozen=True, slots=True)
class Completed:
    """The result of a command. As in subprocess, a negative `returncode` is the signal that killed it."""

    argv: tuple[str, ...]
    returncode: int
    stdout: bytes
    stderr: bytes

    @property
    def text(self) -> str:
        return self.stdout.decode(errors="replace")


async def run(
    argv: Sequence[str | Path],
    *,
    timeout_s: float,
    input: bytes | BinaryIO | None = None,  # noqa: A002 - same name as in subprocess
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
    ok_codes: Collection[int] = (0,),
    remedy: str = "",
    admit: Callable[[int], Awaitable[None]] | None = None,
    leaves_daemons: bool = False,
) -> Completed:
    """Run a command to completion. `input` is bytes or an open file for stdin, and `env` extends the environment.

    `admit` is called with the PID of the command's parent, for example to move it into a cgroup. The command starts
    only if `admit` returns normally. It then cannot take input, and its exit status shows only success or failure.

    With `leaves_daemons`, the output is discarded, because a daemon may never close the pipes that it inherits.

    Raises CommandFailed if the command cannot start or its exit status is not in `ok_codes`, and Timeout if it is
    killed after `timeout_s` seconds.
    """
    command = tuple(str(part) for part in argv)
    log.debug("run: %s", shlex.join(command))
    assert admit is None or input is None
    first, fed = (command, input) if admit is None else (_GATE, b"".join(os.fsencode(word) + b"\0" for word in command))
    options = _subprocess_options(fed, env, cwd)
    if leaves_daemons:
        options |= {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    starting = asyncio.create_subprocess_exec(*first, **options)
    try:
        process = await _started(asyncio.ensure_future(starting))
    except OSError as error:
        raise _not_started(first, error) from error
    try:
        async with asyncio.timeout(timeout_s):
            if admit is not None:
                await admit(process.pid)
            stdout, stderr = await process.communicate(fed if isinstance(fed, bytes) else None)
    except TimeoutError:
        await _kill_and_reap(process)
        raise _timeout_error(command, timeout_s) from None
    except BaseException:
        await asyncio.shield(_kill_and_reap(process))
        raise
    assert process.returncode is not None
    return _checked(Completed(command, process.returncode, stdout or b"", stderr or b""), ok_codes, remedy)


async def run_long(
    argv: Sequence[str | Path],
    *,
    stall_s: float = STALL_S,
    stdin: BinaryIO | None = None,
    on_output: Callable[[bytes], None] = lambda output: None,
    ok_codes: Collection[int] = (0,),
) -> None:
    """Run a command for as long as it keeps reading or writing, and pass its stdout to `on_output`.

    The command is killed if the agent dies, because a restarted agent undoes its task. Raises as `run` does.
    """
    command = tuple(str(part) for part in argv)
    log.debug("run: %s", shlex.join(command))
    options = _subprocess_options(stdin, None, None)
    starting = asyncio.create_subprocess_exec("setpriv", "--pdeathsig", "KILL", *command, **options)
    try:
        process = await _started(asyncio.ensure_future(starting))
    except OSError as error:
        raise _not_started(command, error) from error
    assert process.stdout is not None and process.stderr is not None

    async def forward(stream: asyncio.StreamReader) -> None:
        while output := await stream.read(65536):
            on_output(output)

    work = asyncio.gather(forward(process.stdout), process.stderr.read(), process.wait())
    try:
        before = None
        while not (await asyncio.wait([work], timeout=stall_s))[0]:
            if before == (before := _io_counters(process.pid)):
                raise Timeout(
                    f"{command[0]} made no progress for {stall_s:g} s and was killed",
                    remedy="check that the storage is responding",
                )
        _, stderr, returncode = work.result()
    except BaseException:
        await asyncio.shield(_kill_and_reap(process))
        raise
    _checked(Completed(command, returncode, b"", stderr), ok_codes, "")


def _io_counters(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/io").read_text()
    except OSError:
        return ""


async def start_on_terminal(
    argv: Sequence[str | Path], terminal: int, *, env: Mapping[str, str]
) -> asyncio.subprocess.Process:
    """Start an interactive program with the descriptor `terminal` as its controlling terminal.

    `env` is its entire environment. It has no deadline; stop it with `hang_up`. Raises CommandFailed.
    """
    # setsid creates the session without a pre-exec hook, and does not fork because it is not a group leader. env
    # resets ignored signals (for example from nohup), which the program would inherit, breaking Ctrl+C.
    command = ("env", "--default-signal", "setsid", "--ctty", *(str(part) for part in argv))
    log.debug("run on a terminal: %s", shlex.join(command))
    try:
        return await asyncio.create_subprocess_exec(*command, stdin=terminal, stdout=terminal, stderr=terminal, env=env)
    except OSError as error:
        raise _not_started(command, error) from error


async def hang_up(process: asyncio.subprocess.Process) -> None:
    """Send SIGHUP and wait for the program to exit, killing it if it does not.

    Background processes that ignore the signal keep running, as after a normal logout.
    """
    if process.returncode is not None:
        return
    with contextlib.suppress(ProcessLookupError):
        process.send_signal(signal.SIGHUP)
    try:
        async with asyncio.timeout(_HANG_UP_S):
            await process.wait()
    except TimeoutError:
        log.info("process %d did not exit after SIGHUP, killing it", process.pid)
        await _kill_and_reap(process)


def run_blocking(
    argv: Sequence[str | Path],
    *,
    timeout_s: float,
    input: bytes | BinaryIO | None = None,  # noqa: A002
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
    ok_codes: Collection[int] = (0,),
    remedy: str = "",
) -> Completed:
    """Run a command like `run`, but synchronously, for threads and code without an event loop."""
    command = tuple(str(part) for part in argv)
    log.debug("run: %s", shlex.join(command))
    try:
        process: subprocess.Popen[bytes] = subprocess.Popen(command, **_subprocess_options(input, env, cwd))
    except OSError as error:
        raise _not_started(command, error) from error
    with process:
        try:
            stdout, stderr = process.communicate(input if isinstance(input, bytes) else None, timeout=timeout_s)
        except subprocess.TimeoutExpired:
            _kill_group(process.pid)
            raise _timeout_error(command, timeout_s) from None
        except BaseException:
            _kill_group(process.pid)
            raise
    return _checked(Completed(command, process.returncode, stdout, stderr), ok_codes, remedy)


def last_line(output: bytes) -> str:
    """Return the last line that is neither blank nor a closing remark that follows the cause of an error."""
    lines = [line.strip() for line in output.decode(errors="replace").splitlines()]
    return next((line for line in reversed(lines) if line and not any(one in line for one in _CLOSING_REMARKS)), "")


def _subprocess_options(
    source: bytes | BinaryIO | None, env: Mapping[str, str] | None, cwd: Path | None
) -> dict[str, Any]:
    """Return the subprocess arguments shared by `run` and `run_blocking`."""
    stdin = subprocess.DEVNULL if source is None else subprocess.PIPE if isinstance(source, bytes) else source
    pipes = {"stdin": stdin, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    return {**pipes, "env": _environment(env), "cwd": cwd, "start_new_session": True}


def _environment(extra: Mapping[str, str] | None) -> dict[str, str]:
    # Translated messages or decimal commas would break output parsing.
    return {**os.environ, "LC_ALL": "C", **(extra or {})}


def _checked(completed: Completed, ok_codes: Collection[int], remedy: str) -> Completed:
    if completed.returncode in ok_codes:
        return completed
    program = Path(completed.argv[0]).name
    how = f"exit status {completed.returncode}"
    if completed.returncode < 0:
        how = f"killed by {signal.Signals(-completed.returncode).name}"
    stderr = completed.stderr.decode(errors="replace").strip()
    detail = last_line(completed.stderr) or last_line(completed.stdout) or "no message"
    details = {"command": shlex.join(completed.argv), "status": how, "stderr": stderr[:STDERR_KEPT]}
    failure = CommandAborted if completed.returncode in KILLED else CommandFailed
    raise failure(f"{program}: {detail.removeprefix(f'{program}: ')} ({how})", remedy=remedy, details=details)


def _not_started(command: tuple[str, ...], error: OSError) -> CommandFailed:
    return CommandAborted(
        f"cannot run {command[0]}: {error.strerror}",
        remedy=f"install the package that has {Path(command[0]).name}" if isinstance(error, FileNotFoundError) else "",
        details={"command": shlex.join(command)},
    )


def _timeout_error(command: tuple[str, ...], timeout_s: float) -> Timeout:
    return Timeout(
        f"{Path(command[0]).name} did not finish within {timeout_s:g} s and was killed",
        details={"command": shlex.join(command)},
    )


def _kill_group(pid: int) -> None:
    # The command is a session leader, so this also kills children such as tar's decompressor.
    with contextlib.suppress(ProcessLookupError):
        os.killpg(pid, signal.SIGKILL)


async def _started(starting: asyncio.Future[asyncio.subprocess.Process]) -> asyncio.subprocess.Process:
    """Wait for a process to start, killing its group on cancellation. asyncio alone would leave its children running."""

    async def end() -> None:
        with contextlib.suppress(OSError):
            await _kill_and_reap(await starting)

    try:
        return await asyncio.shield(starting)
    except asyncio.CancelledError:
        await asyncio.shield(end())
        raise


async def _kill_and_reap(process: asyncio.subprocess.Process) -> None:
    _kill_group(process.pid)
    try:
        async with asyncio.timeout(_REAP_TIMEOUT_S):
            await process.wait()
    except TimeoutError:
        log.warning("process %d did not exit after SIGKILL", process.pid)
