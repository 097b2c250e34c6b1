"""Login throttling with exponential backoff. Pure: the caller supplies the time.

Failures are counted in two ways. Per user and address, the sixth consecutive failure causes a delay of one second,
which doubles with each further failure up to five minutes. Per user across all addresses, the backoff starts after
fifty failures and is capped at one minute. This slows distributed guessing without locking the user out for long. Each
node keeps its own counters.
"""

from collections import OrderedDict
from dataclasses import dataclass

from kvorum.errors import Unauthenticated

FREE_BY_ADDRESS, PAUSE_MAX_BY_ADDRESS_S = 5, 300.0
FREE_BY_USER, PAUSE_MAX_BY_USER_S = 50, 60.0
# A counter resets after this long without a failure.
FAILURE_TTL_S = 3600.0
ENTRIES_MAX = 10_000


@dataclass(frozen=True, slots=True)
class Failures:
    count: int
    last_at: float


class LoginThrottle:
    """Bounded table of login failures. The entry with the oldest last failure is evicted first."""

    def __init__(self) -> None:
        self._failures: OrderedDict[tuple[str, str], Failures] = OrderedDict()

    def wait_s(self, user: str, address: str, *, now: float) -> float:
        """Return the seconds until the next attempt is allowed, or 0 if it is allowed now."""
        by_address = self._left(user, address, now, FREE_BY_ADDRESS, PAUSE_MAX_BY_ADDRESS_S)
        return max(by_address, self._left(user, "", now, FREE_BY_USER, PAUSE_MAX_BY_USER_S))

    def require_not_throttled(self, user: str, address: str, *, now: float) -> None:
        """Raise Unauthenticated if the login is currently throttled."""
        wait_s = self.wait_s(user, address, now=now)
        if wait_s > 0:
            raise Unauthenticated(
                "too many failed logins", remedy=f"wait {wait_s:.0f} s", details={"retry_after": f"{wait_s:.0f}"}
            )

    def failed(self, user: str, address: str, *, now: float) -> None:
        for key in {(user, address), (user, "")}:
            old = self._failures.pop(key, None)
            count = old.count if old is not None and now - old.last_at < FAILURE_TTL_S else 0
            self._failures[key] = Failures(count + 1, now)
        while len(self._failures) > ENTRIES_MAX:
            self._failures.popitem(last=False)

    def succeeded(self, user: str, address: str) -> None:
        """Reset the counter for this address. The per-user counter is kept."""
        self._failures.pop((user, address), None)

    def _left(self, user: str, address: str, now: float, free: int, longest_s: float) -> float:
        found = self._failures.get((user, address))
        if found is None or found.count <= free or not -longest_s < now - found.last_at < FAILURE_TTL_S:
            return 0.0
        pause_s = min(longest_s, 2.0 ** min(found.count - free - 1, 20))
        return max(0.0, found.last_at + pause_s - now)
