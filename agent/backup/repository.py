"""What every use of a backup storage needs: a clear error if it is full, and restic locks that do not outlive it."""

from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress

from agent.background import uninterrupted
from agent.guests.context import OperationContext
from agent.storage import Storages
from agent.storage.drivers.restic import ResticStorage
from agent.tasks import TaskHandle
from kvorum.errors import CommandFailed, KvorumError, QuotaExceeded
from kvorum.ids import Volid, parse_volid

from .scratch import Workspace, after_crash

RELEASE_LOCKS = "backup-release-locks"


@contextmanager
def storing(space: Workspace, volid: Volid) -> Iterator[None]:
    space.handle.progress(0.0, f"creating archive '{volid}'")
    try:
        yield
    except CommandFailed as error:
        if any(text in error.message.lower() for text in ("no space left", "quota exceeded")):
            message = f"storage {parse_volid(volid)[0]} is full: {error.message}"
            raise QuotaExceeded(message, remedy="free up space") from error
        raise


@asynccontextmanager
async def locking(handle: TaskHandle, *repositories: ResticStorage) -> AsyncIterator[None]:
    """Remove the locks that restic leaves if the block fails or the agent dies."""
    for repository in repositories:
        after_crash(handle, RELEASE_LOCKS, storage=repository.options.id)
    try:
        yield
    except BaseException:
        for repository in repositories:
            await uninterrupted(repository.release_locks)
        raise


@asynccontextmanager
async def reading(handle: TaskHandle, storages: Storages, source: str) -> AsyncIterator[None]:
    """Keep prunes away from a restic repository. `source` is a storage, a volume ID or a path."""
    driver = None if source.startswith("/") else storages.driver(source.partition(":")[0])
    if not isinstance(driver, ResticStorage):
        yield
        return
    after_crash(handle, RELEASE_LOCKS, storage=driver.options.id)
    async with driver.reading():
        yield


async def release_locks(context: OperationContext, arguments: Mapping[str, str]) -> None:
    with suppress(KvorumError):
        if isinstance(driver := (await context.storages()).driver(arguments["storage"]), ResticStorage):
            await driver.release_locks()
