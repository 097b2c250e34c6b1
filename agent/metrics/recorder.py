"""Records the metrics that the node publishes every ten seconds, and serves graph queries.

To limit disk wear, points are buffered and written every half hour and at shutdown. A power failure loses at most half
an hour of data.
"""

import asyncio
import logging
import sqlite3
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from .archive import Archive
from .series import COLUMNS, FRAMES, MinuteAggregator, Point, Subject, Timeframe, read_record

log = logging.getLogger(__name__)

WRITE_S = 1800
# How long unwritten points stay in memory when the disk is full. A thousand guests produce about 25 MB per hour.
WAIT_S = 4 * 3600


@dataclass(frozen=True, slots=True)
class Graph:
    """A series of `count` intervals of `step_s` from `start_s`. `points` is keyed by timestamp and omits gaps."""

    start_s: int
    step_s: int
    count: int
    columns: tuple[str, ...]
    points: Mapping[int, Point] = field(default_factory=dict)


class Recorder:
    def __init__(self, path: Path) -> None:
        self._archive = Archive(path)
        self._gatherer = MinuteAggregator()
        self._pending: dict[str, dict[int, Point]] = {}
        self._written_at = 0
        self._writing = threading.Lock()
        # The newest records, by key.
        self.latest: Mapping[str, str] = {}
        # Set whenever `latest` changes, and cleared by `agent.metrics.pusher`.
        self.sampled = asyncio.Event()

    async def take(self, records: Mapping[str, str], *, now_s: int) -> None:
        """Record one complete set of the node's published metrics. A record that was not renewed is no new sample."""
        for key, record in records.items():
            measured = read_record(key, record) if record != self.latest.get(key) else None
            ended = self._gatherer.take(measured) if measured is not None else None
            if measured is not None and ended is not None:
                self._pending.setdefault(measured.series, {})[ended[0]] = ended[1]
        gone = [read_record(key, self.latest[key]) for key in self.latest.keys() - records.keys()]
        self._gatherer.forget(one.series for one in gone if one is not None)
        self.latest = dict(records)
        self.sampled.set()
        self._written_at = self._written_at or now_s
        # Flush on half-hour boundaries, when a point of the next resolution is complete.
        if now_s // WRITE_S != self._written_at // WRITE_S:
            self._written_at = now_s
            await asyncio.to_thread(self.write, now_s=now_s)

    def write(self, *, now_s: int, is_last: bool = False) -> None:
        """Flush buffered points. On failure, keep them for up to WAIT_S to retry."""
        with self._writing:
            pending = {series: dict(points) for series, points in self._pending.items()}
            if is_last:
                for series in self._gatherer.series:
                    pending.setdefault(series, {}).update(self._gatherer.begun(series))
            if not pending:
                return
            try:
                self._archive.add(pending, now_s=now_s)
            except (OSError, sqlite3.Error) as error:
                log.warning("cannot write graph data: %s", error)
                self._keep(lambda time_s, _series: time_s >= now_s - WAIT_S)
            else:
                self._keep(lambda time_s, series: time_s not in pending.get(series, ()))

    async def graph(self, subject: Subject, name: str, timeframe: Timeframe, *, now_s: int) -> Graph:
        """Return the graph of the guest or storage `name`, or of the node if `name` is empty."""
        series = f"{subject}/{name}" if name else str(subject)
        step, count = FRAMES[timeframe]
        end_s = now_s - now_s % step.seconds + step.seconds
        start_s = end_s - count * step.seconds
        try:
            points = await asyncio.to_thread(self._archive.read, series, step, since_s=start_s, until_s=end_s)
        except sqlite3.Error as error:
            log.warning("cannot read graph data: %s", error)
            points = {}
        if step.seconds == 60:
            recent = {**self._pending.get(series, {}), **self._gatherer.begun(series)}
            points |= {time_s: one for time_s, one in recent.items() if start_s <= time_s < end_s}
        columns = COLUMNS[subject]
        whole = {time_s: one for time_s, one in points.items() if len(one) == 2 * len(columns)}
        return Graph(start_s, step.seconds, count, columns, whole)

    def _keep(self, is_wanted: Callable[[int, str], bool]) -> None:
        """Filter the buffer, replacing it atomically because `graph` may read it concurrently."""
        left = {
            series: {time_s: point for time_s, point in points.items() if is_wanted(time_s, series)}
            for series, points in self._pending.items()
        }
        self._pending = {series: points for series, points in left.items() if points}
