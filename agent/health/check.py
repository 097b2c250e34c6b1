"""The base class of health checks, which run when something that they depend on has changed."""

import asyncio
import logging
import math
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from agent.events.detector import ClusterEvent
from kvorum.errors import KvorumError

from .model import Finding

log = logging.getLogger(__name__)

# Changes that arrive together are checked together.
BATCH_S = 0.3
RETRY_S = 10.0
RETRY_BUG_S = 300.0
# After a run, a check pauses for this multiple of the CPU time that it took.
PAUSE_FACTOR = 10
PAUSE_MAX_S = 60.0


@dataclass(frozen=True, slots=True)
class Result:
    findings: Sequence[Finding]
    # Run again after this long, even if nothing changes.
    again_s: float = math.inf
    # Each name starts with the name of the check and an underscore.
    figures: Mapping[str, int] = field(default_factory=dict)


class Check:
    name = ""
    first_delay_s = 0.0

    def __init__(self) -> None:
        self.wake = asyncio.Event()

    async def run(self, previous: Sequence[Finding]) -> Result:
        """Return the current problems. After an error, the previous ones stay listed."""
        raise NotImplementedError

    def on_event(self, event: ClusterEvent) -> None:
        """Handle an event of this node. Called for node checks."""

    def on_path(self, path: str) -> None:
        """Handle a change in the store. Called for cluster checks."""

    def on_members(self) -> None:
        """Handle a change of the members or their states. Called for cluster checks."""

    def reset(self) -> None:
        """Check everything again, because changes may have been missed."""
        self.wake.set()


async def repeat(check: Check, previous: Callable[[], Sequence[Finding]], deliver: Callable[[Result], None]) -> None:
    """Run a check whenever it is woken or due, until cancelled."""
    await asyncio.sleep(check.first_delay_s)
    check.reset()
    while True:
        check.wake.clear()
        began_s = time.process_time()
        try:
            result = await check.run(previous())
        except (KvorumError, OSError) as error:
            log.debug("health check %s failed: %s", check.name, error)
            again_s = RETRY_S
        except Exception:
            log.exception("health check %s: unexpected error", check.name)
            again_s = RETRY_BUG_S
        else:
            deliver(result)
            again_s = result.again_s
        await asyncio.sleep(min(PAUSE_FACTOR * (time.process_time() - began_s), PAUSE_MAX_S))
        with suppress(TimeoutError):
            async with asyncio.timeout(again_s if again_s < math.inf else None):
                await check.wake.wait()
                await asyncio.sleep(BATCH_S)
