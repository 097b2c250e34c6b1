"""Waits for a lease renewal or, on slow disks, for an earlier one that is still on its way."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait

from clusterfs.state.results import Done

# A renewal on healthy disks is committed within this time, including the wait for a batch.
_USUAL_S = 0.3
_POLL_S = 0.05
# The share of the deadline after which to answer, so that the answer still arrives on a busy node.
_ANSWER_SHARE = 0.8


class Renewals:
    """The renewals of this node's lease holder, which makes one call at a time."""

    def __init__(self) -> None:
        self._pool = ThreadPoolExecutor(32, thread_name_prefix="renewal")
        # When the newest renewal that the holder knows to be committed was sent.
        self._confirmed_ms = 0

    def renew(
        self, commit: Callable[[], Done], sent_ms: int, applied_ms: Callable[[], int], deadline_s: float
    ) -> Done | int:
        """Return the result of `commit`, or the send time of an earlier renewal as soon as that is news.

        `applied_ms` returns the send time of the newest applied renewal, or 0 if it must not be reported.
        """
        answer_at = time.monotonic() + deadline_s * _ANSWER_SHARE
        own = self._pool.submit(commit)
        pause_s = _USUAL_S
        while not wait([own], timeout=pause_s).done:
            pause_s = _POLL_S
            earlier_ms = applied_ms()
            if 0 < earlier_ms < sent_ms and (earlier_ms != self._confirmed_ms or time.monotonic() > answer_at):
                self._confirmed_ms = earlier_ms
                return earlier_ms
        done = own.result()
        self._confirmed_ms = sent_ms
        return done
