"""Closes QEMU's connections to a migration target that does not complete the TLS handshake.

QEMU waits for the handshake in its main thread, without a timeout. That freezes the VM and blocks every abort.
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


def has_sent_memory(sockets: str) -> bool:
    """Return whether a connection in the output of `ss --info` is past its handshake."""
    return any(int(count) > _HANDSHAKE_BYTES for count in re.findall(r"\bbytes_acked:(\d+)", sockets))


class HandshakeGuard:
    def __init__(self, endpoint: str) -> None:
        self._command = ["ss", "--tcp", "--numeric", "--no-header", "state", "established", "dst", endpoint]
        self.has_timed_out = False

    async def run(self) -> None:
        """Watch the connections until they carry memory, and close them if that takes longer than LIMIT_S."""
        polls = 0
        try:
            while polls < _POLLS:
                await asyncio.sleep(_POLL_S)
                sockets = (await run([*self._command, "--info"], timeout_s=LIMIT_S)).text
                if has_sent_memory(sockets):
                    return
                polls = polls + 1 if sockets.strip() else 0
            self.has_timed_out = True
            await run([*self._command, "--kill"], timeout_s=LIMIT_S)
        except KvorumError as error:
            log.warning("cannot watch the TLS handshake of a migration: %s", error)
