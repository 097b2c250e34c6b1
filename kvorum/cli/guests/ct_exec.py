"""`kvorum ct exec`, `push` and `pull`.

Files are copied by programs in the container, so a path or symlink there can never refer to a file of the node.
"""

import errno
import grp
import io
import os
import pwd
import re
import secrets
import shutil
import stat
import subprocess
import sys
import tempfile
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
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


def _run_attached(
    vmid: int, command: Sequence[str], stdin: Iterable[bytes], stdout: IO[bytes], stderr: IO[bytes]
) -> int:
    """Run a command without the agent. It gets only pipes, because lxc-attach hands its files to the container."""
    attach = ["lxc-attach", "--name", str(vmid), "--clear-env", "--", *command]
    with subprocess.Popen(attach, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdin and process.stdout and process.stderr
        with suppress(BrokenPipeError), process.stdin:
            process.stdin.writelines(stdin)
        shutil.copyfileobj(process.stdout, stdout)
        stderr.write(process.stderr.read(CHUNK_BYTES))
    return process.returncode


class _Container:
    """Runs the commands of a copy in a container."""

    def __init__(self, session: Session, vmid: int, *, attaches: bool) -> None:
        self._vmid = vmid
        self._run = partial(_run_attached, vmid) if attaches else partial(_run, session, vmid)

    def check(
        self, *command: str, stdin: Iterable[bytes] = (), stdout: IO[bytes] | None = None, ok: Collection[int] = (0,)
    ) -> None:
        errors = io.BytesIO()
        if self._run(command, stdin, stdout or errors, errors) not in ok:
            raise CommandFailed(f"container {self._vmid}: {errors.getvalue()[:500].decode(errors='replace').strip()}")

    def ask(self, *command: str) -> str:
        """Return what a command prints about a file, or nothing if there is no such file."""
        output = io.BytesIO()
        self.check(*command, stdout=output, ok=(0, 1))
        return output.getvalue().decode(errors="replace").removesuffix("\n")


# `pct` passes this for root on the container's node.
_attach_option = click.option("--attach", is_flag=True, hidden=True)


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
@_attach_option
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
    attach: bool = False,
) -> None:
    """Copy a local file into a running container. DESTINATION is replaced only when the copy is complete.

    If DESTINATION is a symlink, its target in the container is replaced. A device or FIFO is written to.

    \b
    Example:
      kvorum ct push 101 nginx.conf /etc/nginx/nginx.conf
    """
    container = _Container(session, vmid, attaches=attach)
    new_perms = f"{0o666 & ~_octal(umask, '--umask'):o}"
    destination = container.ask("readlink", "-f", "--", destination) or destination
    found = container.ask("stat", "-c", "%a %u %g %f", "--", destination)
    old_perms, old_user, old_group, mode = found.split() or (new_perms, "0", "0", f"{stat.S_IFREG:x}")
    owner = f"{user or old_user}:{group or old_group}"

    def write(path: str, *, sets_attributes: bool = True) -> None:
        container.check("dd", f"of={path}", "bs=65536", stdin=_chunks(source))
        if sets_attributes:
            container.check("chown", "--", owner, path)
            # Last, because writing and chown both clear the setuid and setgid bits.
            container.check("chmod", "--", perms or old_perms, path)

    if not stat.S_ISREG(int(mode, 16)):
        # A rename would put a regular file in the place of a device or FIFO.
        write(destination, sets_attributes=bool(perms or user or group))
        return
    temporary = f"{destination}.{secrets.token_hex(4)}.part"
    try:
        container.check("dd", "if=/dev/null", f"of={temporary}")
        container.check("chmod", "--", "600", temporary)
        write(temporary)
        container.check("mv", "-T", "--", temporary, destination)
    except (CommandFailed, KeyboardInterrupt):
        container.check("rm", "-f", "--", temporary)
        raise


@click.command()
@click.argument("vmid", type=int)
@click.argument("source")
@click.argument("destination", type=click.Path(dir_okay=False, path_type=Path))
@click.option("--perms", default="", help="File mode, in octal.")
@click.option("--user", default="", help="Owner on this machine, as a name or an ID.")
@click.option("--group", default="", help="Group on this machine, as a name or an ID.")
@_attach_option
@click.pass_obj
def pull(
    session: Session, vmid: int, source: str, destination: Path, perms: str, user: str, group: str, attach: bool = False
) -> None:
    """Copy a file out of a running container. DESTINATION is written only when the whole file has arrived.

    \b
    Example:
      kvorum ct pull 101 /var/log/syslog syslog.txt
    """
    mode = _octal(perms, "--perms") if perms else None
    uid = _local_id(user, "--user", lambda name: pwd.getpwnam(name).pw_uid)
    gid = _local_id(group, "--group", lambda name: grp.getgrnam(name).gr_gid)
    try:
        with tempfile.TemporaryFile(dir=destination.parent) as temporary:
            _Container(session, vmid, attaches=attach).check("cat", "--", source, stdout=temporary)
            size_bytes = temporary.tell()
            temporary.seek(0)
            descriptor = os.open(destination, os.O_WRONLY | os.O_CREAT, 0o666 if mode is None else 0o600)
            with os.fdopen(descriptor, "wb") as file:
                if user or group:
                    os.fchown(descriptor, uid, gid)
                if mode is not None:
                    os.fchmod(descriptor, mode)
                _resize(descriptor, size_bytes)
                shutil.copyfileobj(temporary, file)
    except OSError as error:
        raise click.ClickException(f"cannot write {destination}: {error.strerror}") from error


def _resize(descriptor: int, size_bytes: int) -> None:
    """Allocate a regular file's new size. If there is no space, raise OSError and leave the content as it is."""
    before = os.fstat(descriptor)
    if not stat.S_ISREG(before.st_mode):
        return
    try:
        if size_bytes:
            os.posix_fallocate(descriptor, 0, size_bytes)
    except OSError as error:
        # Other errors mean that the file system cannot allocate in advance.
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            os.ftruncate(descriptor, before.st_size)
            raise
    os.ftruncate(descriptor, size_bytes)


def _octal(text: str, option: str) -> int:
    if not re.fullmatch(r"0?[0-7]{1,4}", text):
        raise click.BadParameter("use an octal number, such as 077", param_hint=option)
    return int(text, 8)


def _local_id(name: str, option: str, look_up: Callable[[str], int]) -> int:
    """Return a user's or group's ID, or -1 for an empty name, which chown leaves unchanged."""
    if re.fullmatch(r"[0-9]{0,9}", name):
        return int(name or -1)
    try:
        return look_up(name)
    except KeyError:
        raise click.BadParameter(f"{name!r} does not exist on this machine", param_hint=option) from None
