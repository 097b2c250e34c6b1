"""Retries for steps that must survive an outage of the config store."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

from kvorum.errors import PASSING

from .handle import current_task

T = TypeVar("T")

# Long enough for a restart of the store or an election.
SHORT_OUTAGE_S = 10.0
_RETRY_S = 0.25


async def retrying(step: Callable[[], Awaitable[T]], *, limit_s: float = math.inf) -> T:
    """Run an idempotent step, and repeat it after transient errors for up to `limit_s`. The task logs the first."""
    until_s = time.monotonic() + limit_s
    task = current_task()
    while True:
        try:
            return await step()
        except PASSING as error:
            if time.monotonic() >= until_s:
                raise
            if task is not None:
                task.log(f"waiting to retry: {error.message}")
                task = None
        await asyncio.sleep(_RETRY_S)
