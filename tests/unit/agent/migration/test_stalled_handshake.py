"""The handshake guard, on real loopback connections."""

import asyncio
import socket

import pytest

from agent.migration import stalled_handshake


@pytest.mark.parametrize(("sent", "is_closed"), [(0, True), (3000, True), (30_000, False)])
async def test_only_a_connection_without_memory_is_closed(monkeypatch, sent, is_closed):
    monkeypatch.setattr(stalled_handshake, "_POLL_S", 0.1)
    monkeypatch.setattr(stalled_handshake, "_POLLS", 3)
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        client.sendall(bytes(sent))
        guard = stalled_handshake.HandshakeGuard("{}:{}".format(*server.getsockname()))
        await asyncio.wait_for(guard.run(), 20)
        assert guard.has_timed_out == is_closed
        assert bool(client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)) == is_closed
