"""Tests whether a full-size packet gets from one address to a TCP port at another.

The other host's kernel acknowledges the packet, so the result does not depend on the program that listens there, on its
release or on its load.
"""

import asyncio
import fcntl
import socket
import termios
from enum import StrEnum

TIMEOUT_S = 3.0
_POLL_S = 0.02


class Failure(StrEnum):
    no_answer = "no answer"
    refused = "connection refused"
    large_packets = "full-size packets are lost"


async def probe(source: str, address: str, port: int, *, timeout_s: float = TIMEOUT_S) -> Failure | None:
    """Return why the packet did not arrive, or None if it did."""
    # A listener that has read the packet may reset the connection before its kernel has acknowledged everything.
    # One that exits also resets it, but only once.
    for _ in range(2):
        try:
            return None if await _send(source, address, port, timeout_s) else Failure.large_packets
        except ConnectionRefusedError:
            return Failure.refused
        except (ConnectionResetError, BrokenPipeError):
            continue
        except OSError:
            return Failure.no_answer
    return None


async def _send(source: str, address: str, port: int, timeout_s: float) -> bool:
    """Send a full-size packet, and return whether it was acknowledged in time. Raises OSError."""
    loop = asyncio.get_running_loop()
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as sock:
        sock.setblocking(False)
        sock.bind((source, 0))
        await asyncio.wait_for(loop.sock_connect(sock, (address, port)), timeout_s)
        # Exactly one segment, because virtual switches pass a batch of them whatever their MTU is.
        await loop.sock_sendall(sock, bytes(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG)))
        deadline = loop.time() + timeout_s
        while not sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            if not any(fcntl.ioctl(sock, termios.TIOCOUTQ, bytes(4))):
                return True
            if loop.time() > deadline:
                return False
            await asyncio.sleep(_POLL_S)
    raise ConnectionResetError
