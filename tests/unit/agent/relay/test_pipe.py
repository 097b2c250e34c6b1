"""A stream travels only between the two named nodes, and a broken one never looks complete."""

import asyncio
import os
import socket
import ssl

import pytest

from agent.host.pipeline import Stage, run_pipeline
from agent.replication.protocol import tls_stage
from kvorum.errors import CommandFailed

from ..migration.test_streams import SOURCE, TARGET, nodes  # noqa: TID252

OTHER = "33333333-3333-4333-8333-333333333333"


async def listen(pki, output):
    port = asyncio.get_running_loop().create_future()
    stage = tls_stage("receive", pki, SOURCE, "127.0.0.1", ports=[0], on_report=port.set_result)
    return asyncio.create_task(run_pipeline([stage, output])), await port


async def send(pki, port, first, *, peer=TARGET, reports=None):
    on_report = ([] if reports is None else reports).append
    await run_pipeline([first, tls_stage("send", pki, peer, "127.0.0.1", ports=[port], on_report=on_report)])


async def test_only_the_named_nodes_exchange_data(tmp_path):
    source, target, other = nodes(tmp_path, SOURCE, TARGET, OTHER)
    (tmp_path / "in").write_bytes(data := os.urandom(3 << 20))
    receiving, port = await listen(target, tmp_path / "out")
    with pytest.raises(CommandFailed):
        await send(other, port, Stage(["echo", "not from the source"]))
    await send(source, port, tmp_path / "in", reports=(reports := []))
    await receiving
    assert (tmp_path / "out").read_bytes() == data and reports[-1] == len(data)

    receiving, port = await listen(other, tmp_path / "out")
    with pytest.raises(CommandFailed, match="the peer is not node"):
        await send(source, port, tmp_path / "in")
    receiving.cancel()
    await asyncio.gather(receiving, return_exceptions=True)
    assert not (tmp_path / "out").read_bytes()


async def test_a_failed_sender_fails_the_receiver(tmp_path):
    source, target = nodes(tmp_path, SOURCE, TARGET)
    receiving, port = await listen(target, tmp_path / "out")
    with pytest.raises(CommandFailed, match="status 3"):
        await send(source, port, Stage(["sh", "-c", "head -c 8M /dev/zero; exit 3"]))
    with pytest.raises(CommandFailed, match="cannot receive the stream"):
        await receiving


@pytest.mark.parametrize("released", ["send", "receive"])
async def test_a_released_node_is_understood(tmp_path, released):
    source, target = nodes(tmp_path, SOURCE, TARGET)
    (tmp_path / "in").write_bytes(data := os.urandom(3 << 20))
    # A release writes the data, and then each side sends TLS's close_notify.
    pki = source if released == "send" else target
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT if released == "send" else ssl.PROTOCOL_TLS_SERVER)
    context.check_hostname = False
    context.load_verify_locations(pki.ca)
    context.load_cert_chain(pki.certificate, pki.key)
    context.options &= ~ssl.OP_IGNORE_UNEXPECTED_EOF

    def plain_send(port):
        with context.wrap_socket(socket.create_connection(("127.0.0.1", port))) as tls:
            tls.sendall(data)
            tls.unwrap().close()

    def plain_receive(server):
        with context.wrap_socket(server.accept()[0], server_side=True, suppress_ragged_eofs=False) as tls:
            (tmp_path / "out").write_bytes(b"".join(iter(lambda: tls.recv(1 << 20), b"")))
            tls.unwrap().close()

    if released == "send":
        receiving, port = await listen(target, tmp_path / "out")
        await asyncio.gather(asyncio.to_thread(plain_send, port), receiving)
    else:
        context.num_tickets = 0
        with socket.create_server(("127.0.0.1", 0)) as server:
            sending = send(source, server.getsockname()[1], tmp_path / "in")
            await asyncio.gather(asyncio.to_thread(plain_receive, server), sending)
    assert (tmp_path / "out").read_bytes() == data
