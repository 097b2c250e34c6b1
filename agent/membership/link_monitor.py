"""Probes the other agents on each cluster link with full-size packets, and has the store avoid the links that fail.

The store's keepalives are small, so it takes a link with a wrong MTU or a blocked agent port for a working one. Calls
between agents follow the store's choice. The probes have their own connections, because a lost packet blocks everything
behind it, and a faulty link is still better than none.
"""

import asyncio
import logging
import time
from collections.abc import Callable
from dataclasses import dataclass

from kvorum.errors import KvorumError
from kvorum.v1 import replica_pb2

from .core import MembershipContext
from .probe import Failure, probe
from .view import MembershipView

log = logging.getLogger(__name__)

TICK_S = 2.0
INTERVAL_S = 60.0
RETRY_S = 10.0
# With one link there is no other to choose, and the result is only reported.
SINGLE_LINK_INTERVAL_S = 300.0


@dataclass(frozen=True, slots=True)
class LinkPath:
    """The path from this node to another on one link."""

    uid: str
    number: int
    source: str
    address: str


def paths_of(view: MembershipView) -> list[LinkPath]:
    """Return the paths on which the store is connected."""
    own = view.by_uid(view.self_uid)
    sources = {link.number: link.address for link in view.links_of(own)} if own else {}
    return [
        LinkPath(member.uid, link.number, sources[link.number], link.address)
        for member in view.members
        if member is not own and member.is_connected
        for link in view.links_of(member)
        if link.number in sources and (link.is_up or link.is_avoided)
    ]


class LinkMonitor:
    def __init__(self, core: MembershipContext, clock: Callable[[], float] = time.monotonic) -> None:
        self._core = core
        self._now = clock
        self._due: dict[LinkPath, float] = {}
        self._failed: dict[LinkPath, Failure] = {}
        self._has_reported = False
        # The paths that have failed twice in a row. One failure may be a firewall that has yet to learn of an address.
        self.faults: dict[LinkPath, Failure] = {}
        self.on_change: Callable[[], None] = lambda: None

    async def run(self) -> None:
        """Probe the paths that are due, until cancelled."""
        while True:
            await asyncio.sleep(TICK_S)
            try:
                await self.check()
            except KvorumError as error:
                log.debug("cannot tell the store which links to avoid: %s", error)

    async def check(self) -> None:
        view = self._core.membership.view
        now = self._now()
        has_choice = any(member.links for member in view.members)
        paths = paths_of(view)
        self._due = {path: self._due.get(path, now if has_choice else now + INTERVAL_S) for path in paths}
        due = [path for path in paths if self._due[path] <= now]
        results = await asyncio.gather(*(probe(path.source, path.address, self._core.port) for path in due))
        before = self._failed
        self._failed = {path: why for path, why in before.items() if path in self._due}
        faults = {path: why for path, why in self.faults.items() if path in self._due}
        for path, failure in zip(due, results, strict=True):
            self._due[path] = now + RETRY_S
            if failure is None:
                self._due[path] = now + (INTERVAL_S if has_choice else SINGLE_LINK_INTERVAL_S)
                self._failed.pop(path, None)
                faults.pop(path, None)
            elif (
                failure is not Failure.refused
            ):  # a refusal means that the agent is down, and says nothing about the link
                self._failed[path] = failure
                if before.get(path) is failure:
                    faults[path] = failure
        if faults != self.faults:
            self.faults = faults
            self.on_change()
        # Repeated while there are failures, since a restarted store has forgotten them.
        if has_choice and (self._failed or before or not self._has_reported):
            await self._report()

    async def _report(self) -> None:
        self._has_reported = False
        request = replica_pb2.AvoidLinksRequest()
        for path in self._failed:
            request.links.add(uid=path.uid, number=path.number)
        await self._core.clusterfs.ask(self._core.clusterfs.replica.AvoidLinks, request)
        self._has_reported = True
