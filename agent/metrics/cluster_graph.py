"""Adds the graphs of all nodes up to one for the cluster. Pure."""

import math
from collections.abc import Iterable, Mapping

COLUMNS = ("maxcpu", "cpu", "memtotal", "memused")


def combined(rows: Iterable[Mapping[str, float]]) -> list[float]:
    """Return the cluster's values for one time step, in the order of COLUMNS. Nodes without a sample are left out."""
    known = [row for row in rows if not any(math.isnan(row.get(name, math.nan)) for name in COLUMNS)]
    if not (cpus := sum(row["maxcpu"] for row in known)):
        return [math.nan] * len(COLUMNS)
    busy = sum(row["cpu"] * row["maxcpu"] for row in known)
    return [cpus, busy / cpus, sum(row["memtotal"] for row in known), sum(row["memused"] for row in known)]
