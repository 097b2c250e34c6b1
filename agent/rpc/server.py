"""The agent's gRPC servers: on local sockets for the life of the process, and two with TLS while in a cluster.

gRPC cannot add a port to a running server, so the TLS servers are separate, and start and stop as the node joins and
leaves. All servers share the service objects that `agent.services` registers.
"""

import fcntl
import logging
import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import IO, Any

import grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_health.v1._async import HealthServicer
from grpc_reflection.v1alpha import reflection_pb2_grpc
from grpc_reflection.v1alpha._async import ReflectionServicer

from agent.access.authn.login import Authenticator
from agent.membership.peers import KEEPALIVE_S, KEEPALIVE_TIMEOUT_S
from kvorum.errors import KvorumError, Refused, Unreachable
from kvorum.rpc import RESPONSE_MAX_BYTES

from .interceptor import AuthInterceptor, Identify
from .tls_credentials import Roots, server_credentials

log = logging.getLogger(__name__)

MESSAGE_MAX_BYTES = 4 * 1024 * 1024
HANDSHAKE_S = 10
STOP_GRACE_S = 1.0

OPTIONS: list[tuple[str, int]] = [
    # A second agent must fail to start, not share the port.
    ("grpc.so_reuseport", 0),
    ("grpc.max_receive_message_length", MESSAGE_MAX_BYTES),
    ("grpc.max_send_message_length", RESPONSE_MAX_BYTES),
    ("grpc.keepalive_time_ms", KEEPALIVE_S * 1000),
    ("grpc.keepalive_timeout_ms", KEEPALIVE_TIMEOUT_S * 1000),
    # Accept pings at the rate that Kvorum clients send them.
    ("grpc.http2.min_ping_interval_without_data_ms", KEEPALIVE_S * 500),
    ("grpc.keepalive_permit_without_calls", 1),
]


TLS_OPTIONS = [*OPTIONS, ("grpc.server_handshake_timeout_ms", HANDSHAKE_S * 1000)]
# Anyone can open these connections, so limit what an unauthenticated client can send.
ANONYMOUS_OPTIONS = [
    *(option for option in TLS_OPTIONS if option[0] != "grpc.max_receive_message_length"),
    ("grpc.max_receive_message_length", MESSAGE_MAX_BYTES // 2),
    ("grpc.max_concurrent_streams", 32),
    # Clients reconnect automatically.
    ("grpc.max_connection_idle_ms", 300_000),
]


class Services:
    """Collects service registrations in place of a server, so that several servers can share them."""

    def __init__(self) -> None:
        self._generic: list[Any] = []
        self.names: list[str] = []
        # The authenticator shared by all servers.
        self.access: Authenticator | None = None
        self.health = HealthServicer()

    def add_generic_rpc_handlers(self, handlers: Sequence[Any]) -> None:
        self._generic.extend(handlers)
        self.names += [handler.service_name() for handler in handlers]

    def add_registered_method_handlers(self, service_name: str, handlers: Mapping[str, Any]) -> None:
        """Ignore registered handlers, since the generic handlers serve the same methods.

        gRPC's asyncio server waits on each registered method separately and restarts all the waits on every call. With
        185 methods, that is a fifth of the cost of a call.
        """

    def add_standard(self) -> None:
        """Add the health and reflection services. Call this after registering all others."""
        health_pb2_grpc.add_HealthServicer_to_server(self.health, self)
        names = [*self.names, "grpc.reflection.v1alpha.ServerReflection"]
        reflection_pb2_grpc.add_ServerReflectionServicer_to_server(ReflectionServicer(names), self)

    async def set_serving(self) -> None:
        for name in ("", *self.names):
            await self.health.set(name, health_pb2.HealthCheckResponse.SERVING)

    def serve_on(self, server: grpc.aio.Server) -> None:
        server.add_generic_rpc_handlers(tuple(self._generic))


class Listener:
    """One running server."""

    def __init__(self, server: grpc.aio.Server, where: str, lock: IO[str] | None = None) -> None:
        self._server = server
        self._where = where
        self._lock = lock

    async def close(self, grace_s: float = STOP_GRACE_S) -> None:
        """Reject new calls immediately, and give in-flight calls `grace_s` seconds to finish."""
        await self._server.stop(grace_s)
        if self._lock is not None:
            self._lock.close()
        log.info("no longer listening on %s", self._where)


async def listen_locally(
    socket: Path,
    services: Services,
    *,
    identify: Identify,
    explain: Callable[[KvorumError], KvorumError],
    group: int | None = None,
) -> Listener:
    """Serve on a Unix socket that is restricted to root and, if given, `group`.

    Raises Refused if another agent holds the socket, or Unreachable on other failures.
    """
    socket.parent.mkdir(parents=True, exist_ok=True)
    lock = _lock_out_others(socket)
    server = grpc.aio.server(interceptors=[AuthInterceptor(identify, explain, services.access)], options=OPTIONS)
    services.serve_on(server)
    # gRPC has no socket mode option, and a later chmod would leave the socket briefly open to others.
    before = os.umask(0o177)
    try:
        server.add_insecure_port(f"unix:{socket}")
    except RuntimeError as error:
        raise Unreachable(f"cannot listen on {socket}: {error}") from error
    finally:
        os.umask(before)
    if group is not None:
        os.chown(socket, 0, group)
        os.chmod(socket, 0o660)  # noqa: PTH101 - does not block, like chown above
    await server.start()
    log.info("listening on %s", socket)
    return Listener(server, str(socket), lock)


def _lock_out_others(socket: Path) -> IO[str]:
    """Take the socket's lock file, since gRPC would replace a running agent's socket. Process exit releases the lock."""
    lock = socket.with_suffix(".lock").open("w")
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        lock.close()
        raise Refused(f"another agent serves {socket}", remedy="stop that one first") from error
    return lock


async def listen_with_tls(
    socket: Path,
    services: Services,
    *,
    certificate: bytes,
    key: bytes,
    roots: Roots | None,
    identify: Identify,
    explain: Callable[[KvorumError], KvorumError],
) -> Listener:
    """Serve TLS on a Unix socket behind the SNI proxy (`agent.rpc.sni_proxy`).

    Client certificates must chain to `roots`, which is called for each handshake. Without `roots`, no client
    certificate is required. Raises Unreachable.
    """
    options = TLS_OPTIONS if roots is not None else ANONYMOUS_OPTIONS
    server = grpc.aio.server(interceptors=[AuthInterceptor(identify, explain, services.access)], options=options)
    services.serve_on(server)
    credentials = server_credentials(certificate, key, roots)
    socket.parent.mkdir(parents=True, exist_ok=True)
    before = os.umask(0o177)
    try:
        server.add_secure_port(f"unix:{socket}", credentials)
    except RuntimeError as error:
        await server.stop(None)
        raise Unreachable(f"cannot listen on {socket}: {error}") from error
    finally:
        os.umask(before)
    await server.start()
    return Listener(server, str(socket))
