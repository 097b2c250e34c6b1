"""Scratch directories of backup operations, and their cleanup after a cancellation or crash."""

import asyncio
import json
import secrets
import shutil
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from agent.background import uninterrupted
from agent.host.commands import run
from agent.host.pipeline import Stage
from agent.tasks import TaskHandle, UndoStep
from kvorum.errors import CommandFailed, KvorumError, QuotaExceeded

from .worker import PROGRESS, WARNING

REMOVE_SCRATCH = "backup-remove-scratch"
_PREFIX = ".kvorum-backup-"
RESERVE_BYTES = 512 << 20
PYTHON_ENVIRONMENT = {"PYTHONPATH": str(Path(__file__).parents[2])}
Pipeline = Sequence[Stage | Path]


def after_crash(handle: TaskHandle, kind: str, **arguments: str) -> None:
    """Record a step for agent start-up. In all other cases the caller cleans up itself."""
    handle.undo(lambda: asyncio.sleep(0), UndoStep(kind=kind, arguments=arguments))


def scratch_path(handle: TaskHandle, parent: Path) -> Path:
    """Return a hidden name in `parent` that is removed if the agent crashes."""
    path = parent / f"{_PREFIX}{secrets.token_hex(8)}"
    after_crash(handle, REMOVE_SCRATCH, path=str(path))
    return path


async def remove_scratch(arguments: Mapping[str, str]) -> None:
    if (path := Path(arguments["path"])).name.startswith(_PREFIX):
        await uninterrupted(lambda: _remove(path))


async def _remove(path: Path) -> None:
    command = ["rm", "-rf", "--one-file-system", "--", str(path)]
    if (await run(command, timeout_s=120, ok_codes=(0, 1))).returncode:
        # proxmox-backup-client restores the flags that make a file immutable or append-only.
        await run(["chattr", "-Rf", "-ia", path], timeout_s=120, ok_codes=(0, 1))
        await run(command, timeout_s=120)


@dataclass(frozen=True, slots=True)
class Workspace:
    """A scratch directory. QEMU can reach files in `path`; only root can enter `private`."""

    handle: TaskHandle
    path: Path

    @property
    def private(self) -> Path:
        return self.path / "private"

    def worker(self, action: str, **arguments: object) -> Stage:
        """Return the stage that runs a function of `worker`. Configs hold secrets, so arguments go through a file."""
        # Without site packages, Python starts sooner.
        return self._python("-SPm", "agent.backup.worker", action, arguments)

    def segment_worker(self, action: str, **arguments: object) -> Stage:
        """Return the stage that runs a function of `incremental.worker`."""
        return self._python("-Pm", "agent.backup.incremental.worker", action, arguments)

    def new_directory(self, purpose: str) -> Path:
        (path := self.private / f"{purpose}-{secrets.token_hex(4)}").mkdir()
        return path

    def _python(self, flags: str, module: str, action: str, arguments: Mapping[str, object]) -> Stage:
        file = self.private / f"{secrets.token_hex(4)}.json"
        file.write_text(
            json.dumps(arguments, default=lambda one: one.decode("latin-1") if isinstance(one, bytes) else str(one))
        )
        return Stage([sys.executable, flags, module, action, file], PYTHON_ENVIRONMENT, on_line=self._on_line)

    def _on_line(self, line: str) -> bool:
        if line.startswith(PROGRESS):
            self.handle.progress(float(line.removeprefix(PROGRESS)))
        elif line.startswith(WARNING):
            self.handle.warn(line.removeprefix(WARNING))
        return line.startswith((PROGRESS, WARNING))

    def free_bytes(self) -> int:
        """Return how much scratch files may still take."""
        return shutil.disk_usage(self.path).free - RESERVE_BYTES

    def require_space(self) -> None:
        if self.free_bytes() < 0:
            message = f"{self.path.parent} has less than {RESERVE_BYTES >> 20} MiB left for scratch files"
            raise QuotaExceeded(message, remedy="free up space there, or set 'tmpdir'")

    async def guard_space(self, work: Awaitable[None], release: Callable[[], Awaitable[None]] | None = None) -> None:
        """Abort `work` before the scratch space runs out, which would make a VM's writes fail.

        `release` runs without waiting for `work` to clean up, which takes long on a dead target.
        """
        running = asyncio.ensure_future(work)
        try:
            while not (await asyncio.wait([running], timeout=0.2))[0]:
                self.require_space()
            running.result()
        finally:
            if running.cancel() and release:
                with suppress(KvorumError):
                    await release()
            await asyncio.wait([running])


@asynccontextmanager
async def workspace(handle: TaskHandle, parent: str) -> AsyncIterator[Workspace]:
    space = Workspace(handle, scratch_path(handle, Path(parent)))
    try:
        space.path.mkdir(mode=0o711)
        space.private.mkdir(mode=0o700)
        yield space
    except OSError as error:
        raise CommandFailed(
            f"{parent if error.filename in (None, str(space.path)) else error.filename}: {error.strerror or error}"
        ) from error
    finally:
        await remove_scratch({"path": str(space.path)})
