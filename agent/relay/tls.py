"""Mutual TLS with one named node."""

import socket
import ssl
import struct
from typing import Any

_HANDSHAKE_S = 10.0
# From struct tcp_info: tcpi_retransmits, tcpi_probes, tcpi_last_data_sent and tcpi_last_ack_recv (milliseconds ago).
_TCP_INFO = struct.Struct("=2xBB40xI8xI")


def check_peer(certificate: Any, uid: str) -> None:
    """Raise PermissionError unless the certificate (from `getpeercert`) identifies node `uid`."""
    names = certificate.get("subjectAltName", ()) if isinstance(certificate, dict) else ()
    if ("URI", f"kvorum://node/{uid}") not in names:
        raise PermissionError(f"the peer is not node {uid}; check which node is using that address")


class Peer:
    """The node at the other end of a relay's connections."""

    def __init__(self, uid: str, files: tuple[str, str, str], *, is_server: bool, is_stream: bool) -> None:
        """`files` are the CA, the certificate and its key. A replication stream must end with TLS's own marker."""
        ca, certificate, key = files
        self._uid = uid
        self._is_server = is_server
        self._is_stream = is_stream
        # The time to detect a vanished peer (power or link failure). A migration's guest may be paused meanwhile.
        self._dead_after_s = 20 if is_stream else 8
        self._context = context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        # Nodes are identified by the UUID in their certificate.
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED
        if is_stream:
            # Some Python versions set this, and a truncated stream would then look complete.
            context.options &= ~ssl.OP_IGNORE_UNEXPECTED_EOF
        context.load_verify_locations(ca)
        context.load_cert_chain(certificate, key)
        if is_server:
            # A client that closes with unread tickets resets the connection, which can discard the end of the stream.
            context.num_tickets = 0

    def secure(self, tcp: socket.socket) -> ssl.SSLSocket:
        """Complete the handshake and check the peer's identity."""
        tcp.settimeout(_HANDSHAKE_S)
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, self._dead_after_s // 2)
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, self._dead_after_s // 2)
        tls = self._context.wrap_socket(tcp, server_side=self._is_server, suppress_ragged_eofs=not self._is_stream)
        try:
            check_peer(tls.getpeercert(), self._uid)
        except PermissionError:
            tls.close()
            raise
        tls.setblocking(False)
        return tls

    def check_alive(self, tcp: socket.socket) -> None:
        """Raise TimeoutError if the peer's host has stopped acknowledging packets.

        TCP alone retransmits for about 15 minutes. TCP_USER_TIMEOUT is not used because it also closes the connection
        to a live peer whose disk has stalled.
        """
        info = tcp.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
        retransmits, probes, sent_ms, acknowledged_ms = _TCP_INFO.unpack(info)
        is_unanswered = probes > 1 or (retransmits and 500 < sent_ms < acknowledged_ms)
        if is_unanswered and acknowledged_ms > self._dead_after_s * 1000:
            raise TimeoutError("the peer stopped responding")
