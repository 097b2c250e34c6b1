"""The host's interfaces file, its staged and previous versions, and the state of a reload."""

import difflib
import fcntl
import glob
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Self

import msgspec

from agent.host.paths import Paths
from kvorum.errors import Refused
from kvorum.node import TASK_DIR, write_atomically

from . import links
from .host_config import HostConfig
from .interfaces_file import InterfacesFile, without_secrets

ETC = Path("/etc")


class ReloadStatus(msgspec.Struct):
    # `applying`, `unconfirmed`, `applied` or `failed`.
    phase: str = ""
    messages: list[str] = []
    # When the phase began, in Unix seconds, and how long an unconfirmed change may wait.
    time: float = 0
    confirm_s: float = 0


def read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return b""


@dataclass(frozen=True)
class HostFiles:
    etc: Path
    state: Path

    @classmethod
    def of(cls, paths: Paths) -> Self:
        """Locate the files. An agent whose state is relocated gets a private `etc` and leaves the host alone."""
        state = paths.tasks.with_name("network")
        return cls(ETC if paths.tasks == TASK_DIR else state / "etc", state)

    def require_host(self) -> None:
        if self.etc != ETC:
            raise Refused("an agent with a relocated state directory does not change the host's network")

    @property
    def current(self) -> Path:
        return self.etc / "network/interfaces"

    @property
    def staged(self) -> Path:
        return self.current.with_suffix(".new")

    @property
    def rollback(self) -> Path:
        """The previous file. Deleting it confirms a change and renaming it undoes one, so only one can happen."""
        return self.current.with_suffix(".rollback")

    @property
    def kernel_state(self) -> Path:
        """The addresses and routes from before the change that `rollback` undoes."""
        return self.state / "kernel-state.json"

    @property
    def lock(self) -> Path:
        return self.state / "reload.lock"

    def is_reloading(self) -> bool:
        try:
            with self.lock.open() as file:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except (BlockingIOError, FileNotFoundError) as error:
            return isinstance(error, BlockingIOError)
        return False

    def status(self) -> ReloadStatus:
        is_running = self.is_reloading()
        status = msgspec.json.decode(read(self.state / "reload.json") or b"{}", type=ReloadStatus)
        if status.phase in ("applying", "unconfirmed") and not is_running:
            return ReloadStatus("failed", ["the last network change was interrupted"], status.time)
        return status

    def report(self, phase: str, *messages: str, confirm_s: float = 0) -> None:
        status = ReloadStatus(phase, list(messages), time.time(), confirm_s)
        write_atomically(self.state / "reload.json", msgspec.json.encode(status))

    def load(self, *, staged: bool = True) -> HostConfig:
        path = self.staged if staged and self.staged.exists() else self.current
        files = [InterfacesFile(read(path), str(self.current))]
        for file in files:
            seen = {one.path for one in files}
            files.extend(InterfacesFile(read(one), str(one)) for one in _sources(file) if str(one) not in seen)
        names = [path.name for path in links.SYSFS.iterdir() if path.is_dir()] if self.etc == ETC else []
        return HostConfig(files[0], files[1:], {name: _manager(name) for name in names})

    def stage(self, content: bytes) -> None:
        if not self.staged.exists():
            self.rebase_staged()
        self.write(self.staged, content)
        if content.rstrip() == read(self.current).rstrip():
            self.discard()

    def rebase_staged(self) -> None:
        """Record the current file as the one that the staged changes are based on."""
        write_atomically(self.state / "staged-from", read(self.current), mode=0o600)

    def write(self, path: Path, content: bytes) -> None:
        """Write a version of the interfaces file with the original's mode, since it can hold passwords."""
        write_atomically(path, content, mode=self.current.stat().st_mode & 0o777 if self.current.exists() else 0o644)

    def discard(self) -> None:
        self.staged.unlink(missing_ok=True)
        (self.state / "staged-from").unlink(missing_ok=True)

    def require_unchanged(self) -> None:
        base = self.state / "staged-from"
        if self.staged.exists() and base.exists() and read(base) != read(self.current):
            raise Refused(
                f"{self.current} was edited after the changes were staged",
                remedy="run 'kvorum network revert' and stage them again",
            )

    def diff(self) -> str:
        if not self.staged.exists():
            return ""
        paths = self.rollback if self.rollback.exists() else self.current, self.staged
        old, new = (read(path).decode(errors="replace").splitlines() for path in paths)
        lines = difflib.unified_diff(old, new, str(self.current), str(self.staged), lineterm="")
        return "".join(without_secrets(line) + "\n" for line in lines)


def _sources(file: InterfacesFile) -> list[Path]:
    found = []
    for keyword, *patterns in (block.words for block in file.blocks):
        for pattern in patterns if keyword.startswith("source") else ():
            full = Path(file.path).parent / pattern / ("" if keyword == "source" else "*")
            found += sorted(glob.glob(str(full)))  # noqa: PTH207 - the pattern is absolute
    return [Path(path).resolve() for path in found if Path(path).is_file()]


def _manager(name: str) -> str:
    index = links.attribute(name, "ifindex") or "0"
    if b"\nNETWORK_FILE=" in (state := read(Path("/run/systemd/netif/links", index))) and b"=unmanaged" not in state:
        return "systemd-networkd"
    state = read(Path("/run/NetworkManager/devices", index))
    return "NetworkManager" if b"\nmanaged=true" in state and b"\nconnection-uuid=" in state else ""
