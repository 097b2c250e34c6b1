"""Measures the root file systems of running containers, without blocking on storage that hangs."""

import os
import threading
import time
from collections.abc import Mapping

INTERVAL_S = 25.0
# How long one call of `measure` waits in total.
WAIT_S = 1.0


class RootUsage:
    """Caches each measurement for INTERVAL_S. A hung file system holds one thread, and has no value until it returns."""

    def __init__(self) -> None:
        self._probes: dict[int, _Probe] = {}
        self._lock = threading.Lock()

    def measure(self, roots: Mapping[int, str]) -> dict[int, tuple[int, int]]:
        """Return the total and used bytes of the file system at each container's path."""
        with self._lock:
            now, probes, started = time.monotonic(), {}, []
            for vmid, path in roots.items():
                probe = self._probes.get(vmid)
                if probe is None or probe.path != path or (now - probe.at_s >= INTERVAL_S and not probe.is_alive()):
                    started.append(probe := _Probe(path, now))
                    probe.start()
                probes[vmid] = probe
            self._probes = probes
            for probe in started:
                probe.join(max(0.0, now + WAIT_S - time.monotonic()))
            return {vmid: probe.usage for vmid, probe in probes.items() if probe.usage is not None}


class _Probe(threading.Thread):
    def __init__(self, path: str, at_s: float) -> None:
        super().__init__(name="root usage", daemon=True)
        self.path = path
        self.at_s = at_s
        self.usage: tuple[int, int] | None = None

    def run(self) -> None:
        try:
            found = os.statvfs(self.path)
        except OSError:
            # The container has just stopped.
            return
        self.usage = found.f_blocks * found.f_frsize, max(0, found.f_blocks - found.f_bfree) * found.f_frsize
