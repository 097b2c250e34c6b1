"""Time series archive in SQLite, which is built in, crash-safe and causes no more disk wear than RRD files.

Each row is a compressed chunk of one series that covers an hour, day, week or year, depending on the resolution. Rows
for the same period are adjacent, which keeps each flush local. Data past a resolution's retention is deleted. A corrupt
file is renamed and replaced.
"""

import logging
import sqlite3
import zlib
from array import array
from collections.abc import Mapping
from contextlib import closing
from itertools import pairwise
from pathlib import Path

from clusterfs import cluster_time

from .series import RESOLUTIONS, Point, Resolution, downsample

log = logging.getLogger(__name__)

_SCHEMA = """
CREATE TABLE IF NOT EXISTS chunk (
    step INTEGER, start INTEGER, series TEXT, data BLOB, PRIMARY KEY (step, start, series)
) WITHOUT ROWID
"""
# Points by timestamp. Gaps have no entry.
Points = Mapping[int, Point]


class Archive:
    """The metrics database. Its methods block for milliseconds, so call them in a thread."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def add(self, points: Mapping[str, Points], *, now_s: int) -> None:
        """Store one-minute points by series and update the coarser resolutions. Raises OSError or sqlite3.Error."""
        self._path.parent.mkdir(parents=True, exist_ok=True)
        try:
            self._add(points, now_s)
        except sqlite3.DatabaseError as error:
            if isinstance(error, sqlite3.OperationalError):  # a full disk, not a damaged file
                raise
            damaged = self._path.with_suffix(".damaged")
            log.warning("%s is damaged, moving it to %s and starting a new file: %s", self._path, damaged, error)
            self._path.replace(damaged)
            self._add(points, now_s)

    def read(self, series: str, step: Resolution, *, since_s: int, until_s: int) -> dict[int, Point]:
        """Return the points of a series in a time range, by timestamp. Raises sqlite3.Error."""
        if not self._path.exists():
            return {}
        with closing(self._open()) as file:
            return _read(file, series, step, since_s, until_s)

    def _add(self, points: Mapping[str, Points], now_s: int) -> None:
        with closing(self._open()) as file, file:
            file.execute(_SCHEMA)
            reach_s = RESOLUTIONS[0].seconds * RESOLUTIONS[0].kept
            for series, given in points.items():
                # Drop points from a wrong clock. A range starting in 1970 would scan half a million chunks.
                minutes = {time_s: point for time_s, point in given.items() if abs(now_s - time_s) <= reach_s}
                if not minutes:
                    continue
                _write(file, series, RESOLUTIONS[0], minutes)
                since_s, until_s = min(minutes), max(minutes) + 1
                for finer, step in pairwise(RESOLUTIONS):
                    # Recompute every coarser interval that contains new data.
                    since_s -= since_s % step.seconds
                    until_s += -until_s % step.seconds
                    _write(file, series, step, downsample(_read(file, series, finer, since_s, until_s), step))
            for step in RESOLUTIONS if cluster_time.is_clock_trusted() else ():
                oldest = now_s - step.seconds * step.kept - step.chunk_s
                file.execute("DELETE FROM chunk WHERE step = ? AND start < ?", (step.seconds, oldest))

    def _open(self) -> sqlite3.Connection:
        return sqlite3.connect(self._path, timeout=5.0)


def _read(file: sqlite3.Connection, series: str, step: Resolution, since_s: int, until_s: int) -> dict[int, Point]:
    found: dict[int, Point] = {}
    first = since_s - since_s % step.chunk_s
    # Look up each key, because a range query would scan the rows of all series.
    for start in range(first, until_s, step.chunk_s):
        row = file.execute(
            "SELECT data FROM chunk WHERE step = ? AND start = ? AND series = ?", (step.seconds, start, series)
        ).fetchone()
        for time_s, point in _unpack(row[0]).items() if row is not None else ():
            if since_s <= time_s < until_s:
                found[time_s] = point
    return found


def _write(file: sqlite3.Connection, series: str, step: Resolution, points: Points) -> None:
    chunks: dict[int, dict[int, Point]] = {}
    for time_s, point in points.items():
        chunks.setdefault(time_s - time_s % step.chunk_s, {})[time_s] = point
    for start, new in chunks.items():
        width = len(next(iter(new.values())))
        before = _read(file, series, step, start, start + step.chunk_s)
        # Drop points written by a version with a different number of columns.
        data = _pack({**{time_s: point for time_s, point in before.items() if len(point) == width}, **new})
        file.execute("INSERT OR REPLACE INTO chunk VALUES (?, ?, ?, ?)", (step.seconds, start, series, data))


def _pack(points: Points) -> bytes:
    """Compress points in column order, since consecutive values of a column tend to be similar."""
    times = sorted(points)
    width = len(points[times[0]])
    columns = array("d", (points[time_s][index] for index in range(width) for time_s in times))
    return zlib.compress(array("q", (width, *times)).tobytes() + columns.tobytes(), 6)


def _unpack(data: bytes) -> dict[int, Point]:
    """Decompress a chunk. Return no points if it is corrupt, which SQLite does not detect itself."""
    try:
        raw = zlib.decompress(data)
    except zlib.error:
        return {}
    (width,) = array("q", raw[:8])
    count = (len(raw) // 8 - 1) // (1 + width)
    times, columns = array("q", raw[8 : 8 * (count + 1)]), array("d", raw[8 * (count + 1) :])
    return {time_s: array("d", columns[row::count]) for row, time_s in enumerate(times)}
