"""Closes QEMU's stalled connections to a migration target, for which QEMU has no timeout.

A stalled TLS handshake freezes the VM and blocks every abort. With several channels, a stalled copy blocks aborts too.
"""

import asyncio
import logging
import re

from agent.host.commands import run
from kvorum.errors import KvorumError

log = logging.getLogger(__name__)

_POLLS = 8
_POLL_S = 2.0
LIMIT_S = _POLLS * _POLL_S
# More than any handshake, and less than the receive window of a target that stops reading after it.
_HANDSHAKE_BYTES = 16 * 1024
_LIST_SOCKETS = ("ss", "--tcp", "--numeric", "--no-header", "state", "established", "state", "close-wait")


def is_stalled(before: str, now: str) -> bool:
    """Return whether two outputs of `ss --info` show no progress, in the handshake or with unacknowledged data.

    A target that only stops reading has acknowledged all that was sent.
    """
    counts = _acknowledged(now)
    if not counts or counts != _acknowledged(before):
        return False
    return max(counts) <= _HANDSHAKE_BYTES or "unacked:" in now


def _acknowledged(sockets: str) -> list[int]:
    return sorted(int(count) for count in re.findall(r"\bbytes_acked:(\d+)", sockets))


class ConnectionGuard:
    def __init__(self, endpoint: str) -> None:
        self._command = [*_LIST_SOCKETS, "dst", endpoint]
        self._is_aborted = False
        self.has_timed_out = False

    def note_abort(self) -> None:
        self._is_aborted = True

    async def run(self) -> None:
        """Close the connections once they have stalled, or outlasted an abort, for LIMIT_S."""
        polls = 0
        before = ""
        try:
            while polls < _POLLS:
                await asyncio.sleep(_POLL_S)
                now = (await run([*self._command, "--info"], timeout_s=LIMIT_S)).text
                polls = polls + 1 if (now.strip() and self._is_aborted) or is_stalled(before, now) else 0
                before = now
            self.has_timed_out = True
            await run([*self._command, "--kill"], timeout_s=LIMIT_S)
        except KvorumError as error:
            log.warning("cannot watch the connections of a migration: %s", error)
