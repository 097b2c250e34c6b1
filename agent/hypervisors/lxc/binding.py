"""Operations on a running container through liblxc's Python binding, as a program that the driver runs.

The binding holds the GIL while it waits for a container's monitor. In a separate process, a hung monitor blocks only
one operation, which the driver can time out.

    binding LXC_PATH NAME freeze | unfreeze | attach PROGRAM [ARGUMENT...]
"""

import io
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any, cast

import lxc

_PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_FAILED_EXEC = rb'lxc-attach: %b: \S+ lxc_attach_run_command: \d+ (.+?) - Failed to exec "'
_LINE_MAX = 65536


def main(lxc_path: str, name: str, action: str, *arguments: str) -> int | str:
    """Run one action. Return an exit status, or an error message."""
    container = lxc.Container(name, lxc_path)
    state = container.state
    # The monitor stays in FREEZING or THAWED if the process that froze or thawed the container was killed.
    if state not in ("RUNNING", "FROZEN", "FREEZING", "THAWED"):
        return f"container {name} is {state.lower()}"
    match action:
        case "freeze":
            # liblxc misses a thaw that bypassed it, and would then skip the freeze.
            if state == "FROZEN":
                container.unfreeze()
            return 0 if container.freeze() else f"liblxc cannot freeze container {name}"
        case "unfreeze":
            return 0 if state == "RUNNING" or container.unfreeze() else f"liblxc cannot thaw container {name}"
        case "attach":
            return _attach(container, lxc_path, list(arguments))
    return f"invalid action {action!r}"


def _attach(container: Any, lxc_path: str, command: list[str]) -> int | str:
    # Python ignores these signals, and the command would inherit that.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    environment = [_PATH, "HOME=/root"]
    # If the host's root exists in the container, it could overwrite the interpreter through /proc/PID/exe. lxc-attach
    # prevents that by running from a sealed copy of itself.
    is_privileged = "0" in Path(f"/proc/{container.init_pid}/uid_map").read_text().split()[1::3]
    # The binding forks without preparing the interpreter, which aborts the child in Debian 13's Python.
    if is_privileged or sys.version_info >= (3, 12):
        return _run_lxc_attach(container.name, lxc_path, command, environment)

    def execute(arguments: list[str]) -> int:
        # This runs inside the container, so it must not import anything.
        status: int = lxc.attach_run_command(arguments)
        _report_failed_exec(arguments[0], status)
        return status

    status = container.attach_wait(execute, command, env_policy=lxc.LXC_ATTACH_CLEAR_ENV, extra_env_vars=environment)
    if status < 0:
        return f"liblxc cannot attach to container {container.name}"
    return 128 + os.WTERMSIG(status) if os.WIFSIGNALED(status) else os.WEXITSTATUS(status)


def _run_lxc_attach(name: str, lxc_path: str, command: list[str], environment: list[str]) -> int:
    """Run a command through lxc-attach, and replace its message about a command that cannot be executed.

    With --quiet, that failure could not be distinguished from a command that exits with 127.
    """
    options = ["--name", name, "--lxcpath", lxc_path, "--clear-env"]
    options += [f"--set-var={variable}" for variable in environment]
    with subprocess.Popen(["lxc-attach", *options, "--", *command], stderr=subprocess.PIPE) as process:
        stderr = cast(io.BufferedReader, process.stderr)
        output = stderr.readline(_LINE_MAX) if stderr.peek().startswith(b"lxc-attach: ") else stderr.read1()
        if failure := re.match(_FAILED_EXEC % name.encode(), output):
            status = 127 if failure[1] == b"No such file or directory" else 126
            _report_failed_exec(command[0], status)
            return status
        while output:
            sys.stderr.buffer.write(output)
            sys.stderr.buffer.flush()
            output = stderr.read1()
    return 128 - process.returncode if process.returncode < 0 else process.returncode


def _report_failed_exec(program: str, status: int) -> None:
    cause = b"command not found" if status == 127 else b"cannot execute"
    os.write(2, os.fsencode(program) + b": " + cause + b"\n")


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
