"""The connection guard, on real loopback connections."""

import asyncio
import contextlib
import socket

import pytest

from agent.migration import stalled_connections

MORE_THAN_THE_WINDOW = 2**24


@pytest.mark.parametrize(
    ("sent", "is_aborted", "is_closed"),
    [
        (0, False, True),
        (3000, False, True),
        (30_000, False, False),
        (MORE_THAN_THE_WINDOW, False, False),
        (MORE_THAN_THE_WINDOW, True, True),
    ],
)
async def test_a_target_that_does_not_read(monkeypatch, sent, is_aborted, is_closed):
    monkeypatch.setattr(stalled_connections, "_POLL_S", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        client.send(bytes(sent), socket.MSG_DONTWAIT)
        guard = stalled_connections.ConnectionGuard("{}:{}".format(*server.getsockname()))
        if is_aborted:
            guard.note_abort()
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(guard.run(), 20 if is_closed else 2)
        assert guard.has_timed_out == is_closed
        assert bool(client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)) == is_closed


@pytest.mark.parametrize(
    ("now", "is_stalled"),
    [("", False), ("bytes_acked:50000 unacked:4", True), ("bytes_acked:50001 unacked:4", False)],
)
def test_a_slow_copy_is_not_stalled(now, is_stalled):
    assert stalled_connections.is_stalled("bytes_acked:50000 unacked:4", now) == is_stalled


def test_a_slow_handshake_is_not_stalled():
    assert not stalled_connections.is_stalled("bytes_acked:400", "bytes_acked:2000")
