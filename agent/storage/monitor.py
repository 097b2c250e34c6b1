"""Periodic status checks of this node's storages. A hung storage delays neither the others nor the caller."""

import asyncio
import logging
import time

import msgspec

from kvorum.errors import KvorumError

from .driver import WarningSeverity
from .manager import Storages

log = logging.getLogger(__name__)

# The status table key of a storage's health is this prefix followed by `NODE/STORAGE`.
HEALTH_PREFIX = "storage/"
WAIT_S = 2.0
# A storage keeps its last result until a check has been running for this long.
HUNG_S = 15.0
FULL_FRACTION = 0.9
_MESSAGE_MAX = 500


class Health(msgspec.Struct, frozen=True, omit_defaults=True):
    total_bytes: int = 0
    used_bytes: int = 0
    free_bytes: int = 0
    error: str = ""
    warning: str = ""
    severity: WarningSeverity = "warning"


class StorageMonitor:
    def __init__(self) -> None:
        self._checks: dict[str, tuple[float, asyncio.Task[None]]] = {}
        self._last: dict[str, Health] = {}

    async def poll(self, storages: Storages) -> dict[str, Health]:
        """Start a check of each storage that has none in progress, and return the latest results."""
        ids, now = storages.ids(), time.monotonic()
        self._checks = {id_: check for id_, check in self._checks.items() if not check[1].done()}
        started = {id_: asyncio.create_task(self._check(storages, id_)) for id_ in ids if id_ not in self._checks}
        self._checks |= {id_: (now, task) for id_, task in started.items()}
        if started:
            await asyncio.wait(started.values(), timeout=WAIT_S)
        for id_, (since, task) in self._checks.items():
            if not task.done() and now - since >= HUNG_S and not self._last.get(id_, Health()).error:
                self._record(id_, Health(error=f"storage {id_} is not responding"))
        self._last = {id_: self._last[id_] for id_ in ids if id_ in self._last}
        return dict(self._last)

    async def _check(self, storages: Storages, id_: str) -> None:
        try:
            status = await storages.status(id_)
        except (KvorumError, OSError, ValueError, KeyError) as error:
            self._record(id_, Health(error=str(error)[:_MESSAGE_MAX]))
            return
        fraction = status.used_bytes / ((status.used_bytes + status.free_bytes) or 1)
        warnings = [status.warning, f"{fraction:.0%} full" if fraction >= FULL_FRACTION else ""]
        sizes = status.total_bytes, status.used_bytes, status.free_bytes
        self._record(id_, Health(*sizes, warning="; ".join(filter(None, warnings)), severity=status.severity))

    def _record(self, id_: str, health: Health) -> None:
        before = self._last.get(id_, Health())
        if (message := health.error or health.warning) and message != (before.error or before.warning):
            log.warning("storage %s: %s", id_, message.removeprefix(f"storage {id_}: "))
        self._last[id_] = health
