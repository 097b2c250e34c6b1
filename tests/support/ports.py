"""Ports for servers that a test starts later, or that must stay closed.

Binding port 0 and closing the socket is not enough: the kernel may hand out the same port again.
"""

import contextlib
import fcntl
import os
import socket
import tempfile
from pathlib import Path

# Below the range from which the kernel picks ports.
_CANDIDATES = iter(range(12000, 32768))
# A lock on byte N claims port N until this process exits.
_CLAIMS = os.open(
    Path(tempfile.gettempdir(), f"kvorum-ports-{os.getuid()}"), os.O_CREAT | os.O_RDWR | os.O_NOFOLLOW, 0o600
)


def free_port():
    """Return an unused loopback port that no other call returns, in any running test process."""
    for port in _CANDIDATES:
        with contextlib.suppress(OSError), socket.socket() as probe:
            fcntl.lockf(_CLAIMS, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
            probe.bind(("127.0.0.1", port))
            return port
    raise RuntimeError("the tests have used up their ports")
