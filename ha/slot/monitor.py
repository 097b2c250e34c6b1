"""Slot monitor in kvorum-ha: polls slot files and exchanges observations with other nodes.

Every node polls while a slot storage is configured or a lease refers to a file, so a new manager already has
observations. Each file has its own reader process, and hung storage only stops new observations. Without slots, no
process runs and nothing is published.
"""

import asyncio
import logging
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec

from ha.lease_state import boottime
from kvorum.errors import InvalidInput, KvorumError, NotFound
from kvorum.node import Identity

from . import gossip
from .eligibility import SlotConfig, SlotReport, chosen, kept
from .location import STORAGE_CFG, SlotLocation, find
from .observations import CHANGING_S, SlotObservations, SlotRead
from .reader import SlotReadRequest

if TYPE_CHECKING:
    from clusterfs.client import StoreClient
    from kvorum.v1 import replica_pb2

log = logging.getLogger(__name__)

READ_S = 1.0


class SlotMonitor:
    """The slot monitor of one node. It is recreated when the node's identity changes."""

    def __init__(self, store: "StoreClient", identity: Identity) -> None:
        self._store, self._identity = store, identity
        self.observations = SlotObservations()
        # The configured storage; None until the settings have been read.
        self._storage: str | None = None
        # Block number by member, and the members that can become manager.
        self._numbers: Mapping[str, int] = {}
        self._watchers: frozenset[str] = frozenset()
        self._names: dict[str, str] = {}
        # File IDs that leases refer to, and the leases that are stale in the store, by member.
        self._named: frozenset[str] = frozenset()
        self._silent: Mapping[str, replica_pb2.Lease] = {}
        # Readers by path, and locations by file ID.
        self._readers: dict[str, Reader] = {}
        self._places: dict[str, SlotLocation] = {}
        # Location of the configured file once resolved, and its ID once read.
        self._place: SlotLocation | None = None
        self._own: tuple[SlotLocation, str] | None = None
        self._is_refused = False
        self._others: Mapping[str, SlotReport] = {}
        # Last published report; None until the previous daemon session's has been loaded.
        self._last_report: SlotReport | None = None
        self._cause = ""
        # Whether this node holds a lease and thus writes its slot, and the nodes that have not observed those writes.
        self._is_holding = False
        self._blind: tuple[str, ...] = ()

    def want(
        self,
        storage: str | None,
        replica: "replica_pb2.GetReplicaStatusResponse",
        leases: "replica_pb2.ListLeasesResponse",
    ) -> None:
        """Update settings, members and leases, and collect finished reads. Call in every round.

        An empty `storage` disables slots. None (unreadable settings) keeps the previous value.
        """
        self._collect()
        if storage is not None and storage != self._storage:
            self._storage, self._cause, self._is_refused = storage, "", False
            self._place = self._own = None
        numbers = {member.uid: member.number for member in replica.members if not member.witness}
        self._watchers = frozenset(numbers)
        self._names = {member.name: member.uid for member in replica.members}
        self._numbers = {
            **{lease.uid: lease.number for lease in leases.leases if lease.slot and lease.number},
            **numbers,
        }
        own = next((lease for lease in leases.leases if lease.uid == self._identity.uid), None)
        self._is_holding = own is not None and not own.resting and not own.fenced
        slotted = [lease for lease in leases.leases if lease.slot]
        self._named = frozenset(lease.slot for lease in slotted)
        self._silent = {one.uid: one for one in slotted if one.age_seconds * 1000 > one.terms.pause_after_ms}

    def use(self, before: SlotConfig | None) -> SlotConfig | None:
        """Return the slot configuration for the keeper, keeping `before` while the storage is unresponsive."""
        self._blind = ()
        if before is not None and before.member != self._identity.uid:
            before = None
        if self._storage is None:
            return before
        if not self._storage or self._identity.uid not in self._numbers:
            return None
        if self._own is None:
            is_elsewhere = self._place is not None and before is not None and before.path != self._place.path
            return None if self._is_refused or is_elsewhere else kept(before, watchers=self._watchers)
        place, name = self._own
        use = chosen(
            before,
            path=place.path,
            name=name,
            own=self._identity.uid,
            number=self._numbers[self._identity.uid],
            watchers=self._watchers,
            reported=self._others,
        )
        if self._is_holding and not use.may_report:
            others = self._watchers - {self._identity.uid, *use.seen_by}
            self._blind = tuple(sorted(name for name, uid in self._names.items() if uid in others))
        return use

    @property
    def is_used(self) -> bool:
        return bool(self._storage or self._named or self._readers)

    @property
    def living(self) -> frozenset[str]:
        """Members whose lease is stale in the store but whose slot writes another node still observes."""
        return frozenset(uid for one in self._others.values() for uid in one.living if uid in self._silent)

    async def run(self) -> None:
        """Poll the slot files until cancelled."""
        try:
            while True:
                # Treat a failure to spawn a reader, such as out of memory, like hung storage.
                with suppress(KvorumError, OSError):
                    if self._last_report is None:
                        self._last_report = (await gossip.read_reports(self._store)).get(
                            self._identity.name, SlotReport()
                        )
                    if self.is_used or self._last_report != SlotReport():
                        await self._look()
                await asyncio.sleep(READ_S)
        finally:
            for reader in self._readers.values():
                reader.close()

    async def _look(self) -> None:
        """Request a read of each file and exchange reports. Raises KvorumError if the store is unavailable."""
        wanted = {place.path: place for name, place in self._places.items() if name in self._named}
        own = self._place = await self._own_place()
        if own is not None:
            wanted[own.path] = own
        # Also replace a reader if only the mount point changed, since its pending result was checked against the old
        # one.
        for path in [path for path, reader in self._readers.items() if wanted.get(path) != reader.place]:
            self._readers.pop(path).close()
        numbers = tuple(sorted(self._numbers.values()))
        self._collect()
        for path, place in wanted.items():
            ask = SlotReadRequest(path=path, numbers=numbers, mount_point=place.mount_point, makes=place == own)
            await self._readers.setdefault(path, Reader(place)).ask(ask)
        await self._talk()

    async def _storage_cfg(self) -> bytes:
        try:
            return await self._store.read(STORAGE_CFG)
        except NotFound:
            return b""

    async def _own_place(self) -> SlotLocation | None:
        if not self._storage:
            return None
        try:
            place = find(await self._storage_cfg(), self._storage, self._identity.name)
        except InvalidInput as error:
            self._own, self._is_refused = None, True
            self._log_cause(f"{error.message}: {error.remedy}")
            return None
        self._is_refused = False
        if self._own is not None and self._own[0] != place:
            self._own = None
        return place

    def _collect(self) -> None:
        for reader in self._readers.values():
            for read in reader.answers():
                self.observations.take(read)
                if read.name:
                    self._places[read.name] = reader.place
                if reader.place == self._place:
                    self._own = (reader.place, read.name) if read.name else self._own
                    self._log_cause(read.cause)

    def _log_cause(self, cause: str) -> None:
        if cause and cause != self._cause:
            log.warning("cannot use the slot on storage %s: %s", self._storage, cause)
        self._cause = cause

    async def _talk(self) -> None:
        """Publish this node's observations and load those of the other nodes."""
        name = self._own[1] if self._own is not None else ""
        changing = self.observations.changing(name, boottime())
        seen = tuple(sorted(uid for uid in self._watchers if self._numbers[uid] in changing)) if name else ()
        blind = f"slot writes are not visible to {', '.join(self._blind)}" if self._blind else ""
        report = SlotReport(name=name, seen=seen, living=self._living(), cause=self._cause or blind)
        heard = await gossip.read_reports(self._store, within_s=CHANGING_S)
        # Compare with the published value, because a store restart loses it.
        if report != heard.get(self._identity.name, SlotReport()):
            await gossip.publish_report(self._store, report)
        self._last_report = report
        self._others = {self._names[node]: one for node, one in heard.items() if node in self._names}
        self.observations.forget({name, *self._named})
        self._places = {file: place for file, place in self._places.items() if file == name or file in self._named}

    def _living(self) -> tuple[str, ...]:
        now = boottime()
        return tuple(
            uid
            for uid, lease in sorted(self._silent.items())
            if self.observations.is_changing(
                lease.slot, lease.number, within_s=lease.terms.pause_after_ms / 1000, now=now
            )
        )


class Reader:
    """Handle for the subprocess that reads one file. At most one request is in flight."""

    def __init__(self, place: SlotLocation) -> None:
        self.place = place
        self._process: asyncio.subprocess.Process | None = None
        self._answering: asyncio.Task[bytes] | None = None

    async def ask(self, ask: SlotReadRequest) -> None:
        if self._answering is not None:
            return
        if self._process is None or self._process.returncode is not None:
            self._process = await asyncio.create_subprocess_exec(
                sys.executable, "-Pm", "ha.slot.reader", stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE
            )
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        with suppress(OSError):
            # One line fits in the pipe buffer, so this never blocks.
            self._process.stdin.write(msgspec.json.encode(ask) + b"\n")
        self._answering = asyncio.create_task(self._process.stdout.readline())

    def answers(self) -> list[SlotRead]:
        """Return the completed read, if any, without blocking."""
        if self._answering is None or not self._answering.done():
            return []
        line = b"" if self._answering.cancelled() or self._answering.exception() else self._answering.result()
        self._answering = None
        with suppress(msgspec.DecodeError):
            return [msgspec.json.decode(line, type=SlotRead)]
        # The process has exited. The next request starts a new one.
        self.close()
        return []

    def close(self) -> None:
        """Kill the process without waiting, since it may be stuck in the kernel."""
        if self._answering is not None:
            self._answering.cancel()
        if self._process is not None and self._process.returncode is None:
            with suppress(ProcessLookupError):
                self._process.kill()
        self._process = self._answering = None
