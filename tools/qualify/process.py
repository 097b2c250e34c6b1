"""Run the command of one piece, with a time limit."""

import os
import re
import signal
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from typing import IO

from tools.qualify.plan import Piece

# How long fixtures may clean up after SIGINT.
GRACE_S = 120
# These would shorten or redirect a suite. make also passes on the variables of its own command line.
OVERRIDES = re.compile(
    r"(GNU)?MAKE\w*|MFLAGS|PYTEST_\w+|MODEL_\w+|LIFE_\w+|HYPOTHESIS_\w+|KVORUM_(?!MIRROR$|BUILD_CACHE$)\w+"
    r"|ARGS|FIRST|HOSTS|KEEP|MINUTES|NODES|ONLY|PROFILE|REWRITE|ROOT|ROUNDS|SEEDS?|SUITE"
)
PYTEST_PASSED = re.compile(rb"\b[1-9]\d* passed\b.* in [\d.]+s")


def run(piece: Piece, root: Path, log: Path, lock: IO[str], limit_s: float) -> str | None:
    """Return why the piece failed, or None if it passed. An interrupt stops it and is raised again."""
    # timeout sends SIGINT to the whole process group, and later SIGKILL: at the limit, or when it gets SIGINT itself,
    # which setpriv arranges for if this process is killed. It signals its child twice, and a second interrupt would
    # abort pytest's clean-up, so a shell stands between. Both hold the lock, as their input, until the command is gone.
    supervisor = ["setpriv", "--pdeathsig=INT", "timeout", "--signal=INT", f"--kill-after={GRACE_S}", str(limit_s)]
    shell = ["sh", "-c", 'trap : INT; "$@" </dev/null; exit', "sh"]
    started = time.monotonic()
    with log.open("wb") as output:
        child = subprocess.Popen(
            [*supervisor, *shell, *piece.command],
            cwd=root,
            env={name: value for name, value in os.environ.items() if not OVERRIDES.fullmatch(name)},
            stdin=lock,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    try:
        child.wait()
    except KeyboardInterrupt:
        print(f"{piece.name}: stopping; its clean-up may take {GRACE_S} s", flush=True)
        raise
    finally:
        child.send_signal(signal.SIGINT)
        child.wait()
        with suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)
    if time.monotonic() - started >= limit_s:
        return f"it exceeded {limit_s / 60:g} minutes"
    if child.returncode:
        return f"exit status {child.returncode}"
    if piece.is_pytest and not PYTEST_PASSED.search(log.read_bytes()):
        return "no test ran"
    return None
