"""Rolls back the steps of a failed operation in reverse order."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from types import TracebackType

log = logging.getLogger(__name__)

STEP_TIMEOUT_S = 20.0


class Rollback:
    """Async context manager that runs the registered rollback steps only if its block fails."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._steps: list[tuple[str, Callable[[], Awaitable[object]]]] = []

    def add(self, what: str, step: Callable[[], Awaitable[object]]) -> None:
        """Register a rollback step. It must be safe to run after a partially completed action."""
        self._steps.append((what, step))

    async def __aenter__(self) -> "Rollback":
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is not None and self._steps:
            log.warning("%s: failed (%s), rolling back", self._name, str(error) or type(error).__name__)
            # Finish the rollback even if the caller is cancelled.
            await asyncio.shield(self._take_back())

    async def _take_back(self) -> None:
        while self._steps:
            what, step = self._steps.pop()
            try:
                async with asyncio.timeout(STEP_TIMEOUT_S):
                    await step()
            except Exception as error:
                log.error("%s: cannot roll back %s: %s", self._name, what, error)
