"""The mount's interface to the daemon, which lets tests mount a store without running one.

`clusterfs.runtime` or a test fixture supplies the callbacks.
"""

from collections.abc import Callable

from clusterfs.replica.inflight import NONE_IN_FLIGHT, InFlightChanges
from clusterfs.state.apply import State
from clusterfs.state.commands import Op
from clusterfs.state.results import Result

from .invalidation import EventsAfter


class MountBackend:
    """The store operations that the mount uses. All must be thread-safe."""

    def __init__(
        self,
        *,
        state: Callable[[], State],
        propose: Callable[[Op, float], Result],
        is_quorate: Callable[[], bool],
        is_disk_full: Callable[[], bool],
        lock_age_s: Callable[[str, int], float],
        specials: dict[str, Callable[[], bytes]],
        links: dict[str, str],
        index: Callable[[], int],
        events_after: EventsAfter,
        set_debug: Callable[[bool], None] = lambda _on: None,
        node_uid: str = "",
        under_way: InFlightChanges = NONE_IN_FLIGHT,
        quorum_poll_s: float = 0.25,
    ) -> None:
        # How often an idle mount calls `is_quorate`. An owner that calls `Mount.check_quorum` can make this long.
        self.quorum_poll_s = quorum_poll_s
        self.state = state
        self.propose = propose
        self.is_quorate = is_quorate
        self.is_disk_full = is_disk_full
        self.lock_age_s = lock_age_s
        self.specials = specials
        self.links = links
        self.index = index
        self.events_after = events_after
        self.set_debug = set_debug
        self.node_uid = node_uid
        self.under_way = under_way
