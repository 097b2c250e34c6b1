"""This node's access to the Ceph cluster: commands to the monitors, and the local configuration files."""

import asyncio
import errno
import hashlib
import json
import re
import shutil
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from agent.context import AgentContext
from agent.host.commands import run
from agent.storage.environment import Environment
from agent.store import edit
from kvorum._internal.ceph import NOT_RESPONDING
from kvorum.errors import (
    AlreadyExists,
    CommandFailed,
    InvalidInput,
    KvorumError,
    NotFound,
    Refused,
    Timeout,
    Unreachable,
    Unsupported,
)
from kvorum.node import write_atomically

from . import CONFIG, conf

T = TypeVar("T")
# A command's name, alone or with its arguments.
Command = str | tuple[str, Mapping[str, Any]]

LOCAL_CONFIG = Path("/etc/ceph/ceph.conf")
DATA = Path("/var/lib/ceph")
TIMEOUT_S = 120.0
START_S = 300.0
POLL_S = 2.0
_ERRORS = {errno.ENOENT: NotFound, errno.EEXIST: AlreadyExists, errno.EINVAL: InvalidInput}


@dataclass(frozen=True, slots=True)
class Answer:
    name: str
    status: int
    output: bytes
    message: str

    def checked(self) -> bytes:
        if self.status:
            raise _ERRORS.get(self.status, Refused)(f"ceph {self.name}: {self.refusal}")
        return self.output

    @property
    def value(self) -> Any:
        # Ceph prints a ratio with a zero divisor as `nan` or `inf`.
        text = re.sub(rb"(?<=\":)-?(?:nan|inf)\b", b"0", self.checked()).decode(errors="replace")
        return json.loads(text) if text.lstrip().startswith(("{", "[")) else None

    @property
    def refusal(self) -> str:
        """Ceph's reason, or "" if the command succeeded."""
        return (" ".join(self.message.split()) or errno.errorcode.get(self.status, "failed")) if self.status else ""


class Ceph:
    def __init__(self, context: AgentContext, config: str, keyring: bytes) -> None:
        self.context = context
        self.config = config
        self.keyring = keyring
        self.node = context.require_identity().name

    @property
    def allows_one_copy(self) -> bool:
        """True if ceph.conf accepts a min_size of 1 for all pools, for clients that cannot say so."""
        return conf.get(self.config, "mon_allow_pool_size_one").lower() in ("true", "1")

    def files(self) -> tuple[Path, Path]:
        """Write the configuration and the keyring for Ceph's programs to memory-backed storage. Return their paths."""
        write = Environment().private_file
        # No storage ID starts with an underscore. A join with another key must not replace these files.
        name = f"_ceph-{hashlib.sha256(self.keyring).hexdigest()[:8]}"
        return write(f"{name}.conf", self.config.encode()), write(f"{name}.keyring", self.keyring)

    async def send(self, *commands: Command) -> list[Answer]:
        """Send commands in order, also after one has failed. Raises Unreachable or Unsupported."""
        if not shutil.which("ceph"):
            raise Unsupported(f"Ceph is not installed on {self.node}", remedy="run 'apt install ceph-common' there")
        if not conf.get(self.config, "mon_host"):
            raise Unreachable("Ceph has no monitor yet", remedy="run 'kvorum ceph init' or 'kvorum ceph mon create'")
        pairs = [(one, {}) if isinstance(one, str) else one for one in commands]
        text = json.dumps([{"prefix": name, "format": "json", **arguments} for name, arguments in pairs])
        command = ["/usr/bin/python3", "-I", str(Path(__file__).with_name("mon_commands.py")), *map(str, self.files())]
        remedy = "check that most monitors and a manager run, and that this node reaches them"
        try:
            done = await run(command, input=text.encode(), timeout_s=TIMEOUT_S)
        except (CommandFailed, Timeout) as error:
            if "[errno 13]" in error.message:
                raise Unreachable("Ceph rejects the key of client.admin", remedy="check the keyring") from error
            raise Unreachable(f"{NOT_RESPONDING}: {error.message.removeprefix('python3: ')}", remedy=remedy) from error
        answers = [
            Answer(name, status, output.encode("latin-1"), message)
            for (name, _), (status, output, message) in zip(pairs, json.loads(done.stdout), strict=True)
        ]
        if late := [one.name for one in answers if one.status == errno.ETIMEDOUT]:
            raise Unreachable(f"{NOT_RESPONDING} to '{late[0]}'", remedy=remedy)
        return answers

    async def ask_all(self, *commands: Command) -> list[Any]:
        """Return the JSON output of each command. Raises the first one's error."""
        return [answer.value for answer in await self.send(*commands)]

    async def ask(self, command: str, /, **arguments: Any) -> Any:
        return (await self.ask_all((command, arguments)))[0]

    async def raw(self, command: str, /, **arguments: Any) -> bytes:
        """Return a keyring or a binary map."""
        return (await self.send((command, {"format": "plain", **arguments})))[0].checked()

    async def change_config(self, change: Callable[[str], str], reason: str) -> None:
        def apply(content: bytes) -> tuple[str, bytes]:
            text = change(content.decode(errors="replace"))
            return text, text.encode()

        self.config, _ = await edit.change(self.context.store, CONFIG, apply, reason=f"ceph: {reason}")

    def install_config(self) -> None:
        """Copy ceph.conf to where the daemons read it, so that they start without the store. Raises Refused."""
        present = LOCAL_CONFIG.read_text(errors="replace") if LOCAL_CONFIG.exists() else ""
        if present.strip() and conf.get(present, "fsid") != conf.get(self.config, "fsid"):
            raise Refused(f"{LOCAL_CONFIG} on {self.node} belongs to another Ceph cluster", remedy="move it away")
        if present != self.config or LOCAL_CONFIG.is_symlink():
            write_atomically(LOCAL_CONFIG, self.config.encode())


def write_keyring(path: Path, content: bytes) -> None:
    """Write a daemon's own key."""
    write_atomically(path, content, mode=0o600)
    shutil.chown(path, "ceph", "ceph")


async def wait_for(
    check: Callable[[], Awaitable[T]],
    what: str,
    *,
    remedy: str = "see 'kvorum ceph status'",
    timeout_s: float = START_S,
) -> T:
    """Poll until `check` returns a true value. Raises Timeout."""
    deadline = time.monotonic() + timeout_s
    while True:
        cause = ""
        try:
            if found := await check():
                return found
        except KvorumError as error:
            cause = f" ({error.message})"
        if time.monotonic() > deadline:
            raise Timeout(f"timed out waiting for {what}{cause}", remedy=remedy)
        await asyncio.sleep(POLL_S)
