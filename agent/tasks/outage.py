"""Retries for steps that must survive an outage of the config store."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

from kvorum.errors import PASSING

T = TypeVar("T")

# Long enough for a restart of the store or an election.
SHORT_OUTAGE_S = 10.0
_RETRY_S = 0.25


async def retrying(log: Callable[[str], None], step: Callable[[], Awaitable[T]], *, limit_s: float = math.inf) -> T:
    """Run an idempotent step, and repeat it after transient errors for up to `limit_s`. Logs the first error."""
    until_s = time.monotonic() + limit_s
    is_logged = False
    while True:
        try:
            return await step()
        except PASSING as error:
            if time.monotonic() >= until_s:
                raise
            if not is_logged:
                log(f"waiting to retry: {error.message}")
                is_logged = True
        await asyncio.sleep(_RETRY_S)
