"""The thread that writes the log, and the record of how long its writes take."""

import queue
import threading
from collections.abc import Callable

# A slow write is remembered for one to two of these periods.
_PERIOD_S = 60.0


class WriterThread:
    """Runs one job after another, and calls `on_done` after each."""

    def __init__(self, on_done: Callable[[], None]) -> None:
        self._on_done = on_done
        self._jobs: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        # A hung disk must not keep the process from exiting.
        threading.Thread(target=self._run, name="raft-log", daemon=True).start()

    def submit(self, job: Callable[[], None]) -> None:
        self._jobs.put(job)

    def stop(self) -> None:
        self._jobs.put(None)

    def _run(self) -> None:
        while job := self._jobs.get():
            job()
            self._on_done()


class WriteLatency:
    """The duration of the log's writes, including one that has not finished. Any thread may read it."""

    def __init__(self) -> None:
        self._started_at: float | None = None
        self._last_s = 0.0
        self._slowest_s: dict[int, float] = {}

    def start(self, now: float) -> None:
        self._started_at = now

    def finish(self, now: float) -> None:
        self._last_s = self._running_s(now)
        period = int(now // _PERIOD_S)
        self._slowest_s = {
            period - 1: self._slowest_s.get(period - 1, 0.0),
            period: max(self._slowest_s.get(period, 0.0), self._last_s),
        }
        self._started_at = None

    def current_s(self, now: float) -> float:
        return max(self._last_s, self._running_s(now))

    def slowest_s(self, now: float) -> float:
        """Return the duration of the slowest write of the last one to two minutes."""
        period = int(now // _PERIOD_S)
        slowest_s = self._slowest_s
        return max(slowest_s.get(period, 0.0), slowest_s.get(period - 1, 0.0), self._running_s(now))

    def _running_s(self, now: float) -> float:
        started_at = self._started_at
        return 0.0 if started_at is None else max(0.0, now - started_at)
