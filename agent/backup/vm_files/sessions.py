"""The VM backups that are open for file restore on this node. Each is a task, which ends when it is no longer used."""

import asyncio
import grp
import json
import os
import sys
import time
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, closing, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from agent.backup import archives
from agent.backup.defaults import default_tmpdir
from agent.backup.guest_config import FIRMWARE_KEYS, plan_restore
from agent.backup.scratch import PYTHON_ENVIRONMENT, Workspace, workspace
from agent.backup.servers import Server, serving
from agent.guests.context import OperationContext
from agent.guests.inventory import GuestKind
from agent.host.pipeline import Stage, run_pipeline
from agent.hypervisors.kvm.accel import TASK_WAIT_S
from agent.hypervisors.kvm.driver import KvmDriver
from agent.tasks import TaskHandle
from kvorum.errors import Cancelled, CommandFailed, InvalidInput, KvorumError, NotFound, Refused, Unsupported

from . import appliance
from .libguestfs import LIBRARY

SESSIONS_MAX = 3
IDLE_S = 300.0
PATH_MAX = 4096
# Debian reserves this ID and never assigns it. Other programs share `nobody`.
UID = 65533
# libguestfs builds its appliance here once for each kernel.
CACHE = Path("/var/cache/kvorum-guestfs")
_ERRORS: dict[bytes, Callable[[str], KvorumError]] = {appliance.MISSING: NotFound, appliance.INVALID: InvalidInput}


@dataclass
class _Session:
    socket: "asyncio.Future[Path]"
    users: int = 0
    used_s: float = field(default_factory=time.monotonic)
    is_evicted: bool = False


class VmFiles:
    """`start_task` runs the work for an archive as a task."""

    def __init__(self, context: OperationContext, start_task: Callable[..., str]) -> None:
        self._context, self._start_task = context, start_task
        self._sessions: dict[str, _Session] = {}

    async def request(self, archive: str, action: str, path: bytes) -> AsyncGenerator[bytes, None]:
        """Yield the response to `list`, which is JSON, or to `download`. The first request opens the backup."""
        if len(path) > PATH_MAX or b"\0" in path:
            raise InvalidInput("invalid path", field="path")
        session = self._sessions.get(archive) or self._open(archive)
        session.users += 1
        try:
            reader, writer = await asyncio.open_unix_connection(await asyncio.shield(session.socket))
            with closing(writer):
                writer.write(json.dumps({"action": action, "path": path.decode("latin-1")}).encode() + b"\n")
                while (head := await reader.readexactly(5))[:1] != appliance.DONE:
                    data = await reader.readexactly(min(int.from_bytes(head[1:]), appliance.FRAME_MAX))
                    if head[:1] != appliance.DATA:
                        raise _ERRORS.get(head[:1], CommandFailed)(data.decode(errors="replace")[:600])
                    yield data
        except (OSError, asyncio.IncompleteReadError) as error:
            raise CommandFailed(f"{archive} was closed", remedy="see the log of its task, and try again") from error
        finally:
            session.users, session.used_s = session.users - 1, time.monotonic()

    def _open(self, archive: str) -> _Session:
        if not any(Path("/usr/lib").glob(f"*/{LIBRARY}")):
            raise Unsupported(
                f"restoring files from a VM's backup needs libguestfs on {self._context.node()}",
                remedy="run 'apt install libguestfs0 libguestfs-xfs' there",
            )
        if len(self._sessions) >= SESSIONS_MAX:
            if not (idle := [name for name, one in self._sessions.items() if one.socket.done() and not one.users]):
                raise Refused(f"{SESSIONS_MAX} backups are being read on this node", remedy="try again later")
            self._sessions.pop(min(idle, key=lambda name: self._sessions[name].used_s)).is_evicted = True
        session = _Session(asyncio.get_running_loop().create_future())
        self._start_task(archive, partial(self._serve, archive, session))
        self._sessions[archive] = session
        return session

    async def _serve(self, archive: str, session: _Session, handle: TaskHandle) -> None:
        async def until_unused() -> None:
            while session.users or not (session.is_evicted or time.monotonic() - session.used_s > IDLE_S):  # noqa: ASYNC110
                await asyncio.sleep(1)
            self._forget(archive, session)

        failure: KvorumError = Cancelled(f"opening {archive} was cancelled")
        try:
            async with workspace(handle, await default_tmpdir(self._context)) as space, AsyncExitStack() as stack:
                socket, servers = await self._launch(stack, space, archive)
                handle.progress(-1.0, f"open until it has been unused for {IDLE_S / 60:g} minutes")
                session.used_s = time.monotonic()
                session.socket.set_result(socket)
                work = until_unused()
                for server in servers:
                    work = server.guard(work)
                await work
        except KvorumError as error:
            failure = error
            raise
        finally:
            self._forget(archive, session)
            if not session.socket.done():
                session.socket.set_exception(failure)
                # The request may have timed out.
                session.socket.exception()

    def _forget(self, archive: str, session: _Session) -> None:
        if self._sessions.get(archive) is session:
            del self._sessions[archive]

    async def _launch(self, stack: AsyncExitStack, space: Workspace, archive: str) -> tuple[Path, list[Server]]:
        storages, (uid, gid) = await self._context.storages(), _account()
        contents = await archives.inspect(storages, space, archive)
        found = (one for one in plan_restore(contents, "", {}, None).disks if one.disk.key not in FIRMWARE_KEYS)
        if not (disks := {one.disk.key: one.device for one in found}):
            raise NotFound("the backup has no disks")
        (home := space.path / "guestfs").mkdir(0o700)
        nbd_socket, servers = "", []
        if contents.tree:
            servers.append(
                await stack.enter_async_context(contents.tree.images(Path(nbd_socket := f"{home}/nbd"), uid))
            )
        else:
            space.handle.progress(0.0, f"unpack {archive}")
            for key, device in disks.items():
                with (home / key).open("xb") as image:
                    image.truncate(contents.disks[device])
                    os.fchown(image.fileno(), uid, gid)
            unpack = space.worker("unpack_vma", disks={device: {"path": home / key} for key, device in disks.items()})
            await space.guard_space(run_pipeline([*await archives.reader(storages, space, archive), unpack]))
            disks = {key: str(home / key) for key in disks}
        await asyncio.to_thread(CACHE.mkdir, 0o700, exist_ok=True)
        for directory in (home, CACHE):
            os.chown(directory, uid, gid)
        space.handle.progress(-1.0, "start libguestfs")
        argv = ["setpriv", "--no-new-privs", "env", f"--chdir={home}", sys.executable, "-SPm", appliance.__name__]
        argv += [f"{uid}:{gid}", f"{home}/files", nbd_socket, *map("=".join, disks.items())]
        places = dict.fromkeys(("HOME", "TMPDIR", "XDG_RUNTIME_DIR"), str(home)) | {"LIBGUESTFS_CACHEDIR": str(CACHE)}
        driver = self._context.drivers[GuestKind.vm]
        settings = (
            "force_tcg" if isinstance(driver, KvmDriver) and await driver.accelerator(TASK_WAIT_S) == "tcg" else ""
        )
        stage = Stage(
            argv,
            {**PYTHON_ENVIRONMENT, **places, "LIBGUESTFS_BACKEND": "direct", "LIBGUESTFS_BACKEND_SETTINGS": settings},
        )
        return home / "files", [*servers, await stack.enter_async_context(serving(stage))]


def _account() -> tuple[int, int]:
    """Return a user that nothing else runs as, and a group that may use KVM."""
    with suppress(KeyError):
        return UID, grp.getgrnam("kvm").gr_gid
    return UID, UID
