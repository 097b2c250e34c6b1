"""Running a step on a storage: connecting first, and reporting its result or error."""

import contextlib
import logging
import re
from collections.abc import AsyncIterator

from agent.tasks import current_task
from kvorum.errors import CommandFailed, QuotaExceeded, Timeout

from .driver import StorageDriver

log = logging.getLogger(__name__)

_FULL = re.compile(
    r"no space left|insufficient free space|out of (data )?space|quota exceeded|thin pool \S+ reached threshold",
    re.IGNORECASE,
)


@contextlib.asynccontextmanager
async def connected(driver: StorageDriver) -> AsyncIterator[None]:
    """Connect a storage, and add its name to the errors of commands that run in the block."""
    prefix = f"storage {driver.options.id}"
    try:
        await driver.connect()
        yield
    except CommandFailed as error:
        if _FULL.search(error.message + error.details.get("stderr", "")):
            where = driver.section.get("path", "it")
            remedy = f"free up space in {where}, or use another storage"
            raise QuotaExceeded(f"{prefix} is full: {error.message}", remedy=remedy) from error
        if error.message.startswith(prefix):
            raise
        raise CommandFailed(f"{prefix}: {error.message}", remedy=error.remedy, details=error.details) from error
    except Timeout as error:
        if error.message.startswith(prefix):
            raise
        remedy = error.remedy or "check that the storage is responding and not full"
        raise Timeout(f"{prefix}: {error.message}", remedy=remedy, details=error.details) from error


def report(line: str) -> None:
    """Write to the current task's log, or to the agent's outside a task."""
    if task := current_task():
        task.log(line)
    else:
        log.info("%s", line)
