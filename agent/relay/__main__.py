"""Relays a migration's sockets, or one replication stream, to or from another node.

forward, serve: relay each connection to the listening socket that is passed as stdin, until killed.
send, receive: relay stdin or stdout once, and fail unless the stream arrives whole. They report on stderr.
"""

import argparse
import contextlib
import os
import socket
import ssl
import sys
import threading
import time

from .copying import BUFFER_BYTES, Direction, FilteredDirection, copy
from .nbd_filter import DisconnectFilter, ZeroFilter
from .tls import Peer

# Limits the threads that unauthenticated clients can start. Multifd uses up to 17, and NBD one for each disk.
_MAX_CONNECTIONS = 128
_CONNECT_S = {"forward": 10.0, "send": 60.0, "receive": 60.0}
_REPORT_S = 5.0


def _wait_for_close(unix: socket.socket) -> None:
    unix.setblocking(True)
    with contextlib.suppress(OSError):
        while unix.recv(BUFFER_BYTES):
            pass


def _relay_connection(
    accepted: socket.socket,
    peer: Peer,
    options: argparse.Namespace,
    previous: threading.Event,
    connected: threading.Event,
) -> None:
    """Relay one accepted connection. QEMU is reached only after the peer has been authenticated.

    Connections are passed on in the order of their arrival, because QEMU takes the first as multifd's main channel.
    """
    with contextlib.ExitStack() as stack:
        stack.callback(connected.set)
        stack.callback(previous.wait)
        unix = tcp = stack.enter_context(accepted)
        if options.mode == "forward":
            previous.wait()
            tcp = stack.enter_context(_connect(options))
            connected.set()
        tls = stack.enter_context(peer.secure(tcp))
        if options.mode == "serve":
            previous.wait()
            unix = stack.enter_context(socket.socket(socket.AF_UNIX))
            unix.connect(options.socket)
            connected.set()
        if options.stays_connected:
            stack.callback(_wait_for_close, unix)
            stack.callback(tls.close)
        unix.setblocking(False)
        unix.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BUFFER_BYTES)
        written = options.written
        outgoing = Direction(unix, tls) if written is None else FilteredDirection(unix, tls, ZeroFilter(written))
        incoming = FilteredDirection(tls, unix, DisconnectFilter()) if options.stays_connected else Direction(tls, unix)
        copy([outgoing, incoming], lambda: peer.check_alive(tls))


def _relay_connections(peer: Peer, options: argparse.Namespace) -> None:
    listener = socket.socket(fileno=0)
    slots = threading.Semaphore(_MAX_CONNECTIONS)

    def relay(accepted: socket.socket, previous: threading.Event, connected: threading.Event) -> None:
        try:
            _relay_connection(accepted, peer, options, previous, connected)
        except OSError as error:
            os.write(sys.stdout.fileno(), f"{error}\n".encode())
        finally:
            slots.release()

    connected = threading.Event()
    connected.set()
    while slots.acquire():
        previous = connected
        connected = threading.Event()
        threading.Thread(target=relay, args=(listener.accept()[0], previous, connected), daemon=True).start()


def _report(what: str, number: int) -> None:
    os.write(sys.stderr.fileno(), f"@{what} {number}\n".encode())


class _StandardStreams:
    """Reads stdin at a limited rate and reports the bytes read, or writes stdout. Both block."""

    def __init__(self, bytes_per_s: int) -> None:
        self._bytes_per_s = bytes_per_s
        self._count = 0
        self._due_s = self._reported_s = time.monotonic()

    def fileno(self) -> int:
        return 0

    def send(self, data: memoryview) -> int:
        return os.write(1, data)

    def recv_into(self, buffer: memoryview) -> int:
        size = os.readv(0, [buffer])
        self._count += size
        now_s = time.monotonic()
        if self._bytes_per_s:
            # A stall earns no more than a second of credit.
            self._due_s = max(self._due_s, now_s - 1) + size / self._bytes_per_s
            time.sleep(max(0.0, self._due_s - now_s))
        if not size or now_s - self._reported_s >= _REPORT_S:
            self._reported_s = now_s
            _report("bytes", self._count)
        return size


def _connect(options: argparse.Namespace) -> socket.socket:
    return socket.create_connection((options.address, options.port[0]), _CONNECT_S[options.mode])


def _listen(address: str, ports: list[int]) -> socket.socket:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    for port in ports[:-1]:
        with contextlib.suppress(OSError):
            return socket.create_server((address, port), family=family)
    return socket.create_server((address, ports[-1]), family=family)


def _accept(peer: Peer, options: argparse.Namespace) -> ssl.SSLSocket:
    deadline_s = time.monotonic() + _CONNECT_S[options.mode]
    with _listen(options.address, options.port) as server:
        _report("port", server.getsockname()[1])
        while (left_s := deadline_s - time.monotonic()) > 0:
            server.settimeout(left_s)
            # Another client, such as a port scanner, must not end the transfer.
            with contextlib.suppress(OSError):
                return peer.secure(server.accept()[0])
    raise TimeoutError("the source node did not connect")


def _relay_stream(peer: Peer, options: argparse.Namespace) -> None:
    is_sender = options.mode == "send"
    local = _StandardStreams(options.bytes_per_s)
    with peer.secure(_connect(options)) if is_sender else _accept(peer, options) as tls:
        copy([Direction(local, tls) if is_sender else Direction(tls, local)], lambda: peer.check_alive(tls))
        # Each side confirms the end, so neither succeeds alone.
        tls.setblocking(True)
        tls.unwrap()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mode", choices=("forward", "serve", "send", "receive"))
    for name in ("--peer", "--ca", "--certificate", "--key"):
        parser.add_argument(name, required=True)
    parser.add_argument("--socket", help="serve: the socket that QEMU listens on")
    parser.add_argument("--address", help="the target's address")
    parser.add_argument("--port", type=int, action="append", help="receive takes the first that is free")
    parser.add_argument("--bytes-per-s", type=int, default=0)
    parser.add_argument("--skip-zeros", dest="written", action="store_const", const={}, help="see nbd_filter")
    parser.add_argument("--stay-connected", dest="stays_connected", action="store_true", help="let QEMU close first")
    options = parser.parse_args()
    is_stream = options.mode in ("send", "receive")
    files = (options.ca, options.certificate, options.key)
    try:
        peer = Peer(options.peer, files, is_server=options.mode in ("serve", "receive"), is_stream=is_stream)
        (_relay_stream if is_stream else _relay_connections)(peer, options)
    except OSError as error:
        sys.exit(f"cannot {options.mode} the stream at {options.socket or options.address}: {error}")


if __name__ == "__main__":
    main()
