"""The cluster's time, for whatever expires. It does not follow a jump of one node's clock.

The store's daemon compares the clocks (`clusterfs.status.timekeeper`) and writes its verdict to a file in /run. The
verdict is relative to the boot-time clock, so a reader notices a jump before the daemon does.
"""

import ctypes
import time

import msgspec

from kvorum.node import RUN

NAME = "cluster-time.json"
PATH = RUN / NAME
# Clocks that differ by no more than this agree.
TOLERANCE_S = 30.0

# adjtimex(2)
_TIME_ERROR = 5
_TIMEX_BYTES = 512
_LIBC = ctypes.CDLL(None)


class Verdict(msgspec.Struct, frozen=True):
    # The Unix time at which the boot-time clock was zero.
    boot_s: float
    # False from the daemon's start until something other than this node's clock supports `boot_s`.
    is_confirmed: bool = True
    # Other nodes have another time, and there is no majority.
    is_disputed: bool = False
    # The date of the store's latest change, while `boot_s` is not confirmed.
    recorded_s: float = 0.0
    # Since when this node's clock has been waiting to be accepted, on the boot-time clock.
    doubted_at_s: float | None = None

    def offset_s(self) -> float:
        """Return how far this node's clock is ahead of the cluster's time."""
        return time.time() - boottime_s() - self.boot_s

    def now(self) -> float:
        return time.time() if abs(self.offset_s()) <= TOLERANCE_S else boottime_s() + self.boot_s


def read() -> Verdict:
    """Return the daemon's verdict. A node that is in no cluster has only its own clock."""
    try:
        return msgspec.json.decode(PATH.read_bytes(), type=Verdict)
    except (OSError, msgspec.DecodeError):
        return Verdict(time.time() - boottime_s())


def is_clock_trusted() -> bool:
    """Return whether this node's clock may decide that something has expired and is to be deleted."""
    verdict = read()
    return verdict.is_confirmed and not verdict.is_disputed and abs(verdict.offset_s()) <= TOLERANCE_S


def now() -> float:
    """Return the Unix time. This is the node's own clock, unless that is known to be wrong."""
    return read().now()


def not_in_the_past(now_s: float) -> float:
    """Return the time from which to count a retention or revocation, even if the node has started in the past."""
    return max(now_s, read().recorded_s)


def boottime_s() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def is_synchronized() -> bool:
    """Return whether the kernel reports the clock as synchronized. Setting the clock clears this."""
    # A zeroed request only reads the clock's state.
    return _LIBC.adjtimex(ctypes.create_string_buffer(_TIMEX_BYTES)) not in (-1, _TIME_ERROR)
