"""Sends lines to an InfluxDB or Graphite server over UDP, TCP or HTTP. Every failure is raised as Unreachable."""

import asyncio
import contextlib
import os
import socket
from collections.abc import AsyncIterator, Iterable

from kvorum.config.metric_servers import MetricServer
from kvorum.errors import Unreachable

from .points import batches

# One attempt must end before the next sample.
ATTEMPT_S = 9.0
# The IPv6 and UDP headers, and the largest payload over IPv4.
_HEADER_BYTES, _UDP_MAX = 48, 65507
_TCP_BATCH_BYTES = 1 << 16
# How long to wait for an ICMP error, which is the only sign that no server listens on a UDP port.
_ICMP_S = 0.05


async def send(server: MetricServer, token: str, lines: Iterable[str]) -> None:
    settings = server.settings
    async with _attempt(server):
        if server.protocol == "udp":
            await _send_udp(server, batches(lines, min(int(settings["mtu"]) - _HEADER_BYTES, _UDP_MAX)))
        elif server.protocol == "tcp":
            await _send_tcp(server, batches(lines, _TCP_BATCH_BYTES))
        else:
            await _request(server, token, batches(lines, int(settings["max-body-size"])))


async def probe(server: MetricServer, token: str) -> None:
    """Check the connection without sending metrics. For UDP, only the name and the route can be checked."""
    if server.protocol in ("udp", "tcp"):
        await send(server, token, ())
        return
    async with _attempt(server):
        await _request(server, token, [None])


@contextlib.asynccontextmanager
async def _attempt(server: MetricServer) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(ATTEMPT_S):
            yield
    except TimeoutError:
        raise _failure(server, "timed out") from None
    except socket.gaierror as error:
        raise _failure(server, error.strerror or "unknown host") from error
    except OSError as error:
        raise _failure(server, os.strerror(error.errno) if error.errno else "cannot connect") from error


def _failure(server: MetricServer, reason: str) -> Unreachable:
    return Unreachable(f"{_address(server)}: {reason}")


def _address(server: MetricServer) -> str:
    host = server.settings["server"]
    return f"{server.protocol}://{f'[{host}]' if ':' in host else host}:{server.settings['port']}"


def _timeout_s(server: MetricServer) -> float:
    return int(server.settings["timeout"]) or ATTEMPT_S


async def _send_udp(server: MetricServer, packets: Iterable[bytes]) -> None:
    loop, settings = asyncio.get_running_loop(), server.settings
    family, kind, _, _, address = (
        await loop.getaddrinfo(settings["server"], settings["port"], type=socket.SOCK_DGRAM)
    )[0]
    with socket.socket(family, kind) as sender:
        sender.setblocking(False)
        sender.connect(address)
        for packet in packets:
            await loop.sock_sendall(sender, packet)
            await asyncio.sleep(0)
        await asyncio.sleep(_ICMP_S)
        if code := sender.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise OSError(code, os.strerror(code))


async def _send_tcp(server: MetricServer, chunks: Iterable[bytes]) -> None:
    async with asyncio.timeout(_timeout_s(server)):
        _, writer = await asyncio.open_connection(server.settings["server"], int(server.settings["port"]))
    try:
        for chunk in chunks:
            writer.write(chunk)
            async with asyncio.timeout(_timeout_s(server)):
                await writer.drain()
        writer.close()
        async with asyncio.timeout(_timeout_s(server)):
            await writer.wait_closed()
    except BaseException:
        writer.transport.abort()
        raise


async def _request(server: MetricServer, token: str, bodies: Iterable[bytes | None]) -> None:
    """Write each body. None asks for the server's health instead."""
    # Imported lazily because of its size.
    import aiohttp

    settings, timeout_s = server.settings, _timeout_s(server)
    base = "/".join(filter(None, (_address(server), settings["api-path-prefix"].strip("/"))))
    query = {"org": settings["organization"], "bucket": settings["bucket"]}
    try:
        async with aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=settings["verify-certificate"] == "1"),
            timeout=aiohttp.ClientTimeout(sock_connect=timeout_s, sock_read=timeout_s),
            headers={"Authorization": f"Token {token}"} if token else {},
        ) as session:
            for body in bodies:
                async with (
                    session.get(f"{base}/health", allow_redirects=False)
                    if body is None
                    else session.post(f"{base}/api/v2/write", params=query, data=body, allow_redirects=False)
                ) as response:
                    if not 200 <= response.status < 300:
                        raise _failure(server, f"HTTP {response.status}{_HINTS.get(response.status, '')}")
    except aiohttp.ClientSSLError as error:
        is_certificate = isinstance(error, aiohttp.ClientConnectorCertificateError)
        raise _failure(server, "cannot verify its certificate" if is_certificate else "TLS handshake failed") from error
    except aiohttp.ClientConnectorError as error:
        raise error.os_error from error
    except TimeoutError:
        raise
    except (aiohttp.ClientError, ValueError) as error:
        # The error's text could quote the token, or the response of a service that is not HTTP.
        raise _failure(server, f"the request failed ({type(error).__name__})") from error


_HINTS = {
    401: "; check the token",
    403: "; check the token's permissions",
    404: "; check the bucket, the organization and the path prefix",
    413: "; lower max-body-size",
}
