"""Reservations of the node's 51 migration ports. The caller supplies the time as `now`.

The target reserves ports while preparing and releases them on success or failure. Reservations expire unless renewed,
in case the source has died. The caller passes the ports already in use on the host as `taken`.
"""

import errno
import socket
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Self

from kvorum.errors import NotFound, QuotaExceeded
from kvorum.node import MIGRATION_PORTS

RESERVATION_S = 60.0


@dataclass(frozen=True, slots=True)
class PortReservation:
    owner: str
    ports: tuple[int, ...]
    # Uses the same clock as `now`.
    expires_at: float


@dataclass(frozen=True, slots=True)
class PortPool:
    """An immutable table of port reservations. `hold`, `renew` and `release` return an updated table."""

    holds: tuple[PortReservation, ...] = ()
    available: Sequence[int] = MIGRATION_PORTS

    def hold(
        self, owner: str, count: int, *, now: float, taken: Collection[int] = (), hold_s: float = RESERVATION_S
    ) -> tuple[Self, PortReservation]:
        """Reserve the lowest free ports, replacing the owner's previous reservation. Raises QuotaExceeded."""
        assert count > 0
        others = tuple(hold for hold in self.holds if hold.expires_at > now and hold.owner != owner)
        held = {port for hold in others for port in hold.ports}
        free = [port for port in self.available if port not in held and port not in taken]
        if len(free) < count:
            span = f"{self.available[0]}-{self.available[-1]}"
            raise QuotaExceeded(
                f"{len(free)} of {len(self.available)} migration ports are free, {count} are needed",
                remedy="wait for other migrations to this node to finish"
                if held
                else f"stop the programs that use TCP ports {span} on the target; 'ss -tanp' lists them",
            )
        made = PortReservation(owner, tuple(free[:count]), now + hold_s)
        return replace(self, holds=(*others, made)), made

    def renew(self, owner: str, *, now: float, hold_s: float = RESERVATION_S) -> Self:
        """Extend a reservation. Raises NotFound if it has expired, since the ports may have been reassigned."""
        if not any(hold.owner == owner and hold.expires_at > now for hold in self.holds):
            raise NotFound(
                f"migration {owner} has no port reservation on this node", remedy="start the migration again"
            )
        renewed = tuple(replace(hold, expires_at=now + hold_s) if hold.owner == owner else hold for hold in self.holds)
        return replace(self, holds=renewed)

    def release(self, owner: str) -> Self:
        """Release the owner's ports, if any."""
        return replace(self, holds=tuple(hold for hold in self.holds if hold.owner != owner))


def ports_in_use(ports: Iterable[int] = MIGRATION_PORTS) -> frozenset[int]:
    """Return the TCP ports that QEMU could not listen on. Reading /proc/net/tcp takes longer the more memory a host has."""
    return frozenset(port for port in ports for family in (socket.AF_INET, socket.AF_INET6) if _is_taken(family, port))


def _is_taken(family: socket.AddressFamily, port: int) -> bool:
    try:
        with socket.socket(family) as probe:
            # As QEMU does. Sockets in TIME_WAIT then do not count, and the probe obstructs nobody.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(("", port))
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False
