"""A task handle for short work done within a request. It rolls back on failure but persists nothing."""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from .live import UNDO_TIMEOUT_S
from .record import Undo, UndoStep, Waiting

log = logging.getLogger(__name__)


class InlineHandle:
    upid = ""

    def __init__(self) -> None:
        self._undo: list[tuple[Undo, UndoStep | None]] = []
        self.warnings: list[str] = []

    def log(self, line: str) -> None:
        log.info("%s", line)

    def warn(self, line: str) -> None:
        self.warnings.append(line)
        log.warning("%s", line)

    def progress(self, fraction: float, phase: str = "") -> None:
        """Do nothing, since inline work has no status to update."""

    def waits(self, waiting: Waiting | None) -> None:
        """Do nothing, since inline work has no status to update."""

    def undo(self, callback: Undo, step: UndoStep | None = None) -> None:
        self._undo.append((callback, step))

    def withdraw(self, step: UndoStep) -> None:
        self._undo = [(callback, other) for callback, other in self._undo if other != step]

    def leave(self, step: UndoStep) -> None:
        """Do nothing, since inline work is not resumed after a restart."""

    def commit(self) -> None:
        self._undo.clear()

    async def roll_back(self) -> None:
        while self._undo:
            callback, _ = self._undo.pop()
            try:
                async with asyncio.timeout(UNDO_TIMEOUT_S):
                    await callback()
            except Exception as error:  # the other steps must still be undone
                log.warning("cannot undo: %s", str(error) or type(error).__name__)


@asynccontextmanager
async def undoing() -> AsyncIterator[InlineHandle]:
    """Yield a handle whose undo steps run in reverse order if the block raises or is cancelled."""
    handle = InlineHandle()
    try:
        yield handle
    except BaseException:
        await asyncio.shield(handle.roll_back())
        raise
