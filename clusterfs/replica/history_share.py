"""Keeps one busy file from pushing the history of all others out.

A full history drops its oldest changes, and every release must do that alike. So the leader makes room earlier, with
the command that `kvorum store forget` uses.
"""

from collections import Counter
from itertools import takewhile

from clusterfs.state.commands import Forget
from clusterfs.state.history import History, cost_of

# Shares of the history's size limit. From FULL on, a file that uses more than LARGE is cut down to KEPT.
FULL = 3 / 4
LARGE = 1 / 3
KEPT = 1 / 4
# The history is searched again after it has taken in this much.
STEP = 1 / 16


class HistoryShare:
    def __init__(self) -> None:
        self._seen_index = 0
        self._added_bytes = 0

    def next_step(self, history: History, limit_bytes: int) -> Forget | None:
        """Return the command that makes room, if one is due."""
        new = [*takewhile(lambda record: record.index > self._seen_index, reversed(history))]
        self._seen_index = new[0].index if new else self._seen_index
        self._added_bytes += sum(map(cost_of, new))
        if history.cost_bytes <= FULL * limit_bytes or self._added_bytes < STEP * limit_bytes:
            return None
        self._added_bytes = 0
        used = Counter[str]()
        # By path, the newest version that does not fit into KEPT.
        cuts: dict[str, int] = {}
        for record in reversed(history):
            used[record.place] += cost_of(record)
            is_previous = record.place not in cuts
            if is_previous or (not cuts[record.place] and used[record.place] > KEPT * limit_bytes):
                cuts[record.place] = 0 if is_previous or record.before is None else record.before.version
        path, size = used.most_common(1)[0]
        return Forget(path, cuts[path]) if size > LARGE * limit_bytes and cuts[path] else None
