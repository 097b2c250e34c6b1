"""TLS relays between agents for migrations with local disks, using two migration ports.

QEMU could serve NBD directly, but NBD negotiates in plaintext before TLS, which would expose its parser to
unauthenticated clients. Instead, memory and disks each use a Unix socket with the same path on both nodes (libvirt
cannot combine QEMU's TLS with a Unix socket). Child processes of the agents (`agent.relay`) relay them over TLS 1.3
and verify each other's node UUID. Memory-only migrations need no relay because QEMU's stream starts with the TLS
handshake.
"""

import asyncio
import contextlib
import logging
import math
import socket
from collections.abc import AsyncIterator
from enum import StrEnum
from pathlib import Path
from typing import BinaryIO, cast

from agent.host import qemu_user
from agent.host.commands import run_long
from agent.migration import tunnel
from agent.relay.command import relay_command
from kvorum.errors import KvorumError
from kvorum.ids import NodeUid
from kvorum.node import RUN, Pki

log = logging.getLogger(__name__)

# The AppArmor rules in `libvirt_conf` name these sockets.
DIRECTORY = RUN / "migrate"


class RelayKind(StrEnum):
    memory = "memory"
    disks = "disks"


def socket_path(migration_id: str, kind: RelayKind) -> Path:
    """Return the relay's socket path, which is the same on both nodes."""
    return DIRECTORY / f"{migration_id}.{kind}"


def remove_sockets(migration_id: str) -> None:
    """Remove the relay and tunnel sockets that a killed agent left behind."""
    for path in (tunnel.socket_path(migration_id), *(socket_path(migration_id, kind) for kind in RelayKind)):
        path.unlink(missing_ok=True)


def uri(path: Path) -> str:
    """Format a socket path for VIR_MIGRATE_PARAM_URI or VIR_MIGRATE_PARAM_DISKS_URI."""
    return f"unix://{path}"


@contextlib.asynccontextmanager
async def serve(path: Path, *, address: str, port: int, source: NodeUid, pki: Pki) -> AsyncIterator[None]:
    """Relay TLS connections from node `source` to the target QEMU's socket at `path` while the context is open."""
    arguments = [f"--socket={path}", *(["--stay-connected"] if path.suffix == f".{RelayKind.disks}" else [])]
    await asyncio.to_thread(_prepare, path)
    with socket.create_server(
        (address, port), family=socket.AF_INET6 if ":" in address else socket.AF_INET
    ) as listener:
        async with _running(listener, path, [*relay_command("serve", pki, source), *arguments]):
            yield


@contextlib.asynccontextmanager
async def forward(
    path: Path, *, address: str, port: int, target: NodeUid, pki: Pki, skips_zeros: bool = False
) -> AsyncIterator[None]:
    """Relay the source QEMU's connections to `path` to the target over TLS while the context is open.

    `skips_zeros` is for NBD connections to volumes that read as zeros.
    """
    arguments = [f"--address={address}", f"--port={port}", *(["--skip-zeros"] if skips_zeros else [])]
    await asyncio.to_thread(_prepare, path)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        qemu_user.share(path, 0o660)
        listener.listen()
        async with _running(listener, path, [*relay_command("forward", pki, target), *arguments]):
            yield


@contextlib.asynccontextmanager
async def _running(listener: socket.socket, path: Path, argv: list[str]) -> AsyncIterator[None]:
    """Run a relay process, and remove `path` afterwards. Connections wait in the backlog until it has started."""

    def report(output: bytes) -> None:
        log.warning("relay %s: %s", path.name, output.decode(errors="replace").strip())

    async def run() -> None:
        try:
            await run_long(argv, stall_s=math.inf, stdin=cast(BinaryIO, listener), on_output=report)
        except KvorumError as error:
            log.error("relay %s: %s", path.name, error)
            # Otherwise QEMU would wait for its connection to be accepted.
            listener.close()

    task = asyncio.ensure_future(run())
    try:
        yield
    finally:
        task.cancel()
        await asyncio.wait([task])
        await asyncio.to_thread(path.unlink, missing_ok=True)


def _prepare(path: Path) -> None:
    qemu_user.make_socket_directory(path.parent)
    path.unlink(missing_ok=True)
