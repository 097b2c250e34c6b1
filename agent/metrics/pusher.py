"""Sends each of the node's samples to the metric servers, and keeps recent values for the export.

Without servers and without recent exports, a sample only costs a check of whether the store has changed.
"""

import asyncio
import logging
import time
import zlib
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

import msgspec

from agent.guests.inventory import Inventory
from agent.storage.manager import PATH as STORAGE_CFG
from agent.storage.monitor import HEALTH_PREFIX, Health
from agent.store.edit import load
from clusterfs.change_counter import NO_COUNTER, ChangeCounterReader
from clusterfs.client import StoreClient
from kvorum.config import Section, metric_servers
from kvorum.errors import InvalidInput, KvorumError
from kvorum.ids import NodeName

from . import points, senders
from .node_points import read_node
from .overview import GUEST_PREFIX, NODE_PREFIX, STORAGE_PREFIX, listed_guest, read_storages
from .points import Point
from .recorder import Recorder
from .series import read_record

log = logging.getLogger(__name__)

# The status key of a node's failures: a JSON object from server ID to message. It is absent if there are none.
ERRORS_KEY = "metric-servers"
HISTORY_S = 1800
# How long the history is kept up after a request for it.
RECORDING_S = 86400.0

Values = list[tuple[str, str, float]]


class Pusher:
    def __init__(
        self,
        store: StoreClient,
        changes: ChangeCounterReader,
        inventory: Inventory,
        recorder: Recorder,
        node: Callable[[], NodeName],
    ) -> None:
        self._store = store
        self._changes = changes
        self._inventory = inventory
        self._recorder = recorder
        self._node = node
        self._sections: tuple[int, Sequence[Section]] = (NO_COUNTER, ())
        # None until the first report, which replaces that of the previous agent process.
        self._errors: Mapping[str, str] | None = None
        self._history: deque[tuple[int, bytes]] = deque()
        self._recording_until = 0.0

    async def run(self) -> None:
        while True:
            await self._recorder.sampled.wait()
            self._recorder.sampled.clear()
            try:
                await self.push()
            except (KvorumError, OSError) as error:
                log.debug("cannot send metrics: %s", error)

    async def push(self) -> None:
        """Send the latest sample to all enabled servers at the same time, and publish the failures."""
        sections, errors = await self._enabled(), {}
        is_recording = time.monotonic() < self._recording_until
        if not is_recording:
            self._history.clear()
        if sections or is_recording:
            time_s, found = await self._collect()
            if is_recording and found:
                self._remember(time_s, found)
            results = await asyncio.gather(*(self._send(section, found, time_s) for section in sections))
            errors = {section.id: error for section, error in zip(sections, results, strict=True) if error}
        for id_, error in errors.items() - (self._errors or {}).items():
            log.warning("metric server %s: %s", id_, error)
        # Failures are repeated, because the store loses its status when it restarts.
        if errors or errors != self._errors:
            await self._store.set_status({ERRORS_KEY: msgspec.json.encode(errors) if errors else b""})
        self._errors = errors

    async def export(self, *, start_s: int, with_history: bool) -> list[tuple[int, Values]]:
        """Return the samples after `start_s`, oldest first."""
        time_s, found = await self._collect()
        samples = {time_s: list(points.export_values(self._node(), found))} if found else {}
        if with_history:
            self._recording_until = time.monotonic() + RECORDING_S
            kept = [(at_s, data) for at_s, data in self._history if at_s > start_s]
            samples |= await asyncio.to_thread(
                lambda: {at_s: msgspec.msgpack.decode(zlib.decompress(data), type=Values) for at_s, data in kept}
            )
        return sorted((at_s, values) for at_s, values in samples.items() if at_s > start_s)

    def _remember(self, time_s: int, found: Sequence[Point]) -> None:
        values = list(points.export_values(self._node(), found))
        self._history.append((time_s, zlib.compress(msgspec.msgpack.encode(values), 1)))
        while not 0 <= time_s - self._history[0][0] <= HISTORY_S:
            self._history.popleft()

    async def _enabled(self) -> Sequence[Section]:
        counter = self._changes.value() if self._store.is_connected else NO_COUNTER
        if counter == NO_COUNTER or counter != self._sections[0]:
            config = metric_servers.load((await load(self._store, metric_servers.PATH))[0])
            self._sections = counter, [section for section in config if not _is_disabled(section)]
        return self._sections[1]

    async def _send(self, section: Section, found: Sequence[Point], time_s: int) -> str:
        """Return the reason for a failure, or an empty string."""
        try:
            server, token = metric_servers.parse_server(section), ""
            if server.type == "graphite":
                lines = points.graphite_lines(server.settings["path"], self._node(), found, time_s)
            else:
                lines = points.influx_lines(self._node(), found, time_s)
                token = await read_token(self._store, server.id)
            await senders.send(server, token, lines)
        except KvorumError as error:
            return error.message[:300]
        return ""

    async def _collect(self) -> tuple[int, list[Point]]:
        """Return the time and the points of the latest sample. There are none before the first."""
        node, records = self._node(), self._recorder.latest
        key = f"{NODE_PREFIX}{node}"
        if (own := read_record(key, records.get(key, ""))) is None:
            return 0, []
        found = await asyncio.to_thread(read_node, node, points.named(own))
        for file in await self._inventory.of_node(node):
            key = f"{GUEST_PREFIX}{file.vmid}"
            if sample := read_record(key, records.get(key, "")):
                found.append(points.guest_point(listed_guest(file), records[key], sample))
        for storage in read_storages((await load(self._store, STORAGE_CFG))[0]):
            if not storage.nodes or node in storage.nodes:
                key = f"{STORAGE_PREFIX}{node}/{storage.id}"
                sample, free_bytes = read_record(key, records.get(key, "")), None
                with suppress(KvorumError, msgspec.DecodeError):
                    health = await self._store.get_status(f"{HEALTH_PREFIX}{node}/{storage.id}")
                    free_bytes = msgspec.json.decode(health, type=Health).free_bytes
                found.append(points.storage_point(storage, sample, free_bytes))
        return own.time_s, found


async def read_token(store: StoreClient, id_: str) -> str:
    return (await load(store, metric_servers.token_path(id_)))[0].decode(errors="replace").strip()


def _is_disabled(section: Section) -> bool:
    try:
        return section.get_bool("disable")
    except InvalidInput:
        # Sending reports the invalid value.
        return False
