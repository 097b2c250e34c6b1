"""Benchmark of leader stability under CPU contention. It is slow, so it only runs on request.

Busy-loop processes hold the load average at its target. Their number follows the count of runnable processes, because
the load average lags by a minute and controlling on it would oscillate. No faults are injected, so every change of
leader or term counts as a false election.
"""

import contextlib
import os
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Iterator
from pathlib import Path

from bench import load, nodes
from bench.rows import Row, quantile
from bench.run import BenchmarkError, Run, until

LOAD, SLACK = 10.0, 1.0
POLL_S = 0.5
# Sampling interval for the runnable process count, and the number of samples to average.
SAMPLE_S, SAMPLES = 0.25, 20
# The load average also counts processes waiting for disk I/O. A slow correction removes the remaining error.
TRIM_PER_S, TRIM_MAX = 0.02, 3.0
# Pause between writes, per writer.
PAUSE_S = 0.1
WARM_UP_S = 300.0
MINUTES = 30.0


class CpuLoad:
    """Pool of busy-loop processes, with a thread that resizes it to hold the target load."""

    def __init__(self) -> None:
        self._busy: list[subprocess.Popen[bytes]] = []
        self._others: deque[float] = deque(maxlen=SAMPLES)
        self._trim = 0.0
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._keep, daemon=True)
        # Overshoot at first to reach the target load average sooner.
        self.wanted = 2 * LOAD
        # Load average samples since `begin` was called.
        self.averages: list[float] = []
        self._is_measured = False

    def start(self) -> None:
        self._thread.start()

    def begin(self) -> None:
        self.wanted, self._trim, self._is_measured = LOAD, 0.0, True

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join()
        self._adjust(0)

    def _keep(self) -> None:
        while not self._stopping.wait(SAMPLE_S):
            # Exclude this thread, which is currently running.
            self._others.append(_running() - len(self._busy) - 1)
            average = os.getloadavg()[0]
            if self._is_measured:
                self.averages.append(average)
                self._trim += (LOAD - average) * TRIM_PER_S * SAMPLE_S
                self._trim = min(max(self._trim, -TRIM_MAX), TRIM_MAX)
            others = max(0.0, sum(self._others) / len(self._others))
            self._adjust(round(self.wanted + self._trim - others))

    def _adjust(self, count: int) -> None:
        while len(self._busy) < count:
            command = ["setpriv", "--pdeathsig", "KILL", sys.executable, "-SPc", "while True: pass"]
            self._busy.append(subprocess.Popen(command))
        while len(self._busy) > max(0, count):
            process = self._busy.pop()
            process.kill()
            process.wait()


def _running() -> int:
    return int(Path("/proc/loadavg").read_text().split()[3].partition("/")[0])


@contextlib.contextmanager
def cpu_load() -> Iterator[CpuLoad]:
    made = CpuLoad()
    made.start()
    try:
        yield made
    finally:
        made.stop()


def rows(run: Run) -> Iterator[Row]:
    content = os.urandom(200)
    with nodes.cluster(run.directory / "calm") as cluster:
        cluster.leader().store.WriteEntry(nodes.directory_request("bench"), timeout=10.0)
        with cpu_load() as busy:
            run.log(f"calm: raising the load average to {LOAD:g}")
            until(
                lambda: os.getloadavg()[0] >= LOAD, timeout_s=WARM_UP_S, what="the target load average", every_s=POLL_S
            )
            busy.begin()
            run.log(f"calm: {run.minutes:g} minutes")
            last = _leader_and_term(cluster)
            if last is None:
                raise BenchmarkError("no node responds")
            elections = 0
            writers = [load.our_writer(node, content) for node in cluster.nodes]
            with load.background_calls(writers, pause_s=PAUSE_S) as found:
                begin = time.monotonic()
                while time.monotonic() < begin + run.minutes * 60:
                    time.sleep(POLL_S)
                    now = _leader_and_term(cluster)
                    if now is not None and now != last:
                        run.log(f"calm: leader and term {last} => {now}")
                        elections, last = elections + max(1, now[1] - last[1]), now
                waits = found.waits_s(begin, time.monotonic())
            averages = list(busy.averages)
            if found.errors:
                raise BenchmarkError(f"a write failed: {found.errors[0]}")
            for writer, calls in zip(cluster.nodes, found.calls, strict=True):
                if len(calls) < run.minutes * 60:
                    raise BenchmarkError(
                        f"{writer.identity.name} completed only {len(calls)} writes, too few to detect an election"
                    )
    low, mean, high = min(averages), sum(averages) / len(averages), max(averages)
    # The target is only met by a full 30-minute run that held the required load throughout.
    is_whole = run.minutes >= MINUTES and low >= LOAD - SLACK
    yield Row(
        group="calm",
        name=f"false elections in {run.minutes:g} minutes; load average min {low:.1f}, mean {mean:.1f}, max {high:.1f}",
        ours=f"{elections} (writes: p99 {quantile(waits, 0.99) * 1e3:.0f}, worst {max(waits) * 1e3:.0f} ms)",
        bar=f"0 in {MINUTES:g} minutes at {LOAD:g}",
        is_met=False if elections else True if is_whole else None,
        figures={
            "elections": elections,
            "writes_worst_ms": max(waits) * 1e3,
            "minutes": run.minutes,
            "load_min": low,
            "load_mean": mean,
            "load_max": high,
        },
    )


def _leader_and_term(cluster: nodes.Cluster) -> tuple[str, int] | None:
    """Return the newest leader and term known to any node, or None on timeout (which shows in the write latency)."""
    answers = [status for node in cluster.nodes if (status := node.status()) is not None]
    if not answers:
        return None
    latest = max(answers, key=lambda status: status.term)
    return latest.leader_uid, latest.term
