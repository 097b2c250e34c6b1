"""Tunnel and relays on real sockets: data transfer, shutdown and peer authentication."""

import asyncio
import contextlib
import datetime
import secrets
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import grpc
import pytest

from agent.migration import relays, tunnel
from agent.migration.client import LibvirtMover
from agent.migration.source import PreparedTarget
from agent.migration.streams import ByteStream, SocketStream
from agent.pki import certificates, key_files
from agent.relay.tls import check_peer
from kvorum.errors import Unreachable
from kvorum.ids import NodeUid
from kvorum.node import Pki

from support.ports import free_port

SOURCE, TARGET = NodeUid("00000000-0000-4000-8000-000000000001"), NodeUid("00000000-0000-4000-8000-000000000002")


@asynccontextmanager
async def echo(path: Path) -> AsyncIterator[list[bytearray]]:
    """Run an echo server in place of libvirtd or QEMU. Yield the data of each connection."""
    seen: list[bytearray] = []

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        seen.append(received := bytearray())
        while data := await reader.read(65536):
            received += data
            writer.write(data)
            await writer.drain()
        writer.close()

    server = await asyncio.start_unix_server(answer, path)
    try:
        yield seen
    finally:
        server.close()


async def send_and_receive(path: Path, data: bytes) -> bytes:
    reader, writer = await asyncio.open_unix_connection(path)
    try:
        writer.write(data)
        return await asyncio.wait_for(reader.readexactly(len(data)), 20)
    finally:
        writer.close()


async def is_cut(path: Path) -> bool:
    """True if the peer closes without data."""
    reader, writer = await asyncio.open_unix_connection(path)
    writer.write(b"hello")
    try:
        return await asyncio.wait_for(reader.read(1), 20) == b""
    except ConnectionError:
        return True
    finally:
        writer.close()


def nodes(directory: Path, *uids: NodeUid) -> list[Pki]:
    """Return PKIs that share one CA."""
    now = datetime.datetime.now(datetime.UTC)
    authority = certificates.make_authority("test", now=now)
    made = []
    for number, uid in enumerate(uids):
        key = certificates.new_key()
        request = certificates.make_request(key, f"n{number}")
        signed = certificates.sign_node(request, authority, uid=uid, name=f"n{number}", address="127.0.0.1", now=now)
        pki = Pki(directory / secrets.token_hex(4))
        key_files.install(pki, ca=authority.certificate, certificate=signed, key=certificates.key_to_pem(key))
        made.append(pki)
    return made


async def test_the_tunnel_carries_bytes_both_ways_and_leaves_no_socket(tmp_path: Path) -> None:
    async def connect() -> ByteStream:
        # Run the target agent's side over a socket pair.
        far, near = await pair()
        tasks.append(asyncio.create_task(tunnel.to_libvirt(far, socket=tmp_path / "libvirt")))
        return near

    tasks: list[asyncio.Task[None]] = []
    path = tmp_path / "migrate" / "m.sock"
    data = secrets.token_bytes(3_000_000)
    async with echo(tmp_path / "libvirt") as seen, tunnel.listen(path, connect):
        assert path.stat().st_mode & 0o777 == 0o600 and path.parent.stat().st_mode & 0o777 == 0o700
        assert await asyncio.gather(*(send_and_receive(path, data) for _ in range(3))) == [data] * 3
        await asyncio.wait_for(asyncio.gather(*tasks), 20)
        assert len(seen) == 3
    assert not path.exists()


@pytest.mark.parametrize("error", [Unreachable, RuntimeError])
async def test_unreachable_target_closes_connection(tmp_path: Path, error) -> None:
    async def connect() -> ByteStream:
        raise error("gone")

    async with tunnel.listen(tmp_path / "m.sock", connect):
        assert await is_cut(tmp_path / "m.sock")


async def test_tunnel_closes_when_the_target_agent_is_down(tmp_path: Path, monkeypatch) -> None:
    async def uid_of(node):
        return TARGET

    async def events():
        await asyncio.Event().wait()
        yield

    monkeypatch.setattr(tunnel, "DIRECTORY", tmp_path / "tunnel")
    async with grpc.aio.insecure_channel(f"unix:{tmp_path}/no-agent") as channel:
        mover = LibvirtMover(None, lambda node: channel, uid_of, None, events, bitmaps=None)
        async with mover.connected("n2", PreparedTarget("m")):
            assert await is_cut(tunnel.socket_path("m"))


async def test_missing_libvirtd_is_reported_and_closes(tmp_path: Path) -> None:
    far, near = await pair()
    with pytest.raises(Unreachable, match="libvirt is not responding"):
        await tunnel.to_libvirt(far, socket=tmp_path / "nothing")
    assert await near.read() == b""


async def test_exit_closes_open_connections(tmp_path: Path) -> None:
    async def connect() -> ByteStream:
        near, far = await pair()
        kept.append(far)
        return near

    kept: list[ByteStream] = []
    async with tunnel.listen(tmp_path / "m.sock", connect):
        reader, writer = await asyncio.open_unix_connection(tmp_path / "m.sock")
        writer.write(b"hello")
        while not kept:
            await asyncio.sleep(0)
        assert await kept[0].read() == b"hello"
    assert await asyncio.wait_for(reader.read(), 20) == b""
    assert await asyncio.wait_for(kept[0].read(), 20) == b""
    writer.close()


async def test_stale_socket_is_replaced(tmp_path: Path) -> None:
    async def connect() -> ByteStream:
        return (await pair())[0]

    (tmp_path / "m.sock").touch()
    async with tunnel.listen(tmp_path / "m.sock", connect):
        assert (tmp_path / "m.sock").is_socket()


async def test_relay_carries_data_between_expected_nodes(tmp_path: Path) -> None:
    source, target = nodes(tmp_path, SOURCE, TARGET)
    data = secrets.token_bytes(3_000_000)
    async with relayed(tmp_path, source, target) as (near, seen):
        assert await asyncio.gather(*(send_and_receive(near, data) for _ in range(2))) == [data] * 2
        assert len(seen) == 2


async def test_relay_keeps_the_order_of_connections(tmp_path: Path) -> None:
    """QEMU takes the first connection as multifd's main channel."""
    source, target = nodes(tmp_path, SOURCE, TARGET)
    async with relayed(tmp_path, source, target) as (near, seen):
        connections = [await asyncio.open_unix_connection(near) for _ in range(17)]
        for number, (reader, writer) in enumerate(connections):
            writer.write(bytes([number]))
            await asyncio.wait_for(reader.readexactly(1), 20)
            writer.close()
        assert b"".join(seen) == bytes(range(17))


async def test_relay_works_while_the_event_loop_is_blocked(tmp_path: Path) -> None:
    source, target = nodes(tmp_path, SOURCE, TARGET)
    port, near, far, data = free_port(), tmp_path / "near", tmp_path / "far", secrets.token_bytes(50_000)
    async with (
        relays.serve(far, address="127.0.0.1", port=port, source=SOURCE, pki=target),
        relays.forward(near, address="127.0.0.1", port=port, target=TARGET, pki=source),
    ):
        with socket.socket(socket.AF_UNIX) as qemu, socket.socket(socket.AF_UNIX) as sender:
            qemu.bind(str(far))
            qemu.listen()
            qemu.setblocking(False)
            sender.connect(str(near))
            receiver, _ = await asyncio.wait_for(asyncio.get_running_loop().sock_accept(qemu), 20)
            receiver.settimeout(20)
            sender.sendall(data)
            sender.close()
            with receiver, receiver.makefile("rb") as stream:
                assert stream.read() == data
    assert not near.exists() and not far.exists()
    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection("127.0.0.1", port)


async def test_relay_rejects_unexpected_node_on_either_side(tmp_path: Path) -> None:
    stranger = NodeUid("00000000-0000-4000-8000-000000000009")
    source, target = nodes(tmp_path, stranger, TARGET)
    async with relayed(tmp_path, source, target) as (near, seen):
        assert await is_cut(near)
        assert seen == []
    source, target = nodes(tmp_path, SOURCE, stranger)
    async with relayed(tmp_path, source, target) as (near, seen):
        assert await is_cut(near)
        # The wrong target trusts the source and may connect to its own QEMU, but gets no data.
        assert not any(seen)


async def test_relay_rejects_node_of_another_cluster(tmp_path: Path) -> None:
    (source,), (target,) = nodes(tmp_path, SOURCE), nodes(tmp_path, TARGET)
    async with relayed(tmp_path, source, target) as (near, seen):
        assert await is_cut(near)
        assert seen == []


async def test_relay_requires_mutual_tls(tmp_path: Path) -> None:
    """Plaintext, old TLS versions and clients without a certificate never reach the disks."""
    (target,) = nodes(tmp_path, TARGET)
    port = free_port()
    async with (
        echo(tmp_path / "qemu") as seen,
        relays.serve(tmp_path / "disks", address="127.0.0.1", port=port, source=SOURCE, pki=target),
    ):
        (tmp_path / "qemu").rename(tmp_path / "disks")
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"NBDMAGIC" * 100)
        with contextlib.suppress(ConnectionResetError):
            assert b"NBD" not in await asyncio.wait_for(reader.read(), 20)
        writer.close()
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            context.maximum_version = version
            with pytest.raises((ssl.SSLError, ConnectionError, asyncio.IncompleteReadError)):
                reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
                writer.write(b"x")
                await asyncio.wait_for(reader.readexactly(1), 20)
        assert seen == []


def test_node_is_identified_only_by_uri_san() -> None:
    check_peer({"subjectAltName": (("DNS", "n1"), ("URI", f"kvorum://node/{SOURCE}"))}, SOURCE)
    for bad in ({"subjectAltName": (("DNS", SOURCE), ("URI", f"kvorum://user/{SOURCE}"))}, {}, None):
        with pytest.raises(PermissionError):
            check_peer(bad, SOURCE)


@asynccontextmanager
async def relayed(directory: Path, source: Pki, target: Pki) -> AsyncIterator[tuple[Path, list[bytearray]]]:
    port, near, far = free_port(), directory / f"near{secrets.token_hex(2)}", directory / f"far{secrets.token_hex(2)}"
    async with (
        relays.serve(far, address="127.0.0.1", port=port, source=SOURCE, pki=target),
        echo(far) as seen,
        relays.forward(near, address="127.0.0.1", port=port, target=TARGET, pki=source),
    ):
        yield near, seen


async def pair() -> tuple[SocketStream, SocketStream]:
    left, right = socket.socketpair()
    return (
        SocketStream(*await asyncio.open_unix_connection(sock=left)),
        SocketStream(*await asyncio.open_unix_connection(sock=right)),
    )
