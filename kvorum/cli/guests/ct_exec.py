"""`kvorum ct exec`, `push` and `pull`.

Files are copied by programs in the container, so a path or symlink there can never refer to a file of the node.
"""

import io
import os
import re
import secrets
import shutil
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import IO

import rich_click as click

from kvorum.cli.session import Session
from kvorum.errors import CommandFailed

CHUNK_BYTES = 256 << 10


def _chunks(file: IO[bytes]) -> Iterator[bytes]:
    # Unbuffered: a thread blocked in a buffered read of stdin would abort the interpreter at exit.
    while chunk := os.read(file.fileno(), CHUNK_BYTES):
        yield chunk


def _run(
    session: Session, vmid: int, command: Sequence[str], stdin: Iterable[bytes], stdout: IO[bytes], stderr: IO[bytes]
) -> int:
    exit_code = 1
    for response in session.client.containers.run(vmid, command, stdin):
        for stream, data in ((stdout, response.stdout), (stderr, response.stderr)):
            stream.write(data)
            stream.flush()
        exit_code = response.exit_code
    return exit_code


def _check(
    session: Session, vmid: int, *command: str, stdin: Iterable[bytes] = (), stdout: IO[bytes] | None = None
) -> None:
    errors = io.BytesIO()
    if _run(session, vmid, command, stdin, stdout or errors, errors):
        raise CommandFailed(f"container {vmid}: {errors.getvalue()[:500].decode(errors='replace').strip()}")


def _ask(session: Session, vmid: int, *command: str) -> str:
    """Return what a command prints about a file, or nothing if there is no such file."""
    output = io.BytesIO()
    errors = io.BytesIO()
    if _run(session, vmid, command, (), output, errors) > 1:
        raise CommandFailed(f"container {vmid}: {errors.getvalue()[:500].decode(errors='replace').strip()}")
    return output.getvalue().decode(errors="replace").removesuffix("\n")


@click.command("exec")
@click.argument("vmid", type=int)
@click.argument("command", nargs=-1, required=True)
@click.pass_obj
def execute(session: Session, vmid: int, command: tuple[str, ...]) -> None:
    """Run a command as root in a running container, and exit with its status.

    The command gets no terminal; use 'kvorum ct enter' for an interactive shell.

    \b
    Example:
      kvorum ct exec 101 -- apt-get install -y nginx
    """
    stdin = _chunks(sys.stdin.buffer) if sys.stdin else ()
    sys.exit(_run(session, vmid, command, stdin, sys.stdout.buffer, sys.stderr.buffer))


@click.command()
@click.argument("vmid", type=int)
@click.argument("source", type=click.File("rb"))
@click.argument("destination")
@click.option("--perms", default="", help="File mode. Default: that of the existing file, or else what --umask allows.")
@click.option("--user", default="", help="Owner in the container. Default: that of the existing file, or else root.")
@click.option("--group", default="", help="Group in the container. Default: that of the existing file, or else root.")
@click.option("--umask", default="022", show_default=True, help="The permissions that a new file lacks.")
@click.pass_obj
def push(
    session: Session,
    vmid: int,
    source: IO[bytes],
    destination: str,
    perms: str,
    user: str,
    group: str,
    umask: str = "022",
) -> None:
    """Copy a local file into a running container. DESTINATION is replaced only when the copy is complete.

    If DESTINATION is a symlink, its target in the container is replaced.

    \b
    Example:
      kvorum ct push 101 nginx.conf /etc/nginx/nginx.conf
    """
    if not re.fullmatch(r"[0-7]{1,4}", umask):
        raise click.BadParameter("use an octal number, such as 077", param_hint="--umask")
    destination = _ask(session, vmid, "readlink", "-f", "--", destination) or destination
    found = _ask(session, vmid, "stat", "-c", "%a %u %g", "--", destination)
    old_perms, old_user, old_group = found.split() or (f"{0o666 & ~int(umask, 8):o}", "0", "0")
    partial = f"{destination}.{secrets.token_hex(4)}.part"
    try:
        _check(session, vmid, "dd", "if=/dev/null", f"of={partial}")
        _check(session, vmid, "chown", "--", f"{user or old_user}:{group or old_group}", partial)
        _check(session, vmid, "chmod", "--", perms or old_perms, partial)
        _check(session, vmid, "dd", f"of={partial}", "bs=65536", stdin=_chunks(source))
        _check(session, vmid, "mv", "-T", "--", partial, destination)
    except (CommandFailed, KeyboardInterrupt):
        _check(session, vmid, "rm", "-f", "--", partial)
        raise


@click.command()
@click.argument("vmid", type=int)
@click.argument("source")
@click.argument("destination", type=click.Path(dir_okay=False, path_type=Path))
@click.pass_obj
def pull(session: Session, vmid: int, source: str, destination: Path) -> None:
    """Copy a file out of a running container. DESTINATION is written only when the whole file has arrived.

    \b
    Example:
      kvorum ct pull 101 /var/log/syslog syslog.txt
    """
    try:
        with tempfile.TemporaryFile(dir=destination.parent) as partial:
            _check(session, vmid, "cat", "--", source, stdout=partial)
            partial.seek(0)
            with destination.open("wb") as file:
                shutil.copyfileobj(partial, file)
    except OSError as error:
        raise click.FileError(str(destination), error.strerror) from error
