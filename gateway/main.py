"""kvorum-gateway: serves the Proxmox VE-compatible REST API over HTTPS on port 8006.

It can start before or after the other daemons. When started as root, it binds its port and drops all privileges before
accepting connections. SIGTERM shuts it down cleanly.
"""

import argparse
import asyncio
import ctypes
import logging
import os
import pwd
import resource
import signal
import socket
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from gateway import private_checkout, static_files, tls
from gateway.agent import AgentChannel
from gateway.routes import OPERATIONS, ROUTER
from gateway.server import Gateway
from kvorum import logs, systemd, tracing
from kvorum.node import FRONT_SOCKET, GATEWAY_PEM, GATEWAY_PORT, GATEWAY_USER

log = logging.getLogger(__name__)

HANDSHAKE_S = 10.0
SHUTDOWN_S = 5.0
BACKLOG = 512
FILES_MAX = 8192
_PR_SET_NO_NEW_PRIVS = 38


def main(arguments: Sequence[str] | None = None) -> int:
    options = _parser().parse_args(arguments)
    logs.set_up(options.log_level)
    os.umask(0o077)
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    enough = FILES_MAX if most == resource.RLIM_INFINITY else min(most, FILES_MAX)
    resource.setrlimit(resource.RLIMIT_NOFILE, (enough, most))
    try:
        listeners = [listen(address, options.port) for address in options.listen or [""]]
    except OSError as error:
        log.error("cannot listen on port %d: %s", options.port, error)
        return 1
    try:
        static_files.keep_readable()
        drop_privileges(options.user)
    except (KeyError, OSError) as error:
        log.error("cannot switch to user %s: %s (tools/system-setup creates this user)", options.user, error)
        return 1
    with tracing.exporting("kvorum-gateway"):
        asyncio.run(run(options, listeners))
    return 0


def listen(address: str, port: int) -> socket.socket:
    """Return a bound socket that is not yet listening, so clients are refused until a certificate is available.

    An empty address binds all interfaces. Raises OSError.
    """
    if address or not socket.has_dualstack_ipv6():
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
    else:
        family = socket.AF_INET6
    found = socket.socket(family, socket.SOCK_STREAM)
    found.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if family == socket.AF_INET6:
        found.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, int(bool(address)))
    found.bind((address, port))
    found.setblocking(False)
    return found


def drop_privileges(user: str) -> None:
    """Drop privileges permanently, also for child processes. Raises KeyError (unknown user) or OSError."""
    if os.geteuid() == 0:
        account = pwd.getpwnam(user)
        if account.pw_uid == 0:
            raise OSError("the gateway user must not be root")
        private_checkout.keep_importable()
        os.setgroups([account.pw_gid])
        os.setresgid(account.pw_gid, account.pw_gid, account.pw_gid)
        os.setresuid(account.pw_uid, account.pw_uid, account.pw_uid)
    ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)


async def run(options: argparse.Namespace, listeners: Sequence[socket.socket]) -> None:
    """Run the gateway until SIGTERM or SIGINT."""
    stopping = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stopping.set)
    link = AgentChannel(f"unix:{options.agent}")
    serving = asyncio.ensure_future(serve(Gateway(link, ROUTER, OPERATIONS), options.pem, listeners))
    systemd.notify_ready()
    ending = asyncio.ensure_future(stopping.wait())
    try:
        await asyncio.wait([serving, ending], return_when=asyncio.FIRST_COMPLETED)
        if serving.done():
            serving.result()
        log.info("shutting down")
    finally:
        for task in (serving, ending):
            task.cancel()
        with suppress(asyncio.CancelledError):
            await serving
        await link.close()


async def serve(gateway: Gateway, pem: Path, listeners: Sequence[socket.socket]) -> None:
    """Wait for a certificate, then serve HTTPS until cancelled."""
    context = tls.make_context()
    loaded = await tls.wait_for_certificate(context, pem)
    server = gateway.server()
    loop = asyncio.get_running_loop()
    serving = [
        await loop.create_server(
            server,
            sock=listener,
            ssl=context,
            ssl_handshake_timeout=HANDSHAKE_S,
            ssl_shutdown_timeout=SHUTDOWN_S,
            backlog=BACKLOG,
        )
        for listener in listeners
    ]
    log.info("listening on %s", ", ".join(str(listener.getsockname()[:2]) for listener in listeners))
    try:
        await tls.watch_certificate(context, pem, loaded)
    finally:
        for one in serving:
            one.close()
        gateway.events.end_all()
        server.pre_shutdown()
        await server.shutdown(SHUTDOWN_S)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="kvorum-gateway", description="Serve Kvorum's REST API over HTTPS.")
    parser.add_argument("--port", type=int, default=GATEWAY_PORT, help="TCP port (default: %(default)s)")
    parser.add_argument(
        "--listen", action="append", default=[], metavar="ADDRESS", help="listen only on this address (repeatable)"
    )
    parser.add_argument(
        "--user", default=GATEWAY_USER, help="user to switch to when started as root (default: %(default)s)"
    )
    parser.add_argument("--pem", type=Path, default=GATEWAY_PEM, help="key and certificate (default: %(default)s)")
    parser.add_argument("--agent", type=Path, default=FRONT_SOCKET, help="the agent's socket (default: %(default)s)")
    parser.add_argument("--log-level", choices=("debug", "info", "warning", "error"), default="info")
    return parser


if __name__ == "__main__":
    sys.exit(main())
